"""The cost of a call does not grow with unrelated keys, or with the number of waiting calls.

The tests in the gate count steps, requests, or timers. They don't use CPU time, because a garbage
collection can cost as much as visiting every key.
"""

import asyncio
import gc
import math
import os
import sys
import threading
import time
import unittest.mock

import pytest

from constants import BATCH_OPS_MAX, KIB
from drivers import NodeDriver, PythonDriver, op
from harness import TOP, Daemon, b64, free_port, require_module, until
from scenario import ENDLESS_S, LONG_TTL_S, Scenario

pytestmark = pytest.mark.integration

FEW, MANY = 1000, 50_000  # waiting callers
SLOWDOWN_MAX = 5  # of one operation, with 50 times as many callers beside it
ROUNDS = 3  # the fastest counts, since another process may slow any one down
MIRRORED_KEYS = 5000

JS_SOURCES = (TOP / "api/clients/js/src").as_uri()


class Growth(Scenario):
    """A subclass defines `begin_counting_steps`, and `take_step_count`, which returns the number of
    steps since its last call. A step is one run of a line or a block in the client's code."""

    token = None

    @classmethod
    def setUpClass(cls) -> None:
        cls.driver = cls.Driver()
        cls.addClassCleanup(cls.driver.close)
        cls.owner = Daemon()
        cls.addClassCleanup(cls.owner.remove)
        cls.urls = [cls.owner.start().url]
        put = {"op": "put", "value": b64(b"v"), "ttl": LONG_TTL_S}
        puts = [{**put, "key": "mirrored/%06d" % i} for i in range(MIRRORED_KEYS)]
        for at in range(0, MIRRORED_KEYS, BATCH_OPS_MAX):
            batch = {"ops": puts[at : at + BATCH_OPS_MAX]}
            assert cls.owner.request("POST", "/kv/batch", batch).status == 200

    def open_mirror_and_count_steps(self) -> None:
        self.begin_counting_steps()
        self.call("open_quiet_mirror", "mirrored/")
        self.addCleanup(self.call, "close_mirror")
        self.assertGreater(self.take_step_count(), MIRRORED_KEYS)  # loading does visit each key

    def test_mirror_length_does_not_visit_keys(self) -> None:
        self.open_mirror_and_count_steps()

        self.assertEqual(self.call("mirror_size"), MIRRORED_KEYS)

        self.assertLess(self.take_step_count(), MIRRORED_KEYS)

    def test_mirror_range_delete_does_not_visit_other_keys(self) -> None:
        self.open_mirror_and_count_steps()

        empty_range = "mirrored/%06d/" % (MIRRORED_KEYS // 2)
        revision = self.call("batch", [op("delete_range", empty_range)])["revision"]
        until(lambda: self.call("mirror_revision") >= revision)

        self.assertLess(self.take_step_count(), MIRRORED_KEYS)

    def send_get_many(self, key_count: int) -> bytes:
        """Returns what the client has sent."""
        proxy = self.connect_through_proxy()
        keys = ["absent/%d" % i for i in range(key_count)]
        self.assertEqual(self.call("get_many", keys), [None] * key_count)
        return b"".join(proxy.sent)

    def test_get_many_sends_each_key_once(self) -> None:
        sent = self.send_get_many(4 * BATCH_OPS_MAX)

        self.assertEqual(sent.count(b'"get"'), 4 * BATCH_OPS_MAX)

    def test_get_many_remembers_how_many_keys_fit(self) -> None:
        self.owner = Daemon(["--max-body-bytes=%d" % (4 * KIB)])  # about 100 gets
        self.addCleanup(self.owner.remove)
        self.owner.start()

        sent = self.send_get_many(4000)

        # Parts of 50 to 100 keys make about 55 requests, and about 15 more are too large. Halving
        # each part again would take 127.
        self.assertLess(sent.count(b"POST /kv/batch"), 90)


@pytest.mark.gate
class Python(Growth, unittest.TestCase):
    Driver = PythonDriver

    def begin_counting_steps(self) -> None:
        """Traces this thread and those that start later, such as a mirror's."""
        sources = os.path.dirname(require_module("varve").__file__)

        def count_event(_frame, _event, _argument):
            self.step_count += 1
            return count_event

        def trace_client(frame, _event, _argument):
            return count_event if frame.f_code.co_filename.startswith(sources) else None

        self.step_count = 0
        for module in sys, threading:
            self.addCleanup(module.settrace, module.gettrace())
            module.settrace(trace_client)

    def take_step_count(self) -> int:
        count, self.step_count = self.step_count, 0
        return count

    def test_waiting_updates_sleep(self) -> None:
        require_module("httptools")
        aio = require_module("varve.aio")

        async def count_timers_while_waiting() -> int:
            async def block(_: object) -> None:
                has_turn.set()
                await asyncio.Event().wait()

            has_turn, loop = asyncio.Event(), asyncio.get_running_loop()
            async with aio.connect(self.urls, timeout=ENDLESS_S) as db:
                updates = [asyncio.create_task(db.update("k", block)) for _ in range(FEW)]
                await has_turn.wait()
                with unittest.mock.patch.object(loop, "call_at", wraps=loop.call_at) as call_at:
                    await asyncio.sleep(1)
                for update in updates:
                    update.cancel()
                await asyncio.wait(updates)
            return call_at.call_count

        self.assertLess(asyncio.run(count_timers_while_waiting()), 10)  # the sleep has one


@pytest.mark.gate
class Node(Growth, unittest.TestCase):
    Driver = NodeDriver

    def begin_counting_steps(self) -> None:
        script = """
            const { Session } = await import("node:inspector/promises");
            if (globalThis.profiler) return;
            globalThis.profiler = new Session();
            profiler.connect();
            await profiler.post("Profiler.enable");
            const options = { callCount: true, detailed: true };
            await profiler.post("Profiler.startPreciseCoverage", options);"""
        self.call("evaluate", script)

    def take_step_count(self) -> int:
        script = """
            const { result } = await profiler.post("Profiler.takePreciseCoverage");
            return result
              .filter(({ url }) => url.startsWith("%s"))
              .flatMap(({ functions }) => functions.flatMap(({ ranges }) => ranges))
              .reduce((sum, { count }) => sum + count, 0);"""
        return self.call("evaluate", script % JS_SOURCES)

    def test_calls_that_share_a_signal_add_one_listener(self) -> None:
        """Node visits all of a signal's listeners to add one."""
        script = """
            const { getEventListeners } = await import("node:events");
            const { signal } = new AbortController();
            const calls = Array.from({ length: 50 }, () => [
              db.get("absent", { signal }),
              db.update("shared", () => "", { signal }),
            ]);
            const during = getEventListeners(signal, "abort").length;
            await Promise.all(calls.flat());
            return [during, getEventListeners(signal, "abort").length];"""

        self.assertEqual(self.call("evaluate", script), [1, 0])


class LongQueues(unittest.TestCase):
    """These compare CPU time at two sizes, because a search inside a built-in container has no
    steps to count. They use the queues directly, because requests would hide their cost."""

    def test_cancelling_in_asyncio_does_not_visit_other_callers(self) -> None:
        require_module("httptools")
        aio = require_module("varve.aio")

        async def cost_of_cancelling_last(queue: str, size: int) -> float:
            async with aio.connect("http://127.0.0.1:%d" % free_port()) as db:
                turns, slots = db._network.turns(), db._network.slots()

                async def wait_for_turn() -> None:
                    await turns.take(["k"], math.inf, asyncio.Event().wait)

                async def wait_for_slot() -> None:
                    try:
                        await slots.acquire(ticket := object())
                        await asyncio.Event().wait()
                    finally:
                        slots.release(ticket)

                wait = wait_for_slot if queue == "slot" else wait_for_turn
                tasks = [asyncio.create_task(wait()) for _ in range(size)]
                await asyncio.sleep(0)
                costs = []
                for _ in range(ROUNDS):
                    last = [tasks.pop() for _ in range(100)]
                    began = time.thread_time()
                    for task in last:
                        task.cancel()
                    await asyncio.wait(last)
                    costs.append(time.thread_time() - began)
                for task in tasks:
                    task.cancel()
                await asyncio.wait(tasks)
                return min(costs)

        gc.disable()  # a collection visits all tasks
        self.addCleanup(gc.enable)
        for queue in "turn", "slot":
            with self.subTest(queue):
                few, many = (asyncio.run(cost_of_cancelling_last(queue, n)) for n in (FEW, MANY))

                self.assertLess(many, SLOWDOWN_MAX * few)

    def test_passing_a_turn_on_in_node_does_not_visit_other_callers(self) -> None:
        """Compares the median time for 250 callers, in the queue of a key or for a connection."""
        node = NodeDriver()
        self.addCleanup(node.close)
        script = """
            const { Turns } = await import("%s/turns.js");
            const { Semaphore } = await import("%s/transport.js");
            const [turns, slots, ends] = [new Turns(), new Semaphore(1), []];
            const now = () => process.cpuUsage().user + process.cpuUsage().system;
            const wait = {
              turn: (work) => turns.take(["k"], { deadline: Infinity }, work),
              slot: (work) => slots.acquire().then(work).then(() => slots.release()),
            }.%s;
            const call = (_, at) => wait(() => at %% 250 === 0 && ends.push(now()));
            await Promise.all(Array.from({ length: %d }, call));
            const costs = ends.slice(1).map((end, at) => end - ends[at]).sort((a, b) => a - b);
            return costs[costs.length >> 1];"""

        for queue in "turn", "slot":
            with self.subTest(queue):
                many, few = (
                    node.call("evaluate", script % (JS_SOURCES, JS_SOURCES, queue, size))
                    for size in (4 * MANY, 4 * FEW)
                )

                self.assertLess(many, SLOWDOWN_MAX * few)
