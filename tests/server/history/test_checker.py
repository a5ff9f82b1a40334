"""Tests of linear.py, order.py and stream.py: which histories they must accept, and which ones
they must reject.

A history is a list of requests. `during` is the time from sending a request to its response, and
the request must seem to take effect at one moment within it. A request without a response may take
effect within that time, or never.
"""

import collections
import itertools
import random
import unittest

from linear import ABSENT, INFINITE, UNCHANGED, Checker, Op, Violation, check, delete_range
from order import Order
from stream import Commit, check_stream

KEYS = ["a", "b"]
NO_REVISION = 0  # of an absent key, or of a response that names none

# Conditions.
IF_EXISTS, IF_ABSENT = ("match_any",), ("none_any",)


def if_match(*revisions):
    return "match", set(revisions)


def if_none_match(*revisions):
    return "none", set(revisions)


# Requests with their responses. A refused one has got 412.


def item(value, revision):
    """The result of a read that has found a value."""
    return "value", value, revision


def batch(parts, during, revision, results=None, condition=None):
    """`results` has one entry for each part. It is None for all parts but gets."""
    return Op(parts, *during, ("done", revision, results or [None] * len(parts)), condition)


def refused_batch(parts, during, current_revisions, condition=None):
    """`current_revisions` is {index of a failed check: revision of its key}."""
    return Op(parts, *during, ("failed", current_revisions), condition)


def unanswered_batch(parts, during, condition=None):
    return Op(parts, *during, None, condition)


def put(key, value, during, revision, condition=None):
    return batch([("put", key, value)], during, revision, condition=condition)


def refused_put(key, value, during, condition, current_revision):
    return refused_batch([("put", key, value)], during, {0: current_revision}, condition)


def unanswered_put(key, value, during):
    return unanswered_batch([("put", key, value)], during)


def delete(key, during, revision, condition=None):
    return batch([("delete", key)], during, revision, condition=condition)


def unanswered_delete(key, during):
    return unanswered_batch([("delete", key)], during)


def get(key, during, finds, revision=None, condition=None):
    """`finds` is a value, ABSENT, or UNCHANGED for a 304. A Redis command learns no revision."""
    result = finds if finds in (ABSENT, UNCHANGED) else item(finds, revision)
    return batch([("get", key)], during, NO_REVISION, [result], condition)


def scan(during, revision, a, b):
    """A page with both keys. `a` and `b` are each an item or ABSENT."""
    return batch([("get", "a"), ("get", "b")], during, revision, [a, b])


