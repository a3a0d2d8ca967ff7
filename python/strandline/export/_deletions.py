"""Extracts key columns from a tombstone, where they are available only in the record key."""

from __future__ import annotations

from typing import Any

import pyarrow as pa

from strandline._delivery.batch import Reason
from strandline._delivery.keys import key_fields

_EXPECTED_KEY = "its key must be a JSON object with the key columns, or the value of the only key column"
_NUMBER_FORMATS = ("int16", "int32", "int64", "float32", "float64")


def key_values(key: Any, fields: list[str]) -> list[Any] | None:
    """Extract `fields` from a record key: an object's members, or else the key itself for a single field."""
    if (parsed := key_fields(key)) is not None:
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


def reason(
    key: bytes | None, names: list[str], key_types: list[pa.DataType], key_format: str, has_schema: bool
) -> tuple[Reason, str]:
    """Explain why a tombstone's key does not match the key columns, and how to fix it."""
    problem = f"it is a tombstone whose key has no value for {', '.join(names)}"
    likely = key_format
    if key is not None:
        likely = "schema" if has_schema else _likely_format(key, key_types)
    if likely == key_format or (likely, key_format) == ("text", "json"):
        return Reason.UNUSABLE_KEY, f"{problem}: {_EXPECTED_KEY}"
    return Reason.WRONG_KEY_FORMAT, f'{problem}: pass key_format="{likely}"'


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
