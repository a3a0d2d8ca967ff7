"""Assigns input rows to query calls. This is a state machine without I/O.

Its inputs are each partition's rows, in offset order, and advances of the partition clocks. A window closes once every
partition's frontier has passed it. Without a window, each call receives the rows added since the previous call.
"""

from __future__ import annotations

from dataclasses import asdict, dataclass, field
from itertools import groupby
from typing import TYPE_CHECKING, Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import integer, text
from strandline._input.batch import OFFSET, PROBLEM
from strandline.pipeline._fields import concat
from strandline.pipeline._merge import RANK, merged
from strandline.pipeline._partition_buffer import (
    CLOCK,
    END,
    ENDLESS,
    LATE,
    NEVER,
    NO_TIME,
    REASON,
    STAMP,
    START,
    TEXT,
    TIME,
    TOO_EARLY,
    ClockMove,
    PartitionBuffer,
    between,
    floor,
    is_within,
    plausible_times,
    view_between,
)
from strandline.pipeline._previous import PreviousRows, last_rows
from strandline.pipeline._specs import PipelineError
from strandline.pipeline._time_order import in_time_order, with_time_columns_only

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator

    from strandline.pipeline._grid import Grid
    from strandline.pipeline._partition_buffer import PartitionId, PublishedWatermarks
    from strandline.pipeline._specs import Spec

# The maximum number of windows per call, for a query that also receives empty windows.
MAX_WINDOWS = 100_000
# The approximate maximum number of rows per call with hopping windows, which copy each row once per window, and in a
# run that closes all of its windows at the end.
MAX_COPIES = 1_000_000


class TimeBounds(NamedTuple):
    """Two event times, in milliseconds."""

    lowest: int
    highest: int


@dataclass(frozen=True)
class Start:
    """The parts of a start position that the initial offsets cannot express, because the records may not exist yet."""

    # The start of the first window.
    begin: int = NEVER
    # Records with an older timestamp are skipped.
    since: int = NEVER
    # Requested start offsets that were beyond the end of the log, by topic and partition.
    ahead: dict[str, dict[str, int]] = field(default_factory=dict)

    def without_earlier(self, topic: str, partition: int, rows: pa.Table) -> pa.Table:
        """Drop a partition's rows that precede this start position."""
        if self.since > NEVER:
            rows = rows.filter(pc.greater_equal(rows[STAMP], integer(self.since)))
        if (first := self.ahead.get(topic, {}).get(str(partition))) is not None:
            rows = rows.filter(pc.greater_equal(rows[OFFSET], integer(first)))
        return rows


@dataclass
class Call:
    """The input to one query call: the rows of each input, for the windows from `start` to `end`.

    Hopping windows belong to the range by their start time, and sessions by their end time. Without a window, `start`
    and `end` are the rows' lowest and highest event times.
    """

    rows: dict[str, list[pa.Table]]
    start: int = 0
    end: int = 0
    # For each input with `previous=`: the last rows of each key before `start`.
    previous: dict[str, list[pa.Table]] = field(default_factory=dict)

    @property
    def count(self) -> int:
        """The number of rows, including margin rows."""
        return sum(table.num_rows for tables in self.rows.values() for table in tables)

    def part(self, spec: Spec, start: int, end: int) -> Call:
        """Return the part of this call that covers the windows from `start` to `end`."""
        rows = {}
        for name, tables in self.rows.items():
            if spec.grid is None or spec.sessions is not None:
                timed = (ordering_times(spec, self, table) for table in tables)
                parts = (table.filter(is_within(times, start, end)) for table, times in timed)
            else:
                parts = (
                    view_between(table, start - spec.rows[name].before, end + spec.after(name)) for table in tables
                )
            rows[name] = [part for part in parts if part.num_rows]

        previous = {}
        for name, source in spec.previous_inputs.items():
            previous[name] = self.previous.get(name, [])
            if start > self.start:
                skipped = [between(table, self.start, start) for table in self.rows[name]]
                previous[name] = last_rows(source, [*previous[name], *skipped])
        return Call(rows, start, end, previous)

    def in_windows(self) -> int:
        """Return the number of rows, excluding margin rows."""
        tables = (table.select([TIME]) for tables in self.rows.values() for table in tables)
        return sum(between(table, self.start, self.end).num_rows for table in tables)


