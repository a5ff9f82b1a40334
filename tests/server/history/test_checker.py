"""Tests of linear.py, order.py and stream.py: which histories they must accept, and which ones
they must reject."""

import itertools
import random
import unittest

from linear import ABSENT, INFINITE, UNCHANGED, Checker, Op, Violation, check, delete_range
from order import Order
from stream import Commit, check_stream

KEYS = ["a", "b"]


def done(revision, *results):
    return "done", revision, list(results) or [None]


def read(value, revision):
    return done(0, ("value", value, revision))


def put(begin, end, key, value, outcome, condition=None):
    return Op([("put", key, value)], begin, end, outcome, condition)


def get(begin, end, key, outcome, condition=None):
    return Op([("get", key)], begin, end, outcome, condition)


def delete(begin, end, key, outcome, condition=None):
    return Op([("delete", key)], begin, end, outcome, condition)


def failed(revision):
    return "failed", {0: revision}


class Planted(unittest.TestCase):
    def caught(self, *history):
        with self.assertRaises(Violation):
            check(list(history), KEYS)

    def passes(self, *history):
        check(list(history), KEYS)

    def test_stale_read(self):
        writes = (put(0, 1, "a", "x", done(1)), put(2, 5, "a", "y", done(2)))
        self.caught(*writes, get(6, 7, "a", read("x", 1)))
        self.passes(*writes, get(4, 7, "a", read("x", 1)))
        self.passes(*writes, get(6, 7, "a", read("y", 2)))

    def test_read_of_what_was_deleted(self):
        writes = (put(0, 1, "a", "x", done(1)), delete(2, 3, "a", done(2)))
        self.caught(*writes, get(4, 5, "a", read("x", 1)))
        self.passes(*writes, get(4, 5, "a", done(0, ABSENT)))

    def test_a_value_expires_once(self):
        write, gone = put(0, 1, "a", "brief", done(1)), get(2, 5, "a", done(0, ABSENT))
        self.passes(write, gone, get(4, 7, "a", read("brief", 1)))
        self.caught(write, gone, get(6, 7, "a", read("brief", 1)))
        self.passes(write, put(2, 3, "a", "x", done(2), ("none_any",)))
        self.caught(write, gone, put(6, 7, "a", "x", done(2), ("match", {1})))

    def test_absent_after_a_write(self):
        self.caught(put(0, 1, "a", "x", done(1)), get(2, 3, "a", done(0, ABSENT)))
        self.passes(put(0, 3, "a", "x", done(1)), get(2, 4, "a", done(0, ABSENT)))

    def test_two_readers_disagree_about_the_order(self):
        write = put(0, 10, "a", "x", done(1))
        self.caught(write, get(1, 2, "a", read("x", 1)), get(3, 4, "a", done(0, ABSENT)))
        self.passes(write, get(1, 2, "a", done(0, ABSENT)), get(3, 4, "a", read("x", 1)))

    def test_lost_update(self):
        start = put(0, 1, "a", "0", done(1))
        self.caught(start, put(2, 9, "a", "1", done(2), ("match", {1})),
                    put(3, 8, "a", "2", done(3), ("match", {1})))
        self.passes(start, put(2, 9, "a", "1", done(2), ("match", {1})),
                    put(3, 8, "a", "2", failed(2), ("match", {1})))

    def test_both_create(self):
        self.caught(put(0, 9, "a", "1", done(1), ("none_any",)),
                    put(1, 8, "a", "2", done(2), ("none_any",)))

    def test_acknowledged_write_is_overwritten_unseen(self):
        self.caught(put(0, 1, "a", "x", done(1)), put(2, 9, "a", "y", done(2)),
                    get(3, 4, "a", read("y", 2)), get(5, 6, "a", read("x", 1)))

    def test_partial_batch(self):
        batch = Op([("put", "a", "x"), ("put", "b", "y")], 0, 9, done(1, None, None))
        self.caught(batch, get(1, 2, "a", read("x", 1)), get(3, 4, "b", done(0, ABSENT)))
        self.caught(batch, Op([("get", "a"), ("get", "b")], 3, 4,
                              done(1, ("value", "x", 1), ABSENT)))
        self.passes(batch, get(1, 2, "a", done(0, ABSENT)), get(3, 4, "b", read("y", 1)))

    def test_partial_batch_without_a_response(self):
        batch = Op([("put", "a", "x"), ("put", "b", "y")], 0, 9)
        self.caught(batch, get(10, 11, "a", read("x", 1)), get(12, 13, "b", done(0, ABSENT)))
        self.passes(batch, get(10, 11, "a", done(0, ABSENT)), get(12, 13, "b", done(0, ABSENT)))
        self.passes(batch, get(10, 11, "a", read("x", 1)), get(12, 13, "b", read("y", 1)))

    def test_one_value_reveals_the_revision_of_its_batch(self):
        batch = Op([("put", "a", "x"), ("put", "b", "y")], 0, 9)
        seen = get(10, 11, "a", read("x", 3))
        self.passes(batch, seen, put(12, 13, "b", "z", failed(3), ("none_any",)))
        self.caught(batch, seen, put(12, 13, "b", "z", failed(4), ("none_any",)))
        self.caught(batch, seen, get(12, 13, "b", read("y", 4)))

    def test_scan_without_a_consistent_snapshot(self):
        writes = (put(0, 1, "a", "x", done(1)), put(2, 3, "b", "y", done(2)))
        page = [("get", "a"), ("get", "b")]
        self.caught(*writes, Op(page, 0, 9, done(2, ABSENT, ("value", "y", 2))))
        self.passes(*writes, Op(page, 0, 9, done(1, ("value", "x", 1), ABSENT)))

    def test_scan_with_a_wrong_revision(self):
        writes = (put(0, 1, "a", "x", done(1)), put(2, 3, "b", "y", done(2)))
        page = Op([("get", "a"), ("get", "b")], 4, 5, done(1, ("value", "x", 1), ("value", "y", 2)))
        self.caught(*writes, page)

    def test_412_that_should_have_been_200(self):
        start = put(0, 1, "a", "x", done(1))
        self.caught(start, put(2, 3, "a", "y", failed(1), ("match", {1})))
        self.caught(start, put(2, 3, "b", "y", failed(0), ("none_any",)))
        self.caught(start, delete(2, 3, "a", failed(1), ("match_any",)))
        self.caught(start, Op([("check", "a", 1), ("put", "b", "y")], 2, 3, failed(1)))

    def test_412_with_a_wrong_revision(self):
        start = (put(0, 1, "a", "x", done(1)), put(2, 3, "a", "y", done(2)))
        self.caught(*start, put(4, 5, "a", "z", failed(1), ("none_any",)))
        self.caught(*start, put(4, 5, "a", "z", failed(3), ("match", {1})))
        self.caught(*start, put(4, 5, "a", "z", failed(0), ("match", {1})))
        self.passes(*start, put(4, 5, "a", "z", failed(2), ("match", {1})))

    def test_412_that_names_the_wrong_checks(self):
        start = put(0, 1, "a", "x", done(1))
        parts = [("check", "a", 1), ("check", "b", 5), ("put", "b", "y")]
        self.caught(start, Op(parts, 2, 3, ("failed", {0: 1, 1: 0})))
        self.caught(start, Op(parts, 2, 3, ("failed", {2: 0})))
        self.passes(start, Op(parts, 2, 3, ("failed", {1: 0})))

    def test_200_that_should_have_been_412(self):
        start = (put(0, 1, "a", "x", done(1)), put(2, 3, "a", "y", done(2)))
        self.caught(*start, put(4, 5, "a", "z", done(3), ("match", {1})))
        self.caught(*start, put(4, 5, "a", "z", done(3), ("none_any",)))
        self.caught(*start, put(4, 5, "b", "z", done(3), ("match_any",)))
        self.caught(*start, put(4, 5, "a", "z", done(3), ("none", {2})))
        self.caught(*start, Op([("check", "b", 1), ("put", "b", "z")], 4, 5, done(3, None, None)))

    def test_304_that_should_have_been_200(self):
        start = (put(0, 1, "a", "x", done(1)), put(2, 3, "a", "y", done(2)))
        self.caught(*start, get(4, 5, "a", done(0, UNCHANGED), ("none", {1})))
        self.caught(*start, get(4, 5, "a", read("y", 2), ("none", {1, 2})))
        self.passes(*start, get(4, 5, "a", done(0, UNCHANGED), ("none", {1, 2})))

    def test_refused_write_took_effect(self):
        self.caught(put(0, 1, "a", "x", done(1)), put(2, 3, "a", "y", failed(1), ("match", {7})),
                    get(4, 5, "a", read("y", 2)))

    def test_read_that_goes_back_after_a_restart(self):
        """The write got no response. Its process ended at time 5."""
        write = (put(0, 1, "a", "x", done(1)), put(2, 5, "a", "y", None))
        self.caught(*write, get(3, 4, "a", read("y", 2)), get(6, 7, "a", read("x", 1)))
        self.caught(*write, get(6, 7, "a", read("y", 2)), get(8, 9, "a", read("x", 1)))
        self.caught(*write, get(6, 7, "a", read("x", 1)), get(8, 9, "a", read("y", 2)))
        self.passes(*write, get(6, 7, "a", read("x", 1)), get(8, 9, "a", read("x", 1)))
        self.passes(*write, get(6, 7, "a", read("y", 2)), get(8, 9, "a", read("y", 2)))

    def test_acknowledged_write_that_a_restart_loses(self):
        self.caught(put(0, 1, "a", "x", done(1)), put(2, 5, "b", "y", None),
                    get(6, 7, "a", done(0, ABSENT)))

    def test_unknown_outcome_may_appear_late(self):
        write = put(0, INFINITE, "a", "y", None)
        self.passes(write, get(6, 7, "a", done(0, ABSENT)), get(8, 9, "a", read("y", 1)))
        self.caught(write, get(6, 7, "a", read("y", 1)), get(8, 9, "a", done(0, ABSENT)))

    def test_unknown_outcome_that_only_a_command_has_read(self):
        write = put(4, INFINITE, "a", "y", None)
        self.passes(write, get(6, 7, "a", read("y", None)))
        self.caught(write, get(2, 3, "a", read("y", None)))

    def test_delete_without_a_response(self):
        start = (put(0, 1, "a", "x", done(1)), delete(2, 9, "a", None))
        self.passes(*start, get(3, 4, "a", read("x", 1)), get(5, 6, "a", done(0, ABSENT)))
        self.passes(*start, get(10, 11, "a", read("x", 1)))
        self.caught(*start, get(3, 4, "a", done(0, ABSENT)), get(5, 6, "a", read("x", 1)))

    def test_unanswered_write_revealed_by_a_condition(self):
        start = (put(0, 1, "a", "x", done(1)), put(2, 9, "a", "y", None))
        self.passes(*start, put(3, 12, "a", "z", failed(2), ("match", {1})))
        self.caught(*start, put(3, 12, "a", "z", failed(0), ("match", {1})))

    def test_revisions_that_go_back(self):
        self.caught(put(0, 1, "a", "x", done(2)), put(2, 3, "b", "y", done(1)))
        self.passes(put(0, 3, "a", "x", done(2)), put(2, 3, "b", "y", done(1)))

    def test_revision_of_two_commits(self):
        self.caught(put(0, 3, "a", "x", done(1)), put(2, 3, "b", "y", done(1)))

    def test_value_with_two_revisions(self):
        self.caught(put(0, 1, "a", "x", done(1)), get(2, 3, "a", read("x", 2)))
        self.caught(put(0, 1, "a", "x", None), get(2, 3, "a", read("x", 2)),
                    get(4, 5, "a", read("x", 3)))

    def test_value_that_was_never_written(self):
        self.caught(put(0, 1, "a", "x", done(1)), get(2, 3, "a", read("z", 1)))

    def test_value_of_another_key(self):
        self.caught(put(0, 1, "a", "x", done(1)), get(2, 3, "b", read("x", 1)))

    def test_batch_reads_its_own_writes(self):
        start = put(0, 1, "a", "x", done(1))
        parts = [("get", "a"), ("put", "a", "y"), ("get", "a"), ("delete", "a"), ("get", "a")]
        own, old = ("value", "y", 2), ("value", "x", 1)
        self.passes(start, Op(parts, 2, 3, done(2, old, None, own, None, ABSENT)))
        self.caught(start, Op(parts, 2, 3, done(2, own, None, own, None, ABSENT)))
        self.caught(start, Op(parts, 2, 3, done(2, old, None, old, None, ABSENT)))
        self.caught(start, Op(parts, 2, 3, done(2, old, None, own, None, own)))

    def test_batch_whose_gets_are_older_than_its_commit(self):
        """A read and a write in one batch that cannot have been atomic."""
        self.caught(put(0, 1, "a", "x", done(1)), put(2, 3, "a", "y", done(2)),
                    Op([("get", "a"), ("put", "b", "z")], 1, 9, done(3, ("value", "x", 1), None)))

    def test_valid_history_with_full_overlap(self):
        """All requests overlap. They take effect neither in the order of their starts nor of
        their ends. Of two unanswered writes, one took effect."""
        self.passes(
            put(0, 20, "a", "1", done(3)), put(1, 30, "b", "2", done(2)),
            put(2, 28, "a", "3", None), put(3, 28, "b", "4", None),
            get(4, 5, "a", done(0, ABSENT)), get(6, 7, "b", read("2", 2)),
            get(8, 9, "a", read("1", 3)), get(10, 29, "a", read("3", 4)),
            put(11, 27, "b", "5", failed(2), ("none_any",)),
            Op([("check", "a", 4), ("get", "b"), ("put", "a", "6")], 12, 26,
               done(5, None, ("value", "2", 2), None)),
            get(13, 25, "a", read("1", 3)), delete(14, 24, "b", done(6), ("match", {2})),
            Op([("get", "a"), ("get", "b")], 15, 31, done(6, ("value", "6", 5), ABSENT)),
            Op([("get", "a"), ("get", "b")], 15, 31, done(5, ("value", "6", 5), ("value", "2", 2))))


