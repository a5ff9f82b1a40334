"""Chromium resends a request when a connection that it has used before closes without a response.

A write must still take effect at most once, and no error may claim that it has written nothing.
"""

import unittest

import pytest

from drivers import ChromiumDriver, op
from harness import Daemon, until
from scenario import EVERY_TRY, LONG_TTL_S, Scenario

pytestmark = [pytest.mark.integration, pytest.mark.gate]

LARGEST_COUNTER = 2**63 - 1


class Resends(Scenario):
    token = None
    OPTIONS = {}

    @classmethod
    def setUpClass(cls):
        cls.driver = ChromiumDriver()
        cls.addClassCleanup(cls.driver.close)
        cls.owner = Daemon(["--cors-origins", cls.driver.site.origin])
        cls.addClassCleanup(cls.owner.remove)
        cls.urls = [cls.owner.start().url]

    def setUp(self):
        super().setUp()
        self.key = self.prefix + "k"
        self.proxy = self.connect_through_proxy(**self.OPTIONS)

    def lose_response(self, mark):
        """Loses the response to the next request with these bytes, on a connection in use."""
        self.call("get", self.key)
        self.proxy.lose_next(mark)

    def conditional_writes(self):
        """Yields a call whose condition holds until it is applied, and the value that it leaves."""
        key = self.key
        self.call("delete", key)
        yield op("put", key, "new", if_absent=True), "new"
        yield op("put", key, "new", if_revision=self.call("put", key, "old")), "new"
        yield op("delete", key, if_revision=self.call("put", key, "old")), None
        self.call("put", key, "old")
        yield op("batch", [op("check", key, value="old"), op("put", key, "new")]), "new"
        yield op("batch", [op("touch", key, ttl=LONG_TTL_S), op("delete", key)]), None

    def patches(self):
        """Yields a batch that patches the key, and the value that it leaves. A second copy would
        succeed, or find no key, or find a value that isn't JSON."""
        patch = op("patch", self.key, {"a": 1})
        for more, value in (
            ([], '{"a":1}'),
            ([op("delete", self.key)], None),
            ([op("put", self.key, "text")], "text"),
        ):
            self.call("put", self.key, "{}")
            yield [patch, *more], value

    def test_condition_that_fails_is_still_a_conflict(self):
        absent, revision = self.prefix + "absent", self.call("put", self.key, "1")

        failed_check = self.assert_fails(
            "Conflict", "batch", [op("add", absent), op("check", self.key, revision=0)]
        )
        failed_touch = self.assert_fails(
            "Conflict", "batch", [op("add", self.key), op("touch", absent, ttl=1)]
        )

        self.assertEqual((failed_check.key, failed_check.revision), (self.key, revision))
        self.assertEqual(failed_touch.key, absent)
        self.assertEqual((self.list_names(), self.value_of(self.key)), (["k"], "1"))

    def test_failed_check_in_lock_batch_does_not_lose_the_lock(self):
        self.acquire("holder", self.prefix + "lock")
        ops = [op("put", self.key, ""), op("check", self.key, revision=1)]

        self.assert_fails("Conflict", "batch", ops, lock="holder")

        self.call("end_lock", "holder")

    def test_concurrent_adds_of_one_client_all_succeed(self):
        adds = 20

        self.call("begin_calls", adds, "add", self.key, 1)

        self.assertCountEqual(self.call("await_calls"), range(1, adds + 1))

    def test_resent_release_does_not_report_a_lost_lock(self):
        self.acquire("holder", self.key)
        self.lose_response(b'"delete"')

        self.call("end_lock", "holder")

        self.assertEqual((self.proxy.lost, self.list_names()), (1, []))


class WithoutReceipts(Resends, unittest.TestCase):
    def test_resent_add_counts_once(self):
        self.acquire("holder", self.prefix + "lock")
        adds = [
            op("add", self.key, 100),
            op("batch", [op("put", self.prefix + "other", ""), op("add", self.key, 100)]),
            op("batch", [op("add", self.key, 100)], lock="holder"),
        ]
        for count, (name, args, options) in enumerate(adds, start=1):
            self.lose_response(b'"add"')

            self.assert_fails("OutcomeUnknown", name, *args, **options)

            self.assertEqual(self.value_of(self.key), str(100 * count))
        self.call("end_lock", "holder")

    def test_resent_conditional_write_is_not_reported_as_conflict(self):
        for (name, args, options), value in self.conditional_writes():
            self.lose_response(b'"delete"' if value is None else b'"put"')

            self.assert_fails("OutcomeUnknown", name, *args, **options)

            self.assertEqual(self.value_of(self.key), value)

    def test_resent_patch_has_unknown_outcome(self):
        for ops, value in self.patches():
            self.lose_response(b'"patch"')

            self.assert_fails("OutcomeUnknown", "batch", ops)

            self.assertEqual(self.value_of(self.key), value)

    def test_overflow_of_resent_add_is_not_reported_as_refusal(self):
        self.call("put", self.key, str(LARGEST_COUNTER - 1))
        self.lose_response(b'"add"')

        self.assert_fails("OutcomeUnknown", "add", self.key, 1)

        self.assertEqual(self.value_of(self.key), str(LARGEST_COUNTER))

    def test_write_to_busy_server_has_an_unknown_outcome(self):
        """The page cannot see whether an earlier copy of the request was applied."""
        proxy = self.connect_through_proxy(timeout=0.3)
        proxy.refuse_next(b"PUT /kv", count=EVERY_TRY)

        def put_is_rejected_as_busy():
            """False if the short timeout strikes first, as it may on a busy machine."""
            return "503" in str(self.assert_fails("OutcomeUnknown", "put", self.key, ""))

        until(put_is_rejected_as_busy)


class WithReceipts(Resends, unittest.TestCase):
    OPTIONS = {"receipt_prefix": "receipts/"}

    def test_resent_add_returns_its_sum(self):
        self.lose_response(b'"add"')

        total = self.call("add", self.key, 100)

        self.assertEqual((self.proxy.lost, total, self.value_of(self.key)), (1, 100, "100"))

    def test_resent_patch_succeeds(self):
        for count, (ops, value) in enumerate(self.patches(), start=1):
            self.lose_response(b'"patch"')

            self.call("batch", ops)

            self.assertEqual((self.proxy.lost, self.value_of(self.key)), (count, value))

    def test_resent_add_does_not_return_a_later_sum(self):
        self.lose_response(b'"add"')
        self.proxy.hold_requests(b'"get"')  # the read of the sum
        self.call("begin_calls", 1, "add", self.key, 100)
        until(lambda: self.proxy.held)

        self.owner.request("POST", "/kv/batch", {"ops": [{"op": "add", "key": self.key}]})
        self.proxy.released.set()

        self.assertIn("was applied", str(self.assert_fails("OutcomeUnknown", "await_calls")))
        self.assertEqual(self.value_of(self.key), "101")

    def test_resent_conditional_write_succeeds(self):
        for count, ((name, args, options), value) in enumerate(self.conditional_writes(), start=1):
            self.lose_response(b'"put"')  # of the receipt

            self.call(name, *args, **options)

            self.assertEqual((self.proxy.lost, self.value_of(self.key)), (count, value))
