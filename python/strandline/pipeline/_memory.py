"""Passes `state` inputs to each query call, and applies the call's results to them. This module does no I/O.

`ttl` is measured in *ordering time* (see `ordering_times`), which does not depend on batching: a row's rank if there is
no window, and otherwise the start of its window or the end of its session. A call is split wherever a key expires
between two of its rows.
"""

from __future__ import annotations

from functools import partial
from itertools import pairwise
from typing import TYPE_CHECKING, Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import FALSE, empty_table, integer
from strandline._base.times import cast
from strandline._input.batch import DELETED, visible
from strandline.pipeline._fields import concat
from strandline.pipeline._keyed import KeyedRows, identities
from strandline.pipeline._partition_buffer import KEY, NEVER, TIME
from strandline.pipeline._specs import PipelineError
from strandline.pipeline._windows import ordering_times

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from strandline.pipeline._specs import Spec
    from strandline.pipeline._windows import Call

Tables = dict[str, pa.Table]


class _ExpiryGap(NamedTuple):
    """The times of two consecutive rows between which their key expires. Gaps sort by their end."""

    end: int
    start: int


class _CallState(NamedTuple):
    """What one call uses of a `state` input."""

    rows: pa.Table
    # The call's keys, which are null if the inputs lack the key columns. With a `ttl`, the table also has each key's
    # `first` and `last` ordering time.
    key_spans: pa.Table


