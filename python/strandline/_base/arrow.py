"""Builds pyarrow values without importing pandas.

If pandas is installed, pyarrow imports it as soon as it converts any Python object, even the 1 in `pc.add(column, 1)`.
So do `pa.table(relation)`, `Schema.empty_table`, `Table.group_by`, and `combine_chunks` on a column with no chunks. The
import accounts for a third of a job's startup time and 45 MB of memory.

These functions build values from buffers instead. They are needed only in code that a normal micro-batch runs, which
`tests/python/jobs/test_imports.py` checks.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left
from typing import TYPE_CHECKING, Any

import pyarrow as pa

if TYPE_CHECKING:
    from collections.abc import Iterable


def _borrowed(numbers: Iterable[int]) -> pa.Array:
    cells = array("q", numbers)
    return pa.Array.from_buffers(pa.int64(), len(cells), [None, pa.py_buffer(cells)])


def integers(numbers: Iterable[int]) -> pa.Array:
    """Return an int64 array, copied into Arrow-owned memory so that any thread can free it without the GIL."""
    return pa.concat_arrays([_borrowed(numbers)])


def integer(number: int) -> pa.Scalar:
    """Return an int64 scalar."""
    return _borrowed([number])[0]


def real(number: float) -> pa.Scalar:
    """Return a float64 scalar."""
    return pa.Array.from_buffers(pa.float64(), 1, [None, pa.py_buffer(array("d", [number]))])[0]


def text(value: str) -> pa.Scalar:
    """Return a string scalar."""
    data = value.encode()
    offsets = array("i", [0, len(data)])
    return pa.Array.from_buffers(pa.string(), 1, [None, pa.py_buffer(offsets), pa.py_buffer(data)])[0]


def null(kind: pa.DataType) -> pa.Scalar:
    """Return a null scalar of the given type."""
    return pa.nulls(1, kind)[0]


FALSE, TRUE = integers([0, 1]).cast(pa.bool_())


def combined(column: pa.ChunkedArray) -> pa.Array:
    """Return a column as one array, even if it has no chunks."""
    return column.combine_chunks() if column.num_chunks else pa.nulls(0, column.type)


def empty_table(schema: pa.Schema) -> pa.Table:
    """Return an empty table with the given schema."""
    return pa.Table.from_arrays([pa.nulls(0, field.type) for field in schema], schema=schema)


def as_table(rows: Any) -> pa.Table:
    """Convert an object that exports Arrow data, such as a DuckDB relation, to a table."""
    if hasattr(rows, "__arrow_c_stream__"):
        return pa.RecordBatchReader.from_stream(rows).read_all()
    return pa.table(rows)


def count_before(column: Any, value: int) -> int:
    """Return the number of elements less than `value` in a sorted column."""
    return bisect_left(column, value, key=lambda cell: int(cell.as_py()))