class Linearizability(unittest.TestCase):
    """linear.py, which searches for an order of the requests that explains all responses."""

    def assert_violation(self, *history):
        with self.assertRaises(Violation):
            check(list(history), KEYS)

    def assert_linearizable(self, *history):
        check(list(history), KEYS)

    # Reads and writes.

    def test_a_read_may_find_the_old_value_only_while_the_write_is_running(self):
        writes = (
            put("a", "old", during=(0, 1), revision=1),
            put("a", "new", during=(2, 5), revision=2),
        )

        self.assert_linearizable(*writes, get("a", during=(4, 7), finds="old", revision=1))
        self.assert_linearizable(*writes, get("a", during=(6, 7), finds="new", revision=2))
        self.assert_violation(*writes, get("a", during=(6, 7), finds="old", revision=1))

    def test_a_read_after_a_delete_must_find_nothing(self):
        writes = (put("a", "x", during=(0, 1), revision=1), delete("a", during=(2, 3), revision=2))

        self.assert_linearizable(*writes, get("a", during=(4, 5), finds=ABSENT))
        self.assert_violation(*writes, get("a", during=(4, 5), finds="x", revision=1))

    def test_a_value_with_a_ttl_may_vanish_at_any_time_but_never_returns(self):
        """The checker takes a value whose name begins with "brief" as one that expires."""
        write = put("a", "brief", during=(0, 1), revision=1)
        seen_gone = get("a", during=(2, 5), finds=ABSENT)

        self.assert_linearizable(
            write, put("a", "x", during=(2, 3), revision=2, condition=IF_ABSENT)
        )
        self.assert_linearizable(
            write, seen_gone, get("a", during=(4, 7), finds="brief", revision=1)
        )
        self.assert_violation(write, seen_gone, get("a", during=(6, 7), finds="brief", revision=1))
        self.assert_violation(
            write, seen_gone, put("a", "x", during=(6, 7), revision=2, condition=if_match(1))
        )

    def test_a_read_may_miss_a_new_key_only_while_its_put_is_running(self):
        self.assert_linearizable(
            put("a", "x", during=(0, 3), revision=1), get("a", during=(2, 4), finds=ABSENT)
        )
        self.assert_violation(
            put("a", "x", during=(0, 1), revision=1), get("a", during=(2, 3), finds=ABSENT)
        )

    def test_once_a_reader_has_seen_a_running_write_no_later_reader_may_miss_it(self):
        write = put("a", "x", during=(0, 10), revision=1)

        self.assert_linearizable(
            write,
            get("a", during=(1, 2), finds=ABSENT),
            get("a", during=(3, 4), finds="x", revision=1),
        )
        self.assert_violation(
            write,
            get("a", during=(1, 2), finds="x", revision=1),
            get("a", during=(3, 4), finds=ABSENT),
        )

    def test_the_old_value_may_not_return_after_a_running_write_was_seen(self):
        self.assert_violation(
            put("a", "old", during=(0, 1), revision=1),
            put("a", "new", during=(2, 9), revision=2),
            get("a", during=(3, 4), finds="new", revision=2),
            get("a", during=(5, 6), finds="old", revision=1),
        )

    def test_a_read_of_a_value_that_was_never_written_is_a_violation(self):
        self.assert_violation(
            put("a", "x", during=(0, 1), revision=1), get("a", during=(2, 3), finds="z", revision=1)
        )

    def test_a_read_of_the_value_of_another_key_is_a_violation(self):
        self.assert_violation(
            put("a", "x", during=(0, 1), revision=1), get("b", during=(2, 3), finds="x", revision=1)
        )

    # Batches and scans.

    def test_no_reader_may_see_only_a_part_of_a_batch(self):
        write = batch([("put", "a", "x"), ("put", "b", "y")], during=(0, 9), revision=1)

        self.assert_linearizable(
            write,
            get("a", during=(1, 2), finds=ABSENT),
            get("b", during=(3, 4), finds="y", revision=1),
        )
        self.assert_violation(
            write,
            get("a", during=(1, 2), finds="x", revision=1),
            get("b", during=(3, 4), finds=ABSENT),
        )
        self.assert_violation(
            write, scan(during=(3, 4), revision=1, a=item("x", revision=1), b=ABSENT)
        )

    def test_an_unanswered_batch_is_applied_entirely_or_not_at_all(self):
        write = unanswered_batch([("put", "a", "x"), ("put", "b", "y")], during=(0, 9))
        a_written = get("a", during=(10, 11), finds="x", revision=1)
        b_written = get("b", during=(12, 13), finds="y", revision=1)
        a_absent = get("a", during=(10, 11), finds=ABSENT)
        b_absent = get("b", during=(12, 13), finds=ABSENT)

        self.assert_linearizable(write, a_written, b_written)
        self.assert_linearizable(write, a_absent, b_absent)
        self.assert_violation(write, a_written, b_absent)

    def test_one_value_of_an_unanswered_batch_reveals_the_revision_of_the_others(self):
        start = (
            unanswered_batch([("put", "a", "x"), ("put", "b", "y")], during=(0, 9)),
            get("a", during=(10, 11), finds="x", revision=3),
        )

        self.assert_linearizable(
            *start, refused_put("b", "z", during=(12, 13), condition=IF_ABSENT, current_revision=3)
        )
        self.assert_violation(
            *start, refused_put("b", "z", during=(12, 13), condition=IF_ABSENT, current_revision=4)
        )
        self.assert_violation(*start, get("b", during=(12, 13), finds="y", revision=4))

    def test_a_scan_may_not_show_a_later_write_without_an_earlier_one(self):
        writes = (
            put("a", "x", during=(0, 1), revision=1),
            put("b", "y", during=(2, 3), revision=2),
        )

        self.assert_linearizable(
            *writes, scan(during=(0, 9), revision=1, a=item("x", revision=1), b=ABSENT)
        )
        self.assert_violation(
            *writes, scan(during=(0, 9), revision=2, a=ABSENT, b=item("y", revision=2))
        )

    def test_a_scan_may_not_have_a_lower_revision_than_one_of_its_items(self):
        self.assert_violation(
            put("a", "x", during=(0, 1), revision=1),
            put("b", "y", during=(2, 3), revision=2),
            scan(during=(4, 5), revision=1, a=item("x", revision=1), b=item("y", revision=2)),
        )

    def test_each_get_of_a_batch_must_see_exactly_the_writes_before_it(self):
        start = put("a", "old", during=(0, 1), revision=1)
        old, own = item("old", revision=1), item("own", revision=2)

        def batch_whose_gets_find(before_put, after_put, after_delete):
            parts = [("get", "a"), ("put", "a", "own"), ("get", "a"), ("delete", "a"), ("get", "a")]
            return batch(
                parts,
                during=(2, 3),
                revision=2,
                results=[before_put, None, after_put, None, after_delete],
            )

        self.assert_linearizable(start, batch_whose_gets_find(old, own, ABSENT))
        self.assert_violation(start, batch_whose_gets_find(own, own, ABSENT))
        self.assert_violation(start, batch_whose_gets_find(old, old, ABSENT))
        self.assert_violation(start, batch_whose_gets_find(old, own, own))

    def test_a_batch_may_not_read_a_value_that_was_replaced_before_its_commit(self):
        """The batch overlaps the second put in time, but its revision places it after that put."""
        self.assert_violation(
            put("a", "old", during=(0, 1), revision=1),
            put("a", "new", during=(2, 3), revision=2),
            batch(
                [("get", "a"), ("put", "b", "z")],
                during=(1, 9),
                revision=3,
                results=[item("old", revision=1), None],
            ),
        )

    # Conditions.

    def test_of_two_writes_that_require_the_same_revision_only_one_may_succeed(self):
        start = (
            put("a", "0", during=(0, 1), revision=1),
            put("a", "1", during=(2, 9), revision=2, condition=if_match(1)),
        )

        self.assert_linearizable(
            *start, refused_put("a", "2", during=(3, 8), condition=if_match(1), current_revision=2)
        )
        self.assert_violation(
            *start, put("a", "2", during=(3, 8), revision=3, condition=if_match(1))
        )

    def test_of_two_creates_of_one_key_only_one_may_succeed(self):
        self.assert_violation(
            put("a", "1", during=(0, 9), revision=1, condition=IF_ABSENT),
            put("a", "2", during=(1, 8), revision=2, condition=IF_ABSENT),
        )

    def test_a_write_may_not_be_refused_if_its_condition_holds(self):
        start, later = put("a", "x", during=(0, 1), revision=1), (2, 3)

        for refused in (
            refused_put("a", "y", later, condition=if_match(1), current_revision=1),
            refused_put("b", "y", later, condition=IF_ABSENT, current_revision=NO_REVISION),
            refused_batch([("delete", "a")], later, {0: 1}, condition=IF_EXISTS),
            refused_batch([("check", "a", 1), ("put", "b", "y")], later, {0: 1}),
        ):
            with self.subTest(str(refused)):
                self.assert_violation(start, refused)

    def test_a_refusal_must_name_the_current_revision_of_its_key(self):
        writes = (
            put("a", "x", during=(0, 1), revision=1),
            put("a", "y", during=(2, 3), revision=2),
        )

        def refusal(condition, names_revision):
            return refused_put("a", "z", (4, 5), condition, current_revision=names_revision)

        self.assert_linearizable(*writes, refusal(if_match(1), names_revision=2))
        self.assert_violation(*writes, refusal(IF_ABSENT, names_revision=1))
        self.assert_violation(*writes, refusal(if_match(1), names_revision=3))
        self.assert_violation(*writes, refusal(if_match(1), names_revision=NO_REVISION))

    def test_a_refused_batch_must_name_exactly_the_checks_that_fail(self):
        start = put("a", "x", during=(0, 1), revision=1)
        parts = [
            ("check", "a", 1),  # index 0 holds
            ("check", "b", 5),  # index 1 fails, because "b" is absent
            ("put", "b", "y"),
        ]  # index 2 is no check

        def refusal(current_revisions_by_index):
            return refused_batch(parts, (2, 3), current_revisions_by_index)

        self.assert_linearizable(start, refusal({1: NO_REVISION}))
        self.assert_violation(start, refusal({0: 1, 1: NO_REVISION}))
        self.assert_violation(start, refusal({2: NO_REVISION}))

    def test_a_write_may_not_succeed_if_its_condition_fails(self):
        """By then, "a" has the revision 2, and "b" is absent."""
        writes = (
            put("a", "x", during=(0, 1), revision=1),
            put("a", "y", during=(2, 3), revision=2),
        )

        for key, condition in (
            ("a", if_match(1)),
            ("a", IF_ABSENT),
            ("b", IF_EXISTS),
            ("a", if_none_match(2)),
        ):
            with self.subTest(key=key, condition=condition):
                self.assert_violation(
                    *writes, put(key, "z", during=(4, 5), revision=3, condition=condition)
                )
        self.assert_violation(
            *writes, batch([("check", "b", 1), ("put", "b", "z")], during=(4, 5), revision=3)
        )

    def test_a_read_must_get_304_exactly_if_it_names_the_current_revision(self):
        writes = (
            put("a", "x", during=(0, 1), revision=1),
            put("a", "y", during=(2, 3), revision=2),
        )
        knows_both, knows_old = if_none_match(1, 2), if_none_match(1)

        self.assert_linearizable(
            *writes, get("a", during=(4, 5), finds=UNCHANGED, condition=knows_both)
        )
        self.assert_violation(
            *writes, get("a", during=(4, 5), finds="y", revision=2, condition=knows_both)
        )
        self.assert_violation(
            *writes, get("a", during=(4, 5), finds=UNCHANGED, condition=knows_old)
        )

    def test_the_value_of_a_refused_write_may_never_be_read(self):
        self.assert_violation(
            put("a", "x", during=(0, 1), revision=1),
            refused_put("a", "y", during=(2, 3), condition=if_match(7), current_revision=1),
            get("a", during=(4, 5), finds="y", revision=2),
        )

    # Writes without a response.

    def test_an_unanswered_write_is_decided_once_its_process_has_ended(self):
        """The server was killed at time 5. The write may have survived or not, but a reader must
        never see it come or go after that, nor lose it after it was seen."""
        writes = (
            put("a", "old", during=(0, 1), revision=1),
            unanswered_put("a", "new", during=(2, 5)),
        )

        def finds_old(during):
            return get("a", during, finds="old", revision=1)

        def finds_new(during):
            return get("a", during, finds="new", revision=2)

        self.assert_linearizable(*writes, finds_old(during=(6, 7)), finds_old(during=(8, 9)))
        self.assert_linearizable(*writes, finds_new(during=(6, 7)), finds_new(during=(8, 9)))
        self.assert_violation(*writes, finds_new(during=(3, 4)), finds_old(during=(6, 7)))
        self.assert_violation(*writes, finds_new(during=(6, 7)), finds_old(during=(8, 9)))
        self.assert_violation(*writes, finds_old(during=(6, 7)), finds_new(during=(8, 9)))

    def test_an_unanswered_write_does_not_excuse_the_loss_of_an_acknowledged_one(self):
        self.assert_violation(
            put("a", "x", during=(0, 1), revision=1),
            unanswered_put("b", "y", during=(2, 5)),
            get("a", during=(6, 7), finds=ABSENT),
        )

    def test_a_write_with_an_unknown_outcome_may_appear_late_but_not_vanish(self):
        write = unanswered_put("a", "y", during=(0, INFINITE))

        self.assert_linearizable(
            write,
            get("a", during=(6, 7), finds=ABSENT),
            get("a", during=(8, 9), finds="y", revision=1),
        )
        self.assert_violation(
            write,
            get("a", during=(6, 7), finds="y", revision=1),
            get("a", during=(8, 9), finds=ABSENT),
        )

    def test_a_read_without_a_revision_may_see_an_unanswered_write_only_after_it_was_sent(self):
        write = unanswered_put("a", "y", during=(4, INFINITE))

        self.assert_linearizable(write, get("a", during=(6, 7), finds="y", revision=None))
        self.assert_violation(write, get("a", during=(2, 3), finds="y", revision=None))

    def test_an_unanswered_delete_may_happen_or_not_but_cannot_be_undone(self):
        writes = (put("a", "x", during=(0, 1), revision=1), unanswered_delete("a", during=(2, 9)))

        self.assert_linearizable(
            *writes,
            get("a", during=(3, 4), finds="x", revision=1),
            get("a", during=(5, 6), finds=ABSENT),
        )
        self.assert_linearizable(*writes, get("a", during=(10, 11), finds="x", revision=1))
        self.assert_violation(
            *writes,
            get("a", during=(3, 4), finds=ABSENT),
            get("a", during=(5, 6), finds="x", revision=1),
        )

    def test_an_unanswered_put_explains_a_refusal_with_a_new_revision_but_not_an_absent_key(self):
        writes = (put("a", "x", during=(0, 1), revision=1), unanswered_put("a", "y", during=(2, 9)))

        self.assert_linearizable(
            *writes,
            refused_put("a", "z", during=(3, 12), condition=if_match(1), current_revision=2),
        )
        self.assert_violation(
            *writes,
            refused_put(
                "a", "z", during=(3, 12), condition=if_match(1), current_revision=NO_REVISION
            ),
        )

    # Revisions.

    def test_a_write_may_have_a_lower_revision_than_an_earlier_one_only_if_they_overlap(self):
        second = put("b", "y", during=(2, 3), revision=1)

        self.assert_linearizable(put("a", "x", during=(0, 3), revision=2), second)
        self.assert_violation(put("a", "x", during=(0, 1), revision=2), second)

    def test_two_commits_may_not_have_the_same_revision(self):
        self.assert_violation(
            put("a", "x", during=(0, 3), revision=1), put("b", "y", during=(2, 3), revision=1)
        )

    def test_one_value_may_not_appear_with_two_revisions(self):
        read = get("a", during=(2, 3), finds="x", revision=2)

        self.assert_violation(put("a", "x", during=(0, 1), revision=1), read)
        self.assert_violation(
            unanswered_put("a", "x", during=(0, 1)),
            read,
            get("a", during=(4, 5), finds="x", revision=3),
        )

    def test_a_valid_order_is_found_even_if_it_follows_neither_the_starts_nor_the_ends(self):
        """Nearly all requests overlap. They are listed in an order that explains them, and the
        checker gets them sorted by their starts."""
        b2, a6 = item("b2", revision=2), item("a6", revision=5)
        history = [
            get("a", during=(4, 5), finds=ABSENT),
            put("b", "b2", during=(1, 30), revision=2),
            get("b", during=(6, 7), finds="b2", revision=2),
            put("a", "a1", during=(0, 20), revision=3),
            get("a", during=(8, 9), finds="a1", revision=3),
            get("a", during=(13, 25), finds="a1", revision=3),
            unanswered_put("a", "a3", during=(2, 28)),  # it takes effect, as the next get shows
            get("a", during=(10, 29), finds="a3", revision=4),
            refused_put("b", "b5", during=(11, 27), condition=IF_ABSENT, current_revision=2),
            batch(
                [("check", "a", 4), ("get", "b"), ("put", "a", "a6")],
                during=(12, 26),
                revision=5,
                results=[None, b2, None],
            ),
            scan(during=(15, 31), revision=5, a=a6, b=b2),
            delete("b", during=(14, 24), revision=6, condition=if_match(2)),
            scan(during=(15, 31), revision=6, a=a6, b=ABSENT),
            unanswered_put("b", "b4", during=(3, 28)),
        ]  # it never takes effect

        self.assert_linearizable(*sorted(history, key=lambda op: op.begin))


