"""Converts user-declared schemas into the forms that the writers and readers need.

`models` lists a model's fields, and `kinds` converts model or Arrow types to a common representation. `texts` renders
that representation as Avro, Protobuf or JSON Schema, and `columns` converts it to Arrow types for a scan.
`plain` interprets the schema of records that have no schema ID, and `protobuf_source` selects a message in a file.
"""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from strandline._base.optional import needs
from strandline._schemas import columns, dtypes, kinds, texts
from strandline._schemas.protobuf_source import ProtobufSchema

if TYPE_CHECKING:
    import pyarrow

# The schema text, format, Protobuf message name, imported files, defaults and model. Mirrors `Declaration` in
# `src/formats/codecs/declared/mod.rs`.
Declaration = tuple[str, str | None, str | None, list[tuple[str, str]], str | None, str | None]


def is_parsed_text(schema: object) -> bool:
    """Return whether a dict is a parsed Avro record or JSON Schema, rather than a mapping of names to Arrow types."""
    if not isinstance(schema, dict):
        return False
    return (
        any(isinstance(schema.get(keyword), list) for keyword in ("oneOf", "anyOf", "allOf"))
        or "$schema" in schema
        or "$ref" in schema
        or (isinstance(schema.get("type"), str) and schema["type"] in ("record", "object"))
    )


def language_of(schema: object) -> str | None:
    """Return "avro" or "protobuf" if a schema is a definition in that language, and otherwise `None`."""
    if isinstance(schema, str):
        return "avro" if schema.lstrip().startswith(("{", "[", '"')) else "protobuf"
    if isinstance(schema, dict):
        return "avro" if is_parsed_text(schema) and schema.get("type") == "record" else None
    return "protobuf" if _message_descriptor(schema) is not None else None


def _message_descriptor(schema: object) -> Any:
    """Return the descriptor of a generated Protobuf class, or `None` for any other schema."""
    descriptor = getattr(schema, "DESCRIPTOR", None) if isinstance(schema, type) else None
    return descriptor if hasattr(descriptor, "full_name") else None


def is_by_topic(schema: object) -> bool:
    """Return whether a pipeline's `output_schema` maps topics to schemas, rather than being a single schema."""
    if not isinstance(schema, dict) or is_parsed_text(schema):
        return False
    return not all(isinstance(value, needs("pyarrow", "a pipeline").DataType) for value in schema.values())


def has_columns(schema: object) -> bool:
    """Return whether a schema defines column types directly, as an Arrow schema or a model does."""
    is_arrow = hasattr(schema, "__arrow_c_schema__") or isinstance(schema, Mapping) or dtypes.is_dtypes(schema)
    return kinds.is_model(schema) or (is_arrow and not is_parsed_text(schema))


def to_arrow(schema: Any, *, with_annotations: bool = False) -> pyarrow.Schema:
    """Return the Arrow schema for a model, or for anything that `pyarrow.schema` accepts.

    With `with_annotations`, a model's aliases and defaults are stored in the field metadata.
    """
    pa = needs("pyarrow", "this kind of schema")
    if dtypes.is_dtypes(schema):
        return dtypes.to_arrow(schema)
    if isinstance(schema, dict):
        for name, value in schema.items():
            if isinstance(value, type):
                raise TypeError(
                    f"schema field {name} is {value.__name__}: a dict schema requires Arrow types, such as pa.int64()"
                )

    if kinds.is_model(schema):
        return pa.schema(columns.to_arrow(kinds.of_annotation(schema, ""), with_annotations=with_annotations))
    return pa.schema(schema)


def for_scan(schema: object) -> object:
    """Convert a scan's schema to an object that implements the Arrow PyCapsule interface."""
    if hasattr(schema, "__arrow_c_schema__"):
        return schema
    if not has_columns(schema):
        expected = "a pyarrow.Schema, an object with __arrow_c_schema__, a pydantic model or a dataclass"
        raise TypeError(f"schema is {type(schema).__name__}: it must be {expected}{_list_hint(schema)}")
    return to_arrow(schema, with_annotations=True)


def declaration(schema: Any, format_name: str | None, topic: str, is_key: bool) -> Declaration:
    """Render a schema in the given format. With no format, a model or Arrow schema is declared as plain JSON."""
    # The tuple holds the schema text, format, Protobuf message name, imported files, defaults and model.
    if isinstance(schema, ProtobufSchema):
        return str(schema), format_name, schema.message, [], None, None
    if isinstance(schema, str):
        return schema, format_name, None, [], None, None
    if is_parsed_text(schema):
        return json.dumps(schema), format_name, None, [], None, None
    if (message := _message_descriptor(schema)) is not None:
        return _protobuf_declaration(message, format_name)

    language = format_name and format_name.removeprefix("plain-")
    kind = _kind_of(schema, language, topic, is_key)
    needs_model = isinstance(schema, type) or language == "protobuf" or kind.has_fixed_size
    model = json.dumps(texts.model(kind)) if needs_model else None

    if language == "protobuf":
        text, defaults = texts.protobuf(kind)
        return text, format_name, None, [], json.dumps(defaults), model
    definition = texts.avro(kind, set()) if language == "avro" else texts.json_schema(kind)
    return json.dumps(definition, separators=(",", ":")), format_name or "json", None, [], "{}", model


def _kind_of(schema: Any, language: str | None, topic: str, is_key: bool) -> kinds.Kind:
    """Convert a model, a Python type, or an Arrow schema or type. An Arrow struct is named after the topic."""
    if isinstance(schema, type):
        return texts.as_written(kinds.of_annotation(schema, ""), language)
    if not has_columns(schema):
        argument = "key_schema" if is_key else "schema"
        expected = "an Arrow schema, a pydantic model, a dataclass, a schema string, or a generated Protobuf class"
        raise TypeError(f"{argument} is {type(schema).__name__}: it must be {expected}{_list_hint(schema)}")

    title = re.sub(r"^(?=\d)|\W", "_", topic, flags=re.ASCII)
    if is_key:
        title += "_key"
    pa = needs("pyarrow", "an Arrow schema")
    data_type = schema if isinstance(schema, pa.DataType) else pa.struct(list(to_arrow(schema)))
    return kinds.of_arrow(data_type, title)


def _list_hint(schema: object) -> str:
    return ". A polars DataFrame's dtypes lack the column names: pass frame.schema" if isinstance(schema, list) else ""


def _protobuf_declaration(message: Any, form: str | None) -> Declaration:
    """Declare a generated Protobuf class, encoding its files the way Confluent's serializer registers them."""
    files: dict[str, str] = {}

    def add(file: Any) -> None:
        for dependency in file.dependencies:
            is_built_in = dependency.name.startswith(("google/protobuf/", "google/type/", "confluent/"))
            if dependency.name not in files and not is_built_in:
                add(dependency)
        files[file.name] = base64.b64encode(file.serialized_pb).decode()

    add(message.file)
    return files.pop(message.file.name), form, message.full_name, [*files.items()], None, None
