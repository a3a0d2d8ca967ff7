"""Groups rows into sessions, and decides which of them go into which call: a state machine without I/O.

A lane's frontier is `clock - lateness`, and a session closes when every frontier has reached its end. The lanes hold
only the rows of open sessions. A restart also reads rows of closed sessions, and drops them: their sessions end no
later than before. That is not so after `longest` has cut a session, so `cuts` keeps the last such end of each key.
"""

from __future__ import annotations

from bisect import bisect_left
from itertools import pairwise
from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.compute as pc

from strandline.pipeline._keyed import KeyedRows
from strandline.pipeline._partition_buffer import END, KEY, NEVER, START, TIME
from strandline.pipeline._windows import Call, Windows
from strandline.scan._arrays import row_numbers

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline.pipeline._specs import Sessions, Spec


def _bounds(rule: Sessions, keys: Any, times: Any) -> tuple[Any, Any, Any]:
    """Return the start and the end of each row's session, and whether `longest` has cut that session."""
    rows = pa.table({"key": keys.dictionary_encode().indices, "time": times})
    order = pc.sort_indices(rows, [("key", "ascending"), ("time", "ascending")])
    keys, times = rows["key"].chunk(0).take(order), times.take(order)
    is_after_gap = pc.greater_equal(pc.subtract(times[1:], times[:-1]), rule.gap)
    is_first = pa.concat_arrays([pa.array([True]), pc.or_(pc.not_equal(keys[1:], keys[:-1]), is_after_gap)])
    if rule.longest is not None:
        is_first = _with_cuts(is_first, times, rule.longest)
    starts, lasts = _firsts_and_lasts(is_first, times)
    ends = uncut = pc.add(lasts, rule.gap)
    if rule.longest is not None:
        ends = pc.min_element_wise(uncut, pc.add(starts, rule.longest))
    session = pc.subtract(pc.cumulative_sum(is_first.cast(pa.int64())), 1).take(pc.sort_indices(order))
    return starts.take(session), ends.take(session), pc.less(ends, uncut).take(session)


def _firsts_and_lasts(is_first: Any, times: Any) -> tuple[Any, Any]:
    return times.filter(is_first), times.filter(pa.concat_arrays([is_first[1:], pa.array([True])]))


def _with_cuts(is_first: Any, times: Any, longest: int) -> Any:
    """Also mark each row that begins a session because the session before it has lasted for `longest`."""
    starts, lasts = _firsts_and_lasts(is_first, times)
    if not (long := pc.indices_nonzero(pc.greater_equal(pc.subtract(lasts, starts), longest)).to_pylist()):
        return is_first
    spans, cuts = [*pairwise([*pc.indices_nonzero(is_first).to_pylist(), len(times)])], []
    for first, end in map(spans.__getitem__, long):
        run, index = times[first:end].to_pylist(), 0
        while (index := bisect_left(run, run[index] + longest, index)) < len(run):
            cuts.append(first + index)
    return pc.or_(is_first, pc.is_in(row_numbers(len(times)), pa.array(cuts, pa.int64())))


class SessionWindows(Windows):
    """The lanes of a pipeline with sessions. All sessions that end at `closed` or earlier have gone into calls."""

    def __init__(self, spec: Spec, rule: Sessions, state: dict[str, Any] | None = None) -> None:
        """Create it, or restore it from `state()`. The caller loads and saves `cuts`."""
        super().__init__(spec, False, state)
        self.rule = rule
        self._watermark: int = state["watermark"] if state else NEVER
        # A cut matters until the session after it has closed.
        self.cuts = KeyedRows(pa.schema({"end": pa.int64()}), rule.gap + (rule.longest or 0))

    def state(self) -> dict[str, Any]:
        """Return the state as plain values."""
        return {**super().state(), "watermark": self._watermark}

    @property
    def _first_open(self) -> int:
        return NEVER

    @property
    def watermark(self) -> int:
        """The time before which no later call has a row: the start of the oldest open session."""
        return self._watermark

    def closing_clock(self, name: str) -> int:
        """Return a clock at which all open sessions close."""
        return self._times()[1] + self.rule.gap + self.spec.lateness if self.waiting else NEVER

    def calls(self) -> Iterator[Call]:
        """Close what can be closed, and yield the call for it."""
        if self.is_recovering or (end := self._min_frontier()) <= (NEVER if self.closed is None else self.closed):
            return
        call = self._take(end, saves_cuts=True)
        self.cuts.advance(end)
        self.closed, self._watermark = end, min(end, self._times()[0])
        self.used += call.count
        if call.count:
            yield call

    def whole(self) -> Call:
        """Return one call with all sessions, also the open ones."""
        return self._take(self._times()[1] + self.rule.gap)

    def recover(self) -> None:
        """Drop the rows of closed sessions already during a restart, because one long session may span many."""
        if self.is_recovering and self.closed is not None:
            self._forget(min(self.closed, self._min_frontier()))
        super().recover()

    def _min_frontier(self) -> int:
        return min((self.frontier(lane.latest) for lane in self.lanes.values()), default=NEVER)

    def _forget(self, closed: int) -> None:
        for lane in self.lanes.values() if self.cuts else ():
            kept = (table.filter(pc.greater_equal(table[TIME], self._cuts_of(table[KEY]))) for table in lane.held)
            lane.held = [table for table in kept if table.num_rows]
        self._take(closed)

    def _cuts_of(self, keys: Any) -> Any:
        cuts = self.cuts.get(pc.unique(keys))
        return cuts["end"].take(pc.index_in(keys, cuts[KEY].combine_chunks())).fill_null(NEVER)

    def _take(self, end: int, saves_cuts: bool = False) -> Call:
        """Remove the rows of the sessions that end at `end` or earlier, and return them."""
        call = Call({name: [] for name in self.spec.rows}, self._times()[0], end)
        held = [(key, table) for key, lane in sorted(self.lanes.items()) for table in lane.held]
        if call.start + min(self.rule.gap, self.rule.longest or self.rule.gap) > end:
            return call
        keys, times = (
            pa.concat_arrays([chunk for _, table in held for chunk in table[name].chunks]) for name in (KEY, TIME)
        )
        starts, ends, is_cut = _bounds(self.rule, keys, times)
        is_closed, position = pc.less_equal(ends, end), 0
        for lane in self.lanes.values():
            lane.held = []
        for key, table in held:
            span, position = slice(position, position + table.num_rows), position + table.num_rows
            if count := is_closed[span].true_count:
                rows = table.append_column(START, starts[span]).append_column(END, ends[span])
                call.rows[key[0]].append(rows.filter(is_closed[span]))
            if count < table.num_rows:
                self._hold(key, table.filter(pc.invert(is_closed[span])) if count else table)
        if saves_cuts and (is_cut := pc.and_(is_cut, is_closed)).true_count:
            cuts = pa.table({KEY: keys, "end": ends}).filter(is_cut).group_by(KEY).aggregate([("end", "max")])
            self.cuts.put(pa.table({"end": cuts["end_max"], KEY: cuts[KEY], TIME: cuts["end_max"]}))
        return call


def windows_of(spec: Spec, wants_empty: bool, state: dict[str, Any] | None = None) -> Windows:
    """Return the state machine for the windows of a pipeline."""
    return Windows(spec, wants_empty, state) if spec.sessions is None else SessionWindows(spec, spec.sessions, state)
