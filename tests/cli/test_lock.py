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
from cli_case import CTRL_C, CTRL_Z, HOUR_S, UNREACHABLE_URL, RunsVarve
from constants import KEY_BYTES_MAX
from exit_status import VarveExit
from harness import until
from lossy import LossyProxy
from programs import TIMEOUT_S, varve_path

# Prints its own process id, that of a child, and that of a daemon, and waits.
WITH_CHILD_AND_DAEMON = (
    "sleep 1000 & echo $$ $! $(setsid -f sh -c 'echo $$; exec sleep 1000 >&-'); wait"
)
# Prints its process id. At SIGTERM it prints TERM, and continues.
SURVIVES_SIGTERM = "sh -c " + shlex.quote(
    "trap 'echo TERM' TERM; echo $$; while :; do sleep 9 & wait; done"
)


def has_exited(pid):
    """Whether the process is a zombie, or gone."""
    try:
        return pathlib.Path("/proc/%s/stat" % pid).read_text().rpartition(") ")[2][0] == "Z"
    except OSError:
        return True


class LockCase(RunsVarve, harness.Case):
    """Each test has a lock of its own, whose key is `self.lock`."""

    def setUp(self):
        super().setUp()
        self.url, self.lock = self.daemon.url, self.prefix + "lock"

    def varve_lock(self, *args, **more):
        return self.varve("lock", self.lock, *args, **more)

    def start_varve_lock(self, script, *options):
        """Returns the process of varve, which runs `script` in a shell once it has the lock."""
        process = subprocess.Popen(
            [
                varve_path(),
                "--url",
                self.url,
                "lock",
                self.lock,
                *options,
                "--",
                "sh",
                "-c",
                script,
            ],
            env=harness.clean_env(),
            text=True,
            preexec_fn=os.setpgrp,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )
        self.enterContext(process)
        self.addCleanup(process.kill)
        return process

    def start_holder(self, *options, script=WITH_CHILD_AND_DAEMON):
        """Returns the process of varve once the script runs, with the `script_pids` that it has
        printed. A short lock may be lost before that, and is then taken again."""

        def attempt():
            holder = self.start_varve_lock(script, *options)
            holder.script_pids = holder.stdout.readline().split()
            if not holder.script_pids:
                self.assert_reports_lost_lock(holder)
            return holder.script_pids and holder

        return until(attempt, "the command runs")

    def assert_command_is_killed(self, holder):
        until(lambda: all(map(has_exited, holder.script_pids)), "the command is killed")

    def assert_reports_lost_lock(self, holder):
        """The holder must also kill its command, with all descendants."""
        self.assertEqual(holder.wait(TIMEOUT_S), VarveExit.OUTCOME_UNKNOWN)
        self.assertIn("was lost", holder.stderr.read())
        self.assert_command_is_killed(holder)

    def lock_and_queue(self):
        """The items of the lock, and then of the waiters in its queue."""
        return self.scan("encoding=utf8&prefix=" + self.lock)["items"]

    def assert_lock_is_free(self):
        self.assertEqual(self.lock_and_queue(), [])