class Revisions(unittest.TestCase):
    """order.py, which needs no search, because it orders the commits by their revisions."""

    def assert_accepted(self, *history, earlier_history=()):
        order = Order()
        order.check(list(earlier_history))
        order.check(list(history))

    def assert_violation(self, *history, earlier_history=()):
        order = Order()
        order.check(list(earlier_history))
        with self.assertRaises(Violation):
            order.check(list(history))

    def test_a_commit_must_have_a_higher_revision_than_all_in_the_stores_earlier_histories(self):
        earlier = [put("a", "x", during=(0, 1), revision=7)]

        self.assert_accepted(put("b", "y", during=(2, 3), revision=8), earlier_history=earlier)
        self.assert_violation(put("b", "y", during=(2, 3), revision=7), earlier_history=earlier)
        self.assert_violation(put("b", "y", during=(2, 3), revision=3), earlier_history=earlier)

    def test_a_write_may_have_a_lower_revision_than_an_earlier_one_only_if_they_overlap(self):
        self.assert_accepted(
            put("a", "x", during=(0, 3), revision=2), put("b", "y", during=(2, 4), revision=1)
        )
        self.assert_violation(
            put("a", "x", during=(0, 1), revision=2), put("b", "y", during=(2, 3), revision=1)
        )

    def test_a_write_must_have_a_higher_revision_than_any_that_was_read_before_it(self):
        start = (
            put("a", "x", during=(0, 9), revision=5),
            get("a", during=(1, 2), finds="x", revision=5),
        )

        self.assert_accepted(*start, put("b", "y", during=(3, 4), revision=6))
        self.assert_violation(*start, put("b", "y", during=(3, 4), revision=4))

    def test_a_read_must_find_the_last_acknowledged_value_unless_a_delete_is_running(self):
        writes = (
            put("a", "old", during=(0, 1), revision=1),
            put("a", "new", during=(2, 3), revision=2),
        )

        self.assert_accepted(*writes, get("a", during=(4, 5), finds="new", revision=2))
        self.assert_violation(*writes, get("a", during=(4, 5), finds="old", revision=1))
        self.assert_violation(*writes, get("a", during=(4, 5), finds=ABSENT))
        for running in (
            delete("a", during=(4, 9), revision=3),
            unanswered_delete("a", during=(4, 9)),
        ):
            self.assert_accepted(*writes, running, get("a", during=(5, 6), finds=ABSENT))

    def test_a_value_may_not_be_read_before_its_write_was_sent(self):
        self.assert_violation(
            get("a", during=(0, 1), finds="x", revision=1), put("a", "x", during=(2, 3), revision=1)
        )

    def test_a_scan_must_show_all_of_a_batch_or_nothing(self):
        write = batch([("put", "a", "x"), ("put", "b", "y")], during=(0, 9), revision=1)
        x, y = item("x", revision=1), item("y", revision=1)

        self.assert_accepted(write, scan(during=(1, 8), revision=0, a=ABSENT, b=ABSENT))
        self.assert_accepted(write, scan(during=(1, 8), revision=1, a=x, b=y))
        self.assert_violation(write, scan(during=(1, 8), revision=1, a=x, b=ABSENT))

    def test_the_condition_of_a_write_must_hold_just_below_its_revision(self):
        create = put("a", "0", during=(0, 1), revision=1)
        update = put("a", "1", during=(2, 9), revision=2, condition=if_match(1))

        self.assert_accepted(
            create,
            update,
            refused_put("a", "2", during=(3, 8), condition=if_match(1), current_revision=2),
        )
        self.assert_violation(
            create, update, put("a", "2", during=(3, 8), revision=3, condition=if_match(1))
        )
        self.assert_violation(create, put("a", "1", during=(2, 9), revision=2, condition=IF_ABSENT))

    def test_the_check_of_a_batch_must_hold_just_below_its_revision(self):
        create = put("a", "x", during=(0, 1), revision=1)
        overwrite = put("a", "y", during=(2, 9), revision=2)
        needs_revision_1 = batch([("check", "a", 1), ("put", "b", "z")], during=(2, 9), revision=3)

        self.assert_accepted(create, needs_revision_1)
        self.assert_violation(create, overwrite, needs_revision_1)

    def test_long_random_histories_of_a_correct_store_are_accepted(self):
        store = SimulatedStore(seed=4)

        self.assert_accepted(*store.history(requests=2000, unanswered_share=0, overlap=4))
        self.assert_accepted(*store.history(requests=2000, unanswered_share=0.1, overlap=3))


