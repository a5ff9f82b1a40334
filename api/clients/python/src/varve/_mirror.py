"""A copy of a prefix in memory, which follows the change feed."""

from __future__ import annotations

import logging
import math
import threading
from abc import abstractmethod
from collections.abc import ItemsView, Iterator, Mapping, ValuesView

from ._errors import Refused, VarveError
from ._models import Commit, Deleted, DeletedRange, Item, Key, to_bytes, uptime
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
        self._mutex = threading.Lock()  # guards _items, _clock and _next_expiry
        self._items: dict[str, Item] = {}
        self._clock = self._subscription.clock  # the expiries of the items refer to it
        self._next_expiry = math.inf  # no item expires earlier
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
            item = self._items[to_bytes(key).decode(errors="surrogateescape")]
            if item.expires_at and _expiry_of(item) <= self._clock.now():
                raise KeyError(key)
        return item

    def __iter__(self) -> Iterator[str]:
        return iter(self._sorted_snapshot())

    def __len__(self) -> int:
        return len(self._snapshot())

    def items(self) -> ItemsView[str, Item]:
        return self._sorted_snapshot().items()

    def values(self) -> ValuesView[Item]:
        return self._sorted_snapshot().values()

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
            return self._unexpired_items()

    def _unexpired_items(self) -> dict[str, Item]:
        """The caller holds the mutex."""
        now = self._clock.now()
        return {key: item for key, item in self._items.items() if _expiry_of(item) > now}

    def _sorted_snapshot(self) -> dict[str, Item]:
        items = self._snapshot()
        return {key: items[key] for key in sorted(items, key=to_bytes)}  # as the server sorts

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
            if self._clock.now() < self._next_expiry:
                return False
            before, self._items = len(self._items), self._unexpired_items()
            self._next_expiry = min(map(_expiry_of, self._items.values()), default=math.inf)
            return len(self._items) < before

    def _stop(self) -> None:
        self._is_stopped = True
        self._subscription.interrupt()

    def _apply(self, commit: Commit) -> None:
        with self._mutex:
            items = {} if commit.reset else self._items
            for change in commit.changes:
                match change:
                    case Item():
                        items[change.key] = change
                        self._next_expiry = min(self._next_expiry, _expiry_of(change))
                    case Deleted():
                        items.pop(change.key, None)
                    case DeletedRange():
                        items = {key: item for key, item in items.items() if key not in change}
            self._items, self._clock = items, self._subscription.clock
        self.revision, self.error, self._current_at = commit.revision, None, uptime()


def _expiry_of(item: Item) -> float:
    return item.expires_at.timestamp() if item.expires_at else math.inf
