"""Reads nanosecond timestamps in microseconds, as `read_json` does, for the functions that DuckDB lacks for them."""

from __future__ import annotations

from typing import Any

from strandline._sql.tables import quoted


def are_unsupported(error: Exception) -> bool:
    """Return whether DuckDB could not bind a function or an operator because of a nanosecond timestamp."""
    call = str(error).partition("Candidate")[0]
    return "TIMESTAMP_NS" in call or "TIMESTAMPTZ_NS" in call


def as_microseconds(connection: Any, table: Any) -> Any:
    """Return an Arrow table or dataset as a relation whose top-level timestamps have at most microseconds."""
    relation = connection.from_arrow(table)
    columns = []
    for name, kind in zip(map(quoted, relation.columns), map(str, relation.types), strict=True):
        is_exact = kind in ("TIMESTAMP_NS", "TIMESTAMPTZ_NS")
        columns.append(f"{name}::{kind.removesuffix('_NS')} AS {name}" if is_exact else name)
    return relation.project(", ".join(columns))