class Revisions(unittest.TestCase):
    """Violations that order.py detects by revisions alone."""

    def caught(self, *histories):
        order = Order()
        for history in histories[:-1]:
            order.check(list(history))
        with self.assertRaises(Violation):
            order.check(list(histories[-1]))

    def passes(self, *histories):
        order = Order()
        for history in histories:
            order.check(list(history))

    def test_revision_that_an_earlier_history_had(self):
        before = [put(0, 1, "a", "x", done(7))]
        self.caught(before, [put(2, 3, "b", "y", done(7))])
        self.caught(before, [put(2, 3, "b", "y", done(3))])
        self.passes(before, [put(2, 3, "b", "y", done(8))])

    def test_later_write_of_a_lower_revision(self):
        self.caught([put(0, 1, "a", "x", done(2)), put(2, 3, "b", "y", done(1))])
        self.passes([put(0, 3, "a", "x", done(2)), put(2, 4, "b", "y", done(1))])

    def test_write_below_a_revision_that_was_read(self):
        seen = (put(0, 9, "a", "x", done(5)), get(1, 2, "a", read("x", 5)))
        self.caught([*seen, put(3, 4, "b", "y", done(4))])
        self.passes([*seen, put(3, 4, "b", "y", done(6))])

    def test_stale_and_lost(self):
        writes = (put(0, 1, "a", "x", done(1)), put(2, 3, "a", "y", done(2)))
        self.caught([*writes, get(4, 5, "a", read("x", 1))])
        self.caught([*writes, get(4, 5, "a", done(0, ABSENT))])
        self.passes([*writes, get(4, 5, "a", read("y", 2))])
        self.passes([*writes, delete(4, 9, "a", done(3)), get(5, 6, "a", done(0, ABSENT))])
        self.passes([*writes, delete(4, 9, "a", None), get(5, 6, "a", done(0, ABSENT))])

    def test_read_before_it_was_written(self):
        self.caught([get(0, 1, "a", read("x", 1)), put(2, 3, "a", "x", done(1))])

    def test_partial_batch_in_a_page(self):
        batch = Op([("put", "a", "x"), ("put", "b", "y")], 0, 9, done(1, None, None))
        page = [("get", "a"), ("get", "b")]
        self.caught([batch, Op(page, 1, 8, done(1, ("value", "x", 1), ABSENT))])
        self.passes([batch, Op(page, 1, 8, done(0, ABSENT, ABSENT))])
        self.passes([batch, Op(page, 1, 8, done(1, ("value", "x", 1), ("value", "y", 1)))])

    def test_lost_update(self):
        start = put(0, 1, "a", "0", done(1))
        self.caught([start, put(2, 9, "a", "1", done(2), ("match", {1})),
                     put(3, 8, "a", "2", done(3), ("match", {1}))])
        self.caught([start, put(2, 9, "a", "1", done(2), ("none_any",))])
        self.passes([start, put(2, 9, "a", "1", done(2), ("match", {1})),
                     put(3, 8, "a", "2", failed(2), ("match", {1}))])

    def test_check_that_did_not_hold(self):
        start = (put(0, 1, "a", "x", done(1)), put(2, 9, "a", "y", done(2)))
        parts = [("check", "a", 1), ("put", "b", "z")]
        self.caught([*start, Op(parts, 2, 9, done(3, None, None))])
        self.passes([start[0], Op(parts, 2, 9, done(3, None, None))])

    def test_simulated_histories_pass(self):
        simulated = Simulated()
        simulated.setUp()
        for width, spread in ((0, 4000), (0.1, 3000)):
            Order().check(simulated.history(2000, width, spread))


