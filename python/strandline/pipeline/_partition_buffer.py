"""One partition of one input: its clock, the rows that it holds, and which of its rows are late. It has no I/O.

Times are milliseconds since 1970. A lane's *clock* is the greatest time of its rows so far, or the watermark of the
pipeline that has written them. Its *frontier* is the start of the window of `clock - lateness`. A row before the
frontier is late.

The state is offsets and clocks. A restart adds the rows from `oldest` on again, and rejects the same ones.
"""

from __future__ import annotations

from bisect import bisect_left
from dataclasses import dataclass, field
from itertools import pairwise
from typing import TYPE_CHECKING, Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import FALSE, integer, integers, null, text
from strandline.pipeline._grid import DAY

if TYPE_CHECKING:
    from strandline.pipeline._grid import Grid

# An input's name and a partition.
Key = tuple[str, int]
# The prefix of the columns that only the pipeline uses. Fields may begin with underscores, so it is a control code.
OWN = "\x1f\x1f"
# The columns that the reader adds to each row. `ERROR` is the reason why a record cannot be decoded.
PARTITION, OFFSET, STAMP, TIME, ERROR = (OWN + name for name in ("partition", "offset", "timestamp", "time", "error"))
# The clock of the row's partition before the row, and why the row is rejected.
CLOCK, REASON = OWN + "clock", OWN + "reason"
# The identity of a row in a table, a state or a session, and whether its record has no value.
KEY, TOMBSTONE = OWN + "key", OWN + "tombstone"
# The bounds of a row's session, and a time column that the query may not get, with all its precision.
START, END, EXACT = OWN + "start", OWN + "end", OWN + "exact"
# The prefix of a time column as it was before it was parsed. Only rejected rows keep it.
TEXT = OWN + "text of "
# The clock of a partition without rows, and an offset that no log reaches. Sums with them do not overflow.
NEVER, ENDLESS = -(2**62), 2**62
# How far a row's time may be ahead of its record's timestamp.
AHEAD = 5 * 60_000
LATE, AFTER_MOVE, AFTER_WATERMARK = "late", "late after an idle move", "late after a watermark"
NO_TIME, TOO_EARLY = "no time", "more than 5 minutes ahead of the record's timestamp"
_NULL = null(pa.int64())


class Published(NamedTuple):
    """What the pipelines that write a partition have published about it."""

    # The offsets of their records.
    first: int
    end: int
    # Each watermark, with the offset from which it holds.
    moves: list[tuple[int, int]]


def visible(table: pa.Table) -> pa.Table:
    """Return a table without the columns that only the pipeline uses."""
    return table.select([name for name in table.column_names if not name.startswith(OWN)])


def floor(times: Any, grid: Grid) -> Any:
    """Round an array of times down to the starts of their windows."""
    size = integer(grid.size if grid.is_fixed else DAY)
    starts = pc.multiply(pc.divide(times, size), size)
    if pc.any(is_negative := pc.greater(starts, times)).as_py():
        starts = pc.if_else(is_negative, pc.subtract(starts, size), starts)
    if grid.is_fixed:
        return starts
    # At most two windows begin during a day of UTC, so each time is in one of three windows.
    days = pc.unique(starts).drop_null()
    index, bounds = pc.index_in(starts, days), [grid.floor(day) for day in days.to_pylist()]
    starts = integers(bounds).take(index)
    for _ in range(2):
        bounds = [grid.end(bound) for bound in bounds]
        later = integers(bounds).take(index)
        starts = pc.if_else(pc.greater_equal(times, later), later, starts)
    return starts


def between(rows: pa.Table, start: int, end: int = ENDLESS) -> pa.Table:
    """Return the rows whose times are from `start` to before `end`, without a copy if these are all or none."""
    bounds = pc.min_max(rows[TIME]).as_py()
    if bounds["min"] is None or bounds["min"] >= end or bounds["max"] < start:
        return rows.slice(0, 0)
    if start <= bounds["min"] and bounds["max"] < end:
        return rows
    return rows.filter(is_within(rows[TIME], start, end))


def is_within(numbers: Any, start: int, end: int) -> Any:
    """Return for each number whether it is from `start` to before `end`."""
    return pc.and_(pc.greater_equal(numbers, integer(start)), pc.less(numbers, integer(end)))


def count_before(column: Any, value: int) -> int:
    """Return how many numbers of an ascending column are less than a value."""
    return bisect_left(column, value, key=lambda cell: int(cell.as_py()))


def plausible(rows: pa.Table) -> Any:
    """Return the times of rows, with null for each that must not advance a clock."""
    is_wrong = pc.or_kleene(pc.greater(rows[TIME], pc.add(rows[STAMP], integer(AHEAD))), rows[ERROR].is_valid())
    return pc.if_else(is_wrong.fill_null(FALSE), _NULL, rows[TIME]) if pc.any(is_wrong).as_py() else rows[TIME]


