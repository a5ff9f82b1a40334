"""A Python call that is interrupted or cancelled at any point leaves its client intact."""

import asyncio
import os
import random
import subprocess
import sys

import pytest

from drivers import HERE, varve
from harness import WAIT_TIMEOUT_S, Case, budget_choose, clean_env, require_module

pytestmark = [pytest.mark.gate, pytest.mark.integration]


class Interrupts(Case):
    def test_keyboard_interrupt_is_raised_and_leaves_no_damage(self) -> None:
        rounds = budget_choose(300, 1000, 20_000)

        done = subprocess.run(
            [sys.executable, HERE / "interrupted.py", self.daemon.url, str(rounds)],
            capture_output=True,
            text=True,
            env=clean_env({"PYTHONPATH": os.path.dirname(varve.__path__[0])}),
            timeout=WAIT_TIMEOUT_S + rounds / 10,
            check=False,
        )

        self.assertEqual((done.returncode, done.stderr), (0, ""))

    def test_cancellation_is_raised_and_leaves_no_damage(self) -> None:
        """Tasks are cancelled as they wait for the only slot, connect, read, or share a batch."""
        require_module("httptools")
        aio = require_module("varve.aio")
        values = {self.prefix + str(number): b"%d" % number for number in range(4)}
        large_key, large_value = self.prefix + "large", bytes(600_000)  # arrives in several pieces

        async def cancel_some_calls(db: "varve.aio.Client") -> None:
            calls = {asyncio.create_task(db.get(key)): value for key, value in values.items()}
            large = asyncio.create_task(db.get_many([large_key]))  # which doesn't pause sharing
            tasks, cancelled = [*calls, large], set()
            for task in random.sample(tasks, 2):
                for _ in range(random.randrange(12)):
                    await asyncio.sleep(0)
                if task.cancel():
                    cancelled.add(task)
            await asyncio.wait(tasks, timeout=WAIT_TIMEOUT_S)

            self.assertEqual({task for task in tasks if task.cancelled()}, cancelled)
            for task in calls.keys() - cancelled:
                self.assertEqual(task.result().value, calls[task])
            if large not in cancelled:
                self.assertEqual(large.result()[0].value, large_value)

        async def main() -> None:
            async with aio.connect(self.daemon.url, timeout=600, max_connections=1) as db:
                for key, value in {**values, large_key: large_value}.items():
                    await db.put(key, value)
                for _ in range(budget_choose(200, 500, 20_000)):
                    await cancel_some_calls(db)

        descriptors = len(os.listdir("/proc/self/fd"))
        asyncio.run(main())

        self.assertLessEqual(len(os.listdir("/proc/self/fd")), descriptors)
