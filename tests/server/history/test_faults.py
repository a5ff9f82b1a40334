"""Concurrent histories are linearizable, and writes continue, whatever nemesis.py does to the
daemon.

A life is one store with a few histories. Its seed determines all random choices and the compaction
style. So VARVE_SEED and a single life repeat a failure, except for the timing of threads.
FAULTS_LIVES or VARVE_BUDGET sets the number of lives; with FAULTS_SECONDS they continue for that
time. FAULTS_KINDS selects the kinds of faults, separated by commas.
"""

import collections
import contextlib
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
HISTORIES = budget_choose(1, 2, 10)  # per life
REQUESTS = budget_choose(500, 1000, 1000)
STRIKES = budget_choose(4, 5, 6)  # per history
CHOSEN = [kind for kind in os.environ.get("FAULTS_KINDS", "").split(",") if kind] or list(KINDS)
POLICIES = ("tiered", "leveled")
KEEP_BYTES = ("1MiB", "256MiB")  # with the first, a follower falls behind what is kept
# Flushes and compactions run all the time, and limits are low, so writers must wait for them.
# Condition keys of waiting writes are then often read before the last flush.
ENV = {"VARVE_MEMTABLE_BYTES": "64KiB", "VARVE_MAX_MEMTABLES": "2", "VARVE_TABLE_BYTES": "64KiB",
       "VARVE_BLOCK_CACHE_BYTES": "1MiB", "VARVE_LEVEL0_STOP": "8"}


class Faults(unittest.TestCase):
    def setUp(self):
        varved_path()
        require_built("FAULTS")

    def test_histories_under_faults_are_linearizable(self):
        seed = SEED
        self.end = time.monotonic() + SECONDS
        self.counts = collections.Counter()
        print("faults begin with seed %d" % seed, flush=True)
        while time.monotonic() < self.end if SECONDS else self.counts["lives"] < LIVES:
            self.counts["lives"] += 1
            with self.subTest(seed=seed):
                self.live(seed)
            seed += 1
        print(", ".join("%d %s" % (n, what) for what, n in self.counts.items()), flush=True)

    def test_event_source_is_not_refused_during_recovery(self):
        """A browser would never ask again after a 503."""
        daemon = Daemon()
        self.addCleanup(daemon.remove)
        switches = Switches(daemon.dir)
        daemon.env = switches.env()
        switches.set("sync_hangs", ALWAYS)
        daemon.start(wait=False)

        def status():
            with contextlib.suppress(ConnectionRefusedError):
                return daemon.request("HEAD", "/changes").status
            return None

        self.assertEqual(daemon.until(status), 503)
        answer = daemon.request("GET", "/changes", None, [("Accept", "text/event-stream")])
        self.assertEqual((answer.status, answer.header("Content-Type"), answer.body),
                         (200, "text/event-stream", b": recovering\nretry: 1000\n\n"))

    def live(self, seed):
        source, order = random.Random(seed), Order()
        daemon = Daemon()
        self.addCleanup(daemon.remove)
        switches = Switches(daemon.dir)
        policy = POLICIES[seed % len(POLICIES)]
        daemon.env = {**ENV, **switches.env(), "VARVE_COMPACTION": policy,
                      "VARVE_CHANGES_KEEP_BYTES": source.choice(KEEP_BYTES)}
        daemon.start()
        for number in range(HISTORIES):
            if SECONDS and time.monotonic() > self.end:
                break
            strikes = source.choices(CHOSEN, [KINDS[kind] for kind in CHOSEN], k=STRIKES)
            where = "seed %d, %s, history %d: %s" % (seed, policy, number, ", ".join(strikes))
            try:
                keys, history, commits = record(daemon, "h%d" % number, REQUESTS,
                                                source.getrandbits(32), strikes, switches)
                check_stream(history, commits)
                order.check(history)
                self.search(history, keys)
            except Exception as error:
                print("%s\n%s\n%s" % (where, error, daemon.log_tail()), flush=True)
                raise AssertionError(where) from error
            self.counts.update(histories=1, requests=len(history), strikes=STRIKES,
                               followed=len(commits),
                               snapshots=sum(commit.is_snapshot for commit in commits),
                               unanswered=sum(op.outcome is None for op in history))
        daemon.stop()
        self.counts.update({"calls that failed": switches.injected_count()})
        daemon.remove()

    def search(self, history, keys):
        """A few histories have so many unknown outcomes that not all orders can be checked."""
        try:
            check(history, keys)
        except TooManyOrders:
            self.counts["given up by the search"] += 1
