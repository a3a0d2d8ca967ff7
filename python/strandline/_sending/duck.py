"""Detects DuckDB types whose values are exported to Arrow incorrectly."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Iterator

_EXPORTED_WRONGLY = ("UHUGEINT", "BIGNUM", "VARINT", "BIT", "VARIANT", "TIME WITH TIME ZONE")


def children(kind: Any) -> list[Any]:
    """Return the direct child types of a DuckDB type."""
    is_nested = kind.id in ("list", "array", "struct", "tuple", "map", "union")
    return [child for _, child in kind.children if hasattr(child, "id")] if is_nested else []


def wrong_exports(column: str, kind: Any, verb: str = "is") -> Iterator[str]:
    """Yield a message for each incorrectly exported type in a column, at any depth."""
    if str(kind) in _EXPORTED_WRONGLY:
        yield f"column {column!r} {verb} {kind}, which DuckDB exports incorrectly: cast it to VARCHAR"
    for child in children(kind):
        yield from wrong_exports(column, child, "contains")
