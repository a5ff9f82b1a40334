"""Disturbs the daemon while histories are recorded.

Each method of Nemesis is one kind of fault. It starts the fault and ends it after a short time.
faults.c, which is preloaded, injects the faults of the disk.

After each fault writes must continue. While /health reports no problem, the daemon must neither
delay a write for long nor refuse one. A daemon that reports that it is read-only is restarted, as
an operator would do. One without disk space must accept writes again by itself.
"""

import mmap
import os
import resource
import signal
import struct
import threading
import time

from harness import budget_choose, preload_env, require_built
from http_client import ProtocolError

# Limit for delayed or refused writes while /health reports no problem.
STALL_S = budget_choose(25, 20, 10)
# In the order of enum kind in faults.c, which explains them. Each has 8 bytes in the file: its
# value, and the count of the faults that it has injected.
SWITCHES = (
    "read_fails",
    "read_damaged",
    "read_slow",
    "read_hangs",
    "write_fails",
    "sync_fails",
    "sync_slow",
    "sync_hangs",
    "disk_full",
    "space_hangs",
    "open_fails",
    "clock_jumps",
    "clock_set",
    "date_set",
    "uptime_lost",
    "name_fails",
    "free_mib",
    "exec_hangs",
    "cores",
    "memory_mib",
    "list_hangs",
    "no_tcp_counters",
    "file_sync_fails",
    "no_locks",
    "mandatory_locks",
    "sleep_skipped",
)
ALWAYS = 1000000  # a rate, in faults per million calls
SPARE_FILES = 4  # free descriptors during a shortage
# About how long a recovery takes if all its syncs are slow. A kill then falls between any two.
SLOW_RECOVERY_S = 0.8
# Relative frequency of each kind.
KINDS = {
    "kill": 3,
    "terminate": 1,
    "pause": 2,
    "flush": 3,
    "compact": 4,
    "failing_reads": 3,
    "damaged_reads": 3,
    "failing_write": 1,
    "failing_sync": 1,
    "slow_syncs": 1,
    "full_disk": 2,
    "few_files": 2,
    "kill_recovery": 2,
}


class Switches:
    """The file with the switches that faults.c maps."""

    def __init__(self, folder):
        self.path = os.path.join(folder, "faults")
        with open(self.path, "wb") as file:
            file.write(bytes(8 * len(SWITCHES)))
        with open(self.path, "r+b") as file:
            self.memory = mmap.mmap(file.fileno(), 0)

    def env(self):
        """The environment of a daemon with fault injection."""
        return {**preload_env("FAULTS"), "FAULTS_FILE": self.path}

    def set(self, name, per_million):
        """Makes the fault `name` hit this many of a million calls. Some switches take a value
        instead; see faults.c."""
        struct.pack_into("=i", self.memory, 8 * SWITCHES.index(name), per_million)

    def clear(self):
        for name in SWITCHES:
            self.set(name, 0)

    def injected_count(self):
        """The number of injected faults."""
        return sum(struct.unpack_from("=%dI" % (2 * len(SWITCHES)), self.memory)[1::2])


