"""Decodes a sink's micro-batch into one string per target column. No types are inferred."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import TYPE_CHECKING, Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import FALSE, null, text
from strandline._delivery.batch import (
    DELETED,
    OFFSET,
    PARTITION,
    REASON,
    TIMESTAMP,
    Batch,
    Reason,
    decoding_errors,
    flag,
    flag_null_keys,
)
from strandline._delivery.keys import key_fields
from strandline._jobs.topics import RECORD_COLUMNS
from strandline._sql.tables import quoted
from strandline.errors import PipelineError
from strandline.scan import _formats as formats
from strandline.scan._limited_read import LimitedRead

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from strandline._delivery.specs import SinkSpec
    from strandline._jobs.topics import Ranges
    from strandline.scan import Scan

# A micro-batch ends early once its rows reach this size.
MICRO_BATCH_BYTES = 128 << 20
_SCANNED_ROWS = 8192
# The metadata columns that a scan adds to the row of a change event.
_CHANGE_COLUMNS = ("op", "source_time")
_NO_TEXT = null(pa.string())


class TableColumns(NamedTuple):
    """The columns of a sink's table."""

    # The table's name, quoted for its database.
    sql_name: str
    writable: list[str]
    generated: list[str]
    # Converts text to what the database accepts, and flags the rows for which that is impossible.
    convert: Callable[[pa.Table], pa.Table]
    quote: Callable[[str], str] = quoted


class _ScanResult(NamedTuple):
    batches: list[pa.Table]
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


def chosen_fields(spec: SinkSpec) -> list[str]:
    """Return the value fields that `columns` names, excluding the columns that a scan adds."""
    fields = [source.removeprefix("value.") for source in (spec.columns or {}).values() if source not in RECORD_COLUMNS]
    if spec.value_format == "debezium":
        return [source for source in fields if source.removeprefix("debezium.") not in _CHANGE_COLUMNS]
    return fields


class Reader:
    """Reads records as rows for the target table."""

    def __init__(
        self, spec: SinkSpec, table: TableColumns, named_columns: Collection[str], scan: Callable[..., Scan]
    ) -> None:
        """Create a reader. `scan` accepts offset ranges and the options of `Topic.scan`."""
        # JSON keys are read as text and parsed later.
        key_format = "text" if spec.key_format in ("auto", "json") else spec.key_format
        value_format = "json" if spec.value_format == "auto" else spec.value_format
        self.spec = replace(spec, key_format=key_format, value_format=value_format)
        self.table = table
        self.scan = scan

        # Omit the columns that no record has named, so that they keep their values and defaults.
        provided = {*named_columns, *spec.key}
        if spec.value_format == "debezium":
            provided.update(_CHANGE_COLUMNS, (f"debezium.{name}" for name in _CHANGE_COLUMNS))
        # The source of each target column: a record column, or `value.` followed by a field name.
        given = spec.columns or {name: f"value.{name}" for name in table.writable if name in provided}
        self.sources = {
            name: source if source in RECORD_COLUMNS else f"value.{source.removeprefix('value.')}"
            for name, source in given.items()
        }
        self.has_change_events = spec.value_format == "debezium"
        # Set by `read`: the fields without a target column, and the fields in `columns` that are null in every row.
        self.unmapped_fields: list[str] = []
        self.empty_fields: set[str] = set()

    def read(self, ranges: Ranges) -> Batch:
        """Read the records in `ranges`, up to the size limit."""
        result = self._scan_fields(ranges)
        self.unmapped_fields = [
            name.removeprefix("after.") if self.has_change_events else name for name in result.undeclared_fields
        ]
        if not result.batches:
            return Batch(result.next_offsets, 0, rows=None, invalid=pa.table({}), possible_gaps=ranges)

        rows = pa.concat_tables(result.batches)
        count = rows.num_rows
        chosen = chosen_fields(self.spec)
        for name, source in self.sources.items():
            field = source.removeprefix("value.")
            if field in chosen and rows[name].null_count == count:
                self.empty_fields.add(field)

        if not self.spec.key:
            rows = rows.filter(pc.invert(rows[DELETED]))
        return Batch.of(rows, result.next_offsets, count, possible_gaps=ranges)

    def _scan_fields(self, ranges: Ranges) -> _ScanResult:
        """Call `_read_batches` with the fields that the target needs, and again if one shadows a metadata column."""
        fields = [source.removeprefix("value.") for source in self.sources.values() if source not in RECORD_COLUMNS]
        if self.spec.columns is None:
            fields += self.table.generated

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

    def _to_target_columns(self, batch: pa.RecordBatch, sources: dict[str, str], operation: str | None) -> pa.Table:
        internal = decoding_errors(batch["error"], Reason.UNDECODABLE)
        texts = {name: _texts(batch[source]) for name, source in sources.items()}

        deleted = is_tombstone = batch["deleted"]
        if operation is not None:
            # Debezium's JSON converter may write a tombstone as `null`.
            deleted = is_tombstone = pc.and_(batch[operation].is_null(), internal[REASON].is_null())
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

        internal |= {DELETED: deleted, PARTITION: batch["partition"], OFFSET: batch["offset"]}
        if self.spec.key:
            internal[TIMESTAMP] = batch["timestamp"]
        rows = pa.table({name: texts[name] for name in self.table.writable if name in texts} | internal)

        for name in self.spec.key:
            problem = f"it is a tombstone whose key has no value for the key column {name}"
            rows = flag(rows, pc.and_(is_tombstone, texts[name].is_null()), Reason.UNKNOWN_KEY_FORMAT, problem)
        return self.table.convert(flag_null_keys(rows, self.spec.key))

    def _tombstone_key_columns(self, key: Any) -> dict[str, str | None]:
        """Return a tombstone's key columns: the fields of its key, or else the whole key for a single key column."""
        if self.spec.key_format == "text" and isinstance(key, bytes):
            try:
                key = key.decode()
            except UnicodeDecodeError:
                return {}
            # A key that contains NUL is usually a binary integer.
            if "\0" in key:
                return {}

        names = {name: self.sources[name].removeprefix("value.") for name in self.spec.key}
        if (fields := key_fields(key)) is not None and {*names.values()} <= fields.keys():
            return {name: _text(fields[field]) for name, field in names.items()}
        return {self.spec.key[0]: _text(key)} if len(self.spec.key) == 1 else {}

    def lacks_columns(self, fields: list[str]) -> PipelineError:
        """Return the error for fields that have no target column."""
        spec = self.spec
        actions = ", ".join(f"ADD COLUMN {self.table.quote(name)} <type>" for name in fields[:10])
        advice = f"run ALTER TABLE {self.table.sql_name} {actions}, or choose fields with columns="
        if not self.has_change_events and {"before", "after"} <= {*fields}:
            advice = 'the events of a capture need value_format="debezium". Otherwise ' + advice

        problem = f"records of {spec.topic} have fields that table {spec.table} lacks ({', '.join(fields[:10])})"
        return PipelineError(f"sink {spec.name!r} has stopped, because {problem}: {advice}")
