"""The keys of rows, which consist of decoded columns, and the keys of tombstones."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Any

import pyarrow as pa

from strandline._delivery.batch import PARTITION, TIMESTAMP
from strandline._jobs.key_order import RecordKeys
from strandline._strandline import _json_rows
from strandline.scan._last_rows import last_of_each_key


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


def key_fields(key: Any) -> dict[str, Any] | None:
    """Return the members of a record key that is an object. JSON numbers stay strings, so that they are exact."""
    if isinstance(key, str) and key.lstrip().startswith("{"):
        with suppress(ValueError, RecursionError):
            key = json.loads(key, parse_float=str, parse_int=str)

    # Kafka Connect's JSON converter wraps the key in a schema envelope.
    if isinstance(key, dict) and key.keys() == {"schema", "payload"}:
        key = key["payload"]
    return key if isinstance(key, dict) else None
