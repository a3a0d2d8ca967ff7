"""Checks a timestamp column of strings before any row is sent."""

from __future__ import annotations

from typing import Any

from strandline._base.arguments import convert
from strandline._base.optional import imported

# Number of cells to convert to Python strings at a time.
_CHUNK_ROWS = 65_536


def check_iso_strings(table: Any, name: str) -> None:
    """Reject an in-memory table with a string that is not ISO 8601. A stream is checked while it is sent."""
    pa = imported("pyarrow")
    pl = imported("polars")
    if pa is not None and isinstance(table, pa.Table) and table.column_names.count(name) == 1:
        is_text = table[name].type in (pa.string(), pa.large_string(), pa.string_view())
        to_list = pa.ChunkedArray.to_pylist
    elif pl is not None and isinstance(table, pl.DataFrame) and name in table.columns:
        is_text = table[name].dtype == pl.String
        to_list = pl.Series.to_list
    else:
        return

    if not is_text:
        return

    for start in range(0, len(table), _CHUNK_ROWS):
        texts = [text for text in to_list(table[name].slice(start, _CHUNK_ROWS)) if text is not None]
        for text, micros in zip(texts, convert.micros(texts), strict=True):
            is_number = text.lstrip("-").replace(".", "").isdigit()
            if micros is None or is_number:
                raise ValueError(
                    f'timestamp: column "{name}" is text that contains "{text}": expected ISO 8601, such as '
                    '"2026-01-31T12:00:00Z"'
                )