class RowsWithTimes(NamedTuple):
    """Rows, and one time for each row."""

    rows: pa.Table
    times: Any


def in_their_windows(spec: Spec, call: Call, rows: pa.Table) -> RowsWithTimes:
    """Repeat each row once per window of the call that contains it. Return the rows and their window starts."""
    if spec.grid is None or spec.sessions is not None:
        return RowsWithTimes(rows, rows[START] if rows.num_rows else pa.array([], pa.int64()))
    if not spec.overlap:
        return RowsWithTimes(rows, floor(rows[TIME], spec.grid))

    times = rows[TIME].combine_chunks()
    every = spec.grid.size
    firsts = pc.max_element_wise(floor(pc.subtract(times, spec.overlap), spec.grid), call.start)
    ends = pc.min_element_wise(pc.add(floor(times, spec.grid), every), call.end)
    counts = pc.max_element_wise(pc.divide(pc.subtract(ends, firsts), every), 0)

    offsets = pa.concat_arrays([pa.array([0], pa.int64()), pc.cumulative_sum(counts)])
    copies = pa.arange(0, offsets[-1].as_py())
    source_rows = pc.list_parent_indices(pa.LargeListArray.from_arrays(offsets, copies))

    window_numbers = pc.subtract(copies, offsets.take(source_rows))
    starts = pc.add(firsts.take(source_rows), pc.multiply(window_numbers, every))
    return RowsWithTimes(rows.take(source_rows), starts)


def ordering_times(spec: Spec, call: Call, rows: pa.Table) -> RowsWithTimes:
    """Return a call's rows, and the time that determines which call each row belongs to.

    This *ordering time* is the row's rank if there is no window, and otherwise the start of its window or the last
    millisecond of its session.
    """
    if spec.grid is None:
        return RowsWithTimes(rows, rows[RANK])
    if spec.sessions is None:
        return in_their_windows(spec, call, rows)
    return RowsWithTimes(rows, pc.subtract(rows[END], 1))


def first_unused_time(spec: Spec, name: str, closed: int) -> int:
    """Return the lowest frontier of the input `name` at which the windows before `closed` are complete."""
    assert spec.grid is not None
    return spec.grid.ceil(closed + spec.after(name))


