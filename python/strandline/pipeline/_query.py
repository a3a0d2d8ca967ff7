"""Runs a pipeline's SQL or Python function on its inputs, and returns the results as pyarrow tables."""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import integer, integers
from strandline._input.batch import visible
from strandline._schemas import is_by_topic
from strandline._strandline import _first_misfit
from strandline.pipeline import _copying as copying
from strandline.pipeline._fields import concat
from strandline.pipeline._frames import column_errors, to_table
from strandline.pipeline._function_engine import FunctionEngine
from strandline.pipeline._partition_buffer import END, TIME
from strandline.pipeline._result_order import sort_result
from strandline.pipeline._retyping import Retyping
from strandline.pipeline._specs import IS_PREVIOUS, NO_TOPIC, PipelineError
from strandline.pipeline._sql_engine import SqlEngine
from strandline.pipeline._time_order import in_time_order, with_time_columns_only
from strandline.pipeline._windows import in_their_windows

if TYPE_CHECKING:
    from strandline.pipeline._grid import Grid
    from strandline.pipeline._specs import Spec
    from strandline.pipeline._windows import Call


class Query:
    """Runs a pipeline's SQL or function, and converts its inputs and results."""

    def __init__(self, spec: Spec) -> None:
        """Check that the query has a parameter for each input."""
        self.spec = spec
        self._needs_window_end = False

        for schema in spec.output_schema.values() if is_by_topic(spec.output_schema) else [spec.output_schema]:
            if schema is not None:
                # Validate the schema: this raises if it is invalid.
                _first_misfit(pa.table({}), schema, spec.value_format)

        names = [*spec.rows, *spec.tables, *spec.states, *spec.frames]
        self.engine: FunctionEngine | SqlEngine
        if isinstance(spec.query, str | dict):
            self.engine = SqlEngine(spec, spec.query, names)
        else:
            self.engine = FunctionEngine(spec, spec.query, names)
        self._retyping = Retyping(spec, self.engine, self._evaluate)

        self.wants_windows = "windows" in self.engine.frame_kinds and "windows" not in names
        if self.wants_windows:
            self._check_has_empty_windows()

    def _check_has_empty_windows(self) -> None:
        spec = self.spec
        if spec.window is None or spec.has_implicit_window:
            message = f"the query of pipeline {spec.name!r} uses windows, but the pipeline has no window"
            raise ValueError(message)
        if spec.sessions is not None:
            message = (
                f"the query of pipeline {spec.name!r} uses windows, which is not available with sessions because a "
                "session is never empty"
            )
            raise ValueError(message)

    def __call__(
        self, call: Call, empty: Mapping[str, pa.Table], tables: Mapping[str, pa.Table]
    ) -> dict[str, pa.Table]:
        """Run the query on one call, and return the results by topic.

        `empty` maps each `rows` input to an empty table with its columns. `window_end` is added to the inputs only if
        the query fails without it, so that `SELECT *` does not write that column.
        """
        spec = self.spec
        grid = self.spec.grid
        inputs = {name: self._build_input(name, [empty[name], *parts], call) for name, parts in call.rows.items()}
        inputs.update({name: visible(table) for name, table in tables.items()})
        inputs.update(spec.frames)
        results = self._retyping.run(inputs) if grid is None else self._run_on_windows(inputs, call, grid)
        if spec.sql is not None:
            return {topic: copying.with_originals(table) for topic, table in results.items()}

        for topic, table in results.items():
            # The schema of a state or an output decides its columns.
            if topic not in spec.states and spec.schema_of(topic) is None:
                keys = spec.keys_of(topic)
                kept = {*keys, spec.timestamp_of(topic) or ""}
                rows = [inputs[name] for name in spec.rows]
                results[topic] = copying.without_passed(table, rows, kept, has_key=bool(keys))
        return results

    def _run_on_windows(self, inputs: dict[str, pa.Table], call: Call, grid: Grid) -> dict[str, pa.Table]:
        """Run the query with the columns and the table that describe its windows, and sort the results."""
        spec = self.spec
        if self.wants_windows:
            bounds = integers(grid.boundaries(call.start, call.end))
            starts = bounds[:-1].cast(_instant(grid))
            ends = pc.add(bounds[1:], integer(spec.overlap)).cast(_instant(grid))
            inputs["windows"] = pa.table({"window_start": starts, "window_end": ends})

        results = None
        may_use_end = not spec.has_implicit_window and (spec.sql is None or "window_end" in spec.sql.words)
        if not self._needs_window_end and spec.sessions is None:
            with suppress(*column_errors() if may_use_end else ()):
                results = self._retyping.run(inputs)
        if results is None:
            results = self._retyping.run(
                inputs | {name: _with_ends(inputs[name], grid, spec.overlap) for name in spec.rows}
            )
            self._needs_window_end = True

        # Do not sort state results, because the last row for each key wins.
        return {
            topic: table if topic in spec.states else sort_result(spec, topic, table, call, grid)
            for topic, table in results.items()
        }

    def _build_input(self, name: str, parts: list[pa.Table], call: Call) -> pa.Table:
        if (grid := self.spec.grid) is None:
            return concat([visible(part) for part in parts])

        parts = [parts[0], *call.previous.get(name, []), *parts[1:]]
        table = in_time_order(self.spec.rows[name], concat([with_time_columns_only(part) for part in parts]))
        if self.spec.rows[name].previous and self.spec.marks_previous_rows:
            table = table.append_column(IS_PREVIOUS, pc.less(table[TIME], integer(call.start)))
        if self.spec.has_implicit_window:
            return visible(table)

        table, starts = in_their_windows(self.spec, call, table)
        bounds = {"window_start": starts}
        if self.spec.sessions is not None:
            bounds["window_end"] = table[END] if table.num_rows else starts

        table = visible(table)
        for bound, times in bounds.items():
            table = _with_field_prefixed(table, bound).append_column(bound, times.cast(_instant(grid)))
        return table

    def _evaluate(self, inputs: dict[str, pa.Table]) -> dict[str, pa.Table]:
        """Run the query, validate its return value, and convert it to an Arrow table for each output topic."""
        spec = self.spec
        results = self.engine.run(inputs)
        has_fixed_outputs = spec.sql is not None or not isinstance(results, Mapping)
        if not isinstance(results, Mapping):
            results = {spec.output or NO_TOPIC: results}

        if input_topics := [rows.topic for rows in spec.rows.values() if rows.topic in {*results} - {*spec.states}]:
            raise PipelineError(f"pipeline {spec.name!r} returns rows for {input_topics[0]}, which is its input")
        if spec.state_topic in results:
            raise PipelineError(f"pipeline {spec.name!r} returns rows for {spec.state_topic}, which is its state topic")

        tables = {}
        for topic, frame in results.items():
            if frame is not None:
                description = f"the result for {topic}" if topic else "the result"
                value_format = spec.inferred_format(topic)
                tables[topic] = to_table(
                    frame, description, spec.keys_of(topic), value_format, is_exact=spec.sql is not None
                )
        if spec.marks_previous_rows:
            # The marker depends on the batching, so it is never part of a result.
            for topic, table in tables.items():
                tables[topic] = table.select([name for name in table.column_names if name != IS_PREVIOUS])
        _check_tombstones(spec, tables, has_fixed_outputs)
        return tables


