"""Describes the fields of a pydantic model or dataclass, including their aliases and defaults."""

from __future__ import annotations

import dataclasses
from dataclasses import MISSING, dataclass
from typing import Any, get_type_hints

from strandline._strandline import _json_texts

# Default factories that return the same value for every record.
_EMPTY = (list, dict, set, frozenset, tuple)


@dataclass(frozen=True)
class ModelField:
    """A model field. `name` is its Python attribute name."""

    name: str
    hint: Any = dataclasses.field(repr=False)
    constraints: tuple[Any, ...] = dataclasses.field(default=(), repr=False)
    # `MISSING` if there is no default, or if a factory may produce a different value for each record.
    default: object = dataclasses.field(default_factory=lambda: MISSING, repr=False)
    is_required: bool = False
    # The name that `model_dump_json` writes, if it differs from `name`.
    alias: str | None = None
    # The aliases or alias paths that `model_validate_json` tries before `name`.
    validation_aliases: tuple[tuple[str | int, ...], ...] = ()
    is_excluded: bool = False
    is_computed: bool = False

    def default_json(self) -> str | None:
        """Return the default as JSON, or `None` if it is missing, null or not JSON-serializable."""
        if self.default is MISSING:
            return None
        try:
            return _json_texts([self.default], "value", allow_nan=True)[0]
        except TypeError, ValueError:
            return None


def fields_of(model: Any) -> list[ModelField]:
    """Return a model's declared fields, followed by its computed fields."""
    if not hasattr(model, "model_fields"):
        return _dataclass_fields(model)

    fields = []
    for name, info in model.model_fields.items():
        default = info.default
        if info.default_factory is not None or info.is_required():
            default = _constant_default(info.default_factory)
        alias_paths = _paths(info.validation_alias) if model.model_config.get("validate_by_alias", True) else ()
        field = ModelField(
            name,
            info.annotation,
            constraints=tuple(info.metadata),
            default=default,
            is_required=info.is_required(),
            alias=written_alias(model, name, info.serialization_alias),
            validation_aliases=alias_paths,
            is_excluded=info.exclude is True,
        )
        fields.append(field)

    for name, info in model.model_computed_fields.items():
        alias = written_alias(model, name, info.alias)
        fields.append(ModelField(name, _return_type(info), alias=alias, is_computed=True))
    return fields


def written_alias(model: Any, name: str, alias: str | None) -> str | None:
    """Return the alias that `model_dump_json` writes for a field, or `None` if it writes the field's name."""
    return alias if model.model_config.get("serialize_by_alias") and alias != name else None


def _dataclass_fields(model: Any) -> list[ModelField]:
    try:
        hints = get_type_hints(model, include_extras=True)
    except NameError as error:
        raise TypeError(f"cannot resolve a type annotation of {model.__name__}: {error}") from error

    fields = []
    for field in dataclasses.fields(model):
        default = field.default if field.default_factory is MISSING else _constant_default(field.default_factory)
        is_required = field.default is MISSING and field.default_factory is MISSING
        fields.append(ModelField(field.name, hints[field.name], default=default, is_required=is_required))
    return fields


def _constant_default(factory: Any) -> object:
    return factory() if factory in _EMPTY else MISSING


def _paths(alias: Any) -> tuple[tuple[str | int, ...], ...]:
    """Return the paths of a validation alias, which is a name, an `AliasPath` or an `AliasChoices`."""
    choices = [] if alias is None else getattr(alias, "choices", [alias])
    return tuple((choice,) if isinstance(choice, str) else tuple(choice.path) for choice in choices)


def _return_type(computed: Any) -> Any:
    if type(computed.return_type).__name__ != "PydanticUndefinedType":
        return computed.return_type
    getter = getattr(computed.wrapped_property, "fget", None) or computed.wrapped_property.func
    try:
        return get_type_hints(getter, include_extras=True).get("return")
    except NameError:
        return None
