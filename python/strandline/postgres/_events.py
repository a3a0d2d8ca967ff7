"""Converts PostgreSQL text values to Debezium events in plain JSON, one column at a time, without any I/O.

Table reads and the replication stream share this conversion, so a row has the same key and the same JSON in both.

**Events form a consistent changelog.** Each event's `before` equals the previous `after` for its key, treating a null
and a missing field as equal. A key that is already in the topic gets the operation `u` or `d`. Any other key gets `c`
for an insert, and `r` otherwise.
"""

from __future__ import annotations

import json
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.csv

from strandline._sql.capture_state import BOOLEAN, BYTEA, FLOATS, INTEGERS, TIMESTAMPS

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from strandline.postgres._catalog import Table
    from strandline.postgres._replication import Row

# The maximum number of values and bytes in a batch.
BATCH_VALUES = 120_000
BATCH_BYTES = 8 << 20
# The placeholder row for a key whose last record has a value but no row, as records from other applications may.
NO_ROW = b"null"
_UNESCAPED = bytes(byte for byte in range(32, 256) if byte not in b'"\\')
_NO_TEXT = pa.scalar(None, pa.string())
# The internal operation code that marks a tombstone within a batch.
_TOMBSTONE = "-"


def _joined(*parts: Any) -> pa.Array:
    return pc.binary_join_element_wise(*parts, "")


def _string(texts: pa.Array) -> pa.Array:
    data = texts.buffers()[2]
    special = {*data.to_pybytes().translate(None, _UNESCAPED)} if data else set()
    # The backslash has the highest code of these bytes, so descending order escapes it first.
    for character in map(chr, sorted(special, reverse=True)):
        texts = pc.replace_substring(texts, character, json.dumps(character)[1:-1])
    return _joined('"', texts, '"')


def _json(texts: pa.Array, type_oid: int) -> pa.Array:
    """Encode each value of a column as JSON."""
    if type_oid == BOOLEAN:
        texts = pc.if_else(pc.equal(texts, "t"), "true", "false")
    elif type_oid in FLOATS:
        texts = pc.if_else(pc.is_in(texts, pa.array(["NaN", "Infinity", "-Infinity"])), _joined('"', texts, '"'), texts)
    elif type_oid in TIMESTAMPS:
        iso = pc.replace_substring(pc.replace_substring(texts, " ", "T"), "+00", "Z")
        texts = _joined('"', pc.if_else(pc.ends_with(texts, " BC"), texts, iso), '"')
    elif type_oid == BYTEA:
        texts = _joined('"', pc.utf8_slice_codeunits(texts, 2), '"')
    elif type_oid not in INTEGERS:
        texts = _string(texts)
    return texts.fill_null("null")


def _name(name: str) -> str:
    return json.dumps(name, ensure_ascii=False)


def _object(columns: Mapping[str, pa.Array]) -> pa.Array:
    """Encode each row as a JSON object, given the JSON of each column."""
    parts = []
    for index, (name, values) in enumerate(columns.items()):
        separator = "," if index else "{"
        parts += [f"{separator}{_name(name)}:", values]
    return _joined(*parts, "}")


def _values(table: Table, before: Any, after: Any, operations: pa.Array, origin: Any) -> pa.Array:
    source = f'","source":{{"table":{_name(table.name)},'
    values = _joined('{"before":', before, ',"after":', after, ',"op":"', operations, source, origin, "}}")
    return pc.if_else(pc.equal(operations, _TOMBSTONE), _NO_TEXT, values)


def row_of(value: bytes | None) -> bytes | None:
    """Extract the JSON of an event's `after` field, or return `None` for a tombstone.

    Column values are never objects and quotes in strings are escaped, so these delimiters cannot occur inside a row.
    """
    if value is None:
        return None

    head = value.rpartition(b',"source":{"table":')[0]
    start = head.find(b',"after":{')
    if start < 0 or not head.endswith((b'},"op":"r"', b'},"op":"c"', b'},"op":"u"')):
        return NO_ROW
    return head[start + len(b',"after":') : -len(b',"op":"r"')]


# Parse numbers as bytes, which preserves their digits and distinguishes them from strings with the same digits.
_parse_fields = json.JSONDecoder(parse_int=str.encode, parse_float=str.encode).decode


