"""A copy of a prefix in memory, which follows the change feed."""

from __future__ import annotations

import logging
import threading
from abc import abstractmethod
from collections.abc import ItemsView, Iterator, Mapping, ValuesView

from ._errors import Refused, VarveError
from ._item_table import ItemTable
from ._models import Commit, Item, Key, to_bytes, uptime
from ._transport import Transport, backoff
from ._watch import HEARTBEAT, Subscription

_log = logging.getLogger("varve")

_EXPIRY_CHECK_SECONDS = 0.5


class MirrorBase(Mapping[str, Item]):
    """What the mirrors of both clients have in common.

    A subclass calls `_load` once, and then runs `_follow` and `_drop_expired` in the background.
    """

    def __init__(self, transport: Transport, prefix: Key) -> None:
        self.revision = 0
        self.error: VarveError | None = None
        self._transport, self._prefix = transport, prefix
        self._subscription = self._subscribe()
        self._mutex = threading.Lock()  # guards _items and _clock
        self._items = ItemTable()
        self._clock = self._subscription.clock  # the expiries of the items refer to it
        self._current_at = uptime()
        self._is_stopped = False

    @property
    def stale(self) -> bool:
        """Whether changes may be missing, because the server is out of reach, or the mirror is
        closed. The copy keeps its items then. Unless it is closed, it catches up by itself."""
        self._before_read()
        is_silent = uptime() > self._current_at + 2 * HEARTBEAT
        return not self._is_open() or self.error is not None or is_silent

    def __getitem__(self, key: Key) -> Item:
        self._before_read()
        with self._mutex:
            item = self._items.get(to_bytes(key), self._clock.now())
        if item is None:
            raise KeyError(key)
        return item

    def __iter__(self) -> Iterator[str]:
        return iter(self._snapshot())

    def __len__(self) -> int:
        self._before_read()
        with self._mutex:
            return self._items.count(self._clock.now())

    def items(self) -> ItemsView[str, Item]:
        return self._snapshot().items()

    def values(self) -> ValuesView[Item]:
        return self._snapshot().values()

    def _before_read(self) -> None:
        """The blocking client looks for a fork here."""

    @abstractmethod
    async def _call_on_change(self) -> None:
        """Calls the user's function, if the mirror is open. Calls never overlap."""

    async def _notify(self) -> None:
        try:
            await self._call_on_change()
        except Exception:  # a mistake in the callback must not freeze the copy
            _log.exception("the on_change callback for the mirror of %r failed", self._prefix)

    def _is_open(self) -> bool:
        return not self._is_stopped and not self._transport.closed

    def _require_open(self) -> None:
        """Keeps a second `with` block from reading values that never change."""
        if not self._is_open():
            raise RuntimeError("this mirror has been closed; call mirror() again for each block")

    def _snapshot(self) -> dict[str, Item]:
        self._before_read()
        with self._mutex:
            return self._items.snapshot(self._clock.now())

    def _subscribe(self) -> Subscription:
        # Each connection loads all keys again: one that resumes does not say when it has caught up.
        return Subscription(self._transport, self._prefix, initial=True, since=None)

    async def _load(self) -> bool:
        """Applies the next commit, and returns whether it has changed the copy. The first commit of
        a connection has all keys."""
        try:
            commit = await self._subscription.next_commit()

            # Setting the server's clock moves all expiries, so they have to be loaded again.
            if not commit.reset and await self._subscription.is_clock_off():
                self._subscription.close()
                self._subscription = self._subscribe()
                commit = await self._subscription.next_commit()
        except BaseException:
            self._subscription.close()
            raise
        self._apply(commit)
        return commit.reset or bool(commit.changes)

    async def _follow(self) -> None:
        """Applies commits until the mirror or its client is closed, and reconnects as needed."""
        pauses = backoff()
        try:
            while self._is_open():
                try:
                    if await self._load():
                        await self._notify()
                    pauses = backoff()
                except VarveError as error:
                    await self._note_outage(error)
                    self._subscription = self._subscribe()
                    await self._transport.network.sleep(next(pauses))
        except RuntimeError:
            if not self._transport.closed:
                raise
        finally:
            if self._is_open():  # such as when the event loop ends
                _log.warning("the mirror of %r has stopped without being closed", self._prefix)
                self.error = VarveError("the mirror has stopped without being closed")
            self._is_stopped = True
            self._subscription.close()

    async def _note_outage(self, error: VarveError) -> None:
        # The end of a stream has no reason. It follows with the refusal of the next connection, as
        # for an expired token, so that is reported too.
        is_first_refusal = isinstance(error, Refused) and not isinstance(self.error, Refused)
        is_new, self.error = self.error is None or is_first_refusal, error
        if is_new and self._is_open():
            _log.warning("the mirror of %r is out of date: %s", self._prefix, error)
            await self._notify()

    async def _drop_expired(self) -> None:
        """Removes keys as they expire, which the feed does not report. It runs beside `_follow`, so
        that it also works during an outage."""
        while self._is_open():
            if self._remove_expired_items():
                await self._notify()
            await self._transport.network.sleep(_EXPIRY_CHECK_SECONDS)

    def _remove_expired_items(self) -> bool:
        with self._mutex:
            return self._items.remove_expired(self._clock.now())

    def _stop(self) -> None:
        self._is_stopped = True
        self._subscription.interrupt()

    def _apply(self, commit: Commit) -> None:
        with self._mutex:
            if commit.reset:
                self._items = ItemTable(commit.changes)
            else:
                self._items.apply(commit.changes)
            self._clock = self._subscription.clock
        self.revision, self.error, self._current_at = commit.revision, None, uptime()
