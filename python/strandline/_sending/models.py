"""Extracts model and dataclass field values for the writer in `src/bindings/python-records/objects.rs`."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

from strandline._schemas.models import written_alias


class ModelField(NamedTuple):
    """A field of a model instance. `name` is its Python name, and `written_name` is its `model_dump_json` name."""

    name: str
    written_name: str
    is_excluded: bool
    is_computed: bool
    value: Any


class ModelFields(Mapping[str, Any]):
    """The fields of a model with aliased, excluded or computed fields. Lookups accept either name of a field."""

    def __init__(self, fields: list[ModelField]) -> None:
        """Wrap the fields."""
        self.fields = fields

    def __getitem__(self, name: str) -> Any:
        """Return the value of a field."""
        by_name = {field.written_name: field.value for field in self.fields}
        by_name |= {field.name: field.value for field in self.fields}
        return by_name[name]

    def __iter__(self) -> Iterator[str]:
        """Iterate over the Python field names."""
        return (field.name for field in self.fields)

    def __len__(self) -> int:
        """Count the fields."""
        return len(self.fields)

    def only(self, is_kept: Callable[[set[str]], bool]) -> ModelFields:
        """Return the fields whose names satisfy a predicate."""
        return ModelFields([field for field in self.fields if is_kept({field.name, field.written_name})])


def fields_of(value: Any) -> dict[str, Any] | ModelFields | None:
    """Return the fields of a model or dataclass instance, or `None` for any other object."""
    value_type = type(value)
    if not hasattr(value_type, "model_fields"):
        if not dataclasses.is_dataclass(value_type):
            return None
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value_type)}

    field_infos = value_type.model_fields
    extra = value.model_extra or {}
    is_plain = not value_type.model_computed_fields and not value_type.model_config.get("serialize_by_alias")
    if is_plain and not any(info.exclude or getattr(info, "exclude_if", None) for info in field_infos.values()):
        return {name: getattr(value, name) for name in field_infos} | extra

    fields = []
    for name, info in field_infos.items():
        field_value = getattr(value, name)
        exclude_if = getattr(info, "exclude_if", None)
        is_excluded = info.exclude is True or bool(exclude_if and exclude_if(field_value))
        written_name = written_alias(value_type, name, info.serialization_alias) or name
        fields.append(ModelField(name, written_name, is_excluded, is_computed=False, value=field_value))

    for name, field_value in extra.items():
        fields.append(ModelField(name, name, is_excluded=False, is_computed=False, value=field_value))
    for name, info in value_type.model_computed_fields.items():
        written_name = written_alias(value_type, name, info.alias) or name
        fields.append(ModelField(name, written_name, is_excluded=False, is_computed=True, value=getattr(value, name)))
    return ModelFields(fields)
