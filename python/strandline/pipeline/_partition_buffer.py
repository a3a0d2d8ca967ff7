"""Tracks one input partition's event-time clock, buffers its rows, and detects late rows. This module does no I/O.

Times are epoch milliseconds. A partition's *clock* is the highest event time seen so far, or the watermark of the
upstream pipeline that writes the partition. Its *frontier* is the start of the window that contains `clock - lateness`.
A row before the frontier is late. Without a lateness limit, this module reports no row as late.

The checkpoint stores only offsets and clocks. A restart rereads the rows starting at `reread_offset`, and rejects the
same rows as before. If `lateness` has changed since, `earlier_limits` holds the values that applied to those rows.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import pairwise
from typing import TYPE_CHECKING, Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import FALSE, count_before, integer, integers, null, text
from strandline._base.event_time import advance_clock, is_behind
from strandline._input.batch import INTERNAL_PREFIX, OFFSET, PROBLEM
from strandline.pipeline._grid import DAY

if TYPE_CHECKING:
    from strandline.pipeline._grid import Grid

# Identifies an input partition: the input's name and the partition number.
PartitionId = tuple[str, int]
# A row's record timestamp and event time, in milliseconds.
STAMP = INTERNAL_PREFIX + "stamp"
TIME = INTERNAL_PREFIX + "time"
# The partition's clock just before the row, and the reason why the row was rejected.
CLOCK = INTERNAL_PREFIX + "clock"
REASON = INTERNAL_PREFIX + "reason"
# The encoded key of a table, state or session row.
KEY = INTERNAL_PREFIX + "key"
# The bounds of a row's session, and a full-precision copy of the time column for sorting.
START = INTERNAL_PREFIX + "start"
END = INTERNAL_PREFIX + "end"
EXACT = INTERNAL_PREFIX + "exact"
# The prefix for the original strings of a parsed time column. Only rejected rows keep these columns.
TEXT = INTERNAL_PREFIX + "text of "
# The clock of a partition without rows, and an upper bound for offsets and times. Both leave room for arithmetic in
# int64.
NEVER = -(2**62)
ENDLESS = 2**62
# How far a row's event time may be ahead of its record timestamp, in milliseconds.
MAX_AHEAD_MS = 5 * 60_000
LATE = "late"
AFTER_MOVE = "late after an idle move"
AFTER_WATERMARK = "late after a watermark"
NO_TIME = "no time"
TOO_EARLY = "more than 5 minutes ahead of the record's timestamp"
_NULL = null(pa.int64())


class ClockMove(NamedTuple):
    """A partition's clock advance, which applies to all rows starting at `offset`. Checkpointed as a JSON array."""

    offset: int
    clock: int


class EarlierLimit(NamedTuple):
    """The lateness limit with which the rows before the offset `end` were checked. Checkpointed as a JSON array."""

    end: int
    lateness: int | None


class OffsetSpan(NamedTuple):
    """A half-open range of offsets. Checkpointed as a JSON array."""

    start: int
    end: int


_NO_OFFSETS = OffsetSpan(0, 0)


class PublishedWatermarks(NamedTuple):
    """The watermarks that upstream pipelines have published for one partition."""

    # The offset range of the records that the upstream pipelines wrote.
    first: int
    end: int
    moves: list[ClockMove]


class CheckedRows(NamedTuple):
    """The result of checking one partition's rows for lateness."""

    # Null for accepted rows.
    rejection_reasons: Any
    # The partition's clock just before each row.
    clocks_before: Any


def floor(times: Any, grid: Grid) -> Any:
    """Round an array of times down to the starts of their windows."""
    size = integer(grid.size if grid.is_fixed else DAY)
    starts = pc.multiply(pc.divide(times, size), size)
    if pc.any(is_negative := pc.greater(starts, times)).as_py():
        starts = pc.if_else(is_negative, pc.subtract(starts, size), starts)
    if grid.is_fixed:
        return starts

    # At most two windows start within one UTC day, so each time falls in one of three candidate windows.
    days = pc.unique(starts).drop_null()
    index = pc.index_in(starts, days)
    bounds = [grid.floor(day) for day in days.to_pylist()]
    starts = integers(bounds).take(index)

    for _ in range(2):
        bounds = [grid.end(bound) for bound in bounds]
        later = integers(bounds).take(index)
        starts = pc.if_else(pc.greater_equal(times, later), later, starts)
    return starts


