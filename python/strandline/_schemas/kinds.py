"""A library-independent representation of the types in a pydantic model, a dataclass or an Arrow schema."""

from __future__ import annotations

import dataclasses
import datetime as dt
import enum
import math
import re
import types
from collections import abc
from dataclasses import dataclass, replace
from decimal import Decimal
from itertools import chain
from typing import Annotated, Any, Literal, Union, get_args, get_origin
from uuid import UUID

from strandline._schemas.models import ModelField, fields_of

# Sentinel default for a required field.
REQUIRED = object()
# Default precision and scale for a `Decimal` whose annotation does not specify them.
_DIGITS = 38
_PLACES = 9
_LISTS = (list, set, frozenset, abc.Sequence, abc.Set)


@dataclass(frozen=True)
class Kind:
    """A data type. `type_name` is the name of its pyarrow factory function, or "union"."""

    type_name: str
    # Type parameters: the time unit and zone, or the decimal precision and scale.
    arguments: tuple[Any, ...] = ()
    # The fields of a struct, the items of a list, the keys and values of a map, or the branches of a union.
    parts: tuple[Kind, ...] = ()
    # The name of a struct's record or message.
    title: str = ""
    is_nullable: bool = False
    # The values that an enum or literal allows. Empty if any value of the type is allowed.
    choices: tuple[Any, ...] = ()
    # The length of a fixed-size list or binary. It is not in the repr, by which `texts` identifies a record's fields.
    length: int | None = dataclasses.field(default=None, repr=False)
    # The remaining attributes apply only to fields. `default` is set only if a schema can express the value.
    name: str = ""
    default: object = REQUIRED
    model_field: ModelField | None = None

    @property
    def has_fixed_size(self) -> bool:
        """Whether this type or a nested type has a fixed length."""
        return self.length is not None or any(part.has_fixed_size for part in self.parts)


_PLAIN = {
    bool: Kind("bool_"),
    int: Kind("int64"),
    float: Kind("float64"),
    str: Kind("string"),
    bytes: Kind("binary"),
    UUID: Kind("uuid"),
    dt.datetime: Kind("timestamp", ("us", "UTC")),
    dt.date: Kind("date32"),
    dt.time: Kind("time64", ("us",)),
    dt.timedelta: Kind("duration", ("us",)),
}
# pydantic annotations that are not subclasses of their underlying types.
_PYDANTIC_TYPES = {"EmailStr": str, "NaiveDatetime": dt.datetime, "AwareDatetime": dt.datetime, "PastDate": dt.date}
# The `Kind.type_name` of each Arrow type whose name differs from it.
_ARROW_WORDS = {"bool": "bool_", "halffloat": "float32", "float": "float32", "double": "float64", "date64": "date32"}


def is_model(schema: object) -> bool:
    """Return whether a schema is a pydantic model class or a dataclass type."""
    return isinstance(schema, type) and (hasattr(schema, "model_fields") or dataclasses.is_dataclass(schema))


def of_annotation(
    hint: Any, path: str, constraints: tuple[Any, ...] = (), enclosing_models: tuple[type, ...] = ()
) -> Kind:
    """Convert the annotation of the field at `path`, given its constraints and the models that enclose it."""
    origin = get_origin(hint)
    arguments = get_args(hint)

    def inner(part: Any) -> Kind:
        return of_annotation(part, path, constraints, enclosing_models)

    if origin is Annotated:
        added_constraints = [part for note in arguments[1:] for part in getattr(note, "metadata", [note])]
        return of_annotation(arguments[0], path, (*constraints, *added_constraints), enclosing_models)
    if origin in (Union, types.UnionType):
        branches = [inner(argument) for argument in arguments if argument is not type(None)]
        return _union(branches, allows_none=type(None) in arguments)
    if origin is Literal or isinstance(hint, enum.EnumMeta):
        members = arguments if origin is Literal else hint
        is_flag = isinstance(hint, type) and issubclass(hint, enum.Flag)
        return _of_choices([getattr(member, "value", member) for member in members], inner, is_flag=is_flag)

    if arguments and (origin in _LISTS or (origin is tuple and arguments[1:] == (...,))):
        return Kind("list_", parts=(inner(arguments[0]),))
    if arguments and origin in (dict, abc.Mapping):
        return Kind("map_", parts=(inner(arguments[0]), inner(arguments[1])))
    if hasattr(hint, "__supertype__"):
        # This is a `typing.NewType`.
        return inner(hint.__supertype__)
    if hint is Decimal:
        return _of_decimal(constraints)
    if is_model(hint) and hint not in enclosing_models:
        return _of_model(hint, path, enclosing_models)

    if getattr(hint, "__module__", "").startswith("pydantic"):
        hint = _PYDANTIC_TYPES.get(getattr(hint, "__name__", ""), hint)
    for base, kind in _PLAIN.items():
        if origin is None and isinstance(hint, type) and issubclass(hint, base):
            return kind

    problem = "contains itself" if hint in enclosing_models else "has no equivalent schema type"
    where = f"field {path} is" if path else "the schema is"
    raise TypeError(f"{where} {hint!r}, which {problem}: annotate it with another type, or declare the schema as text")


