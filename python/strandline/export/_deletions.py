"""Extracts key columns from a tombstone, where they are available only in the record key."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Any

import pyarrow as pa

# The prefix of the error message for a tombstone whose key is unusable.
LACKS_KEY = "it is a tombstone whose key has no value for"
EXPECTED_KEY = "its key must be a JSON object with the key columns, or the value of the only key column"
_NUMBER_FORMATS = ("int16", "int32", "int64", "float32", "float64")


def key_values(key: Any, fields: list[str]) -> list[Any] | None:
    """Extract `fields` from a record key: its members if it is an object, or else the key itself for a single field.

    JSON numbers are kept as strings, so that no precision is lost.
    """
    parsed = key
    if isinstance(key, str) and key.lstrip().startswith("{"):
        with suppress(ValueError, RecursionError):
            parsed = json.loads(key, parse_float=str, parse_int=str)

    # Kafka Connect's JSON converter wraps the key in a schema envelope.
    if isinstance(parsed, dict) and parsed.keys() == {"schema", "payload"}:
        parsed = parsed["payload"]

    if isinstance(parsed, dict):
        return [parsed[name] for name in fields] if {*fields} <= parsed.keys() else None
    return [key] if key is not None and len(fields) == 1 else None


def as_type(values: list[Any], data_type: pa.DataType) -> pa.Array:
    """Cast key values to their column's type. Raises `ValueError` if a value cannot be converted."""
    if "binary" in str(data_type):
        # Bytes are hex-encoded in JSON.
        values = [bytes.fromhex(value) if isinstance(value, str) else value for value in values]
    try:
        return pa.array(values).cast(data_type)
    except (pa.ArrowException, TypeError) as error:
        raise ValueError(str(error)) from None


def reason(key: bytes | None, names: list[str], key_types: list[pa.DataType], key_format: str, has_schema: bool) -> str:
    """Explain why a tombstone's key does not match the key columns, and how to fix it."""
    problem = f"{LACKS_KEY} {', '.join(names)}"
    likely = key_format
    if key is not None:
        likely = "schema" if has_schema else _likely_format(key, key_types)
    if likely == key_format or (likely, key_format) == ("text", "json"):
        return f"{problem}: {EXPECTED_KEY}"
    return f'{problem}: pass key_format="{likely}"'


def _likely_format(key: bytes, key_types: list[pa.DataType]) -> str:
    """Guess the key format from a key's bytes and the types of the key columns."""
    if key.isascii() and key.decode().isprintable():
        return "text"
    if len(key_types) == 1:
        for word, is_kind in (("int", pa.types.is_integer), ("float", pa.types.is_floating)):
            number_format = f"{word}{8 * len(key)}"
            if is_kind(key_types[0]) and number_format in _NUMBER_FORMATS:
                return number_format
        if "binary" in str(key_types[0]):
            return "binary"
    return "text"
