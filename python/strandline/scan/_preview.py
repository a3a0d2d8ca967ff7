"""The rows of a small scan as cells of text, below the names and the types of their columns."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from strandline._base.optional import needs
from strandline.errors import InvalidRecordError, SchemaRegistryError
from strandline.scan import _reading as reading

if TYPE_CHECKING:
    import pyarrow

    from strandline._strandline import NativeScan

# The largest number of characters in a cell.
_WIDTH = 60


class Cells(NamedTuple):
    """The names of the columns, and the rows; the first row has the types."""

    heads: list[str]
    rows: list[list[str]]
    # A line below the rows.
    note: str = ""

    def text(self) -> str:
        """Return a table of aligned lines."""
        rows = [[_printable(head) for head in self.heads], *self.rows]
        widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
        lines = ["  ".join(map(str.ljust, row, widths)).rstrip() for row in rows]
        return "\n".join([*lines, self.note] if self.note else lines)


def cells(scan: NativeScan, rows: int) -> Cells:
    """Read the first rows of a scan. Keys and values whose format was not named have the format "auto"."""
    needs("pyarrow", "showing rows")
    scan = scan.limit(rows)
    try:
        shown = scan.displayed()
        table = reading.table(shown, False)
    except (InvalidRecordError, SchemaRegistryError, ValueError) as error:
        # If the scan itself cannot be read, this raises the error again.
        return of_table(reading.table(scan, False), f"shown as bytes: {error}")
    formats = zip(("key_format", "value_format"), scan.formats, shown.formats, strict=True)
    chosen = ", ".join(f'{name}="{new}"' for name, old, new in formats if old != new)
    return of_table(table, chosen and f"shown with {chosen}")


def of_table(table: pyarrow.Table, note: str = "") -> Cells:
    """Return the cells of a table."""
    columns = [[_type(column.type), *map(_cell, column)] for column in table.columns]
    return Cells(table.column_names, [list(row) for row in zip(*columns, strict=True)], note)


def _printable(text: str) -> str:
    return text if text.isprintable() else repr(text)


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
    text = _printable("null" if value is None else str(value))
    return text if len(text) <= _WIDTH else text[: _WIDTH - 3] + "..."


def summary(scan: NativeScan) -> str:
    """Describe a scan in one line, without reading its rows."""
    ranges = scan.ranges
    offsets = sum(end - start for _, start, end in ranges)
    plural = "" if len(ranges) == 1 else "s"
    columns = ", ".join(_printable(name) for name, _ in scan.columns)
    return f"<Scan of '{scan.topic}': {offsets:,} offsets in {len(ranges)} partition{plural}; {columns}>"