class RangeDeletions(unittest.TestCase):
    def put_a_and_b(self):
        return [put("a", "x", during=(0, 1), revision=1), put("b", "y", during=(2, 3), revision=2)]

    def test_both_checkers_require_that_a_range_deletion_removes_exactly_its_keys(self):
        b_is_gone = get("b", during=(10, 11), finds=ABSENT)
        b_is_kept = get("b", during=(10, 11), finds="y", revision=2)
        checkers = {
            "linear.py": lambda history: check(history, KEYS),
            "order.py": lambda history: Order().check(history),
        }

        for name, checker in checkers.items():
            for exclusive_end, right, wrong in (
                ("c", b_is_gone, b_is_kept),
                ("b", b_is_kept, b_is_gone),
            ):
                with self.subTest(name, end=exclusive_end):
                    parts = delete_range(KEYS, start="a", end=exclusive_end)
                    writes = self.put_a_and_b() + [batch(parts, during=(4, 9), revision=3)]

                    checker(writes + [right])
                    self.assertRaises(Violation, checker, writes + [wrong])

    def test_once_one_key_of_a_running_range_deletion_is_gone_all_must_be(self):
        parts = delete_range(KEYS, start="a", end="c")
        a_is_gone = get("a", during=(5, 6), finds=ABSENT)

        for case, deletion in {
            "acknowledged": batch(parts, during=(4, 9), revision=3),
            "unanswered": unanswered_batch(parts, during=(4, 9)),
        }.items():
            with self.subTest(case):
                start = self.put_a_and_b() + [deletion, a_is_gone]

                check(start + [get("b", during=(7, 8), finds=ABSENT)], KEYS)
                with self.assertRaises(Violation):
                    check(start + [get("b", during=(7, 8), finds="y", revision=2)], KEYS)


