"""The input of an export or a sink, whose types are never inferred, and whose rows may delete a key."""

from __future__ import annotations

import json
from itertools import groupby
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import FALSE, combined, integers, text
from strandline._input.batch import (
    DELETED,
    INTERNAL_PREFIX,
    OFFSET,
    PARTITION,
    PROBLEM,
    REASON,
    Reason,
    flag,
    visible,
    with_column,
    with_positions,
)
from strandline._input.column_types import required
from strandline._input.job_input import Budget, JobInput
from strandline._input.keys import key_columns, key_fields, key_text, unusable_key
from strandline.scan import _latest as latest
from strandline.scan._selection import selected

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator

    from strandline._input.batch import InvalidRecord
    from strandline._input.specs import DeliverySpec
    from strandline._jobs.cursor import InputCursor
    from strandline._jobs.topics import Ranges
    from strandline._strandline import NativeScan

# A micro-batch ends early with the record that exceeds this size.
MICRO_BATCH_BYTES = 128 << 20
# The metadata columns that a scan adds to the row of a change event.
EVENT_COLUMNS = ("op", "source_time")
# A subclass adds these columns if its scan has them, which saves reading them separately.
OPERATION = INTERNAL_PREFIX + "operation"
RECORD_KEY = INTERNAL_PREFIX + "record key"


def micro_batch_budget() -> Budget:
    """Return the budget of one micro-batch."""
    return Budget(MICRO_BATCH_BYTES)


def event_column(name: str, columns: Collection[str]) -> str:
    """Return the scan column for one of the `EVENT_COLUMNS`. It has a prefix if the row has a field with its name."""
    return f"debezium.{name}" if f"debezium.{name}" in columns else name


def as_text(value: object) -> str | None:
    """Convert a value from a record's key or headers to a string."""
    if isinstance(value, dict | list | bool):
        return json.dumps(value, default=as_text)
    if isinstance(value, bytes):
        return value.hex()
    return None if value is None else str(value)


class Rejected(NamedTuple):
    """An invalid record with its original key and value, which are `None` if compaction has removed it."""

    record: InvalidRecord
    key: bytes | None
    value: bytes | None


def with_originals(cursor: InputCursor, invalid: Iterable[InvalidRecord]) -> Iterator[list[Rejected]]:
    """Reread invalid records in batches, because they can be far larger than the micro-batch's selected columns."""
    for partition, group in groupby(sorted(invalid), key=lambda record: record.partition):
        pending = {record.offset: record for record in group}
        wanted = integers(pending)
        scan = cursor.scan({partition: (min(pending), max(pending) + 1)}, columns=["offset", "key", "value"])
        for batch in scan.to_batches():
            if found := batch.filter(pc.is_in(batch["offset"], wanted)).to_pylist():
                yield [Rejected(pending.pop(row["offset"]), row["key"], row["value"]) for row in found]
        if pending:
            yield [Rejected(record, None, None) for record in pending.values()]


