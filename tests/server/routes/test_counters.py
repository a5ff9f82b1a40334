"""The batch operation add, which treats a value as a signed 64-bit counter in decimal text."""

import time

import pytest

from contention import assert_concurrent_adds
from harness import budget_choose
from route_case import CLOCK_TOLERANCE_S, RouteCase
from tokens import AccessCase

pytestmark = [pytest.mark.quick, pytest.mark.concurrent]

INT64_MIN, INT64_MAX = -(2**63), 2**63 - 1


class Counters(RouteCase):
    def add(self, name, **members):
        """Sends a batch with one add, and returns the result of that operation."""
        return self.batch([self.op("add", name, **members)])["results"][0]

    def test_an_add_without_an_amount_makes_an_absent_key_1(self):
        self.assertEqual(self.add("n"), {"op": "add", "value": "1", "encoding": "utf8"})

    def test_an_add_builds_on_the_earlier_operations_of_its_batch(self):
        self.put(self.key("n"), b"1")
        ops_and_values = [
            (self.op("add", "n", by=INT64_MIN), str(1 + INT64_MIN)),
            (self.op("add", "n", by=0), str(1 + INT64_MIN)),
            (self.put_op("n", b"7"), None),
            (self.op("add", "n", by=INT64_MAX - 7), str(INT64_MAX)),
            (self.op("delete", "n"), None),
            (self.op("add", "n", by=-2), "-2"),  # a deleted key counts as 0
            (self.op("get", "n", encoding="utf8"), "-2"),
        ]

        results = self.batch([op for op, _ in ops_and_values])["results"]

        self.assertEqual(
            [result.get("value") for result in results], [value for _, value in ops_and_values]
        )

    def test_a_batch_writes_nothing_if_an_add_finds_no_integer_or_overflows(self):
        for case, stored, by in (
            ("empty", b"", 1),
            ("a letter", b"x", 1),
            ("a fraction", b"1.0", 1),
            ("a leading blank", b" 1", 1),
            ("a plus sign", b"+1", 1),
            ("a leading zero", b"01", 1),
            ("a line feed", b"1\n", 1),
            ("the sum is above 64 bits", b"%d" % INT64_MAX, 1),
            ("the sum is below 64 bits", b"-2", INT64_MIN + 1),
            ("the stored number is above 64 bits", b"%d" % (INT64_MAX + 1), -1),
        ):
            with self.subTest(case):
                self.put(self.key("n"), stored)

                ops = [self.op("add", "other"), self.op("add", "n", by=by)]
                self.assert_batch_rejected(ops, 409, code="not_a_number", names="/ops/1")

                self.assertEqual(self.get(self.key("n")), stored)
                self.assertIsNone(self.get(self.key("other")))

    def test_a_malformed_add_is_refused(self):
        for mistake, op in {
            "the amount is a string": self.op("add", "n", by="1"),
            "the amount is a fraction": self.op("add", "n", by=1.5),
            "the amount is above 64 bits": self.op("add", "n", by=INT64_MAX + 1),
            "the amount is below 64 bits": self.op("add", "n", by=INT64_MIN - 1),
            "an add takes no value": self.op("add", "n", value=""),
            "a ttl must be positive": self.op("add", "n", ttl=0),
            "a ttl in both units": self.op("add", "n", ttl=1, ttl_ms=1),
            "only an add takes an amount": self.op("get", "n", by=1),
            "an add takes no expiry time": self.op("add", "n", expires_at=1),
        }.items():
            with self.subTest(mistake):
                self.assert_batch_rejected([op], 400, code="invalid_body")

    @pytest.mark.full_only
    def test_only_the_add_that_creates_a_counter_sets_its_expiry(self):
        """Otherwise each request would extend the window of a rate limit."""
        seconds = 1000
        for ttl in ({"ttl": seconds}, {"ttl_ms": seconds * 1000 + 500}, {}):
            self.delete(self.key("n"))
            first = self.add("n", **ttl)
            if ttl:
                self.assertAlmostEqual(
                    first["expires_at"], time.time() + seconds, delta=CLOCK_TOLERANCE_S
                )

            second = self.add("n", ttl=5)

            self.assertEqual(second, first | {"value": "2"}, ttl)
            stored = self.get_item("n")
            for member in ("expires_at", "expires_at_ms"):
                self.assertEqual(stored.get(member), first.get(member), ttl)

    @pytest.mark.full_only
    def test_an_expired_counter_starts_again_from_zero(self):
        self.add("n", by=10**9, ttl_ms=20)

        self.daemon.until(lambda: self.add("n", by=1)["value"] == "1")

    @pytest.mark.full_only
    @pytest.mark.many_writers
    def test_adds_of_32_concurrent_clients_each_get_their_own_sum(self):
        assert_concurrent_adds(
            self, [self.daemon], self.prefix + "n", clients=32, rounds=budget_choose(3, 15, 1000)
        )


class Scopes(AccessCase):
    def test_an_add_needs_both_read_and_write(self):
        """It changes the value, and its result shows the value."""
        body = {"ops": [{"op": "add", "key": "n"}]}

        statuses = {
            token: self.request(token, "POST", "/kv/batch", body).status
            for token in ("reader", "writer", "both")
        }

        self.assertEqual(statuses, {"reader": 403, "writer": 403, "both": 200})
