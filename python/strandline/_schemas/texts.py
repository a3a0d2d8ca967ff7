"""Renders model or Arrow types as an Avro, Protobuf or JSON Schema definition."""

from __future__ import annotations

import re
import warnings
from dataclasses import replace
from typing import Any, NamedTuple

from strandline._schemas.kinds import REQUIRED, Kind

_UNITS = {"ms": "millis", "us": "micros", "ns": "nanos"}
_SHORT = ("int8", "int16", "int32", "uint8", "uint16")
_AVRO: dict[str, Any] = dict.fromkeys(_SHORT, "int") | dict.fromkeys(("int64", "uint32", "uint64"), "long")
_AVRO |= {"bool_": "boolean", "float32": "float", "float64": "double", "string": "string", "binary": "bytes"}
_AVRO |= {
    word: {"type": base, "logicalType": logical}
    for word, base, logical in [
        ("uuid", "string", "uuid"),
        ("date32", "int", "date"),
        ("time32", "int", "time-millis"),
        ("time64", "long", "time-micros"),
    ]
}
_PROTOBUF = dict.fromkeys(_SHORT, "int32") | {name: name for name in ("int64", "uint32", "uint64", "string")}
_PROTOBUF |= {"bool_": "bool", "float32": "float", "float64": "double", "binary": "bytes", "uuid": "string"}
_PROTOBUF |= {"decimal128": "string"}
_PROTOBUF |= {"timestamp": "google.protobuf.Timestamp", "duration": "google.protobuf.Duration"}
# The JSON Schema keyword for types that JSON cannot express. Read by `src/formats/codecs/json_schema/mod.rs`.
_EXACT = "strandline.type"
_JSON_SCALARS: dict[str, dict[str, Any]] = {
    "bool_": {"type": "boolean"},
    "float32": {"type": "number"},
    "float64": {"type": "number"},
    "uint64": {"type": "integer", _EXACT: "uint64"},
    "binary": {"type": "string", _EXACT: "bytes"},
    "date32": {"type": "string", "format": "date", _EXACT: "date"},
    "uuid": {"type": "string", "format": "uuid"},
}
_NAME = re.compile(r"[A-Za-z_]\w*", re.ASCII)
# The Protobuf field number of the first computed field. The gap leaves room to add fields to the model.
_COMPUTED = 1000


def as_written(kind: Kind, form: str | None) -> Kind:
    """Rename fields to their serialization aliases where the format allows, and drop unsupported computed fields."""
    parts = []
    for part in (as_written(child, form) for child in kind.parts):
        field = part.model_field
        if field is not None and field.is_computed and (problem := _problem(part, form)):
            warnings.warn(f"the computed field {field.name} is not written: {problem}", stacklevel=1)
        elif field is not None and field.alias and (form not in ("avro", "protobuf") or _NAME.fullmatch(field.alias)):
            parts.append(replace(part, name=field.alias))
        else:
            parts.append(part)
    return replace(kind, parts=tuple(parts))


def _problem(field: Kind, form: str | None) -> str | None:
    """Return the reason that a format cannot represent a field, or `None` if it can."""
    try:
        if form == "avro":
            avro(field, set())
        elif form == "protobuf":
            protobuf(Kind("struct", parts=(field,), title="_"))
    except ValueError as error:
        return str(error)
    return None


def _written_fields(record: Kind) -> list[Kind]:
    return [field for field in record.parts if not (field.model_field and field.model_field.is_excluded)]


def _python_name(field: Kind) -> str | None:
    """Return a field's Python name if the field is written under an alias."""
    return field.model_field.name if field.model_field and field.model_field.name != field.name else None


def _unsupported_error(language: str, field: str, what: str) -> ValueError:
    return ValueError(
        f"field {field or 'value'} has {what}, which {language} does not support: declare a different type"
    )


def _checked_name(name: str, language: str) -> str:
    if not _NAME.fullmatch(name):
        rule = "may contain only ASCII letters, digits and underscores, and must not start with a digit"
        raise ValueError(f"invalid name {name!r} in the schema: {language} names {rule}")
    return name


def _time(kind: Kind) -> str:
    """Return the Avro logical type name for a timestamp, or the analogous name for a time or duration."""
    is_local = kind.type_name == "timestamp" and kind.arguments[1] is None
    prefix = "local-" if is_local else ""
    base_name = kind.type_name.rstrip("2346")
    return f"{prefix}{base_name}-{_UNITS[kind.arguments[0]]}"


class DefinedStruct(NamedTuple):
    """An Avro record or Protobuf message that a schema has defined."""

    name: str
    fields_repr: str


