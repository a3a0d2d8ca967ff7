"""The one conversion of an Arrow table to a `pandas.DataFrame`, which works like a frame that pandas has made itself.

Integers beside nulls would become floating point numbers, which round those of more than 53 bits. They get the nullable
types of pandas instead, and Python's integers inside lists and structs. And pyarrow creates an array for the headers of
each row, which takes longer than everything else. If no row has headers, one empty, read-only array serves for all.
"""

from __future__ import annotations

import json
import warnings
from contextlib import suppress
from itertools import repeat
from typing import TYPE_CHECKING, Any

import numpy as np
import pandas as pd
import pyarrow as pa

from strandline.scan._arrays import has, is_view, replaced, without_views

if TYPE_CHECKING:
    from strandline._strandline import NativeScan


def to_frame(table: pa.Table, **options: Any) -> pd.DataFrame:
    """Convert a table, with the options of `pyarrow.Table.to_pandas`.

    Integers are nullable only beside nulls. With `types_mapper=stable_type`, no type depends on the values.
    """
    has_mapper = bool(options.get("types_mapper"))
    # pandas copies the views at the top into objects of its own, and cannot use any others.
    if has_mapper or any(not is_view(kind) and has(kind, is_view) for kind in table.schema.types):
        table = without_views(table)
    converted = {} if has_mapper else _convert_special_columns(table, "integer_object_nulls" not in options)
    others = table.drop_columns([*converted])
    # A destroyed table crashes the process at its next use, and frees nothing while `table` has the same buffers.
    options = {"split_blocks": True, "integer_object_nulls": True, **options, "self_destruct": False}
    try:
        frame = others.to_pandas(**options)
    except (ValueError, OverflowError):
        for index, name in enumerate(others.column_names):
            others = others.set_column(index, name, _convertible(others.select([index]), options)[0])
        frame = others.to_pandas(**options)
    columns = {name: converted[name] if name in converted else frame[name] for name in table.column_names}
    # Arrow's memory is read-only. This is the only copy of a column of numbers; pandas leaves out times with a zone.
    columns |= {name: column.copy() for name, column in columns.items() if isinstance(column.dtype, pd.DatetimeTZDtype)}
    for field in others.schema:
        if has(field.type, _is_list_of_numbers) and frame[field.name].dtype == object:
            columns[field.name] = np.fromiter(map(_writable, frame[field.name]), dtype=object, count=len(frame))
    return pd.DataFrame(columns, index=frame.index, copy=True)


def restore_dtypes(frame: pd.DataFrame, table: pa.Table, scan: NativeScan) -> pd.DataFrame:
    """Apply the pandas dtypes that a declared schema records beyond its Arrow types, as `read_parquet` does."""
    described = json.loads(scan.declared_metadata("pandas") or "{}")
    contents = dict(scan.columns)
    for column in described.get("columns", ()):
        name = column["field_name"]
        # A field with the name of a metadata column has a prefix.
        if contents.get(name) == name and f"value.{name}" in contents:
            name = f"value.{name}"
        if name not in contents:
            continue
        if isinstance(frame[name].dtype, pd.CategoricalDtype):
            details = column["metadata"] or {}
            # Values outside the declared categories are kept.
            categories = dict.fromkeys([*details.get("categories", ()), *frame[name].cat.categories])
            is_ordered = "categories" in details and details["ordered"]
            frame[name] = frame[name].cat.set_categories(list(categories), ordered=is_ordered)
        elif column["numpy_type"].endswith("[pyarrow]"):
            frame[name] = pd.arrays.ArrowExtensionArray(without_views(table.select([name]))[name])
        elif column["numpy_type"].startswith(("Int", "UInt", "Float", "boolean", "string")):
            # The metadata is stale if the schema was edited, and then the Arrow type counts.
            dtype = pd.api.types.pandas_dtype(column["numpy_type"])
            if getattr(dtype, "numpy_dtype", None) == frame[name].dtype or frame[name].dtype.kind == "O":
                frame[name] = frame[name].astype(dtype)
    return frame


class _ExactArray(pd.arrays.ArrowExtensionArray):  # type: ignore[misc]  # pandas brings no types
    """Gives `apply` and `map` the nested values as they are, although `_changes_in_numpy` holds for them."""

    def to_numpy(self, *arguments: Any, **options: Any) -> Any:
        cells, column = super().to_numpy(*arguments, **options), self.__arrow_array__()
        if cells.dtype == object and _changes_in_numpy(column.type):
            cells, is_valid = cells.copy(), ~self.isna()
            if _has_nanos_in_objects(column.type):
                cells[is_valid] = np.fromiter(column.drop_null().to_pylist(), dtype=object)
            else:
                cells[is_valid] = column.to_pandas(integer_object_nulls=True).to_numpy()[is_valid]
        return cells


def _changes_in_numpy(kind: pa.DataType) -> bool:
    """Return whether pyarrow may make floats of the integers within a type, or integers of its times."""
    return bool(pa.types.is_nested(kind)) and (has(kind, pa.types.is_integer) or _has_nanos_in_objects(kind))


