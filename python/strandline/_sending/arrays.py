"""Converts NumPy arrays to records or to column values."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any

from strandline._base.optional import imported, needs
from strandline._strandline import _json_texts

if TYPE_CHECKING:
    import pyarrow


def as_json(value: Any, is_key: bool) -> str | None:
    """Return an array as JSON. Return `None` for other objects, and for bytes, which are already serialized."""
    numpy = imported("numpy")
    if numpy is not None and isinstance(value, numpy.ndarray):
        if value.ndim == 1 and value.dtype in ("uint8", "S1"):
            return None
    else:
        try:
            view = memoryview(value)
        except TypeError:
            return None
        if view.ndim == 0 or (view.ndim == 1 and view.itemsize == 1):
            return None
        value = view.tolist() if numpy is None else numpy.asarray(view)
    return _json_texts([value], "key" if is_key else "value", allow_nan=False)[0] or "null"


def as_table(
    data: Any, value_format: str | None, needs_columns: bool, allow_nan: bool, copies: bool
) -> pyarrow.Table | None:
    """Return a table whose `value` column contains an array's serialized rows, or `None` for other data.

    With `copies`, later changes to the array do not affect the table.
    """
    numpy = imported("numpy")
    if numpy is None or not isinstance(data, numpy.ndarray):
        return None
    # The NumPy kinds are boolean, signed, unsigned, float and complex.
    if data.dtype.kind not in "biufc" or data.ndim == 0:
        raise TypeError(
            f"data is an array of {data.dtype} with shape {data.shape}: expected rows of numbers; "
            "convert other data to a DataFrame"
        )
    if needs_columns or value_format not in (None, "json"):
        raise ValueError(
            "data is an array, which has no named columns: to use keys, timestamps or a schema, send a DataFrame "
            'such as polars.DataFrame({"id": ids, "vector": array})'
        )

    pa = needs("pyarrow", "send_table of an array")
    has_byte_rows = data.ndim == 2 and data.dtype == "uint8"
    # Rows of bytes are sent as they are, even with this format.
    if value_format == "json" and not has_byte_rows:
        return pa.table({"value": pa.array(_json_texts(list(data), "value", allow_nan), pa.large_string())})
    if numpy.ma.is_masked(data):
        raise ValueError("data has masked values, which raw bytes cannot represent: send data.filled(value)")

    # Use the array's own memory as the values buffer of a binary column, with one fixed-size value per row.
    rows = numpy.array(data, order="C") if copies else numpy.ascontiguousarray(data)
    row_size = rows.itemsize * math.prod(rows.shape[1:])
    offsets = numpy.arange(len(rows) + 1, dtype="int64") * row_size
    buffers = [None, pa.py_buffer(offsets), pa.py_buffer(rows.reshape(-1).view("uint8"))]
    return pa.table({"value": pa.Array.from_buffers(pa.large_binary(), len(rows), buffers)})


def as_vectors(cells: list[Any]) -> pyarrow.Array | None:
    """Convert float vectors of one dtype with a single copy. Return `None` for other cells, or if there is a NaN."""
    import pyarrow as pa

    numpy = imported("numpy")
    if numpy is None or set(map(type, cells)) != {numpy.ndarray}:
        return None

    dtype = cells[0].dtype
    if dtype not in ("float32", "float64") or any(cell.ndim != 1 or cell.dtype != dtype for cell in cells):
        return None

    items = numpy.concatenate(cells)
    # The minimum is NaN if any item is.
    if math.isnan(items.min(initial=0)):
        return None
    offsets = numpy.cumsum([0, *map(len, cells)], dtype="int64")
    return pa.LargeListArray.from_arrays(offsets, items)