def between(rows: pa.Table, start: int, end: int = ENDLESS) -> pa.Table:
    """Return the rows with `start <= TIME < end`. This is zero-copy if all or none of the rows match."""
    bounds = pc.min_max(rows[TIME]).as_py()
    if bounds["min"] is None or bounds["min"] >= end or bounds["max"] < start:
        return rows.slice(0, 0)
    if start <= bounds["min"] and bounds["max"] < end:
        return rows
    return rows.filter(is_within(rows[TIME], start, end))


def view_between(rows: pa.Table, start: int, end: int) -> pa.Table:
    """Like `between`, but slice rows that are in time order. The result may keep the other rows in memory."""
    times = rows[TIME]
    if times.null_count or not is_sorted(times):
        return between(rows, start, end)
    return rows[count_before(times, start) : count_before(times, end)]


def is_sorted(values: Any) -> bool:
    """Return whether a column is in ascending order, ignoring comparisons with nulls."""
    return bool(pc.all(pc.less_equal(values[:-1], values[1:])).as_py())


def is_within(numbers: Any, start: int, end: int) -> Any:
    """Return a mask for `start <= numbers < end`."""
    return pc.and_(pc.greater_equal(numbers, integer(start)), pc.less(numbers, integer(end)))


def plausible_times(rows: pa.Table) -> Any:
    """Return the rows' event times, with null for rows that are undecodable or too far in the future."""
    is_too_early = pc.greater(rows[TIME], pc.add(rows[STAMP], integer(MAX_AHEAD_MS)))
    is_implausible = pc.or_kleene(is_too_early, rows[PROBLEM].is_valid())
    if not pc.any(is_implausible).as_py():
        return rows[TIME]
    return pc.if_else(is_implausible.fill_null(FALSE), _NULL, rows[TIME])


def _rejected(reasons: Any, mask: Any, reason: Any) -> Any:
    """Return `reasons` with `reason` for the rows in `mask` that have none yet."""
    if not pc.any(mask).as_py():
        return reasons
    return pc.coalesce(reasons, pc.if_else(mask, reason, null(pa.string())))


