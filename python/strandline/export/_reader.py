"""Decodes an export's micro-batch into rows with the declared or registered types."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import empty_table
from strandline._input.batch import (
    DELETED,
    INTERNAL_PREFIX,
    NO_ROWS,
    Reason,
    decoding_errors,
    flag,
    position_columns,
    visible,
    with_column,
)
from strandline._input.column_types import paths, without_required
from strandline._input.declared import EVENT_COLUMNS, OPERATION, DeclaredInput, event_column
from strandline._input.job_input import UNLIMITED, Scanned, has_non_null
from strandline._jobs.topics import RECORD_COLUMNS
from strandline._sql.table_source import table_name_for
from strandline._sql.upstream import is_captured
from strandline.export import _captured as captured, _partitioning as partitioning
from strandline.export._declarations import MissingFields, declaration, sampled_fields
from strandline.scan import _formats as formats, _latest as latest, _reading as reading
from strandline.scan._arrays import for_parquet

if TYPE_CHECKING:
    from strandline._input.batch import Batch
    from strandline._input.job_input import Budget
    from strandline._jobs.cursor import InputCursor
    from strandline._jobs.runner import BaseRunner
    from strandline._jobs.topics import Ranges
    from strandline._strandline import NativeScan
    from strandline.export._specs import ExportSpec

_STRUCTURED_FORMATS = ("auto", "json", "schema", "debezium")


def _with_record_prefixes(columns: Any) -> Any:
    """Spell out each record column that is selected together with the field of the same name, or with all fields."""
    sources = [*columns.values()] if isinstance(columns, dict) else columns
    prefixed = {name: f"record:{name}" for name in RECORD_COLUMNS if "value" in sources or f"value.{name}" in sources}
    spelled = [prefixed.get(source, source) for source in sources]
    return dict(zip(columns, spelled, strict=True)) if isinstance(columns, dict) else spelled


class Reader(DeclaredInput):
    """Reads an export's source topic."""

    def __init__(
        self, spec: ExportSpec, runner: BaseRunner[Any], cursor: InputCursor, decided_format: str | None
    ) -> None:
        """Create a reader.

        With a declared schema, `decided_format` is the format that "auto" resolved to for earlier records.
        """
        super().__init__(cursor, runner.pause, spec)
        self.decided_format = decided_format
        self._spec = spec
        self._runner = runner
        self._schema = None if spec.schema is None else without_required(pa.schema(spec.schema))
        self._missing_fields = MissingFields(runner, self.topic, self._schema)

        # The declared type of each field that is scanned as a string.
        self._captured_types: dict[str, pa.DataType] = {}
        if self._schema is not None and self._has_events and is_captured(runner.client, spec.topic):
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
        return Reader(replace(spec, columns=sources, partition_by=[]), self._runner, self.cursor, self.decided_format)

    def declared_paths(self) -> list[str]:
        """Return the paths of the columns that the arguments select, without reading any record."""
        if self._schema is None:
            return [name for name in self._spec.columns or () if name != "value"]

        value_format = "json" if self._spec.value_format in ("auto", "schema") else self._spec.value_format
        scan = self._scan_with_format(self.cursor.records({}), value_format)
        rows, _ = self._output_rows(empty_table(reading.schema(scan)), scan)
        return list(paths(visible(rows).schema))

    def read(self, ranges: Ranges, budget: Budget = UNLIMITED, *, hive_paths: bool = True) -> Batch:
        """Decode records, and add the columns of `partition_by`."""
        records = self._records(ranges)
        if (scan := self._typed_scan(records)) is None:
            return Scanned(NO_ROWS, ranges).batch(NO_ROWS)._replace(record_count=records.count())

        scanned = self._read_scan(scan, ranges, budget)
        if scanned.is_outgrown:
            scan = scan.widened()
            scanned = self._read_scan(scan, ranges, budget)
        decoded, fields = self._output_rows(scanned.rows, scan)

        rows = partitioning.with_time_parts(self._spec, self._validated(decoded, records, fields))
        for mask, problem in partitioning.misfits(self._spec, rows, hive_paths=hive_paths):
            rows = flag(rows, mask, Reason.PARTITION_VALUE, problem)
        batch = scanned.batch(rows).without_invalid()

        if batch.rows.num_rows and not pc.all(batch.rows[DELETED]).as_py():
            value_format = self._spec.value_format if self._spec.value_format != "auto" else scan.formats[1]
            columns = {field: decoded[name] for name, field in fields.items()}
            self._missing_fields.check(columns, batch, records, value_format)
        return batch

    def _typed_scan(self, records: NativeScan) -> NativeScan | None:
        """Return a scan that decodes the rows.

        Returns `None` if the schema must come from the registry and the topic contains only tombstones.
        """
        spec = self._spec
        if spec.schema is None and spec.value_format in _STRUCTURED_FORMATS:
            return self._with_registered_schema(records)
        if spec.value_format != "auto":
            return self._scan_with_format(records, spec.value_format)
        self.decided_format = self.decided_format or self._detect_value_format(records)
        return self._scan_with_format(records, self.decided_format or "json")

    def _detect_value_format(self, records: NativeScan) -> str | None:
        return formats.of_fields(partial(latest.shaped, self.topic, records), reads_all=True)

    def _scan_with_format(self, records: NativeScan, value_format: str, sample: NativeScan | None = None) -> NativeScan:
        columns = _with_record_prefixes(self._spec.columns or ["value"])
        options = {"key_format": self._key_format, "value_format": value_format, "schema": self._schema}
        return self._decoding_scan(records, sample, columns=columns, **options)

    def _with_registered_schema(self, records: NativeScan) -> NativeScan | None:
        """Return a scan typed by the registry schemas of these records, falling back to the topic's other records."""
        cause = None
        if self._spec.value_format == "json" or (self._has_events and self._detect_value_format(records) == "json"):
            raise self._missing_schema_error(records)

        for sample in (records, self.topic._job_scan(columns=["offset"])._native):
            try:
                if has_non_null(self.topic, sample, "value"):
                    return self._scan_with_format(records, "debezium" if self._has_events else "schema", sample)
            except ValueError as error:
                if self._detect_value_format(sample) == "schema":
                    raise
                cause = error

        if has_non_null(self.topic, records, "value"):
            raise self._missing_schema_error(records) from cause
        return None

    def _missing_schema_error(self, records: NativeScan) -> ValueError:
        """Return the error for values without a schema, suggesting a declaration inferred from a sample."""
        topic = self._spec.topic
        problem = f"topic {topic} has no registered value schema, and exports do not infer schemas"
        advice = 'pass schema=, or pass a value_format such as "text"'

        value_format = "debezium" if self._has_events else "json"
        if fields := sampled_fields(self.topic, records, value_format):
            advice = f"pass schema={declaration(fields)} (based on a sample; pa is pyarrow)"
        if (table := table_name_for(self._runner.client, topic)) is not None:
            advice += f'. To replicate the table with its own types instead, export "{table}" with format="delta"'
        return ValueError(f"{problem}: {advice}")

    def _output_rows(self, scanned: pa.Table, scan: NativeScan) -> tuple[pa.Table, dict[str, str]]:
        """Return the columns under their output names and with their declared types, and the field in each."""
        spec = self._spec
        contents = {name: content for name, content in scan.columns if not name.startswith(INTERNAL_PREFIX)}
        internal = {DELETED: scanned[DELETED], **position_columns(scan, scanned)}
        [error_column] = [name for name, content in contents.items() if content == "error"]
        internal |= decoding_errors(scanned[error_column], Reason.SCHEMA_MISMATCH)
        del contents[error_column]

        if self._has_events and spec.columns is None:
            internal[OPERATION] = scanned[event_column("op", contents)]
            # The table of a keyed export contains rows, not events.
            for name in EVENT_COLUMNS if spec.key else ():
                del contents[event_column(name, contents)]

        sources = spec.columns if isinstance(spec.columns, dict) else {}
        declared = [] if self._schema is None else self._schema.names
        columns = {}
        fields = {}
        for name, content in contents.items():
            # Keep a field's "value." prefix only if another column has the same name.
            bare = name.removeprefix("value.")
            output_name = bare if bare in (*RECORD_COLUMNS, "error") and bare not in contents and not sources else name
            columns[output_name] = scanned[name]
            if content not in RECORD_COLUMNS:
                source = sources.get(name, name)
                fields[output_name] = source if source in declared else source.removeprefix("value.")

        rows = for_parquet(pa.table(columns | internal))
        for name, field in fields.items():
            if (data_type := self._captured_types.get(field)) is not None:
                values, is_invalid = captured.decode(rows[name], data_type)
                problem = f"its field {field} cannot be decoded as {data_type}"
                rows = flag(with_column(rows, name, values), is_invalid, Reason.SCHEMA_MISMATCH, problem)
        return rows, fields
