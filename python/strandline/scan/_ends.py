"""The first and the last rows of a scan, found by reading few records."""

from __future__ import annotations

import operator
from bisect import bisect_left
from typing import TYPE_CHECKING, SupportsIndex

from strandline._base.optional import needs
from strandline.scan import _reading as reading

if TYPE_CHECKING:
    from strandline._strandline import NativeScan

# A partition, its first offset, and the offset after its last.
_Range = tuple[int, int, int]


class UncheckedEnds(dict[int, int]):
    """End offsets for a reader that handles missing records itself, so the scan does not check them as a pin."""


def counted(rows: SupportsIndex) -> int:
    """Check a number of rows."""
    number = operator.index(rows)
    if number < 0:
        raise ValueError(f"rows is {number}: it must be at least 0; head() returns the first rows, and tail() the last")
    return number


def last(scan: NativeScan, rows: int) -> NativeScan:
    """Return a scan of the newest rows among the last ones of each partition."""
    ranges = [_last_of(scan, one, rows) if one[1] < one[2] else one for one in _without_limit(scan)]
    if sum(start < end for _, start, end in ranges) < 2:
        return scan.within(ranges)
    pyarrow = needs("pyarrow", "tail() of several partitions")
    table = reading.table(scan.within(ranges).records(), False)
    times = table["timestamp"].cast(pyarrow.int64()).fill_null(-1).to_pylist()
    left: dict[int, list[tuple[int, int]]] = {}
    for partition, time, offset in zip(table["partition"].to_pylist(), times, table["offset"].to_pylist(), strict=True):
        left.setdefault(partition, []).append((time, offset))
    starts = {}
    for _ in range(min(rows, table.num_rows)):
        _, newest = max((records[-1][0], partition) for partition, records in left.items() if records)
        _, starts[newest] = left[newest].pop()
    return scan.within([(partition, starts.get(partition, end), end) for partition, _, end in ranges])


def pinned(scan: NativeScan) -> NativeScan:
    """Return the same rows, without the offsets after the limit: a filter then cannot bring in later rows."""
    return scan if scan.most is None else scan.within(_without_limit(scan))


def _without_limit(scan: NativeScan) -> list[_Range]:
    """Return the offsets that have the rows of a scan, and none after its limit."""
    left = scan.most
    if left is None:
        return scan.ranges
    ranges: list[_Range] = []
    for partition, start, end in scan.ranges:
        count = scan.within([(partition, start, end)]).count()
        if count >= left:
            return [*ranges, _first_of(scan, (partition, start, end), left)]
        ranges.append((partition, start, end))
        left -= count
    return ranges


def _first_of(scan: NativeScan, offsets: _Range, rows: int) -> _Range:
    partition, start, end = offsets

    def count(length: int) -> int:
        return scan.within([(partition, start, start + length)]).count()

    return partition, start, start + bisect_left(range(end - start), rows, key=count)


def _last_of(scan: NativeScan, offsets: _Range, rows: int) -> _Range:
    """Return the offsets of the last rows: markers, aborted records and compaction leave offsets without a row."""
    partition, start, end = offsets

    def count(length: int) -> int:
        return scan.within([(partition, end - length, end)]).count()

    least = length = min(rows, end - start)
    while length < end - start and count(length) < rows:
        least, length = length + 1, min(2 * length, end - start)
    return partition, end - bisect_left(range(length), rows, lo=least, key=count), end
