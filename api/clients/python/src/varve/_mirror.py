"""A copy of a prefix in memory, which follows the change feed."""

from __future__ import annotations

import logging
import threading
from collections.abc import ItemsView, Iterator, Mapping, ValuesView
from datetime import datetime, timezone

from ._errors import VarveError
from ._models import Commit, Deleted, DeletedRange, Item, Key, to_bytes, uptime
from ._transport import Transport, backoff
from ._watch import HEARTBEAT, Subscription

_log = logging.getLogger("varve")


class Mirror(Mapping[str, Item]):
    """The items with a prefix, by their whole keys. Get one from `Client.mirror`.

    Reading sends no request, and is safe in any thread. A key disappears when this machine's clock
    reaches its expiry. `items()` and `values()` are snapshots, which never show half of a batch.

    Attributes:
        revision: That of the store when the copy was last known to be current.
        error: Why the copy is stale, if that is known.
    """

    def __init__(self, transport: Transport, prefix: Key) -> None:
        self.revision = 0
        self.error: VarveError | None = None
        self._transport, self._prefix = transport, prefix
        self._subscription = self._subscribe()
        self._mutex = threading.Lock()  # guards _items
        self._items: dict[str, Item] = {}
        self._current_at = self._swept_at = uptime()
        self._is_stopped = False

    @property
    def stale(self) -> bool:
        """Whether changes may be missing, because the server is out of reach. The copy keeps its
        items then, and catches up by itself."""
        self._before_read()
        is_silent = uptime() > self._current_at + 2 * HEARTBEAT
        return self._is_stopped or self.error is not None or is_silent

    def __getitem__(self, key: Key) -> Item:
        self._before_read()
        with self._mutex:
            item = self._items[to_bytes(key).decode(errors="surrogateescape")]
        if _has_expired(item):
            raise KeyError(key)
        return item

    def __iter__(self) -> Iterator[str]:
        return iter(self._snapshot())

    def __len__(self) -> int:
        return len(self._snapshot())

    def items(self) -> ItemsView[str, Item]:
        return self._snapshot().items()

    def values(self) -> ValuesView[Item]:
        return self._snapshot().values()

    def _before_read(self) -> None:
        """The blocking client looks for a fork here."""

    def _snapshot(self) -> dict[str, Item]:
        self._before_read()
        with self._mutex:
            return _unexpired(self._items)

    def _subscribe(self) -> Subscription:
        # Each connection loads all keys again: one that resumes does not say when it has caught up.
        return Subscription(self._transport, self._prefix, initial=True, since=None)

    async def _load(self) -> None:
        try:
            self._apply(await self._subscription.next_commit())
        except BaseException:
            self._subscription.close()
            raise

    async def _follow(self) -> None:
        pauses = backoff()
        try:
            while not self._is_stopped and not self._transport.closed:
                try:
                    await self._load()
                    pauses = backoff()
                except VarveError as error:
                    if self.error is None and not self._is_stopped:
                        _log.warning("the mirror of %r is out of date: %s", self._prefix, error)
                    self.error = error
                    self._subscription = self._subscribe()
                    await self._transport.network.sleep(next(pauses))
        except RuntimeError:
            if not self._transport.closed:
                raise
        finally:
            self._is_stopped = True
            self._subscription.close()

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
                    case Deleted():
                        items.pop(change.key, None)
                    case DeletedRange():
                        items = {key: item for key, item in items.items() if key not in change}

            # The feed does not report expiry, so the memory of expired keys is freed here.
            if uptime() > self._swept_at + HEARTBEAT:
                items, self._swept_at = _unexpired(items), uptime()
            self._items = items
        self.revision, self.error, self._current_at = commit.revision, None, uptime()


def _has_expired(item: Item) -> bool:
    return item.expires_at is not None and item.expires_at <= datetime.now(timezone.utc)


def _unexpired(items: dict[str, Item]) -> dict[str, Item]:
    return {key: item for key, item in items.items() if not _has_expired(item)}
