"""Formats the rows of a small scan as a text table, headed by the column names and types."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from strandline._base.optional import needs
from strandline.errors import InvalidRecordError, SchemaRegistryError
from strandline.scan import _reading as reading

if TYPE_CHECKING:
    import pyarrow

    from strandline._strandline import NativeScan

# The maximum number of characters in a cell.
_WIDTH = 60


class Cells(NamedTuple):
    """A preview table: the column names, and the rows as strings. The first row contains the column types."""

    headings: list[str]
    rows: list[list[str]]
    footer: str = ""

    def text(self) -> str:
        """Render the table as plain text with aligned columns."""
        rows = [[_printable(head) for head in self.headings], *self.rows]
        widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
        lines = ["  ".join(map(str.ljust, row, widths, strict=True)).rstrip() for row in rows]
        return "\n".join([*lines, self.footer] if self.footer else lines)


def cells(scan: NativeScan, rows: int) -> Cells:
    """Read the first rows of a scan. Keys and values use the "auto" format unless one was specified."""
    needs("pyarrow", "showing rows")
    scan = scan.limit(rows)

    try:
        shown = scan.displayed()
        table = reading.table(shown, views=False)
    except (InvalidRecordError, SchemaRegistryError, ValueError) as error:
        # Fall back to the scan's own formats. If the error was unrelated to "auto", this raises it again.
        return of_table(reading.table(scan, views=False), f"shown as bytes: {error}")

    formats = zip(("key_format", "value_format"), scan.formats, shown.formats, strict=True)
    detected = ", ".join(f'{name}="{new}"' for name, old, new in formats if old != new)
    return of_table(table, detected and f"shown with {detected}")


def of_table(table: pyarrow.Table, note: str = "") -> Cells:
    """Format a table's values as preview cells."""
    columns = [[_type(column.type), *map(_cell, column)] for column in table.columns]
    return Cells(table.column_names, [list(row) for row in zip(*columns, strict=True)], note)


def _printable(text: str) -> str:
    return text if text.isprintable() else repr(text)


def _type(data_type: pyarrow.DataType) -> str:
    # Omit the memory layout, which is irrelevant here, and the nested types, which are too long.
    return str(data_type).replace("large_", "").replace("_view", "").partition("<")[0]


def _cell(scalar: pyarrow.Scalar) -> str:
    try:
        value = scalar.as_py()
    except OverflowError, ValueError:
        # A producer can send any integer as a timestamp, including values that `datetime` cannot represent.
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
