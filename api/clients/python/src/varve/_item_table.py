"""The items of a mirror, indexed so that no change or expiry has to visit the other items."""

from __future__ import annotations

import math
from collections.abc import Iterable

from ._models import Change, Deleted, DeletedRange, Item, to_bytes
from ._sorted import SortedSet


class ItemTable:
    """Not thread-safe. `now` is the server's time in Unix seconds, and reads skip the items that
    have expired by then."""

    def __init__(self, changes: Iterable[Change] = ()) -> None:
        self._items: dict[bytes, Item] = {}
        self._keys: SortedSet[bytes] = SortedSet()
        self._expiries: SortedSet[tuple[float, bytes]] = SortedSet()  # each with its key
        self.apply(changes)

    def get(self, key: bytes, now: float) -> Item | None:
        item = self._items.get(key)
        return None if item is None or _expiry_of(item) < now else item

    def count(self, now: float) -> int:
        return len(self._items) - self._expiries.count_below((now, b""))

    def snapshot(self, now: float) -> dict[str, Item]:
        """Returns the items in the order of their keys."""
        items = map(self._items.__getitem__, self._keys.between(None, None))
        return {item.key: item for item in items if _expiry_of(item) >= now}

    def reindexed(self) -> ItemTable:
        """Returns a copy. This works even if a change to this table was never completed."""
        return ItemTable(self._items.values())

    def apply(self, changes: Iterable[Change]) -> None:
        for change in changes:
            match change:
                case Item():
                    self._put(change)
                case Deleted():
                    self._delete(to_bytes(change.key))
                case DeletedRange():
                    end = None if change.end is None else to_bytes(change.end)
                    for key in self._keys.between(to_bytes(change.start or ""), end):
                        self._delete(key)

    def remove_expired(self, now: float) -> bool:
        """Returns whether any item had expired."""
        expired = self._expiries.between(None, (now, b""))
        for _, key in expired:
            self._delete(key)
        return bool(expired)

    def _put(self, item: Item) -> None:
        key = to_bytes(item.key)
        old = self._items.get(key)
        if old is None:
            self._keys.add(key)
        elif old.expires_at:
            self._expiries.remove((_expiry_of(old), key))

        self._items[key] = item
        if item.expires_at:
            self._expiries.add((_expiry_of(item), key))

    def _delete(self, key: bytes) -> None:
        item = self._items.pop(key, None)
        if item is None:
            return
        self._keys.remove(key)
        if item.expires_at:
            self._expiries.remove((_expiry_of(item), key))


def _expiry_of(item: Item) -> float:
    return item.expires_at.timestamp() if item.expires_at else math.inf