@pytest.mark.quick
class Command(LockCase):
    def test_without_the_double_dash_an_option_after_the_command_is_refused(self):
        """varve knows these words too, and must not silently take them away from the command."""
        for arguments in ["--json"], ["--timeout", "5s"], ["a", "--", "b"]:
            done = self.varve_result("lock", self.lock, "echo", *arguments, code=VarveExit.USAGE)

            self.assertIn(b"write -- before the command", done.stderr)
        self.assertEqual(self.varve_lock("--ttl", "1h", "echo", "a"), b"a\n")

    def test_lock_exits_with_the_status_of_its_command_and_is_released(self):
        """As in a shell, 126 means "cannot be executed", and 127 "not found"."""
        arguments = ["", "--json", "-l"]  # varve must pass them on, and not take them as its own
        for command, status in (
            (["true"], 0),
            (["sh", "-c", "exit $#", "sh", *arguments], len(arguments)),
            (["sh", "-c", "kill $$"], 128 + signal.SIGTERM),
            (["/"], 126),
            (["no-such-program"], 127),
        ):
            self.varve_lock("--", *command, code=status)

            self.assert_lock_is_free()

    def test_lock_needs_a_command_a_ttl_of_a_second_and_a_server(self):
        for args in ((), ("--",), ("--", ""), ("--ttl=10ms", "--", "true")):
            self.varve_lock(*args, code=VarveExit.USAGE)
        self.varve_lock("true", url=UNREACHABLE_URL, code=VarveExit.UNREACHABLE)

    def test_the_command_gets_the_revision_and_the_id_of_the_lock_in_variables(self):
        holder = self.start_varve_lock(
            "echo $VARVE_LOCK_REVISION $VARVE_LOCK_ID; read x", "--ttl=1h"
        )

        revision, lock_id = holder.stdout.readline().split()

        (lock,) = self.lock_and_queue()
        self.assertEqual((lock["revision"], lock["value"]), (int(revision), lock_id))
        host, pid, _random = lock_id.split(":")
        self.assertEqual((host, pid), (socket.gethostname(), str(holder.pid)))

    def test_varved_under_a_lock_does_not_take_its_variables_for_misspelt_settings(self):
        messages = self.varve_stderr(
            "lock", self.lock, "--ttl=1h", "--", harness.varved_path(), "--check-config"
        )

        self.assertNotIn("no such setting", messages)

    def test_sigterm_to_varve_reaches_the_command(self):
        holder = self.start_varve_lock("sleep 1000 & trap 'exit 9' TERM; echo; wait", "--ttl=1h")
        holder.stdout.readline()  # the trap is set

        holder.terminate()

        self.assertEqual(holder.wait(TIMEOUT_S), 9, "the exit status that the trap gives")
        self.assert_lock_is_free()

    def start_command_that_leaves_a_cat(self, wrapper, exit_status):
        """Returns the holder when its command has exited, but a descendant still reads its input.
        That is a `cat`, which `wrapper` has started."""
        holder = self.start_varve_lock(
            "exec 3<&0; (%s cat <&3 &); echo $$; exit %d" % (wrapper, exit_status), "--ttl=1h"
        )
        command = int(holder.stdout.readline())
        until(lambda: has_exited(command))
        print("alive", file=holder.stdin, flush=True)
        self.assertEqual(holder.stdout.readline(), "alive\n")
        return holder

    def test_the_lock_is_held_until_all_descendants_have_exited(self):
        # The descendant is an orphan, a daemon, or in a process group of its own.
        for wrapper in ("", "setsid -f", "timeout 1h"):
            holder = self.start_command_that_leaves_a_cat(wrapper, exit_status=3)
            self.varve_lock("--wait=0s", "--", "true", code=VarveExit.CONDITION_FAILED)

            holder.stdin.close()  # so the cat exits

            self.assertEqual(holder.wait(TIMEOUT_S), 3, wrapper)
            self.assert_lock_is_free()

    def test_sigterm_to_varve_reaches_a_daemon_that_the_command_has_left(self):
        holder = self.start_command_that_leaves_a_cat("setsid -f", exit_status=3)

        holder.terminate()

        self.assertEqual(holder.wait(TIMEOUT_S), 3)
        self.assert_lock_is_free()

    def assert_lock_expires_in(self, seconds):
        expires_at = self.lock_and_queue()[0]["expires_at"]
        self.assertAlmostEqual(expires_at, time.time() + seconds, delta=1000)  # however slow it is

    def test_the_lock_is_released_at_once_if_the_time_of_at_least_has_passed(self):
        self.varve_lock("--ttl=9h", "--at-least=1ms", "--", "sleep", "0.01")

        self.assert_lock_is_free()

    def test_at_least_keeps_the_lock_after_the_command_has_failed(self):
        cron_job = "--ttl=9h", "--wait=0s", "--at-least=1h", "--", "false"

        self.varve_lock(*cron_job, code=1)  # the exit status of `false`
        self.assert_lock_expires_in(HOUR_S)

        self.varve_lock(*cron_job, code=VarveExit.CONDITION_FAILED)
        self.assert_lock_expires_in(HOUR_S)

    def test_at_least_outlasts_a_crash(self):
        self.start_holder("--ttl=1h", "--at-least=9h").kill()

        self.assert_lock_expires_in(9 * HOUR_S)

    @pytest.mark.full_only
    def test_a_lock_whose_key_is_too_long_for_a_queue_can_still_be_waited_for(self):
        self.lock = self.lock.ljust(KEY_BYTES_MAX - 6, "x")  # no room is left for ".queue/"
        self.put(self.lock.encode(), b"other", "?ttl_ms=300")

        self.varve_lock("--", "true", code=VarveExit.OK)


