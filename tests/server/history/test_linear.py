"""Concurrent histories of HTTP and RESP with kills are linearizable. VARVE_BUDGET sets their
number."""

import collections
import dataclasses
import itertools
import random
import unittest

import pytest

from harness import SEED, Daemon, budget_choose, free_port
from history import record
from linear import Violation, check
from order import Order
from stream import check_stream

pytestmark = pytest.mark.concurrent

HISTORIES = budget_choose(2, 4, 50)
REQUESTS_PER_HISTORY = budget_choose(600, 2000, 2000)
KILLS_PER_HISTORY = budget_choose(2, 3, 4)
MUTANTS_PER_HISTORY = budget_choose(2, 3, 8)  # each costs half as much as the check of its history


class Histories(unittest.TestCase):
    """All histories use the same store, but each has its own keys."""

    def setUp(self):
        # Memtables are small, so that kills also interrupt WAL rotations, flushes and compactions.
        resp_port = free_port()
        self.daemon = Daemon(
            env={"VARVE_MEMTABLE_ENTRIES": "1000", "VARVE_RESP_LISTEN": "127.0.0.1:%d" % resp_port}
        )
        self.daemon.resp_port = resp_port  # so `record` sends some requests as Redis commands
        self.addCleanup(self.daemon.remove)
        self.daemon.start()

    @pytest.mark.many_writers
    def test_concurrent_clients_see_one_linearizable_store_while_it_is_killed(self):
        """VARVE_SEED repeats the same requests, though not the same timing."""
        source, order, totals = random.Random(SEED), Order(), collections.Counter()

        for number in range(HISTORIES):
            seed = source.getrandbits(32)
            keys, history, followed = record(
                self.daemon,
                "h%d" % number,
                REQUESTS_PER_HISTORY,
                seed,
                kinds=["kill"] * KILLS_PER_HISTORY,
            )

            with self.subTest(seed=SEED, history=number):
                check(history, keys)  # some order of the requests explains all responses
                order.check(history)  # so do the revisions, across all histories
                check_stream(history, followed)  # a subscriber has got each commit once
                self.assertFalse(
                    any(commit.is_snapshot for commit in followed),
                    "the subscriber had to begin again after a kill",
                )
                totals["stale reads injected and detected"] += (
                    self.assert_injected_stale_reads_are_detected(keys, history, seed)
                )
            totals.update(
                {
                    "requests": len(history),
                    "by RESP": sum(op.is_command for op in history),
                    "unanswered": sum(op.outcome is None for op in history),
                }
            )

        print(
            "%d histories, %d kills, %s (seed %d)"
            % (
                HISTORIES,
                HISTORIES * KILLS_PER_HISTORY,
                ", ".join("%d %s" % (count, what) for what, count in totals.items()),
                SEED,
            )
        )
        # Otherwise the test would show less than it claims.
        self.assertGreater(totals["stale reads injected and detected"], 0)
        self.assertGreater(totals["by RESP"], 0)
        self.daemon.stop()

    def assert_injected_stale_reads_are_detected(self, keys, history, seed):
        """Shows that the checkers can fail on a real history. Each mutant of it has one read with
        an outdated result. Returns the number of mutants."""
        reads = (
            (op, stale_result(history, op))
            for op in random.Random(seed).sample(history, len(history))
        )
        chosen = list(
            itertools.islice(((op, stale) for op, stale in reads if stale), MUTANTS_PER_HISTORY)
        )
        for op, stale in chosen:
            mutant = list(history)
            mutant[op.number] = dataclasses.replace(op, outcome=("done", 0, [stale]))
            with self.assertRaises(Violation, msg=str(mutant[op.number])):
                check(mutant, keys)
            with self.assertRaises(Violation, msg=str(mutant[op.number])):
                Order().check(mutant)
        return len(chosen)


def stale_result(history, op):
    """An outdated result for a read, or None. Its value was certainly overwritten before the
    read started, by an acknowledged write with a higher revision."""
    (kind, key, *_), *other_parts = op.parts
    if kind != "get" or other_parts or op.condition or not op.outcome:
        return None

    def is_earlier_write_of_key(other):
        return (
            len(other.parts) == 1
            and other.parts[0][1] == key
            and other.writes()
            and other.end < op.begin
            and other.outcome
            and other.outcome[0] == "done"
            and not other.is_command
        )  # the reply to a command has no revision

    writes = sorted(
        (other.outcome[1], other.parts[0]) for other in filter(is_earlier_write_of_key, history)
    )
    stale = [("value", part[2], revision) for revision, part in writes[:-1] if part[0] == "put"]
    return stale[-1] if stale else None
