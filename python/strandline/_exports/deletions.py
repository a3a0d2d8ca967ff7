"""The key columns of a tombstone, which has them only in the key of its record."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Any

import pyarrow as pa


def key_values(key: Any, fields: list[str]) -> list[Any] | None:
    """Return the values that a record's key has for these fields: those of its object, or else the key as the only one.

    Numbers in JSON stay text, so that none of their digits is lost.
    """
    found = key
    if isinstance(key, str) and key.lstrip().startswith("{"):
        with suppress(ValueError, RecursionError):
            found = json.loads(key, parse_float=str, parse_int=str)
    # Kafka Connect's JSON converter wraps a key with its schema.
    if isinstance(found, dict) and found.keys() == {"schema", "payload"}:
        found = found["payload"]
    if isinstance(found, dict):
        return [found[name] for name in fields] if {*fields} <= found.keys() else None
    return [key] if key is not None and len(fields) == 1 else None


def as_type(values: list[Any], kind: pa.DataType) -> pa.Array:
    """Return such values in the type of their column. Raises `ValueError` if one does not fit."""
    if "binary" in str(kind):
        # JSON has bytes as hexadecimal digits.
        values = [bytes.fromhex(it) if isinstance(it, str) else it for it in values]
    try:
        return pa.array(values).cast(kind)
    except (pa.ArrowException, TypeError) as error:
        raise ValueError(str(error)) from None