class Windows:
    """Buffers a pipeline's input partitions and closes its windows. `closed` is the start of the first open window."""

    def __init__(self, spec: Spec, state: dict[str, Any] | None = None, *, wants_empty: bool) -> None:
        """Start empty, or restore an earlier result of `state()`. With `wants_empty`, empty windows get calls too."""
        self.spec = spec
        self.wants_empty = wants_empty
        self.closed: int | None = state["closed"] if state else None
        self.start = Start(**{key: state[key] for key in ("begin", "since", "ahead") if state and key in state})
        self.buffers: dict[PartitionId, PartitionBuffer] = {
            (name, int(partition)): PartitionBuffer.restored(saved)
            for name, partitions in (state["lanes"] if state else {}).items()
            for partition, saved in partitions.items()
        }
        self.previous_rows = {name: PreviousRows(source) for name, source in spec.previous_inputs.items()}
        # Counts since the last commit: new rows read, and rows passed to the query other than as margin rows.
        self.rows_read = self.rows_used = 0

    def state(self) -> dict[str, Any]:
        """Return the data to save in the checkpoint."""
        saved: dict[str, dict[str, Any]] = {name: {} for name in self.spec.rows}
        for (name, partition), buffer in self.buffers.items():
            saved[name][str(partition)] = buffer.state(self._first_open_time)
        # The checkpoint format stores the partition buffers under the key "lanes".
        return {"closed": self.closed, **asdict(self.start), "lanes": saved}

    def open(self, name: str, partition: int, offset: int) -> None:
        """Add a partition. Any of its rows that belong to closed windows are late."""
        moves = []
        if self.closed is not None:
            moves.append(ClockMove(offset, first_unused_time(self.spec, name, self.closed) + self.spec.lateness))
        self.buffers[name, partition] = PartitionBuffer(next_offset=offset, moves=moves)

    @property
    def _first_open_time(self) -> int:
        return self.start.begin if self.closed is None else self.closed

    @property
    def is_recovering(self) -> bool:
        """Whether some rows that were read before the restart have yet to be reread."""
        return any(buffer.next_offset < buffer.checked_offset for buffer in self.buffers.values())

    @property
    def held_bytes(self) -> int:
        """The memory used by the buffered rows of open windows and margins."""
        # The partitions of one read share their buffers, which a single table counts only once.
        tables = (table for buffer in self.buffers.values() for table in buffer.held)
        runs = groupby(tables, key=lambda table: table.schema)
        return sum(pa.concat_tables(run).get_total_buffer_size() for _, run in runs)

    @property
    def waiting(self) -> int:
        """The number of rows in open windows."""
        if self.spec.grid is None:
            return 0

        count = 0
        for (name, _), buffer in self.buffers.items():
            has_margin = bool(self.spec.rows[name].before)
            for table in buffer.held:
                count += between(table.select([TIME]), self._first_open_time).num_rows if has_margin else table.num_rows
        return count

    @property
    def watermark(self) -> int:
        """The event time up to which all rows have been passed to the query."""
        if self.spec.grid is None:
            return min((buffer.effective_clock for buffer in self.buffers.values()), default=NEVER)
        return NEVER if self.closed is None else self.closed

    def frontier(self, clock: int) -> int:
        """Return the time before which rows are late at this clock."""
        grid = self.spec.grid
        return clock if grid is None or clock == NEVER else grid.floor(clock - self.spec.lateness)

    def closable_end(self, name: str, clock: int) -> int:
        """Return the end of the last window that can close when a partition of the input `name` is at `clock`."""
        if (grid := self.spec.grid) is None or clock == NEVER:
            return clock
        return grid.floor(self.frontier(clock) - self.spec.after(name))

    def closing_clock(self, name: str) -> int:
        """Return the lowest clock at which a partition of the input `name` allows all non-empty windows to close."""
        if (grid := self.spec.grid) is None:
            return max(buffer.effective_clock for buffer in self.buffers.values())
        return (
            grid.ceil(self.window_span(grid).highest + self.spec.after(name)) + self.spec.lateness
            if self.waiting
            else NEVER
        )

    def slowest(self, without: Collection[PartitionId] = ()) -> list[PartitionId]:
        """Return the partitions that keep the next window open, and reset their `rows_ahead` and `bytes_ahead`.

        The caller passes idle partitions in `without`, because their clocks follow the others.
        """
        limits = {
            key: self.closable_end(key[0], buffer.effective_clock)
            for key, buffer in self.buffers.items()
            if key not in without
        }
        min_limit = min(limits.values(), default=NEVER)
        slowest = [key for key, limit in limits.items() if limit == min_limit]
        for key in slowest:
            self.buffers[key].rows_ahead = 0
            self.buffers[key].bytes_ahead = 0
        return slowest

    def add(
        self, key: PartitionId, rows: pa.Table | None, end: int, published: PublishedWatermarks | None = None
    ) -> pa.Table | None:
        """Add a partition's rows up to the offset `end`.

        Return the rejected rows that have not been reported before.
        """
        buffer = self.buffers[key]
        last = rows[OFFSET][-1].as_py() if rows is not None and rows.num_rows else -1
        if rows is not None:
            name, partition = key
            rows = self.start.without_earlier(self.spec.rows[name].topic, partition, rows)

        # During recovery, the span and the watermarks come from the checkpoint.
        marks: list[ClockMove] = []
        if not self.is_recovering:
            buffer.extend_watermark_span(published, last)
            if published is not None:
                marks = self._advancing_marks(published, buffer.effective_clock)
            self.rows_read += 0 if rows is None else rows.num_rows
        buffer.next_offset = end
        buffer.last_row_offset = max(buffer.last_row_offset, last)

        if marks and (rows is None or not rows.num_rows or self.spec.grid is None):
            last_mark = marks[-1]
            buffer.moves = [*(move for move in buffer.moves if move.offset < last_mark.offset), last_mark]
        if rows is None or not rows.num_rows:
            return None
        return self._add_rows(key, rows, marks)

    def _advancing_marks(self, published: PublishedWatermarks, clock: int) -> list[ClockMove]:
        """Return the watermarks that move the frontier of a partition that is at `clock`."""
        marks = []
        for offset, watermark in published.moves:
            if self.frontier(watermark) > self.frontier(clock):
                marks.append(ClockMove(offset, watermark))
                clock = watermark
        return marks

    def _add_rows(self, key: PartitionId, rows: pa.Table, marks: list[ClockMove]) -> pa.Table | None:
        """Advance a partition's clock, and buffer the accepted rows. Return the newly rejected rows."""
        buffer = self.buffers[key]
        buffer.rows_ahead += rows.num_rows
        buffer.bytes_ahead += rows.nbytes
        if self.spec.grid is None:
            reasons = rows[PROBLEM]
            times = buffer.times_outside_span(rows, plausible_times(rows)).fill_null(integer(NEVER))
            buffer.clock = max(buffer.clock, pc.max(times).as_py())
            accepted = rows
        else:
            rows = rows.combine_chunks()
            reasons, clocks = buffer.check(rows, self.spec.grid, self.spec.lateness_limit, marks)
            self._require_times(key, rows, reasons)
            if self.spec.accepts_any_order:
                self._require_open_windows(key, rows, reasons)
            accepted = rows.drop_columns([column for column in rows.column_names if column.startswith(TEXT)])
            accepted = accepted.append_column(CLOCK, clocks)

        has_rejected = reasons.null_count < len(reasons)
        self._buffer_rows(key, accepted.filter(reasons.is_null()) if has_rejected else accepted)
        return self._new_rejections(key, rows.append_column(REASON, reasons)) if has_rejected else None

    def _error_for(self, key: PartitionId, offset: int, problem: str) -> PipelineError:
        name, partition = key
        record = f"the record at offset {offset} of {self.spec.rows[name].topic}-{partition}"
        return PipelineError(f"pipeline {self.spec.name!r} cannot count {record}, because {problem}")

    def _require_times(self, key: PartitionId, rows: pa.Table, reasons: Any) -> None:
        """Raise if a new row's event time is missing or in the future, unless the input's `errors` permits that."""
        name, _ = key
        source = self.spec.rows[name]
        if source.options["errors"] != "raise" or reasons.null_count == len(reasons):
            return

        is_new = pc.greater_equal(rows[OFFSET], integer(self.buffers[key].checked_offset))
        problems = {
            NO_TIME: f"it has no event time in {source.time!r}",
            TOO_EARLY: f"its event time in {source.time!r} is {TOO_EARLY}",
        }
        for reason, problem in problems.items():
            if len(offsets := rows[OFFSET].filter(pc.and_(is_new, pc.equal(reasons, text(reason))))):
                advice = f'pass errors="reject" to input {name!r} to write such records to {self.spec.rejected_topic}'
                raise self._error_for(key, offsets[0].as_py(), f"{problem}: correct time=, unit= or zone=, or {advice}")

    def _require_open_windows(self, key: PartitionId, rows: pa.Table, reasons: Any) -> None:
        """Raise if a new row belongs to a closed window. Without `lateness`, no argument permits omitting it."""
        spec = self.spec
        name, _ = key
        source = spec.rows[name]
        if self.closed is None:
            return
        is_closed = pc.less(rows[TIME], integer(self.closed + spec.after(name)))
        if self.start.begin > NEVER:
            # The start position excludes these rows.
            is_closed = pc.and_(is_closed, pc.greater_equal(rows[TIME], integer(self.start.begin - source.before)))
        is_new = pc.greater_equal(rows[OFFSET], integer(self.buffers[key].checked_offset))
        late = rows[OFFSET].filter(pc.and_(pc.and_(is_new, reasons.is_null()), is_closed))
        if len(late):
            advice = (
                "call reset(clear=True) to delete all records in the output topics and recompute them from the input "
                "that is still retained, or define the pipeline with lateness= to write late rows to "
                f"{spec.rejected_topic}. Its value must cover how far out of order rows are, even within one run"
            )
            problem = "it is late for a window that an earlier run has closed"
            if spec.has_implicit_window:
                problem = "an earlier run has processed rows with a later event time"
            raise self._error_for(key, late[0].as_py(), f"{problem}: {advice}")

    def _buffer_rows(self, key: PartitionId, rows: pa.Table) -> None:
        held = self.buffers[key].held
        if (begin := self.start.begin) > NEVER:
            rows = between(rows, begin - self.spec.rows[key[0]].before)
        if rows.num_rows:
            held.append(rows)
        # Coalesce small tables, because slicing many of them is slow.
        if len(held) > 1 and held[-2].num_rows < 4096:
            held[-2:] = [concat(held[-2:]).combine_chunks()]

    def _new_rejections(self, key: PartitionId, rows: pa.Table) -> pa.Table | None:
        """Return the rejected rows, except those reported by an earlier run or by another input of the same records."""
        is_new = pc.greater_equal(rows[OFFSET], integer(self.buffers[key].checked_offset))
        rows = rows.filter(pc.and_(rows[REASON].is_valid(), is_new))
        if (first := self.spec.first_like(key[0])) != key[0]:
            rows = rows.filter(pc.invert(pc.is_in(rows[REASON], pa.array([LATE, NO_TIME, TOO_EARLY]))))
            if self.spec.rows[first].options.get("columns") == self.spec.rows[key[0]].options.get("columns"):
                rows = rows.filter(rows[PROBLEM].is_null())
        return rows if rows.num_rows else None

    def move(self, keys: Iterable[PartitionId], clock: int) -> None:
        """Advance these partitions to `clock`, wherever that moves the frontier."""
        for key in keys:
            buffer = self.buffers[key]
            if self.frontier(clock) > self.frontier(buffer.effective_clock):
                buffer.move(clock)

    def calls(self) -> Iterator[Call]:
        """Close the windows that every frontier has passed, and yield the calls for them."""
        if self.is_recovering:
            return

        if (grid := self.spec.grid) is None:
            if (call := self.call_with_all_rows()).count:
                for buffer in self.buffers.values():
                    buffer.held = []
                self.rows_used += call.count
                yield call
            return

        end = min(
            (self.closable_end(name, buffer.effective_clock) for (name, _), buffer in self.buffers.items()),
            default=NEVER,
        )
        start = self.closed if self.closed is not None else self.window_span(grid).lowest
        while start < end:
            stop = min(end, grid.floor(start + MAX_WINDOWS * grid.size)) if self.wants_empty else end
            stop = min(stop, self._max_call_end(grid, start))
            call = self._buffered_rows(start).part(self.spec, start, stop)
            self._exchange_previous_rows(call)
            self.closed = start = stop
            self._drop_closed_rows(stop)

            count = call.in_windows()
            self.rows_used += count
            if count or self.wants_empty or (self.spec.overlap and call.count):
                yield call

    def _exchange_previous_rows(self, call: Call) -> None:
        """Give a call the previous rows, and keep its own last rows for the next call."""
        for name, previous in self.previous_rows.items():
            if tables := [with_time_columns_only(table) for table in call.rows[name]]:
                # Both the query and `previous` need the rows in time order, so sort them once.
                call.rows[name] = [in_time_order(self.spec.rows[name], concat(tables))]
            call.previous[name] = previous.tables
            previous.add([between(table, call.start, call.end) for table in call.rows[name]], call.start)

    def _max_call_end(self, grid: Grid, start: int) -> int:
        """Return the latest end for a call that keeps its rows, and their copies for hopping windows, in the limit."""
        max_rows = max(self.spec.batch_rows, MAX_COPIES) * grid.size // (self.spec.overlap + grid.size)
        if not (self.spec.overlap or self.spec.accepts_any_order) or self.waiting <= max_rows:
            return ENDLESS
        times = pa.concat_arrays(
            [chunk for buffer in self.buffers.values() for rows in buffer.held for chunk in rows[TIME].chunks]
        )
        # The windows before `end` contain at most `max_rows` rows. A single window needs no copies, so it always fits.
        first_excess_row = pc.partition_nth_indices(times, pivot=max_rows)[max_rows].as_py()
        end = grid.floor(times[first_excess_row].as_py() - self.spec.overlap)
        return max(end, grid.end(start), grid.floor(start + grid.size * (MAX_COPIES // len(times))))

    def call_with_all_rows(self) -> Call:
        """Return one call with all buffered rows, including those in open windows."""
        if (grid := self.spec.grid) is None:
            held = self._buffered_rows(NEVER)
            names = None if self.spec.sql is None or self.spec.states else self.spec.sql.columns
            rows = {name: [merged(tables, names)] if tables else [] for name, tables in held.rows.items()}
            return Call(rows, *self._buffered_times())
        first, last = self.window_span(grid)
        held = self._buffered_rows(first)
        return held.part(self.spec, first, last) if first < last else Call({name: [] for name in held.rows})

    def recover(self) -> None:
        """Finish recovery once all rows are reread.

        Raise if the number of buffered rows differs from the checkpoint.
        """
        restored = {key: buffer for key, buffer in self.buffers.items() if buffer.recovery_state is not None}
        if not restored or self.is_recovering:
            return

        if self.closed is not None:
            self._drop_closed_rows(self.closed)

        for (name, partition), buffer in restored.items():
            held_count = sum(table.num_rows for table in buffer.held)
            expected_count = (buffer.recovery_state or {})["held"]
            if expected_count not in (None, held_count):
                raise self.spec.needs_reset(
                    f"its open windows had {expected_count} rows of {self.spec.rows[name].topic}-{partition}, but have "
                    f"{held_count} after compaction or with this schema (the earlier schema still works)"
                )
            buffer.finish_recovery()

    def window_span(self, grid: Grid) -> TimeBounds:
        """Return the start of the first window that contains a buffered row, and the end of the last such window."""
        first, last = self._buffered_times()
        first = max(grid.floor(first - self.spec.overlap), self.start.begin)
        last = grid.end(last)
        # With a lateness limit, rows from the future are rejected, so only the first rows can be that far apart.
        is_unbounded = self.closed is None or self.spec.accepts_any_order
        if self.wants_empty and is_unbounded and (count := (last - first) // grid.size) > 100 * MAX_WINDOWS:
            message = f"the rows of pipeline {self.spec.name!r} span {count:,} windows starting at {first}"
            raise PipelineError(
                f"{message}, too many for a query that includes empty windows: start after the oldest rows"
            )
        return TimeBounds(first, last)

    def _buffered_times(self) -> TimeBounds:
        """Return the lowest and highest event times of the buffered rows."""
        spans = [pc.min_max(table[TIME]).as_py() for buffer in self.buffers.values() for table in buffer.held]
        spans = [span for span in spans if span["min"] is not None]
        lowest = min((span["min"] for span in spans), default=ENDLESS)
        highest = max((span["max"] for span in spans), default=NEVER)
        return TimeBounds(lowest, highest)

    def _buffered_rows(self, start: int) -> Call:
        rows: dict[str, list[pa.Table]] = {name: [] for name in self.spec.rows}
        for (name, _), buffer in sorted(self.buffers.items()):
            rows[name] += buffer.held
        return Call(rows, start, ENDLESS)

    def _drop_closed_rows(self, closed: int) -> None:
        for (name, _), buffer in self.buffers.items():
            kept = (between(table, closed - self.spec.rows[name].before) for table in buffer.held)
            buffer.held = [table for table in kept if table.num_rows]
            buffer.limit_lead_to_held_rows()