@dataclass
class PartitionBuffer:
    """The read position, event-time clock and buffered rows of one input partition."""

    next_offset: int
    # The highest event time seen, excluding the rows in `watermark_span`.
    clock: int = NEVER
    # Clock advances from idle detection and upstream watermarks.
    moves: list[ClockMove] = field(default_factory=list)
    # The offset range of the rows that use upstream watermarks as their clock.
    watermark_span: OffsetSpan = _NO_OFFSETS
    last_row_offset: int = -1
    # The accepted rows that a future call needs, in offset order.
    held: list[pa.Table] = field(default_factory=list)
    # Rows before this offset were already checked for lateness before the restart.
    checked_offset: int = 0
    # The limits that applied before `lateness` changed, in offset order.
    earlier_limits: list[EarlierLimit] = field(default_factory=list)
    # The checkpointed state, kept until recovery has reread all rows before `checked_offset`.
    recovery_state: dict[str, Any] | None = None
    # The number and size of the rows read since this partition was last the slowest.
    rows_ahead: int = 0
    bytes_ahead: int = 0

    @property
    def effective_clock(self) -> int:
        """The effective clock, including advances from idle detection and upstream watermarks."""
        return max([self.clock, *(clock for offset, clock in self.moves[-1:] if offset <= self.next_offset)])

    @property
    def has_new_rows(self) -> bool:
        """Whether this run has read any row that no earlier run read."""
        return self.last_row_offset >= self.checked_offset

    @property
    def reread_offset(self) -> int:
        """The offset at which a restart starts rereading."""
        return int(self.held[0][OFFSET][0].as_py()) if self.held else self.next_offset

    def is_ahead_by(self, row_count: int, byte_count: int) -> bool:
        """Return whether either amount has been read since this partition was last the slowest."""
        return self.rows_ahead >= row_count or self.bytes_ahead >= byte_count

    def limit_lead_to_held_rows(self) -> None:
        """Stop counting rows as ahead once their windows have closed.

        With short windows, only one partition is the slowest at a time, so each read would otherwise cover only one.
        """
        self.rows_ahead = min(self.rows_ahead, sum(table.num_rows for table in self.held))
        if self.bytes_ahead:
            self.bytes_ahead = min(self.bytes_ahead, sum(table.nbytes for table in self.held))

    def state(self, closed: int) -> dict[str, Any]:
        """Return the data to save in the checkpoint. Buffered rows before the time `closed` are only margin rows."""
        if self.recovery_state is not None:
            return self.recovery_state

        oldest = self.reread_offset
        earlier_moves = [move for move in self.moves if move.offset <= oldest]
        later_moves = [move for move in self.moves if move.offset > oldest]
        self.moves = earlier_moves[-1:] + later_moves
        self.earlier_limits = [limit for limit in self.earlier_limits if limit.end > oldest]

        waiting = (between(table.select([TIME, OFFSET]), closed)[OFFSET] for table in self.held)
        return {
            "next": self.next_offset,
            "oldest": oldest,
            "clock": self.held[0][CLOCK][0].as_py() if self.held else self.clock,
            "moves": self.moves,
            "held": sum(table.num_rows for table in self.held),
            "open": next((offsets[0].as_py() for offsets in waiting if len(offsets)), self.next_offset),
            "newest": self.clock,
            "span": self.watermark_span,
            "last": self.last_row_offset,
            "limits": self.earlier_limits,
        }

    @classmethod
    def restored(cls, state: dict[str, Any]) -> PartitionBuffer:
        """Restore a buffer from a checkpoint, positioned at the oldest row that must be reread."""
        moves = [ClockMove(offset, clock) for offset, clock in state["moves"]]
        span = OffsetSpan(*state.get("span", _NO_OFFSETS))
        last = state.get("last", -1)
        return cls(
            state["oldest"],
            state["clock"],
            moves,
            span,
            last,
            checked_offset=state["next"],
            earlier_limits=[EarlierLimit(end, lateness) for end, lateness in state.get("limits", [])],
            recovery_state=state,
        )

    def skip_margin(self, first: int) -> bool:
        """Skip ahead to the offset `first` if that loses only margin rows. Return whether the skip was possible."""
        if self.recovery_state is None or first > self.recovery_state.get("open", self.recovery_state["oldest"]):
            return False
        self.next_offset = first
        self.recovery_state = {**self.recovery_state, "oldest": first, "held": None}
        return True

    def finish_recovery(self) -> None:
        """Finish recovery. Restore the checkpointed clock if the rows that advanced it have been deleted."""
        if self.recovery_state is not None and (newest := self.recovery_state.get("newest", NEVER)) > self.clock:
            self.move(max(newest, self.effective_clock))
            self.clock = newest
        self.recovery_state = None

    def move(self, clock: int) -> None:
        """Set the clock for all rows starting at the next offset."""
        self.moves = [
            *(move for move in self.moves if move.offset < self.next_offset),
            ClockMove(self.next_offset, clock),
        ]

    def extend_watermark_span(self, published: PublishedWatermarks | None, last: int) -> None:
        """Extend `watermark_span` over the new rows, up to the offset `last`, that an upstream pipeline wrote."""
        start, end = self.watermark_span
        # Only one span is checkpointed, so a new span can start only once no buffered row is in the old one.
        if end != ENDLESS and end <= self.reread_offset and published is not None and self.next_offset < published.end:
            start = max(self.next_offset, published.first)
            end = ENDLESS
        if end == ENDLESS and (published is None or last >= published.end):
            end = max(self.next_offset, 0 if published is None else published.end)
        self.watermark_span = OffsetSpan(start, end)

    def times_outside_span(self, rows: pa.Table, times: Any) -> Any:
        """Return `times` with null for the rows in `watermark_span`, which must not advance `clock`."""
        if self.watermark_span.end <= rows[OFFSET][0].as_py():
            return times
        return pc.if_else(self._is_in_span(rows), _NULL, times)

    def _is_in_span(self, rows: pa.Table) -> Any:
        return is_within(rows[OFFSET].combine_chunks(), *self.watermark_span)

    def check(self, rows: pa.Table, grid: Grid, lateness: int | None, marks: list[ClockMove]) -> CheckedRows:
        """Advance the clock, and find the rows to reject.

        `rows` must be a single chunk. `marks` are the new upstream watermarks, in ascending order.
        """
        parts = []
        for limit in self.earlier_limits:
            if count := count_before(rows[OFFSET], limit.end):
                parts.append(self._check_with_limit(rows[:count], grid, limit.lateness, []))
                rows = rows[count:]
        if rows.num_rows:
            parts.append(self._check_with_limit(rows, grid, lateness, marks))

        if len(parts) == 1:
            return parts[0]
        reasons = pa.concat_arrays([part.rejection_reasons for part in parts])
        return CheckedRows(reasons, pa.concat_arrays([part.clocks_before for part in parts]))

    def _check_with_limit(
        self, rows: pa.Table, grid: Grid, lateness: int | None, marks: list[ClockMove]
    ) -> CheckedRows:
        times = rows[TIME].chunk(0)
        is_too_early = pc.greater(times, pc.add(rows[STAMP].chunk(0), integer(MAX_AHEAD_MS)))
        unusable = _rejected(rows[PROBLEM].chunk(0), times.is_null(), text(NO_TIME))
        reasons = _rejected(unusable, is_too_early, text(TOO_EARLY))

        valid_times = times if reasons.null_count == len(times) else pc.if_else(reasons.is_null(), times, _NULL)
        clocks_before, self.clock = advance_clock(self.clock, self.times_outside_span(rows, valid_times))

        if lateness is None:
            # A row from the future is counted too. It has not advanced the clock, so it closes no window.
            self.moves = self.moves + marks[-1:]
            return CheckedRows(unusable, clocks_before)

        # Skip the exact check in the common case that no row is out of order by more than `lateness`.
        if pc.any(is_behind(times, clocks_before, lateness)).as_py():
            earliest = pc.subtract(clocks_before, integer(lateness))
            reasons = _rejected(reasons, pc.less(times, floor(earliest, grid)), text(LATE))

        if self.moves or marks:
            is_late = self._check_moves(rows, grid, lateness, marks)
            reason = pc.if_else(self._is_in_span(rows), text(AFTER_WATERMARK), text(AFTER_MOVE))
            reasons = _rejected(reasons, is_late, reason)
        return CheckedRows(reasons, clocks_before)

    def _check_moves(self, rows: pa.Table, grid: Grid, lateness: int, marks: list[ClockMove]) -> Any:
        """Return a mask of the rows that are late after a clock move or a watermark, and add the `marks` to `moves`."""
        moves = self.moves + marks
        cuts = [0, *(count_before(rows[OFFSET].chunk(0), offset) for offset, _ in moves), rows.num_rows]
        frontiers = [NEVER, *(grid.floor(clock - lateness) for _, clock in moves)]
        lengths = [end - start for start, end in pairwise(cuts)]
        runs = [pa.repeat(frontier, length) for frontier, length in zip(integers(frontiers), lengths, strict=True)]
        row_frontiers = pa.concat_arrays(runs)
        is_late = pc.less(rows[TIME].chunk(0), row_frontiers)

        # A backfill has thousands of watermarks, so keep only the last one and those that made a row late.
        needed = {*pc.unique(row_frontiers.filter(is_late)).to_pylist(), frontiers[-1]}
        self.moves = self.moves + [move for move in marks if grid.floor(move.clock - lateness) in needed]
        return is_late
