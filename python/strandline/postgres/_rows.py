"""Decodes a sink's micro-batch into one string per target column. No types are inferred."""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import FALSE, integer, null, text
from strandline._jobs.key_order import RecordKeys
from strandline._jobs.topics import RECORD_COLUMNS
from strandline._sql.capture_state import BYTEA, TIMESTAMP, TIMESTAMPTZ
from strandline._strandline import _json_rows
from strandline.errors import PipelineError
from strandline.postgres._database import quoted
from strandline.scan import _formats as formats
from strandline.scan._limited_read import LimitedRead

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from strandline._jobs.topics import Ranges
    from strandline.postgres._specs import SinkSpec
    from strandline.postgres._target import Target
    from strandline.scan import Scan

# A micro-batch ends early once its rows reach this size.
MICRO_BATCH_BYTES = 128 << 20
_SCANNED_ROWS = 8192
# The metadata columns that a scan adds to the row of a change event.
_CHANGE_COLUMNS = ("op", "source_time")
_NO_TEXT = null(pa.string())
# Prefixes of the rejection reasons for records that no change to the table can fix.
UNDECODABLE = "it cannot be decoded"
NULL_KEY = "it has no value for the key column"
UNREADABLE_TOMBSTONE = "it is a tombstone whose key has no value for the key column"


class MicroBatch(NamedTuple):
    """The result of reading one micro-batch."""

    rows: pa.Table
    record_count: int
    next_offsets: dict[int, int]


class _ScanResult(NamedTuple):
    batches: list[pa.RecordBatch]
    undeclared_fields: list[str]
    next_offsets: dict[int, int]


def _text(value: object) -> str | None:
    """Convert a value from a record's key or headers to a string."""
    if isinstance(value, dict | list | bool):
        return json.dumps(value, default=_text)
    if isinstance(value, bytes):
        return value.hex()
    return None if value is None else str(value)


def _texts(column: pa.Array) -> pa.Array:
    if pa.types.is_timestamp(column.type):
        column = column.cast(pa.timestamp(column.type.unit))
    if pa.types.is_primitive(column.type) or column.type in (pa.string(), pa.large_string()):
        return column.cast(pa.string())
    return pa.array(map(_text, column.to_pylist()), pa.string())


def with_formats(spec: SinkSpec, scan: Callable[..., Scan]) -> SinkSpec:
    """Return the spec with each "auto" format resolved from a micro-batch's records."""
    if spec.value_format == "auto" and (detected := formats.of_fields(scan, reads_all=True)):
        spec = replace(spec, value_format=detected)

    uses_keys = bool(spec.key) or "key" in (spec.columns or {}).values()
    if spec.key_format == "auto" and uses_keys and (detected := formats.of_auto(scan, "key")):
        spec = replace(spec, key_format="schema" if detected == "schema" else "text")
    return spec


def with_source_columns(spec: SinkSpec, target: Target, named_columns: Collection[str]) -> Target:
    """Return the target without the columns that the source lacks, so that they keep their values and defaults."""
    if spec.columns is not None:
        return target

    provided = {*named_columns, *spec.key}
    if spec.value_format == "debezium":
        provided.update(_CHANGE_COLUMNS, (f"debezium.{name}" for name in _CHANGE_COLUMNS))
    return replace(target, written=[column for column in target.written if column.name in provided])


def chosen_fields(spec: SinkSpec) -> list[str]:
    """Return the value fields that `columns` names, excluding the columns that a scan adds."""
    fields = [source.removeprefix("value.") for source in (spec.columns or {}).values() if source not in RECORD_COLUMNS]
    if spec.value_format == "debezium":
        return [source for source in fields if source.removeprefix("debezium.") not in _CHANGE_COLUMNS]
    return fields