class Streams(unittest.TestCase):
    """stream.py, which compares the commits that a subscriber has got with the history."""

    def setUp(self):
        """The history has five writes, with the revisions 1 to 5, and a final scan. Each write has
        an attribute with the commit that a subscriber must get for it."""
        writes = [
            put("a", "x", during=(0, 1), revision=1),
            batch(delete_range(KEYS, start="a", end="c"), during=(2, 3), revision=2),
            Op([("put", "b", "y")], 4, 5, ("done", NO_REVISION, [None]), is_command=True),
            put("b", "z", during=(6, 7), revision=4),
            unanswered_delete("b", during=(8, 9)),
        ]
        self.history = writes + [scan(during=(10, 11), revision=5, a=ABSENT, b=ABSENT)]
        self.commits = [Commit(revision, op.parts) for revision, op in enumerate(writes, start=1)]
        self.first_put, self.range_deletion, self.redis_set, _, self.unanswered = self.commits

    def assert_violation(self, commits, message):
        with self.assertRaisesRegex(Violation, message):
            check_stream(self.history, commits)

    def stream_with(self, replaced, by):
        """Returns all commits, with the list `by` in the place of one of them."""
        at = self.commits.index(replaced)
        return self.commits[:at] + by + self.commits[at + 1 :]

    def stream_without(self, commit):
        return self.stream_with(commit, by=[])

    def test_a_stream_with_each_commit_once_and_in_order_is_accepted(self):
        check_stream(self.history, self.commits)

    def test_a_missing_commit_is_noticed_even_if_no_response_names_its_revision(self):
        self.assert_violation(self.stream_without(self.first_put), message="got None")
        self.assert_violation(self.stream_without(self.redis_set), message="never got")
        self.assert_violation(self.stream_without(self.unanswered), message="the copy has")

    def test_a_repeated_or_late_commit_is_a_violation(self):
        repeated = self.stream_with(self.range_deletion, by=[self.range_deletion] * 2)
        late = self.stream_without(self.first_put) + [self.first_put]
        repeated_with_new_revision = self.commits + [Commit(6, self.redis_set.parts)]

        self.assert_violation(repeated, message="after revision")
        self.assert_violation(late, message="after revision")
        self.assert_violation(repeated_with_new_revision, message="no request")

    def test_a_range_deletion_that_lacks_one_of_its_keys_is_a_violation(self):
        only_a = Commit(self.range_deletion.revision, [("delete", "a")])

        self.assert_violation(
            self.stream_with(self.range_deletion, by=[only_a]), message="the subscriber got"
        )

    def test_a_commit_that_no_request_has_made_is_a_violation(self):
        self.assert_violation(self.commits + [Commit(6, [("delete", "a")])], message="no request")

    def test_a_snapshot_excuses_only_the_commits_up_to_its_revision_and_must_be_right(self):
        """Revision 1 puts "a", and revision 2 deletes all keys. After revision 5, none exists."""

        def snapshot(revision, *parts):
            return Commit(revision, list(parts), is_snapshot=True)

        from_revision_3 = self.commits[2:]

        check_stream(self.history, [self.first_put, snapshot(2), *from_revision_3])
        self.assert_violation(
            [snapshot(1, ("put", "a", "x")), *from_revision_3], message="got None"
        )
        self.assert_violation([snapshot(5, ("put", "a", "x"))], message="the copy has")


