"""Lets the callers of one client take turns on a key, in the order in which they came."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import AsyncIterator, Callable, Hashable
from contextlib import asynccontextmanager
from typing import Protocol

from ._errors import Unavailable


class Signal(Protocol):
    """Wakes one waiting thread or task, once."""

    def set(self) -> None:
        """Wakes the waiter, or keeps it from waiting."""

    async def wait(self, timeout: float) -> bool:
        """Returns whether the signal was set within `timeout` seconds."""


class Turns:
    """A queue for each key that is in use. Threads may share it, or the tasks of one event loop."""

    def __init__(self, make_signal: Callable[[], Signal]) -> None:
        self._make_signal = make_signal
        self._mutex = threading.Lock()  # guards _queues; never held while waiting
        self._queues: dict[Hashable, deque[Signal]] = {}  # the first of each has the turn

    @asynccontextmanager
    async def take(self, key: Hashable, timeout: float) -> AsyncIterator[None]:
        """Has the turn for a block. Raises Unavailable if it has not come within `timeout`."""
        signal = self._make_signal()
        with self._mutex:
            queue = self._queues.setdefault(key, deque())
            queue.append(signal)
            is_first = len(queue) == 1

        try:
            if not is_first and not await signal.wait(timeout):
                raise Unavailable("earlier updates of this key have used up the timeout")
            yield
        finally:
            # The turn may have come just as the wait ended. Then it is passed on here too.
            with self._mutex:
                had_turn = queue[0] is signal
                queue.remove(signal)
                if not queue:
                    del self._queues[key]
                elif had_turn:
                    queue[0].set()
