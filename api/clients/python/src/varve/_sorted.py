"""A set that keeps its values in order, which the standard library doesn't have."""

from __future__ import annotations

from bisect import bisect_left, insort
from operator import itemgetter
from typing import Generic, TypeVar

V = TypeVar("V", bytes, tuple[float, bytes])

_BLOCK_VALUES_MAX = 1024
_last = itemgetter(-1)


class SortedSet(Generic[V]):
    """The values are in blocks, so that adding or removing one moves only those of its block."""

    def __init__(self) -> None:
        self._blocks: list[list[V]] = []  # in order, and never empty

    def add(self, value: V) -> None:
        """Adds a value that is not in the set."""
        if not self._blocks:
            self._blocks.append([value])
            return

        at = min(self._find_block(value), len(self._blocks) - 1)
        block = self._blocks[at]
        insort(block, value)
        if len(block) > _BLOCK_VALUES_MAX:
            half = len(block) // 2
            self._blocks[at : at + 1] = block[:half], block[half:]

    def remove(self, value: V) -> None:
        """Removes a value that is in the set."""
        at = self._find_block(value)
        block = self._blocks[at]
        del block[bisect_left(block, value)]
        if not block:
            del self._blocks[at]

    def between(self, start: V | None, end: V | None) -> list[V]:
        """Returns the values from `start` up to, but without, `end`. None is no bound."""
        first = 0 if start is None else self._find_block(start)
        last = len(self._blocks) if end is None else self._find_block(end)

        values: list[V] = []
        for block in self._blocks[first : last + 1]:
            low = 0 if start is None else bisect_left(block, start)
            high = len(block) if end is None else bisect_left(block, end)
            values += block[low:high]
        return values

    def count_below(self, end: V) -> int:
        last = self._find_block(end)
        in_last = bisect_left(self._blocks[last], end) if last < len(self._blocks) else 0
        return sum(map(len, self._blocks[:last])) + in_last

    def _find_block(self, value: V) -> int:
        """Returns the number of blocks whose values are all below `value`."""
        return bisect_left(self._blocks, value, key=_last)
