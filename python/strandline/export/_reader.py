"""Decodes a micro-batch's records into rows, and identifies invalid records. Types are never inferred."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import empty_table
from strandline._delivery.batch import (
    DELETED,
    OFFSET,
    OWN,
    PARTITION,
    PROBLEM,
    REASON,
    TIMESTAMP,
    Batch,
    Reason,
    decoding_errors,
    flag,
    flag_null_keys,
    visible,
    with_column,
)
from strandline._jobs.topics import RECORD_COLUMNS
from strandline._sql.table_source import table_name_for
from strandline._sql.upstream import is_captured
from strandline.export import _captured as captured, _deletions as deletions, _partitioning as partitioning
from strandline.export._columns import paths, required, without_required
from strandline.export._declarations import declaration, fields_after_change, sampled_fields
from strandline.scan import _formats as formats, _latest as latest, _reading as reading
from strandline.scan._arrays import for_parquet
from strandline.scan._limited_read import LimitedRead
from strandline.scan._selection import selected

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._jobs.runner import BaseRunner
    from strandline._strandline import NativeScan
    from strandline.export._specs import ExportSpec

# A micro-batch ends early with the record that exceeds this size.
MICRO_BATCH_BYTES = 128 << 20
# The number of rows per Arrow batch.
BATCH_ROWS = 1 << 15
# The number of offsets per read in the search for a partition's last change event.
_TAIL_RECORDS = 100
_POSITIONS = {"partition": PARTITION, "offset": OFFSET, "timestamp": TIMESTAMP}
_STRUCTURED_FORMATS = ("auto", "json", "schema", "debezium")
# A rejected record's key or value is omitted above this size, because JSON escaping can make it six times larger.
_MAX_REJECTED_BYTES = 128 << 10


class _ScanResult(NamedTuple):
    # `None` if a record has fields that the scan's schema lacks.
    batches: list[pa.RecordBatch] | None
    next_offsets: dict[int, int]
    has_gaps: bool


class _ChangeEventRows(NamedTuple):
    rows: pa.Table
    is_deletion: pa.ChunkedArray


def _with_record_prefixes(columns: Any) -> Any:
    """Spell out each record column that is selected together with the field of the same name, or with all fields."""
    sources = [*columns.values()] if isinstance(columns, dict) else columns
    prefixed = {name: f"record:{name}" for name in RECORD_COLUMNS if "value" in sources or f"value.{name}" in sources}
    spelled = [prefixed.get(source, source) for source in sources]
    return dict(zip(columns, spelled, strict=True)) if isinstance(columns, dict) else spelled


class Reader:
    """Reads an export's source topic."""

    def __init__(self, spec: ExportSpec, runner: BaseRunner[Any], decided_format: str | None) -> None:
        """Create a reader.

        With a declared schema, `decided_format` is the format that "auto" resolved to for earlier records.
        """
        self.decided_format = decided_format
        self._spec = spec
        self._runner = runner
        self._topic = runner.client.topic(spec.topic)

        declared = None if spec.schema is None else pa.schema(spec.schema)
        self._required_fields = set() if declared is None else required(declared)
        self._schema = None if declared is None else without_required(declared)

        # The declared type of each field that is scanned as a string, and the fields already reported as missing.
        self._captured_types: dict[str, pa.DataType] = {}
        self._missing_fields: set[str] = set()
        if self._schema is not None and spec.value_format == "debezium" and is_captured(runner.client, spec.topic):
            for index, field in enumerate(self._schema):
                if captured.is_read_as_text(field.type):
                    self._captured_types[field.name] = field.type
                    self._schema = self._schema.set(index, field.with_type(pa.string()))

    def for_keys(self) -> Reader:
        """Return a reader that decodes only the key columns."""
        spec = self._spec
        sources = {}
        for name in spec.key:
            if isinstance(spec.columns, dict):
                sources[name] = spec.columns[name]
            else:
                is_shadowed = name in (*RECORD_COLUMNS, "error") and name not in (spec.columns or ())
                sources[name] = f"value.{name}" if is_shadowed else name
        return Reader(replace(spec, columns=sources, partition_by=[]), self._runner, self.decided_format)

    def declared_paths(self, log: NativeScan) -> list[str]:
        """Return the paths of the columns that the arguments select, without reading any record."""
        if self._schema is None:
            return [name for name in self._spec.columns or () if name != "value"]

        value_format = "json" if self._spec.value_format in ("auto", "schema") else self._spec.value_format
        scan = self._scan_with_format(log.within([]), value_format)
        rows = visible(self._with_output_names(empty_table(reading.schema(scan)), scan))
        return paths(self._without_change_columns(rows).schema)

    def read(self, records: NativeScan, *, is_whole: bool = False, hive_paths: bool = True) -> Batch:
        """Read records until they exceed `MICRO_BATCH_BYTES`, or read all of them if `is_whole` is set."""
        if (scan := self._decoding_scan(records)) is None:
            ends = {partition: end for partition, _, end in records.ranges}
            return Batch(ends, records.count(), rows=None, invalid=pa.table({}), possible_gaps={})

        max_bytes = None if is_whole else MICRO_BATCH_BYTES
        result = self._read_batches(scan, max_bytes)
        if result.batches is None:
            scan = scan.widened()
            result = self._read_batches(scan, max_bytes)
        scanned = pa.Table.from_batches(result.batches or [], reading.schema(scan))
        rows = self._with_declared_types(scanned, scan)
        record_count = rows.num_rows

        rows = self._with_deletions(rows, records)
        rows = self._flag_missing_values(rows, scanned, scan, records)
        if not self._spec.key and pc.any(rows[DELETED]).as_py():
            # Without a key, tombstones are skipped.
            rows = rows.filter(pc.invert(rows[DELETED]))

        rows = partitioning.with_time_parts(self._spec, rows)
        for mask, problem in partitioning.misfits(self._spec, rows, hive_paths=hive_paths):
            rows = flag(rows, mask, Reason.PARTITION_VALUE, problem)
        ends = result.next_offsets
        gaps = {partition: (first, ends.get(partition, first)) for partition, first, _ in records.ranges}
        batch = Batch.of(rows, ends, record_count, gaps if result.has_gaps else {})

        if batch.rows is not None and not pc.all(batch.rows[DELETED]).as_py():
            if self._spec.value_format == "debezium":
                self._check_dropped_columns(scanned, scan, records, batch.rows)
            self._warn_of_missing_fields(scanned, scan, records)
        return batch

    def _flag_missing_values(
        self, rows: pa.Table, scanned: pa.Table, scan: NativeScan, records: NativeScan
    ) -> pa.Table:
        """Set the rejection reason for each row that has a null in a key column or a required field."""
        rows = flag_null_keys(rows, self._spec.key)
        for field, is_null in self._required_nulls(scanned, scan, records):
            problem = f"it has no value for the field {field}, which the schema requires"
            rows = flag(rows, is_null, Reason.SCHEMA_MISMATCH, problem)
        return rows

    def _decoding_scan(self, records: NativeScan) -> NativeScan | None:
        """Return a scan that decodes the rows.

        Returns `None` if the schema must come from the registry and the topic contains only tombstones.
        """
        spec = self._spec
        if spec.schema is None and spec.value_format in _STRUCTURED_FORMATS:
            scan = self._with_registered_schema(records)
        elif spec.value_format == "auto":
            self.decided_format = self.decided_format or self._detect_value_format(records)
            scan = self._scan_with_format(records, self.decided_format or "json")
        else:
            scan = self._scan_with_format(records, spec.value_format)
        if scan is None:
            return None

        contents = {content for _, content in scan.columns}
        missing = [(name, content) for content, name in _POSITIONS.items() if content not in contents]
        return scan.over(latest.shaped(self._topic, records, batch_rows=BATCH_ROWS)._native, missing)

    def _detect_value_format(self, records: NativeScan) -> str | None:
        return formats.of_fields(partial(latest.shaped, self._topic, records), reads_all=True)

    def _scan_with_format(self, records: NativeScan, value_format: str) -> NativeScan:
        spec = self._spec
        scan = latest.shaped(
            self._topic,
            records,
            key_format=spec.key_format,
            value_format=value_format,
            schema=self._schema,
            columns=_with_record_prefixes(spec.columns or ["value"]),
            errors="column",
            tombstones=DELETED,
        )
        return scan._native

    def _with_registered_schema(self, records: NativeScan) -> NativeScan | None:
        """Return a scan typed by the registry schemas of these records, falling back to the topic's other records."""
        is_change = self._spec.value_format == "debezium"
        cause = None
        if self._spec.value_format == "json" or (is_change and self._detect_value_format(records) == "json"):
            raise self._missing_schema_error(records)

        for sample in (records, self._topic._job_scan(columns=["offset"])._native):
            try:
                if self._has_values(sample):
                    return self._scan_with_format(sample, "debezium" if is_change else "schema")
            except ValueError as error:
                if self._detect_value_format(sample) == "schema":
                    raise
                cause = error

        if self._has_values(records):
            raise self._missing_schema_error(records) from cause
        return None

    def _missing_schema_error(self, records: NativeScan) -> ValueError:
        """Return the error for values without a schema, suggesting a declaration inferred from a sample."""
        topic = self._spec.topic
        problem = f"topic {topic} has no registered value schema, and exports do not infer schemas"
        advice = 'pass schema=, or pass a value_format such as "text"'

        value_format = "debezium" if self._spec.value_format == "debezium" else "json"
        if fields := sampled_fields(self._topic, records, value_format):
            advice = f"pass schema={declaration(fields)} (based on a sample; pa is pyarrow)"
        if (table := table_name_for(self._runner.client, topic)) is not None:
            advice += f'. To replicate the table with its own types instead, export "{table}" with format="delta"'
        return ValueError(f"{problem}: {advice}")

    def _has_values(self, records: NativeScan) -> bool:
        batches = latest.shaped(self._topic, records, columns=["value"], batch_rows=1000).to_batches()
        return any(batch["value"].null_count < batch.num_rows for batch in batches)

    def _read_batches(self, scan: NativeScan, max_bytes: int | None) -> _ScanResult:
        read = LimitedRead(scan, max_bytes, stops_if_outgrown=True)
        batches = []
        for batch in read:
            self._runner.pause(0)
            batches.append(batch)

        next_offsets = read.next_offsets({partition: end for partition, _, end in scan.ranges})
        return _ScanResult(None if read.reader.outgrown else batches, next_offsets, read.reader.has_gaps)

    def _with_output_names(self, table: pa.Table, scan: NativeScan) -> pa.Table:
        """Return the columns under their output names, followed by the reader's internal columns."""
        columns: dict[str, Any] = {}
        internal: dict[str, Any] = {}
        for name, content in scan.columns:
            if content == "error":
                internal |= decoding_errors(table[name], Reason.SCHEMA_MISMATCH)
            elif name.startswith(OWN):
                internal[name] = table[name]
            else:
                columns[name] = table[name]
                if content in _POSITIONS:
                    internal[_POSITIONS[content]] = table[name]

        # Keep a field's "value." prefix only if another column has the same name.
        for name in (*RECORD_COLUMNS, "error"):
            if name not in columns and not isinstance(self._spec.columns, dict):
                columns = {name if column == f"value.{name}" else column: cells for column, cells in columns.items()}
        return for_parquet(pa.table(columns | internal))

    def _declared_fields(self, scan: NativeScan) -> dict[str, str]:
        """Map each scan column to the declared top-level field that it contains."""
        declared = [] if self._schema is None else self._schema.names
        sources = self._spec.columns if isinstance(self._spec.columns, dict) else {}

        fields = {}
        for name, content in scan.columns:
            source = sources.get(name, name)
            field = source if source in declared else source.removeprefix("value.")
            if content == "field" and field in declared:
                fields[name] = field
        return fields

    def _with_declared_types(self, scanned: pa.Table, scan: NativeScan) -> pa.Table:
        """Return the `_with_output_names` rows, with a capture's bytes and floats in their declared types."""
        problems = []
        for name, field in self._declared_fields(scan).items():
            if (data_type := self._captured_types.get(field)) is not None:
                values, is_invalid = captured.decode(scanned[name], data_type)
                scanned = with_column(scanned, name, values)
                problems.append((is_invalid, f"its field {field} cannot be decoded as {data_type}"))

        rows = self._with_output_names(scanned, scan)
        for is_invalid, problem in problems:
            rows = flag(rows, is_invalid, Reason.SCHEMA_MISMATCH, problem)
        return rows

    def _warn_of_missing_fields(self, scanned: pa.Table, scan: NativeScan, records: NativeScan) -> None:
        """Warn once per declared field that is null throughout a micro-batch because the source lacks it."""
        fields = self._declared_fields(scan)
        missing = {field for name, field in fields.items() if scanned[name].null_count == scanned.num_rows}
        missing -= self._missing_fields
        if not missing or self._schema is None:
            return

        value_format = self._spec.value_format if self._spec.value_format != "auto" else scan.formats[1]
        present = [field.name for field in sampled_fields(self._topic, records, value_format)]
        missing -= {*present}
        if missing and value_format != "debezium" and {*present} <= {*self._schema.names}:
            # Nothing suggests a rename, so the field may just be rare.
            log = self._topic.scan(columns=["offset"])._native
            missing -= {field.name for field in sampled_fields(self._topic, log, value_format)}

        for field in sorted(missing):
            found = f"the sampled records of {self._spec.topic} have only the fields {', '.join(present[:20])}"
            advice = "Check the name"
            self._runner.log_once(f"field {field}", f"writes nulls for the field {field!r}, because {found}. {advice}")
        self._missing_fields |= missing

    def _check_dropped_columns(self, scanned: pa.Table, scan: NativeScan, records: NativeScan, rows: pa.Table) -> None:
        """Report the declared fields that the last change event's new row lacks. Its old row may still have them.

        A change event lists all columns of its table. So if it has an undeclared column, a field may have been renamed,
        and its values would be lost. Otherwise, the field was dropped, and null is its value.
        """
        nullable = {field for name, field in self._declared_fields(scan).items() if scanned[name].null_count}
        if not nullable or self._schema is None:
            return

        last_position = rows.select([PARTITION, OFFSET]).filter(pc.invert(rows[DELETED]))[-1:]
        if (present := fields_after_change(self._topic, selected(records, *last_position.columns))) is None:
            return

        missing = nullable - {*present}
        undeclared = [name for name in present if name not in self._schema.names]
        if (
            missing
            and undeclared
            and (lost := sorted(missing - self._newest_fields(last_position[PARTITION][0].as_py())))
        ):
            problem = (
                f"the events of {self._spec.topic} lack the field {lost[0]!r}, but have {', '.join(undeclared[:20])}"
            )
            advice = "if the column was renamed, add its new name to schema=. If it was dropped, remove it from schema="
            raise ValueError(f"{problem}: {advice}")

        for field in sorted(missing - self._missing_fields):
            found = f"the latest event in {self._spec.topic} has only the fields {', '.join(present[:20])}"
            advice = "If the column was dropped, update schema="
            self._runner.log_once(f"field {field}", f"writes nulls for the field {field!r}, because {found}. {advice}")
            self._missing_fields.add(field)

    def _newest_fields(self, partition: int) -> set[str]:
        """Return the fields of a partition's last new row, which include any columns that were added later."""
        log = self._topic._job_scan(partitions=[partition], columns=["offset"])._native
        [(_, log_start, end)] = log.ranges
        for stop in range(end, log_start, -_TAIL_RECORDS):
            tail = log.within([(partition, max(log_start, stop - _TAIL_RECORDS), stop)])
            if (fields := fields_after_change(self._topic, tail)) is not None:
                return {*fields}
        return set()

    def _required_nulls(
        self, scanned: pa.Table, scan: NativeScan, records: NativeScan
    ) -> list[tuple[str, pa.ChunkedArray]]:
        """Return each required field that has nulls, with a mask of the affected rows, excluding deletions."""
        nulls = {}
        for name, field in self._declared_fields(scan).items():
            if field in self._required_fields and scanned[name].null_count:
                nulls[field] = scanned[name].is_null()
        if not nulls:
            return []

        if self._spec.value_format == "debezium":
            # A delete event may contain only the row's key.
            has_row = pc.is_in(self._change_operations(records, scanned.num_rows), pa.array(["c", "r", "u"]))
        else:
            has_row = pc.invert(scanned[DELETED])
        return [(field, pc.and_(is_null, has_row)) for field, is_null in nulls.items()]

    def _change_operations(self, records: NativeScan, count: int) -> pa.ChunkedArray:
        """Return the `op` of the first `count` Debezium events."""
        options = {"value_format": "debezium", "schema": pa.schema([]), "columns": ["op"], "errors": "null"}
        return latest.shaped(self._topic, records, limit=count, **options).to_pyarrow()["op"]

    def _with_deletions(self, rows: pa.Table, records: NativeScan) -> pa.Table:
        """Fill in the key columns of tombstones from their record keys."""
        spec = self._spec
        is_deletion = None
        if spec.key and spec.value_format == "debezium":
            rows, is_deletion = self._change_event_rows(rows, records)

        for name in spec.key:
            if name not in rows.column_names:
                names = [column for column in rows.column_names if not column.startswith(OWN)]
                raise ValueError(f"key names {name!r}, but the columns are {', '.join(names)}")

        is_tombstone = rows[DELETED].combine_chunks()
        if is_deletion is not None:
            rows = with_column(rows, DELETED, is_deletion)
        if not spec.key or not is_tombstone.true_count:
            return rows

        return self._fill_tombstone_keys(rows, is_tombstone, records)

    def _fill_tombstone_keys(self, rows: pa.Table, is_tombstone: pa.Array, records: NativeScan) -> pa.Table:
        """Copy each tombstone's record key into the key columns, or set a rejection reason if it does not match."""
        spec = self._spec
        renames = spec.columns if isinstance(spec.columns, dict) else {}
        sources = [renames.get(column, column) for column in spec.key]
        fields = [source.removeprefix("value.") for source in sources]
        key_types = [rows[name].type for name in spec.key]

        positions = rows.select([PARTITION, OFFSET]).filter(is_tombstone)
        tombstones = selected(records, *positions.columns)
        record_keys = latest.shaped(self._topic, tombstones, **self._key_options()).to_pyarrow()["key"]
        keys = [deletions.key_values(key, fields) for key in record_keys.to_pylist()]

        columns, is_converted = _key_columns(keys, key_types)
        for name, source, cells in zip(spec.key, sources, columns, strict=True):
            if source != "key":
                filled = pc.replace_with_mask(rows[name].combine_chunks(), is_tombstone, cells)
                rows = with_column(rows, name, filled)
        if not is_converted.false_count:
            return rows

        lacks_key = pc.replace_with_mask(is_tombstone, is_tombstone, pc.invert(is_converted))
        reasons, problems = zip(*self._unusable_key_reasons(tombstones, is_converted, key_types), strict=True)
        for name, values in ((REASON, reasons), (PROBLEM, problems)):
            cells = rows[name].combine_chunks()
            rows = with_column(rows, name, pc.replace_with_mask(cells, lacks_key, pa.array(values, cells.type)))
        return rows

    def _unusable_key_reasons(
        self, tombstones: NativeScan, is_converted: pa.Array, key_types: list[pa.DataType]
    ) -> Iterator[tuple[Reason, str]]:
        """Yield the reason and the problem for each tombstone whose key could not be converted."""
        spec = self._spec
        raw_keys = latest.shaped(self._topic, tombstones, columns=["key"]).to_pyarrow()["key"].to_pylist()
        # An Avro key can have the same length as a number, so consult the registry.
        has_schema = latest.shaped(self._topic, tombstones, columns=["key"], key_format="auto").key_format == "schema"

        for key, was_converted in zip(raw_keys, is_converted.to_pylist(), strict=True):
            if not was_converted:
                yield deletions.reason(key, spec.key, key_types, spec.key_format, has_schema)

    def _change_event_rows(self, rows: pa.Table, records: NativeScan) -> _ChangeEventRows:
        """Return Debezium events as table rows, and a mask of the events that delete their key."""
        operations = self._change_operations(records, rows.num_rows)
        # Debezium's JSON converter may write a tombstone as `null`.
        is_tombstone = pc.and_(operations.is_null(), rows[REASON].is_null())
        rows = with_column(rows, DELETED, is_tombstone)
        is_deletion = pc.or_(is_tombstone, pc.equal(operations, "d").fill_null(False))
        return _ChangeEventRows(self._without_change_columns(rows), is_deletion)

    def _without_change_columns(self, rows: pa.Table) -> pa.Table:
        """Drop the columns that describe a change event rather than its row, unless `columns` selects them."""
        if self._spec.value_format == "debezium" and self._spec.columns is None:
            for name in ("op", "source_time"):
                rows = rows.drop_columns(f"debezium.{name}" if f"debezium.{name}" in rows.column_names else name)
        return rows

    def _key_options(self) -> dict[str, Any]:
        # Parse JSON keys from their text, so that numbers stay exact.
        key_format = "text" if self._spec.key_format == "json" else self._spec.key_format
        return {"columns": ["key"], "key_format": key_format, "errors": "null"}

    def rejections(self, records: NativeScan, invalid: pa.Table) -> Iterator[pa.Table]:
        """Yield the records for the dead-letter topic, including each original key and value as a string.

        The originals are read in batches, because they can be far larger than the micro-batch's selected columns.
        """
        scan = selected(records, invalid["partition"], invalid["offset"])
        invalid = invalid.drop_columns("reason").rename_columns({"problem": "reason"})
        invalid = invalid.add_column(0, "topic", pa.repeat(self._spec.topic, invalid.num_rows))

        start = 0
        for originals in latest.shaped(self._topic, scan, columns=["key", "value"]).to_batches():
            rejected = invalid.slice(start, originals.num_rows)
            start += originals.num_rows
            for name in ("key", "value"):
                texts = [_as_text(data.as_py()) for data in originals[name]]
                rejected = rejected.append_column(name, pa.array(texts, pa.string()))
            yield rejected


def _as_text(data: bytes | None) -> str | None:
    return None if data is None or len(data) > _MAX_REJECTED_BYTES else data.decode(errors="backslashreplace")


class _KeyColumns(NamedTuple):
    columns: list[pa.Array]
    is_converted: pa.Array


def _key_columns(keys: list[list[Any] | None], key_types: list[pa.DataType]) -> _KeyColumns:
    """Return the tombstones' key columns cast to `key_types`, and a mask of the keys that could be converted."""

    def converted(subset: list[list[Any] | None]) -> list[pa.Array]:
        return [deletions.as_type([key and key[index] for key in subset], kind) for index, kind in enumerate(key_types)]

    with suppress(ValueError):
        return _KeyColumns(converted(keys), pa.array([key is not None for key in keys]))

    parts = []
    is_valid = []
    for key in keys:
        try:
            parts.append(converted([key]))
            is_valid.append(key is not None)
        except ValueError:
            parts.append(converted([None]))
            is_valid.append(False)
    return _KeyColumns([pa.concat_arrays(cells) for cells in zip(*parts, strict=True)], pa.array(is_valid))
