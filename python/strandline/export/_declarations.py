"""Compares a declared schema with the fields that records actually have. Inference is used only for messages."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

import pyarrow as pa

from strandline.scan import _latest as latest

if TYPE_CHECKING:
    from collections.abc import Iterable

    from strandline._strandline import NativeScan, Topic


def sampled_fields(topic: Topic, records: NativeScan, value_format: str) -> list[pa.Field]:
    """Return the top-level fields in a sample of the records, or an empty list if the values are not objects."""
    try:
        scan = latest.shaped(topic, records, value_format=value_format, columns=["value"], errors="null")
    except ValueError:
        return []

    names = [name for name, content in scan._native.columns if content == "field"]
    if value_format == "debezium":
        for metadata_name in ("op", "source_time"):
            column = f"debezium.{metadata_name}" if f"debezium.{metadata_name}" in names else metadata_name
            names = [name for name in names if name != column]
    return [scan.schema.field(name).with_name(name.removeprefix("value.")) for name in names]


def fields_after_change(topic: Topic, records: NativeScan) -> list[str] | None:
    """Return the fields of the last new row in these Debezium events; `None` if no JSON event has a new row."""
    values = latest.shaped(topic, records, columns=["value"]).to_pyarrow()["value"].drop_null()
    for value in reversed(values.to_pylist()):
        try:
            event = json.loads(value)
        except ValueError:
            continue
        match event:
            case {"after": dict(row)} | {"payload": {"after": dict(row)}}:
                return list(row)
    return None


def declaration(fields: Iterable[pa.Field]) -> str:
    """Return Python source for a dict of these fields, where `pa` is pyarrow."""
    entries = [f"{json.dumps(field.name, ensure_ascii=False)}: {_type_source(field.type)}" for field in fields]
    return "{" + ", ".join(entries) + "}"


def _type_source(data_type: pa.DataType) -> str:
    """Return Python source code that declares an Arrow type. Types without a case here become `pa.string()`."""
    types = pa.types
    if types.is_struct(data_type) and data_type.num_fields:
        return f"pa.struct({declaration(data_type)})"
    if types.is_map(data_type):
        return f"pa.map_({_type_source(data_type.key_type)}, {_type_source(data_type.item_type)})"
    if types.is_list(data_type) or types.is_large_list(data_type):
        return f"pa.list_({_type_source(data_type.value_type)})"
    if types.is_timestamp(data_type) and data_type.unit != "ns":
        return 'pa.timestamp("us", "UTC")' if data_type.tz else 'pa.timestamp("us")'
    if types.is_decimal128(data_type):
        return f"pa.decimal128({data_type.precision}, {data_type.scale})"
    if types.is_integer(data_type):
        return f"pa.{data_type}()"
    names = {pa.bool_(): "bool_", pa.float64(): "float64", pa.date32(): "date32", pa.binary(): "binary"}
    return f"pa.{names.get(data_type, 'string')}()"
