"""Merges the input partitions of an unwindowed pipeline in event time order. This module does no I/O.

A row's *rank* is the highest event time in its partition up to and including that row. Rows are passed to the query
ordered by rank, partition and offset. This preserves the order within each partition, and makes the order of a backfill
independent of the micro-batch size. A buffered row is *ready* once it precedes every unread row.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import count_before, integer
from strandline._input.batch import INTERNAL_PREFIX, OFFSET, visible
from strandline.pipeline._fields import concat
from strandline.pipeline._partition_buffer import ENDLESS, NEVER, plausible_times

if TYPE_CHECKING:
    from collections.abc import Collection

    from strandline.pipeline._partition_buffer import PartitionId

RANK = INTERNAL_PREFIX + "rank"


def ranked(rows: pa.Table, before: int = NEVER) -> pa.Table:
    """Add the `RANK` column to rows from one partition. `before` is the rank of the preceding row."""
    times = plausible_times(rows).fill_null(integer(NEVER))
    return rows.append_column(RANK, pc.cumulative_max(times, start=integer(before)))


def merged(tables: list[pa.Table], names: Collection[str] | None) -> pa.Table:
    """Merge ranked tables, which are given in partition and offset order.

    Only the columns in `names` are copied, unless `names` is `None` or matches no column.
    """
    rows = concat(tables)
    columns = visible(rows).column_names
    wanted = rows.select([column for column in columns if names is None or column.lower() in names] or columns)
    if names is None:
        wanted = wanted.append_column(RANK, rows[RANK])
    return wanted if len(tables) == 1 else wanted.take(pc.array_sort_indices(rows[RANK].combine_chunks()))


class PartitionRows(NamedTuple):
    """The new rows of one partition, and the offset that follows them."""

    rows: pa.Table | None
    next_offset: int


@dataclass
class _MergeBuffer:
    """Rows read from one partition that must wait for earlier rows from other partitions."""

    # The next offset to read.
    end: int
    # The rank of the last row that was read.
    rank: int
    rows: pa.Table | None = None


@dataclass(frozen=True)
class ReadyRows:
    """The first buffered rows of some partitions, which can be released together."""

    # The non-empty tables, ordered by partition number.
    tables: dict[PartitionId, pa.Table]
    # No later row has a lower rank.
    horizon: int

    @property
    def count(self) -> int:
        """The number of rows."""
        return sum(table.num_rows for table in self.tables.values())

    @property
    def nbytes(self) -> int:
        """The size of the rows."""
        return sum(table.nbytes for table in self.tables.values())

    def count_of(self, key: PartitionId) -> int:
        """Return the number of a partition's rows."""
        return int(self.tables[key].num_rows) if key in self.tables else 0

    def within(self, max_rows: int, max_bytes: int) -> ReadyRows:
        """Return the first rows in merge order that fit both limits, and at least one."""
        ready = self._first_rows(max_rows)
        while ready.count > 1 and (size := ready.nbytes) > max_bytes:
            ready = ready._first_rows(max(1, ready.count * max_bytes // size))
        return ready

    def _first_rows(self, count: int) -> ReadyRows:
        if self.count <= count:
            return self
        ranks = pa.concat_arrays([chunk for table in self.tables.values() for chunk in table[RANK][:count].chunks])
        last_rank = ranks[pc.partition_nth_indices(ranks, pivot=count - 1)[count - 1].as_py()].as_py()

        # The rows of the last rank fill the remaining places, in partition order.
        lower_counts = {key: count_before(table[RANK], last_rank) for key, table in self.tables.items()}
        places = count - sum(lower_counts.values())
        tables = {}
        for key, table in self.tables.items():
            tied = min(places, count_before(table[RANK], last_rank + 1) - lower_counts[key])
            places -= tied
            if taken := lower_counts[key] + tied:
                tables[key] = table[:taken]
        return ReadyRows(tables, last_rank)


class Merge:
    """Buffers read-ahead rows until they can be released in order.

    The buffered rows are not checkpointed: a restart rereads them.
    """

    def __init__(self, state: dict[str, dict[str, int]]) -> None:
        """Restore the ranks from an earlier result of `state()`."""
        self._buffers: dict[PartitionId, _MergeBuffer] = {}
        # The rank of the last row released from each partition.
        self._ranks = {
            (name, int(partition)): rank for name, ranks in state.items() for partition, rank in ranks.items()
        }
        # The rank up to which the last micro-batch released rows.
        self.horizon = NEVER

    def state(self) -> dict[str, dict[str, int]]:
        """Return the data to save in the checkpoint."""
        ranks: dict[str, dict[str, int]] = {}
        for (name, partition), rank in self._ranks.items():
            ranks.setdefault(name, {})[str(partition)] = rank
        return ranks

    def position(self, key: PartitionId, released: int) -> int:
        """Return the next offset to read in a partition, or `released` if nothing has been read from it yet."""
        return self._buffers[key].end if key in self._buffers else released

    def waiting(self) -> list[PartitionId]:
        """Return the partitions whose next row is beyond the horizon."""
        return [key for key, buffer in self._buffers.items() if buffer.rows is not None]

    def add(self, key: PartitionId, rows: pa.Table | None, end: int) -> None:
        """Buffer rows from one partition. `end` is the next offset to read."""
        buffer = self._buffers.setdefault(key, _MergeBuffer(end, self._ranks.get(key, NEVER)))
        buffer.end = end
        if rows is not None and rows.num_rows:
            rows = ranked(rows, buffer.rank)
            buffer.rank = rows[RANK][-1].as_py()
            buffer.rows = rows if buffer.rows is None else concat([buffer.rows, rows])

    @property
    def held_bytes(self) -> int:
        """The size of the buffered rows."""
        return sum(buffer.rows.nbytes for buffer in self._buffers.values() if buffer.rows is not None)

    def rows_after(self, key: PartitionId, ready: ReadyRows) -> pa.Table | None:
        """Return a partition's buffered rows that follow its `ready` rows, or `None` if there are none."""
        rows = self._buffers[key].rows if key in self._buffers else None
        ready_count = ready.count_of(key)
        return None if rows is None or rows.num_rows == ready_count else rows[ready_count:]

    def ready(self, unfinished: Collection[PartitionId]) -> ReadyRows:
        """Return the rows that precede every unread row of the `unfinished` partitions."""
        ranks = self._ranks | {key: buffer.rank for key, buffer in self._buffers.items()}
        horizon, partition = min(((ranks.get(key, NEVER), key[1]) for key in unfinished), default=(ENDLESS, 0))
        tables = {}
        for key in sorted(self._buffers, key=lambda key: key[1]):
            rows = self._buffers[key].rows
            if rows is not None and (count := count_before(rows[RANK], horizon + (key[1] <= partition))):
                tables[key] = rows[:count]
        return ReadyRows(tables, horizon)

    def release(self, ready: ReadyRows) -> dict[PartitionId, PartitionRows]:
        """Remove the ready rows from the buffers, and return them."""
        self.horizon = ready.horizon
        released = {}
        for key, buffer in self._buffers.items():
            if (rows := buffer.rows) is None:
                released[key] = PartitionRows(None, buffer.end)
            elif count := ready.count_of(key):
                buffer.rows = rows[count:] if count < rows.num_rows else None
                self._ranks[key] = rows[RANK][count - 1].as_py()
                next_offset = buffer.end if buffer.rows is None else rows[OFFSET][count].as_py()
                released[key] = PartitionRows(rows[:count], next_offset)
        return released
