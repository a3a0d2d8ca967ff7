"""Warnings about a scan's columns."""

from __future__ import annotations

import warnings
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import pyarrow


def _left_out(topic: str, fields: list[tuple[str, int]]) -> None:
    """Warn about fields that have no column."""
    reported = ", ".join(f"{name} ({count:,} record{'' if count == 1 else 's'})" for name, count in fields[:10])
    more = f" and {len(fields) - 10:,} more" if len(fields) > 10 else ""
    warnings.warn(
        f"records in {topic} contain fields that are missing from the inferred schema: {reported}{more}; pass a "
        "schema that includes them, or read everything in one call (to_pyarrow, to_polars, to_pandas). With a "
        "schema registry, a new stream uses the latest schema version",
        stacklevel=3,
    )


def warn_case_collision(schema: pyarrow.Schema) -> None:
    """Warn the caller of `Scan.to_duckdb` about column names that differ only in case."""
    from strandline.scan._arrays import alike_names

    if alike := next(alike_names(schema), None):
        warnings.warn(
            f"DuckDB ignores case, so {alike[1]} refers to the column {alike[0]}: rename or drop one", stacklevel=3
        )