def _of_choices(values: list[Any], convert: abc.Callable[[type], Kind], *, is_flag: bool) -> Kind:
    """Convert the values of an enum or literal. `convert` converts the type of a value."""
    # Flags can be combined into values that are not listed.
    is_listed = not is_flag and all(value is None or _is_json_scalar(value) for value in values)
    branches = []
    for value in values:
        if value is not None:
            branches.append(replace(convert(type(value)), choices=(value,) if is_listed else ()))
    return _union(branches, allows_none=None in values)


def _of_decimal(notes: tuple[Any, ...]) -> Kind:
    """Return the decimal type that these constraints specify. Later constraints override earlier ones."""
    digits = None
    places = None
    for note in notes:
        if getattr(note, "max_digits", None) is not None:
            digits = note.max_digits
        if getattr(note, "decimal_places", None) is not None:
            places = note.decimal_places

    if places is None:
        return Kind("decimal128", (_DIGITS, _PLACES))
    return Kind("decimal128", (digits or _DIGITS, places))


def _of_model(model: type, path: str, around: tuple[type, ...]) -> Kind:
    fields = []
    for field in fields_of(model):
        kind = _field(field, path, (*around, model))
        if kind is not None:
            fields.append(kind)

    title = re.sub(r"[^A-Za-z0-9]", "_", model.__name__)
    return Kind("struct", parts=tuple(fields), title=title)


def _is_json_scalar(value: Any) -> bool:
    """Return whether a value is a string, a boolean or a finite number."""
    return type(value) in (str, bool, int) or (type(value) is float and math.isfinite(value))


def _union(branches: list[Kind], *, allows_none: bool) -> Kind:
    """Return the simplest type that accepts the values of every branch."""
    flat_branches: list[Kind] = []
    for branch in branches:
        flat_branches += branch.parts if branch.type_name == "union" else [branch]

    # A union of only integers and floats is a float.
    if {branch.type_name for branch in flat_branches} == {"int64", "float64"}:
        flat_branches = [replace(branch, type_name="float64") for branch in flat_branches]

    merged = _merge_same_types(flat_branches)
    union = merged[0] if len(merged) == 1 else Kind("union", parts=tuple(merged))
    is_nullable = allows_none or any(branch.is_nullable for branch in branches)
    return replace(union, is_nullable=is_nullable)


def _merge_same_types(branches: list[Kind]) -> list[Kind]:
    """Merge the branches that differ only in their choices or nullability. No resulting branch is nullable."""
    # A `Kind` can contain an unhashable default, so it cannot be a dict key.
    base_types: list[Kind] = []
    for branch in branches:
        if _base_type(branch) not in base_types:
            base_types.append(_base_type(branch))

    merged = []
    for base_type in base_types:
        same_type = [branch for branch in branches if _base_type(branch) == base_type]
        merged.append(replace(base_type, choices=_combined_choices(same_type)))
    return merged


def _base_type(kind: Kind) -> Kind:
    return replace(kind, is_nullable=False, choices=())


def _combined_choices(branches: list[Kind]) -> tuple[Any, ...]:
    """Return the distinct choices in order, or none if a branch allows any value."""
    if any(not branch.choices for branch in branches):
        return ()
    choices = chain.from_iterable(branch.choices for branch in branches)
    return tuple(dict.fromkeys(choices))