class RangeDeletions(unittest.TestCase):
    def history(self, end, outcome, *reads):
        parts = delete_range(KEYS, "a", end)
        return [put(0, 1, "a", "x", done(1)), put(2, 3, "b", "y", done(2)),
                Op(parts, 4, 9, outcome and done(3, *[None] * len(parts))), *reads]

    def test_key_that_survives_or_goes_wrongly(self):
        for judge in (lambda history: check(history, KEYS), lambda history: Order().check(history)):
            for end, right, wrong in (("c", done(0, ABSENT), read("y", 2)),
                                      ("b", read("y", 2), done(0, ABSENT))):
                judge(self.history(end, True, get(10, 11, "b", right)))
                with self.assertRaises(Violation):
                    judge(self.history(end, True, get(10, 11, "b", wrong)))

    def test_half_of_a_range(self):
        for outcome in (True, None):
            gone = get(5, 6, "a", done(0, ABSENT))
            check(self.history("c", outcome, gone, get(7, 8, "b", done(0, ABSENT))), KEYS)
            with self.assertRaises(Violation):
                check(self.history("c", outcome, gone, get(7, 8, "b", read("y", 2))), KEYS)


class Streams(unittest.TestCase):
    """Revision 3 is a command, and revision 5 got no response."""

    def setUp(self):
        self.history = [
            put(0, 1, "a", "x", done(1)),
            Op(delete_range(KEYS, "a", "c"), 2, 3, done(2, None, None)),
            Op([("put", "b", "y")], 4, 5, done(0), is_command=True), put(6, 7, "b", "z", done(4)),
            delete(8, 9, "b", None),
            Op([("get", "a"), ("get", "b")], 10, 11, done(5, ABSENT, ABSENT))]
        self.commits = [Commit(at + 1, op.parts) for at, op in enumerate(self.history[:-1])]

    def caught(self, why, commits):
        with self.assertRaisesRegex(Violation, why):
            check_stream(self.history, commits)

    def without(self, revision, *others):
        return [*self.commits[:revision - 1], *others, *self.commits[revision:]]

    def test_whole_stream(self):
        check_stream(self.history, self.commits)

    def test_missing_commit(self):
        self.caught("got None", self.without(1))
        self.caught("never got", self.without(3))
        self.caught("the copy has", self.without(5))

    def test_repeated_or_late_commit(self):
        self.caught("after revision", self.without(2, self.commits[1], self.commits[1]))
        self.caught("after revision", self.without(1) + self.commits[:1])
        self.caught("no request", [*self.commits, Commit(6, self.commits[2].parts)])

    def test_part_of_a_range(self):
        self.caught("the follower got", self.without(2, Commit(2, [("delete", "a")])))

    def test_commit_that_nobody_made(self):
        self.caught("no request", [*self.commits, Commit(6, [("delete", "a")])])

    def test_snapshot_excuses_only_what_it_replaces(self):
        check_stream(self.history, [self.commits[0], Commit(2, [], True), *self.commits[2:]])
        self.caught("got None", [Commit(1, [("put", "a", "x")], True), *self.commits[2:]])
        self.caught("the copy has", [Commit(5, [("put", "a", "x")], True)])