class Waiting(LockCase):
    def join_queue(self, script):
        """Starts a waiter, and returns it once it is in the queue."""
        length = len(self.lock_and_queue())
        waiter = self.start_varve_lock(script)
        until(lambda: len(self.lock_and_queue()) == length + 1)
        return waiter

    def test_waiters_get_the_lock_in_order_although_one_leaves_the_queue(self):
        holder = self.start_holder("--ttl=1h")
        first, leaver, *others = [self.join_queue("echo $VARVE_LOCK_REVISION") for _ in range(4)]
        waiters = [first, *others]

        leaver.terminate()
        self.assertEqual(leaver.wait(TIMEOUT_S), -signal.SIGTERM)
        self.assertEqual(len(self.lock_and_queue()), len([holder, *waiters]))
        holder.terminate()

        # Whoever gets the lock later gets a higher revision.
        revisions = [int(waiter.communicate()[0]) for waiter in waiters]
        self.assertEqual(revisions, sorted(revisions))
        self.assert_lock_is_free()

    def test_a_waiter_that_gives_up_runs_nothing_and_leaves_the_queue(self):
        self.start_holder("--ttl=1h")

        for wait in ("0", "1ms"):
            output = self.varve_lock(
                "--wait", wait, "--", "echo", "ran", code=VarveExit.CONDITION_FAILED
            )

            self.assertEqual(output, b"")
            self.assertEqual(len(self.lock_and_queue()), 1, "only the holder's key")

    def test_varve_recognises_its_own_lock_after_the_response_was_lost(self):
        """Otherwise it would wait an hour for itself."""
        proxy = self.enterContext(LossyProxy(self.daemon.port))
        proxy.lose_next(b"If-None-Match: *")  # the request that creates the lock

        self.varve_lock("--ttl=1h", "--", "true", url=proxy.url)

        self.assertEqual(proxy.lost, 1)
        self.assert_lock_is_free()


