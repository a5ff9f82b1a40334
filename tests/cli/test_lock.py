"""varve lock. Many holders of one lock, in all clients, are in clients/test_lock_contention.py."""

import json
import os
import pathlib
import pty
import select
import shlex
import signal
import socket
import subprocess
import time

import pytest

import harness
from harness import until
from lossy import LossyProxy
from programs import TIMEOUT_S, run_varve, varve_path

# Prints its own process id, that of a child, and that of a daemon, and waits.
FAMILY = "sleep 1000 & echo $$ $! $(setsid -f sh -c 'echo $$; exec sleep 1000 >&-'); wait"
# Prints its process id, and survives SIGTERM.
STUBBORN = "sh -c " + shlex.quote(
    "trap 'echo TERM' TERM; echo $$; while :; do sleep 9 & wait; done")


def state_of(pid):
    """The letter that ps shows. Z also stands for a process that is gone."""
    try:
        return pathlib.Path("/proc/%s/stat" % pid).read_text().rpartition(") ")[2][0]
    except OSError:
        return "Z"


class LockCase(harness.Case):
    def setUp(self):
        super().setUp()
        self.url, self.lock = self.daemon.url, self.prefix + "lock"

    def run_lock(self, *args):
        return run_varve(self.url, "lock", self.lock, *args)

    def start(self, script, *options):
        process = subprocess.Popen(
            [varve_path(), "--url", self.url, "lock", self.lock, *options, "--", "sh", "-c",
             script], env=harness.clean_env(), text=True, preexec_fn=os.setpgrp,
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        self.enterContext(process)
        self.addCleanup(process.kill)
        return process

    def hold(self, *options, script=FAMILY):
        """Returns when the command runs. A short lock may be lost before that."""
        def attempt():
            holder = self.start(script, *options)
            holder.family = holder.stdout.readline().split()
            if not holder.family:
                self.assert_lost(holder)
            return holder.family and holder

        return until(attempt, "the command runs")

    def assert_killed(self, holder):
        until(lambda: all(state_of(pid) == "Z" for pid in holder.family), "the command is killed")

    def assert_lost(self, holder):
        self.assertEqual(holder.wait(TIMEOUT_S), 6)
        self.assertIn("was lost", holder.stderr.read())
        self.assert_killed(holder)

    def items(self):
        return self.scan("encoding=utf8&prefix=" + self.lock)["items"]


@pytest.mark.quick
class Command(LockCase):
    def test_status_and_arguments(self):
        for command, status in ((["sh", "-c", "exit $#", "sh", "", "--json", "-l"], 3),
                                (["true"], 0), (["sh", "-c", "kill $$"], 143),
                                (["no-such-program"], 127), (["/"], 126)):
            self.assertEqual(self.run_lock("--", *command).returncode, status, command)
            self.assertEqual(self.items(), [])

    def test_mistakes(self):
        for args in ((), ("--",), ("--", ""), ("--ttl=10ms", "--", "true")):
            self.assertEqual(self.run_lock(*args).returncode, 2, args)
        self.assertEqual(run_varve("http://127.0.0.1:1", "lock", "k", "true").returncode, 3)

    def test_variables(self):
        holder = self.start("echo $VARVE_LOCK_REVISION $VARVE_LOCK_ID; %s --check-config; read x"
                            % shlex.quote(harness.varved_path()), "--ttl=1h")
        revision, holder_id = holder.stdout.readline().split()
        self.assertEqual([(item["revision"], item["value"]) for item in self.items()],
                         [(int(revision), holder_id)])
        self.assertEqual(holder_id.split(":")[:-1], [socket.gethostname(), str(holder.pid)])
        self.assertNotIn("no such setting", holder.communicate("\n")[1])

    def test_signals_reach_the_command(self):
        holder = self.start("sleep 1000 & trap 'exit 9' TERM; echo; wait", "--ttl=1h")
        holder.stdout.readline()
        holder.terminate()
        self.assertEqual((holder.wait(TIMEOUT_S), self.items()), (9, []))

    def outlive_command(self, wrapper):
        """Returns when the command has exited with 3, and has left a `cat` behind."""
        holder = self.start("exec 3<&0; (%s cat <&3 &); echo $$; exit 3" % wrapper, "--ttl=1h")
        command = int(holder.stdout.readline())
        until(lambda: state_of(command) == "Z")
        print("alive", file=holder.stdin, flush=True)
        self.assertEqual(holder.stdout.readline(), "alive\n")
        return holder

    def test_it_is_held_until_all_descendants_have_exited(self):
        for wrapper in ("", "setsid -f", "timeout 1h"):
            holder = self.outlive_command(wrapper)
            self.assertEqual(self.run_lock("--wait=0s", "--", "true").returncode, 5)
            holder.stdin.close()
            self.assertEqual((holder.wait(TIMEOUT_S), self.items()), (3, []))

    def test_signals_reach_a_daemon(self):
        holder = self.outlive_command("setsid -f")
        holder.terminate()
        self.assertEqual((holder.wait(TIMEOUT_S), self.items()), (3, []))

    def assert_expires_in(self, seconds):
        self.assertAlmostEqual(self.items()[0]["expires_at"], time.time() + seconds, delta=1000)

    def test_at_least(self):
        done = self.run_lock("--ttl=9h", "--at-least=1ms", "--", "sleep", "0.01")
        self.assertEqual((done.returncode, self.items()), (0, []))
        for status in (1, 5):
            done = self.run_lock("--ttl=9h", "--wait=0s", "--at-least=1h", "--", "false")
            self.assertEqual(done.returncode, status)
            self.assert_expires_in(3600)

    def test_at_least_outlasts_a_crash(self):
        self.hold("--ttl=1h", "--at-least=9h").kill()
        self.assert_expires_in(9 * 3600)

    @pytest.mark.full_only
    def test_a_key_that_is_too_long_for_a_queue(self):
        self.lock = self.lock.ljust(4090, "x")
        self.put(self.lock.encode(), b"other", "?ttl_ms=300")
        self.assertEqual(self.run_lock("--", "true").returncode, 0)


class Waiting(LockCase):
    def test_in_order(self):
        holder, waiters = self.hold("--ttl=1h"), []
        for count in range(1, 5):
            waiters.append(self.start("echo $VARVE_LOCK_REVISION"))
            until(lambda count=count: len(self.items()) == 1 + count)

        # A waiter that is interrupted leaves the queue.
        leaver = waiters.pop(1)
        leaver.terminate()
        self.assertEqual((leaver.wait(TIMEOUT_S), len(self.items())), (-signal.SIGTERM, 4))

        holder.terminate()
        tokens = [int(waiter.communicate()[0]) for waiter in waiters]
        self.assertEqual((tokens, self.items()), (sorted(tokens), []))

    def test_giving_up(self):
        self.hold("--ttl=1h")
        for wait in ("0", "1ms"):
            done = self.run_lock("--wait", wait, "--", "echo", "ran")
            self.assertEqual((done.returncode, done.stdout, len(self.items())), (5, b"", 1))

    def test_a_lost_response_to_the_creation(self):
        proxy = self.enterContext(LossyProxy(self.daemon.port))
        proxy.lose_next(b"If-None-Match: *")
        done = run_varve(proxy.url, "lock", self.lock, "--ttl=1h", "--", "true")
        self.assertEqual((done.returncode, proxy.lost, self.items()), (0, 1, []))


class Losing(LockCase):
    def test_renewals_keep_it(self):
        def hold_until_renewed():
            """None if the lock is lost first, as it may be on a busy machine."""
            holder = self.hold("--ttl=3s")
            before = self.items()
            until(lambda: not before or self.items() != before)
            after = self.items()
            if not before or not after or holder.poll() is not None:
                self.assert_lost(holder)
                return None
            self.assertEqual(after[0]["value"], before[0]["value"])
            return holder

        holder = until(hold_until_renewed, "the lock is renewed")
        self.put(self.lock.encode(), b"other")
        self.assert_lost(holder)
        self.assertEqual(self.get(self.lock.encode()), b"other")

    def test_varve_is_killed(self):
        holder = self.hold("--ttl=1h")
        os.killpg(holder.pid, signal.SIGKILL)
        self.assert_killed(holder)

    def test_the_watchdog_is_killed(self):
        holder = self.hold("--ttl=1h")
        children = subprocess.check_output(
            "grep -ls '^PPid:.%d$' /proc/[0-9]*/status || true" % holder.pid, shell=True, text=True)
        watchdog, = {path.split("/")[2] for path in children.split()} - set(holder.family)
        os.kill(int(watchdog), signal.SIGKILL)
        self.assert_lost(holder)

    def test_varve_is_stopped(self):
        holder = self.hold("--ttl=2s")
        holder.send_signal(signal.SIGSTOP)
        self.assert_killed(holder)
        holder.send_signal(signal.SIGCONT)
        self.assert_lost(holder)

    def assert_terminated_then_killed(self, script, strike):
        def attempt():
            """False if a busy machine has kept the processes from acting in time."""
            holder = self.hold("--ttl=1s", script=script)
            strike(holder)
            until(lambda: not self.items(), "the lock is free")
            is_in_time = state_of(holder.family[0]) == "Z"
            self.assert_killed(holder)
            holder.kill()
            return is_in_time and "TERM" in holder.stdout.read()

        self.assertTrue(any(attempt() for _ in range(10)))

    def test_sigterm_and_sigkill_come_before_the_lock_is_free(self):
        self.assert_terminated_then_killed("setsid -f " + STUBBORN, subprocess.Popen.kill)
        self.assert_terminated_then_killed("timeout 1h %s; true" % STUBBORN,
                                           lambda holder: holder.send_signal(signal.SIGSTOP))

    def test_a_job_under_su(self):
        harness.require(os.getuid() == 0, "su needs root")
        self.assert_terminated_then_killed("su nobody -s /bin/sh -c " + shlex.quote(STUBBORN),
                                           subprocess.Popen.kill)

    def test_the_server_hangs(self):
        holder = self.hold("--ttl=2s")
        self.daemon.signal(signal.SIGSTOP)
        self.addCleanup(self.daemon.signal, signal.SIGCONT)
        self.assert_lost(holder)


class Terminal(LockCase):
    def setUp(self):
        super().setUp()
        env = harness.clean_env({"VARVE_URL": self.url, "PS1": "prompt> ", "TERM": "dumb"})
        pid, self.terminal = pty.fork()
        if pid == 0:
            signal.signal(signal.SIGINT, signal.SIG_DFL)  # a job in the background ignores it
            os.execvpe("bash", ["bash", "--norc", "--noediting", "+o", "history"], env)
        self.addCleanup(os.waitpid, pid, 0)
        self.addCleanup(os.close, self.terminal)
        self.output = ""
        self.expect("prompt> ")

    def expect(self, text):
        while text not in self.output:
            self.assertTrue(select.select([self.terminal], [], [], TIMEOUT_S)[0], self.output)
            self.output += os.read(self.terminal, 4096).decode()
        self.output = self.output.partition(text)[2]

    def type(self, text, then):
        os.write(self.terminal, text.encode())
        self.expect(then)

    def begin(self, rest=""):
        script = json.dumps("echo $((6 * 7)); exec sed -u s/a/b/").replace("$", "\\$")
        program = shlex.quote(varve_path())
        self.type("%s lock %s --ttl=1h -- sh -c %s%s\n" % (program, self.lock, script, rest),
                  "42\r\n")

    def test_reading_stopping_and_interrupting(self):
        for rest in ("", " | cat"):
            self.begin(rest)
            self.type("a1\n", "b1")
            self.type("\x1a", "Stopped")
            self.type("fg\n", "--ttl=1h")
            self.type("a2\n", "b2")
            self.type("\x03", "prompt> ")
            self.assertEqual(self.items(), [])

    def test_interrupting_a_daemon(self):
        self.type("%s lock %s --ttl=1h -- setsid -f sh -c 'echo $((6 * 7)); exec sleep 1000'\n"
                  % (shlex.quote(varve_path()), self.lock), "42\r\n")
        holder = int(self.items()[0]["value"].split(":")[1])
        until(lambda: os.tcgetpgrp(self.terminal) == holder, "varve takes the terminal back")
        self.type("\x03", "prompt> ")
        self.assertEqual(self.items(), [])
