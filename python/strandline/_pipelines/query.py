"""Calls the SQL or the function of a pipeline with its inputs, and returns the result as pyarrow tables."""

from __future__ import annotations

import inspect
import re
import sys
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, get_type_hints

import pyarrow as pa

from strandline._frames import exported
from strandline._optional import needs
from strandline._pipelines.columns import visible
from strandline._pipelines.duck import for_sql, of_relation
from strandline._pipelines.specs import PipelineError
from strandline._pipelines.windows import INSTANT, OFFSET, PARTITION, TIME, concat, floor

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from strandline._pipelines.specs import Spec
    from strandline._pipelines.windows import Call

_PREFIXES = {"pl": "polars", "polars": "polars", "pd": "pandas", "pandas": "pandas"}
_NULLABLE = {
    pa.type_for_alias(name.lower()): name for bits in (8, 16, 32, 64) for name in (f"Int{bits}", f"UInt{bits}")
}
_NULLABLE[pa.bool_()] = "boolean"
# Marks a column of text that is written as the JSON that it is.
_JSON = {"ARROW:extension:name": "arrow.json"}
_USES_WINDOWS = re.compile(r"\b(from|join)\s+windows\b|,\s*windows\b", re.IGNORECASE)
_DEFINES_WINDOWS = re.compile(r"\bwindows\s*(\([^()]*\)\s*)?\bas\s*((not\s+)?materialized\s*)?\(", re.IGNORECASE)


def _changes_as_object(kind: pa.DataType) -> bool:
    """Return whether values of this type lose something within the objects that pandas makes of a nested column."""
    is_lossy = pa.types.is_map(kind) or pa.types.is_temporal(kind) or kind in (pa.float32(), pa.float16())
    return is_lossy or any(_changes_as_object(kind.field(at).type) for at in range(kind.num_fields))


def to_frame(table: pa.Table, kind: str) -> Any:
    """Convert a table to a frame of pyarrow, pandas, polars, or a lazy one of polars."""
    if kind == "pyarrow":
        return table
    if kind == "pandas":
        # Otherwise one null would make floats of a column's integers, in some calls only.
        pandas = needs("pandas", "a pipeline on pandas frames")

        def dtype(of: pa.DataType) -> Any:
            if of in _NULLABLE:
                return pandas.api.types.pandas_dtype(_NULLABLE[of])
            return pandas.ArrowDtype(of) if pa.types.is_nested(of) and _changes_as_object(of) else None

        return table.to_pandas(types_mapper=dtype, integer_object_nulls=True)
    for at, field in enumerate(table.schema):
        if pa.types.is_interval(field.type):
            table = table.set_column(at, field.name, _durations(field.name, table[at].to_pylist()))
    frame = needs("polars", "a pipeline on polars frames").from_arrow(table)
    return frame.lazy() if kind == "lazy" else frame


