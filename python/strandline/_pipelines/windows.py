"""Decides which rows go into which call of a pipeline's query: a state machine without I/O.

It gets each partition's rows in the order of their offsets, and what was observed of idle partitions. Times are
milliseconds since 1970. A partition's *clock* is its greatest time so far, and its *frontier* is the start of the
window of `clock - lateness`. A row before the frontier is late. A window closes when every frontier has passed it.

The state is offsets and clocks. After a restart the rows from `oldest` on are added again, and get the same verdicts.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import asdict, dataclass, field
from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.compute as pc

from strandline._frames import written
from strandline._pipelines.specs import PipelineError

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator

    from strandline._pipelines.specs import Rows, Spec

# The prefix of the columns that only the pipeline uses. Fields may begin with underscores, so it is a control code.
OWN = "\x1f\x1f"
# The columns that the reader adds to each row. `ERROR` is the reason why a record cannot be decoded.
PARTITION, OFFSET, STAMP, TIME, ERROR = (OWN + it for it in ("partition", "offset", "timestamp", "time", "error"))
# The clock of the row's partition before the row, and why the row is rejected.
CLOCK, REASON = OWN + "clock", OWN + "reason"
# The prefix of a time column as it was before it was parsed. Only rejected rows keep it.
TEXT = OWN + "text of "
# The clock of a partition without rows. Sums with it do not overflow.
NEVER = -(2**62)
# How far a row's time may be ahead of its record's timestamp.
AHEAD = 5 * 60_000
# The most windows in a call of a query that also gets the empty ones.
MOST_WINDOWS = 100_000
AFTER_MOVE = "late after an idle move"
INSTANT = pa.timestamp("ms", "UTC")


@dataclass(frozen=True)
class Start:
    """The part of a pipeline's start that its first offsets cannot express, because those records may not exist yet."""

    # The start of the first window.
    begin: int = NEVER
    # Records with an older timestamp are skipped.
    since: int = NEVER
    # The first offsets that were beyond the end of the log, by topic and partition.
    ahead: dict[str, dict[str, int]] = field(default_factory=dict)

    def without_earlier(self, topic: str, partition: int, rows: pa.Table) -> pa.Table:
        """Return the rows of a partition that are not before this start."""
        if self.since > NEVER:
            rows = rows.filter(pc.greater_equal(rows[STAMP], self.since))
        if (first := self.ahead.get(topic, {}).get(str(partition))) is not None:
            rows = rows.filter(pc.greater_equal(rows[OFFSET], first))
        return rows


@dataclass
class Lane:
    """One partition of one input."""

    next: int
    clock: int = NEVER
    # Each idle move: the offset before which it happened, and the clock that it set.
    moves: list[tuple[int, int]] = field(default_factory=list)
    # The accepted rows that a later call needs, in the order of their offsets.
    held: list[pa.Table] = field(default_factory=list)
    # The rows before this offset were judged before a restart.
    judged: int = 0
    # How many of those were held then, until they are all read again.
    expected: int | None = None
    # How many rows were read since it is ahead of the slowest lane.
    lead: int = 0

    @property
    def latest(self) -> int:
        """Its clock, with idle moves."""
        return max([self.clock, *(clock for offset, clock in self.moves[-1:] if offset <= self.next)])

    def state(self) -> dict[str, Any]:
        """Return what a restart needs."""
        first = self.held[0] if self.held else None
        oldest, clock = (
            (self.next, self.clock) if first is None else (first[OFFSET][0].as_py(), first[CLOCK][0].as_py())
        )
        self.moves = [move for move in self.moves if move[0] <= oldest][-1:] + [m for m in self.moves if m[0] > oldest]
        held = sum(table.num_rows for table in self.held) if self.expected is None else self.expected
        return {
            "next": max(self.next, self.judged),
            "oldest": oldest,
            "clock": clock,
            "moves": self.moves,
            "held": held,
        }

    @classmethod
    def restored(cls, state: dict[str, Any]) -> Lane:
        """Return the lane at its oldest needed row."""
        moves = [(offset, clock) for offset, clock in state["moves"]]
        return cls(
            next=state["oldest"], clock=state["clock"], moves=moves, judged=state["next"], expected=state["held"]
        )


