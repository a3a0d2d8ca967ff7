"""Merges the partitions of a pipeline without a window by time. It has no I/O.

A row's *rank* is the greatest time of its partition up to this row. Rows go into calls in the order of rank, partition
and offset. So each partition keeps its order, and the order of a backfill does not depend on the size of its steps.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import integer
from strandline.pipeline._fields import concat
from strandline.pipeline._partition_buffer import ENDLESS, NEVER, OFFSET, OWN, count_before, plausible, visible

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

    from strandline.pipeline._partition_buffer import Key

RANK = OWN + "rank"


def ranked(rows: pa.Table, before: int = NEVER) -> pa.Table:
    """Add the rank to rows of one partition. `before` is the rank of the row before them."""
    times = plausible(rows).fill_null(integer(NEVER))
    return rows.append_column(RANK, pc.cumulative_max(times, start=integer(before)))


def merged(tables: list[pa.Table], names: Collection[str] | None) -> pa.Table:
    """Merge ranked rows, which are given in the order of partition and offset. Only the columns `names` are copied."""
    rows = concat(tables)
    columns = visible(rows).column_names
    wanted = rows.select([column for column in columns if names is None or column.lower() in names] or columns)
    if names is None:
        wanted = wanted.append_column(RANK, rows[RANK])
    return wanted if len(tables) == 1 else wanted.take(pc.array_sort_indices(rows[RANK].combine_chunks()))


@dataclass
class _Ahead:
    """The rows of a lane that were read, and must wait for earlier rows of other lanes."""

    # The offset after them.
    end: int
    # The rank of the last row that was read.
    rank: int
    rows: pa.Table | None = None


class Merge:
    """The rows that were read ahead. They are no part of the state, so a restart reads them again."""

    def __init__(self, state: dict[str, dict[str, int]]) -> None:
        """Create it, with the ranks that `state()` has returned."""
        self._lanes: dict[Key, _Ahead] = {}
        # The rank of the last released row of each lane.
        self._ranks = {
            (name, int(partition)): rank for name, ranks in state.items() for partition, rank in ranks.items()
        }
        # The rank up to which the last step has released rows.
        self.horizon = NEVER

    def state(self) -> dict[str, dict[str, int]]:
        """Return the state as plain values."""
        ranks: dict[str, dict[str, int]] = {}
        for (name, partition), rank in self._ranks.items():
            ranks.setdefault(name, {})[str(partition)] = rank
        return ranks

    def position(self, key: Key, released: int) -> int:
        """Return the next offset to read of a lane whose rows before `released` have gone into calls."""
        return self._lanes[key].end if key in self._lanes else released

    def waiting(self) -> list[Key]:
        """Return the lanes whose next row is after the horizon."""
        return [key for key, lane in self._lanes.items() if lane.rows is not None]

    def add(self, key: Key, rows: pa.Table | None, end: int) -> None:
        """Take a lane's rows before the offset `end`."""
        lane = self._lanes.setdefault(key, _Ahead(end, self._ranks.get(key, NEVER)))
        lane.end = end
        if rows is not None and rows.num_rows:
            rows = ranked(rows, lane.rank)
            lane.rank, lane.rows = rows[RANK][-1].as_py(), rows if lane.rows is None else concat([lane.rows, rows])

    def release(self, unfinished: Collection[Key]) -> Iterator[tuple[Key, pa.Table | None, int]]:
        """Yield each lane's rows that precede all unread rows of the lanes `unfinished`, and the offset after them."""
        ranks = self._ranks | {key: lane.rank for key, lane in self._lanes.items()}
        self.horizon, partition = min(((ranks.get(key, NEVER), key[1]) for key in unfinished), default=(ENDLESS, 0))
        for key, lane in self._lanes.items():
            if (rows := lane.rows) is None:
                yield key, None, lane.end
            elif count := count_before(rows[RANK], self.horizon + (key[1] <= partition)):
                lane.rows = rows[count:] if count < rows.num_rows else None
                self._ranks[key] = rows[RANK][count - 1].as_py()
                yield key, rows[:count], lane.end if lane.rows is None else rows[OFFSET][count].as_py()
