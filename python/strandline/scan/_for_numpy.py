"""Reads a scan's raw record values into a NumPy array."""

from __future__ import annotations

import math
import operator
from typing import TYPE_CHECKING, Any

import numpy as np

from strandline.errors import InvalidRecordError, SchemaRegistryError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from strandline._strandline import NativeScan


def to_numpy(scan: NativeScan, dtype: Any, shape: int | Sequence[int] | None) -> Any:
    """Interpret each record's value as one row."""
    dtype = np.dtype(dtype)
    if dtype.kind not in "biufc":
        raise TypeError(f"dtype is {dtype}: expected a numeric type, such as 'float32'")
    _, value_format = scan.formats
    if value_format != "binary" or all(content != "value" for _, content in scan.columns):
        raise ValueError(
            "to_numpy reads raw record values, but this scan decodes or omits them: scan without value_format and "
            "columns, or use numpy.stack(scan.to_pandas()[column]) for a decoded column"
        )

    row_shape = [-1] if shape is None else [operator.index(size) for size in np.atleast_1d(shape)]
    has_unknown_dimension = -1 in row_shape
    known_bytes = dtype.itemsize * math.prod(size for size in row_shape if size != -1)
    if min(row_shape, default=0) < -1 or row_shape.count(-1) > 1 or (has_unknown_dimension and not known_bytes):
        raise ValueError(f"shape is {shape}: expected the sizes of one record's dimensions, with at most one -1")

    if _has_registered_schema(scan):
        raise ValueError(
            f"to_numpy reads raw record values, but the values of {scan.topic} are encoded with a registered schema: "
            'use numpy.stack(topic.to_pandas(value_format="schema")[column]), or scan with value_format="binary" to '
            "reinterpret the bytes"
        )

    rows = scan.stacked(known_bytes, None if has_unknown_dimension else known_bytes)
    if has_unknown_dimension:
        row_shape[row_shape.index(-1)] = rows.shape[1] // known_bytes
    return rows.reshape(-1).view(dtype).reshape(len(rows), *row_shape)


def _has_registered_schema(scan: NativeScan) -> bool:
    """Return whether the first value decodes with a registered schema, unless the user specified a format."""
    value_columns = [name for name, content in scan.columns if content == "value"]
    try:
        first = scan.select(value_columns).limit(1).displayed()
    except SchemaRegistryError as error:
        error.args = (
            f'could not check {scan.topic} for a registered schema (value_format="binary" skips the check): {error}',
        )
        raise
    except InvalidRecordError, ValueError:
        # Raw bytes can resemble a format without being valid in it.
        return False
    return first.formats[1] in ("schema", "debezium")
