"""A set of offsets that is stored as ranges, so that a batch of consecutive messages costs as much as one message."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from strandline._base.partitions import OffsetRange


class OffsetSet:
    """A set of offsets. Each change is one list operation, so neither an interrupt nor `copy` sees part of it."""

    __slots__ = ("_bounds",)

    def __init__(self) -> None:
        """Create an empty set."""
        # The first offset and the end of each range, in ascending order. An odd insertion point is inside a range.
        self._bounds: list[int] = []

    def __bool__(self) -> bool:
        """Return whether the set has any offset."""
        return bool(self._bounds)

    def __len__(self) -> int:
        """Return the number of offsets."""
        bounds = self._bounds.copy()
        return sum(bounds[1::2]) - sum(bounds[::2])

    def __contains__(self, offset: int) -> bool:
        """Return whether the set has this offset."""
        return bisect_right(self._bounds.copy(), offset) % 2 == 1

    def copy(self) -> OffsetSet:
        """Return a snapshot."""
        snapshot = OffsetSet()
        snapshot._bounds = self._bounds.copy()
        return snapshot

    def ranges(self) -> list[OffsetRange]:
        """Return the first offset and the end of each range, in ascending order."""
        return list(zip(self._bounds[::2], self._bounds[1::2], strict=True))

    def add(self, first: int, end: int) -> None:
        """Add the offsets from `first` up to, but not including, `end`. The range must not be empty."""
        left = bisect_left(self._bounds, first)
        right = bisect_right(self._bounds, end)
        self._bounds[left:right] = (first, end)[left % 2 : 2 - right % 2]

    def remove(self, first: int, end: int) -> bool:
        """Remove the offsets from `first` up to, but not including, `end`. Return whether the set has changed."""
        left = bisect_left(self._bounds, first)
        right = bisect_right(self._bounds, end)
        new_bounds = [first, end][1 - left % 2 : 1 + right % 2]
        has_changed = self._bounds[left:right] != new_bounds
        self._bounds[left:right] = new_bounds
        return has_changed