class SimulatedStore:
    """Makes random histories of a map that handles one request at a time, and so is correct."""

    TIME_BETWEEN_REQUESTS = 1000

    def __init__(self, seed):
        self.source = random.Random(seed)

    def history(self, requests, unanswered_share, overlap):
        """Begins with an empty map. Each request starts before it takes effect and ends after that,
        each by up to `overlap` times the time between two requests."""
        self.items = {key: (None, NO_REVISION) for key in KEYS}  # key: (value, revision)
        self.revision = 0
        self.revealed = {1}  # revisions that a client can name in a condition
        return [
            self.request(number, unanswered_share, int(overlap * self.TIME_BETWEEN_REQUESTS))
            for number in range(requests)
        ]

    def request(self, number, unanswered_share, reach):
        key, value = self.source.choice(KEYS), "v%d" % number
        kind = self.source.choice(("get", "put", "put", "delete", "conditional put"))
        moment = number * self.TIME_BETWEEN_REQUESTS
        during = moment - self.source.randrange(1, reach), moment + self.source.randrange(1, reach)
        stored, current = self.items[key]
        if kind == "get":
            self.revealed.add(current)
            return get(key, during, finds=stored or ABSENT, revision=current)

        condition = None
        if kind == "conditional put":
            named = current if current != NO_REVISION and current in self.revealed else 1
            condition = self.source.choice((if_match(named), IF_ABSENT))
            if current != (NO_REVISION if condition == IF_ABSENT else named):
                return refused_put(key, value, during, condition, current)

        # Half of the unanswered writes take effect.
        is_answered = self.source.random() >= unanswered_share
        if is_answered or self.source.random() < 0.5:
            self.revision += 1
            self.items[key] = (None, NO_REVISION) if kind == "delete" else (value, self.revision)
        parts = [("delete", key) if kind == "delete" else ("put", key, value)]
        if not is_answered:
            return unanswered_batch(parts, during, condition)
        self.revealed.add(self.revision)
        return batch(parts, during, self.revision, condition=condition)


