"""Maps Arrow and DuckDB types to the types that a Delta table can store."""

from __future__ import annotations

from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from strandline._sql.storage_types import carrier_of
from strandline.scan._arrays import replaced

_WIDER = {pa.uint8(): pa.int16(), pa.uint16(): pa.int32(), pa.uint32(): pa.int64(), pa.uint64(): pa.decimal128(20, 0)}
# The years 1 to 9999, in days since 1970.
_DAYS = range(-719_162, 2_932_897)
_MICROSECONDS_PER_DAY = 86_400_000_000


def delta_type(column: str, kind: pa.DataType) -> pa.DataType:
    """Return the Delta type that stores every value of an Arrow type, or raise `ValueError`."""
    types = pa.types
    if types.is_struct(kind):
        return pa.struct([(field.name, delta_type(column, field.type)) for field in kind])
    if types.is_map(kind):
        return pa.map_(delta_type(column, kind.key_type), delta_type(column, kind.item_type))
    if types.is_list(kind) or types.is_large_list(kind) or types.is_fixed_size_list(kind):
        return pa.list_(delta_type(column, kind.value_type))
    if types.is_dictionary(kind):
        return delta_type(column, kind.value_type)
    if types.is_timestamp(kind) and kind.unit != "ns":
        return pa.timestamp("us", kind.tz and "UTC")
    if types.is_string(kind) or types.is_large_string(kind):
        return pa.string()
    if types.is_binary(kind) or types.is_large_binary(kind) or types.is_fixed_size_binary(kind):
        return pa.binary()
    if types.is_date(kind):
        return pa.date32()

    is_plain = types.is_signed_integer(kind) or kind in (pa.bool_(), pa.float32(), pa.float64())
    if is_plain or types.is_decimal128(kind) or kind in _WIDER:
        return _WIDER.get(kind, kind)

    advice = "pa.string()"
    if types.is_timestamp(kind):
        microseconds = 'pa.timestamp("us", "UTC")' if kind.tz else 'pa.timestamp("us")'
        advice = f"{microseconds}, or as pa.string() if the values have nanosecond digits"
    raise ValueError(f"column {column!r} has the type {kind}, which Delta cannot store: declare it as {advice}")


def delta_schema(schema: pa.Schema) -> pa.Schema:
    """Apply `delta_type` to every column."""
    return pa.schema([(field.name, delta_type(field.name, field.type)) for field in schema])


def storable_type(column: str, sql_type: Any) -> str:
    """Return the SQL type in which a column of a view or captured table is exported."""
    return carrier_of(column, sql_type, as_text=("time", "timestamp_ns"))


def has_unsupported_date(rows: pa.Table) -> bool:
    """Return whether rows in Delta's types contain a date or timestamp outside Delta's range, at any depth."""
    days: list[int] = []

    def note_extremes(values: pa.Array) -> pa.Array:
        units_per_day = 1 if pa.types.is_date(values.type) else _MICROSECONDS_PER_DAY
        days.extend(extreme.value // units_per_day for extreme in pc.min_max(values).values() if extreme.is_valid)
        return values

    replaced(rows, pa.types.is_temporal, note_extremes)
    return any(day not in _DAYS for day in days)
