"""The types used to store the columns of a query result.

A *carrier* is a DuckDB type that Arrow and JSON represent exactly, and that can be cast back to the column's original
type.
"""

from __future__ import annotations

from typing import Any

from strandline._sql.tables import quoted

_INTEGERS = ("tinyint", "smallint", "integer", "bigint", "utinyint", "usmallint", "uinteger", "ubigint")
_TIMES = ("date", "time", "timestamp", "timestamp with time zone", "timestamp_s", "timestamp_ms", "timestamp_ns")
_SELF_CARRIERS = {"boolean", *_INTEGERS, "float", "double", "decimal", "blob", *_TIMES}
# These types cannot be stored as text, because the text does not identify the value's type.
_UNSUPPORTED = ("union", "variant")


def carried(relation: Any) -> Any:
    """Cast each column of a relation to its carrier."""
    columns = list(zip(relation.columns, relation.types, strict=True))
    if all(carrier_of(name, sql_type) == str(sql_type) for name, sql_type in columns):
        return relation
    return relation.project(", ".join(carrier_cast(name, sql_type) for name, sql_type in columns))


def carrier_cast(column: str, sql_type: Any) -> str:
    """Return the select list item that casts a column to its carrier."""
    return f"CAST({quoted(column)} AS {carrier_of(column, sql_type)}) AS {quoted(column)}"


def carrier_of(column: str, sql_type: Any, as_text: tuple[str, ...] = ()) -> str:
    """Return the carrier of a type, as SQL. Intervals, UUIDs, other rare types and those in `as_text` become text.

    A carrier is a DuckDB type that Arrow and JSON represent exactly, and that can be cast back to the original type.
    """
    if sql_type.id in _SELF_CARRIERS and sql_type.id not in as_text:
        return str(sql_type)
    if sql_type.id == "hugeint":
        return "DECIMAL(38,0)"
    if sql_type.id in ("list", "array"):
        return f"{carrier_of(column, sql_type.children[0][1], as_text)}[]"
    if sql_type.id == "map":
        key, value = (carrier_of(column, child, as_text) for _, child in sql_type.children)
        return f"MAP({key}, {value})"
    if sql_type.id in ("struct", "tuple"):
        fields = []
        for number, (name, child) in enumerate(sql_type.children, 1):
            fields.append(f"{quoted(name or f'element{number}')} {carrier_of(column, child, as_text)}")
        return f"STRUCT({', '.join(fields)})"
    if sql_type.id in _UNSUPPORTED:
        raise ValueError(f"column {column!r} has the type {sql_type}, which cannot be stored: cast it to another type")
    return "VARCHAR"