def is_same_row(old: bytes, new: bytes) -> bool:
    """Return whether two rows have the same values, treating a null and a missing field as equal."""
    if old == new:
        return True
    old_fields = _parse_fields(old.decode())
    new_fields = _parse_fields(new.decode())
    return all(old_fields.get(name) == new_fields.get(name) for name in old_fields.keys() | new_fields.keys())


class Origin(NamedTuple):
    """A transaction's commit LSN, and the JSON fragment of `source` that all its events share."""

    lsn: int
    text: str


def origin(lsn: int, millis: int) -> Origin:
    """Return the origin of a transaction, or of a micro-batch written by a table read."""
    return Origin(lsn, f'"lsn":{lsn},"ts_ms":{millis}')


class Change(NamedTuple):
    """A key's new row, or `None` if it was deleted. `cause` is `c`, `u` or `d` from the stream, or `r` from a read."""

    cause: str
    key: bytes
    row: bytes | None
    origin: Origin


class _Event(NamedTuple):
    key: bytes
    before: bytes
    after: bytes
    operation: str
    origin_text: str


class Events:
    """Builds change events relative to the rows that are already in the topic."""

    def __init__(self, table: Table) -> None:
        """Start with no events."""
        self._table = table
        self._events: list[_Event] = []

    def add(self, before: bytes | None, change: Change) -> None:
        """Add the events for a change.

        An UPDATE that changes nothing still produces an event, because applications use that to resend a row.
        """
        cause, key, after, (_, origin_text) = change
        if after is None:
            if before is not None and before != NO_ROW:
                self._events.append(_Event(key, before, NO_ROW, "d", origin_text))
            if before is not None:
                self._events.append(_Event(key, NO_ROW, NO_ROW, _TOMBSTONE, origin_text))
        elif before is None or before == NO_ROW:
            self._events.append(_Event(key, NO_ROW, after, "c" if cause == "c" else "r", origin_text))
        elif cause == "u" or not is_same_row(before, after):
            self._events.append(_Event(key, before, after, "u", origin_text))

    def take(self) -> pa.Table | None:
        """Return the events as a table of keys and values, or `None` if there are none."""
        if not self._events:
            return None

        raw_keys, *fields = zip(*self._events, strict=True)
        keys = pa.array(raw_keys, pa.binary())
        # Keys are valid UTF-8, unless another application wrote them.
        with suppress(pa.ArrowInvalid):
            keys = keys.cast(pa.string())

        before, after, operations, origin_texts = (pa.array(field, pa.string()) for field in fields)
        return pa.table({"key": keys, "value": _values(self._table, before, after, operations, origin_texts)})


