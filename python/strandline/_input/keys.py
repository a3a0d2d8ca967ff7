"""The keys of rows, which consist of decoded columns, and the keys of tombstones."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline._input.batch import DELETED, OFFSET, PARTITION, TIMESTAMP, Reason
from strandline._jobs.key_order import RecordKeys
from strandline._strandline import _json_rows
from strandline.scan._last_rows import last_of_each_key

_EXPECTED_KEY = "its key must be a JSON object with the key columns, or the value of the only key column"
_NUMBER_FORMATS = ("int16", "int32", "int64", "float32", "float64")


def _encoded(rows: pa.Table, key: list[str]) -> pa.Array:
    """Return each row's key as JSON, in which null is an ordinary value."""
    return pa.record_batch(_json_rows(rows.select(key)))[0]


def record_keys(rows: pa.Table, key: list[str]) -> RecordKeys:
    """Return the key, partition and timestamp of each row."""
    is_text = len(key) == 1 and rows[key[0]].type == pa.string()
    return RecordKeys(rows[key[0]] if is_text else _encoded(rows, key), rows[PARTITION], rows[TIMESTAMP])


def last_rows(rows: pa.Table, key: list[str]) -> pa.Table:
    """Return the last row of each key, in row order."""
    return last_of_each_key(rows, _encoded(rows, key))


def latest_rows(rows: pa.Table, key: list[str]) -> pa.Table:
    """Apply the rule of `Topic.latest`, but keep the tombstones. Each partition's rows must be in offset order."""
    return last_of_each_key(rows, _encoded(rows, key), partitions=rows[PARTITION], timestamps=rows[TIMESTAMP])


def first_keyless(topic: str, rows: pa.Table | pa.RecordBatch, keys: pa.Array) -> str | None:
    """Describe the first record that has a value but no key, which the latest row per key would omit."""
    if not keys.null_count or not len(keyless := rows.filter(pc.and_not(keys.is_null(), rows[DELETED]))):
        return None
    return f"the record at offset {keyless[OFFSET][0]} of {topic}-{keyless[PARTITION][0]}"


def key_text(key: str | bytes) -> str | None:
    """Return a record key in the format "text", or `None` if it is not text. A binary integer starts with NUL."""
    with suppress(UnicodeDecodeError):
        text = key if isinstance(key, str) else key.decode()
        return None if text.startswith("\0") else text
    return None


def key_fields(key: Any) -> dict[str, Any] | None:
    """Return the members of a record key that is an object. JSON numbers stay strings, so that they are exact."""
    if isinstance(key, str) and key.lstrip().startswith("{"):
        with suppress(ValueError, RecursionError):
            key = json.loads(key, parse_float=str, parse_int=str)

    # Kafka Connect's JSON converter wraps the key in a schema envelope.
    if isinstance(key, dict) and key.keys() == {"schema", "payload"}:
        key = key["payload"]
    return key if isinstance(key, dict) else None


class KeyColumns(NamedTuple):
    """The key columns of tombstones, and whether each key could be converted."""

    columns: list[pa.Array]
    is_converted: pa.Array


def key_columns(keys: list[list[Any] | None], key_types: list[pa.DataType]) -> KeyColumns:
    """Return the tombstones' key columns cast to `key_types`, and a mask of the keys that could be converted."""

    def converted(subset: list[list[Any] | None]) -> list[pa.Array]:
        return [_as_type([key and key[index] for key in subset], kind) for index, kind in enumerate(key_types)]

    with suppress(ValueError):
        return KeyColumns(converted(keys), pa.array([key is not None for key in keys]))

    parts = []
    is_valid = []
    for key in keys:
        try:
            parts.append(converted([key]))
            is_valid.append(key is not None)
        except ValueError:
            parts.append(converted([None]))
            is_valid.append(False)
    return KeyColumns([pa.concat_arrays(cells) for cells in zip(*parts, strict=True)], pa.array(is_valid))


def _as_type(values: list[Any], data_type: pa.DataType) -> pa.Array:
    """Cast key values to their column's type. Raises `ValueError` if a value cannot be converted."""
    if "binary" in str(data_type):
        # Bytes are hex-encoded in JSON.
        values = [bytes.fromhex(value) if isinstance(value, str) else value for value in values]
    try:
        return pa.array(values).cast(data_type)
    except (pa.ArrowException, TypeError) as error:
        raise ValueError(str(error)) from None


def unusable_key(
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
