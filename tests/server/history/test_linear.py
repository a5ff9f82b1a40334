"""Concurrent histories of HTTP and RESP with kills are linearizable. VARVE_BUDGET sets their
number."""

import dataclasses
import os
import random
import unittest

import pytest

from harness import SEED, Daemon, budget_choose, free_port, varved_path
from history import record
from linear import Violation, check
from order import Order
from stream import check_stream

pytestmark = pytest.mark.concurrent

# histories, requests per history, kills per history
BUDGETS = {"small": (2, 600, 2), "": (4, 2000, 3), "long": (50, 2000, 4)}
# Small memtables, so that kills also interrupt WAL rotations, flushes and compactions.
ENV = {"VARVE_MEMTABLE_ENTRIES": "1000"}
MUTANTS = budget_choose(2, 3, 8)  # per history; each costs half as much as its check


class Histories(unittest.TestCase):
    """All histories use the same store, but each has its own keys."""

    def setUp(self):
        varved_path()
        self.seed = SEED
        resp_port = free_port()
        self.daemon = Daemon(env=ENV | {"VARVE_RESP_LISTEN": "127.0.0.1:%d" % resp_port})
        self.daemon.resp_port = resp_port
        self.addCleanup(self.daemon.remove)
        self.daemon.start()

    def test_histories_with_kills_are_linearizable(self):
        histories, requests, kills = BUDGETS[os.environ.get("VARVE_BUDGET", "")]
        source, order = random.Random(self.seed), Order()
        judged = unanswered = planted = commands = 0
        for number in range(histories):
            seed = source.getrandbits(32)
            keys, history, commits = record(self.daemon, "h%d" % number, requests, seed,
                                            ["kill"] * kills)
            with self.subTest(seed=self.seed, number=number):
                check(history, keys)
                order.check(history)
                check_stream(history, commits)
                self.assertFalse(any(commit.is_snapshot for commit in commits),
                                 "a position did not survive a kill")
                planted += self.plant(keys, history, random.Random(seed))
            judged += len(history)
            commands += sum(op.is_command for op in history)
            unanswered += sum(op.outcome is None for op in history)
        print("%d histories, %d kills, %d requests, %d by RESP, %d unanswered: linearizable; "
              "%d violations injected, all detected (seed %d)"
              % (histories, histories * kills, judged, commands, unanswered, planted, self.seed))
        self.assertGreater(planted, 0)
        self.assertGreater(commands, 0)
        self.daemon.stop()

    def plant(self, keys, history, source):
        """Several times, replaces one result of a history by an outdated one, which must be
        detected."""
        planted = 0
        for op in source.sample(history, len(history)):
            result = stale_result(history, op)
            if not result:
                continue
            mutant = list(history)
            mutant[op.number] = dataclasses.replace(op, outcome=("done", 0, [result]))
            for judge in (lambda: check(mutant, keys), lambda: Order().check(mutant)):
                with self.assertRaises(Violation, msg=str(mutant[op.number])):
                    judge()
            planted += 1
            if planted == MUTANTS:
                break
        return planted


def stale_result(history, op):
    """An outdated result for a read, or None. Its value was certainly overwritten before the
    read started, by an acknowledged write with a higher revision."""
    if op.parts[0][0] != "get" or len(op.parts) > 1 or op.condition or not op.outcome:
        return None
    key = op.parts[0][1]
    before = sorted((other.outcome[1], other.parts[0]) for other in history
                    if len(other.parts) == 1 and other.parts[0][1] == key and other.writes()
                    and other.end < op.begin and other.outcome and other.outcome[0] == "done"
                    and not other.is_command)
    stale = [("value", part[2], revision) for revision, part in before[:-1] if part[0] == "put"]
    return stale[-1] if stale else None