def _has_nanos_in_objects(kind: pa.DataType) -> bool:
    return has(kind, pa.types.is_struct) and has(kind, _is_in_nanos)


def _is_in_nanos(kind: pa.DataType) -> bool:
    return getattr(kind, "unit", None) == "ns" and not pa.types.is_time(kind)


def with_exact_cells(frame: pd.DataFrame) -> pd.DataFrame:
    """Give the nested columns that have Arrow's types an `_ExactArray`, and return the frame."""
    for name, dtype in frame.dtypes.items():
        if isinstance(dtype, pd.ArrowDtype) and _changes_in_numpy(dtype.pyarrow_dtype):
            frame[name] = _ExactArray(pa.array(frame[name].array))
    return frame


def _is_list_of_numbers(kind: pa.DataType) -> bool:
    return bool(kind.num_fields == 1 and hasattr(kind, "value_type") and pa.types.is_primitive(kind.value_type))


def _writable(cell: Any) -> Any:
    """Return a cell with copies of the arrays of numbers in it, which pyarrow leaves in Arrow's memory."""
    if isinstance(cell, np.ndarray):
        return np.fromiter(map(_writable, cell), dtype=object, count=len(cell)) if cell.dtype == object else cell.copy()
    if isinstance(cell, dict):
        return {name: _writable(part) for name, part in cell.items()}
    return type(cell)(map(_writable, cell)) if type(cell) in (list, tuple) else cell


def stable_type(kind: pa.DataType) -> Any:
    """Return a type of pandas that holds all values of a type, also null; `None` if pyarrow's own choice does."""
    if pa.types.is_integer(kind):
        # `Int64` for int64, `UInt8` for uint8.
        return pd.api.types.pandas_dtype(str(kind).replace("uint", "UInt").replace("int", "Int"))
    if pa.types.is_boolean(kind):
        return pd.BooleanDtype()
    return pd.ArrowDtype(kind) if pa.types.is_nested(kind) and has(kind, _changes_as_object) else None


def _changes_as_object(kind: pa.DataType) -> bool:
    """Return whether values of this type lose something within the objects that pandas makes of a nested column."""
    return bool(pa.types.is_map(kind) or pa.types.is_temporal(kind) or kind in (pa.float32(), pa.float16()))


def _convertible(column: pa.Table, options: dict[str, Any]) -> pa.Table:
    """Return a table of one column, with text for its dates and times if Python's types cannot hold one of them."""

    def text(times: pa.Array) -> pa.Array:
        if pa.types.is_time(times.type):
            return times.cast(pa.string())
        # Arrow's own text ends with the year 32,767.
        zone: Any = "UTC" if getattr(times.type, "tz", None) else "naive"
        texts = np.datetime_as_string(times.to_numpy(zero_copy_only=False), timezone=zone)
        return pa.array(texts, pa.string(), mask=times.is_null().to_numpy(zero_copy_only=False))

    try:
        column.to_pandas(**options)
    except (ValueError, OverflowError) as error:
        if not has(column.schema.types[0], _is_time):
            raise
        warnings.warn(
            f"column {column.column_names[0]!r} contains dates or times that were converted to text: {error}",
            stacklevel=4,
        )
        return replaced(column, _is_time, text)
    return column


def _is_time(kind: pa.DataType) -> bool:
    return bool(pa.types.is_date(kind) or pa.types.is_time(kind) or pa.types.is_timestamp(kind))


def _convert_special_columns(table: pa.Table, exact: bool) -> dict[str, Any]:
    """Return the columns that pyarrow does not convert; with `exact` also integers beside nulls."""
    converted: dict[str, Any] = {}
    for name, column in zip(table.column_names, table.columns, strict=True):
        if exact and pa.types.is_integer(column.type) and column.null_count:
            converted[name] = stable_type(column.type).__from_arrow__(column)
        elif _is_empty(column):
            nothing = np.empty(0, dtype=object)
            nothing.setflags(write=False)
            converted[name] = np.fromiter(repeat(nothing, table.num_rows), dtype=object, count=table.num_rows)
        elif pa.types.is_nested(column.type) and has(column.type, _is_lossy_when_nested):
            # Python lacks some times, which then become text.
            with suppress(ValueError, OverflowError):
                converted[name] = np.fromiter(column.to_pylist(), dtype=object, count=table.num_rows)
    return converted


def _is_lossy_when_nested(kind: pa.DataType) -> bool:
    """Return whether pyarrow drops the zone of this type within a list, or makes an integer of it within a struct."""
    return bool(getattr(kind, "tz", None)) or _is_in_nanos(kind)


def _is_empty(column: pa.ChunkedArray) -> bool:
    """Return whether the column has lists, and all of them are empty and not null."""
    if not pa.types.is_list(column.type) or column.null_count:
        return False
    return all(len(chunk.flatten()) == 0 for chunk in column.chunks)
