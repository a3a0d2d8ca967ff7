"""Derives the PostgreSQL type for each column of a view or captured table."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from strandline._sql.table_values import NESTED

if TYPE_CHECKING:
    from collections.abc import Iterable

    from strandline.postgres._database import Connection

# Keyed by DuckDB type ID. Any other type becomes text.
_POSTGRES_TYPES = {
    **{name: name for name in ("boolean", "smallint", "integer", "bigint", "date", "interval", "uuid")},
    **{name: name for name in ("timestamp with time zone", "time with time zone")},
    **dict.fromkeys(("timestamp", "timestamp_s", "timestamp_ms"), "timestamp without time zone"),
    **dict.fromkeys(("tinyint", "utinyint"), "smallint"),
    **dict.fromkeys(("ubigint", "hugeint", "uhugeint", "bignum"), "numeric"),
    **dict.fromkeys(NESTED, "jsonb"),
    "usmallint": "integer",
    "uinteger": "bigint",
    "float": "real",
    "double": "double precision",
    "time": "time without time zone",
    "blob": "bytea",
}
# Only built-in types have the same OID in every database.
_CAPTURED_TYPES = """
SELECT CASE WHEN id < 10000 THEN format_type(id::oid, modifier) ELSE 'text' END
FROM unnest($1::bigint[], $2::integer[]) WITH ORDINALITY AS types (id, modifier, place) ORDER BY place"""


def postgres_type(sql_type: Any) -> str:
    """Return the PostgreSQL type that stores every value of a DuckDB type."""
    if sql_type.id == "decimal":
        return str(sql_type).replace("DECIMAL", "numeric")
    if str(sql_type) == "JSON":
        return "jsonb"
    return _POSTGRES_TYPES.get(sql_type.id, "text")


def captured_types(db: Connection, types: Iterable[list[int]]) -> list[str]:
    """Return the names of a captured table's types, which are given as OIDs and modifiers."""
    ids, modifiers = zip(*types, strict=True)
    return [name for (name,) in db.execute(_CAPTURED_TYPES, [list(ids), list(modifiers)])]
