"""The fields of a pydantic model or of a dataclass, as their library reads and writes them."""

from __future__ import annotations

import dataclasses
from dataclasses import MISSING, dataclass
from typing import Any, get_type_hints

from strandline._strandline import _json_texts

# The factories whose result is the same for each record.
_EMPTY = (list, dict, set, frozenset, tuple)


@dataclass(frozen=True)
class ModelField:
    """A field. Its `name` is the one in Python."""

    name: str
    hint: Any = dataclasses.field(repr=False)
    # Its constraints.
    notes: tuple[Any, ...] = dataclasses.field(default=(), repr=False)
    # `MISSING` if it has none, or a factory makes a new one for each record.
    default: object = dataclasses.field(default_factory=lambda: MISSING, repr=False)
    is_required: bool = False
    # The name that `model_dump_json` writes, if that is another one.
    alias: str | None = None
    # The names or paths that `model_validate_json` reads before its own name.
    sources: tuple[tuple[str | int, ...], ...] = ()
    is_excluded: bool = False
    is_computed: bool = False

    def default_json(self) -> str | None:
        """Return its default as JSON; `None` if it is null, or if JSON lacks it."""
        if self.default is MISSING:
            return None
        try:
            return _json_texts([self.default], "value", True)[0]
        except (TypeError, ValueError):
            return None


def fields_of(model: Any) -> list[ModelField]:
    """Return the fields of a class, and then those that it computes."""
    if not hasattr(model, "model_fields"):
        return _dataclass_fields(model)
    fields = []
    for name, info in model.model_fields.items():
        default = info.default
        if info.default_factory is not None or info.is_required():
            default = _constant_default(info.default_factory)
        sources = _paths(info.validation_alias) if model.model_config.get("validate_by_alias", True) else ()
        field = ModelField(
            name,
            info.annotation,
            notes=tuple(info.metadata),
            default=default,
            is_required=info.is_required(),
            alias=written_alias(model, name, info.serialization_alias),
            sources=sources,
            is_excluded=info.exclude is True,
        )
        fields.append(field)
    for name, info in model.model_computed_fields.items():
        alias = written_alias(model, name, info.alias)
        fields.append(ModelField(name, _return_type(info), alias=alias, is_computed=True))
    return fields


def written_alias(model: Any, name: str, alias: str | None) -> str | None:
    """Return the name that `model_dump_json` writes for a field, unless that is its own."""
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
    """Return the paths of an alias for validation: a name, an `AliasPath`, or `AliasChoices` of those."""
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
