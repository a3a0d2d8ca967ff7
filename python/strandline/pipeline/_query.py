"""Runs a pipeline's SQL or Python function on its inputs, and returns the results as pyarrow tables."""

from __future__ import annotations

import inspect
import logging
import re
import sys
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from decimal import Decimal
from itertools import product
from typing import TYPE_CHECKING, Any, NamedTuple, get_type_hints

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import as_table, integer, integers
from strandline._base.optional import imported, needs
from strandline._base.times import millis_of
from strandline._input.batch import INTERNAL_PREFIX, visible
from strandline._input.column_types import leaf_types
from strandline._schemas import is_by_topic
from strandline._sending.frames import exported, written
from strandline._sending.objects import groups_of, has_inner_nanos, has_one_type
from strandline._sql import hints, nanoseconds
from strandline._strandline import _first_misfit
from strandline.pipeline import _copying as copying, _untyped as untyped
from strandline.pipeline._duck import durations, for_sql, relation_to_table
from strandline.pipeline._fields import concat
from strandline.pipeline._outputs import with_placeholders
from strandline.pipeline._partition_buffer import END, TIME, floor, is_sorted
from strandline.pipeline._specs import IS_PREVIOUS, PipelineError
from strandline.pipeline._sql import parsed, references_to
from strandline.pipeline._time_order import in_time_order, with_time_columns_only
from strandline.pipeline._windows import in_their_windows
from strandline.scan._arrays import has

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Sequence

    from strandline._input.column_types import Path
    from strandline.pipeline._grid import Grid
    from strandline.pipeline._specs import Spec
    from strandline.pipeline._windows import Call

LOG = logging.getLogger("strandline")
_PREFIXES = {"pl": "polars", "polars": "polars", "pd": "pandas", "pandas": "pandas"}
# Field metadata for a string column that contains JSON, and is written without quoting.
_JSON = {"ARROW:extension:name": "arrow.json"}
# The placeholder topic name for the result of a pipeline that has no output, and so can only be previewed.
NO_TOPIC = ""


def to_frame(table: pa.Table, kind: str) -> Any:
    """Convert a table to the DataFrame type `kind`: "pyarrow", "pandas", "polars", or "lazy" for a LazyFrame."""
    if kind == "pyarrow":
        return table
    for index, field in enumerate(table.schema):
        if has(field.type, pa.types.is_union):
            table = table.set_column(index, field.name, _with_one_type(table[index].to_pylist()))
    if kind == "pandas":
        needs("pandas", "a pandas pipeline")
        from strandline.scan import _for_pandas as for_pandas

        # Use nullable dtypes, so that a column's type does not depend on whether this call contains a null.
        return for_pandas.with_exact_cells(for_pandas.to_frame(table, types_mapper=for_pandas.stable_type))
    for index, field in enumerate(table.schema):
        if pa.types.is_interval(field.type):
            cells = durations(field.name, 'polars does not support: pass frame="pyarrow"', table[index])
            table = table.set_column(index, field.name, cells)
    frame = needs("polars", "a polars pipeline").from_arrow(table)
    return frame.lazy() if kind == "lazy" else frame


def _with_one_type(cells: list[Any]) -> pa.Array:
    """Convert union values, which pandas and polars do not support, to a single type. Fall back to JSON strings."""
    with suppress(pa.ArrowException, TypeError, ValueError, OverflowError):
        if groups_of(cells) == {Decimal, int}:
            cells = [cell if cell is None else Decimal(cell) for cell in cells]
        if has_one_type(cells, merges_numbers=True) and not any(map(has_inner_nanos, cells)):
            return pa.array(cells)

    texts = [cell if cell is None or isinstance(cell, str) else written(cell) for cell in cells]
    return pa.array(texts, pa.large_string())


def _collected(frame: Any, description: str, keys: Sequence[str], value_format: str | None) -> Any:
    """Evaluate a lazy DataFrame or a relation, and turn a named pandas index into columns."""
    polars = imported("polars")
    pandas = imported("pandas")
    duckdb = imported("duckdb")
    if duckdb is not None and isinstance(frame, duckdb.DuckDBPyRelation):
        return relation_to_table(frame, value_format == "protobuf")
    if polars is not None and isinstance(frame, polars.LazyFrame | polars.DataFrame):
        return frame.lazy().collect()

    if pandas is not None and isinstance(frame, pandas.DataFrame | pandas.Series):
        # pandas `groupby` puts its keys in the index.
        frame = pandas.DataFrame(frame)
        levels = {*frame.index.names} - {None}
        # Leave the index to `exported` if `reset_index` would fail or would give a key a multi-level name.
        if levels and levels.isdisjoint(frame.columns if frame.columns.nlevels == 1 else keys):
            return frame.reset_index()
        return frame

    if not hasattr(frame, "__arrow_c_stream__") and not hasattr(frame, "__arrow_c_array__"):
        message = (
            f"{description} is {type(frame).__name__}: it must be a polars or pandas DataFrame, a pyarrow table or a "
            "DuckDB relation"
        )
        raise TypeError(message)
    return frame


