"""Keeps column types stable across micro-batches, while allowing new columns and struct fields."""

from __future__ import annotations

import base64
from typing import TYPE_CHECKING

import pyarrow as pa

from strandline._base.arrow import empty_table

if TYPE_CHECKING:
    from collections.abc import Callable

# The metadata key with which `_schemas/columns.py` marks a model's required fields.
_REQUIRED = b"strandline.required"


def required(declared: pa.Schema) -> set[str]:
    """Return the top-level fields of a declared schema that must not be null."""
    return {field.name for field in declared if not field.nullable or _REQUIRED in (field.metadata or {})}


def without_required(declared: pa.Schema) -> pa.Schema:
    """Remove the required markers, so that the scan does not warn about nulls in required columns."""
    fields = []
    for field in declared:
        metadata = dict(field.metadata or {})
        metadata.pop(_REQUIRED, None)
        fields.append(pa.field(field.name, field.type, metadata=metadata or None))
    return pa.schema(fields, declared.metadata)


def paths(schema: pa.Schema) -> list[str]:
    """Return the names of all columns and of the struct fields within them, such as `address.city`."""
    return [path for field in schema for path in _paths(field.name, field.type)]


def _paths(path: str, data_type: pa.DataType) -> list[str]:
    if pa.types.is_struct(data_type):
        return [path, *(inner for field in data_type for inner in _paths(f"{path}.{field.name}", field.type))]
    if pa.types.is_map(data_type):
        return _paths(path, data_type.item_type)
    return _paths(path, data_type.field(0).type) if data_type.num_fields == 1 else [path]


def to_text(schema: pa.Schema) -> str:
    """Serialize a schema for the checkpoint."""
    return base64.b64encode(schema.serialize()).decode()


def from_text(text: str | None) -> pa.Schema:
    """Deserialize a schema from the checkpoint. A missing schema is treated as empty."""
    return pa.ipc.read_schema(pa.py_buffer(base64.b64decode(text))) if text else pa.schema([])


def continued(known: pa.Schema, rows: pa.Table, advice: Callable[[], str]) -> pa.Table:
    """Conform rows to the known columns and types, with any new columns at the end.

    Raises `ValueError` if a known type would have to change, because readers use the types of the first file.
    `advice` returns the fix that the error suggests.
    """
    for field in rows.schema:
        if field.name not in known.names:
            continue
        known_type = known.field(field.name).type
        if not _is_compatible(known_type, field.type):
            problem = f"column {field.name!r} was written as {known_type}, but the new rows have the type {field.type}"
            raise ValueError(f"{problem}: declare the previous type, or {advice()}")

    if rows.schema.equals(known) or not known.names:
        return rows
    return pa.concat_tables([empty_table(known), rows], promote_options="permissive")


def _is_compatible(known: pa.DataType, new: pa.DataType) -> bool:
    """Return whether the `known` type can hold every value of the `new` type losslessly, allowing new struct fields."""
    types = pa.types
    if types.is_struct(known) and types.is_struct(new):
        known_fields = {field.name: field.type for field in known}
        return all(_is_compatible(known_fields.get(field.name, field.type), field.type) for field in new)
    if types.is_map(known) and types.is_map(new):
        return _is_compatible(known.key_type, new.key_type) and _is_compatible(known.item_type, new.item_type)
    if types.is_nested(known) and known.id == new.id and known.num_fields == 1:
        return _is_compatible(known.value_type, new.value_type)

    for is_kind in (types.is_signed_integer, types.is_floating):
        if is_kind(known) and is_kind(new):
            return bool(new.bit_width <= known.bit_width)
    return bool(known == new or types.is_null(new))