class StateStore:
    """The current rows of a pipeline's `state` inputs."""

    def __init__(self, spec: Spec) -> None:
        """Create an empty `KeyedRows` for each `state` input."""
        self.spec = spec
        self.rows = {name: KeyedRows(state.schema, state.ttl) for name, state in spec.states.items()}

    def pieces(self, call: Call, empty: Tables) -> list[Call]:
        """Split a call so that no key expires within a piece."""
        gaps: list[_ExpiryGap] = []
        for name, rows in self.rows.items():
            if rows.ttl is not None and self._is_keyed(name, empty) and call.count:
                gaps += self._expiry_gaps(name, call)
        if not gaps:
            return [call]

        cuts = [NEVER if self.spec.grid is None else call.start]
        for end, start in sorted(gaps):
            if start >= cuts[-1]:
                cuts.append(end)
        cuts.append(-NEVER if self.spec.grid is None else call.end)
        return [call.part(self.spec, start, end) for start, end in pairwise(cuts)]

    def _expiry_gaps(self, name: str, call: Call) -> list[_ExpiryGap]:
        """Return the gaps between a call's rows in which a key of the state `name` expires."""
        seen = self._keys_and_times(name, call).sort_by([(KEY, "ascending"), (TIME, "ascending")])
        earlier = seen[:-1]
        later = seen[1:]
        is_gap = pc.and_(pc.equal(earlier[KEY], later[KEY]), self.rows[name].is_expired(earlier, later[TIME]))

        ends = later[TIME].filter(is_gap).to_pylist()
        starts = earlier[TIME].filter(is_gap).to_pylist()
        return [_ExpiryGap(end, start) for end, start in zip(ends, starts, strict=True)]

    def call(self, call: Call, empty: Tables, run: Callable[[Tables], Tables]) -> Tables:
        """Call `run` with the state rows for one piece, apply its state updates, and return its topic outputs."""
        given = {name: self._rows_for_call(name, call, empty) for name in self.rows}
        results = run({name: rows for name, (rows, _) in given.items()})
        for name, (rows, spans) in given.items():
            result = results.get(name) if name == self.spec.output else results.pop(name, None)
            self._apply_result(name, call, rows, spans, result)
        return results

    def visible_rows(self, call: Call, empty_inputs: Tables) -> Tables:
        """Return the rows of each state that a call receives."""
        return {name: self._rows_for_call(name, call, empty_inputs).rows for name in self.rows}

    def hidden_rows(self, call: Call, empty_inputs: Tables, limit: int) -> Tables:
        """Return up to `limit` rows of each state that a call does not receive because it lacks their keys.

        States without such rows are omitted.
        """
        hidden = {}
        for name, state in self.rows.items():
            # If the inputs lack the key columns, a call receives the whole state.
            if not self._is_keyed(name, empty_inputs):
                continue

            call_keys = self._keys_and_times(name, call)
            rows = state.sample(limit)
            rows = rows.filter(pc.invert(pc.is_in(rows[KEY], call_keys[KEY].combine_chunks())))
            # An expired row stays stored until the next sweep, but no call would receive it.
            rows = rows.filter(pc.invert(state.is_expired(rows, pc.max(call_keys[TIME]))))
            if rows.num_rows:
                hidden[name] = rows
        return hidden

    def current(self) -> Tables:
        """Return all rows that have not expired."""
        tables = {}
        for name, state in self.rows.items():
            rows = state.get()
            tables[name] = visible(rows.filter(pc.invert(state.is_expired(rows, state.clock))))
        return tables

    def _is_keyed(self, name: str, empty: Tables) -> bool:
        """Return whether every `rows` input contains the key columns of the state `name`."""
        return all({*self.spec.states[name].key} <= {*rows.column_names} for rows in empty.values())

    def _cast_column(self, name: str, table: pa.Table, column: str, what: str) -> Any:
        kind = self.spec.states[name].schema.field(column).type
        if column not in table.column_names or table[column].null_count == table.num_rows:
            return pa.chunked_array([pa.nulls(table.num_rows, kind)])
        try:
            return cast(table[column], kind)
        except (pa.ArrowInvalid, pa.ArrowNotImplementedError, pa.ArrowTypeError) as error:
            message = (
                f"column {column!r} of {what} cannot be converted to {kind}, its type in the schema of state {name!r}"
            )
            raise PipelineError(f"{message}: {error}") from error

    def _keys_and_times(self, name: str, call: Call, has_keys: bool = True) -> pa.Table:
        """Return the state key and ordering time of each row in a call. Times are raised to the state's clock."""
        state = self.rows[name]
        key_columns = self.spec.states[name].key
        parts = [empty_table(pa.schema({KEY: pa.large_binary(), TIME: pa.int64()}))]
        for input_name, tables in call.rows.items():
            for table in tables:
                if state.ttl:
                    rows, times = ordering_times(self.spec, call, table)
                else:
                    rows = table
                    times = pa.repeat(integer(NEVER), rows.num_rows)

                if has_keys:
                    # Encode each row's key columns as a single binary value.
                    keys = identities(
                        self._cast_column(name, rows, column, f"input {input_name!r}") for column in key_columns
                    )
                else:
                    keys = pa.nulls(rows.num_rows, pa.large_binary())
                parts.append(pa.table({KEY: keys, TIME: pc.max_element_wise(times, integer(state.clock))}))
        return pa.concat_tables(parts)

    def _rows_for_call(self, name: str, call: Call, empty_inputs: Tables) -> _CallState:
        """Return the state rows that a call receives, and the call's keys."""
        state = self.rows[name]
        is_keyed = self._is_keyed(name, empty_inputs)
        call_keys = self._keys_and_times(name, call, is_keyed)
        # Keys need deduplicating only to compute their first and last times.
        key_time_spans = pa.table({KEY: call_keys[KEY] if state.ttl is None else pc.unique(call_keys[KEY])})
        rows = state.get(key_time_spans[KEY] if is_keyed else None)

        if state.ttl is not None:
            for side, order in (("first", "ascending"), ("last", "descending")):
                ordered = call_keys.sort_by([(TIME, order)])
                indices = pc.index_in(key_time_spans[KEY], ordered[KEY].combine_chunks())
                key_time_spans = key_time_spans.append_column(side, ordered[TIME].take(indices))
            first_times = _key_times(key_time_spans, "first", rows[KEY], state.clock)
            rows = rows.filter(pc.invert(state.is_expired(rows, first_times)))
        return _CallState(rows, key_time_spans)

    def _apply_result(self, name: str, call: Call, given: pa.Table, spans: pa.Table, result: pa.Table | None) -> None:
        """Store a call's result in a state, and advance the clock that expires its keys.

        `given` holds the state rows that the call received, and `spans` the call's keys with their first and last
        times.
        """
        state = self.rows[name]
        # The keys are null if the inputs lack the state's key columns.
        is_keyed = not spans[KEY].null_count
        changes = [] if result is None or not result.num_rows else [self._result_to_changes(name, result)]
        if changes and is_keyed and call.count:
            self._require_seen(name, changes[0], spans)

        if state.ttl is not None and is_keyed:
            # Every input row renews its key's `ttl`, even if the result does not update that key.
            changes.insert(0, given.append_column(DELETED, pa.repeat(FALSE, given.num_rows)))
        if changes:
            rows = pa.concat_tables(changes)
            if state.ttl is not None:
                times = _key_times(spans, "last", rows[KEY], state.clock)
                rows = rows.set_column(rows.column_names.index(TIME), TIME, times)
            state.put(rows)

        if state.ttl is not None and spans.num_rows:
            state.advance(pc.max(spans["last"]).as_py())

    def _result_to_changes(self, name: str, result: pa.Table) -> pa.Table:
        """Cast a result to the state's schema, and add the `KEY`, `TIME` and `DELETED` columns."""
        state = self.spec.states[name]
        description = f"the result for {name}"
        count = result.num_rows

        tombstone_column = self.spec.tombstones_of(name)
        is_deleted = (
            result[tombstone_column].fill_null(FALSE)
            if tombstone_column in result.column_names
            else pa.repeat(FALSE, count)
        )
        # A result with only deletions needs only the key columns.
        required_columns = state.key if pc.all(is_deleted).as_py() else state.schema.names
        if missing := [column for column in required_columns if column not in result.column_names]:
            raise PipelineError(
                f"{description} is missing the state column {missing[0]!r}: its columns are {result.column_names}"
            )

        columns = {column: self._cast_column(name, result, column, description) for column in state.schema.names}
        internal = {
            KEY: identities(map(columns.get, state.key)),
            TIME: pa.nulls(count, pa.int64()),
            DELETED: is_deleted,
        }
        return pa.table(columns | internal)

    def _require_seen(self, name: str, changes: pa.Table, spans: pa.Table) -> None:
        replaced = changes[KEY].filter(pc.invert(changes[DELETED]))
        if self.rows[name].has_others(replaced, spans[KEY]):
            message = (
                f"pipeline {self.spec.name!r} would replace a row of state {name!r} that its query did not receive"
            )
            advice = "each call receives only the state for its input keys, so rename a key that the query computes"
            raise PipelineError(f"{message}: {advice}")


def replayed(spec: Spec, calls: Iterable[Call], empty: Tables, run: Callable[[Call, Tables], Tables]) -> Tables:
    """Run calls starting from an empty state, and return their results together with the final state."""
    store = StateStore(spec)
    parts: dict[str, list[pa.Table]] = {}
    for call in calls:
        for piece in store.pieces(call, empty):
            for topic, table in store.call(piece, empty, partial(run, piece)).items():
                parts.setdefault(topic, []).append(table)
    return store.current() | {topic: concat(tables) for topic, tables in parts.items()}


def _key_times(spans: pa.Table, side: str, keys: Any, clock: int) -> Any:
    """Return the first or last ordering time of each key. Keys without rows use the time of the whole call."""
    call_time = (pc.min if side == "first" else pc.max)(spans[side]).as_py()
    times = spans[side].take(pc.index_in(keys, spans[KEY].combine_chunks()))
    return times.fill_null(integer(clock if call_time is None else call_time))