def avro(kind: Kind, defined: set[DefinedStruct], field: str = "") -> Any:
    """Convert a type to Avro. `defined` holds the records defined so far."""
    field = kind.name or field
    parts = kind.parts

    avro_type: Any
    if kind.type_name == "union":
        avro_type = [avro(branch, defined, field) for branch in parts]
    elif kind.type_name == "struct":
        avro_type = _record(kind, defined)
    elif kind.type_name == "list_":
        avro_type = {"type": "array", "items": avro(parts[0], defined, field)}
    elif kind.type_name == "map_":
        avro_type = {"type": "map", "values": avro(parts[1], defined, field)}
    elif kind.type_name == "timestamp":
        avro_type = {"type": "long", "logicalType": _time(kind)}
    elif kind.type_name == "decimal128":
        precision, scale = kind.arguments
        avro_type = {"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale}
    elif kind.type_name in _AVRO:
        avro_type = _AVRO[kind.type_name]
    else:
        raise _unsupported_error("Avro", field, "durations")

    if not kind.is_nullable:
        return avro_type
    # A union's default must match its first branch.
    branches = avro_type if kind.type_name == "union" else [avro_type]
    return ["null", *branches] if kind.default is None or kind.default is REQUIRED else [*branches, "null"]


def _record(kind: Kind, defined: set[DefinedStruct]) -> Any:
    """Return the Avro record for a struct, or only its name if it is already defined."""
    name, is_new = _name(kind, defined, "Avro")
    if not is_new:
        return name

    fields = []
    for part in _written_fields(kind):
        field = {"name": _checked_name(part.name, "Avro"), "type": avro(part, defined)}
        if part.default is not REQUIRED:
            field["default"] = part.default
        if python_name := _python_name(part):
            # The alias lets this schema version read records that were written with the field's Python name.
            field["aliases"] = [python_name]
        fields.append(field)
    return {"type": "record", "name": name, "fields": fields}


class _StructName(NamedTuple):
    name: str
    is_new: bool


def _name(kind: Kind, defined: set[DefinedStruct], language: str) -> _StructName:
    """Return a unique name for a struct, and whether the struct still needs to be defined."""
    name = kind.title
    fields = repr(kind.parts)
    while any(known_name == name and known_fields != fields for known_name, known_fields in defined):
        name += "_"
    is_new = DefinedStruct(name, fields) not in defined
    defined.add(DefinedStruct(_checked_name(name, language), fields))
    return _StructName(name, is_new)


class ProtobufDefinition(NamedTuple):
    """A `.proto` file, and the field defaults that it cannot express."""

    text: str
    defaults: dict[str, object]


def protobuf(root: Kind) -> ProtobufDefinition:
    """Return a `.proto` file whose first message is `root`, and the field defaults. Fields are numbered in order."""
    if root.type_name != "struct":
        raise ValueError("a Protobuf schema must have fields: declare a model or an Arrow schema")

    file = _ProtobufFile()
    file.add_message(root)
    return ProtobufDefinition(file.text(), file.defaults)


class _ProtobufFile:
    """Collects the messages of a `.proto` file, and the defaults of their fields."""

    def __init__(self) -> None:
        self.defaults: dict[str, object] = {}
        self._defined_structs: set[DefinedStruct] = set()
        self._messages: dict[str, str] = {}

    def text(self) -> str:
        body = "".join(self._messages.values())
        header = ['syntax = "proto3";']
        for type_name in ("Duration", "Timestamp"):
            if f"google.protobuf.{type_name}" in body:
                header.append(f'import "google/protobuf/{type_name.lower()}.proto";')
        return "\n".join([*header, body])

    def add_message(self, struct: Kind) -> str:
        """Define a message unless it is already defined, and return its name."""
        name, is_new = _name(struct, self._defined_structs, "Protobuf")
        if not is_new:
            return name

        # Reserve the message's position, so that it precedes the messages of its fields.
        self._messages[name] = ""
        lines = []
        for number, field in _numbered(struct):
            lines.append(f"  {self._field_type(field)} {_checked_name(field.name, 'Protobuf')} = {number};\n")
        self._messages[name] = f"\nmessage {name} {{\n{''.join(lines)}}}\n"

        for field in struct.parts:
            if field.default is not REQUIRED:
                self.defaults[f"{name}.{field.name}"] = field.default
        return name

    def _field_type(self, field: Kind) -> str:
        if field.type_name == "list_":
            return f"repeated {self._element_type(field.parts[0], field.name)}"
        if field.type_name == "map_":
            key_type = self._element_type(field.parts[0], field.name)
            value_type = self._element_type(field.parts[1], field.name)
            return f"map<{key_type}, {value_type}>"

        type_name = self._element_type(field, field.name)
        return f"optional {type_name}" if field.is_nullable else type_name

    def _element_type(self, kind: Kind, field_name: str) -> str:
        if kind.type_name == "struct":
            return self.add_message(kind)
        if kind.type_name not in _PROTOBUF:
            names = {"list_": "a list in a list or map", "map_": "a map in a list or map", "union": "several types"}
            raise _unsupported_error("Protobuf", field_name, names.get(kind.type_name, f"the type {kind.type_name}"))
        return _PROTOBUF[kind.type_name]


def _numbered(message: Kind) -> list[tuple[int, Kind]]:
    """Return the written fields with their field numbers. An excluded field's number stays unused."""
    computed = [field for field in message.parts if field.model_field and field.model_field.is_computed]
    stored = message.parts[: len(message.parts) - len(computed)]
    numbered = [*enumerate(stored, 1), *enumerate(computed, max(_COMPUTED, len(stored) + 1))]
    return [(number, field) for number, field in numbered if not (field.model_field and field.model_field.is_excluded)]


def model(root: Kind) -> dict[str, Any]:
    """Return the internal JSON Schema that `src/formats/codecs/declared/model.rs` reads. It is never registered."""
    return _to_json_schema(root, with_annotations=True)


def _property(field: Kind, with_annotations: bool) -> dict[str, Any]:
    schema = _to_json_schema(field, with_annotations)
    if field.default is not REQUIRED:
        schema["default"] = field.default
    if with_annotations and field.model_field is not None:
        schema |= {"strandline.name": _python_name(field), "strandline.default": field.model_field.default_json()}
    return schema


def json_schema(root: Kind) -> dict[str, Any]:
    """Return a type as a JSON Schema, whose objects allow no other properties."""
    return {"$schema": "http://json-schema.org/draft-07/schema#", **_to_json_schema(root)}


def _to_json_schema(kind: Kind, with_annotations: bool = False) -> dict[str, Any]:
    """Convert a type to JSON Schema. With `with_annotations`, add the `strandline.*` annotations."""
    if kind.type_name == "union":
        branches = [_to_json_schema(part, with_annotations) for part in kind.parts]
        if kind.is_nullable:
            branches.append({"type": "null"})
        return {"anyOf": branches}

    if kind.type_name == "struct":
        schema = _object_schema(kind, with_annotations)
    elif kind.type_name == "list_":
        schema = {"type": "array", "items": _to_json_schema(kind.parts[0], with_annotations)}
    elif kind.type_name == "map_":
        schema = _map_schema(kind, with_annotations)
    else:
        schema = _scalar_schema(kind)

    if with_annotations and kind.length is not None:
        schema["strandline.length"] = kind.length
    if kind.choices:
        schema["enum"] = [*kind.choices, None] if kind.is_nullable else list(kind.choices)
    if kind.is_nullable:
        schema["type"] = [schema["type"], "null"]
    return schema


def _object_schema(struct: Kind, with_annotations: bool) -> dict[str, Any]:
    fields = _written_fields(struct)
    properties = {field.name: _property(field, with_annotations) for field in fields}
    schema = {"title": struct.title, "type": "object", "properties": properties, "additionalProperties": False}

    required = [field.name for field in fields if field.default is REQUIRED]
    if required:
        schema["required"] = required
    if with_annotations:
        excluded = [field for field in struct.parts if field.model_field and field.model_field.is_excluded]
        schema["strandline.excluded"] = [name for field in excluded for name in (field.name, _python_name(field))]
    return schema


def _map_schema(kind: Kind, with_annotations: bool) -> dict[str, Any]:
    keys, values = kind.parts
    schema = {"type": "object", "additionalProperties": _to_json_schema(values, with_annotations), _EXACT: "map"}
    if keys.type_name == "string" and keys.choices:
        schema["propertyNames"] = _to_json_schema(keys)
    return schema


def _scalar_schema(kind: Kind) -> dict[str, Any]:
    """Return the JSON Schema of a scalar type. The `_EXACT` keyword records a type that JSON Schema lacks."""
    if kind.type_name in _JSON_SCALARS:
        return dict(_JSON_SCALARS[kind.type_name])
    if kind.type_name == "decimal128":
        precision, scale = kind.arguments
        return {"type": "number", _EXACT: f"decimal({precision},{scale})"}

    if match := re.fullmatch(r"(?P<unsigned>u?)int(?P<bits>\d+)", kind.type_name):
        value_count = 2 ** int(match["bits"])
        minimum = 0 if match["unsigned"] else -value_count // 2
        return {"type": "integer", "minimum": minimum, "maximum": minimum + value_count - 1}

    schema = {"type": "string"}
    # Of the remaining types, only temporal ones have arguments, such as a unit.
    if kind.arguments:
        # Scans do not support millisecond durations.
        schema[_EXACT] = _time(kind).replace("duration-millis", "duration-micros")
        if schema[_EXACT].startswith("timestamp"):
            schema["format"] = "date-time"
    return schema