class Losing(LockCase):
    def hold_until_renewed(self):
        """Returns the holder, or None if the lock is lost first, as it may be on a busy machine."""
        holder = self.start_holder("--ttl=3s")
        before = self.lock_and_queue()
        until(lambda: not before or self.lock_and_queue() != before)
        after = self.lock_and_queue()
        if not before or not after or holder.poll() is not None:
            self.assert_reports_lost_lock(holder)
            return None
        self.assertEqual(after[0]["value"], before[0]["value"])
        return holder

    def test_a_holder_renews_its_lock_until_somebody_overwrites_it(self):
        holder = until(self.hold_until_renewed, "the lock is renewed")

        self.put(self.lock.encode(), b"other")

        self.assert_reports_lost_lock(holder)
        self.assertEqual(self.get(self.lock.encode()), b"other")

    def test_the_command_is_killed_if_the_process_group_of_varve_is(self):
        holder = self.start_holder("--ttl=1h")

        os.killpg(holder.pid, signal.SIGKILL)

        self.assert_command_is_killed(holder)

    def test_the_lock_counts_as_lost_if_the_watchdog_is_killed(self):
        """The watchdog is the child of varve that kills the command if varve itself cannot."""
        holder = self.start_holder("--ttl=1h")
        status_files = subprocess.check_output(
            "grep -ls '^PPid:.%d$' /proc/[0-9]*/status || true" % holder.pid, shell=True, text=True
        )
        children = {pathlib.Path(path).parent.name for path in status_files.split()}
        (watchdog,) = children - set(holder.script_pids)

        os.kill(int(watchdog), signal.SIGKILL)

        self.assert_reports_lost_lock(holder)

    def test_the_command_is_killed_while_varve_is_stopped_and_cannot_renew(self):
        holder = self.start_holder("--ttl=2s")

        holder.send_signal(signal.SIGSTOP)
        self.assert_command_is_killed(holder)

        holder.send_signal(signal.SIGCONT)
        self.assert_reports_lost_lock(holder)

    def assert_sigterm_and_sigkill_come_in_time(self, script, signal_to_varve):
        """The script must have got SIGTERM, and be dead, by the time that the lock is free."""

        def attempt():
            """False if a busy machine has kept the processes from acting in time."""
            holder = self.start_holder("--ttl=1s", script=script)
            holder.send_signal(signal_to_varve)
            until(lambda: not self.lock_and_queue(), "the lock is free")
            is_in_time = has_exited(holder.script_pids[0])
            self.assert_command_is_killed(holder)
            holder.kill()
            return is_in_time and "TERM" in holder.stdout.read()

        self.assertTrue(any(attempt() for _ in range(10)))

    def test_a_daemon_dies_before_the_lock_is_free_if_varve_is_killed(self):
        self.assert_sigterm_and_sigkill_come_in_time(
            "setsid -f " + SURVIVES_SIGTERM, signal_to_varve=signal.SIGKILL
        )

    def test_another_process_group_dies_before_the_lock_is_free_if_varve_is_stopped(self):
        self.assert_sigterm_and_sigkill_come_in_time(
            "timeout 1h %s; true" % SURVIVES_SIGTERM, signal_to_varve=signal.SIGSTOP
        )

    def test_a_job_under_su_dies_before_the_lock_is_free_if_varve_is_killed(self):
        harness.require(os.getuid() == 0, "su needs root")

        self.assert_sigterm_and_sigkill_come_in_time(
            "su nobody -s /bin/sh -c " + shlex.quote(SURVIVES_SIGTERM),
            signal_to_varve=signal.SIGKILL,
        )

    def test_the_lock_is_lost_if_the_server_hangs(self):
        holder = self.start_holder("--ttl=2s")

        self.daemon.signal(signal.SIGSTOP)
        self.addCleanup(self.daemon.signal, signal.SIGCONT)

        self.assert_reports_lost_lock(holder)


class Terminal(LockCase):
    """The tests type into an interactive bash. Their scripts print 42 once they run: unlike a word,
    the result of a calculation cannot be mistaken for the echo of the typed line."""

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

    def type(self, keys, then_expect):
        os.write(self.terminal, keys)
        self.expect(then_expect)

    def type_varve_lock(self, command, wrapper="", pipe=""):
        """Types a line that runs the command under the lock, and waits until it runs."""
        script = json.dumps("echo $((6 * 7)); exec " + command).replace("$", "\\$")
        line = "%s lock %s --ttl=1h -- %s sh -c %s %s\n" % (
            shlex.quote(varve_path()),
            self.lock,
            wrapper,
            script,
            pipe,
        )
        self.type(line.encode(), then_expect="42\r\n")

    def test_the_command_reads_the_terminal_and_obeys_ctrl_z_and_ctrl_c(self):
        for pipe in ("", "| cat"):
            self.type_varve_lock("sed -u s/ping/pong/", pipe=pipe)
            self.type(b"ping 1\n", then_expect="pong 1")

            self.type(CTRL_Z, then_expect="Stopped")
            self.type(b"fg\n", then_expect="--ttl=1h")  # bash prints the job's command line
            self.type(b"ping 2\n", then_expect="pong 2")

            self.type(CTRL_C, then_expect="prompt> ")
            self.assert_lock_is_free()

    def test_ctrl_c_reaches_a_daemon_that_the_command_has_left(self):
        self.type_varve_lock("sleep 1000", wrapper="setsid -f")
        _host, varve_pid, _random = self.lock_and_queue()[0]["value"].split(":")
        until(
            lambda: os.tcgetpgrp(self.terminal) == int(varve_pid), "varve takes the terminal back"
        )

        self.type(CTRL_C, then_expect="prompt> ")

        self.assert_lock_is_free()
