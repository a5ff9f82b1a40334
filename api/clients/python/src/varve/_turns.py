"""Lets the callers of one client take turns on keys, in the order in which they came."""

from __future__ import annotations

import math
import threading
import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Hashable, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Protocol

from ._errors import Unavailable

_LAPSE_CHECK_SECONDS = 0.5


class Signal(Protocol):
    """Wakes one waiting thread or task, once."""

    def set(self) -> None:
        """Wakes the waiter, or keeps it from waiting."""

    async def wait(self, timeout: float) -> None:
        """Returns when the signal is set, or after `timeout` seconds."""


@dataclass(eq=False)
class _Ticket:
    """One caller's place in the queues of its keys."""

    keys: set[Hashable]  # empty once it has left them
    signal: Signal
    lapses_after: float
    has_turn: bool = False
    lapses_at: float = math.inf


class Turns:
    """A queue for each key that is in use. Threads may share it, or the tasks of one event loop.

    A caller joins the queues of all its keys at once, and has the turn when it is first in all.
    """

    def __init__(self, make_signal: Callable[[], Signal]) -> None:
        self._make_signal = make_signal
        self._mutex = threading.Lock()  # guards _queues and the tickets; never held while waiting
        self._queues: dict[Hashable, deque[_Ticket]] = {}

    def is_taken(self, key: Hashable) -> bool:
        """Returns whether somebody has the turn on this key, and is not just waiting for it."""
        with self._mutex:
            self._end_lapsed_turns([key])
            return key in self._queues and self._queues[key][0].has_turn

    @asynccontextmanager
    async def take(
        self, keys: Iterable[Hashable], deadline: float, lapses_after: float = math.inf
    ) -> AsyncIterator[None]:
        """Has the turn on all `keys` for a block.

        Raises Unavailable if the turn has not come by `deadline`, a time of time.monotonic. A block
        that takes more than `lapses_after` seconds continues, but no longer keeps others waiting.
        """
        ticket = _Ticket(set(keys), self._make_signal(), lapses_after)
        with self._mutex:
            for key in ticket.keys:
                self._queues.setdefault(key, deque()).append(ticket)
            self._give_turn_if_first(ticket)

        try:
            await self._wait_for_turn(ticket, deadline)
            yield
        finally:
            # The turn may have come just as the wait ended. Then it is passed on here too.
            with self._mutex:
                self._leave_queues(ticket)

    async def _wait_for_turn(self, ticket: _Ticket, deadline: float) -> None:
        while not ticket.has_turn:
            seconds_left = deadline - time.monotonic()
            if seconds_left <= 0:
                raise Unavailable("timed out waiting for other transactions on the same keys")

            # The blocking client has no timers, so it is the waiters who end a lapsed turn.
            await ticket.signal.wait(min(seconds_left, _LAPSE_CHECK_SECONDS))
            with self._mutex:
                self._end_lapsed_turns(ticket.keys)

    # The callers of the following methods hold the mutex.

    def _give_turn_if_first(self, ticket: _Ticket) -> None:
        if not ticket.has_turn and all(self._queues[key][0] is ticket for key in ticket.keys):
            ticket.has_turn, ticket.lapses_at = True, time.monotonic() + ticket.lapses_after
            ticket.signal.set()

    def _end_lapsed_turns(self, keys: Iterable[Hashable]) -> None:
        for key in keys:
            if key in self._queues and self._queues[key][0].lapses_at <= time.monotonic():
                self._leave_queues(self._queues[key][0])

    def _leave_queues(self, ticket: _Ticket) -> None:
        successors = set()
        for key in ticket.keys:
            self._queues[key].remove(ticket)
            if self._queues[key]:
                successors.add(self._queues[key][0])
            else:
                del self._queues[key]
        ticket.keys = set()

        for successor in successors:
            self._give_turn_if_first(successor)
