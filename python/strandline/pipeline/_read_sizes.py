"""Sizes a pipeline's reads in bytes, from the rows that it has read so far. This module does no I/O.

Reads are planned in offsets, so a plan relies on an estimate. `Reader.read_within` enforces the limit.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Mapping

    import pyarrow as pa

    from strandline.pipeline._partition_buffer import PartitionId

# The bounds of a micro-batch's byte budget.
MIN_BATCH_BYTES = 1 << 20
MAX_BATCH_BYTES = 64 << 20


def batch_bytes(memory: int) -> int:
    """Return the byte budget of a micro-batch. The rest of `memory` is for read-ahead, the query and its results."""
    return min(max(memory // 8, MIN_BATCH_BYTES), MAX_BATCH_BYTES)


class ReadSizes:
    """Estimates how many rows fit in a number of bytes."""

    def __init__(self) -> None:
        """Start without an estimate."""
        # The average row size in each partition's last read, and the largest such average in each input's last read.
        self._row_bytes_by_partition: dict[PartitionId, int] = {}
        self._row_bytes_by_input: dict[str, int] = {}

    def observe(self, name: str, rows: Mapping[int, pa.Table]) -> None:
        """Update the estimates from one read of an input. `rows` has a non-empty table for each partition."""
        sizes = {(name, partition): table.nbytes // table.num_rows for partition, table in rows.items()}
        self._row_bytes_by_partition |= sizes
        if sizes:
            self._row_bytes_by_input[name] = max(sizes.values())

    def row_bytes(self, key: PartitionId) -> int:
        """Return the expected size of a partition's next rows."""
        return max(self._row_bytes_by_partition.get(key, 1), self._row_bytes_by_input.get(key[0], 1))

    def rows_within(self, key: PartitionId, size: int) -> int:
        """Return how many of a partition's rows fit in `size` bytes, and at least one."""
        return max(1, size // self.row_bytes(key))

    def first_ranges(self, name: str, ranges: Mapping[int, tuple[int, int]], size: int) -> dict[int, tuple[int, int]]:
        """Return the first of an input's ranges that are expected to fit in `size` bytes, and at least one."""
        fitting: dict[int, tuple[int, int]] = {}
        for partition, (start, end) in sorted(ranges.items()):
            size -= (end - start) * self.row_bytes((name, partition))
            if size < 0 and fitting:
                break
            fitting[partition] = start, end
        return fitting
