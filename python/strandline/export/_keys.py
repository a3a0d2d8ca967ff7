"""Finds the last row of each key, where the key consists of decoded columns."""

from __future__ import annotations

import pyarrow as pa

from strandline._jobs.key_order import RecordKeys
from strandline._strandline import _json_rows
from strandline.export._specs import PARTITION, TIMESTAMP
from strandline.scan._last_rows import last_of_each_key


def _encoded(rows: pa.Table, key: list[str]) -> pa.Array:
    """Return each row's key as JSON, in which null is an ordinary value."""
    return pa.record_batch(_json_rows(rows.select(key)))[0]


def record_keys(rows: pa.Table, key: list[str]) -> RecordKeys:
    """Return the key, partition and timestamp of each row."""
    return RecordKeys(_encoded(rows, key), rows[PARTITION], rows[TIMESTAMP])


def last_rows(rows: pa.Table, key: list[str]) -> pa.Table:
    """Return the last row of each key, in row order."""
    return last_of_each_key(rows, _encoded(rows, key))


def latest_rows(rows: pa.Table, key: list[str]) -> pa.Table:
    """Apply the rule of `Topic.latest`, but keep the tombstones. Each partition's rows must be in offset order."""
    return last_of_each_key(rows, _encoded(rows, key), partitions=rows[PARTITION], timestamps=rows[TIMESTAMP])
