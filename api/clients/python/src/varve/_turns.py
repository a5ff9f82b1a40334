"""Lets the callers of one client take turns on keys, in the order in which they came."""

from __future__ import annotations

import math
import threading
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Hashable, Iterable
from dataclasses import dataclass, field
from itertools import islice
from typing import Protocol, TypeVar

from ._errors import Unavailable

T = TypeVar("T")

_SLEEP_SECONDS_MAX = 3600  # a thread cannot wait with an infinite timeout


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
    lapses_after: float
    behind: set[Hashable] = field(default_factory=set)  # the keys for which it is not first
    has_begun: bool = False  # true once its turn has been announced
    lapses_at: float = math.inf
    signal: Signal | None = None  # of the caller's latest sleep, until it is woken

    @property
    def has_turn(self) -> bool:
        return not self.behind

    def wake(self) -> None:
        if self.signal is not None:
            self.signal.set()
            self.signal = None


class Turns:
    """A queue for each key that is in use. Threads may share it, or the tasks of one event loop.

    A caller joins the queues of all its keys at once, and has the turn when it is first in all.

    The blocking client has no timers, so the caller that is second in a queue ends a turn that has
    lapsed. All others sleep until they are woken or time out.
    """

    def __init__(self, make_signal: Callable[[], Signal]) -> None:
        self._make_signal = make_signal
        self._mutex = threading.Lock()  # guards _queues and the tickets; never held while waiting
        # Unlike a deque, an OrderedDict lets a ticket leave from the middle in constant time.
        self._queues: dict[Hashable, OrderedDict[_Ticket, None]] = {}

    def is_taken(self, key: Hashable) -> bool:
        """Returns whether somebody has the turn on this key, and is not just waiting for it."""
        with self._mutex:
            self._end_lapsed_turns([key])
            return key in self._queues and self._first(key).has_turn

    async def take(
        self,
        keys: Iterable[Hashable],
        deadline: float,
        work: Callable[[], Awaitable[T]],
        lapses_after: float = math.inf,
    ) -> T:
        """Runs `work` during a turn on all `keys`. It is not a context manager, because
        KeyboardInterrupt can keep one that is written in Python from exiting.

        Raises Unavailable if the turn has not come by `deadline`, a time of time.monotonic. Work
        that takes more than `lapses_after` seconds continues, but no longer keeps others waiting.
        """
        ticket = _Ticket(set(keys), lapses_after)
        try:
            with self._mutex:
                self._join_queues(ticket)
            await self._wait_for_turn(ticket, deadline)
            return await work()
        finally:
            # The turn may have come just as the wait ended. Then it is passed on here too.
            try:
                self._leave(ticket)
            except BaseException:  # such as KeyboardInterrupt, which must not block the keys
                self._leave(ticket)
                raise

    def _leave(self, ticket: _Ticket) -> None:
        with self._mutex:
            self._leave_queues(ticket)

    async def _wait_for_turn(self, ticket: _Ticket, deadline: float) -> None:
        while True:
            with self._mutex:
                self._end_lapsed_turns(ticket.keys)
                if ticket.has_turn:
                    return
                watched = [key for key in ticket.keys if self._second(key) is ticket]
                lapses = [self._first(key).lapses_at for key in watched]
                signal = ticket.signal = self._make_signal()

            now = time.monotonic()
            if now >= deadline:
                raise Unavailable("timed out waiting for other transactions on the same keys")
            await signal.wait(min(deadline, now + _SLEEP_SECONDS_MAX, *lapses) - now)

    # The callers of the following methods hold the mutex.

    def _first(self, key: Hashable) -> _Ticket:
        return next(iter(self._queues[key]))

    def _second(self, key: Hashable) -> _Ticket | None:
        return next(islice(self._queues[key], 1, None), None)

    def _join_queues(self, ticket: _Ticket) -> None:
        for key in ticket.keys:
            if key in self._queues:
                ticket.behind.add(key)
                self._queues[key][ticket] = None
            else:
                self._queues[key] = OrderedDict({ticket: None})
        if ticket.has_turn:
            self._begin_turn(ticket)

    def _begin_turn(self, ticket: _Ticket) -> None:
        ticket.lapses_at = time.monotonic() + ticket.lapses_after
        ticket.wake()
        for key in filter(self._queues.__contains__, ticket.keys):
            self._announce_lapse(key)
        ticket.has_begun = True

    def _announce_lapse(self, key: Hashable) -> None:
        """Wakes the second caller in a queue, so that it sleeps only until the turn lapses."""
        if self._first(key).lapses_at < math.inf and (second := self._second(key)):
            second.wake()

    def _end_lapsed_turns(self, keys: Iterable[Hashable]) -> None:
        for key in keys:
            if key in self._queues and self._first(key).lapses_at <= time.monotonic():
                self._leave_queues(self._first(key))

    def _leave_queues(self, ticket: _Ticket) -> None:
        """A second call completes the steps that an interrupt has skipped, here or while the ticket
        was joining. No queue is ever empty, even in between."""
        for key in filter(self._queues.__contains__, ticket.keys):
            queue = self._queues[key]
            if len(queue) == 1 and ticket in queue:
                del self._queues[key]
                continue

            queue.pop(ticket, None)
            first = self._first(key)
            first.behind.discard(key)
            if first.has_turn and not first.has_begun:
                self._begin_turn(first)
            self._announce_lapse(key)
        ticket.keys = set()
