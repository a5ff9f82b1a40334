"""Concurrent gets in asyncio share a batch, but each behaves as if it had traveled alone."""

import asyncio
import pathlib
import random
import unittest
from typing import Any

import pytest

from cluster import LONG_TIMEOUTS, open_site, shard, start_groups
from constants import KIB, MIB
from drivers import varve
from harness import WAIT_TIMEOUT_S, Daemon, require_module, until
from lossy import LossyProxy
from tokens import bearer_token, digest, token_lines, use_token_file

pytestmark = pytest.mark.integration

KEYS = ["public/%d" % number for number in range(8)]  # each one's value is the key itself
BATCH, SINGLE = b"POST /kv/batch", b"GET /kv?"


class GetsCase(unittest.IsolatedAsyncioTestCase):
    def connect_through(self, proxy: LossyProxy, token: str | None, timeout: float) -> Any:
        require_module("httptools")
        self.proxy = self.enterContext(proxy)
        db = require_module("varve.aio").connect(proxy.url, token=token, timeout=timeout)
        self.addAsyncCleanup(db.close)
        return db

    def count_sent(self, mark: bytes) -> int:
        return b"".join(self.proxy.sent).count(mark)

    async def assert_keys_are_read(self, db: Any) -> None:
        items = await asyncio.gather(*map(db.get, KEYS))
        self.assertEqual([item.text for item in items], KEYS)


@pytest.mark.gate
class OneServer(GetsCase):
    @classmethod
    def setUpClass(cls) -> None:
        cls.daemon = Daemon()
        cls.addClassCleanup(cls.daemon.remove)
        limited = "limited read %s prefix=public/\n" % digest("limited")
        anonymous = "public read anonymous prefix=public/\n"
        use_token_file(
            cls.daemon, token_lines({"app": ("read,write", "app")}) + limited + anonymous
        )
        cls.daemon.start()
        for key in KEYS:
            cls.daemon.request("PUT", "/raw/" + key, key.encode(), bearer_token("app"))

    def connect(self, token: str | None = "app", timeout: float = WAIT_TIMEOUT_S) -> Any:
        return self.connect_through(LossyProxy(self.daemon.port), token, timeout)

    async def begin_gets_and_hold_their_batch(self, db: Any) -> list[asyncio.Task[Any]]:
        """The first get travels alone, and the second sends the batch."""
        self.proxy.hold_requests(BATCH)
        gets = [asyncio.create_task(db.get(key)) for key in KEYS]
        await asyncio.to_thread(until, lambda: self.proxy.held)
        return gets

    async def test_shared_gets_equal_single_ones(self) -> None:
        db = self.connect()
        await db.put(b"\xff", "expires", ttl=3600)
        await db.put("ä", "")
        keys = [*KEYS, KEYS[1], "absent", b"\xff", "\udcff", "ä".encode()]

        together = await asyncio.gather(*map(db.get, keys))

        self.assertEqual((self.count_sent(SINGLE), self.count_sent(BATCH)), (1, 1))
        self.assertEqual(together, [await db.get(key) for key in keys])

    async def test_first_gets_of_new_client_are_shared(self) -> None:
        """The first get travels alone, and the others fill three batches."""
        await asyncio.gather(*map(self.connect().get, [KEYS[0]] * 301))

        self.assertEqual((self.count_sent(SINGLE), self.count_sent(BATCH)), (1, 3))

    async def test_bad_key_fails_only_its_own_get(self) -> None:
        for key, expected in (
            ("private", "HTTP 403"),
            ("public/" + "x" * 5000, "HTTP 400"),
            (None, "TypeError"),
        ):
            with self.subTest(expected):
                db = self.connect("limited")

                *items, error = await asyncio.gather(
                    *map(db.get, [*KEYS, key]), return_exceptions=True
                )

                self.assertEqual([item.text for item in items], KEYS)
                kind = "HTTP %d" % error.status if key else type(error).__name__
                self.assertEqual((kind, self.count_sent(BATCH)), (expected, 1))

    async def test_anonymous_client_sends_no_batch(self) -> None:
        db = self.connect(token=None)

        for _ in range(3):
            await self.assert_keys_are_read(db)

        self.assertEqual((self.count_sent(b"/cluster/slots"), self.count_sent(BATCH)), (1, 0))

    async def test_gets_continue_alone_after_busy_or_lost_batch(self) -> None:
        for fail_next in LossyProxy.refuse_next, LossyProxy.lose_next:
            with self.subTest(fail_next.__name__):
                db = self.connect()
                fail_next(self.proxy, BATCH, count=100)

                await self.assert_keys_are_read(db)

                self.assertEqual(self.count_sent(SINGLE), len(KEYS))

    async def test_values_beyond_batch_limit_are_read(self) -> None:
        db, value = self.connect(), bytes(9 * MIB)  # three exceed a batch's 32 MiB in base64
        await db.put("huge", value)

        _, *items = await asyncio.gather(*map(db.get, [KEYS[0], "huge", "huge", "huge"]))

        self.assertEqual([item.value == value for item in items], [True] * 3)
        self.assertEqual((self.count_sent(BATCH), self.count_sent(SINGLE)), (1, 4))

    async def test_large_value_does_not_hold_up_other_gets(self) -> None:
        """The response is dropped, so the small values do not arrive behind the large one."""
        db, value = self.connect(), bytes(MIB)
        await db.put("large", value)

        *items, large = await asyncio.gather(*map(db.get, [*KEYS, "large"]))

        self.assertEqual(([item.text for item in items], large.value), (KEYS, value))
        self.assertEqual((self.count_sent(BATCH), self.count_sent(SINGLE)), (1, len(KEYS) + 1))

    async def test_large_value_pauses_sharing(self) -> None:
        db = self.connect()
        await db.put("large", bytes(64 * KIB))
        await db.get("large")

        await self.assert_keys_are_read(db)

        self.assertEqual(self.count_sent(BATCH), 0)

    async def test_cancelled_get_ends_immediately_and_alone(self) -> None:
        for role, index in ("sender", 1), ("passenger", 2):
            with self.subTest(role):
                gets = await self.begin_gets_and_hold_their_batch(self.connect())

                gets[index].cancel()

                with self.assertRaises(asyncio.CancelledError):
                    await gets.pop(index)
                self.proxy.released.set()
                texts = [(await get).text for get in gets]
                self.assertEqual(texts, KEYS[:index] + KEYS[index + 1 :])

    async def test_later_get_does_not_join_batch_in_flight(self) -> None:
        """That batch could have been read before a write that the later get must see."""
        db = self.connect()
        earlier = await self.begin_gets_and_hold_their_batch(db)

        self.assertEqual((await db.get(KEYS[2])).text, KEYS[2])

        self.assertFalse(earlier[2].done())
        self.proxy.released.set()
        await asyncio.gather(*earlier)

    async def test_closing_client_ends_shared_gets(self) -> None:
        db = self.connect()
        _, *shared = await self.begin_gets_and_hold_their_batch(db)

        await db.close()

        for get in shared:
            with self.assertRaisesRegex(RuntimeError, "the client is closed"):
                await get

    async def test_wait_for_batch_counts_toward_timeout(self) -> None:
        """The sender is cancelled after the others' time has run out, so they don't try again."""
        db = self.connect()
        first, sender, *others = await self.begin_gets_and_hold_their_batch(db)
        await first
        db._transport.timeout = 0.01
        await asyncio.sleep(0.02)

        sender.cancel()

        for get in others:
            with self.assertRaises(varve.Unavailable):
                await get
        self.assertEqual(self.count_sent(SINGLE), 1)


