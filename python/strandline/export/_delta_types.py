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


def delta_type(column: str, data_type: pa.DataType) -> pa.DataType:
    """Return the Delta type that stores every value of an Arrow type, or raise `ValueError`."""
    types = pa.types
    if types.is_struct(data_type):
        return pa.struct([(field.name, delta_type(column, field.type)) for field in data_type])
    if types.is_map(data_type):
        return pa.map_(delta_type(column, data_type.key_type), delta_type(column, data_type.item_type))
    if types.is_list(data_type) or types.is_large_list(data_type) or types.is_fixed_size_list(data_type):
        return pa.list_(delta_type(column, data_type.value_type))
    if types.is_dictionary(data_type):
        return delta_type(column, data_type.value_type)
    if types.is_timestamp(data_type) and data_type.unit != "ns":
        return pa.timestamp("us", data_type.tz and "UTC")
    if types.is_string(data_type) or types.is_large_string(data_type):
        return pa.string()
    if types.is_binary(data_type) or types.is_large_binary(data_type) or types.is_fixed_size_binary(data_type):
        return pa.binary()
    if types.is_date(data_type):
        return pa.date32()

    is_plain = types.is_signed_integer(data_type) or data_type in (pa.bool_(), pa.float32(), pa.float64())
    if is_plain or types.is_decimal128(data_type) or data_type in _WIDER:
        return _WIDER.get(data_type, data_type)

    advice = "pa.string()"
    if types.is_timestamp(data_type):
        microseconds = 'pa.timestamp("us", "UTC")' if data_type.tz else 'pa.timestamp("us")'
        advice = f"{microseconds}, or as pa.string() if the values have nanosecond digits"
    raise ValueError(f"column {column!r} has the type {data_type}, which Delta cannot store: declare it as {advice}")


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
