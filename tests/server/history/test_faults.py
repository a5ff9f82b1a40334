"""Concurrent histories are linearizable, and writes continue, whatever nemesis.py does to the
daemon.

A life is one store with a few histories. Its seed determines all random choices and the compaction
style. So VARVE_SEED and a single life repeat a failure, except for the timing of threads.
FAULTS_LIVES or VARVE_BUDGET sets the number of lives; with FAULTS_SECONDS they continue for that
time. FAULTS_KINDS selects the kinds of faults, separated by commas.
"""

import collections
import contextlib
import itertools
import os
import random
import time
import unittest

import pytest

from harness import SEED, Daemon, budget_choose, require_built, varved_path
from history import record
from linear import TooManyOrders, check
from nemesis import ALWAYS, KINDS, Switches
from order import Order
from stream import check_stream

pytestmark = pytest.mark.concurrent

LIVES = int(os.environ.get("FAULTS_LIVES") or budget_choose(1, 2, 200))
SECONDS = int(os.environ.get("FAULTS_SECONDS") or 0)
HISTORIES_PER_LIFE = budget_choose(1, 2, 10)
REQUESTS_PER_HISTORY = budget_choose(500, 1000, 1000)
FAULTS_PER_HISTORY = budget_choose(4, 5, 6)
CHOSEN_KINDS = list(filter(None, os.environ.get("FAULTS_KINDS", "").split(","))) or list(KINDS)
COMPACTION_STYLES = ("tiered", "leveled")
KEEP_BYTES = (
    "1MiB",
    "256MiB",
)  # with the first, a subscriber falls behind the changes that are kept
# Flushes and compactions run all the time, and limits are low, so writers must wait for them.
# The keys in the conditions of waiting writes have then often been read before the last flush.
ENV = {
    "VARVE_MEMTABLE_BYTES": "64KiB",
    "VARVE_MAX_MEMTABLES": "2",
    "VARVE_TABLE_BYTES": "64KiB",
    "VARVE_BLOCK_CACHE_BYTES": "1MiB",
    "VARVE_LEVEL0_STOP": "8",
}


class Faults(unittest.TestCase):
    def setUp(self):
        varved_path()  # both skip the test if their program is not built
        require_built("FAULTS")

    @pytest.mark.many_writers
    def test_histories_stay_linearizable_under_kills_and_faults_of_the_disk(self):
        """Each seed is the life of one store. To repeat a failure, set VARVE_SEED to its seed and
        FAULTS_LIVES to 1. slow/long/linearizable.sh reads what this prints."""
        self.deadline = time.monotonic() + SECONDS
        self.counts = collections.Counter()
        print("faults begin with seed %d" % SEED, flush=True)

        for seed in itertools.count(SEED) if SECONDS else range(SEED, SEED + LIVES):
            if self.is_time_up():
                break
            self.counts["lives"] += 1
            with self.subTest(seed=seed):
                self.record_and_check_histories_of_new_store(seed)

        print(", ".join("%d %s" % (n, what) for what, n in self.counts.items()), flush=True)

    def test_during_recovery_an_event_source_is_told_to_retry_instead_of_being_refused(self):
        """A browser would never ask again after a 503."""
        daemon = Daemon()
        self.addCleanup(daemon.remove)
        switches = Switches(daemon.dir)
        daemon.env = switches.env()
        switches.set("sync_hangs", ALWAYS)  # so the recovery does not end
        daemon.start(wait=False)

        def status_for_other_clients():
            with contextlib.suppress(ConnectionRefusedError):
                return daemon.request("HEAD", "/changes").status
            return None

        self.assertEqual(daemon.until(status_for_other_clients), 503)

        answer = daemon.request("GET", "/changes", None, [("Accept", "text/event-stream")])

        self.assertEqual((answer.status, answer.header("Content-Type")), (200, "text/event-stream"))
        # In Server-Sent Events, this is a comment, and the time in ms before the next attempt.
        self.assertEqual(answer.body, b": recovering\nretry: 1000\n\n")

    def is_time_up(self):
        return SECONDS > 0 and time.monotonic() > self.deadline

    def record_and_check_histories_of_new_store(self, seed):
        source, order = random.Random(seed), Order()
        daemon = Daemon()
        self.addCleanup(daemon.remove)
        switches = Switches(daemon.dir)
        style = COMPACTION_STYLES[seed % len(COMPACTION_STYLES)]
        daemon.env = {
            **ENV,
            **switches.env(),
            "VARVE_COMPACTION": style,
            "VARVE_CHANGES_KEEP_BYTES": source.choice(KEEP_BYTES),
        }
        daemon.start()

        for number in range(HISTORIES_PER_LIFE):
            if self.is_time_up():
                break
            faults = source.choices(
                CHOSEN_KINDS, weights=[KINDS[kind] for kind in CHOSEN_KINDS], k=FAULTS_PER_HISTORY
            )
            where = "seed %d, %s, history %d: %s" % (seed, style, number, ", ".join(faults))
            try:
                keys, history, followed = record(
                    daemon,
                    "h%d" % number,
                    REQUESTS_PER_HISTORY,
                    source.getrandbits(32),
                    faults,
                    switches,
                )
                check_stream(history, followed)
                order.check(history)
                self.check_linearizable_if_feasible(history, keys)
            except Exception as error:
                print("%s\n%s\n%s" % (where, error, daemon.log_tail()), flush=True)
                raise AssertionError(where) from error
            self.counts.update(
                histories=1,
                requests=len(history),
                faults=len(faults),
                followed=len(followed),
                snapshots=sum(commit.is_snapshot for commit in followed),
                unanswered=sum(op.outcome is None for op in history),
            )

        daemon.stop()
        self.counts.update({"calls that failed": switches.injected_count()})
        daemon.remove()

    def check_linearizable_if_feasible(self, history, keys):
        """A few histories have so many unknown outcomes that not all orders can be searched."""
        try:
            check(history, keys)
        except TooManyOrders:
            self.counts["given up by the search"] += 1
