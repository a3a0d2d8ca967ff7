"""Checks that a query's result does not depend on how its input rows are batched."""

from __future__ import annotations

import hashlib
import itertools
import json
import warnings
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import FALSE
from strandline._sending.frames import written
from strandline.pipeline._fields import concat
from strandline.pipeline._keyed import identities
from strandline.pipeline._memory import replayed
from strandline.pipeline._partition_buffer import NEVER, TIME, between
from strandline.pipeline._rounding import floats_differ, has_rows, may_have_floats
from strandline.pipeline._specs import PipelineError
from strandline.pipeline._windows import Call, ordering_times
from strandline.scan._arrays import has
from strandline.scan._last_rows import last_of_each_key

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from strandline.pipeline._memory import StateStore
    from strandline.pipeline._query import Query
    from strandline.pipeline._specs import Spec

Tables = dict[str, pa.Table]
# A run stops checking its query once a call with this many rows has passed the check.
CHECKED_ROWS = 1000
# The size up to which small calls are accumulated for a check.
_ACCUMULATED_BYTES = 16 << 20
# The maximum number of extra state rows that `check_hidden` passes to the query.
_HIDDEN_ROWS = 100_000
_ONLY_OWN_KEYS = "when every input has the state's key columns, each call receives only the state rows for its own keys"
_SKIP_ADVICE = "If that is intended, pass check=False to run or start, or --no-check to strandline run"
_PREVIOUS_ADVICE = (
    "omit the earlier rows from the result (QUALIFY NOT is_previous in SQL), use at most previous= earlier rows per "
    'by= key, break ties in the event time with "offset", and aggregate only by window_start, with a window'
)
_NONDETERMINISM = (
    "The results also differ between two calls with the same rows, so the likely cause is nondeterminism, such as the "
    "current time, random numbers or a variable outside the query"
)
_UNSORTABLE = (
    pa.types.is_nested,
    pa.types.is_float16,
    pa.types.is_dictionary,
    pa.types.is_interval,
    lambda kind: isinstance(kind, pa.BaseExtensionType),
)


class _Split(NamedTuple):
    """A call, and smaller calls that must return the same results."""

    whole: Call
    parts: list[Call]


def slices(query: Query, call: Call, count: int) -> list[Call]:
    """Split a call into at most `count` smaller calls that cover the same rows."""
    if not call.count:
        return []
    if query.spec.grid is None:
        return _row_slices(call, count)
    return _window_slices(query, call, count)


