"""Converts between pyarrow tables and the DataFrames of polars, pandas and DuckDB."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from decimal import Decimal
from typing import TYPE_CHECKING, Any

import pyarrow as pa

from strandline._base.arrow import as_table
from strandline._base.optional import imported, needs
from strandline._sending.frames import exported, written
from strandline._sending.objects import groups_of, has_inner_nanos, has_one_type
from strandline.pipeline._duck import durations, relation_to_table
from strandline.pipeline._specs import PipelineError
from strandline.scan._arrays import has

if TYPE_CHECKING:
    from collections.abc import Sequence


# Field metadata for a string column that contains JSON, and is written without quoting.
_JSON = {"ARROW:extension:name": "arrow.json"}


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


def column_errors() -> tuple[type[Exception], ...]:
    """Return the exception types that the query libraries raise for a missing or mistyped column."""
    library_errors = []
    if polars := imported("polars"):
        library_errors.append(polars.exceptions.PolarsError)
    if duckdb := imported("duckdb"):
        library_errors.append(duckdb.BinderException)
    return (KeyError, NameError, AttributeError, TypeError, pa.ArrowException, *library_errors)
