"""Reads the rows of each micro-batch within a byte budget."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from strandline.pipeline._inputs import by_partition
from strandline.pipeline._merge import PartitionRows
from strandline.pipeline._partition_buffer import PartitionId
from strandline.pipeline._read_sizes import ReadSizes, batch_bytes

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline._jobs.topics import Ranges
    from strandline.pipeline._inputs import Reader
    from strandline.pipeline._merge import Merge, ReadyRows
    from strandline.pipeline._specs import Spec

Parts = dict[PartitionId, PartitionRows]
InputRanges = dict[PartitionId, tuple[int, int]]

# Without windows, each partition is read at least this far ahead, or `batch_rows` if that is less.
_MIN_READ_AHEAD_ROWS = 1024


class ReadAhead:
    """Reads a pipeline's `rows` inputs.

    A read stays within the budget, apart from one record. Without windows, the merge buffers about twice the budget,
    plus one record per partition, because it must see each partition's next row.
    """

    def __init__(self, spec: Spec, readers: dict[str, Reader], merge: Merge, pause: Callable[[float], object]) -> None:
        """Start without size estimates. `pause` is called between reads, and may raise to cancel them."""
        self._spec = spec
        self._readers = readers
        self._merge = merge
        self._pause = pause
        self._read_sizes = ReadSizes()
        self._budget_bytes = batch_bytes(spec.memory)

    def rows_in_share(self, key: PartitionId, partition_count: int) -> int:
        """Return how many rows fit in a partition's share of a read. Half of the budget is left for larger rows."""
        return self._read_sizes.rows_within(key, self._budget_bytes // 2 // partition_count)

    def read(self, ranges: InputRanges) -> Parts:
        """Read as much of these offset ranges as fits in the budget."""
        return self._read(ranges, self._budget_bytes)

    def read_merged(self, starts: dict[PartitionId, int], targets: dict[PartitionId, int]) -> Parts:
        """Read ahead until a full micro-batch is ready or the backlog ends, and release that micro-batch.

        `starts` are the offsets that follow the rows released so far.
        """
        merge = self._merge
        batch_rows = self._spec.batch_rows
        has_read_rows = True
        while True:
            positions = {key: merge.position(key, start) for key, start in starts.items()}
            unread = {key: (start, targets[key]) for key, start in positions.items() if start < targets[key]}
            ready = merge.ready(unread)
            # A read without rows ends the micro-batch, so that progress through aborted records is committed.
            if not unread or not has_read_rows or ready.count >= batch_rows or ready.nbytes >= self._budget_bytes:
                break
            has_read_rows = self._fill_merge(unread, ready)

        return merge.release(ready.within(batch_rows, self._budget_bytes))

    def _fill_merge(self, unread: InputRanges, ready: ReadyRows) -> bool:
        """Add the next rows to the merge, and return whether there were any."""
        self._pause(0)
        # Even with full buffers, the partition that holds back the others must be read.
        free_bytes = max(2 * self._budget_bytes - self._merge.held_bytes, self._budget_bytes // len(unread))
        parts = self._read(self._next_ranges(unread, ready), min(free_bytes, self._budget_bytes))

        for key, (rows, end) in parts.items():
            self._merge.add(key, rows, end)
        return any(rows is not None for rows, _ in parts.values())

    def _next_ranges(self, unread: InputRanges, ready: ReadyRows) -> InputRanges:
        """Return the next offset ranges of the partitions that have few buffered rows beyond the `ready` ones."""
        batch_rows = self._spec.batch_rows
        max_rows = max(math.ceil(batch_rows / len(unread)), min(batch_rows, _MIN_READ_AHEAD_ROWS))

        ranges = {}
        for key, (start, end) in unread.items():
            share = min(max_rows, self.rows_in_share(key, len(unread)))
            waiting_rows = self._merge.held_rows(key) - ready.count_of(key)
            if waiting_rows <= share // 2:
                ranges[key] = start, min(end, start + share)
        return ranges

    def _read(self, ranges: InputRanges, max_bytes: int) -> Parts:
        """Read as much of these offset ranges as fits in `max_bytes`, and at least one offset of each input."""
        by_input: dict[str, Ranges] = {name: {} for name in self._spec.rows}
        for (name, partition), offsets in ranges.items():
            by_input[name][partition] = offsets

        parts: Parts = {}
        for name, wanted in by_input.items():
            if not wanted:
                continue
            input_bytes = max_bytes * len(wanted) // len(ranges)
            planned = self._read_sizes.first_ranges(name, wanted, input_bytes)
            table, covered = self._readers[name].read_within(planned, input_bytes)

            tables = dict(by_partition(table))
            self._read_sizes.observe(name, tables)
            for partition, (_, end) in covered.items():
                parts[name, partition] = PartitionRows(tables.get(partition), end)
        return parts
