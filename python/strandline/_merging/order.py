"""Puts the rows of several partitions in event time order. This is a state machine without I/O.

Times are nanoseconds since the Unix epoch. A partition's *clock* is its highest time so far. The *watermark* is the
lowest clock of the active partitions minus `lateness`, and never moves back. Rows before the watermark are released,
ordered by time, stream, partition and offset. A row is late if it is before the watermark, or more than `lateness`
behind its own partition's clock.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, field
from itertools import groupby
from typing import TYPE_CHECKING, Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import count_before, integer, integers
from strandline._base.event_time import advance_clock, is_behind

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

NEVER = -(2**63)
ENDLESS = 2**63 - 1
# The maximum number of rows in a released batch.
_BATCH_ROWS = 65_536


class PartitionId(NamedTuple):
    """A partition of the stream at position `stream` in the merge's arguments."""

    stream: int
    partition: int


class TimedRows(NamedTuple):
    """Rows of one partition in offset order, with the offset and the event time of each."""

    rows: pa.RecordBatch
    offsets: pa.Array
    times: pa.Array

    def filter(self, mask: Any) -> TimedRows:
        """Return the rows that a mask selects."""
        if not mask.false_count:
            return self
        return TimedRows(self.rows.filter(mask), self.offsets.filter(mask), self.times.filter(mask))


class _Chunk(NamedTuple):
    timed: TimedRows
    lowest_time: int
    nbytes: int


@dataclass
class _Partition:
    clock: int = NEVER
    # The offset that follows the last row added.
    next_offset: int = 0
    held: list[_Chunk] = field(default_factory=list)
    held_bytes: int = 0

    def hold(self, timed: TimedRows) -> None:
        if len(timed.times):
            chunk = _Chunk(timed, pc.min(timed.times).as_py(), timed.rows.nbytes)
            self.held.append(chunk)
            self.held_bytes += chunk.nbytes

    def take_before(self, watermark: int) -> list[TimedRows]:
        chunks = self.held
        self.held = []
        taken = []
        for chunk in chunks:
            if chunk.lowest_time >= watermark:
                self.held.append(chunk)
                continue

            self.held_bytes -= chunk.nbytes
            is_ready = pc.less(chunk.timed.times, integer(watermark))
            taken.append(chunk.timed.filter(is_ready))
            if is_ready.false_count:
                self.hold(chunk.timed.filter(pc.invert(is_ready)))
        return taken


class _Piece(NamedTuple):
    partition_id: PartitionId
    timed: TimedRows


class Release:
    """Rows that the watermark has passed."""

    def __init__(self, pieces: list[_Piece]) -> None:
        """Sort rows that are given in stream, partition and offset order."""
        self._pieces = pieces
        times = pa.concat_arrays([piece.timed.times for piece in pieces])
        # The sort is stable, so ties keep the order of `pieces`.
        self._order = pc.array_sort_indices(times).cast(pa.int64())
        self._times = times.take(self._order)
        # The number of rows, from the start, that the caller has handed out.
        self.yielded_count = 0

    def batches(self, *, splits_times: bool) -> Iterator[tuple[int, pa.RecordBatch, int]]:
        """Yield each run of consecutive rows from one stream: the stream, the rows, and the first row's time.

        With `splits_times`, all rows of a run have the same time.
        """
        streams, sources, source_numbers = self._sources()
        next_rows = [0] * len(sources)

        for first in range(0, len(self._times), _BATCH_ROWS):
            numbers = source_numbers[first : first + _BATCH_ROWS]
            times = self._times[first : first + _BATCH_ROWS]
            is_boundary = pc.not_equal(numbers[1:], numbers[:-1])
            if splits_times:
                is_boundary = pc.or_(is_boundary, pc.not_equal(times[1:], times[:-1]))
            inner_starts = pc.add(pc.indices_nonzero(is_boundary).cast(pa.int64()), integer(1))
            starts = pa.concat_arrays([integers([0]), inner_starts])
            lengths = pc.subtract(pa.concat_arrays([inner_starts, integers([len(times)])]), starts)

            runs = (_as_ints(column) for column in (numbers.take(starts), lengths, times.take(starts)))
            for number, length, time in zip(*runs, strict=True):
                rows = sources[number].slice(next_rows[number], length)
                next_rows[number] += length
                yield streams[number], rows, time

    def _sources(self) -> tuple[list[int], list[pa.RecordBatch], pa.Array]:
        """Combine the pieces that share a stream and a schema into *sources*, each in time order.

        Return each source's stream, each source's rows, and the source of each released row.
        """
        streams = []
        tables = []
        for (stream, _), pieces in groupby(self._pieces, lambda piece: (piece[0].stream, piece.timed.rows.schema)):
            streams.append(stream)
            tables.append(pa.Table.from_batches([piece.timed.rows for piece in pieces]))
        repeated = [pa.repeat(integer(number), table.num_rows) for number, table in enumerate(tables)]
        source_numbers = pa.concat_arrays(repeated).take(self._order)

        sources = []
        rows_by_source = self._order.take(pc.array_sort_indices(source_numbers))
        first = 0
        for table in tables:
            rows = pc.subtract(rows_by_source[first : first + table.num_rows], integer(first))
            sources += table.take(rows).combine_chunks().to_batches()
            first += table.num_rows
        return streams, sources, source_numbers

    def first_unyielded(self) -> Iterator[tuple[PartitionId, int]]:
        """Yield the lowest offset in each piece that has not been handed out."""
        remaining = self._order[self.yielded_count :].sort()
        end = 0
        for partition_id, timed in self._pieces:
            start = end
            end += len(timed.offsets)
            if count := count_before(remaining, end):
                yield partition_id, timed.offsets[remaining[0].as_py() - start].as_py()
                remaining = remaining[count:]


