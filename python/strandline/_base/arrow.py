"""Creates values of pyarrow without loading pandas.

If pandas is installed, pyarrow imports it as soon as it converts any Python object, even the 1 in `pc.add(column, 1)`.
So do `pa.table(relation)`, `Schema.empty_table`, `Table.group_by`, and `combine_chunks` of a column without chunks.
That costs a job a third of its start, and 45 MB.

These functions build their values from buffers instead. They are needed only in code that an ordinary step runs, which
`tests/python/jobs/test_imports.py` checks.
"""

from __future__ import annotations

from array import array
from typing import TYPE_CHECKING, Any

import pyarrow as pa

if TYPE_CHECKING:
    from collections.abc import Iterable


def _borrowed(numbers: Iterable[int]) -> pa.Array:
    cells = array("q", numbers)
    return pa.Array.from_buffers(pa.int64(), len(cells), [None, pa.py_buffer(cells)])


def integers(numbers: Iterable[int]) -> pa.Array:
    """Return an array of int64. It is copied to Arrow's memory, which any thread can free without the GIL."""
    return pa.concat_arrays([_borrowed(numbers)])


def integer(number: int) -> pa.Scalar:
    """Return a scalar of int64."""
    return _borrowed([number])[0]


def real(number: float) -> pa.Scalar:
    """Return a scalar of float64."""
    return pa.Array.from_buffers(pa.float64(), 1, [None, pa.py_buffer(array("d", [number]))])[0]


def text(value: str) -> pa.Scalar:
    """Return a scalar of the type string."""
    data = value.encode()
    offsets = array("i", [0, len(data)])
    return pa.Array.from_buffers(pa.string(), 1, [None, pa.py_buffer(offsets), pa.py_buffer(data)])[0]


def null(kind: pa.DataType) -> pa.Scalar:
    """Return the null of a type."""
    return pa.nulls(1, kind)[0]


FALSE, TRUE = integers([0, 1]).cast(pa.bool_())


def combined(column: pa.ChunkedArray) -> pa.Array:
    """Return a column as one array, also if it has no chunks."""
    return column.combine_chunks() if column.num_chunks else pa.nulls(0, column.type)


def empty_table(schema: pa.Schema) -> pa.Table:
    """Return a table without rows."""
    return pa.Table.from_arrays([pa.nulls(0, field.type) for field in schema], schema=schema)


def as_table(rows: Any) -> pa.Table:
    """Return the rows of an object that exports Arrow data, such as a relation of DuckDB."""
    if hasattr(rows, "__arrow_c_stream__"):
        return pa.RecordBatchReader.from_stream(rows).read_all()
    return pa.table(rows)
