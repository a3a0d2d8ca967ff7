"""Converts model types to Arrow types for scans. `src/formats/columns/model.rs` describes the field metadata."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import pyarrow

    from strandline._schemas.kinds import Kind


def to_arrow(kind: Kind, *, with_annotations: bool) -> pyarrow.DataType:
    """Return the Arrow type for reading a `Kind`. Every field is nullable, because a record may omit it."""
    import pyarrow as pa

    def to_field(field_kind: Kind, name: str) -> pyarrow.Field:
        data_type = to_arrow(field_kind, with_annotations=with_annotations)
        return pa.field(name, data_type, metadata=_field_metadata(field_kind) if with_annotations else None)

    if kind.type_name in ("uuid", "union"):
        return pa.string()
    if kind.type_name == "struct":
        stored = [child for child in kind.parts if not (child.model_field and child.model_field.is_computed)]
        return pa.struct([to_field(child, child.name) for child in stored])
    if kind.type_name == "list_":
        return pa.list_(to_field(kind.parts[0], "item"))

    children = [to_arrow(child, with_annotations=with_annotations) for child in kind.parts]
    return getattr(pa, kind.type_name)(*kind.arguments, *children)


def _field_metadata(kind: Kind) -> dict[str, str] | None:
    """Return the Arrow field metadata that tells a scan about a field's choices, aliases and default."""
    metadata = {}
    if kind.choices and kind.type_name in ("string", "int64"):
        metadata["strandline.choices"] = json.dumps([str(choice) for choice in kind.choices])

    if (field := kind.model_field) is None:
        return metadata or None

    for path in field.validation_aliases:
        if len(path) > 1:
            problem = f"field {field.name} has the alias path {'.'.join(map(str, path))}, which scans do not support"
            raise TypeError(f"{problem}: declare the enclosing object and select the path with columns=")

    top_level_aliases = [path[0] for path in field.validation_aliases if len(path) == 1]
    names = [*dict.fromkeys([*top_level_aliases, field.alias or field.name, field.name])]
    if names != [field.name]:
        metadata["strandline.names"] = json.dumps(names)

    if (default := field.default_json()) is not None:
        metadata["strandline.default"] = default
    if field.is_required and not (kind.is_nullable or field.is_excluded):
        metadata["strandline.required"] = ""
    return metadata or None