@dataclass
class Call:
    """The arguments of one call of the query: the rows by input, and the windows from `start` to `end`."""

    rows: dict[str, list[pa.Table]]
    start: int = 0
    end: int = 0


def floor(times: Any, size: int) -> Any:
    """Round an array of times down to the starts of their windows."""
    toward_zero = pc.multiply(pc.divide(times, size), size)
    return pc.if_else(pc.greater(toward_zero, times), pc.subtract(toward_zero, size), toward_zero)


class Windows:
    """The lanes of a pipeline, and the end of its last closed window."""

    def __init__(self, spec: Spec, wants_empty: bool, state: dict[str, Any] | None = None) -> None:
        """Create it, or restore it from `state()`. With `wants_empty`, windows without rows get calls too."""
        self.spec = spec
        self.wants_empty = wants_empty
        self.closed: int | None = state["closed"] if state else None
        self.start = Start(**{it: state[it] for it in ("begin", "since", "ahead") if state and it in state})
        self.lanes: dict[tuple[str, int], Lane] = {
            (name, int(partition)): Lane.restored(lane)
            for name, lanes in (state["lanes"] if state else {}).items()
            for partition, lane in lanes.items()
        }

    def state(self) -> dict[str, Any]:
        """Return the state as plain values."""
        lanes: dict[str, dict[str, Any]] = {name: {} for name in self.spec.rows}
        for (name, partition), lane in self.lanes.items():
            lanes[name][str(partition)] = lane.state()
        return {"closed": self.closed, **asdict(self.start), "lanes": lanes}

    def open(self, name: str, partition: int, offset: int) -> None:
        """Add a partition. Its rows of closed windows are late."""
        moves = [] if self.closed is None else [(offset, self.closed + self.spec.lateness)]
        self.lanes[name, partition] = Lane(next=offset, moves=moves)

    @property
    def is_recovering(self) -> bool:
        """Whether rows from before a restart are still missing."""
        return any(lane.next < lane.judged for lane in self.lanes.values())

    @property
    def held_bytes(self) -> int:
        """The memory of the rows of open windows and margins."""
        return sum(table.get_total_buffer_size() for lane in self.lanes.values() for table in lane.held)

    @property
    def has_open_rows(self) -> bool:
        """Whether a row waits for its window to close."""
        closed = self.start.begin if self.closed is None else self.closed
        return any(pc.max(table[TIME]).as_py() >= closed for lane in self.lanes.values() for table in lane.held)

    def limit(self, key: tuple[str, int]) -> int:
        """Return the end of the last window that this lane lets close."""
        if (size := self.spec.window) is None or (clock := self.lanes[key].latest) == NEVER:
            return NEVER
        return ((clock - self.spec.lateness) // size * size - self.spec.rows[key[0]].after) // size * size

    def slowest(self, without: Collection[tuple[str, int]] = ()) -> list[tuple[str, int]]:
        """Return the lanes that keep the next window open. Idle lanes follow the others, so they are left out."""
        limits = {key: self.limit(key) for key in self.lanes if key not in without}
        least = min(limits.values(), default=NEVER)
        slowest = [key for key, limit in limits.items() if limit == least]
        for key in slowest:
            self.lanes[key].lead = 0
        return slowest

    def add(self, key: tuple[str, int], rows: pa.Table | None, end: int) -> pa.Table | None:
        """Take a lane's rows before the offset `end`. Return those that are rejected for the first time."""
        lane = self.lanes[key]
        lane.next = end
        if rows is not None:
            rows = self.start.without_earlier(self.spec.rows[key[0]].topic, key[1], rows)
        if rows is None or not rows.num_rows:
            return None
        lane.lead += rows.num_rows
        rows = rows.combine_chunks()
        reasons = rows[ERROR].chunk(0)
        if self.spec.window is None:
            clocks = pa.repeat(NEVER, rows.num_rows)
        else:
            reasons, clocks = self._judge(lane, rows, reasons, self.spec.window)
        accepted = rows.drop_columns([it for it in rows.column_names if it.startswith(TEXT)])
        accepted, rejected = accepted.append_column(CLOCK, clocks), None
        if reasons.null_count < len(reasons):
            accepted = accepted.filter(reasons.is_null())
            is_new = pc.and_(reasons.is_valid(), pc.greater_equal(rows[OFFSET], lane.judged))
            if not self.spec.reports_rejections(key[0]):
                # Only idle moves can differ from those of the input that reports the same rows.
                is_new = pc.and_(is_new, pc.equal(reasons, AFTER_MOVE))
            rejected = rows.append_column(REASON, reasons).filter(is_new)
        if (begin := self.start.begin) > NEVER:
            accepted = accepted.filter(pc.greater_equal(accepted[TIME], begin - self.spec.rows[key[0]].before))
        if accepted.num_rows:
            lane.held.append(accepted)
        # Many small tables are slow to slice.
        if len(lane.held) > 1 and lane.held[-2].num_rows < 4096:
            lane.held[-2:] = [concat(lane.held[-2:]).combine_chunks()]
        return rejected if rejected is not None and rejected.num_rows else None

    def _judge(self, lane: Lane, rows: pa.Table, reasons: Any, size: int) -> tuple[Any, Any]:
        """Advance the lane's clock. Return why each row is rejected, and the clock before it."""

        def reject(condition: Any, reason: str) -> Any:
            if not pc.any(condition).as_py():
                return reasons
            return pc.coalesce(reasons, pc.if_else(condition, reason, pa.scalar(None, pa.string())))

        def is_late(clocks: Any) -> Any:
            return pc.less(times, floor(pc.subtract(clocks, self.spec.lateness), size))

        times = rows[TIME].chunk(0)
        reasons = reject(times.is_null(), "no time")
        is_ahead = pc.greater(times, pc.add(rows[STAMP].chunk(0), AHEAD))
        reasons = reject(is_ahead, "more than 5 minutes ahead of the record's timestamp")
        counted = pc.if_else(reasons.is_null(), times, NEVER)
        clocks = pc.cumulative_max(pa.concat_arrays([pa.array([lane.clock], pa.int64()), counted]))
        lane.clock, before = clocks[-1].as_py(), clocks[:-1]
        reasons = reject(is_late(before), "late")
        if lane.moves:
            moved = pa.repeat(NEVER, len(times))
            for offset, clock in lane.moves:
                moved = pc.if_else(pc.greater_equal(rows[OFFSET].chunk(0), offset), clock, moved)
            reasons = reject(is_late(moved), AFTER_MOVE)
        return reasons, before

    def move(self, keys: Iterable[tuple[str, int]], clock: int) -> bool:
        """Advance the clocks of idle lanes. Return whether a frontier has moved."""
        size, has_moved = self.spec.window or 1, False
        for lane in map(self.lanes.__getitem__, keys):
            if clock > NEVER and (clock - self.spec.lateness) // size > (lane.latest - self.spec.lateness) // size:
                lane.moves = [*(move for move in lane.moves if move[0] < lane.next), (lane.next, clock)]
                has_moved = True
        return has_moved

    def calls(self) -> Iterator[Call]:
        """Close what can be closed, and yield the calls for it."""
        if self.is_recovering:
            return
        self._check_recovered()
        if (size := self.spec.window) is None:
            call = Call(self._rows(lambda _rows, table: table))
            for lane in self.lanes.values():
                lane.held = []
            if any(call.rows.values()):
                yield call
            return
        end = min(map(self.limit, self.lanes), default=NEVER)
        start = self.closed if self.closed is not None else self.span()[0]
        while start < end:
            stop = min(end, start + MOST_WINDOWS * size) if self.wants_empty else end
            found = self.slice(start, stop)
            self.closed = start = stop
            self._forget(stop)
            if found is not None:
                yield found

    def _check_recovered(self) -> None:
        """Stop if a restart has found other rows in the open windows than were there."""
        recovered = {key: lane for key, lane in self.lanes.items() if lane.expected is not None}
        if recovered and self.closed is not None:
            self._forget(self.closed)
        for (name, partition), lane in recovered.items():
            found = sum(pc.sum(pc.less(table[OFFSET], lane.judged)).as_py() for table in lane.held)
            if found != lane.expected:
                raise self.spec.needs_reset(
                    f"its open windows had {lane.expected} rows of {self.spec.rows[name].topic}-{partition}, and have "
                    f"{found} after compaction or with this schema (the earlier schema still works)"
                )
            lane.expected = None

    def waits_for(self) -> list[tuple[str, int]]:
        """Return the lanes that have got no rows in this run, and whose frontier is behind those of the others."""
        size = self.spec.window or 1
        silent = [key for key, lane in self.lanes.items() if lane.clock == NEVER or lane.next <= lane.judged]
        frontiers = {key: (lane.latest - self.spec.lateness) // size for key, lane in self.lanes.items()}
        least = min((frontier for key, frontier in frontiers.items() if key not in silent), default=None)
        return [
            key for key in silent if self.lanes[key].latest == NEVER or (least is not None and frontiers[key] < least)
        ]

    def span(self) -> tuple[int, int]:
        """Return the start of the first window with a held row, and the end of the last one."""
        size = self.spec.window or 1
        found = [pc.min_max(table[TIME]).as_py() for lane in self.lanes.values() for table in lane.held]
        first, last = min((it["min"] for it in found), default=-NEVER), max((it["max"] for it in found), default=NEVER)
        first, last = max(first // size * size, self.start.begin), last // size * size + size
        if self.wants_empty and self.closed is None and (count := (last - first) // size) > 100 * MOST_WINDOWS:
            sentence = f"the rows of pipeline {self.spec.name!r} span {count:,} windows from the time {first} on"
            raise PipelineError(f"{sentence}, too many for a query on the empty ones: start after the oldest rows")
        return first, last

    def slice(self, start: int, end: int) -> Call | None:
        """Return the call for the windows from `start` to `end`; `None` if it is not needed."""

        def within(table: pa.Table, first: int, last: int) -> Any:
            return pc.and_(pc.greater_equal(table[TIME], first), pc.less(table[TIME], last))

        rows = self._rows(lambda rows, table: table.filter(within(table, start - rows.before, end + rows.after)))
        has_rows = any(pc.any(within(table, start, end)).as_py() for tables in rows.values() for table in tables)
        return Call(rows, start, end) if has_rows or self.wants_empty else None

    def _rows(self, select: Any) -> dict[str, list[pa.Table]]:
        found: dict[str, list[pa.Table]] = {name: [] for name in self.spec.rows}
        for (name, _), lane in sorted(self.lanes.items()):
            found[name] += [part for table in lane.held if (part := select(self.spec.rows[name], table)).num_rows]
        return found

    def _forget(self, closed: int) -> None:
        for (name, _), lane in self.lanes.items():
            rows: Rows = self.spec.rows[name]
            kept = (table.filter(pc.greater_equal(table[TIME], closed - rows.before)) for table in lane.held)
            lane.held = [table for table in kept if table.num_rows]


def concat(tables: list[pa.Table]) -> pa.Table:
    """Join tables of one input. A later version of a registry's schema may have more or wider columns.

    A column becomes text if no other type holds the values of all versions.
    """
    with suppress(pa.ArrowTypeError, pa.ArrowInvalid):
        return pa.concat_tables(tables, promote_options="permissive")
    for name in {name for table in tables for name in table.column_names}:
        try:
            parts = [table.select([name]) for table in tables if name in table.column_names]
            pa.concat_tables(parts, promote_options="permissive")
        except (pa.ArrowTypeError, pa.ArrowInvalid):
            tables = [_with_text(table, name) if name in table.column_names else table for table in tables]
    return pa.concat_tables(tables, promote_options="permissive")


def _with_text(table: pa.Table, name: str) -> pa.Table:
    column = table[name]
    if pa.types.is_nested(column.type) or "binary" in str(column.type):
        texts = pa.array([None if cell is None else written(cell) for cell in column.to_pylist()], pa.large_string())
    else:
        texts = column.cast(pa.large_string())
    return table.set_column(table.column_names.index(name), name, texts)