class Reader:
    """Reads records as rows for the target table.

    The rows have the columns `c0`, `c1` and so on, followed by `deleted`, `partition`, `offset` and `reason`. `reason`
    is null unless the record is known to be invalid. The rows of a keyed sink also have a `timestamp`.
    """

    def __init__(self, spec: SinkSpec, target: Target, scan: Callable[..., Scan]) -> None:
        """Create a reader. `scan` accepts offset ranges and the options of `Topic.scan`."""
        # JSON keys are read as text and parsed later.
        key_format = "text" if spec.key_format in ("auto", "json") else spec.key_format
        value_format = "json" if spec.value_format == "auto" else spec.value_format
        self.spec = replace(spec, key_format=key_format, value_format=value_format)
        self.target = target
        self.scan = scan

        # The source of each target column: a record column, or `value.` followed by a field name.
        given = spec.columns or {column.name: f"value.{column.name}" for column in target.written}
        self.sources = {
            name: source if source in RECORD_COLUMNS else f"value.{source.removeprefix('value.')}"
            for name, source in given.items()
        }
        self.has_change_events = spec.value_format == "debezium"
        # Set by `read`: the fields without a target column, and the fields in `columns` that are null in every row.
        self.unmapped_fields: list[str] = []
        self.empty_fields: set[str] = set()

    def read(self, ranges: Ranges) -> MicroBatch:
        """Read the records in `ranges`, up to the size limit."""
        result = self._scan_fields(ranges)
        self.unmapped_fields = [
            name.removeprefix("after.") if self.has_change_events else name for name in result.undeclared_fields
        ]
        if not result.batches:
            return MicroBatch(pa.table({}), 0, result.next_offsets)

        rows = pa.Table.from_batches(result.batches)
        count = rows.num_rows
        chosen = chosen_fields(self.spec)
        for index, column in enumerate(self.target.written):
            field = self.sources[column.name].removeprefix("value.")
            if field in chosen and rows[f"c{index}"].null_count == count:
                self.empty_fields.add(field)

        if not self.spec.key:
            rows = rows.filter(pc.invert(rows["deleted"]))
        turns = pc.cumulative_sum(pa.repeat(integer(1), rows.num_rows))
        return MicroBatch(rows.append_column("turn", turns), count, result.next_offsets)

    def record_keys(self, rows: pa.Table) -> RecordKeys:
        """Return the key, partition and timestamp of each row of a keyed sink."""
        columns = [f"c{index}" for index, column in enumerate(self.target.written) if column.name in self.spec.key]
        keys = rows[columns[0]] if len(columns) == 1 else pa.record_batch(_json_rows(rows.select(columns)))[0]
        valid_keys = pc.if_else(rows["reason"].is_null(), keys, null(keys.type))
        return RecordKeys(valid_keys, rows["partition"], rows["timestamp"])

    def _scan_fields(self, ranges: Ranges) -> _ScanResult:
        """Call `_read_batches` with the fields that the target needs, and again if one shadows a metadata column."""
        fields = [source.removeprefix("value.") for source in self.sources.values() if source not in RECORD_COLUMNS]
        if self.spec.columns is None:
            fields += [column.name for column in self.target.columns if column.is_generated]

        change_columns = _CHANGE_COLUMNS if self.has_change_events else ()
        metadata_columns = {*change_columns, *(f"debezium.{name}" for name in change_columns)}
        declared = [name for name in dict.fromkeys(fields) if name not in metadata_columns]
        wanted_metadata = [name for name in change_columns if name in fields]

        while True:
            result = self._read_batches(ranges, declared)
            undeclared = result.undeclared_fields
            # If the changed row has its own `op` field, a column with that name receives the field.
            shadowed = [name for name in wanted_metadata if name in undeclared or f"after.{name}" in undeclared]
            if set(shadowed) <= set(declared):
                return result
            declared += shadowed

    def _read_batches(self, ranges: Ranges, declared: list[str]) -> _ScanResult:
        """Scan the `declared` fields as strings, and convert each batch to the target's columns."""
        sources = dict(self.sources)
        operation = None
        if self.has_change_events:
            metadata_sources = {
                name: f"value.debezium.{name}" if name in declared else f"value.{name}" for name in _CHANGE_COLUMNS
            }
            for name, source in self.sources.items():
                sources[name] = metadata_sources.get(source.removeprefix("value.debezium."), source)
            operation = metadata_sources["op"]

        selected = ["partition", "offset"]
        if self.spec.key:
            selected += ["key", "timestamp"]
        if operation is not None:
            selected.append(operation)
        selected += sources.values()
        selected += [f"value.{name}" for name in declared]

        # Unless the key is written to a column, only tombstone keys need to be valid text.
        is_raw = self.spec.key_format == "text" and "key" not in sources.values()
        scan = self.scan(
            ranges,
            columns={name: f"record:{name}" if name in RECORD_COLUMNS else name for name in selected},
            schema=pa.schema([(name, pa.string()) for name in declared]),
            key_format="binary" if is_raw else self.spec.key_format,
            value_format=self.spec.value_format,
            errors="column",
            tombstones="deleted",
            batch_rows=_SCANNED_ROWS,
        )

        read = LimitedRead(scan._native.continued(), MICRO_BATCH_BYTES)
        read.reader.keep_quiet()
        batches = [self._to_target_columns(batch, sources, operation) for batch in read if batch.num_rows]

        next_offsets = read.next_offsets({partition: end for partition, (_, end) in ranges.items()})
        return _ScanResult(batches, read.reader.left_out, next_offsets)

    def _to_target_columns(
        self, batch: pa.RecordBatch, sources: dict[str, str], operation: str | None
    ) -> pa.RecordBatch:
        reasons = pc.struct_field(batch["error"], "reason").cast(pa.string())
        reasons = pc.binary_join_element_wise(text(UNDECODABLE), reasons, text(": "))
        texts = {name: _texts(batch[source]) for name, source in sources.items()}

        deleted = is_tombstone = batch["deleted"]
        if operation is not None:
            # Debezium's JSON converter may write a tombstone as `null`.
            deleted = is_tombstone = pc.and_(batch[operation].is_null(), reasons.is_null())
            if self.spec.key:
                is_delete_event = pc.equal(batch[operation], text("d")).fill_null(FALSE)
                deleted = pc.or_(deleted, is_delete_event)

        if self.spec.key and pc.any(deleted).as_py():
            keys = [self._tombstone_key_columns(key) for key in batch["key"].filter(is_tombstone).to_pylist()]
            for name, column in texts.items():
                if name not in self.spec.key:
                    texts[name] = pc.if_else(deleted, _NO_TEXT, column)
                elif sources[name] not in RECORD_COLUMNS:
                    parts = pa.array([key.get(name) for key in keys], pa.string())
                    texts[name] = pc.replace_with_mask(column, is_tombstone, parts)

        for name in self.spec.key:
            problem = pc.if_else(is_tombstone, text(f"{UNREADABLE_TOMBSTONE} {name}"), text(f"{NULL_KEY} {name}"))
            reasons = pc.coalesce(reasons, pc.if_else(texts[name].is_null(), problem, _NO_TEXT))

        columns = {}
        for index, column in enumerate(self.target.written):
            cells = texts[column.name]
            if column.type == BYTEA:
                # A capture writes a domain over `bytea` in PostgreSQL's text format, which already has the prefix.
                prefixed = pc.binary_join_element_wise(text("\\x"), cells, text(""))
                cells = pc.if_else(pc.starts_with(cells, "\\x"), cells, prefixed)
            elif column.type in (TIMESTAMP, TIMESTAMPTZ):
                # The server would parse the Unix timestamp 1700000101 as January 1 of the year 170000.
                is_count = pc.and_(pc.ascii_is_decimal(cells), pc.greater(pc.binary_length(cells), integer(8)))
                problem = f"column {column.name} has a number, but a time must be ISO 8601"
                reasons = pc.coalesce(reasons, pc.if_else(is_count, text(problem), _NO_TEXT))
            columns[f"c{index}"] = cells

        metadata = {"deleted": deleted, "partition": batch["partition"], "offset": batch["offset"], "reason": reasons}
        if self.spec.key:
            metadata["timestamp"] = batch["timestamp"]
        return pa.record_batch(columns | metadata)

    def _tombstone_key_columns(self, key: Any) -> dict[str, str | None]:
        """Return a tombstone's key columns: the fields of its key, or else the whole key for a single key column."""
        fields = key
        if self.spec.key_format == "text" and isinstance(key, bytes):
            try:
                key = key.decode()
            except UnicodeDecodeError:
                return {}
            # PostgreSQL rejects NUL in text. Such a key is usually a binary integer.
            if "\0" in key:
                return {}

        if isinstance(key, str) and key.lstrip().startswith("{"):
            with suppress(ValueError, RecursionError):
                fields = json.loads(key, parse_float=str, parse_int=str)

        if isinstance(fields, dict):
            # Kafka Connect's JSON converter wraps the key in a schema envelope.
            if fields.keys() == {"schema", "payload"}:
                fields = fields["payload"]
            names = {name: self.sources[name].removeprefix("value.") for name in self.spec.key}
            if isinstance(fields, dict) and {*names.values()} <= fields.keys():
                return {name: _text(fields[field]) for name, field in names.items()}

        return {self.spec.key[0]: _text(key)} if len(self.spec.key) == 1 else {}

    def lacks_columns(self, fields: list[str]) -> PipelineError:
        """Return the error for fields that have no target column."""
        spec = self.spec
        table = quoted(self.target.schema, self.target.name)
        actions = ", ".join(f"ADD COLUMN {quoted(name)} <type>" for name in fields[:10])
        advice = f"run ALTER TABLE {table} {actions}, or choose fields with columns="
        if not self.has_change_events and {"before", "after"} <= {*fields}:
            advice = 'the events of a capture need value_format="debezium". Otherwise ' + advice

        problem = f"records of {spec.topic} have fields that table {spec.table} lacks ({', '.join(fields[:10])})"
        return PipelineError(f"sink {spec.name!r} has stopped, because {problem}: {advice}")
