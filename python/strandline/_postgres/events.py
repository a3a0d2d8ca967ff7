"""Converts PostgreSQL's texts to Debezium's events in plain JSON, a column at a time. There is no I/O here.

A snapshot and the stream share this conversion, so a row has the same key and the same JSON in both.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.csv

if TYPE_CHECKING:
    from collections.abc import Mapping

    from strandline._postgres.replication import Row
    from strandline._postgres.source import Table

# The ids of types.
_BOOLEAN, _BYTEA, _INTEGERS, _FLOATS, _TIMESTAMPS = 16, 17, (20, 21, 23), (700, 701), (1114, 1184)
# A batch ends at so many values or bytes.
BATCH_VALUES, BATCH_BYTES = 120_000, 8 << 20
_UNESCAPED = bytes(byte for byte in range(32, 256) if byte not in b'"\\')
_NO_TEXT = pa.scalar(None, pa.string())
# The operation of a tombstone within a batch.
_TOMBSTONE = "-"


def _joined(*parts: Any) -> pa.Array:
    return pc.binary_join_element_wise(*parts, "")


def _string(texts: pa.Array) -> pa.Array:
    data = texts.buffers()[2]
    special = {*data.to_pybytes().translate(None, _UNESCAPED)} if data else set()
    # The backslash is the largest of these bytes, and must be replaced first.
    for character in map(chr, sorted(special, reverse=True)):
        texts = pc.replace_substring(texts, character, json.dumps(character)[1:-1])
    return _joined('"', texts, '"')


def _json(texts: pa.Array, kind: int) -> pa.Array:
    """Return the JSON of each value of a column."""
    if kind == _BOOLEAN:
        texts = pc.if_else(pc.equal(texts, "t"), "true", "false")
    elif kind in _FLOATS:
        texts = pc.if_else(pc.is_in(texts, pa.array(["NaN", "Infinity", "-Infinity"])), _joined('"', texts, '"'), texts)
    elif kind in _TIMESTAMPS:
        iso = pc.replace_substring(pc.replace_substring(texts, " ", "T"), "+00", "Z")
        texts = _joined('"', pc.if_else(pc.ends_with(texts, " BC"), texts, iso), '"')
    elif kind == _BYTEA:
        texts = _joined('"', pc.utf8_slice_codeunits(texts, 2), '"')
    elif kind not in _INTEGERS:
        texts = _string(texts)
    return texts.fill_null("null")


def _name(name: str) -> str:
    return json.dumps(name, ensure_ascii=False)


def _object(columns: Mapping[str, pa.Array]) -> pa.Array:
    parts = [it for at, name in enumerate(columns) for it in (f"{',' if at else '{'}{_name(name)}:", columns[name])]
    return _joined(*parts, "}")


def _event(table: Table, before: Any, after: Any, operation: Any, origin: Any) -> pa.Array:
    source = f'","source":{{"table":{_name(table.name)},'
    return _joined('{"before":', before, ',"after":', after, ',"op":"', operation, source, origin, "}}")


def origin(lsn: int, millis: int) -> str:
    """Return the part of an event's `source` that is the same for a whole transaction."""
    return f'"lsn":{lsn},"ts_ms":{millis}'


def of_snapshot(table: Table, csv: bytes, where: str) -> pa.Table:
    """Return the keys and values for rows in CSV. `where` is from `origin`."""
    names = [str(at) for at in range(len(table.columns))]
    # Without a header, Arrow would take U+FEFF in the first value for a byte order mark.
    csv = ",".join(names).encode() + b"\n" + csv
    texts = pyarrow.csv.read_csv(
        pa.BufferReader(csv),
        pyarrow.csv.ReadOptions(use_threads=False, block_size=len(csv) + 1),
        pyarrow.csv.ParseOptions(newlines_in_values=True, ignore_empty_lines=False),
        pyarrow.csv.ConvertOptions(
            column_types=dict.fromkeys(names, pa.string()),
            null_values=[""],
            strings_can_be_null=True,
            quoted_strings_can_be_null=False,
        ),
    )
    row = {name: _json(texts[at].combine_chunks(), it[1]) for at, (name, it) in enumerate(table.columns.items())}
    keys = _object({name: row[name] for name in table.key})
    return pa.table({"key": keys, "value": _event(table, "null", _object(row), "r", where)})


class Changes:
    """Collects the changes of a table, which have the columns of one Relation message."""

    def __init__(self, table: Table, columns: Mapping[str, list[int]]) -> None:
        """Create it for the type and modifier of each column of the Relation."""
        self.table, self._width = table, len(columns)
        self._captured = {
            name: (at, kind)
            for at, (name, (kind, _)) in enumerate(columns.items())
            if name in (table.chosen or columns)
        }
        self._key = [self._captured[name][0] for name in table.key]
        self._nothing: Row = [None] * self._width
        self._operations: list[str] = []
        self._origins: list[str] = []
        # The values of the old row and of the new row of each event, one after another.
        self._values: Row = []

    def add(self, old: Row | None, new: Row | None, where: str) -> None:
        """Add an insert, an update or a delete. A changed key is a delete and an insert."""
        if old and new and [old[at] for at in self._key] == [new[at] for at in self._key]:
            return self._add("u", old, new, where)
        if old:
            self._add("d", old, self._nothing, where)
            self._add(_TOMBSTONE, old, self._nothing, where)
        if new:
            self._add("c", self._nothing, new, where)
        return None

    def _add(self, operation: str, old: Row, new: Row, where: str) -> None:
        self._operations.append(operation)
        self._origins.append(where)
        self._values += old
        self._values += new

    def take(self) -> pa.Table | None:
        """Return the keys and values of the changes so far, and forget them."""
        if not self._operations:
            return None
        operations, origins = pa.array(self._operations, pa.string()), pa.array(self._origins, pa.string())
        old, new = (
            {
                name: _json(pa.array(self._values[first + at :: 2 * self._width], pa.string()), kind)
                for name, (at, kind) in self._captured.items()
            }
            for first in (0, self._width)
        )
        self._operations, self._origins, self._values = [], [], []
        is_insert = pc.equal(operations, "c")
        keys = _object({name: pc.if_else(is_insert, new[name], old[name]) for name in self.table.key})
        before = pc.if_else(is_insert, "null", _object(old))
        after = pc.if_else(pc.equal(operations, "d"), "null", _object(new))
        values = _event(self.table, before, after, operations, origins)
        return pa.table({"key": keys, "value": pc.if_else(pc.equal(operations, _TOMBSTONE), _NO_TEXT, values)})
