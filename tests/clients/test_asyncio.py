"""What only varve.aio has: tasks that are cancelled, and event loops that end."""

import asyncio
import gc
import math
import random
import weakref

import pytest

from constants import MIB
from harness import WAIT_TIMEOUT_S, Case, budget_choose, require_module, until
from lossy import LossyProxy

pytestmark = pytest.mark.integration


class Tasks(Case):
    def connect(self, url=None, timeout=WAIT_TIMEOUT_S):
        require_module("httptools")
        return require_module("varve.aio").connect(url or self.daemon.url, timeout=timeout)

    def run_and_assert_no_key_is_left(self, scenario, url=None):
        """Runs `scenario(db)`. No key of the test may be left, such as a lock or a ticket."""

        async def main():
            async with self.connect(url) as db:
                await asyncio.wait_for(scenario(db), WAIT_TIMEOUT_S)
                self.assertEqual([key async for key in db.keys(self.prefix)], [])

        asyncio.run(main())

    def test_a_lock_has_one_holder_at_a_time_while_holders_and_waiters_are_cancelled(self):
        workers, cancellations = 50, 10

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
                        if len(tokens) <= cancellations:
                            cancel_one()
                        self.assertEqual((await db.get(lock.key)).text, lock.id)
                    finally:
                        holders.pop()

            tasks = [asyncio.create_task(work()) for _ in range(workers)]
            await asyncio.wait(tasks)

            results = [task.result() for task in tasks if not task.cancelled()]  # raises failures
            self.assertEqual(results, [None] * (workers - cancellations))
            self.assertEqual(tokens, sorted(set(tokens)))  # each holder has a higher fencing token

        for _ in range(budget_choose(1, 3, 100)):
            self.run_and_assert_no_key_is_left(scenario)

    def test_a_task_waits_for_its_locks_write_even_if_it_is_cancelled_twice(self):
        """Otherwise the lock could stay: its creation could arrive after the delete that undoes it,
        or its release could be dropped."""
        proxy = self.enterContext(LossyProxy(self.daemon.port))

        async def take_and_release(db):
            async with db.lock(self.prefix + "lock", ttl=3600):
                pass

        async def scenario(db):
            for held_write in (b"PUT /kv", b"POST /kv/batch"):  # the creation, and the release
                proxy.hold_requests(held_write)
                task = asyncio.create_task(take_and_release(db))
                await asyncio.to_thread(until, lambda: proxy.held)

                for _ in range(2):
                    self.assertTrue(task.cancel())
                    await db.get(self.prefix)  # gives the task time to act on it

                self.assertFalse(task.done())
                proxy.released.set()
                await asyncio.wait([task])
                self.assertTrue(task.cancelled())

        self.run_and_assert_no_key_is_left(scenario, proxy.url)

    @pytest.mark.gate
    def test_a_cancelled_wait_for_a_lock_does_not_wait_out_an_outage(self):
        """Without the cancellation, each call would try for ten minutes."""
        proxy = self.enterContext(LossyProxy(self.daemon.port))
        key = self.prefix + "lock"
        self.put(key.encode(), b"other")

        async def main():
            async with self.connect(proxy.url, timeout=600) as db:
                # One task has its ticket in the lock's queue when the outage begins. Two arrive
                # later: one tries only once, and the other would wait without limit.
                tasks = [asyncio.create_task(db.lock(key, ttl=3600))]
                await asyncio.to_thread(until, lambda: self.scan("prefix=%s.queue/" % key)["count"])
                proxy.go_down()
                tasks += [
                    asyncio.create_task(db.lock(key, ttl=3600, timeout=timeout))
                    for timeout in (0, None)
                ]
                await asyncio.sleep(0)  # lets them begin

                for task in tasks:
                    task.cancel()
                await asyncio.wait(tasks, timeout=WAIT_TIMEOUT_S)

                self.assertEqual([task.cancelled() for task in tasks], [True] * len(tasks))

        asyncio.run(main())

    @pytest.mark.gate
    def test_cancelled_updates_pass_their_turn_on(self):
        """Updates of one key take turns. One is cancelled in its turn, and one while it waits."""

        async def scenario(db):
            async def block(_):
                has_begun.set()
                await asyncio.Event().wait()

            has_begun = asyncio.Event()
            running, waiting, last = [
                asyncio.create_task(db.update(self.prefix, change))
                for change in (block, block, lambda _: "last")
            ]
            await has_begun.wait()

            running.cancel()
            waiting.cancel()

            revision = await last
            await db.delete(self.prefix, if_revision=revision)  # fails unless that write is there

        self.run_and_assert_no_key_is_left(scenario)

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
            self.assertNotIn(b"POST", b"".join(proxy.sent))  # checks and writes go as a batch

        self.run_and_assert_no_key_is_left(scenario, proxy.url)

    def test_cancelled_transactions_leave_the_queues_for_turns(self):
        """One is cancelled in its turn, and one while it waits behind that."""

        async def scenario(db):
            async def lose_and_then_block(tx):
                if await tx.get(self.prefix):
                    has_turn.set()
                    await asyncio.Event().wait()
                await db.put(self.prefix, "causes a conflict")
                tx.delete(self.prefix)

            has_turn, queues = asyncio.Event(), db._network.turns()._queues
            running = asyncio.create_task(db.transaction(lose_and_then_block))
            await has_turn.wait()
            waiting = asyncio.create_task(db.transaction(lambda tx: tx.put(self.prefix, "")))
            while len(queues[self.prefix.encode()]) < 2:
                await asyncio.sleep(0)

            running.cancel()
            waiting.cancel()
            await asyncio.wait([running, waiting])

            self.assertEqual(queues, {})
            await db.delete(self.prefix)

        self.run_and_assert_no_key_is_left(scenario)

    def test_turns_lapse_whoever_is_second_in_the_queue(self):
        """Only the second caller watches for a lapse. That job passes on when the caller is
        cancelled, and when it gets the turn itself."""

        async def scenario(db):
            async def hang_in_turn(name):
                async def hang():
                    holders.put_nowait(name)
                    await asyncio.Event().wait()

                await db._network.turns().take(["k"], math.inf, hang, lapses_after=0.05)

            holders = asyncio.Queue()
            tasks = {name: asyncio.create_task(hang_in_turn(name)) for name in "abcd"}
            await asyncio.sleep(0)

            tasks["b"].cancel()

            self.assertEqual([await holders.get() for _ in range(3)], ["a", "c", "d"])

        self.run_and_assert_no_key_is_left(scenario)

    def test_cancelled_waiters_pass_their_connection_on(self):
        """One is cancelled before the connection becomes free, and one just after it got it."""

        async def main():
            async with aio.connect(self.daemon.url, max_connections=1) as db:
                await db._network.slots().acquire("test")
                early, late, last = [asyncio.create_task(db.count(self.prefix)) for _ in range(3)]
                await asyncio.sleep(0)
                early.cancel()
                db._network.slots().release("test")
                late.cancel()

                self.assertEqual(await last, 0)
                self.assertIsNone(await db.get(self.prefix))
                self.assertTrue(early.cancelled() and late.cancelled())

        require_module("httptools")
        aio = require_module("varve.aio")
        asyncio.run(asyncio.wait_for(main(), WAIT_TIMEOUT_S))

    def test_a_get_continues_if_another_of_the_same_key_is_cancelled(self):
        """A transaction fetches each key once, so its second get waits for the first."""
        proxy = self.enterContext(LossyProxy(self.daemon.port))
        proxy.hold_requests(b"GET /kv?")

        async def get_twice(tx):
            fetching, waiting = [asyncio.create_task(tx.get(self.prefix)) for _ in range(2)]
            await asyncio.to_thread(until, lambda: proxy.held)
            fetching.cancel()
            proxy.released.set()
            return await waiting

        async def scenario(db):
            self.assertIsNone(await db.transaction(get_twice))  # the key is absent

        self.run_and_assert_no_key_is_left(scenario, proxy.url)

    @pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
    def test_a_plain_function_may_write_in_a_transaction_but_not_read(self):
        """A plain function cannot await a get, and would take the coroutine for a found item."""

        def lacks_await(tx):
            tx.put(self.prefix, "found" if tx.get(self.prefix) else "absent")

        async def scenario(db):
            await db.transaction(lambda tx: tx.put(self.prefix, "v"))
            with self.assertRaisesRegex(TypeError, "without awaiting"):
                await db.transaction(lacks_await)

            self.assertEqual((await db.get(self.prefix)).text, "v")
            await db.delete(self.prefix)

        self.run_and_assert_no_key_is_left(scenario)
        gc.collect()  # so that Python warns of the get now, and not in a later test

    def test_a_transaction_that_leaves_work_for_later_writes_nothing(self):
        """Its commit would lack the writes of code that has not run yet, such as this credit."""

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

            (forgotten,) = tasks  # it has used the transaction after its end
            self.assertIsInstance(forgotten.exception(), RuntimeError)
            self.assertEqual(await db.count(self.prefix), 0)

        tasks = []
        self.run_and_assert_no_key_is_left(scenario)

    @pytest.mark.gate
    def test_garbage_collection_ends_no_mirror_or_lock_whose_block_was_never_left(self):
        async def scenario(db):
            async def on_change(mirror):
                await values.put([item.text for item in mirror.values()])

            values, key = asyncio.Queue(), self.prefix + "k"
            await db.mirror(key, on_change=on_change).__aenter__()
            lock = await db.lock(self.prefix + "lock", ttl=3600).__aenter__()

            gc.collect()
            await db.put(key, "v")

            self.assertEqual(await values.get(), [])  # from the mirror's start
            while await values.get() != ["v"]:
                pass
            self.assertEqual((await db.get(lock.key)).text, lock.id)
            await lock.release()
            await db.delete(key)

        self.run_and_assert_no_key_is_left(scenario)

    @pytest.mark.gate
    def test_a_mirror_is_stale_after_its_block(self):
        async def scenario(db):
            await db.put(self.prefix, "v")

            async with db.mirror(self.prefix) as mirror:
                await db.delete(self.prefix)

            self.assertTrue(mirror.stale)

        self.run_and_assert_no_key_is_left(scenario)

    def test_a_mirror_continues_after_its_callback_has_awaited_a_cancelled_task(self):
        """The callback then raises CancelledError. That must be logged like any other error, and
        not be taken for a cancellation of the mirror."""

        async def stop_a_worker(mirror):
            sizes.put_nowait(len(mirror))
            worker = asyncio.create_task(asyncio.Event().wait())
            worker.cancel()
            await worker

        async def scenario(db):
            async with db.mirror(self.prefix, on_change=stop_a_worker):
                await db.put(self.prefix, "v")
                await db.delete(self.prefix)

                # The mirror's size at its start, after the put, and after the delete.
                self.assertEqual([await sizes.get() for _ in range(3)], [0, 1, 0])

        sizes = asyncio.Queue()
        with self.assertLogs("varve", "ERROR"):
            self.run_and_assert_no_key_is_left(scenario)

    def test_a_mirror_whose_own_task_is_cancelled_in_its_callback_stops_with_an_error(self):
        async def block_on_a_key(mirror):
            if mirror:
                tasks.put_nowait(asyncio.current_task())
                await asyncio.Event().wait()

        async def scenario(db):
            async with db.mirror(self.prefix, on_change=block_on_a_key) as mirror:
                await db.put(self.prefix, "v")
                subscriber = await tasks.get()

                subscriber.cancel()
                await asyncio.wait([subscriber])

                self.assertIn("has stopped", str(mirror.error))
            await db.delete(self.prefix)

        tasks = asyncio.Queue()
        self.run_and_assert_no_key_is_left(scenario)

    def test_closing_the_client_ends_its_mirrors_and_locks_and_leaves_no_task(self):
        async def main():
            async with self.connect() as db:
                mirror = await db.mirror(self.prefix)
                lock = await db.lock(self.prefix + "lock", ttl=3600)

            await asyncio.wait_for(lock.lost.wait(), WAIT_TIMEOUT_S)
            self.assertTrue(mirror.stale)
            self.assertEqual(asyncio.all_tasks(), {asyncio.current_task()})

        asyncio.run(main())

    def test_a_client_keeps_nothing_of_a_loop_that_has_ended(self):
        """A client may be used by one `asyncio.run` after the other, and must not leak them."""

        async def read():
            await db.get(self.prefix)
            return weakref.ref(asyncio.get_running_loop())

        async def read_and_close():
            async with db:
                await read()

        db = self.connect()

        first_loop = asyncio.run(read())  # a weak reference
        asyncio.run(read_and_close())
        gc.collect()

        self.assertIsNone(first_loop())

    def test_closing_the_client_ends_a_read_whose_response_has_stalled(self):
        """Otherwise the read would wait for its whole timeout."""
        first_half = bytes(32 * MIB)  # more than the buffers of a connection hold

        async def main():
            client_is_reading = asyncio.Event()
            connections = []  # keeps them open

            async def send_half_of_a_response(reader, writer):
                connections.append(writer)
                await reader.readuntil(b"\r\n\r\n")
                writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % (64 * MIB))
                writer.write(first_half)
                await writer.drain()
                client_is_reading.set()

            server = await asyncio.start_server(send_half_of_a_response, "127.0.0.1", 0)
            db = self.connect("http://127.0.0.1:%d" % server.sockets[0].getsockname()[1])
            read = asyncio.create_task(db.get("key"))
            await asyncio.wait_for(client_is_reading.wait(), WAIT_TIMEOUT_S)

            await db.close()

            with self.assertRaisesRegex(RuntimeError, "the client is closed"):
                await asyncio.wait_for(read, WAIT_TIMEOUT_S)
            server.close()

        asyncio.run(main())
