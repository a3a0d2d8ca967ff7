"""Selects individual records of a scan by partition and offset."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

import pyarrow.compute as pc

if TYPE_CHECKING:
    from collections.abc import Iterator

    import pyarrow as pa

    from strandline._strandline import NativeScan


class PartitionRun(NamedTuple):
    """Consecutive rows of one partition."""

    partition: int
    start_row: int
    # Exclusive.
    end_row: int


def runs(partitions: pa.ChunkedArray) -> Iterator[PartitionRun]:
    """Yield each run in a sorted partition column."""
    encoded = pc.run_end_encode(partitions.combine_chunks())
    start = 0
    for partition, end in zip(encoded.values.to_pylist(), encoded.run_ends.to_pylist(), strict=True):
        yield PartitionRun(partition, start, end)
        start = end


def selected(records: NativeScan, partitions: pa.ChunkedArray, offsets: pa.ChunkedArray) -> NativeScan:
    """Return a scan of only the given records, which must be sorted by partition and offset."""
    numbers = offsets.combine_chunks()
    offset_bytes = {}
    ranges = []
    for partition, start, end in runs(partitions):
        part = numbers[start:end]
        offset_bytes[partition] = part.buffers()[1].slice(8 * part.offset, 8 * len(part)).to_pybytes()
        ranges.append((partition, part[0].as_py(), part[-1].as_py() + 1))
    return records.within(ranges).keeping(offset_bytes)
