"""Behind a proxy that removes X-Varve-Revision, a client reports the true revision or fails."""

import pytest

from drivers import AsyncioDriver, Failure, NodeDriver, PythonDriver, op
from harness import WAIT_TIMEOUT_S, Case
from scenario import LONG_TTL_S
from stripping_proxy import stripping_proxy

pytestmark = [pytest.mark.quick, pytest.mark.integration]


class Python(Case):
    Driver: type = PythonDriver

    def setUp(self) -> None:
        super().setUp()
        url = self.enterContext(stripping_proxy(self.daemon.port, "X-Varve-Revision"))
        driver = self.Driver()
        self.addCleanup(driver.close)
        self.call = driver.call
        self.call("connect", url, timeout=WAIT_TIMEOUT_S)

    def stored_revision(self) -> int:
        return self.daemon.request("GET", "/kv/" + self.prefix).json()["revision"]

    def test_writes_report_their_revision(self) -> None:
        for name, args, options in (
            op("put", "1"),
            op("touch", ttl=LONG_TTL_S),
            op("increment_by_update"),
        ):
            with self.subTest(name):
                revision = self.call(name, self.prefix, *args, **options)

                self.assertEqual(revision, self.stored_revision())

    def test_batch_reports_its_revision(self) -> None:
        result = self.call("batch", [op("put", self.prefix, "1")])

        self.assertEqual(result["revision"], self.stored_revision())

    def test_get_reports_revision_of_key(self) -> None:
        self.call("put", self.prefix, "1")

        item = self.call("get", self.prefix)

        self.assertEqual((item["value"], item["revision"]), ("1", self.stored_revision()))

    def test_lock_has_fencing_token(self) -> None:
        self.call("begin_lock", "holder", self.prefix, ttl=LONG_TTL_S)

        lock = self.call("await_lock", "holder")

        self.assertEqual(lock["revision"], self.stored_revision())
        self.call("end_lock", "holder")

    def test_delete_fails_because_it_has_no_revision(self) -> None:
        for name, args, options in (
            op("delete", self.prefix),
            op("delete_range", prefix=self.prefix),
        ):
            with (
                self.subTest(name),
                self.assertRaisesRegex(Failure, "^OutcomeUnknown.*X-Varve-Revision"),
            ):
                self.call(name, *args, **options)


class Asyncio(Python):
    Driver = AsyncioDriver


class JavaScript(Python):
    Driver = NodeDriver
