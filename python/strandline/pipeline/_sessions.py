"""Groups rows into sessions, and assigns closed sessions to query calls. This is a state machine without I/O.

A partition's frontier is `clock - lateness`, and a session closes once every frontier has reached its end. Only the
rows of open sessions are buffered. A restart also rereads some rows of closed sessions. It can drop them, because their
recomputed sessions end no later than the originals. That does not hold for a session that was split by `longest`, so
`cuts` stores each key's last split point.
"""

from __future__ import annotations

from bisect import bisect_left
from itertools import pairwise
from typing import TYPE_CHECKING, Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline.pipeline._keyed import KeyedRows
from strandline.pipeline._partition_buffer import END, KEY, NEVER, START, TIME
from strandline.pipeline._windows import Call, Windows

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._base.job_arguments import Sessions
    from strandline.pipeline._partition_buffer import PartitionId
    from strandline.pipeline._specs import Spec


class _RowSessions(NamedTuple):
    """The session of each row, as parallel arrays."""

    starts: pa.Array
    ends: pa.Array
    # Whether `longest` cut the session short.
    is_cut: pa.Array


def _assign_sessions(rule: Sessions, keys: Any, times: Any) -> _RowSessions:
    """Return the session of each row, given the rows' keys and event times."""
    rows = pa.table({"key": keys.dictionary_encode().indices, "time": times})
    order = pc.sort_indices(rows, [("key", "ascending"), ("time", "ascending")])
    keys = rows["key"].chunk(0).take(order)
    times = times.take(order)

    # In key and time order, a session starts at each new key and after each gap.
    is_after_gap = pc.greater_equal(pc.subtract(times[1:], times[:-1]), rule.gap)
    is_first = pa.concat_arrays([pa.array([True]), pc.or_(pc.not_equal(keys[1:], keys[:-1]), is_after_gap)])
    if rule.longest is not None:
        is_first = _with_cuts(is_first, times, rule.longest)

    starts, lasts = _firsts_and_lasts(is_first, times)
    ends = uncut = pc.add(lasts, rule.gap)
    if rule.longest is not None:
        ends = pc.min_element_wise(uncut, pc.add(starts, rule.longest))

    # Number the sessions, and then undo the sort to get each input row's session.
    session = pc.subtract(pc.cumulative_sum(is_first.cast(pa.int64())), 1).take(pc.sort_indices(order))
    return _RowSessions(starts.take(session), ends.take(session), pc.less(ends, uncut).take(session))


class _SessionTimes(NamedTuple):
    """The event times of each session's first and last row."""

    firsts: Any
    lasts: Any


def _firsts_and_lasts(is_first: Any, times: Any) -> _SessionTimes:
    is_last = pa.concat_arrays([is_first[1:], pa.array([True])])
    return _SessionTimes(times.filter(is_first), times.filter(is_last))


def _with_cuts(is_first: Any, times: Any, longest: int) -> Any:
    """Extend the `is_first` mask with the rows that start a session because the previous one reached `longest`."""
    starts, lasts = _firsts_and_lasts(is_first, times)
    if not (long_sessions := pc.indices_nonzero(pc.greater_equal(pc.subtract(lasts, starts), longest)).to_pylist()):
        return is_first

    spans = list(pairwise([*pc.indices_nonzero(is_first).to_pylist(), len(times)]))
    cuts = []
    for session in long_sessions:
        first, end = spans[session]
        session_times = times[first:end].to_pylist()
        index = 0
        while (index := bisect_left(session_times, session_times[index] + longest, index)) < len(session_times):
            cuts.append(first + index)
    return pc.or_(is_first, pc.is_in(pa.arange(0, len(times)), pa.array(cuts, pa.int64())))


