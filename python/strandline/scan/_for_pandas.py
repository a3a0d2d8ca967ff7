"""Converts Arrow tables to pandas DataFrames that behave like DataFrames created by pandas itself.

pyarrow converts integer columns with nulls to floats, which rounds values wider than 53 bits. This module uses nullable
pandas dtypes instead, and Python ints inside lists and structs.

pyarrow also allocates an array for each row's headers, which dominates the conversion time. If no row has headers, all
rows share one empty, read-only array.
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
    """Convert a table to pandas. `options` are passed to `pyarrow.Table.to_pandas`.

    Integer columns get a nullable dtype only if they contain nulls. Pass `types_mapper=stable_type` for dtypes that do
    not depend on the values.
    """
    has_mapper = bool(options.get("types_mapper"))
    # pandas copies top-level view columns into its own objects, but cannot use nested views or views that a
    # `types_mapper` keeps in Arrow.
    if has_mapper or any(not is_view(kind) and has(kind, is_view) for kind in table.schema.types):
        table = without_views(table)

    converted = {} if has_mapper else _convert_special_columns(table, "integer_object_nulls" not in options)
    plain_columns = table.drop_columns([*converted])
    # Disable `self_destruct`: reusing the table would crash the process, and `table` keeps the buffers alive anyway.
    options = {"split_blocks": True, "integer_object_nulls": True, **options, "self_destruct": False}
    try:
        frame = plain_columns.to_pandas(**options)
    except ValueError, OverflowError:
        # A date or time may be out of range for Python. Convert such columns to strings, and retry.
        for index, name in enumerate(plain_columns.column_names):
            plain_columns = plain_columns.set_column(
                index, name, _convertible(plain_columns.select([index]), options)[0]
            )
        frame = plain_columns.to_pandas(**options)

    columns = {name: converted[name] if name in converted else frame[name] for name in table.column_names}
    # Arrow memory is read-only, so the constructor below copies each column. It skips time zone-aware columns, so copy
    # those here.
    columns |= {name: column.copy() for name, column in columns.items() if isinstance(column.dtype, pd.DatetimeTZDtype)}
    for field in plain_columns.schema:
        if has(field.type, _is_list_of_numbers) and frame[field.name].dtype == object:
            columns[field.name] = np.fromiter(map(_writable, frame[field.name]), dtype=object, count=len(frame))
    return pd.DataFrame(columns, index=frame.index, copy=True)


def restore_dtypes(frame: pd.DataFrame, table: pa.Table, scan: NativeScan) -> pd.DataFrame:
    """Restore the pandas dtypes recorded in a declared schema's metadata, as `read_parquet` does."""
    metadata = json.loads(scan.declared_metadata("pandas") or "{}")
    for column in metadata.get("columns", ()):
        name = column["field_name"]
        if name not in frame.columns:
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
            # The metadata is stale if the schema was edited, in which case the Arrow type takes precedence.
            dtype = pd.api.types.pandas_dtype(column["numpy_type"])
            if getattr(dtype, "numpy_dtype", None) == frame[name].dtype or frame[name].dtype.kind == "O":
                frame[name] = frame[name].astype(dtype)
    return frame


class _ExactArray(pd.arrays.ArrowExtensionArray):  # type: ignore[misc]  # pandas has no type stubs
    """An Arrow-backed array that passes nested values to `apply` and `map` without pyarrow's lossy conversion."""

    def to_numpy(self, *arguments: Any, **options: Any) -> Any:
        cells = super().to_numpy(*arguments, **options)
        column = self.__arrow_array__()
        if cells.dtype == object and _changes_in_numpy(column.type):
            cells = cells.copy()
            is_valid = ~self.isna()
            if _has_nanos_in_objects(column.type):
                cells[is_valid] = np.fromiter(column.drop_null().to_pylist(), dtype=object)
            else:
                cells[is_valid] = column.to_pandas(integer_object_nulls=True).to_numpy()[is_valid]
        return cells


def _changes_in_numpy(data_type: pa.DataType) -> bool:
    """Return whether conversion to NumPy may turn nested integers into floats, or nested times into integers."""
    return bool(pa.types.is_nested(data_type)) and (
        has(data_type, pa.types.is_integer) or _has_nanos_in_objects(data_type)
    )


def _has_nanos_in_objects(data_type: pa.DataType) -> bool:
    return has(data_type, pa.types.is_struct) and has(data_type, _is_in_nanos)