def _as_ints(values: pa.Array) -> memoryview:
    """Return a view of an int64 array without nulls, which is faster to iterate over than `to_pylist`."""
    return memoryview(values.buffers()[1].slice(8 * values.offset, 8 * len(values))).cast("q")


class EventTimeOrder:
    """Buffers rows until no earlier row can arrive."""

    def __init__(self, lateness: int | None) -> None:
        """Start without rows. Without `lateness`, no row is late, and none is released while a partition is active."""
        self._lateness = lateness
        self._partitions: defaultdict[PartitionId, _Partition] = defaultdict(_Partition)
        self._watermark = NEVER
        self._release: Release | None = None

    def clock(self, partition_id: PartitionId) -> int:
        """Return the highest time in a partition."""
        return self._partitions[partition_id].clock

    def held_bytes(self, partition_id: PartitionId | None = None) -> int:
        """Return the size of the buffered rows of a partition, or of all partitions."""
        if partition_id is None:
            return sum(partition.held_bytes for partition in self._partitions.values())
        return self._partitions[partition_id].held_bytes

    def add(self, partition_id: PartitionId, timed: TimedRows) -> pa.Array:
        """Buffer a partition's next rows, and return the offsets of those that are late."""
        partition = self._partitions[partition_id]
        # After a rebalance, a group member rereads the rows that it has not committed.
        timed = timed.filter(pc.greater_equal(timed.offsets, integer(partition.next_offset)))
        if not len(timed.offsets):
            return timed.offsets

        clocks, partition.clock = advance_clock(partition.clock, timed.times)
        is_late = pc.less(timed.times, integer(self._watermark))
        if self._lateness is not None:
            is_late = pc.or_(is_late, is_behind(timed.times, clocks, self._lateness))

        partition.hold(timed.filter(pc.invert(is_late)))
        partition.next_offset = timed.offsets[-1].as_py() + 1
        return timed.offsets.filter(is_late)

    def release(self, active: Collection[PartitionId], silence: int | None) -> Release | None:
        """Advance the watermark, and return the rows that it has passed.

        `active` partitions are neither idle nor at their end. If there are none, time advances by `silence`, the
        wall-clock time since the last row. `silence` is `None` if no further row can arrive.
        """
        if active or silence is not None:
            self._watermark = max(self._watermark, self._watermark_for(active, silence or 0))
        else:
            self._watermark = ENDLESS

        pieces = []
        for partition_id, partition in sorted(self._partitions.items()):
            pieces += [_Piece(partition_id, timed) for timed in partition.take_before(self._watermark)]
        self._release = Release(pieces) if pieces else None
        return self._release

    def _watermark_for(self, active: Collection[PartitionId], silence: int) -> int:
        if self._lateness is None:
            return NEVER
        if active:
            return min(map(self.clock, active)) - self._lateness

        # Advance only far enough to release the buffered rows, because newer rows may still arrive.
        highest = max((partition.clock for partition in self._partitions.values()), default=NEVER)
        return highest + min(1, silence - self._lateness)

    def first_unyielded(self) -> dict[PartitionId, int]:
        """Return the lowest offset that has been added but not yielded, for each partition that has one."""
        offsets = {}
        for partition_id, partition in self._partitions.items():
            if partition.held:
                offsets[partition_id] = partition.held[0].timed.offsets[0].as_py()
        for partition_id, offset in self._release.first_unyielded() if self._release else ():
            offsets[partition_id] = min(offset, offsets.get(partition_id, offset))
        return offsets
