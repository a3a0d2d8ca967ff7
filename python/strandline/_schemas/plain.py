"""Plain Avro and Protobuf: records without a schema ID, whose schema the reader supplies.

The arguments alone determine the framing. An Avro or Protobuf definition selects plain records. A schema that only
declares columns, such as a model, leaves "avro" and "protobuf" reading from the registry.
"""

from __future__ import annotations

import os
from typing import Any, NamedTuple

from strandline._schemas import Declaration, declaration, has_columns, language_of

FORMATS = ("plain-avro", "plain-protobuf")
_SCHEMA_FILE_SUFFIXES = (".avsc", ".proto", ".json")


class PlainFormat(str):
    """The name of a plain format, with its schema. Jobs pass it to their scans like any other format name."""

    __slots__ = {"declaration": "The schema that the records were written with."}

    declaration: Declaration

    @classmethod
    def of(cls, declared: Declaration) -> PlainFormat:
        """Return the format that a declaration names."""
        form = cls(declared[1])
        form.declaration = declared
        return form

    def __eq__(self, other: object) -> bool:
        """Compare with a format name, or with the name and schema of another `PlainFormat`."""
        if isinstance(other, PlainFormat):
            return self.declaration == other.declaration
        return super().__eq__(other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    __hash__ = str.__hash__


def _is_schema_file(schema: object) -> bool:
    """Return whether a schema is a file's path instead of its contents."""
    if isinstance(schema, str):
        return "{" not in schema and schema.endswith(_SCHEMA_FILE_SUFFIXES)
    return isinstance(schema, os.PathLike)


class ResolvedFormat(NamedTuple):
    """A reader's format, and the schema of the columns to read."""

    format: Any
    column_schema: Any


def resolve(given_format: Any, schema: Any, *, is_key: bool = False, default: str | None = None) -> ResolvedFormat:
    """Return a reader's format, which is a `PlainFormat` for plain records, and the schema of the columns to read.

    An Avro or Protobuf definition overrides the reader's `default` format.
    """
    if isinstance(given_format, PlainFormat):
        return ResolvedFormat(given_format, schema)

    format_option = "key_format" if is_key else "value_format"
    schema_option = "key_schema" if is_key else "schema"
    if _is_schema_file(schema):
        raise TypeError(
            f"{schema_option} is the path {str(schema)!r}: pass the file's contents, as Path.read_text() does"
        )

    language = language_of(schema)
    if language is not None and given_format in (None, "auto", default, language):
        given_format = f"plain-{language}"
    elif language is not None and given_format != f"plain-{language}":
        # These formats accept a schema of columns, so the schema's type is at fault.
        error = TypeError if given_format in ("json", "schema", "debezium") else ValueError
        raise error(
            f"{schema_option} is read as a definition in {language.title()}, but "
            f'{format_option} is "{given_format}": pass {format_option}="{language}" for records without a '
            f"schema ID, or omit {schema_option}"
        )

    if given_format not in FORMATS:
        if is_key and schema is not None:
            raise TypeError(
                f"key_schema is {type(schema).__name__}: it must be an Avro or Protobuf definition, unless key_format "
                'is "plain-avro" or "plain-protobuf"'
            )
        return ResolvedFormat(given_format, schema)
    if schema is None:
        raise ValueError(
            f'{format_option} is "{given_format}", whose records do not identify their schema: pass {schema_option}='
        )

    declares_columns = has_columns(schema) and not is_key
    plain_format = PlainFormat.of(declaration(schema, given_format, "record", is_key))
    return ResolvedFormat(plain_format, schema if declares_columns else None)


def resolve_options(options: dict[str, Any]) -> dict[str, Any]:
    """Return `ReadOptions` in which plain formats carry their schemas, and `schema` only declares columns."""
    resolved = dict(options)
    if (key_schema := resolved.pop("key_schema", None)) is not None or resolved.get("key_format") in FORMATS:
        resolved["key_format"], _ = resolve(resolved.get("key_format"), key_schema, is_key=True, default="binary")
    if resolved.get("schema") is not None or resolved.get("value_format") in FORMATS:
        resolved["value_format"], resolved["schema"] = resolve(resolved.get("value_format"), resolved.get("schema"))
    return resolved


def for_reader(form: str | None, schema: object, is_key: bool) -> tuple[Declaration | None, object]:
    """Return the declaration of plain records, if they are plain, and the schema of the columns to read."""
    form, columns = resolve(form, schema, is_key=is_key)
    return form.declaration if isinstance(form, PlainFormat) else None, columns