def _field(field: ModelField, path: str, enclosing_models: tuple[type, ...]) -> Kind | None:
    """Convert a model field. Keep a default that JSON can express. A nullable field without one defaults to null."""
    try:
        kind = of_annotation(field.hint, f"{path}.{field.name}".lstrip("."), field.constraints, enclosing_models)
    except TypeError:
        if field.is_computed or field.is_excluded:
            return None
        raise

    kind = replace(kind, name=field.name, model_field=field)
    if field.is_computed:
        # Only an instance can compute it, so a dict may lack it.
        return replace(kind, is_nullable=True, default=None)

    default = field.default.value if isinstance(field.default, enum.Enum) else field.default
    is_number = isinstance(default, int | float) and type(default) in (int, float) and math.isfinite(default)
    is_empty = type(default) in (list, dict) and not default
    is_bool_or_string = type(default) in (bool, str) and kind.type_name in ("bool_", "string")
    if (is_number and kind.type_name != "decimal128") or is_empty or is_bool_or_string:
        return replace(kind, default=default)

    is_none_or_missing = default is None or default is dataclasses.MISSING
    return replace(kind, default=None if kind.is_nullable and is_none_or_missing else REQUIRED)


def of_arrow(data_type: Any, title: str) -> Kind:
    """Convert an Arrow type. `title` names the type if it is a struct."""
    import pyarrow as pa

    def part(field: Any, name: str = "") -> Kind:
        kind = of_arrow(field.type, f"{title}_{field.name}")
        return replace(kind, name=name, is_nullable=field.nullable, default=None if field.nullable else REQUIRED)

    if getattr(data_type, "extension_name", None) == "arrow.uuid":
        return Kind("uuid")
    if pa.types.is_dictionary(data_type):
        return of_arrow(data_type.value_type, title)
    if pa.types.is_struct(data_type):
        return Kind("struct", parts=tuple(part(child, child.name) for child in data_type), title=title)
    if pa.types.is_map(data_type):
        return Kind("map_", parts=(part(data_type.key_field), part(data_type.item_field)))
    if hasattr(data_type, "value_field"):
        return Kind("list_", parts=(part(data_type.value_field),), length=getattr(data_type, "list_size", None))
    if pa.types.is_decimal(data_type) and 0 <= data_type.scale <= data_type.precision <= _DIGITS:
        return Kind("decimal128", (data_type.precision, data_type.scale))
    if pa.types.is_fixed_size_binary(data_type) and not pa.types.is_decimal(data_type):
        return Kind("binary", length=data_type.byte_width)

    # Reduce the type to its base name: `large_string` to `string`, and `timestamp[us]` to `timestamp`.
    type_name = str(data_type).removeprefix("large_").partition("[")[0].removesuffix("_view")
    if type_name in ("timestamp", "time32", "time64", "duration"):
        unit = "ms" if data_type.unit == "s" else data_type.unit
        return Kind(type_name, (unit, data_type.tz) if type_name == "timestamp" else (unit,))
    type_name = _ARROW_WORDS.get(type_name, type_name)
    if pa.types.is_integer(data_type) or type_name in ("bool_", "float32", "float64", "date32", "string", "binary"):
        return Kind(type_name)
    raise TypeError(f"the type {data_type} in {title} is not supported in a declared schema: use a different type")


def spelled(kind: Kind) -> str:
    """Return the pyarrow source code for a type. The outermost struct is written as a dict."""

    def inner(part: Kind) -> str:
        return f"pa.struct({spelled(part)})" if part.type_name == "struct" else spelled(part)

    if kind.type_name == "struct":
        return "{" + ", ".join(f"{field.name!r}: {inner(field)}" for field in kind.parts) + "}"
    return f"pa.{kind.type_name}({', '.join([*map(repr, kind.arguments), *map(inner, kind.parts)])})"


def of_value(value: object, depth: int = 0) -> Kind:
    """Infer a value's type for a suggestion in an error message, falling back to string."""
    if isinstance(value, abc.Mapping) and depth < 10:
        fields = [replace(of_value(item, depth + 1), name=str(name)) for name, item in value.items()]
        return Kind("struct", parts=tuple(fields))
    if isinstance(value, list | tuple) and depth < 10:
        return Kind("list_", parts=(of_value(next(iter(value), ""), depth + 1),))
    if isinstance(value, Decimal):
        return Kind("decimal128", (_DIGITS, _PLACES))
    return next((kind for base, kind in _PLAIN.items() if isinstance(value, base)), _PLAIN[str])