def _is_in_nanos(data_type: pa.DataType) -> bool:
    return getattr(data_type, "unit", None) == "ns" and not pa.types.is_time(data_type)


def with_exact_cells(frame: pd.DataFrame) -> pd.DataFrame:
    """Wrap Arrow-backed columns in `_ExactArray` where NumPy conversion is lossy. Modify and return `frame`."""
    for name, dtype in frame.dtypes.items():
        if isinstance(dtype, pd.ArrowDtype) and _changes_in_numpy(dtype.pyarrow_dtype):
            frame[name] = _ExactArray(pa.array(frame[name].array))
    return frame


def _is_list_of_numbers(data_type: pa.DataType) -> bool:
    return bool(
        data_type.num_fields == 1 and hasattr(data_type, "value_type") and pa.types.is_primitive(data_type.value_type)
    )


def _writable(cell: Any) -> Any:
    """Return a cell with writable copies of its numeric arrays, which pyarrow leaves in read-only Arrow memory."""
    if isinstance(cell, np.ndarray):
        if cell.dtype != object:
            return cell.copy()
        return np.fromiter(map(_writable, cell), dtype=object, count=len(cell))
    if isinstance(cell, dict):
        return {name: _writable(part) for name, part in cell.items()}
    if type(cell) in (list, tuple):
        return type(cell)(map(_writable, cell))
    return cell


def stable_type(data_type: pa.DataType) -> Any:
    """Return a pandas dtype for all values of `kind`, including null, or `None` to use pyarrow's default."""
    if pa.types.is_integer(data_type):
        # `Int64` for int64, `UInt8` for uint8.
        return pd.api.types.pandas_dtype(str(data_type).replace("uint", "UInt").replace("int", "Int"))
    if pa.types.is_boolean(data_type):
        return pd.BooleanDtype()
    if pa.types.is_nested(data_type) and has(data_type, _changes_as_object):
        return pd.ArrowDtype(data_type)
    return None


def _changes_as_object(data_type: pa.DataType) -> bool:
    """Return whether nested values of this type lose information when converted to an object column."""
    return bool(
        pa.types.is_map(data_type) or pa.types.is_temporal(data_type) or data_type in (pa.float32(), pa.float16())
    )


def _convertible(column: pa.Table, options: dict[str, Any]) -> pa.Table:
    """Return a one-column table with its dates and times as strings if any of them is out of range for Python."""

    def text(times: pa.Array) -> pa.Array:
        if pa.types.is_time(times.type):
            return times.cast(pa.string())
        # Format with NumPy, because Arrow supports years only up to 32,767.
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


def _is_time(data_type: pa.DataType) -> bool:
    return bool(pa.types.is_date(data_type) or pa.types.is_time(data_type) or pa.types.is_timestamp(data_type))


def _convert_special_columns(table: pa.Table, exact: bool) -> dict[str, Any]:
    """Convert the columns that pyarrow handles slowly or lossily. Integers with nulls count only if `exact`."""
    converted: dict[str, Any] = {}
    for name, column in zip(table.column_names, table.columns, strict=True):
        if exact and pa.types.is_integer(column.type) and column.null_count:
            converted[name] = stable_type(column.type).__from_arrow__(column)
        elif _is_empty(column):
            empty_list = np.empty(0, dtype=object)
            empty_list.setflags(write=False)
            converted[name] = np.fromiter(repeat(empty_list, table.num_rows), dtype=object, count=table.num_rows)
        elif pa.types.is_nested(column.type) and has(column.type, _is_lossy_when_nested):
            # If a time is out of range for Python, leave the column to `_convertible`, which uses strings.
            with suppress(ValueError, OverflowError):
                converted[name] = np.fromiter(column.to_pylist(), dtype=object, count=table.num_rows)
    return converted


def _is_lossy_when_nested(data_type: pa.DataType) -> bool:
    """Return whether pyarrow drops this type's time zone inside a list, or makes it an integer inside a struct."""
    return bool(getattr(data_type, "tz", None)) or _is_in_nanos(data_type)


def _is_empty(column: pa.ChunkedArray) -> bool:
    """Return whether a column contains only empty, non-null lists."""
    if not pa.types.is_list(column.type) or column.null_count:
        return False
    return all(len(chunk.flatten()) == 0 for chunk in column.chunks)
