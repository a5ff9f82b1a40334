"""JavaScript gets that are issued together share a batch, but behave as if each were alone."""

import json
import threading
import unittest

import pytest

from cluster import LONG_TIMEOUTS, open_site, shard, start_groups
from constants import KIB, MIB
from drivers import NodeDriver
from harness import RAW, WAIT_TIMEOUT_S, Daemon, until
from lossy import LossyProxy
from scenario import EVERY_TRY, LONG_TTL_S
from tokens import bearer_token, digest, use_token_file

pytestmark = pytest.mark.integration

BATCH, SINGLE = b"POST /kv/batch", b"GET /kv?"
TOKEN_FILE = """
all read,write %s
limited read %s prefix=public/
anybody read anonymous prefix=public/
""" % (digest("all"), digest("limited"))
# Gives the size of each value, null for an absent key, or the code or name of the error.
OUTCOMES = """
    const outcomes = (gets) => Promise.all(gets.map((get) =>
      get.then((item) => item && item.value.length, (error) => error.code || error.name)));
"""


class SharedGets:
    """A subclass has `owner`, the node that the client reaches through `self.proxy`."""

    def connect(self, token: str | None, timeout: float = WAIT_TIMEOUT_S) -> None:
        driver = NodeDriver()
        self.addCleanup(driver.close)
        self.call = driver.call
        self.proxy = self.enterContext(LossyProxy(self.owner.port, self.owner.tls))
        self.call("connect", self.proxy.url, token=token, timeout=timeout)

    def get_together(self, *keys: str) -> list[int | str | None]:
        script = "return outcomes(%s.map((key) => db.get(key)))" % json.dumps(keys)
        return self.call("evaluate", OUTCOMES + script)

    def count_sent(self, mark: bytes) -> int:
        return b"".join(self.proxy.sent).count(mark)