def of_piece(table: Table, rows: bytes) -> Iterator[pa.Table]:
    """Yield tables of each row's `key` and JSON (`after`). `rows` contains one `ROW(...)` literal per line."""
    columns = table.columns
    # The first and last CSV fields hold the parentheses.
    names = [str(index) for index in range(len(columns) + 2)]
    texts = pyarrow.csv.read_csv(
        pa.BufferReader(rows + b"\n"),
        pyarrow.csv.ReadOptions(use_threads=False, block_size=len(rows) + 2, column_names=names),
        pyarrow.csv.ParseOptions(newlines_in_values=True, escape_char="\\"),
        pyarrow.csv.ConvertOptions(
            column_types=dict.fromkeys(names, pa.string()),
            null_values=[""],
            strings_can_be_null=True,
            quoted_strings_can_be_null=False,
        ),
    )

    for batch in texts.to_batches(max(1, BATCH_VALUES // len(columns))):
        row = {column.name: _json(batch[index + 1], column.type) for index, column in enumerate(columns)}
        keys = _object({name: row[name] for name in table.key})
        yield pa.table({"key": keys, "after": _object(row)})


def snapshot_events(table: Table, rows: pa.Table, event_origin: Origin) -> pa.Table:
    """Build event keys and values from rows with `key`, `after` and `before` (null for a new key) columns."""
    operations = pc.if_else(rows["before"].is_null(), "r", "u")
    values = _values(table, rows["before"].fill_null("null"), rows["after"], operations, event_origin.text)
    return pa.table({"key": rows["key"], "value": values})


class _CapturedColumn(NamedTuple):
    # The column's position in the Relation message.
    position: int
    type_oid: int


class _EncodedChanges(NamedTuple):
    """Parallel arrays with one element per event. The keys and rows are JSON."""

    operations: pa.Array
    keys: pa.Array
    before: pa.Array
    after: pa.Array
    origins: list[Origin]


class Changes:
    """Buffers the changes to a table that share the column layout of one Relation message."""

    def __init__(self, table: Table, columns: Mapping[str, list[int]]) -> None:
        """Create an empty buffer. `columns` holds the type OID and modifier of each column in the Relation."""
        self.table = table
        self._column_count = len(columns)
        self._captured_columns: dict[str, _CapturedColumn] = {}
        for index, (name, (type_oid, _)) in enumerate(columns.items()):
            if not table.selected_columns or name in table.selected_columns:
                self._captured_columns[name] = _CapturedColumn(index, type_oid)

        self._key_positions = [self._captured_columns[name].position for name in table.key]
        self._null_row: Row = [None] * self._column_count
        self._operations: list[str] = []
        self._origins: list[Origin] = []
        # A flat list of values: each event's old row followed by its new row.
        self._values: Row = []

    def add(self, old: Row | None, new: Row | None, event_origin: Origin) -> None:
        """Add an insert, update or delete. An update that changes the key becomes a delete and an insert."""
        if (
            old
            and new
            and [old[index] for index in self._key_positions] == [new[index] for index in self._key_positions]
        ):
            self._add_event("u", old, new, event_origin)
            return

        if old:
            self._add_event("d", old, self._null_row, event_origin)
            self._add_event(_TOMBSTONE, old, self._null_row, event_origin)
        if new:
            self._add_event("c", self._null_row, new, event_origin)

    def _add_event(self, operation: str, old: Row, new: Row, event_origin: Origin) -> None:
        self._operations.append(operation)
        self._origins.append(event_origin)
        self._values += old
        self._values += new

    def _json_columns(self, row_start: int) -> dict[str, pa.Array]:
        """Encode the captured columns of the rows that start at `row_start` within each event's values."""
        event_width = 2 * self._column_count
        columns = {}
        for name, (index, type_oid) in self._captured_columns.items():
            texts = pa.array(self._values[row_start + index :: event_width], pa.string())
            columns[name] = _json(texts, type_oid)
        return columns

    def _take_encoded(self) -> _EncodedChanges:
        """Drain the buffer, and encode its keys and rows as JSON."""
        operations = pa.array(self._operations, pa.string())
        origins = self._origins
        old = self._json_columns(row_start=0)
        new = self._json_columns(row_start=self._column_count)

        self._operations = []
        self._origins = []
        self._values = []

        # Debezium's operation codes are "c" for an insert and "d" for a delete. A missing row is JSON null.
        is_insert = pc.equal(operations, "c")
        keys = _object({name: pc.if_else(is_insert, new[name], old[name]) for name in self.table.key})
        before = pc.if_else(is_insert, "null", _object(old))
        after = pc.if_else(pc.equal(operations, "d"), "null", _object(new))
        return _EncodedChanges(operations, keys, before, after, origins)

    def take_events(self) -> pa.Table | None:
        """Drain the buffer into event keys and values, assuming that the topic contains the old rows."""
        if not self._operations:
            return None

        operations, keys, before, after, origins = self._take_encoded()
        origin_texts = pa.array([event_origin.text for event_origin in origins], pa.string())
        return pa.table({"key": keys, "value": _values(self.table, before, after, operations, origin_texts)})

    def take_rows(self) -> list[Change]:
        """Drain the buffer into `Change` objects, for when the topic may not contain the old rows."""
        if not self._operations:
            return []

        operations, keys, _, after, origins = self._take_encoded()
        key_bytes = keys.cast(pa.binary()).to_pylist()
        rows = after.cast(pa.binary()).to_pylist()

        changes = []
        for operation, key, row, event_origin in zip(operations.to_pylist(), key_bytes, rows, origins, strict=True):
            if operation != _TOMBSTONE:
                changes.append(Change(operation, key, None if operation == "d" else row, event_origin))
        return changes
