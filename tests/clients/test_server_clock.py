"""Only the server's clock decides what has expired, however wrong the client's is."""

import email.utils
import re
import time
import unittest

import pytest

from drivers import AsyncioDriver, ChromiumDriver, NodeDriver, PythonDriver, op
from harness import Daemon, until
from lossy import LossyProxy
from scenario import ENDLESS_S, LONG_TTL_S, Scenario

pytestmark = pytest.mark.integration

DAY_S = 86_400  # much more than LONG_TTL_S
OFFSETS_S = {"ahead": DAY_S, "behind": -DAY_S}


class ClockProxy(LossyProxy):
    """Shows the server as if its clock were `ahead_s` ahead. Changing that is like setting the
    server's clock: all absolute times move, and keys keep their remaining time to live."""

    ahead_s = 0
    lag_s = 0  # commits seem to have been on their way for this long

    def _send(self, to, data):
        shift_s = self.ahead_s if to in self.clients else -self.ahead_s

        def shift_date(match):
            date = email.utils.parsedate_to_datetime(match[0].decode()).timestamp()
            return email.utils.formatdate(date + shift_s, usegmt=True).encode()

        def shift_field(match):
            by_s = shift_s - self.lag_s if match[1].startswith(b'"time') else shift_s
            return b"%s%d" % (match[1], int(match[3]) + by_s * (1000 if match[2] else 1))

        data = re.sub(rb"(?<=\r\nDate: )[^\r]+", shift_date, data)
        data = re.sub(rb'("(?:expires_at|modified_at|time)(_ms)?": ?)(\d+)', shift_field, data)
        data = re.sub(rb"(\r\nX-Varve-(?:Expires|Modified)-At(-Ms): )(\d+)", shift_field, data)
        super()._send(to, data)


class ServerClock(Scenario):
    token = None

    @classmethod
    def setUpClass(cls):
        cls.driver = cls.Driver()
        cls.addClassCleanup(cls.driver.close)
        is_browser = cls.Driver is ChromiumDriver
        cls.owner = Daemon(["--cors-origins", cls.driver.site.origin] if is_browser else [])
        cls.addClassCleanup(cls.owner.remove)
        cls.urls = [cls.owner.start().url]

    def connect_to_clock(self, ahead_s):
        """Returns the ClockProxy."""
        proxy = self.enterContext(ClockProxy(self.owner.port))
        proxy.ahead_s = ahead_s
        self.connect([proxy.url], timeout=ENDLESS_S)
        return proxy

    def assert_mirror_drops_only_expired_keys(self):
        """The mirror must already have the key "old"."""
        old, new, brief = (self.prefix + name for name in ("old", "new", "brief"))

        self.call("batch", [op("put", new, "", ttl=LONG_TTL_S), op("put", brief, "", ttl=0.05)])

        until(lambda: self.call("last_callback") == {"stale": False, "keys": [new, old]})
        self.assertEqual([self.call("mirror_has", key) for key in (old, brief)], [True, False])
        self.call("delete_range", self.prefix)

    def test_mirror_expires_keys_by_the_servers_clock(self):
        for name, ahead_s in OFFSETS_S.items():
            with self.subTest(name):
                self.connect_to_clock(ahead_s)
                self.call("put", self.prefix + "old", "", ttl=LONG_TTL_S)

                self.call("mirror", self.prefix)

                self.assertTrue(self.call("mirror_has", self.prefix + "old"))
                self.assert_mirror_drops_only_expired_keys()

    def test_mirror_follows_a_step_of_the_servers_clock(self):
        for name, ahead_s in OFFSETS_S.items():
            with self.subTest(name):
                proxy = self.connect_to_clock(0)
                self.call("put", self.prefix + "old", "", ttl=LONG_TTL_S)
                self.call("mirror", self.prefix)

                proxy.ahead_s = ahead_s

                self.assert_mirror_drops_only_expired_keys()

    def test_late_commit_is_not_taken_for_a_clock_step(self):
        proxy = self.connect_to_clock(0)
        self.call("put", self.prefix + "old", "", ttl=LONG_TTL_S)
        self.call("mirror", self.prefix)

        proxy.lag_s = DAY_S

        self.assert_mirror_drops_only_expired_keys()

    def test_transaction_sees_its_own_write_with_the_servers_time(self):
        self.connect_to_clock(DAY_S)

        _, item = self.call(
            "transaction", [op("put", self.prefix, "", ttl=LONG_TTL_S), op("get", self.prefix)]
        )

        self.assert_is_about_now(item["modified_at"] - DAY_S)
        self.assert_expires_in(item, DAY_S + LONG_TTL_S)

    def test_slow_update_keeps_the_ttl_across_a_clock_step(self):
        proxy = self.connect_to_clock(0)
        self.call("put", self.prefix, "1", ttl=LONG_TTL_S)
        self.call("begin_blocked_update", self.prefix)
        began_at = time.monotonic()

        proxy.ahead_s = DAY_S
        until(lambda: time.monotonic() > began_at + 0.2, "the update counts as slow")
        self.call("finish_blocked_update")

        item = self.call("get", self.prefix)
        self.assertIsNotNone(item)
        self.assert_expires_in(item, DAY_S + LONG_TTL_S)


@pytest.mark.gate
class Python(ServerClock, unittest.TestCase):
    Driver = PythonDriver


class Asyncio(ServerClock, unittest.TestCase):
    Driver = AsyncioDriver


@pytest.mark.gate
class Chromium(ServerClock, unittest.TestCase):
    Driver = ChromiumDriver


@pytest.mark.gate
class Node(ServerClock, unittest.TestCase):
    Driver = NodeDriver

    def setUp(self):
        self.driver = NodeDriver()  # the tests change its clocks
        self.addCleanup(self.driver.close)
        super().setUp()

    def test_step_of_the_local_clock_ends_no_lock_and_no_key(self):
        self.acquire("holder", self.prefix)
        self.call("mirror", self.prefix)

        self.call("evaluate", "const { now } = Date; Date.now = () => now() + %d" % (DAY_S * 1000))

        self.assertFalse(self.call("await_lock", "holder")["lost"])
        self.assertTrue(self.call("mirror_has", self.prefix))
        self.call("end_lock", "holder")

    def test_lock_is_lost_after_the_machine_has_slept(self):
        """Sleep advances the wall clock and the uptime, but not `performance.now`."""
        self.acquire("holder", self.prefix)

        self.call(
            "evaluate",
            """const os = process.getBuiltinModule("node:os"), { uptime } = os, { now } = Date;
            os.uptime = () => uptime() + %d;
            Date.now = () => now() + %d;"""
            % (DAY_S, DAY_S * 1000),
        )

        self.assertTrue(self.call("await_lock", "holder")["lost"])
        self.assert_fails("LockLost", "end_lock", "holder")