class Nemesis:
    """Injects one fault at a time into the daemon of a history.Run."""

    def __init__(self, run, switches, source):
        self.run = run
        self.daemon = run.daemon
        self.switches = switches
        self.random = source

    def strike(self, kind):
        self.run.events.append((time.monotonic_ns(), kind))
        try:
            getattr(self, kind)()
        finally:
            if self.switches:
                self.switches.clear()
        self.run.events.append((time.monotonic_ns(), "end of " + kind))
        self.recover()

    # Faults of the process.

    def kill(self):
        self.run.restart(self.daemon.kill)

    def kill_recovery(self):
        """Kills the daemon, and then once more while it recovers."""
        self.run.restart(self._kill_twice)

    def _kill_twice(self):
        self.daemon.kill()
        self.switches.set("sync_slow", ALWAYS)
        self.daemon.start(wait=False)
        time.sleep(self.random.uniform(0, SLOW_RECOVERY_S))
        if not self.daemon.alive():
            raise AssertionError("varved has exited during its recovery")
        self.daemon.kill()

    def terminate(self):
        """The exit status may report a fault that happened before."""
        self.daemon.signal(signal.SIGTERM)
        self.run.restart(self.daemon.wait_for_exit)

    def pause(self):
        self.daemon.signal(signal.SIGSTOP)
        time.sleep(self.random.uniform(0.01, 0.3))
        self.daemon.signal(signal.SIGCONT)

    def few_files(self):
        """Limits the number of descriptors to those that are open now and a few more."""
        pid = self.daemon.process.pid
        before = resource.prlimit(pid, resource.RLIMIT_NOFILE)
        used = len(os.listdir("/proc/%d/fd" % pid))
        resource.prlimit(
            pid,
            resource.RLIMIT_NOFILE,
            (min(used + self.random.randrange(SPARE_FILES), before[0]), before[1]),
        )
        self._wait_for_requests(100)
        resource.prlimit(pid, resource.RLIMIT_NOFILE, before)

    # Flushes and compactions.

    def flush(self):
        self._administer("flush")

    def compact(self):
        self._administer("compact")

    def _administer(self, what):
        """Runs in its own thread, because it may wait for a compaction while writers are
        checked."""
        errors = []
        targets = [
            "/admin/%s%s" % (what, self.random.choice(("", "?wait=true")))
            for _ in range(self.random.choice((1, 10, 50)))
        ]
        asking = threading.Thread(target=self._ask, args=(targets, errors))
        asking.start()
        while asking.is_alive():
            self.run.check_health()
            time.sleep(0.001)
        if errors:
            raise AssertionError(errors[0])

    def _ask(self, targets, errors):
        for target in targets:
            try:
                answer = self.daemon.request("POST", target)
            except (OSError, ProtocolError) as error:
                errors.append("%s: %s" % (target, error))
                return
            if answer.status >= 400 and answer.status not in (429, 500, 503, 507):
                errors.append("%s: %r" % (target, answer))

    # Faults of the disk.

    def failing_reads(self):
        self._slow_reads()
        self._switch("read_fails", self.random.choice((20000, 300000, ALWAYS)))

    def damaged_reads(self):
        self._slow_reads()
        self._switch("read_damaged", self.random.choice((20000, 300000, ALWAYS)))

    def _slow_reads(self):
        """Reads are so slow that flushes happen during them."""
        self.switches.set("read_slow", self.random.choice((0, 100000, 500000)))

    def failing_write(self):
        self._switch("write_fails", self.random.choice((20000, ALWAYS)))

    def failing_sync(self):
        self._switch("sync_fails", self.random.choice((20000, ALWAYS)))

    def slow_syncs(self):
        self._switch("sync_slow", 200000)

    def full_disk(self):
        self._switch("disk_full", ALWAYS)

    def _switch(self, name, per_million):
        """Turns a fault on, and lets requests meet it. `strike` turns it off again."""
        self.switches.set(name, per_million)
        self._wait_for_requests(self.random.choice((50, 200)))

    def _wait_for_requests(self, requests):
        """Waits until this many more requests were sent, including refused ones, or for one
        second."""
        mark, end = self.run.sent + requests, time.monotonic() + 1
        while self.run.sent < mark and time.monotonic() < end and not self.run.is_over():
            self.run.check_health()
            time.sleep(0.001)

    # Recovery after a fault.

    def recover(self):
        """Waits until a write succeeds. Until then /health must report the reason."""
        begin = since_ok = time.monotonic()
        while not self.run.is_over():
            self.run.check_health()
            if self._can_write():
                return
            state = self._health()
            now = time.monotonic()
            if state == "read_only":
                self.run.events.append((time.monotonic_ns(), "restart: read-only"))
                self.random.choice((self.kill, self.terminate))()
                begin = since_ok = time.monotonic()
                continue
            if state != "ok":
                since_ok = now
            if now - since_ok > STALL_S:
                raise AssertionError("writes are refused while /health is ok: %r" % self.refusal)
            if now - begin > 2 * STALL_S:
                raise AssertionError("the fault has ended, but /health reports %s" % state)
            time.sleep(0.02)

    def _can_write(self):
        """Writes a key that no history uses."""
        self.refusal = None
        try:
            self.refusal = self.daemon.request("PUT", "/kv/nemesis", {"value": ""})
            return self.refusal.status == 200
        except (OSError, ProtocolError) as error:
            self.refusal = error
            return False

    def _health(self):
        try:
            answer = self.daemon.request("GET", "/health")
            return answer.json().get("status")
        except (OSError, ProtocolError) as error:
            return "no answer: %s" % error


def fault_switches(folder):
    """Returns the Switches, or skips the test if faults.so is not built."""
    require_built("FAULTS")
    return Switches(folder)