@dataclass
class Lane:
    """One partition of one input."""

    next: int
    # The greatest time of its rows, without those in `span`.
    clock: int = NEVER
    # Each idle move and watermark: the offset before which it happened, and the clock that it set.
    moves: list[tuple[int, int]] = field(default_factory=list)
    # The offsets of the rows whose clock is a watermark.
    span: tuple[int, int] = (0, 0)
    # The offset of its last row.
    last: int = -1
    # The accepted rows that a later call needs, in the order of their offsets.
    held: list[pa.Table] = field(default_factory=list)
    # The rows before this offset were checked before a restart.
    checked: int = 0
    # Its state before the restart, until those rows are all read again.
    saved: dict[str, Any] | None = None
    # How many rows were read since it is ahead of the slowest lane.
    lead: int = 0

    @property
    def latest(self) -> int:
        """Its clock, with idle moves and watermarks."""
        return max([self.clock, *(clock for offset, clock in self.moves[-1:] if offset <= self.next)])

    @property
    def has_new_rows(self) -> bool:
        """Whether it has got rows that no earlier run has read."""
        return self.last >= self.checked

    @property
    def oldest(self) -> int:
        """The offset from which a restart reads."""
        return int(self.held[0][OFFSET][0].as_py()) if self.held else self.next

    def state(self, closed: int) -> dict[str, Any]:
        """Return what a restart needs. Held rows before the time `closed` are margins."""
        if self.saved is not None:
            return self.saved
        oldest = self.oldest
        self.moves = [move for move in self.moves if move[0] <= oldest][-1:] + [m for m in self.moves if m[0] > oldest]
        waiting = (between(table.select([TIME, OFFSET]), closed)[OFFSET] for table in self.held)
        return {
            "next": self.next,
            "oldest": oldest,
            "clock": self.held[0][CLOCK][0].as_py() if self.held else self.clock,
            "moves": self.moves,
            "held": sum(table.num_rows for table in self.held),
            "open": next((offsets[0].as_py() for offsets in waiting if len(offsets)), self.next),
            "newest": self.clock,
            "span": self.span,
            "last": self.last,
        }

    @classmethod
    def restored(cls, state: dict[str, Any]) -> Lane:
        """Return the lane at its oldest needed row."""
        moves, span = [(offset, clock) for offset, clock in state["moves"]], tuple(state.get("span", (0, 0)))
        last = state.get("last", -1)
        return cls(state["oldest"], state["clock"], moves, span, last, checked=state["next"], saved=state)

    def skip_margin(self, first: int) -> bool:
        """Continue at the offset `first`, if only rows of margins are before it. Return whether that is so."""
        if self.saved is None or first > self.saved.get("open", self.saved["oldest"]):
            return False
        self.next, self.saved = first, {**self.saved, "oldest": first, "held": None}
        return True

    def recovered(self) -> None:
        """End a restart. If rows are gone, the clock that they have made stays."""
        if self.saved is not None and (newest := self.saved.get("newest", NEVER)) > self.clock:
            self.move(max(newest, self.latest))
            self.clock = newest
        self.saved = None

    def move(self, clock: int) -> None:
        """Set the clock for the rows from the next offset on."""
        self.moves = [*(move for move in self.moves if move[0] < self.next), (self.next, clock)]

    def follow(self, published: Published | None, last: int) -> None:
        """Extend `span` to the new rows up to the offset `last`, as far as a pipeline has written them."""
        start, end = self.span
        # A restart needs the span of each held row, and only one span is saved.
        if end != ENDLESS and end <= self.oldest and published is not None and self.next < published.end:
            start, end = max(self.next, published.first), ENDLESS
        if end == ENDLESS and (published is None or last >= published.end):
            end = max(self.next, 0 if published is None else published.end)
        self.span = (start, end)

    def own(self, rows: pa.Table, times: Any) -> Any:
        """Return the times of rows, with null for those whose clock is a watermark."""
        if self.span[1] <= rows[OFFSET][0].as_py():
            return times
        return pc.if_else(self._is_in_span(rows), _NULL, times)

    def _is_in_span(self, rows: pa.Table) -> Any:
        return is_within(rows[OFFSET].combine_chunks(), *self.span)

    def check(self, rows: pa.Table, grid: Grid, lateness: int, marks: list[tuple[int, int]]) -> tuple[Any, Any]:
        """Advance the clock. Return why each row is rejected, and the clock before it.

        The rows are in one chunk. `marks` are new watermarks, in ascending order.
        """

        def reject(condition: Any, reason: Any) -> Any:
            if not pc.any(condition).as_py():
                return reasons
            return pc.coalesce(reasons, pc.if_else(condition, reason, null(pa.string())))

        times, reasons = rows[TIME].chunk(0), rows[ERROR].chunk(0)
        reasons = reject(times.is_null(), text(NO_TIME))
        reasons = reject(pc.greater(times, pc.add(rows[STAMP].chunk(0), integer(AHEAD))), text(TOO_EARLY))
        counted = self.own(
            rows, times if reasons.null_count == len(times) else pc.if_else(reasons.is_null(), times, _NULL)
        )
        clocks = pc.cumulative_max(pa.concat_arrays([integers([self.clock]), counted.fill_null(integer(NEVER))]))
        self.clock, before = clocks[-1].as_py(), clocks[:-1]
        # Most steps have no row that is out of order by more than `lateness`.
        if pc.any(pc.less(times, earliest := pc.subtract(before, integer(lateness)))).as_py():
            reasons = reject(pc.less(times, floor(earliest, grid)), text(LATE))
        if moves := self.moves + marks:
            cuts = [0, *(count_before(rows[OFFSET].chunk(0), offset) for offset, _ in moves), len(times)]
            frontiers = [NEVER, *(grid.floor(clock - lateness) for _, clock in moves)]
            lengths = [end - start for start, end in pairwise(cuts)]
            runs = [pa.repeat(frontier, length) for frontier, length in zip(integers(frontiers), lengths, strict=True)]
            is_late = pc.less(times, moved := pa.concat_arrays(runs))
            reasons = reject(is_late, pc.if_else(self._is_in_span(rows), text(AFTER_WATERMARK), text(AFTER_MOVE)))
            # A restart needs only the watermarks that have made a row late, and a backfill has thousands.
            needed = {*pc.unique(moved.filter(is_late)).to_pylist(), frontiers[-1]}
            self.moves = self.moves + [move for move in marks if grid.floor(move[1] - lateness) in needed]
        return reasons, before
