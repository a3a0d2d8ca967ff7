"""The rows of a small scan as cells of text, below the names and the types of their columns."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from strandline._optional import needs
from strandline._scans import reading

if TYPE_CHECKING:
    import pyarrow

    from strandline._strandline import NativeScan

# The largest number of characters in a cell.
_WIDTH = 60


class Cells(NamedTuple):
    """The names of the columns, and the rows; the first row has the types."""

    heads: list[str]
    rows: list[list[str]]

    def text(self) -> str:
        """Return a table of aligned lines."""
        rows = [self.heads, *self.rows]
        widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
        return "\n".join("  ".join(map(str.ljust, row, widths)).rstrip() for row in rows)


def cells(scan: NativeScan, rows: int) -> Cells:
    """Read the first rows of a scan."""
    needs("pyarrow", "showing rows")
    table = reading.table(scan.limit(rows), False)
    columns = [[_type(column.type), *map(_cell, column)] for column in table.columns]
    return Cells(table.column_names, [list(row) for row in zip(*columns, strict=True)])


def has_objects(scan: NativeScan, rows: int) -> bool:
    """Return whether the first values of a scan of bytes look like JSON objects."""
    needs("pyarrow", "showing rows")
    values = reading.table(scan.select(["value"]).limit(rows), False)["value"].drop_null().to_pylist()
    return bool(values) and all(value.startswith(b"{") for value in values)


def _type(kind: pyarrow.DataType) -> str:
    # The layout in memory does not matter here, and nested types are long.
    return str(kind).replace("large_", "").replace("_view", "").partition("<")[0]


def _cell(scalar: pyarrow.Scalar) -> str:
    try:
        value = scalar.as_py()
    except (OverflowError, ValueError):
        # A producer may send any number as a timestamp.
        value = getattr(scalar, "value", "a time out of range")
    if isinstance(value, bytes | str):
        value = value[: _WIDTH + 1]
    text = "null" if value is None else str(value)
    text = text if text.isprintable() else repr(text)
    return text if len(text) <= _WIDTH else text[: _WIDTH - 3] + "..."
