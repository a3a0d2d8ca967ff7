"""Shows rows in a message or a notebook."""

from __future__ import annotations

import html
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Iterable

    import pyarrow as pa

# How many rows the display of a run has.
SHOWN_ROWS = 10


def newest_rows(table: pa.Table) -> pa.Table:
    """Return a copy of the last rows of a table, which does not keep the memory of the others."""
    # Not every job loads pyarrow.
    from strandline._base.arrow import integers

    first = max(0, table.num_rows - SHOWN_ROWS)
    return table.take(integers(range(first, table.num_rows))) if table.num_rows else table


def printable(table: pa.Table) -> list[dict[str, Any]]:
    """Return the rows of a table for a message or a display, also if Python cannot hold one of their times."""

    def cell(value: pa.Scalar) -> Any:
        try:
            return value.as_py()
        except (OverflowError, ValueError):
            return f"<{value.type} out of range>"

    return [{name: cell(table[name][index]) for name in table.column_names} for index in range(table.num_rows)]


def html_table(table: pa.Table) -> str:
    """Return the rows of a table as HTML."""

    def row(tag: str, cells: Iterable[object]) -> str:
        return "<tr>" + "".join(f"<{tag}>{html.escape(f'{cell!s:.80}')}</{tag}>" for cell in cells) + "</tr>"

    rows = "".join(row("td", values.values()) for values in printable(table))
    return f"<table>{row('th', table.column_names)}{rows}</table>"
