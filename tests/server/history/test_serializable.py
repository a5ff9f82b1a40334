"""Concurrent batches on hot keys have the results that they would have one by one, in the order of
their revisions. batch_clients.py sends them, and replay.py has the rules.

A run consists of rounds, each with one fault in its middle. SERIAL_BATCHES or VARVE_BUDGET sets the
number of batches. VARVE_SEED repeats the random choices, but not the timing of threads.
"""

import collections
import concurrent.futures
import contextlib
import itertools
import math
import os
import random
import threading
import unittest

import pytest

from batch_clients import KEYS, READ_ALL, Client, now_ms
from cluster import Disk, call, isolate_mounts
from constants import MIB
from harness import RAW, SEED, Daemon, budget_choose, require
from nemesis import ALWAYS, Switches
from replay import DONE, FAILED, REFUSED, UNKNOWN, Commit, Replay

pytestmark = pytest.mark.concurrent

BATCHES = int(os.environ.get("SERIAL_BATCHES") or budget_choose(1500, 5000, 100000))
CLIENTS, EVENT_LOOPS = 32, 8
# So many requests come before the fault of a round, as many during it, and as many after it.
REQUESTS_PER_STEP = budget_choose(100, 300, 500)
SLOW_SYNC_RATE = ALWAYS // 5  # such a sync takes 100 ms, far less than replay.LAG_MS
DISK_BYTES = 256 * MIB
FREE_BYTES = 16 * MIB  # the smallest disk on which the store promises that deletes continue
BALLAST_SIZES = (MIB // 8, MIB // 256)  # the small values take what the large ones leave
CHANGES_PER_PAGE = 1000  # a long poll of the feed stops after so many, or earlier
VIOLATIONS_SHOWN = 3
# The errors that each fault may cause. "closed" is a connection that ends without a response.
ERRORS = {
    "no_fault": (),
    "slow_syncs": (),
    "writes_find_no_space": ("no_space", "outcome_unknown"),
    "failing_syncs": ("outcome_unknown", "read_only", "io_error"),
    "kill": ("closed",),
    "full_disk": ("no_space", "outcome_unknown"),
    "power_cut": ("closed",),
}
NEED_A_DISK = ("full_disk", "power_cut")


class ChangesGoneError(Exception):
    """On a full disk, the server has dropped changes before the test has read them."""


class Round:
    """Runs the clients while one fault comes and goes, and collects the commits."""

    def __init__(self, daemon, switches, disk):
        self.daemon, self.switches, self.disk = daemon, switches, disk
        self.requests, self.batches, self.changes, self.latest = [], [], [], {}
        self.is_over, self.futures = threading.Event(), []  # of the clients' threads
        self.history = self.position = None  # in the feed

    def run(self, fault, source):
        """Returns the violations. They include any difference in the final contents."""
        if fault == "full_disk":
            self.fill_disk()
        first = self.read_all_keys()
        self.history = self.daemon.request("GET", "/changes?wait=0").json()["history"]
        self.position = first.revision

        with contextlib.ExitStack() as stack:
            conns = [stack.enter_context(self.daemon.connect()) for _ in range(CLIENTS)]
            pool = stack.enter_context(concurrent.futures.ThreadPoolExecutor(CLIENTS))
            if self.disk:
                stack.callback(self.disk.free)
            stack.callback(self.is_over.set)
            stack.callback(self.switches.clear)
            clients = [Client(conn, source.random(), self.latest, ERRORS[fault]) for conn in conns]
            self.futures = [pool.submit(self.keep_sending, client) for client in clients]
            self.let_clients_run()
            getattr(self, fault)()
        for future in self.futures:
            future.result()

        if not self.daemon.alive() or fault == "failing_syncs":  # those leave it read-only
            self.restart()
        self.wait_until_healthy()
        last = self.read_all_keys()
        while self.follow_changes():  # only a poll without changes shows that none is left
            pass
        # A recovery skips revisions, but the contents must be those after the last commit.
        last.revision = self.changes[-1]["revision"] if self.changes else first.revision

        initial = {key: item for key, item in zip(KEYS, first.results) if item}
        return Replay(initial, first.revision, [*self.requests, last], self.commits()).violations

    def keep_sending(self, client):
        while not self.is_over.is_set():
            request, is_batch = client.send_random_request()
            self.requests.append(request)
            if is_batch:
                self.batches.append(request)

    def let_clients_run(self):
        """Waits for one step of requests, or until a client has failed. Meanwhile it follows the
        feed, because on a full disk the server drops the changes that it has kept."""
        goal = len(self.requests) + REQUESTS_PER_STEP

        def has_ended():
            self.follow_changes()
            return len(self.requests) >= goal or any(future.done() for future in self.futures)

        self.daemon.until(has_ended, "the clients get responses")

    def wait_until_healthy(self):
        self.daemon.until(lambda: self.daemon.responds_ok("/health"), "the fault has ended")

    def read_all_keys(self):
        with self.daemon.connect() as conn:
            return Client(conn, SEED, self.latest).send_batch(READ_ALL)

    def follow_changes(self):
        """Reads the feed up to its first page that is not full. Returns that page's changes."""
        while True:
            target = "/changes?prefix=hot/&wait=0&encoding=utf8&since=%s.%d"
            answer = self.daemon.request("GET", target % (self.history, self.position))
            if answer.status == 410 and answer.json()["code"] == "history_gone":
                raise ChangesGoneError(answer)
            assert answer.status == 200, answer
            page = answer.json()
            self.changes += page["changes"]
            self.position = page["revision"]
            if len(page["changes"]) < CHANGES_PER_PAGE:
                return page["changes"]

    def commits(self):
        groups = itertools.groupby(self.changes, lambda c: (c["revision"], c["time_ms"]))
        return [Commit(*stamp, list(changes)) for stamp, changes in groups]

    def restart(self):
        """A power cut could lose a commit whose sync has failed. So if the server has reported an
        unknown outcome, only the recovery may reveal that commit."""
        self.daemon.kill()
        for request in self.requests:
            if request.outcome == UNKNOWN and math.isfinite(request.received):
                request.hidden_until = now_ms()
        self.daemon.start()

    # The faults.

    def no_fault(self):
        self.let_clients_run()

    def slow_syncs(self):
        self.switch_on_for_one_step("sync_slow", SLOW_SYNC_RATE)

    def writes_find_no_space(self):
        self.switch_on_for_one_step("disk_full", ALWAYS)

    def failing_syncs(self):
        self.switch_on_for_one_step("sync_fails", ALWAYS)

    def switch_on_for_one_step(self, name, rate):
        self.switches.set(name, rate)
        self.let_clients_run()
        self.switches.clear()
        self.let_clients_run()

    def kill(self):
        self.is_over.set()
        self.daemon.kill()

    def power_cut(self):
        self.kill()
        self.disk.lose_power()

    def fill_disk(self):
        """Lets the store itself take the last space, so that it has a reserve of the usual size."""
        assert self.daemon.request("DELETE", "/kv?prefix=ballast/").status == 204
        assert self.daemon.request("POST", "/admin/compact?wait=true").status == 200
        self.disk.leave_free(FREE_BYTES)
        keys = ("/kv/ballast/%d" % number for number in itertools.count())
        for size in BALLAST_SIZES:
            status = 200
            while status == 200:
                status = self.daemon.request("PUT", next(keys), random.randbytes(size), RAW).status
            assert status == 507, status

    def full_disk(self):
        """Unlike with the switch, deletes still find space here, in the store's reserve."""
        self.disk.free()
        self.let_clients_run()
        for request in list(self.requests):
            only_deletes = all(op["op"].startswith("delete") for op in request.writes())
            assert not (only_deletes and request.outcome == FAILED), request


class RoundsCase(unittest.TestCase):
    """Each test has its own daemon, which syncs all writes."""

    def setUp(self):
        self.daemon = Daemon(["--http-threads=%d" % EVENT_LOOPS, "--sync=true"])
        self.addCleanup(self.daemon.remove)
        self.switches = Switches(self.daemon.dir)
        self.daemon.env = self.switches.env()

    def check_rounds(self, faults, disk):
        """Takes the faults in turn, each at least once, until BATCHES batches are compared."""
        source, counts = random.Random(SEED), collections.Counter()
        self.daemon.start()
        for number, fault in enumerate(itertools.cycle(faults)):
            compared = counts[DONE] + counts[REFUSED]
            if compared >= BATCHES and number >= len(faults):
                break
            try:
                counts.update(self.check_round(fault, disk, source))
            except Exception as error:
                print(self.daemon.log_tail())
                raise AssertionError("seed %d, round %d, %s" % (SEED, number, fault)) from error
        self.daemon.stop()

        outcomes = ", ".join("%d %s" % (count, outcome) for outcome, count in counts.items())
        print("\ncompared %d batches in %d rounds (%s)" % (compared, number, outcomes))

    def check_round(self, fault, disk, source):
        """Returns the outcomes of the round's batches."""
        one = Round(self.daemon, self.switches, disk)
        try:
            violations = one.run(fault, source)
        except ChangesGoneError:
            if "no_space" not in ERRORS[fault]:
                raise
            one.wait_until_healthy()
            return ["not compared"] * len(one.batches)

        if violations:
            rules = collections.Counter(text.splitlines()[0] for text in violations)
            self.fail("\n".join([str(dict(rules)), *violations[:VIOLATIONS_SHOWN]]))
        return [request.outcome for request in one.batches]


@pytest.mark.quick
class WithFailingCalls(RoundsCase):
    def test_batches_are_serializable_under_kills_and_failing_system_calls(self):
        self.check_rounds([fault for fault in ERRORS if fault not in NEED_A_DISK], disk=None)


class WithPowerCuts(RoundsCase):
    def test_batches_are_serializable_under_all_faults(self):
        """slow/long/serializable.sh runs this test, and reads what it prints."""
        try:
            isolate_mounts()
            disk = Disk(self.daemon.dir + "/disk", DISK_BYTES)
        except OSError as error:
            require(False, "a disk on a loop device, which needs root: %s" % error)
        self.addCleanup(call, "umount", "--lazy", disk.path)
        self.daemon.data_dir = disk.path + "/data"

        self.check_rounds(list(ERRORS), disk)
