"""Formats rows for error messages and notebooks."""

from __future__ import annotations

import html
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Iterable

    import pyarrow as pa

# Number of rows in a run's notebook display.
SHOWN_ROWS = 10


def newest_rows(table: pa.Table) -> pa.Table:
    """Copy the last rows of a table, so that the result does not keep the whole table in memory."""
    # Import lazily, because some jobs never load pyarrow.
    from strandline._base.arrow import integers

    # Slice first, because `take` concatenates all chunks of its input.
    last_rows = table.slice(max(0, table.num_rows - SHOWN_ROWS))
    return last_rows.take(integers(range(last_rows.num_rows))) if table.num_rows else table


def printable(table: pa.Table) -> list[dict[str, Any]]:
    """Convert a table to dicts for display, using a placeholder for times that are out of Python's range."""

    def cell(value: pa.Scalar) -> Any:
        try:
            return value.as_py()
        except OverflowError, ValueError:
            return f"<{value.type} out of range>"

    return [{name: cell(table[name][index]) for name in table.column_names} for index in range(table.num_rows)]


def html_table(table: pa.Table) -> str:
    """Return the rows of a table as HTML."""

    def row(tag: str, cells: Iterable[object]) -> str:
        return "<tr>" + "".join(f"<{tag}>{html.escape(f'{cell!s:.80}')}</{tag}>" for cell in cells) + "</tr>"

    rows = "".join(row("td", values.values()) for values in printable(table))
    return f"<table>{row('th', table.column_names)}{rows}</table>"