@pytest.mark.gate
class DamagedStore(GetsCase):
    async def test_corrupt_key_fails_only_its_own_get(self) -> None:
        daemon, value = Daemon(), random.randbytes(8 * KIB)  # "y" keeps it out of the others' block
        self.addCleanup(daemon.remove)
        daemon.start()
        for key, stored in ("z", value), ("y", value[::-1]), *((key, key.encode()) for key in KEYS):
            daemon.request("PUT", "/raw/" + key, stored)
        daemon.request("POST", "/admin/flush?wait=true")
        daemon.stop()
        [table] = pathlib.Path(daemon.data_dir).rglob("*.sst")
        table.write_bytes(table.read_bytes().replace(value[100:132], bytes(32)))
        db = self.connect_through(LossyProxy(daemon.start().port), None, WAIT_TIMEOUT_S)

        *items, error = await asyncio.gather(*map(db.get, [*KEYS, "z"]), return_exceptions=True)

        self.assertEqual([item.text for item in items], KEYS)
        self.assertEqual((error.code, self.count_sent(BATCH)), ("corruption", 1))


class Shards(GetsCase):
    @classmethod
    def setUpClass(cls) -> None:
        cls.site = open_site(cls)
        options = {"nodes": 1, "http_threads": 1, **LONG_TIMEOUTS}
        start_groups([cls.site.group(name, **options) for name in ("low", "high")])
        cls.low, high = cls.site.nodes
        shard(low=cls.low, high=high)

    async def test_sharded_store_gets_no_batch(self) -> None:
        proxy = LossyProxy(self.low.port, self.low.tls)
        db = self.connect_through(proxy, self.site.token, WAIT_TIMEOUT_S)
        for key in KEYS:
            await db.put(key, key)

        await self.assert_keys_are_read(db)

        self.assertEqual(self.count_sent(BATCH), 0)