def _durations(column: str, intervals: list[Any]) -> pa.Array:
    """Convert DuckDB's intervals, which polars lacks."""
    if any(it and it.months for it in intervals):
        raise PipelineError(f'column {column!r} has intervals with months, which polars lacks: pass frame="pyarrow"')
    micros = [it and it.days * 86_400_000_000 + it.nanoseconds // 1000 for it in intervals]
    return pa.array(micros, pa.duration("us"))


def to_table(frame: Any, what: str, keys: Sequence[str] = (), value_format: str = "json") -> pa.Table:
    """Convert a frame of any library to a table, as `send_table` does. `keys` are the columns of its records' key."""
    polars, pandas = sys.modules.get("polars"), sys.modules.get("pandas")
    duckdb, is_json = sys.modules.get("duckdb"), value_format in ("json", "json-schema")
    if duckdb is not None and isinstance(frame, duckdb.DuckDBPyRelation):
        frame = of_relation(frame, value_format == "protobuf")
    elif polars is not None and isinstance(frame, polars.LazyFrame | polars.DataFrame):
        frame = frame.lazy().collect()
    elif pandas is not None and isinstance(frame, pandas.DataFrame | pandas.Series):
        # The keys of `groupby` are in the index.
        frame = pandas.DataFrame(frame)
        frame = frame if all(name is None for name in frame.index.names) else frame.reset_index()
    elif not hasattr(frame, "__arrow_c_stream__") and not hasattr(frame, "__arrow_c_array__"):
        sentence = f"{what} is {type(frame).__name__}: it must be a frame of polars, pandas, pyarrow or DuckDB"
        raise TypeError(sentence)
    converted: Any
    converted, json_columns = exported(frame, [*keys] if len(keys) == 1 else [], None, [*keys], [], is_json)
    if polars is not None and isinstance(converted, polars.DataFrame):
        converted = converted.to_arrow(compat_level=polars.CompatLevel.oldest())
    table = pa.table(converted)
    if same := [name for name, count in Counter(table.column_names).items() if count > 1]:
        raise PipelineError(f"two columns of {what} are named {same[0]!r}: rename one of them")
    if missing := [name for name in keys if name not in table.column_names and table.num_rows]:
        raise PipelineError(f"key: {what} has no column {missing[0]!r}: it has {', '.join(table.column_names)}")
    fields = [it.with_metadata(_JSON) if it.name in json_columns else it for it in table.schema]
    return pa.Table.from_arrays(table.columns, schema=pa.schema(fields)) if json_columns else table


def _kinds(function: Callable[..., Any]) -> dict[str, str]:
    """Return the kind of frame for each parameter, by its annotation."""
    hints: dict[str, Any] = {}
    # A name in an annotation may be unknown at run time. Then its text decides.
    with suppress(NameError, TypeError):
        hints = get_type_hints(function)
    kinds = {}
    for name, parameter in inspect.signature(function).parameters.items():
        hint = hints.get(name, parameter.annotation)
        text = f"{hint.__module__}.{hint.__name__}" if isinstance(hint, type) else str(hint)
        kinds[name] = "lazy" if text.endswith("LazyFrame") else _PREFIXES.get(text.partition(".")[0], "pyarrow")
    return kinds


class Query:
    """The query of a pipeline."""

    def __init__(self, spec: Spec) -> None:
        """Check that the query has a parameter for each input."""
        self.spec = spec
        self._connection: Any = None
        names = [*spec.rows, *spec.tables]
        if isinstance(spec.query, str):
            needs("duckdb", "a pipeline in SQL")
            is_given = _USES_WINDOWS.search(spec.query) and (spec.window or not _DEFINES_WINDOWS.search(spec.query))
            self.kinds = dict.fromkeys([*names, "windows"] if is_given else names, "pyarrow")
            if len({name.lower() for name in names}) < len(names):
                sentence = f"two inputs of pipeline {spec.name!r} differ only in case, which SQL ignores: rename one"
                raise ValueError(sentence)
        else:
            self.kinds = _kinds(spec.query)
            if inspect.iscoroutinefunction(spec.query):
                sentence = f"the function of pipeline {spec.name!r} is async: it must be an ordinary one"
                raise TypeError(sentence)
            try:
                inspect.signature(spec.query).bind(**dict.fromkeys({*names, *({"windows"} & {*self.kinds})}))
            except TypeError as error:
                sentence = f"the function of pipeline {spec.name!r} needs a parameter for each of {names}: {error}"
                raise TypeError(sentence) from None
        self.wants_windows = "windows" in self.kinds and "windows" not in names
        if self.wants_windows and spec.window is None:
            sentence = f"the query of pipeline {spec.name!r} uses windows, and the pipeline has no window"
            raise ValueError(sentence)

    def __call__(
        self, call: Call, empty: Mapping[str, pa.Table], tables: Mapping[str, pa.Table]
    ) -> dict[str, pa.Table]:
        """Return the results by topic. `empty` has the columns of each input of rows."""
        inputs = {name: self._input(name, [empty[name], *parts]) for name, parts in call.rows.items()}
        inputs.update({name: visible(table) for name, table in tables.items()})
        if self.wants_windows and (size := self.spec.window):
            starts, ends = range(call.start, call.end, size), range(call.start + size, call.end + size, size)
            inputs["windows"] = pa.table(
                {"window_start": pa.array(starts, INSTANT), "window_end": pa.array(ends, INSTANT)}
            )
        results = self._run(inputs)
        if not isinstance(results, Mapping):
            if results is not None and self.spec.output is None:
                sentence = (
                    f"pipeline {self.spec.name!r} has no output: name a topic, or return a dict of topic to frame"
                )
                raise PipelineError(sentence)
            results = {self.spec.output: results}
        if looped := [rows.topic for rows in self.spec.rows.values() if rows.topic in results]:
            sentence = f"pipeline {self.spec.name!r} returns rows for {looped[0]}, which is its input"
            raise PipelineError(sentence)
        if self.spec.state_topic in results:
            sentence = f"pipeline {self.spec.name!r} returns rows for {self.spec.state_topic}, which has its state"
            raise PipelineError(sentence)
        return {topic: self._result(topic, frame) for topic, frame in results.items() if frame is not None}

    def _result(self, topic: str, frame: Any) -> pa.Table:
        key = self.spec.key_of(topic)
        keys = [key] if isinstance(key, str) else key or []
        return self._sorted(to_table(frame, f"the result for {topic}", keys, self.spec.value_format))

    def _input(self, name: str, parts: list[pa.Table]) -> pa.Table:
        table = concat(parts)
        if self.spec.window is None:
            return visible(table)
        # The time column may be finer than milliseconds.
        exact = [it for it in self.spec.rows[name].time_names if it in table.column_names][:1]
        table = table.sort_by([(column, "ascending") for column in (TIME, *exact, PARTITION, OFFSET)])
        starts = floor(table[TIME], self.spec.window).cast(INSTANT)
        table = visible(table)
        if "window_start" in table.column_names:
            table = table.rename_columns(
                [f"value.{it}" if re.fullmatch(r"(value\.)*window_start", it) else it for it in table.column_names]
            )
        return table.append_column("window_start", starts)

    def _run(self, inputs: dict[str, pa.Table]) -> Any:
        if not isinstance(self.spec.query, str):
            return self.spec.query(
                **{name: to_frame(it, self.kinds.get(name, "pyarrow")) for name, it in inputs.items()}
            )
        if self._connection is None:
            self._connection = needs("duckdb", "a pipeline in SQL").connect()
            self._connection.execute("SET TimeZone = 'UTC'")
        # What the SQL creates, such as a macro, must not reach the next call.
        self._connection.begin()
        try:
            return self._select(self.spec.query, inputs)
        finally:
            self._connection.rollback()

    def _select(self, query: str, inputs: dict[str, pa.Table]) -> pa.Table:
        for name, table in inputs.items():
            self._connection.register(name, for_sql(name, table))
        if (result := self._connection.sql(query)) is None:
            raise PipelineError(f"the SQL of pipeline {self.spec.name!r} returns no rows: it must end with a SELECT")
        return of_relation(result, self.spec.value_format == "protobuf")

    def _sorted(self, table: pa.Table) -> pa.Table:
        """Sort a result by its times, so that a pipeline that reads it rejects nothing."""
        # The query may have renamed the start of the window.
        stamps = (it.name for it in table.schema if pa.types.is_timestamp(it.type) or pa.types.is_date(it.type))
        own = (it for rows in self.spec.rows.values() for it in (rows.time, *rows.time_names))
        times = dict.fromkeys(["window_start", *own, *stamps])
        unsortable = (pa.types.is_null, pa.types.is_nested, pa.types.is_dictionary, pa.types.is_interval)
        columns = [it for it in times if it in table.column_names and not any(of(table[it].type) for of in unsortable)]
        return table.sort_by([(name, "ascending") for name in columns]) if self.spec.window and columns else table