def _row_slices(call: Call, count: int) -> list[Call]:
    def piece(table: pa.Table, index: int) -> pa.Table:
        return table[table.num_rows * index // count : table.num_rows * (index + 1) // count]

    calls = []
    for index in range(count):
        sliced = Call({name: [piece(table, index) for table in tables] for name, tables in call.rows.items()})
        if sliced.count:
            calls.append(sliced)
    return calls


def _window_slices(query: Query, call: Call, count: int) -> list[Call]:
    """Split a query call at window boundaries into up to `count` smaller calls, with similar numbers of windows."""
    spec = query.spec
    tables = [table for parts in call.rows.values() for table in parts]
    if spec.sessions is None:
        tables = [between(table.select([TIME]), call.start, call.end) for table in tables]

    starts = _distinct_ordering_times(spec, call, tables)
    inner_boundaries = [starts[len(starts) * index // count].as_py() for index in range(1, count) if len(starts)]
    boundaries = sorted({call.start, *inner_boundaries, call.end})

    calls = []
    for start, end in itertools.pairwise(boundaries):
        sliced = call.part(spec, start, end)
        # Omit empty slices, unless the query asks for empty windows.
        if query.wants_windows or sliced.in_windows() or (not spec.has_margins and sliced.count):
            calls.append(sliced)
    return calls


def _distinct_ordering_times(spec: Spec, call: Call, tables: list[pa.Table]) -> pa.Array:
    """Return the distinct ordering times of these rows, in ascending order."""
    times = [pc.unique(ordering_times(spec, call, table).times) for table in tables]
    return pa.concat_arrays(times).unique().sort()


def batching_error(
    spec: Spec, results: Tables, slice_count: int, slice_results: Iterable[Tables], rerun: Callable[[], Tables]
) -> str | None:
    """Return an error message if running a call in `slice_count` slices changes its results.

    `rerun` repeats the unsliced call, which shows whether a difference has another cause than the batching.
    """
    # A query that reads its own output as a table sees different rows in each call.
    if slice_count < 2 or any(table.topic in results for table in spec.tables.values()):
        return None

    sliced = list(slice_results)
    if _first_difference(spec, results, sliced, slice_count) is None:
        return None

    repeated = rerun()
    clock_columns = {topic: _clock_columns(table, repeated.get(topic)) for topic, table in results.items()}
    results, repeated, *sliced = (_without_columns(tables, clock_columns) for tables in (results, repeated, *sliced))
    if (problem := _first_difference(spec, results, sliced, slice_count)) is None:
        return None

    message = f"the query of pipeline {spec.name!r} returns {problem}"
    if _first_difference(spec, results, [repeated], 1) is None:
        return message
    return f"{message}. {_NONDETERMINISM}"


def _clock_columns(result: pa.Table, repeated: pa.Table | None) -> list[str]:
    """Return the time columns whose values differ between two identical calls, as those of `now()` do."""
    if repeated is None or repeated.num_rows != result.num_rows:
        return []

    names = []
    for field in _sortable_fields(result):
        is_time = pa.types.is_temporal(field.type) and field.name in repeated.column_names
        if is_time and not result[field.name].sort().equals(repeated[field.name].sort()):
            names.append(field.name)
    return names


def _without_columns(results: Tables, names: dict[str, list[str]]) -> Tables:
    """Drop the columns that `names` lists for each topic."""
    return {
        topic: table.select([name for name in table.column_names if name not in names.get(topic, ())])
        for topic, table in results.items()
    }


def _first_difference(spec: Spec, results: Tables, sliced: list[Tables], slice_count: int) -> str | None:
    for topic in {*results, *itertools.chain(*sliced)}:
        whole = [results[topic]] if topic in results else []
        parts = [result[topic] for result in sliced if topic in result]
        # A stateful query may emit one row per key and call to a keyed output, so only the last rows must agree.
        if spec.states and (spec.keys_of(topic) or topic == spec.output in spec.states):
            whole = _current_rows(spec, topic, whole)
            parts = _current_rows(spec, topic, parts)

        if (problem := _difference(spec, topic, whole, parts, slice_count)) is not None:
            return problem
    return None


def _current_rows(spec: Spec, topic: str, results: list[pa.Table]) -> list[pa.Table]:
    """Return the last row of each key in a keyed output, unless that row deletes the key."""
    tables = [table for table in results if table.num_rows]
    if not tables:
        return []

    rows = concat(tables)
    keys = spec.keys_of(topic) or spec.states[topic].key
    # A key column is missing if it depends on the clock, and every row then has its own key.
    if {*keys} <= {*rows.column_names}:
        rows = last_of_each_key(rows, identities(rows[key] for key in keys))

    tombstone_column = spec.tombstones_of(topic)
    if tombstone_column in rows.column_names:
        rows = rows.filter(pc.invert(rows[tombstone_column].fill_null(FALSE))).drop_columns(tombstone_column)
    return [rows]


def _difference(spec: Spec, topic: str, whole: list[pa.Table], parts: list[pa.Table], slice_count: int) -> str | None:
    """Describe how the slices' results differ from the `whole` result, and how to avoid that."""
    general_advice = "joins require margins, list aggregates require ORDER BY, and LIMIT is not supported"
    advice = f"so its output would depend on timing: {_batching_advice(spec)}; {general_advice}"

    whole_rows = sum(table.num_rows for table in whole)
    part_rows = sum(table.num_rows for table in parts)
    if whole_rows != part_rows:
        noun = "row" if whole_rows == 1 else "rows"
        return f"{whole_rows:,} {noun} in a single batch but {part_rows:,} in {slice_count} batches, {advice}"
    if not whole_rows:
        return None

    both = concat(_without_unions([table for table in whole + parts if table.num_rows]))
    single = both[:whole_rows]
    batched = both[whole_rows:]
    if (column := _differing_column(single, batched)) is not None:
        return f"different values of {column!r} in {slice_count} batches than in a single batch, {advice}"

    if _reorders_a_key(spec, topic, single, batched):
        return (
            "each key's rows in an order that depends on timing, so a key's last record could be outdated: joins and "
            'GROUP BY do not preserve order, so end the query with an ORDER BY, for example on "offset"'
        )
    return None


def _batching_advice(spec: Spec) -> str:
    if spec.states:
        return f"each result must take the state into account, and {_ONLY_OWN_KEYS}"
    if spec.previous_inputs:
        return _PREVIOUS_ADVICE
    if spec.window:
        return "group by window_start"
    return "aggregates need a window, and lag or a running total needs sl.state"


def _without_unions(tables: list[pa.Table]) -> list[pa.Table]:
    """Convert union columns to strings, because equal values can get different union types in different slices."""
    names = {field.name for table in tables for field in table.schema if has(field.type, pa.types.is_union)}

    if not names:
        return tables

    def column(table: pa.Table, name: str) -> Any:
        return [*map(_comparable, table[name].to_pylist())] if name in names else table[name]

    return [pa.table({name: column(table, name) for name in table.column_names}) for table in tables]


def _comparable(cell: object) -> str | None:
    """Return canonical JSON for a value or JSON string, ignoring null fields, field order and numeric types."""

    def fields(pairs: list[tuple[str, object]]) -> dict[str, object]:
        return {name: part for name, part in pairs if part is not None}

    with suppress(ValueError):
        cell = json.loads(cell if isinstance(cell, str) else written(cell), parse_int=float, object_pairs_hook=fields)
    return None if cell is None else json.dumps(cell, sort_keys=True, default=repr)


def _sortable_fields(table: pa.Table) -> list[pa.Field]:
    return [field for field in table.schema if not any(is_kind(field.type) for is_kind in _UNSORTABLE)]


def _differing_column(single: pa.Table, batched: pa.Table) -> str | None:
    """Return the name of a column whose values differ between two tables, ignoring row order."""
    floats_last = sorted(_sortable_fields(single), key=lambda field: pa.types.is_floating(field.type))
    if order := [(field.name, "ascending") for field in floats_last]:
        single = single.sort_by(order)
        batched = batched.sort_by(order)

    differing = [field for field in single.schema if _differ(single[field.name], batched[field.name])]
    if not differing:
        return None
    # Rounding can also change the sort order, and `_differ` compares nested floats exactly.
    if all(may_have_floats(field.type) for field in differing) and has_rows(batched, single, counts_duplicates=True):
        return None
    return str(differing[0].name)


def _reorders_a_key(spec: Spec, topic: str, single: pa.Table, batched: pa.Table) -> bool:
    """Return whether two tables with the same rows order the rows of some record key differently."""
    keys = spec.keys_of(topic)
    if not keys or not {*keys} <= {field.name for field in _sortable_fields(single)}:
        return False

    order = [(key, "ascending") for key in keys]
    single = single.sort_by(order)
    batched = batched.sort_by(order)
    return any(_differ(single[field.name], batched[field.name]) for field in _sortable_fields(single))


def _differ(left: Any, right: Any) -> bool:
    """Return whether two columns differ, ignoring the rounding of plain floats and the order of unsortable values."""
    if left.equals(right):
        return False
    if any(is_kind(left.type) for is_kind in _UNSORTABLE):
        return sorted(map(repr, left.to_pylist())) != sorted(map(repr, right.to_pylist()))
    return not pa.types.is_floating(left.type) or floats_differ(left, right)


def _digest_of(query: object) -> str:
    """Return a hash of a query's SQL or bytecode."""
    code = getattr(query, "__code__", None)
    identity = query if isinstance(query, str | dict) else code and (code.co_code, code.co_names)
    return hashlib.sha256(repr(identity).encode()).hexdigest()[:16]


class BatchingCheck:
    """Applies the batching checks of `preview` to the first calls of a run.

    Calling a function can be expensive, so a later run repeats no check that the same function has passed.
    """

    def __init__(self, query: Query, saved: list[Any] | None, *, is_enabled: bool) -> None:
        """Resume from `saved`, an earlier result of `state()`. If the query has changed, it is checked again."""
        self.query = query
        self._digest = _digest_of(query.spec.query)
        # `saved` is the query's digest, the row count that has passed, and optionally a dict of further state.
        if not saved or saved[0] != self._digest:
            saved = [self._digest, 0]

        function_state = saved[2] if len(saved) > 2 else {}
        # The row count of the largest call that passed `check`.
        self._passed_row_count: int = saved[1]
        # The largest row count per input that passed `check_hidden`.
        self._passed_with_hidden = Counter[str](function_state.get("hidden", {}))
        self._earlier: Call | None = None
        self._has_checked_empty_call = False

        self._may_rerun_query = is_enabled and not query.spec.has_side_effects

    def state(self) -> list[Any]:
        """Return the data to save in the checkpoint."""
        state: list[Any] = [self._digest, self._passed_row_count]
        if self.query.spec.sql is None:
            state.append({"hidden": dict(self._passed_with_hidden)})
        return state

    def rows_to_reread(self, call: Call) -> int:
        """Return how many rows from before a restart `check` lacks, because the run's first call is too small."""
        spec = self.query.spec
        can_accumulate = spec.grid is None and spec.sql is not None and not spec.states and self._may_rerun_query
        if not can_accumulate or self._passed_row_count >= CHECKED_ROWS:
            return 0
        return max(0, self._next_checked_count - call.count)

    def note_earlier_rows(self, call: Call) -> None:
        """Include rows from before a restart in the next check."""
        self._earlier = call

    @property
    def _next_checked_count(self) -> int:
        return min(CHECKED_ROWS, max(2, 4 * self._passed_row_count))

    def check(self, call: Call, results: Tables, empty_inputs: Tables, run: Callable[[Call, Tables], Tables]) -> None:
        """Rerun a call in two slices and compare the results, if the call is much larger than any checked so far.

        Calls without results are skipped. `run` runs the query, given a call and the rows of each state.
        """
        spec = self.query.spec
        if not results or not self._may_rerun_query:
            return
        self._check_without_new_rows(call, run)
        if self._passed_row_count >= CHECKED_ROWS or not self._may_rerun_query:
            return

        # The first calls of an unwindowed query may be too small to split, so SQL is checked on accumulated rows.
        checked_call = self._accumulate(call) if spec.grid is None and spec.sql is not None else call
        if checked_call.count < self._next_checked_count:
            return

        def compare(whole: Call, parts: list[Call]) -> str | None:
            if spec.states:
                replay = partial(replayed, spec, empty=empty_inputs, run=run)
                return batching_error(spec, replay([whole]), 2, [replay(parts)], partial(replay, [whole]))
            unsliced = results if whole is call else run(whole, {})
            return batching_error(spec, unsliced, 2, (run(part, {}) for part in parts), partial(run, whole, {}))

        for whole, parts in _splits(self.query, _sampled(spec, checked_call)):
            self._passed_row_count = checked_call.count
            self._verify(partial(compare, whole, parts))

    def _check_without_new_rows(self, call: Call, run: Callable[[Call, Tables], Tables]) -> None:
        """Raise if the query returns rows without any new input, as an ungrouped aggregate does.

        This covers the first calls of a query while they are too small to split.
        """
        spec = self.query.spec
        is_unsplittable = spec.grid is None and spec.sql is not None and call.count == 1
        is_due = not self._passed_row_count and (is_unsplittable or any(call.previous.values()))
        if not is_due or self._has_checked_empty_call or spec.states or self.query.wants_windows:
            return

        self._has_checked_empty_call = True
        try:
            results = run(replace(call, rows={name: [] for name in call.rows}), {})
        except Exception:  # a real call always has new rows, so the query may require them
            return
        if any(table.topic in results for table in spec.tables.values()):
            return
        if any(table.num_rows for table in results.values()):
            problem = f"the query of pipeline {spec.name!r} returns rows for a batch without new rows"
            raise PipelineError(
                f"{problem}, so its output would depend on timing: {_batching_advice(spec)}. {_SKIP_ADVICE}"
            )

    def _accumulate(self, call: Call) -> Call:
        """Prepend the rows of earlier small calls, because an aggregate cannot be detected in calls of a single row."""
        whole = call
        if self._earlier is not None:
            whole = Call({name: _joined([*tables, *call.rows[name]]) for name, tables in self._earlier.rows.items()})

        size = sum(table.nbytes for tables in whole.rows.values() for table in tables)
        self._earlier = whole if whole.count < CHECKED_ROWS and size < _ACCUMULATED_BYTES else None
        return whole

    def check_hidden(
        self, call: Call, empty_inputs: Tables, state_store: StateStore, run: Callable[[Call, Tables], Tables]
    ) -> None:
        """Raise if the results change when the query also receives the state rows of keys that are not in the call."""
        spec = self.query.spec
        if not spec.states or not self._may_rerun_query:
            return

        counts = {name: min(CHECKED_ROWS, sum(map(len, tables))) for name, tables in call.rows.items()}
        if all(count <= 4 * self._passed_with_hidden[name] for name, count in counts.items()):
            return

        def compare() -> str | None:
            """Return an error if the results depend on hidden state rows, that is, those of keys outside the call."""
            sample = _sampled(spec, call)
            visible_rows = state_store.visible_rows(sample, empty_inputs)
            hidden_rows = state_store.hidden_rows(sample, empty_inputs, _HIDDEN_ROWS)
            with_hidden = visible_rows | {
                name: pa.concat_tables([visible_rows[name], rows]) for name, rows in hidden_rows.items()
            }
            if not hidden_rows or not _lacks_rows(spec, run(sample, visible_rows), run(sample, with_hidden)):
                return None

            # Ignore nondeterministic queries, such as those that use the current time or random numbers.
            if _lacks_rows(spec, run(sample, visible_rows), run(sample, visible_rows)):
                return None

            problem = (
                f"returns different results with all rows of state {min(hidden_rows)!r} than with the rows that a call "
                "receives"
            )
            return f"the query of pipeline {spec.name!r} {problem}: {_ONLY_OWN_KEYS}, so rename the state's key"

        # There is nothing to check while every state is empty.
        if any(map(len, state_store.rows.values())):
            self._passed_with_hidden |= Counter(counts)
            self._verify(compare)

    def _verify(self, compare: Callable[[], str | None]) -> None:
        """Run a comparison, and raise if it finds different results."""
        try:
            problem = compare()
        except Warning:
            raise
        except Exception as error:  # this does not show that the real call's result is wrong
            message = f"the query of pipeline {self.query.spec.name!r} fails on a subset of its rows: {error!r}"
            warnings.warn(f"{message}. {_SKIP_ADVICE}", stacklevel=1)
            self._may_rerun_query = False
            return
        if problem is not None:
            raise PipelineError(f"{problem}. {_SKIP_ADVICE}")


def _splits(query: Query, call: Call) -> list[_Split]:
    """Return the comparisons that check a call, or an empty list if it cannot be split."""
    spec = query.spec
    names = [name for name, tables in call.rows.items() if any(map(len, tables))]
    if not spec.states or spec.grid is not None or len(names) < 2:
        splits = [_Split(call, slices(query, call, 2))]
    elif halves := _halves_by_rank(spec, call):
        # A stateful query depends on the row order across inputs, so its slices must preserve that order.
        splits = [_Split(call, halves)]
    else:
        # Rows of the same rank are ordered only within their input, so check each input alone.
        no_rows: dict[str, list[pa.Table]] = {name: [] for name in call.rows}
        single_inputs = [replace(call, rows=no_rows | {name: call.rows[name]}) for name in names]
        splits = [_Split(whole, slices(query, whole, 2)) for whole in single_inputs]
    return [split for split in splits if len(split.parts) > 1]


def _halves_by_rank(spec: Spec, call: Call) -> list[Call]:
    """Split an unwindowed call at its median distinct rank. Return an empty list if all rows share one rank."""
    tables = [table for parts in call.rows.values() for table in parts]
    ranks = _distinct_ordering_times(spec, call, tables)
    if len(ranks) < 2:
        return []
    middle = ranks[len(ranks) // 2].as_py()
    return [call.part(spec, NEVER, middle), call.part(spec, middle, -NEVER)]


def _lacks_rows(spec: Spec, results: Tables, others: Tables) -> bool:
    """Return whether `others` is missing an output row of `results`, apart from rounding."""
    topics = [topic for topic in results if topic not in spec.states or topic == spec.output]
    no_rows = pa.table({})
    return not all(has_rows(others.get(topic, no_rows), results[topic], counts_duplicates=False) for topic in topics)


def _joined(tables: list[pa.Table]) -> list[pa.Table]:
    return [concat(tables).combine_chunks()] if tables else []


def _sampled(spec: Spec, call: Call) -> Call:
    """Reduce a call to about `CHECKED_ROWS` rows: a prefix if unwindowed, and every nth row otherwise."""
    if (stride := call.count // CHECKED_ROWS) < 2:
        return call

    def some(table: pa.Table) -> pa.Table:
        if spec.grid is None:
            return table[: table.num_rows // stride + 1]
        return table.take(pa.arange(0, len(table), stride))

    return replace(call, rows={name: [some(table) for table in tables] for name, tables in call.rows.items()})
