"""The schemas that a user declares, in the forms that the writers and the readers need.

`models` lists the fields of a model, and `kinds` reads its types or those of Arrow. `texts` writes them in the three
languages of a registry, and `columns` as those of a scan.
"""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from strandline._base.optional import needs
from strandline._schemas import columns, dtypes, kinds, texts

if TYPE_CHECKING:
    import pyarrow

# The text, the format, the Protobuf message, the imported files, the defaults and the model, as `Declaration` has them
# in `src/formats/codecs/declared/mod.rs`.
Declaration = tuple[str, str | None, str | None, list[tuple[str, str]], str | None, str | None]


def is_parsed_text(schema: object) -> bool:
    """Return whether a schema is an Avro record or a JSON Schema as a dict, and not names with Arrow's types."""
    if not isinstance(schema, dict):
        return False
    return "$schema" in schema or (isinstance(schema.get("type"), str) and schema["type"] in ("record", "object"))


def is_by_topic(schema: object) -> bool:
    """Return whether a pipeline's `output_schema` is a dict of topic to schema, and not one schema."""
    if not isinstance(schema, dict) or is_parsed_text(schema):
        return False
    return not all(isinstance(value, needs("pyarrow", "a pipeline").DataType) for value in schema.values())


def has_columns(schema: object) -> bool:
    """Return whether a schema is one of Arrow or a model, which name the types of columns."""
    is_arrow = hasattr(schema, "__arrow_c_schema__") or isinstance(schema, Mapping) or dtypes.is_dtypes(schema)
    return kinds.is_model(schema) or (is_arrow and not is_parsed_text(schema))


def to_arrow(schema: Any, *, has_notes: bool = False) -> pyarrow.Schema:
    """Return the schema of a model, or of anything that `pyarrow.schema` takes.

    With `has_notes`, the metadata of a model's fields has their aliases and defaults.
    """
    pa = needs("pyarrow", "this kind of schema")
    if dtypes.is_dtypes(schema):
        return dtypes.to_arrow(schema)
    for name, kind in schema.items() if isinstance(schema, dict) else ():
        if isinstance(kind, type):
            raise TypeError(
                f"schema field {name} is {kind.__name__}: a dict schema requires Arrow types, such as pa.int64()"
            )
    if kinds.is_model(schema):
        return pa.schema(columns.to_arrow(kinds.of_annotation(schema, ""), has_notes=has_notes))
    return pa.schema(schema)


def for_scan(schema: object) -> object:
    """Return the schema of a scan as an object with Arrow's PyCapsule interface."""
    if hasattr(schema, "__arrow_c_schema__"):
        return schema
    if not has_columns(schema):
        expected = "a pyarrow.Schema, an object with __arrow_c_schema__, a pydantic model or a dataclass"
        raise TypeError(f"schema is {type(schema).__name__}: it must be {expected}{_list_hint(schema)}")
    return to_arrow(schema, has_notes=True)


def declaration(schema: Any, form: str | None, topic: str, is_key: bool) -> Declaration:
    """Return a schema as text for a format. Without a format, a model or a schema of Arrow is one for plain JSON."""
    if isinstance(schema, str) or is_parsed_text(schema):
        return schema if isinstance(schema, str) else json.dumps(schema), form, None, [], None, None
    if isinstance(schema, type) and hasattr(message := getattr(schema, "DESCRIPTOR", None), "full_name"):
        return _protobuf_declaration(message, form)
    if isinstance(schema, type):
        kind = texts.as_written(kinds.of_annotation(schema, ""), form)
    elif has_columns(schema):
        name = re.sub(r"^(?=\d)|\W", "_", topic, flags=re.ASCII) + "_key" * is_key
        is_type = isinstance(schema, needs("pyarrow", "an Arrow schema").DataType)
        kind = kinds.of_arrow(schema if is_type else needs("pyarrow", "").struct([*to_arrow(schema)]), name)
    else:
        expected = "an Arrow schema, a pydantic model, a dataclass, a schema string, or a generated Protobuf class"
        raise TypeError(
            f"{'key_' * is_key}schema is {type(schema).__name__}: it must be {expected}{_list_hint(schema)}"
        )
    model = json.dumps(texts.model(kind)) if isinstance(schema, type) or form == "protobuf" else None
    if form == "protobuf":
        text, defaults = texts.protobuf(kind)
        return text, form, None, [], json.dumps(defaults), model
    described = texts.avro(kind, set()) if form == "avro" else texts.json_schema(kind)
    return json.dumps(described, separators=(",", ":")), form or "json", None, [], "{}", model


def _list_hint(schema: object) -> str:
    return ". A polars DataFrame's dtypes lack the column names: pass frame.schema" if isinstance(schema, list) else ""


def _protobuf_declaration(message: Any, form: str | None) -> Declaration:
    """Return the declaration of a generated class, with its files as Confluent's serializer registers them."""
    files: dict[str, str] = {}

    def add(file: Any) -> None:
        for dependency in file.dependencies:
            if dependency.name not in files and not dependency.name.startswith(
                ("google/protobuf/", "google/type/", "confluent/")
            ):
                add(dependency)
        files[file.name] = base64.b64encode(file.serialized_pb).decode()

    add(message.file)
    return files.pop(message.file.name), form, message.full_name, [*files.items()], None, None