class SessionWindows(Windows):
    """Session windows. All sessions that end at or before `closed` have been passed to the query."""

    def __init__(self, spec: Spec, rule: Sessions, state: dict[str, Any] | None = None) -> None:
        """Start empty, or restore an earlier result of `state()`. The caller loads and saves `cuts`."""
        super().__init__(spec, state, wants_empty=False)
        self.rule = rule
        self._watermark: int = state["watermark"] if state else NEVER
        # A split point is needed until the session that follows it has closed.
        self.cuts = KeyedRows(pa.schema({"end": pa.int64()}), rule.gap + (rule.longest or 0))

    def state(self) -> dict[str, Any]:
        """Return the data to save in the checkpoint."""
        return {**super().state(), "watermark": self._watermark}

    @property
    def _first_open_time(self) -> int:
        return NEVER

    @property
    def watermark(self) -> int:
        """The start of the oldest open session. No future call contains an earlier row."""
        return self._watermark

    def closing_clock(self, name: str) -> int:
        """Return a clock at which all open sessions close."""
        return self._buffered_times().highest + self.rule.gap + self.spec.lateness if self.waiting else NEVER

    def calls(self) -> Iterator[Call]:
        """Close the sessions that every frontier has passed, and yield one call with their rows.

        A partition's frontier is its event-time clock minus `lateness`.
        """
        if self.is_recovering:
            return
        end = self._min_frontier()
        if end <= (NEVER if self.closed is None else self.closed):
            return

        # A cut is where `longest` split a session. A restart needs it to drop the rows before the cut.
        call = self._take_closed_sessions(end, saves_cuts=True)
        self.cuts.advance(end)
        self.closed = end
        self._watermark = min(end, self._buffered_times().lowest)

        self.rows_used += call.count
        if call.count:
            yield call

    def call_with_all_rows(self) -> Call:
        """Return one call with all sessions, including open ones."""
        return self._take_closed_sessions(self._buffered_times().highest + self.rule.gap)

    def recover(self) -> None:
        """Drop closed sessions during recovery, because one long open session may span many closed ones."""
        # The frontier bounds the unread rows only if they were checked with the current lateness limit.
        is_bounded = not self.spec.accepts_any_order and not any(
            buffer.earlier_limits for buffer in self.buffers.values()
        )
        if self.is_recovering and self.closed is not None and is_bounded:
            self._drop_closed_rows(min(self.closed, self._min_frontier()))
        super().recover()

    def _min_frontier(self) -> int:
        return min((self.frontier(buffer.effective_clock) for buffer in self.buffers.values()), default=NEVER)

    def _drop_closed_rows(self, closed: int) -> None:
        if self.cuts:
            for buffer in self.buffers.values():
                kept = [table.filter(pc.greater_equal(table[TIME], self._cuts_of(table[KEY]))) for table in buffer.held]
                buffer.held = [table for table in kept if table.num_rows]
        self._take_closed_sessions(closed)

    def _cuts_of(self, keys: Any) -> Any:
        cuts = self.cuts.get(pc.unique(keys))
        return cuts["end"].take(pc.index_in(keys, cuts[KEY].combine_chunks())).fill_null(NEVER)

    def _take_closed_sessions(self, end: int, *, saves_cuts: bool = False) -> Call:
        """Remove and return the rows of the sessions that end at or before `end`.

        With `saves_cuts`, also record where `longest` split a session, so that a restart can drop earlier rows.
        """
        oldest_time = self._buffered_times().lowest
        shortest_session = min(self.rule.gap, self.rule.longest or self.rule.gap)
        if oldest_time + shortest_session > end:
            return Call({name: [] for name in self.spec.rows}, oldest_time, end)

        # A session can span partitions and inputs, so assign sessions to all buffered rows together.
        held = [(partition, table) for partition, buffer in sorted(self.buffers.items()) for table in buffer.held]
        keys = pa.concat_arrays([chunk for _, table in held for chunk in table[KEY].chunks])
        times = pa.concat_arrays([chunk for _, table in held for chunk in table[TIME].chunks])
        sessions = _assign_sessions(self.rule, keys, times)
        is_closed = pc.less_equal(sessions.ends, end)

        closed_rows = self._remove_closed_rows(held, sessions, is_closed)
        if saves_cuts:
            self._save_cuts(keys, sessions.ends, pc.and_(sessions.is_cut, is_closed))
        return Call(closed_rows, oldest_time, end)

    def _remove_closed_rows(
        self, held: list[tuple[PartitionId, pa.Table]], sessions: _RowSessions, is_closed: pa.Array
    ) -> dict[str, list[pa.Table]]:
        """Keep only the open sessions in the buffers. Return the other rows by input, with their session bounds.

        `held` lists all buffered tables. `sessions` and `is_closed` have one element per row, in the same order.
        """
        for buffer in self.buffers.values():
            buffer.held = []

        closed_rows: dict[str, list[pa.Table]] = {name: [] for name in self.spec.rows}
        first_row = 0
        for partition, table in held:
            input_name, _ = partition
            span = slice(first_row, first_row + table.num_rows)
            first_row = span.stop

            closed_count = is_closed[span].true_count
            if closed_count:
                with_bounds = table.append_column(START, sessions.starts[span]).append_column(END, sessions.ends[span])
                closed_rows[input_name].append(with_bounds.filter(is_closed[span]))
            if closed_count < table.num_rows:
                open_rows = table.filter(pc.invert(is_closed[span])) if closed_count else table
                self._buffer_rows(partition, open_rows)
        return closed_rows

    def _save_cuts(self, keys: pa.Array, ends: pa.Array, is_cut: pa.Array) -> None:
        """Store each key's last split point, so that a restart can drop the rows before it."""
        if not is_cut.true_count:
            return

        cut_rows = pa.table({KEY: keys, "end": ends}).filter(is_cut)
        last_cuts = cut_rows.group_by(KEY).aggregate([("end", "max")])
        self.cuts.put(pa.table({"end": last_cuts["end_max"], KEY: last_cuts[KEY], TIME: last_cuts["end_max"]}))


def create_windows(spec: Spec, wants_empty: bool, state: dict[str, Any] | None = None) -> Windows:
    """Create the `Windows` implementation that a pipeline needs."""
    if spec.sessions is not None:
        return SessionWindows(spec, spec.sessions, state)
    return Windows(spec, state, wants_empty=wants_empty)
