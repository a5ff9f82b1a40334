"""The batch operations of a lock's holder: touch, and the check by value."""

import concurrent.futures
import time

import pytest

from constants import MIB
from harness import b64, budget_choose
from route_case import ABSENT_REVISION, CLOCK_TOLERANCE_S, RouteCase, start_own_daemon
from tokens import AccessCase

pytestmark = [pytest.mark.quick, pytest.mark.concurrent]


class Touch(RouteCase):
    @pytest.mark.full_only
    def test_a_touch_sets_or_removes_the_expiry_and_keeps_the_value(self):
        value = b"\0value"
        old_revision = self.put(self.key("k"), value, "?ttl=100")

        for ttl, seconds in (({"ttl": 9000}, 9000), ({"ttl_ms": 3_000_500}, 3000), ({}, None)):
            answer = self.batch([self.op("touch", "k", **ttl)])

            item = self.get_item("k")
            self.assertEqual(answer["results"], [{"op": "touch"}])
            self.assertEqual((item["value"], item["revision"]), (b64(value), answer["revision"]))
            self.assertGreater(item["revision"], old_revision)
            old_revision = item["revision"]
            if ttl:
                self.assertAlmostEqual(
                    item["expires_at"], time.time() + seconds, delta=CLOCK_TOLERANCE_S
                )
            else:
                self.assertNotIn("expires_at", item)

    def test_a_touched_key_expires_and_another_touch_cannot_revive_it(self):
        self.put(self.key("k"), b"v")

        self.batch([self.op("touch", "k", ttl_ms=20)])

        self.daemon.until(lambda: self.get(self.key("k")) is None)
        self.assert_batch_rejected([self.op("touch", "k", ttl=100)], 412)

    def test_a_touch_applies_to_a_value_that_its_own_batch_has_put(self):
        _, _, got = self.batch(
            [self.put_op("k", b"new"), self.op("touch", "k", ttl=9000), self.op("get", "k")]
        )["results"]

        self.assertEqual(got["value"], b64(b"new"))
        self.assertEqual(got["expires_at"], self.get_item("k")["expires_at"])

    def test_a_touch_of_an_absent_key_fails_the_batch_like_a_check(self):
        revision = self.put(self.key("k"), b"v")

        for case, touched in (("never written", "absent"), ("deleted by the same batch", "k")):
            with self.subTest(case):
                ops = [
                    self.op("check", "k", revision=revision),
                    self.op("delete", "k"),
                    self.op("touch", touched, ttl=100),
                ]
                problem = self.assert_batch_rejected(ops, 412, code="precondition_failed")

                self.assertEqual(
                    problem["failed_ops"], [{"index": 2, "current_revision": ABSENT_REVISION}]
                )
        self.assertEqual(self.get_item("k")["revision"], revision)  # the delete was not applied

    def test_a_failed_check_after_a_touch_is_reported_with_its_own_index(self):
        revision = self.put(self.key("k"), b"v")

        ops = [self.op("touch", "k", ttl=100), self.op("check", "k", revision=revision + 1)]
        problem = self.assert_batch_rejected(ops, 412)

        self.assertEqual(problem["failed_ops"], [{"index": 1, "current_revision": revision}])

    def test_the_change_feed_shows_a_touch_as_a_put_of_the_whole_item(self):
        revision = self.put(self.key("k"), b"v")

        self.batch([self.op("touch", "k", ttl=9000)])

        target = "/changes?wait=0&since=%d&key=%sk" % (revision, self.prefix)
        (change,) = self.request("GET", target).json()["changes"]
        expected = self.get_item("k") | {"op": "put"}
        self.assertEqual({member: change.get(member) for member in expected}, expected)

    def test_a_touch_takes_nothing_but_one_positive_time_to_live(self):
        for members in (
            {"value": ""},
            {"ttl": 0},
            {"ttl": 1, "ttl_ms": 1},
            {"expires_at": 1},
            {"revision": 1},
            {"by": 1},
        ):
            with self.subTest(**members):
                self.assert_batch_rejected(
                    [self.op("touch", "k", **members)], 400, code="invalid_body"
                )

    @pytest.mark.full_only
    @pytest.mark.many_writers
    def test_a_touch_beside_other_writers_never_brings_back_an_older_value(self):
        """A touch writes the value again. If it wrote a stale one, an add would be lost."""
        adders = touchers = 4
        rounds = budget_choose(20, 100, 5000)
        self.put(self.key("n"), b"0")

        def repeat(kind):
            for _ in range(rounds):
                self.batch([self.op(kind, "n")], "?sync=false")

        with concurrent.futures.ThreadPoolExecutor(adders + touchers) as pool:
            list(pool.map(repeat, ["add"] * adders + ["touch"] * touchers))

        self.assertEqual(self.get(self.key("n")), b"%d" % (adders * rounds))

    def test_the_values_that_one_batch_touches_are_limited_to_max_value_bytes(self):
        """A touch copies its value into the commit, so a short request could take much memory."""
        self.daemon = start_own_daemon(self, "--max-value-bytes=2MiB", "--sync=false")
        for name in "ab":
            self.put(self.key(name), bytes(2 * MIB))
        touch_a, touch_b = self.op("touch", "a", ttl=100), self.op("touch", "b", ttl=100)

        self.batch([touch_a])  # succeeds
        self.assert_batch_rejected([touch_a, touch_b], 413, code="batch_too_large", names="/ops/1")