class RandomHistories(unittest.TestCase):
    def test_long_random_histories_of_a_correct_store_are_linearizable(self):
        store = SimulatedStore(seed=4)

        for unanswered_share, overlap in ((0, 0.5), (0, 4), (0.05, 4), (0.3, 2)):
            with self.subTest(unanswered_share=unanswered_share, overlap=overlap):
                check(store.history(2000, unanswered_share, overlap), KEYS)

    def test_the_search_gives_the_same_verdict_as_trying_all_orders(self):
        """The search prunes orders, and must never prune the only valid one. To get violations too,
        the test swaps the responses of two requests in some of these short histories."""
        store, histories = SimulatedStore(seed=4), 400
        verdicts = collections.Counter({True: 0, False: 0})

        for _ in range(histories):
            history = store.history(requests=6, unanswered_share=0.3, overlap=3)
            if store.source.random() < 0.6:
                swap_responses_if_same_kind(*store.source.sample(history, 2))

            verdict = is_linearizable_by_brute_force(history)
            self.assertEqual(
                is_linearizable_by_search(history), verdict, "\n".join(map(str, history))
            )
            verdicts[verdict] += 1

        # The comparison shows little unless both verdicts are common.
        self.assertGreater(min(verdicts.values()), histories // 10, verdicts)


def swap_responses_if_same_kind(one, other):
    if [part[0] for part in one.parts] == [part[0] for part in other.parts]:
        one.outcome, other.outcome = other.outcome, one.outcome


def is_linearizable_by_search(history):
    try:
        check(history, KEYS)
        return True
    except Violation:
        return False


def is_linearizable_by_brute_force(history):
    """Tries all orders, with each subset of the writes that may have had no effect."""
    try:
        checker = Checker(history, KEYS)
    except Violation:
        return False
    optional = [op for op in history if op.number in checker.optional]
    certain = [op for op in history if op.number not in checker.optional]
    return any(
        explains_history(checker, order)
        for count in range(len(optional) + 1)
        for chosen in itertools.combinations(optional, count)
        for order in itertools.permutations([*certain, *chosen])
    )


def explains_history(checker, order):
    """Whether this order respects the times of the requests, and gives each its response."""
    state = (tuple(None for _ in KEYS), NO_REVISION)
    latest_start = -INFINITE
    for op in order:
        latest_start = max(latest_start, op.begin)
        if op.end < latest_start:
            return False
        state = checker.apply(state, op)
        if state is None:
            return False
    return True