def to_table(
    frame: Any, description: str, keys: Sequence[str] = (), value_format: str | None = None, is_exact: bool = False
) -> pa.Table:
    """Convert any supported DataFrame to a table, as `send_table` does.

    `keys` are the record key columns. An empty DataFrame may omit them unless `is_exact` is true. `value_format` is
    `None` when converting an input.
    """
    polars = imported("polars")
    frame = _collected(frame, description, keys, value_format)

    is_json = value_format in (None, "json", "json-schema")
    converted: Any
    single_key = [*keys] if len(keys) == 1 else []
    converted, json_columns = exported(
        frame,
        whole=single_key,
        timestamp=None,
        keys=[*keys],
        values=[],
        is_json=is_json,
        value_format=value_format,
        is_for_query=True,
    )
    if polars is not None and isinstance(converted, polars.DataFrame):
        converted = converted.to_arrow(compat_level=polars.CompatLevel.oldest())
    table = as_table(converted)

    if duplicates := [name for name, count in Counter(table.column_names).items() if count > 1]:
        raise PipelineError(f"two columns of {description} are named {duplicates[0]!r}: rename one of them")
    if missing := [name for name in keys if name not in table.column_names and (table.num_rows or is_exact)]:
        raise PipelineError(
            f"key: {description} has no column {missing[0]!r}: its columns are {', '.join(table.column_names)}"
        )

    fields = [field.with_metadata(_JSON) if field.name in json_columns else field for field in table.schema]
    return pa.Table.from_arrays(table.columns, schema=pa.schema(fields)) if json_columns else table


def _kinds(function: Callable[..., Any]) -> dict[str, str]:
    """Return the DataFrame type that each parameter expects, based on its annotation."""
    hints: dict[str, Any] = {}
    # If an annotation cannot be resolved at run time, fall back to its source text.
    with suppress(NameError, TypeError):
        hints = get_type_hints(function)
    kinds = {}
    for name, parameter in inspect.signature(function).parameters.items():
        hint = hints.get(name, parameter.annotation)
        text = f"{hint.__module__}.{hint.__name__}" if isinstance(hint, type) else str(hint)
        kinds[name] = "lazy" if text.endswith("LazyFrame") else _PREFIXES.get(text.partition(".")[0], "pyarrow")
    return kinds


class _PotentialDoubles(NamedTuple):
    """A cached result of `Query._potential_double_columns`."""

    input_schemas: list[pa.Schema]
    columns: set[str]