def _with_field_prefixed(table: pa.Table, name: str) -> pa.Table:
    """Free a column name by renaming the field `NAME`, if there is one, to `value.NAME`."""
    if name not in table.column_names:
        return table
    pattern = rf"(value\.)*{name}"
    return table.rename_columns(
        [f"value.{column}" if re.fullmatch(pattern, column) else column for column in table.column_names]
    )


def _check_tombstones(spec: Spec, results: dict[str, pa.Table], has_fixed_outputs: bool) -> None:
    """Validate the `tombstones` column of each result.

    `has_fixed_outputs` means that the set of results is the same in every call, so one of them must contain the column.
    """
    checked_results = {name: table for name, table in results.items() if table.num_rows or spec.sql is not None}
    configured_markers = {name: marker for name in checked_results if (marker := spec.tombstones_of(name)) is not None}
    present_markers = {
        name: marker for name, marker in configured_markers.items() if marker in checked_results[name].column_names
    }
    if has_fixed_outputs and configured_markers and not present_markers:
        missing = next(iter(configured_markers.values()))
        raise PipelineError(f"tombstones: no result of pipeline {spec.name!r} has a column {missing!r}")

    for name, column in present_markers.items():
        if (cells := checked_results[name][column]).type != pa.bool_():
            if cells.null_count < len(cells):
                raise PipelineError(f"tombstones: column {column!r} of the result is {cells.type}: it must be boolean")
            # An all-null column marks no tombstones, whatever its type.
            results[name] = checked_results[name].drop_columns(column)
        if not spec.keys_of(name) and name != NO_TOPIC and (name not in spec.states or name == spec.output):
            raise PipelineError(f"tombstones: a tombstone deletes a key, but topic {name} has no key=")


def _instant(grid: Grid) -> pa.DataType:
    return pa.timestamp("ms", grid.zone or "UTC")


def _with_ends(table: pa.Table, grid: Grid, overlap: int) -> pa.Table:
    """Add the column `window_end`, unless a field has that name."""
    if "window_end" in table.column_names:
        return table
    starts = pc.unique(table["window_start"])
    ends = integers(grid.end(start) + overlap for start in starts.cast(pa.int64()).to_pylist()).cast(starts.type)
    return table.append_column("window_end", ends.take(pc.index_in(table["window_start"], starts)))