class DeclaredInput(JobInput):
    """Decodes records with types that the job or the schema registry declares."""

    # Whether every column is read as text, so that only the target knows its type.
    reads_text: ClassVar[bool] = False
    # The number of rows per Arrow batch.
    batch_rows: ClassVar[int] = 1 << 15

    def __init__(self, cursor: InputCursor, pause: Callable[[float], object], spec: DeliverySpec) -> None:
        """Create the input without sending a request."""
        super().__init__(cursor, pause)
        self._key = spec.key
        self._key_format = spec.key_format
        self._has_events = spec.value_format == "debezium"
        self._required_fields = required(spec.schema)

    def _records(self, ranges: Ranges) -> NativeScan:
        return self.cursor.scan(ranges, columns=["offset"], batch_rows=self.batch_rows)._native

    def _decoding_scan(self, records: NativeScan, sample: NativeScan | None = None, **options: Any) -> NativeScan:
        """Return a scan that also reports positions, tombstones and errors. `sample` supplies registered schemas."""
        scan = latest.shaped(
            self.topic, records if sample is None else sample, errors="column", tombstones=DELETED, **options
        )
        return with_positions(scan._native, records)

    def _validated(self, rows: pa.Table, records: NativeScan, fields: dict[str, str]) -> pa.Table:
        """Mark the deletions and fill in their keys, or skip them without a key, and flag rows with missing values.

        `fields` maps each column to the field that it contains, except for the record columns.
        """
        for name in self._key:
            if name not in rows.column_names:
                raise ValueError(f"key names {name!r}, but the columns are {', '.join(visible(rows).column_names)}")

        incomplete = [name for name in fields if fields[name] in self._required_fields and rows[name].null_count]
        is_tombstone = lacks_row = combined(rows[DELETED])
        if self._has_events and (self._key or incomplete or OPERATION in rows.column_names):
            operations = combined(self._operations(rows, records))
            # Debezium's JSON converter may write a tombstone as `null`. A delete event may contain only the row's key.
            is_tombstone = pc.and_(operations.is_null(), combined(rows[REASON].is_null()))
            lacks_row = pc.or_(is_tombstone, pc.equal(operations, text("d")).fill_null(FALSE))
            rows = with_column(rows, DELETED, lacks_row if self._key else is_tombstone)

        if is_tombstone.true_count and not fields.keys().isdisjoint(self._key):
            rows = self._with_tombstone_keys(rows, is_tombstone, records, fields)
        for name in self._key:
            rows = flag(rows, rows[name].is_null(), Reason.NULL_KEY, f"it has no value for the key column {name}")
        for name in incomplete:
            problem = f"it has no value for the field {fields[name]}, which the schema requires"
            rows = flag(rows, pc.and_not(rows[name].is_null(), lacks_row), Reason.SCHEMA_MISMATCH, problem)

        rows = rows.drop_columns([name for name in (OPERATION, RECORD_KEY) if name in rows.column_names])
        return rows.filter(pc.invert(is_tombstone)) if is_tombstone.true_count and not self._key else rows

    def _operations(self, rows: pa.Table, records: NativeScan) -> pa.ChunkedArray:
        """Return the `op` of each row's change event."""
        if OPERATION in rows.column_names:
            return rows[OPERATION]
        options = {"value_format": "debezium", "schema": pa.schema([]), "columns": ["op"], "errors": "null"}
        return latest.shaped(self.topic, records, limit=rows.num_rows, **options).to_pyarrow()["op"]

    def _with_tombstone_keys(
        self, rows: pa.Table, is_tombstone: pa.Array, records: NativeScan, fields: dict[str, str]
    ) -> pa.Table:
        """Copy each tombstone's record key into the key columns, or flag the tombstone if the key does not match."""
        # Parse JSON keys from their text, so that numbers stay exact.
        key_format = "text" if self._key_format == "json" else self._key_format
        tombstones = selected(records, *rows.select([PARTITION, OFFSET]).filter(is_tombstone).columns)
        if RECORD_KEY in rows.column_names:
            keys = rows[RECORD_KEY].filter(is_tombstone).to_pylist()
        else:
            keys = self._read_keys(tombstones, key_format)
        if key_format == "text":
            keys = [None if key is None else key_text(key) for key in keys]

        names = [name for name in self._key if name in fields]
        members = [fields[name] for name in names]
        key_types = [rows[name].type for name in names]
        columns, is_converted = key_columns([self._key_values(key, members) for key in keys], key_types)
        for name, cells in zip(names, columns, strict=True):
            rows = with_column(rows, name, pc.replace_with_mask(combined(rows[name]), is_tombstone, cells))
        if not is_converted.false_count:
            return rows

        lacks_key = pc.replace_with_mask(is_tombstone, is_tombstone, pc.invert(is_converted))
        if self.reads_text:
            problem = f"it is a tombstone whose key has no value for the key column {', '.join(names)}"
            return flag(rows, lacks_key, Reason.UNKNOWN_KEY_FORMAT, problem)

        # An Avro key can have the same length as a number, so consult the registry.
        has_schema = latest.shaped(self.topic, tombstones, columns=["key"], key_format="auto").key_format == "schema"
        raw_keys = pa.array(self._read_keys(tombstones, "binary"), pa.binary()).filter(pc.invert(is_converted))
        causes = [unusable_key(key, names, key_types, self._key_format, has_schema) for key in raw_keys.to_pylist()]
        for name, values in zip((REASON, PROBLEM), zip(*causes, strict=True), strict=True):
            cells = combined(rows[name])
            rows = with_column(rows, name, pc.replace_with_mask(cells, lacks_key, pa.array(values, cells.type)))
        return rows

    def _read_keys(self, records: NativeScan, key_format: str) -> list[Any]:
        scan = latest.shaped(self.topic, records, columns=["key"], key_format=key_format, errors="null")
        return list(scan.to_pyarrow()["key"].to_pylist())

    def _key_values(self, key: object, fields: list[str]) -> list[Any] | None:
        """Extract `fields` from a record key: an object's members, or else the key itself for a single key column."""
        members = key_fields(key)
        if members is not None and members.keys() >= {*fields}:
            values = [members[name] for name in fields]
        # A column that is read as text may store a whole JSON object.
        elif key is not None and len(self._key) == 1 and (members is None or self.reads_text):
            values = [key]
        else:
            return None
        return list(map(as_text, values)) if self.reads_text else values