class Simulated(unittest.TestCase):
    """Random histories of a map that handles one request at a time."""

    def setUp(self):
        self.source = random.Random(4)

    def history(self, count, width, spread):
        """Each request takes effect at a random time between its start and its end. The fraction
        `width` of them gets no response."""
        self.state, self.revision, self.told = {key: (None, 0) for key in KEYS}, 0, {1}
        return [self.request(moment, width, spread) for moment in range(count)]

    def request(self, moment, width, spread):
        key, value = self.source.choice(KEYS), "v%d" % moment
        kind = self.source.choice(("get", "put", "put", "delete", "swap"))
        begin, end = (1000 * moment + sign * self.source.randrange(1, spread) for sign in (-1, 1))
        now, current = self.state[key]
        condition = None
        if kind == "get":
            self.told.add(current)
            return get(begin, end, key, done(0, ("value", now, current) if now else ABSENT))
        if kind == "swap":
            kind, named = "put", {current} & self.told - {0} or {1}
            condition = self.source.choice((("match", named), ("none_any",)))
            if (current != 0) if condition[0] == "none_any" else (current not in named):
                return put(begin, end, key, value, failed(current), condition)
        answered = self.source.random() >= width
        if answered or self.source.random() < 0.5:
            self.revision += 1
            self.state[key] = (value, self.revision) if kind == "put" else (None, 0)
        if answered:
            self.told.add(self.revision)
        part = ("put", key, value) if kind == "put" else ("delete", key)
        return Op([part], begin, end, done(self.revision) if answered else None, condition)

    def test_long_histories_pass(self):
        for width, spread in ((0, 500), (0, 4000), (0.05, 4000), (0.3, 2000)):
            check(self.history(2000, width, spread), KEYS)

    def test_search_agrees_with_brute_force(self):
        """Small histories. In half of them the results of two requests are exchanged."""
        verdicts = {True: 0, False: 0}
        for _ in range(400):
            history = self.history(6, 0.3, 3000)
            if self.source.random() < 0.6:
                one, other = self.source.sample(history, 2)
                if [part[0] for part in one.parts] == [part[0] for part in other.parts]:
                    one.outcome, other.outcome = other.outcome, one.outcome
            expected = by_trying_all(history)
            verdicts[expected] += 1
            try:
                check(history, KEYS)
                found = True
            except Violation:
                found = False
            self.assertEqual(found, expected, "\n".join(map(str, history)))
        self.assertGreater(min(verdicts.values()), 40, verdicts)


def by_trying_all(history):
    try:
        checker = Checker(history, KEYS)
    except Violation:
        return False
    optional = [op for op in history if op.number in checker.optional]
    certain = [op for op in history if op.number not in checker.optional]
    for count in range(len(optional) + 1):
        for chosen in itertools.combinations(optional, count):
            for order in itertools.permutations([*certain, *chosen]):
                if explains(checker, order):
                    return True
    return False


def explains(checker, order):
    state = (tuple(None for _ in KEYS), 0)
    latest = -INFINITE
    for op in order:
        latest = max(latest, op.begin)
        if op.end < latest:
            return False
        state = checker.apply(state, op)
        if state is None:
            return False
    return True
