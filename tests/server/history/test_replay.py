"""Tests of replay.py: which histories it must accept, and which ones it must reject.

Each history has one key. It begins at revision 1, as the counter 5, and expires at the time EXPIRY.
"""

import unittest

import pytest

from replay import DONE, LAG_MS, REFUSED, UNKNOWN, Commit, Replay, Request

pytestmark = pytest.mark.quick

EXPIRY = 5000
FIRST = {"value": "5", "revision": 1, "modified_at_ms": 0, "expires_at_ms": EXPIRY}
ABSENT = {}
GET, TOUCH, ADD = {"op": "get", "key": "k"}, {"op": "touch", "key": "k"}, {"op": "add", "key": "k"}
EARLY, AROUND_EXPIRY = (10, 20), (EXPIRY - 10, EXPIRY + 10)  # from a request to its response


def read(during, revision, *items):
    return Request([GET] * len(items), *during, DONE, revision, list(items)), None


def write(during, revision, op, result, item):
    """A request with one operation, and its commit, which gives the key this item."""
    change = {"op": "put", "key": "k", "revision": revision, **item}
    return Request([op], *during, DONE, revision, [result]), Commit(revision, during[0], [change])


def add_one(during, revision, total, expiry=EXPIRY):
    result = {"value": str(total)} | ({"expires_at_ms": expiry} if expiry else {})
    return write(during, revision, ADD | {"by": 1}, result, result | {"modified_at_ms": during[0]})


def remove_expiry(during, revision):
    return write(during, revision, TOUCH, {}, {"value": "5", "modified_at_ms": 0})


def failed_check(during, current_revision):
    ops = [{"op": "check", "key": "k", "revision": 1}]
    return Request(ops, *during, REFUSED, failures={(0, current_revision)}), None


def lost(step):
    return step[0], None


def of_unknown_outcome(step, hidden_until=0):
    request, commit = step
    return Request(request.ops, request.sent, outcome=UNKNOWN, hidden_until=hidden_until), commit


class Rules(unittest.TestCase):
    def assert_broken_rules(self, steps, *rules):
        """A step is a request and its commit, or None."""
        requests, commits = zip(*steps)
        replay = Replay({"k": FIRST}, 1, requests, list(filter(None, commits)))
        self.assertEqual([text.splitlines()[0] for text in replay.violations], list(rules))

    def test_an_add_must_see_the_add_before_it(self):
        self.assert_broken_rules([add_one(EARLY, 2, total=6), add_one(EARLY, 3, total=7)])
        self.assert_broken_rules(
            [add_one(EARLY, 2, total=6), add_one(EARLY, 3, total=6)],
            "a commit differs from the model",
        )

    def test_each_write_needs_its_own_revision(self):
        steps = [add_one(EARLY, 2, total=6), lost(add_one(EARLY, 2, total=7))]
        self.assert_broken_rules(steps, "two writes share a revision")

    def test_a_read_must_show_the_time_of_the_commit(self):
        steps = [read(EARLY, 1, FIRST | {"modified_at_ms": 1})]
        self.assert_broken_rules(steps, "a read differs from the model")

    def test_a_read_must_see_a_write_that_was_acknowledged_before(self):
        steps = [add_one(EARLY, 2, total=6), read((30, 40), 1, FIRST)]
        self.assert_broken_rules(steps, "a read is stale")

    def test_only_a_write_of_unknown_outcome_may_be_lost(self):
        step = add_one(EARLY, 2, total=6)
        self.assert_broken_rules([of_unknown_outcome(step)])
        self.assert_broken_rules([lost(of_unknown_outcome(step))])
        self.assert_broken_rules([lost(step)], "an acknowledged write is lost")

    def test_a_refusal_may_show_only_a_durable_write(self):
        step, refusal = add_one(EARLY, 2, total=6), failed_check(EARLY, current_revision=2)
        self.assert_broken_rules([of_unknown_outcome(step), refusal])
        for unsynced in lost(of_unknown_outcome(step)), of_unknown_outcome(step, hidden_until=30):
            self.assert_broken_rules([unsynced, refusal], "no state explains a refusal")

    def test_no_key_expires_in_the_middle_of_a_batch(self):
        self.assert_broken_rules([read(AROUND_EXPIRY, 1, FIRST), read(AROUND_EXPIRY, 1, ABSENT)])
        self.assert_broken_rules(
            [read(AROUND_EXPIRY, 1, FIRST, ABSENT)], "a read differs from the model"
        )

    def test_a_read_may_lag_by_a_second_at_most(self):
        late = EXPIRY + LAG_MS
        self.assert_broken_rules([read((late - 10, late), 1, FIRST)])
        self.assert_broken_rules(
            [read((late + 10, late + 20), 1, FIRST)], "a read differs from the model"
        )

    def test_a_key_that_was_seen_expired_stays_expired(self):
        seen_expired = read(AROUND_EXPIRY, 1, ABSENT)
        later = (EXPIRY + 20, EXPIRY + 30)
        self.assert_broken_rules(
            [seen_expired, read(later, 1, FIRST)], "an expired key is seen again"
        )
        self.assert_broken_rules([remove_expiry(AROUND_EXPIRY, 2)])
        self.assert_broken_rules(
            [seen_expired, remove_expiry(AROUND_EXPIRY, 2)], "a touch revives an expired key"
        )

    def test_touch_may_extend_new_version_with_same_expiry(self):
        """An add keeps the version that was seen expired, whereas a put makes a new one."""
        seen_expired, touch = read(AROUND_EXPIRY, 1, ABSENT), remove_expiry(AROUND_EXPIRY, 3)
        began = AROUND_EXPIRY[0]
        touch[1].changes[0]["modified_at_ms"] = began
        put = {"op": "put", "key": "k", "value": "5", "ttl_ms": EXPIRY - began}
        new_version = {"value": "5", "modified_at_ms": began, "expires_at_ms": EXPIRY}

        self.assert_broken_rules(
            [seen_expired, write(AROUND_EXPIRY, 2, put, {}, new_version), touch]
        )
        touch[1].changes[0]["value"] = "6"
        self.assert_broken_rules(
            [seen_expired, add_one(AROUND_EXPIRY, 2, 6), touch], "a touch revives an expired key"
        )

    def test_a_get_whose_response_was_lost_is_not_taken_to_have_seen_an_expired_key(self):
        later = (EXPIRY + 20, EXPIRY + 30)
        put = {"op": "put", "key": "k", "value": "6"}
        _, commit = write(later, 2, put, {}, {"value": "6", "modified_at_ms": later[0]})
        unanswered = Request([GET, put], later[0], outcome=UNKNOWN)

        self.assert_broken_rules([read(AROUND_EXPIRY, 1, ABSENT), (unanswered, commit)])