@pytest.mark.gate
class OneServer(SharedGets, unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        cls.owner = Daemon()
        cls.addClassCleanup(cls.owner.remove)
        use_token_file(cls.owner, TOKEN_FILE)
        cls.owner.start()
        sizes = {"public/1": 1, "public/2": 2, "private": 3, "large": 64 * KIB, "huge": 9 * MIB}
        for key, size in sizes.items():
            target = "/kv/%s?ttl=%d" % (key, LONG_TTL_S)
            stored = cls.owner.request("PUT", target, bytes(size), [*RAW, *bearer_token("all")])
            assert stored.status == 200, stored

    def connect_to_server_without_tokens(self) -> None:
        self.owner = Daemon()
        self.addCleanup(self.owner.remove)
        self.owner.start()
        self.connect(token=None)

    def test_one_batch_returns_what_single_gets_do(self) -> None:
        keys = ["public/1", "public/absent", "private", "public/1"]
        self.connect("all")

        items = self.call("evaluate", "return Promise.all(%s.map((key) => db.get(key)))" % keys)

        self.assertEqual((self.count_sent(BATCH), self.count_sent(SINGLE)), (1, 0))
        self.assertEqual(items, [self.call("get", key) for key in keys])

    def test_bad_key_fails_only_its_own_get(self) -> None:
        for bad_key, code in ("private", "insufficient_scope"), ("", "invalid_key"):
            with self.subTest(code):
                self.connect("limited")

                outcomes = self.get_together("public/1", bad_key, "public/2")

                self.assertEqual((outcomes, self.count_sent(BATCH)), ([1, code, 2], 1))

    def test_anonymous_gets_send_no_batch(self) -> None:
        self.connect(token=None)

        for _ in range(3):
            self.assertEqual(self.get_together("public/1", "public/2"), [1, 2])

        self.assertEqual((self.count_sent(BATCH), self.count_sent(b"GET /cluster/slots")), (0, 1))

    def test_first_gets_of_new_client_are_shared(self) -> None:
        self.connect_to_server_without_tokens()

        self.assertEqual(self.get_together(*["absent"] * 300), [None] * 300)

        self.assertEqual((self.count_sent(BATCH), self.count_sent(SINGLE)), (3, 0))

    @pytest.mark.races_timer
    def test_sharing_pauses_after_rejected_batch_and_then_resumes(self) -> None:
        self.connect("limited")
        self.get_together("public/1", "private")

        self.assertEqual(self.get_together("public/1", "public/2"), [1, 2])
        self.assertEqual(self.count_sent(BATCH), 1)

        until(lambda: self.get_together("public/1", "public/2") and self.count_sent(BATCH) > 1)

    def test_slow_batch_is_not_abandoned(self) -> None:
        self.connect("all")
        self.proxy.hold_requests(BATCH)
        threading.Timer(1.5, self.proxy.released.set).start()  # well within the client's timeout

        self.assertEqual(self.get_together("public/1", "public/2"), [1, 2])

        self.assertEqual(self.count_sent(SINGLE), 0)

    def test_large_value_does_not_hold_up_other_gets(self) -> None:
        """The response is dropped, so the small value does not arrive behind the large one."""
        self.connect("all")

        self.assertEqual(self.get_together("public/1", "large"), [1, 64 * KIB])

        self.assertEqual((self.count_sent(BATCH), self.count_sent(SINGLE)), (1, 2))

    def test_values_beyond_response_limit_of_batch_are_read(self) -> None:
        self.connect("all")

        self.assertEqual(self.get_together(*["huge"] * 3), [9 * MIB] * 3)  # 36 MiB in base64

    @pytest.mark.races_timer
    def test_large_value_pauses_sharing(self) -> None:
        self.connect("all")
        self.get_together("large")

        self.assertEqual(self.get_together("public/1", "public/2"), [1, 2])

        self.assertEqual(self.count_sent(BATCH), 0)

    @pytest.mark.races_timer
    def test_gets_succeed_if_batch_is_lost_busy_or_stuck(self) -> None:
        faults = {
            "lost": lambda: self.proxy.lose_next(BATCH, count=EVERY_TRY),
            "busy": lambda: self.proxy.refuse_next(BATCH, count=EVERY_TRY),
            "stuck": lambda: self.proxy.hold_requests(BATCH),
        }
        for name, inject in faults.items():
            with self.subTest(name):
                self.connect("all", timeout=4)  # a stuck batch takes half of it
                inject()

                self.assertEqual(self.get_together("public/1", "public/2"), [1, 2])

    @pytest.mark.races_timer
    def test_timeout_includes_time_spent_on_batch(self) -> None:
        """The batch takes half of the timeout, which leaves each get time for one try."""
        self.connect("all", timeout=2)
        self.proxy.hold_requests(b" /kv")

        self.assertEqual(self.get_together("public/1", "public/2"), ["UnavailableError"] * 2)

        self.assertEqual(sum(held.startswith(SINGLE) for held in self.proxy.held), 2)

    def test_signal_ends_only_its_own_get(self) -> None:
        self.connect("all")
        self.proxy.hold_requests(b" /kv")
        begin = """
            globalThis.late = new AbortController();
            const signals = [AbortSignal.abort(new Error()), late.signal, undefined];
            globalThis.gets = signals.map((signal) => outcomes([db.get("private", { signal })]));"""
        self.call("evaluate", OUTCOMES + begin)
        until(lambda: self.proxy.held)

        self.call("evaluate", "late.abort(new URIError())")
        aborted = self.call("evaluate", "return Promise.all(gets.slice(0, 2))")
        self.proxy.released.set()

        self.assertEqual(aborted, [["Error"], ["URIError"]])
        self.assertEqual(self.call("evaluate", "return gets[2]"), [3])


class Shards(SharedGets, unittest.TestCase):
    def test_sharded_store_gets_no_batch(self) -> None:
        site = open_site(type(self))
        start_groups([site.group(name, nodes=1, **LONG_TIMEOUTS) for name in ("low", "high")])
        self.owner, other = site.nodes
        shard(low=self.owner, high=other)
        keys = ["k%d" % i for i in range(8)]  # both groups get some
        self.connect(site.token)

        self.assertEqual(self.get_together(*keys), [None] * len(keys))

        self.assertEqual(self.count_sent(BATCH), 0)
