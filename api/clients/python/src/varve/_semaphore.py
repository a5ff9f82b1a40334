"""A semaphore for any number of waiting tasks.

asyncio.Semaphore searches its queue for each task that is cancelled, so cancelling all of them, as
a TaskGroup does after an error, takes quadratic time.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict


class Semaphore:
    """Lets `count` tasks into its `async with` block, in the order in which they came."""

    def __init__(self, count: int) -> None:
        self._free = count  # 0 as long as any task waits
        self._waiters: OrderedDict[asyncio.Future[None], None] = OrderedDict()

    async def __aenter__(self) -> None:
        if self._free > 0:
            self._free -= 1
            return

        admission: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiters[admission] = None
        try:
            await admission
        except asyncio.CancelledError:
            if admission.cancelled():
                self._waiters.pop(admission, None)
            else:  # the task was cancelled after it had been admitted
                self._release()
            raise

    async def __aexit__(self, *_: object) -> None:
        self._release()

    def _release(self) -> None:
        while self._waiters:
            admission, _ = self._waiters.popitem(last=False)
            if not admission.cancelled():
                admission.set_result(None)
                return
        self._free += 1