class CheckValue(RouteCase):
    def check_value_op(self, name, value):
        return self.op("check", name, value=b64(value))

    def test_a_check_of_a_value_holds_for_exactly_the_stored_bytes(self):
        revision = self.put(self.key("k"), b"mine")
        self.put(self.key("empty"), b"")

        self.batch([self.check_value_op("k", b"mine"), self.check_value_op("empty", b"")])
        for case, name, value, current_revision in (
            ("shorter", "k", b"min", revision),
            ("longer", "k", b"mine!", revision),
            ("empty", "k", b"", revision),
            ("an absent key is not empty", "absent", b"", ABSENT_REVISION),
        ):
            with self.subTest(case):
                ops = [self.put_op("result", b"1"), self.check_value_op(name, value)]
                self.assertEqual(
                    self.assert_batch_rejected(ops, 412)["failed_ops"],
                    [{"index": 1, "current_revision": current_revision}],
                )

        self.assertIsNone(self.get(self.key("result")))

    def test_a_check_of_a_value_ignores_the_writes_of_its_own_batch(self):
        self.put(self.key("k"), b"old")

        self.assert_batch_rejected(
            [self.put_op("k", b"new"), self.check_value_op("k", b"new")], 412
        )
        self.batch([self.op("delete", "k"), self.check_value_op("k", b"old")])  # succeeds

    def test_a_failed_check_of_a_revision_is_told_from_a_check_of_a_value(self):
        revision = self.put(self.key("k"), b"v")

        ops = [
            self.check_value_op("k", b"v"),
            self.op("check", "k", revision=ABSENT_REVISION),
            self.put_op("result", b""),
        ]
        problem = self.assert_batch_rejected(ops, 412)

        self.assertEqual(problem["failed_ops"], [{"index": 1, "current_revision": revision}])

    def test_one_check_cannot_have_both_a_value_and_a_revision(self):
        revision = self.put(self.key("k"), b"v")

        self.assert_batch_rejected(
            [self.op("check", "k", value="", revision=revision)], 400, names="not both"
        )

    @pytest.mark.full_only
    @pytest.mark.many_writers
    def test_writes_guarded_by_a_locks_value_survive_renewals_and_stop_at_its_loss(self):
        """A renewal changes the lock's revision but not its value, so it must fail no writer. Once
        the value has changed, no guarded write may be committed."""
        still_mine = self.check_value_op("lock", b"mine")
        self.put(self.key("lock"), b"mine")

        def write_until_refused():
            """Returns the revision of the last write that was accepted."""
            last, ops = 0, [still_mine, self.op("add", "count")]
            with self.connect() as conn:
                while (answer := conn.request("POST", "/kv/batch", {"ops": ops})).status == 200:
                    last = answer.json()["revision"]
            self.assertEqual(answer.status, 412, answer)
            return last

        with concurrent.futures.ThreadPoolExecutor() as pool:
            writers = [pool.submit(write_until_refused) for _ in range(3)]
            for _ in range(budget_choose(20, 100, 5000)):
                self.batch([still_mine, self.op("touch", "lock", ttl=9000)])
            self.assertFalse(any(writer.done() for writer in writers))
            lost_at_revision = self.put(self.key("lock"), b"yours")

        self.assertLess(max(writer.result() for writer in writers), lost_at_revision)


class Scopes(AccessCase):
    def status_of_batch(self, token, ops):
        return self.request(token, "POST", "/kv/batch", {"ops": ops}).status

    def test_a_touch_needs_only_write_because_it_shows_no_value(self):
        put, touch = {"op": "put", "key": "k", "value": ""}, {"op": "touch", "key": "k"}

        self.assertEqual(self.status_of_batch("reader", [put, touch]), 403)
        self.assertEqual(self.status_of_batch("writer", [put, touch]), 200)
        self.assertEqual(self.status_of_batch("reader", [touch]), 403)

    def test_a_check_of_a_value_needs_read(self):
        """Otherwise a token that may only write could test its guesses of a value."""
        ops = [{"op": "check", "key": "k", "value": ""}, {"op": "delete", "key": "k"}]

        self.assertEqual(self.status_of_batch("writer", ops), 403)
        self.assertEqual(self.status_of_batch("both", ops), 412)  # allowed, but the key is absent
