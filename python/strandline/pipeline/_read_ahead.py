"""Reads the rows of each micro-batch within a byte budget."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from strandline._base.partitions import OffsetRange
from strandline._input.job_input import Budget
from strandline.pipeline._inputs import by_partition
from strandline.pipeline._merge import PartitionRows
from strandline.pipeline._partition_buffer import PartitionId
from strandline.pipeline._read_budget import batch_bytes, partition_share

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline._jobs.topics import Ranges
    from strandline.pipeline._inputs import Reader
    from strandline.pipeline._merge import Merge, ReadyRows
    from strandline.pipeline._specs import Spec

Parts = dict[PartitionId, PartitionRows]
InputRanges = dict[PartitionId, OffsetRange]

# Without windows, each partition is read at least this far ahead, or `batch_rows` if that is less.
_MIN_READ_AHEAD_ROWS = 1024


class ReadAhead:
    """Reads a pipeline's `rows` inputs.

    A read stays within the budget, apart from one record. Without windows, the merge buffers about twice the budget,
    plus one record per partition, because it must see each partition's next row.
    """

    def __init__(self, spec: Spec, readers: dict[str, Reader], merge: Merge, pause: Callable[[float], object]) -> None:
        """Create a reader. `pause` is called between reads, and may raise to cancel them."""
        self._spec = spec
        self._readers = readers
        self._merge = merge
        self._pause = pause
        self._budget_bytes = batch_bytes(spec.memory)

    def share_bytes(self, partition_count: int) -> int:
        """Return each partition's share of a read."""
        return partition_share(self._budget_bytes, partition_count)

    def read(self, ranges: InputRanges, share_bytes: int) -> Parts:
        """Read as much of these offset ranges as fits in the budget, and in each partition's share."""
        return self._read(ranges, self._budget_bytes, share_bytes)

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
        share_bytes = self.share_bytes(len(unread))
        ranges = self._next_ranges(unread, ready, share_bytes)
        parts = self._read(ranges, min(free_bytes, self._budget_bytes), share_bytes)

        for key, (rows, end) in parts.items():
            self._merge.add(key, rows, end)
        return any(rows is not None for rows, _ in parts.values())

    def _next_ranges(self, unread: InputRanges, ready: ReadyRows, share_bytes: int) -> InputRanges:
        """Return the next offset ranges of the partitions that have few buffered rows beyond the `ready` ones."""
        batch_rows = self._spec.batch_rows
        max_rows = max(math.ceil(batch_rows / len(unread)), min(batch_rows, _MIN_READ_AHEAD_ROWS))

        ranges = {}
        for key, (start, end) in unread.items():
            waiting = self._merge.rows_after(key, ready)
            if waiting is None or (waiting.num_rows <= max_rows // 2 and waiting.nbytes <= share_bytes // 2):
                ranges[key] = start, min(end, start + max_rows)
        return ranges

    def _read(self, ranges: InputRanges, max_bytes: int, share_bytes: int) -> Parts:
        """Read as much of these offset ranges as fits in the limits, and at least one offset of each input."""
        by_input: dict[str, Ranges] = {name: {} for name in self._spec.rows}
        for (name, partition), offsets in ranges.items():
            by_input[name][partition] = offsets

        parts: Parts = {}
        for name, wanted in by_input.items():
            if not wanted:
                continue
            input_bytes = max_bytes * len(wanted) // len(ranges)
            batch = self._readers[name].read(wanted, Budget(input_bytes, share_bytes))

            tables = dict(by_partition(batch.rows))
            for partition, end in batch.ends.items():
                parts[name, partition] = PartitionRows(tables.get(partition), end)
        return parts
