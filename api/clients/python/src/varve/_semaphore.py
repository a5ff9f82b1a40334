"""The limit on concurrent requests, for threads or tasks.

threading.Semaphore loses a slot if KeyboardInterrupt strikes at the wrong moment. asyncio.Semaphore
searches its queue for each task that is cancelled, so cancelling all of them, as a TaskGroup does
after an error, takes quadratic time.
"""

from __future__ import annotations

import math
import threading
from collections import OrderedDict
from collections.abc import Callable

from ._turns import Signal


class Semaphore:
    """Admits `count` callers at a time, in the order of their arrival.

    Each caller identifies itself with a unique ticket. That makes `release` safe to call at any
    point, and to repeat, so the caller doesn't need to know how far an interrupted call got.
    """

    def __init__(self, count: int, make_signal: Callable[[], Signal]) -> None:
        self._count, self._make_signal = count, make_signal
        self._mutex = threading.RLock()  # the garbage collector may end a task, which releases
        self._holders: set[object] = set()
        self._waiters: OrderedDict[object, Signal] = OrderedDict()

    async def acquire(self, ticket: object) -> None:
        """The caller must call `release` even if this raises."""
        with self._mutex:
            if len(self._holders) < self._count:
                self._holders.add(ticket)
                return
            admission = self._waiters[ticket] = self._make_signal()
        await admission.wait(math.inf)

    def release(self, ticket: object) -> None:
        with self._mutex:
            self._holders.discard(ticket)
            self._waiters.pop(ticket, None)
            if not self._waiters:
                return

            # In this order, a second call completes the steps that an interrupt has skipped.
            first = next(iter(self._waiters))
            if len(self._holders) < self._count or first in self._holders:
                self._waiters[first].set()
                self._holders.add(first)
                del self._waiters[first]
