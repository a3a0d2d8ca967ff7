"""Walks nested column types, stores them in checkpoints, and judges how they change between micro-batches."""

from __future__ import annotations

import base64
from typing import TYPE_CHECKING, Any

import pyarrow as pa

from strandline._base.arrow import empty_table
from strandline._base.times import is_text
from strandline.scan._arrays import parts_of

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator

# The field names that lead to a value nested in structs and lists.
Path = tuple[str, ...]
# The metadata key with which `_schemas/columns.py` marks a model's required fields.
_REQUIRED = b"strandline.required"


def required(declared: pa.Schema | None) -> set[str]:
    """Return the top-level fields of a declared schema that must not be null."""
    fields = [] if declared is None else pa.schema(declared)
    return {field.name for field in fields if not field.nullable or _REQUIRED in (field.metadata or {})}


def without_required(declared: pa.Schema) -> pa.Schema:
    """Remove the required markers, so that the scan does not warn about nulls in required columns."""
    fields = []
    for field in declared:
        metadata = dict(field.metadata or {})
        metadata.pop(_REQUIRED, None)
        fields.append(pa.field(field.name, field.type, metadata=metadata or None))
    return pa.schema(fields, declared.metadata)


def encode_schema(schema: pa.Schema | None) -> str | None:
    """Serialize a schema for a checkpoint."""
    return base64.b64encode(schema.serialize()).decode() if schema else None


def decode_schema(text: str | None) -> pa.Schema:
    """Deserialize a schema from a checkpoint. A missing schema is treated as empty."""
    return pa.ipc.read_schema(pa.py_buffer(base64.b64decode(text))) if text else pa.schema([])


def paths(fields: Iterable[pa.Field], prefix: str = "") -> Iterator[str]:
    """Yield the dotted path of every field, including those nested in structs, lists and map values."""
    for field in fields:
        yield prefix + field.name
        kind = field.type
        while kind.num_fields == 1 and not pa.types.is_struct(kind):
            kind = kind.item_type if pa.types.is_map(kind) else kind.field(0).type
        if pa.types.is_struct(kind):
            yield from paths(kind, f"{prefix}{field.name}.")


def leaves(cells: Any, path: Path = ()) -> Iterator[tuple[Path, Any]]:
    """Yield the path and the array of each leaf field in nested structs and lists."""
    if pa.types.is_struct(cells.type):
        for name, part in zip(cells.type.names, parts_of(cells), strict=True):
            yield from leaves(part, (*path, name))
    elif pa.types.is_list(cells.type) or pa.types.is_large_list(cells.type):
        yield from leaves(cells.flatten(), path)
    else:
        yield path, cells


def leaf_types(fields: pa.Schema) -> dict[Path, pa.DataType]:
    """Return the type of each leaf field, keyed by path."""
    return {path: cells.type for path, cells in leaves(pa.nulls(0, pa.struct(fields)))}


def retyped(fields: pa.Schema, chosen: Collection[Path], leaf: pa.DataType) -> pa.Schema:
    """Return the schema with the leaf fields at the `chosen` paths changed to the type `leaf`."""

    def changed(kind: pa.DataType, path: Path) -> pa.DataType:
        if pa.types.is_struct(kind):
            return pa.struct([field.with_type(changed(field.type, (*path, field.name))) for field in kind])
        if pa.types.is_list(kind):
            return pa.list_(kind.value_field.with_type(changed(kind.value_type, path)))
        if pa.types.is_large_list(kind):
            return pa.large_list(kind.value_field.with_type(changed(kind.value_type, path)))
        return leaf if path in chosen else kind

    return pa.schema(changed(pa.struct(fields), ()))


def became_text(fields: pa.Schema, both: pa.Schema) -> set[str]:
    """Return the columns in which a value has a non-string type in `fields`, but is a string in `both`."""
    text_paths = {path for path, kind in leaf_types(both).items() if is_text(kind)}

    names = set()
    for path, kind in leaf_types(fields).items():
        is_typed = not is_text(kind) and not pa.types.is_null(kind)
        if is_typed and any(path[: end + 1] in text_paths for end in range(len(path))):
            names.add(path[0])
    return names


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