class Query:
    """Runs a pipeline's SQL or function, and converts its inputs and results."""

    def __init__(self, spec: Spec) -> None:
        """Check that the query has a parameter for each input."""
        self.spec = spec
        self._connection: Any = None
        self._needs_window_end = False
        # The null-typed fields that had to be cast to strings for the query to succeed.
        self._paths_cast_to_text: list[Path] = []
        self._cached_doubles = _PotentialDoubles([], set())
        self._logged_untyped_paths: set[Path] = set()
        # The DuckDB type of each SQL result column, by topic and column name.
        self.sql_types: dict[str, dict[str, Any]] = {}

        for schema in spec.output_schema.values() if is_by_topic(spec.output_schema) else [spec.output_schema]:
            if schema is not None:
                # Validate the schema: this raises if it is invalid.
                _first_misfit(pa.table({}), schema, spec.value_format)

        names = [*spec.rows, *spec.tables, *spec.states, *spec.frames]
        self._positional_input: str | None = None
        if isinstance(spec.query, str | dict):
            self.frame_kinds = self._sql_kinds(names)
        else:
            self.frame_kinds = self._function_kinds(spec.query, names)

        self.wants_windows = "windows" in self.frame_kinds and "windows" not in names
        if self.wants_windows:
            self._check_has_empty_windows()

    def _sql_kinds(self, names: list[str]) -> dict[str, str]:
        """Check the input names, and return the DataFrame type of each table that the SQL can read."""
        spec = self.spec
        reads_windows = spec.sql is not None and spec.sql.reads_windows
        if len({name.lower() for name in names}) < len(names):
            message = f"two inputs of pipeline {spec.name!r} differ only in case, which SQL ignores: rename one"
            raise ValueError(message)
        return dict.fromkeys([*names, "windows"] if reads_windows else names, "pyarrow")

    def _function_kinds(self, function: Callable[..., Any], names: list[str]) -> dict[str, str]:
        """Check the function, and return the DataFrame type that it expects for each input."""
        kinds = _kinds(function)
        if inspect.iscoroutinefunction(function):
            message = f"the function of pipeline {self.spec.name!r} is async: it must be a regular function"
            raise TypeError(message)

        positional = self._positional_input = self._check_parameters(function, names, "windows" in kinds)
        if positional is None:
            return kinds
        first, *others = kinds
        return {positional: kinds[first]} | {name: kinds[name] for name in others if name != positional}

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

    def _check_parameters(self, function: Callable[..., Any], names: list[str], takes_windows: bool) -> str | None:
        """Check the function's parameters. Return the name of the only input if it must be passed by position."""
        signature = inspect.signature(function)
        windows = {"windows": None} if takes_windows else {}
        try:
            signature.bind(**dict.fromkeys(names) | windows)
        except TypeError as error:
            if len(names) == 1:
                with suppress(TypeError):
                    signature.bind(None, **windows)
                    return names[0]
            message = f"the function of pipeline {self.spec.name!r} needs a parameter for each of {names}: {error}"
            advice = "; to choose the names, pass inputs={'parameter': 'topic', ...}" if len(names) > 1 else ""
            raise TypeError(message + advice) from None
        return None

    @property
    def has_side_effects(self) -> bool:
        """Whether the query is SQL that writes files or commits, and so must not be rerun for checks."""
        return self.spec.sql is not None and not self.spec.sql.kinds.isdisjoint({"COPY", "EXPORT", "TRANSACTION"})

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
        results = self._run_with_retyping(inputs) if grid is None else self._run_on_windows(inputs, call, grid)
        return {topic: copying.with_originals(table) for topic, table in results.items()}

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
                results = self._run_with_retyping(inputs)
        if results is None:
            results = self._run_with_retyping(
                inputs | {name: _with_ends(inputs[name], grid, spec.overlap) for name in spec.rows}
            )
            self._needs_window_end = True

        # Do not sort state results, because the last row for each key wins.
        return {
            topic: table if topic in spec.states else self._sort_result(topic, table, call, grid)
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

    def _run_with_retyping(self, inputs: dict[str, pa.Table]) -> dict[str, pa.Table]:
        """Run the query. Fields that have had no value are null-typed, and are retried as strings if it fails."""
        if not (untyped_paths := untyped.untyped_parts(inputs)):
            return self._results_to_tables(self._run(inputs))

        self._log_untyped_columns(inputs, untyped_paths)
        was_cast_to_text = False
        try:
            results = self._results_to_tables(self._run(inputs))
        except self._retyping_errors() as error:
            if (retried := self._retry_with_text_casts(inputs, untyped_paths)) is None:
                if isinstance(error, column_errors()):
                    error.add_note(untyped.advice(untyped_paths))
                raise
            results = retried
            was_cast_to_text = True
        return self._without_guessed_types(results, inputs, untyped_paths, was_cast_to_text)

    def _without_guessed_types(
        self,
        results: dict[str, pa.Table],
        inputs: dict[str, pa.Table],
        untyped_paths: list[Path],
        was_cast_to_text: bool,
    ) -> dict[str, pa.Table]:
        """Keep the types that were guessed for null-typed fields out of the results' registered schemas."""
        typed_columns = {name for table in inputs.values() for name in table.column_names} - {
            path[1] for path in untyped_paths
        }
        for topic, table in results.items():
            # Plain JSON has no registered schema.
            if (value_format := self.spec.inferred_format(topic)) == "json":
                continue

            # Find the result columns whose types are only guesses. SQL can be rerun with other types to identify them.
            if self.spec.sql is None or self.has_side_effects or value_format == "json-schema":
                guessed_columns = untyped.default_types(
                    table, untyped_paths, "pandas" in self.frame_kinds.values() and value_format == "avro"
                )
            else:
                doubles = self._potential_double_columns(
                    inputs, untyped_paths, self._paths_cast_to_text if was_cast_to_text else [], self.spec.sql.words
                )
                guessed_columns = {
                    field.name for field in table.schema if field.name in doubles and field.type != pa.float64()
                }

            untyped_table = untyped.without_types(table, guessed_columns, was_cast_to_text, typed_columns)
            untyped_table = untyped.without_decimals(untyped_table, guessed_columns - self.spec.key_names())
            results[topic] = with_placeholders(untyped_table) if value_format == "protobuf" else untyped_table
        return results

    def _potential_double_columns(
        self, inputs: untyped.Tables, untyped_paths: list[Path], text_paths: list[Path], sql_words: Container[str]
    ) -> set[str]:
        """Return the SQL result columns that become doubles once a null-typed field gets fractional values.

        While the field is null-typed, `sum(field)` and `coalesce(field, 0.0)` are decimals, which schema evolution
        cannot promote to doubles. Each field is tested both as a double and as a list of doubles.
        """
        schemas = [table.schema for table in inputs.values()]
        if schemas != self._cached_doubles.input_schemas:
            double_columns = set()
            empty = {name: table[:0] for name, table in inputs.items()}
            empty = untyped.with_type(empty, [*{*text_paths} & {*untyped_paths}], pa.string())
            referenced_paths = [path for path in untyped_paths if path[-1].lower() in sql_words]

            for trial_path, trial_type in product(referenced_paths, (pa.float64(), pa.list_(pa.float64()))):
                # Ignore failures, since the query may not accept numbers or empty inputs.
                with suppress(sys.modules["duckdb"].Error, PipelineError, pa.ArrowException, OSError):
                    result = self._run(untyped.with_type(empty, [trial_path], trial_type))
                    for table in result.values() if isinstance(result, dict) else [result]:
                        double_columns |= {field.name for field in table.schema if field.type == pa.float64()}
            self._cached_doubles = _PotentialDoubles(schemas, double_columns)
        return self._cached_doubles.columns

    def _log_untyped_columns(self, inputs: dict[str, pa.Table], parts: list[Path]) -> None:
        """Warn once per null-typed column passed to pandas, where it behaves differently from its eventual type."""
        pandas_inputs = {
            name for name, table in inputs.items() if self.frame_kinds.get(name) == "pandas" and len(table)
        }
        columns = {path for path in parts if path[0] in pandas_inputs} - self._logged_untyped_paths
        if unlogged := sorted(path for path in columns if pa.types.is_null(inputs[path[0]][path[1]].type)):
            self._logged_untyped_paths |= {*unlogged}
            effect = "pandas receives None, so results may differ from a backfill"
            LOG.warning("pipeline %r: %s. %s", self.spec.name, effect, untyped.advice(unlogged))

    def _retyping_errors(self) -> tuple[type[BaseException], ...]:
        """Return the exception types that trigger a retry with other input types. For a function, that is any error."""
        polars = imported("polars")
        function_errors = (Exception, *([polars.exceptions.PanicException] if polars else []))
        return function_errors if self.spec.sql is None else column_errors()

    def _retry_with_text_casts(self, inputs: dict[str, pa.Table], parts: list[Path]) -> dict[str, pa.Table] | None:
        """Retry the query, casting as few null-typed fields to strings as possible. Return `None` if it still fails."""

        def attempt(texts: list[Path]) -> dict[str, pa.Table] | None:
            typed = untyped.with_type(inputs, texts, pa.string())
            with suppress(*self._retyping_errors()):
                return self._results_to_tables(self._run(typed))
            return None

        if self.has_side_effects:
            return attempt(parts)
        if (known := sorted({*self._paths_cast_to_text} & {*parts})) and (results := attempt(known)) is not None:
            return results
        self._paths_cast_to_text, results = untyped.fewest_texts(parts, attempt) or ([], None)
        return results

    def _results_to_tables(self, results: Any) -> dict[str, pa.Table]:
        """Validate the query's return value, and convert it to an Arrow table for each output topic."""
        spec = self.spec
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

    def _run(self, inputs: dict[str, pa.Table]) -> Any:
        query = self.spec.query
        if isinstance(query, str | dict):
            return self._run_sql(query, inputs)

        frames = {name: to_frame(table, self.frame_kinds.get(name, "pyarrow")) for name, table in inputs.items()}
        positional = [] if self._positional_input is None else [frames.pop(self._positional_input)]
        return query(*positional, **frames)

    def _run_sql(self, query: str | dict[str, str], inputs: dict[str, pa.Table]) -> Any:
        """Run the SQL statement, or one for each output, in a DuckDB transaction that is always rolled back."""
        duckdb = needs("duckdb", "a SQL pipeline")
        if self._connection is None:
            self._connection = duckdb.connect()
            self._connection.execute(f"SET TimeZone = '{self.spec.sql_zone}'")

        statement_types = self.spec.sql.kinds if self.spec.sql is not None else frozenset()
        forbids_attached_writes = "ATTACH" in statement_types and "TRANSACTION" not in statement_types
        # Use a transaction, so that objects that the SQL creates, such as macros, do not persist into the next call.
        self._connection.begin()
        try:
            if forbids_attached_writes:
                # A DuckDB transaction can write to only one database, so this write makes writes to attached databases
                # fail.
                self._connection.execute(f'CREATE TABLE memory.main."{INTERNAL_PREFIX}" (unused INTEGER)')
            if isinstance(query, dict):
                return {name: self._select(name, statement, inputs) for name, statement in query.items()}
            return self._select(self.spec.output or NO_TOPIC, query, inputs)
        except duckdb.TransactionException as error:
            if not forbids_attached_writes:
                raise
            message = (
                f"the SQL of pipeline {self.spec.name!r} writes to an attached database, which would be rolled back"
            )
            raise PipelineError(f"{message}: select the rows, and copy them from the output topic") from error
        finally:
            self._connection.rollback()

    def _select(self, topic: str, query: str, inputs: dict[str, pa.Table]) -> pa.Table:
        """Run one statement. Its `*` omits the record columns, and passes on the hidden columns if possible."""
        spec = self.spec
        sql = parsed(query)
        # The columns that the options need from the result.
        needed = {*spec.keys_of(topic), *(spec.states[topic].schema.names if topic in spec.states else ())}
        needed.add(spec.timestamp_of(topic) or "")

        tables = {}
        for name, table in inputs.items():
            used = {*references_to(name, (query,)).columns, *needed}
            unused = [column for column in copying.record_columns(table) if column not in used]
            tables[name] = table.drop_columns(unused) if len(unused) < table.num_columns else table

        columns = {column for table in tables.values() for column in table.column_names}
        hidden = [] if spec.keys_of(topic) or not sql.passes_rows else [copying.RECORD_KEY]
        if sql.passes_rows and spec.schema_of(topic) is None:
            copied = [column for column in columns if column.lower() not in sql.selected and column not in needed]
            hidden += [copying.ORIGINAL + column for column in copied]

        result = None
        if not columns.isdisjoint(hidden):
            # This fails if the hidden columns give the sides of a UNION different widths.
            with suppress(sys.modules["duckdb"].BinderException):
                result = self._bind(query, tables, hidden)
        if result is None:
            result = self._bind(query, tables, [])
        self.sql_types[topic] = dict(zip(result.columns, result.types, strict=True))
        rows = copying.without_hidden(relation_to_table(result, spec.inferred_format(topic) == "protobuf"), hidden)

        fields = {column for table in tables.values() for column in copying.value_columns(table)}
        starred = columns - fields if sql.columns is None else set()
        return copying.without_starred(rows, starred - {copying.RECORD_KEY}, sql.selected, needed)

    def _bind(self, query: str, inputs: dict[str, pa.Table], hidden: list[str]) -> Any:
        """Return the relation of a statement, whose inputs have only these hidden columns."""
        used_columns = self.spec.sql.columns if self.spec.sql else None
        tables = {
            name: for_sql(name, copying.without_hidden(table, hidden), used_columns) for name, table in inputs.items()
        }
        try:
            result = self._relation(query, tables)
        except sys.modules["duckdb"].BinderException as error:
            for name in inputs.keys() & {*self.spec.rows, *self.spec.tables}:
                named = self.spec.date_fields(name) - {*copying.record_columns(inputs[name]), "window_start"}
                for path, kind in leaf_types(inputs[name].schema).items():
                    if path[0].lower() in named and pa.types.is_temporal(kind):
                        error.add_note(hints.parsed_as_time(".".join(path), f"input {name!r}"))
            raise
        if result is None:
            raise PipelineError(f"the SQL of pipeline {self.spec.name!r} returns no rows: it must end with a SELECT")
        return result

    def _relation(self, query: str, tables: dict[str, pa.Table]) -> Any:
        connection = self._connection
        for name, table in tables.items():
            connection.register(name, table)
        try:
            return connection.sql(query)
        except sys.modules["duckdb"].BinderException as error:
            if not nanoseconds.are_unsupported(error):
                raise

        for name, table in tables.items():
            connection.register(name, nanoseconds.as_microseconds(connection, table))
        return connection.sql(query)

    def _sort_result(self, topic: str, table: pa.Table, call: Call, grid: Grid) -> pa.Table:
        """Sort a result by time, so that the row order does not depend on the number of windows per call."""
        unsortable = (pa.types.is_null, pa.types.is_nested, pa.types.is_dictionary, pa.types.is_interval)
        window_columns = ["window_start"] if self.spec.sessions is None else ["window_end", "window_start"]
        time_columns = [column for column in (*window_columns, *self.spec.time_names()) if column in table.column_names]
        primary_sort_columns = [
            column for column in time_columns if not any(is_kind(table[column].type) for is_kind in unsortable)
        ]
        temporal = [
            field.name for field in table.schema if pa.types.is_timestamp(field.type) or pa.types.is_date(field.type)
        ]

        statement = self.spec.query[topic] if isinstance(self.spec.query, dict) else self.spec.query
        is_ordered = isinstance(statement, str) and parsed(statement).is_ordered
        # Every integer is on a boundary of the implicit 1 ms windows, so any column could pass for a time there.
        if not primary_sort_columns and table.num_rows > 1 and not self.spec.has_implicit_window:
            # The query may have renamed its time column, so look for it among the temporal columns.
            primary_sort_columns = _guess_time_columns(table, temporal, call, grid, is_ordered)[:1]
        # Other temporal columns break ties, unless the query's own ORDER BY already does.
        columns = [*dict.fromkeys(primary_sort_columns if is_ordered else primary_sort_columns + temporal)]
        return table if not columns or _is_in_order(table, columns) else table.sort_by(_ascending(columns))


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


def _guess_time_columns(table: pa.Table, stamps: list[str], call: Call, grid: Grid, is_ordered: bool) -> list[str]:
    """Guess the time columns to sort by, for a result that has neither `window_start` nor an input's time column."""
    numbers = [field.name for field in table.schema if field.type == pa.int64()]
    times = {column: millis_of(table[column]) for column in stamps + numbers}
    spans = {column: pc.min_max(cells).as_py() for column, cells in times.items() if cells.null_count < table.num_rows}
    within = [column for column, span in spans.items() if call.start <= span["min"] and span["max"] <= call.end]
    boundaries = [column for column in within if floor(times[column], grid).equals(times[column])]
    rising = [column for column in stamps if column in spans and is_sorted(times[column])]

    if is_ordered:
        return [] if any(spans[column]["min"] < spans[column]["max"] for column in rising) else boundaries
    return [column for column in rising + stamps if column in within] or boundaries


def _is_in_order(table: pa.Table, columns: list[str]) -> bool:
    """Return whether rows are known to be sorted by these columns. Checking is much faster than sorting."""
    is_tied = None
    for column in columns:
        cells = table[column]
        if cells.null_count or not (pa.types.is_temporal(cells.type) or pa.types.is_integer(cells.type)):
            return False

        is_descending = pc.greater(cells[:-1], cells[1:])
        if pc.any(is_descending if is_tied is None else pc.and_(is_tied, is_descending)).as_py():
            return False
        is_equal = pc.equal(cells[:-1], cells[1:])
        is_tied = is_equal if is_tied is None else pc.and_(is_tied, is_equal)
    return True


def _ascending(columns: list[str]) -> list[tuple[str, str]]:
    return [(name, "ascending") for name in columns]


def _instant(grid: Grid) -> pa.DataType:
    return pa.timestamp("ms", grid.zone or "UTC")


def column_errors() -> tuple[type[Exception], ...]:
    """Return the exception types that the query libraries raise for a missing or mistyped column."""
    library_errors = []
    if polars := imported("polars"):
        library_errors.append(polars.exceptions.PolarsError)
    if duckdb := imported("duckdb"):
        library_errors.append(duckdb.BinderException)
    return (KeyError, NameError, AttributeError, TypeError, pa.ArrowException, *library_errors)


def _with_ends(table: pa.Table, grid: Grid, overlap: int) -> pa.Table:
    """Add the column `window_end`, unless a field has that name."""
    if "window_end" in table.column_names:
        return table
    starts = pc.unique(table["window_start"])
    ends = integers(grid.end(start) + overlap for start in starts.cast(pa.int64()).to_pylist()).cast(starts.type)
    return table.append_column("window_end", ends.take(pc.index_in(table["window_start"], starts)))
