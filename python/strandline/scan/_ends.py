"""Helpers for `head`, `tail` and `limit` that read as few records as possible."""

from __future__ import annotations

import operator
import sys
from typing import TYPE_CHECKING, SupportsIndex

from strandline._base.optional import needs
from strandline.scan import _reading as reading

if TYPE_CHECKING:
    from strandline._strandline import NativeScan

# A record's timestamp (-1 if it has none), and its offset.
type _TimeAndOffset = tuple[int, int]


class UncheckedEnds(dict[int, int]):
    """End offsets that a scan does not validate against the log, for callers that handle missing records themselves."""


def counted(rows: SupportsIndex) -> int:
    """Validate a row count, and return it as an int."""
    number = operator.index(rows)
    if number < 0:
        raise ValueError(f"rows is {number}: it must be at least 0; head() returns the first rows, and tail() the last")
    return number


def last(scan: NativeScan, rows: int) -> NativeScan:
    """Return a scan of the last `rows` rows, merging the tails of the partitions by timestamp."""
    ranges = scan.tails(min(rows, sys.maxsize)).ranges
    # With at most one non-empty partition, there is nothing to merge.
    if sum(start < end for _, start, end in ranges) < 2:
        return scan.within(ranges)

    pyarrow = needs("pyarrow", "tail() of several partitions")
    table = reading.table(scan.untracked().within(ranges).records(), views=False)
    times = table["timestamp"].cast(pyarrow.int64()).fill_null(-1).to_pylist()

    remaining: dict[int, list[_TimeAndOffset]] = {}
    for partition, time, offset in zip(table["partition"].to_pylist(), times, table["offset"].to_pylist(), strict=True):
        remaining.setdefault(partition, []).append((time, offset))

    # Repeatedly take the newest of the partitions' last records, moving that partition's start back.
    starts = {}
    for _ in range(min(rows, table.num_rows)):
        _, newest_partition = max((records[-1][0], partition) for partition, records in remaining.items() if records)
        _, offset = remaining[newest_partition].pop()
        starts[newest_partition] = offset
    return scan.within([(partition, starts.get(partition, end), end) for partition, _, end in ranges])


def pinned(scan: NativeScan) -> NativeScan:
    """Trim a limited scan to the offsets within its limit, so that a later filter cannot pull in other rows."""
    return scan if scan.most is None else scan.trimmed()
