"""What only varve.aio has: tasks that are cancelled, and event loops that end."""

import asyncio
import gc
import random
import unittest.mock
import weakref

import pytest

from harness import WAIT_TIMEOUT_S, Case, budget_choose, require_module, until
from lossy import LossyProxy

pytestmark = pytest.mark.integration


class Tasks(Case):
    def connect(self, url=None, timeout=WAIT_TIMEOUT_S):
        require_module("urllib3")
        require_module("aiohttp")
        return require_module("varve.aio").connect(
            url or self.daemon.url, timeout=timeout)

    def run_with_client(self, scenario, url=None):
        """Afterwards, neither a lock nor a ticket may be left."""
        async def main():
            async with self.connect(url) as db:
                await asyncio.wait_for(scenario(db), WAIT_TIMEOUT_S)
                self.assertEqual([key async for key in db.keys(self.prefix)], [])

        asyncio.run(main())

    def test_fifty_share_a_lock_while_ten_are_cancelled(self):
        async def scenario(db):
            holders, tokens = [], []

            def cancel_one():
                """Strikes the holder, or any task in whichever step it is."""
                others = [task for task in tasks if not task.done() and not task.cancelling()]
                random.choice(holders if random.random() < 0.3 else others).cancel()

            async def work():
                async with db.lock(self.prefix + "lock", ttl=3600) as lock:
                    self.assertEqual(holders, [])
                    holders.append(asyncio.current_task())
                    tokens.append(lock.revision)
                    try:
                        if len(tokens) <= 10:
                            cancel_one()
                        self.assertEqual((await db.get(lock.key)).text, lock.id)
                    finally:
                        holders.pop()

            tasks = [asyncio.create_task(work()) for _ in range(50)]
            await asyncio.wait(tasks)
            self.assertEqual([task.result() for task in tasks if not task.cancelled()], [None] * 40)
            self.assertEqual(tokens, sorted(set(tokens)))

        for _ in range(budget_choose(1, 3, 100)):
            self.run_with_client(scenario)

    def test_cancelled_twice_while_a_write_is_on_its_way(self):
        proxy = self.enterContext(LossyProxy(self.daemon.port))

        async def work(db):
            async with db.lock(self.prefix + "lock", ttl=3600):
                pass

        async def scenario(db):
            for write in (b"PUT /kv", b"POST /kv/batch"):  # the creation, and the release
                proxy.hold_requests(write)
                task = asyncio.create_task(work(db))
                await asyncio.to_thread(until, lambda: proxy.held)
                for _ in range(2):
                    self.assertTrue(task.cancel())
                    await db.get(self.prefix)
                self.assertFalse(task.done())
                proxy.released.set()
                await asyncio.wait([task])
                self.assertTrue(task.cancelled())

        self.run_with_client(scenario, proxy.url)

    @pytest.mark.gate
    def test_a_cancelled_wait_for_a_lock_does_not_wait_out_an_outage(self):
        """Without the cancellation, each call would try for ten minutes."""
        proxy = self.enterContext(LossyProxy(self.daemon.port))
        key = self.prefix + "lock"
        self.put(key.encode(), b"other")

        async def main():
            async with self.connect(proxy.url, timeout=600) as db:
                tasks = [asyncio.create_task(db.lock(key, ttl=3600))]
                await asyncio.to_thread(until, lambda: self.scan("prefix=" + key + ".")["count"])
                proxy.go_down()
                tasks += [asyncio.create_task(db.lock(key, ttl=3600, timeout=timeout))
                          for timeout in (0, None)]
                await asyncio.sleep(0)  # lets them begin
                for task in tasks:
                    task.cancel()
                await asyncio.wait(tasks, timeout=WAIT_TIMEOUT_S)
                self.assertEqual([task.cancelled() for task in tasks], [True] * 3)

        asyncio.run(main())

    @pytest.mark.gate
    def test_cancelled_updates_pass_their_turn_on(self):
        async def scenario(db):
            async def block(_):
                has_begun.set()
                await asyncio.Event().wait()

            has_begun = asyncio.Event()
            first, second, third = [asyncio.create_task(db.update(self.prefix, change))
                                    for change in (block, block, lambda _: "third")]
            await has_begun.wait()
            first.cancel()
            second.cancel()
            await db.delete(self.prefix, if_revision=await third)

        self.run_with_client(scenario)

    @pytest.mark.gate
    def test_a_cancelled_transaction_writes_nothing_and_sends_no_checks(self):
        proxy = self.enterContext(LossyProxy(self.daemon.port))

        async def scenario(db):
            async def write_and_block(tx):
                await tx.get(self.prefix)
                tx.put(self.prefix, "v")
                has_written.set()
                await asyncio.Event().wait()

            has_written = asyncio.Event()
            task = asyncio.create_task(db.transaction(write_and_block))
            await has_written.wait()

            task.cancel()
            await asyncio.wait([task])

            self.assertTrue(task.cancelled())
            self.assertNotIn(b"POST", b"".join(proxy.sent))

        self.run_with_client(scenario, proxy.url)

    def test_a_get_continues_if_another_of_the_same_key_is_cancelled(self):
        proxy = self.enterContext(LossyProxy(self.daemon.port))
        proxy.hold_requests(b"GET /kv?")

        async def get_twice(tx):
            fetching, waiting = [asyncio.create_task(tx.get(self.prefix)) for _ in range(2)]
            await asyncio.to_thread(until, lambda: proxy.held)
            fetching.cancel()
            proxy.released.set()
            return await waiting

        async def scenario(db):
            self.assertIsNone(await db.transaction(get_twice))

        self.run_with_client(scenario, proxy.url)

    @pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
    def test_a_plain_function_may_write_in_a_transaction_but_not_read(self):
        def lacks_await(tx):
            tx.put(self.prefix, "found" if tx.get(self.prefix) else "absent")

        async def scenario(db):
            await db.transaction(lambda tx: tx.put(self.prefix, "v"))
            with self.assertRaisesRegex(TypeError, "without awaiting"):
                await db.transaction(lacks_await)

            self.assertEqual((await db.get(self.prefix)).text, "v")
            await db.delete(self.prefix)

        self.run_with_client(scenario)
        gc.collect()  # so that Python warns of the get now, and not in a later test

    def test_a_transaction_that_leaves_work_for_later_writes_nothing(self):
        async def credit(tx):
            await tx.get(self.prefix + "credit")
            tx.put(self.prefix + "credit", "30")

        async def forgets_a_task(tx):
            tx.put(self.prefix + "debit", "30")
            tasks.append(asyncio.create_task(credit(tx)))

        async def returns_a_coroutine(tx):
            return credit(tx)

        async def is_a_generator(tx):
            yield await credit(tx)

        async def scenario(db):
            for fn in forgets_a_task, returns_a_coroutine, is_a_generator:
                with self.assertRaises(TypeError, msg=fn.__name__):
                    await db.transaction(fn)

            self.assertIsInstance(tasks[0].exception(), RuntimeError)
            self.assertEqual(await db.count(self.prefix), 0)

        tasks = []
        self.run_with_client(scenario)

    @pytest.mark.gate
    def test_mirrors_and_locks_with_and_without_a_block(self):
        async def scenario(db):
            async def on_change(mirror):
                await values.put([item.text for item in mirror.values()])

            values, key = asyncio.Queue(), self.prefix + "k"
            await db.mirror(key, on_change=on_change).__aenter__()
            lock = await db.lock(self.prefix + "lock", ttl=3600).__aenter__()
            gc.collect()
            await db.put(key, "v")
            self.assertEqual(await values.get(), [])
            while await values.get() != ["v"]:
                pass
            self.assertEqual((await db.get(lock.key)).text, lock.id)
            await lock.release()

            async with db.mirror(key) as mirror:
                await db.delete(key)
            self.assertTrue(mirror.stale)

        self.run_with_client(scenario)

    def test_a_mirror_continues_after_its_callback_has_awaited_a_cancelled_task(self):
        async def stop_a_worker(mirror):
            sizes.put_nowait(len(mirror))
            worker = asyncio.create_task(asyncio.Event().wait())
            worker.cancel()
            await worker

        async def scenario(db):
            async with db.mirror(self.prefix, on_change=stop_a_worker):
                await db.put(self.prefix, "v")
                await db.delete(self.prefix)

                self.assertEqual([await sizes.get() for _ in range(3)], [0, 1, 0])

        sizes = asyncio.Queue()
        with self.assertLogs("varve", "ERROR"):
            self.run_with_client(scenario)

    def test_a_mirror_whose_own_task_is_cancelled_in_its_callback_stops_with_an_error(self):
        async def block_on_a_key(mirror):
            if mirror:
                tasks.put_nowait(asyncio.current_task())
                await asyncio.Event().wait()

        async def scenario(db):
            async with db.mirror(self.prefix, on_change=block_on_a_key) as mirror:
                await db.put(self.prefix, "v")
                follower = await tasks.get()

                follower.cancel()
                await asyncio.wait([follower])

                self.assertIn("has stopped", str(mirror.error))
            await db.delete(self.prefix)

        tasks = asyncio.Queue()
        self.run_with_client(scenario)

    def test_closing_the_client_ends_its_tasks(self):
        async def main():
            async with self.connect() as db:
                mirror = await db.mirror(self.prefix)
                lock = await db.lock(self.prefix + "lock", ttl=3600)
            await asyncio.wait_for(lock.lost.wait(), WAIT_TIMEOUT_S)
            self.assertEqual((mirror.stale, asyncio.all_tasks()), (True, {asyncio.current_task()}))

        asyncio.run(main())

    def test_a_client_keeps_nothing_of_a_loop_that_has_ended(self):
        async def read():
            await db.get(self.prefix)
            return weakref.ref(asyncio.get_running_loop())

        async def read_and_close():
            async with db:
                await read()

        # aiohttp logs the unclosed session, and pytest would keep it alive through that record.
        self.enterContext(unittest.mock.patch.object(asyncio.log.logger, "disabled", True))
        db = self.connect()
        first_loop = asyncio.run(read())
        asyncio.run(read_and_close())
        gc.collect()
        self.assertIsNone(first_loop())
