"""Reads a pipeline's inputs by offset range, optionally within a byte limit."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Literal

import pyarrow as pa
import pyarrow.compute as pc

from strandline import errors
from strandline._base.arrow import count_before, text
from strandline._base.job_arguments import Rows, Table
from strandline._input.batch import DELETED, NO_ROWS, OFFSET, PARTITION, PROBLEM
from strandline._input.job_input import UNLIMITED, JobInput, Scanned
from strandline._jobs.cursor import InputCursor
from strandline.pipeline._columns import prepare_input, with_field_names
from strandline.pipeline._copying import RECORD_KEY
from strandline.pipeline._fields import concat, conformed
from strandline.pipeline._input_schema import InputSchema, table_of
from strandline.pipeline._partition_buffer import KEY, STAMP
from strandline.pipeline._specs import RECORD_COLUMNS, PipelineError
from strandline.pipeline._unions import with_original_fields
from strandline.scan import _reading as reading

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._base.clients import Connected
    from strandline._input.batch import Batch
    from strandline._input.job_input import Budget
    from strandline._jobs.cursor import Discontinuity
    from strandline._jobs.topics import Ranges
    from strandline.pipeline._specs import Spec
    from strandline.scan import Scan

# Schema inference samples every record of a single-partition scan of up to this many offsets.
_SAMPLE_RECORDS = 500


def by_partition(table: pa.Table) -> Iterator[tuple[int, pa.Table]]:
    """Split a scan's rows by partition. The rows must be sorted by partition."""
    while table.num_rows:
        partition = table[PARTITION][0].as_py()
        count = count_before(table[PARTITION], partition + 1)
        yield partition, table[:count]
        table = table[count:]


def _fully_sampled_pieces(ranges: Ranges) -> Iterator[Ranges]:
    """Split offset ranges into pieces that are so short that schema inference samples every record."""
    for partition, (start, end) in sorted(ranges.items()):
        for offset in range(start, end, _SAMPLE_RECORDS):
            yield {partition: (offset, min(end, offset + _SAMPLE_RECORDS))}


class Reader(JobInput):
    """Reads one pipeline input."""

    def __init__(self, spec: Spec, name: str, client: Connected, saved: dict[str, Any] | None = None) -> None:
        """Create a reader, restoring the topic ID and schema from `saved`, an earlier result of `state()`."""
        self.spec = spec
        self.name = name
        self.client = client
        self.input = spec.sources[name]

        self.partitions = self.input.options.get("partitions")
        self.wants_headers = not {"headers", "record:headers"}.isdisjoint(
            (self.input.options["columns"] or {}).values()
        )

        saved = saved if saved and saved["topic"] == self.input.topic else {}
        # A `table` input is reread in full at every start, so its topic may have been recreated.
        saved_id = saved.get("id") if name in spec.rows else None
        super().__init__(
            InputCursor(
                spec.job, client, self.input.topic, self._error_for, partitions=self.partitions, saved_id=saved_id
            )
        )

        self.schema = InputSchema(spec, name, self.cursor, saved)
        # The cached result of `empty`, and the schema revision that it was built from.
        self._empty: pa.Table | None = None
        self._empty_revision = 0
        # The maximum length of the next range, for each partition in which a read has ended early.
        self._max_range_lengths: dict[int, int] = {}

    def state(self) -> dict[str, Any]:
        """Return the data to save in the checkpoint."""
        return {"topic": self.input.topic, "id": self.cursor.id_to_save, **self.schema.state()}

    def has_record_time(self) -> bool:
        """Return whether a `rows` input's event time is the record timestamp, rather than a field."""
        column = self.spec.time_column(self.name)
        if column != "timestamp" or column in self.schema.record_first:
            return column in ("timestamp", "record:timestamp")
        # The checks at startup report a missing topic.
        with suppress(errors.UnknownTopicOrPartitionError, errors.TopicAuthorizationFailedError):
            self.schema.detect_formats()
            self.schema.init_fields()
        return self.schema.fields is None or column not in self.schema.fields.names

    def bounds(
        self,
        start: Any = "earliest",
        end: Any = "latest",
        isolation_level: Literal["read_committed", "read_uncommitted"] = "read_committed",
    ) -> Ranges:
        """Return each partition's offset range between two positions."""
        return self.cursor.log(start, end, isolation_level=isolation_level)._ranges

    def _error_for(self, lost: Discontinuity) -> PipelineError:
        if isinstance(self.input, Table):
            return PipelineError(f"pipeline {self.spec.name!r} has stopped, because {lost.problem}: start it again")
        return self.spec.needs_reset(lost.problem)

    def _scan(self, ranges: Ranges, **options: Any) -> Scan:
        is_table = isinstance(self.input, Table)
        options |= {"tombstones": DELETED if is_table else None, "headers": self.wants_headers}
        return self.cursor.scan(ranges, allow_expired=is_table, **self.schema.options | options)

    def empty(self) -> pa.Table:
        """Return an empty table with the input's columns."""
        schema = self.schema
        if self._empty is None or self._empty_revision != schema.revision:
            schema.detect_formats()
            schema.init_fields()
            if not schema.has_columns:
                message = f"input {self.name!r} has no columns, because no value of {self.input.topic} has a field yet"
                raise PipelineError(f"{message}: give the input a schema")

            ends = {index: (end, end) for index, (_, end) in self.cursor.known_ranges.items()}
            self._empty = self.read(ends).rows.slice(0, 0)
            self._empty_revision = schema.revision
        return self._empty

    def read(self, ranges: Ranges, budget: Budget = UNLIMITED) -> Batch:
        """Decode records for the query. Invalid rows stay among the others, with their `PROBLEM`."""
        if budget == UNLIMITED:
            return self._read(ranges, budget)

        # A scan samples keys and schema IDs throughout its ranges, and fetches by compressed size. With large records,
        # a range that extends far beyond the limits would download many times what the read returns.
        bounded_ranges = {
            partition: (start, min(end, start + self._max_range_lengths.get(partition, end)))
            for partition, (start, end) in ranges.items()
        }
        batch = self._read(bounded_ranges, budget)
        for partition, end in batch.ends.items():
            start, requested_end = ranges[partition]
            if start < end < requested_end:
                self._max_range_lengths[partition] = 2 * (end - start)
        return batch

    def _read(self, ranges: Ranges, budget: Budget) -> Batch:
        self.schema.detect_formats()
        self.schema.detect_formats(ranges)
        self.schema.init_fields()

        decode = self._read_json if self.schema.options["value_format"] == "json" else self._read_non_json
        try:
            scanned = decode(ranges, budget)
        except errors.InvalidRecordError as error:
            raise self._unreadable_record_error(error) from error

        table = scanned.rows
        internal = {PARTITION: table["partition"], OFFSET: table["offset"], STAMP: table["timestamp"].cast(pa.int64())}
        internal[PROBLEM] = pa.nulls(table.num_rows, pa.string())
        if self.schema.options["errors"] == "column":
            reasons = pc.struct_field(table["error"], "reason").cast(pa.string())
            internal[PROBLEM] = pc.binary_join_element_wise(text("undecodable"), reasons, text(": "))

        table = self.schema.without_errors(table)
        if self.schema.options["value_format"] != "json" and self.schema.has_fields:
            completed = self.schema.with_known_fields(table)
            self.schema.note_columns(table.schema, completed.schema)
            table = with_original_fields(completed, (*RECORD_COLUMNS, DELETED))
        if isinstance(self.input, Table):
            internal[KEY] = table["key"]

        originals = self._originals(scanned.ranges, table)
        if any(len(cells) != table.num_rows for cells in originals.values()):
            # Compaction has removed records between the two reads.
            return self._read(scanned.ranges, budget)._replace(possible_gaps=scanned.ranges)

        self.schema.check_names(table)
        table = with_field_names(table, self.schema.record_first)
        for name, column in internal.items():
            table = table.append_column(name, column)
        lacks_fields = not self.schema.has_columns
        rows = prepare_input(
            self.spec, self.name, table, originals, lacks_fields=lacks_fields, is_legacy=self.schema.is_legacy
        )
        return scanned.batch(rows)

    def _originals(self, ranges: Ranges, table: pa.Table) -> dict[str, Any]:
        """Return what `*` copies unchanged from the records of `table`: their keys, and the text of parsed fields."""
        if self.spec.sql is None or not self.spec.sql.passes_rows or self.schema.is_legacy:
            return {}

        originals = {}
        texts = self.schema.parsed_fields()
        sources = {name: f"value.{name}" for name in texts.names}
        if isinstance(self.input, Rows) and self.schema.options["key_format"] in ("binary", "text"):
            originals[RECORD_KEY] = table["key"].cast(pa.large_binary())
        elif isinstance(self.input, Rows):
            sources[RECORD_KEY] = "record:key"

        if sources:
            decoding = {"value_format": "json", "schema": texts} if texts else {"value_format": "binary"}
            rows = self._scan(ranges, columns=sources, key_format="binary", errors="null", **decoding).to_pyarrow()
            originals |= {name: rows[name] for name in sources}
        return originals

    def _read_json(self, ranges: Ranges, budget: Budget) -> Scanned:
        """Read JSON values using the known schema, and widen the schema first if the records require it."""
        scan = self._json_scan(ranges)
        if not self.schema.is_inferred and budget == UNLIMITED:
            return Scanned(scan.to_pyarrow(), ranges)

        native = scan._native.continued() if self.schema.is_inferred else scan._native
        if self.schema.is_inferred and self.schema.wanted_columns is not None and self.schema.fields is not None:
            # Selecting the known columns makes the scan ignore all other fields.
            native = native.select(scan.columns)
        scanned = self._read_scan(native, ranges, budget)
        if not scanned.is_outgrown:
            return scanned._replace(rows=conformed(scanned.rows, scan.schema))

        if self.schema.is_inferred:
            offsets = [(partition, start, end) for partition, (start, end) in scanned.ranges.items()]
            self.schema.widen(native.within(offsets), partial(self._scan, scanned.ranges))
            self.schema.init_fields()
        return scanned._replace(rows=self._json_scan(scanned.ranges).to_pyarrow())

    def _json_scan(self, ranges: Ranges) -> Scan:
        return self._scan(ranges, schema=self.schema.fields or pa.schema([]))

    def _read_non_json(self, ranges: Ranges, budget: Budget) -> Scanned:
        """Read records whose values are in a format other than JSON."""
        scanned = Scanned(NO_ROWS, ranges)
        try:
            if budget != UNLIMITED:
                scan = self._scan(ranges)._native
                scanned = self._read_scan(scan, ranges, budget)
                if not scanned.is_outgrown:
                    return scanned._replace(rows=table_of(scan, scanned.rows.to_batches()))
            whole = reading.whole(self._scan(scanned.ranges)._native, views=False, progress=False)
            return scanned._replace(rows=table_of(*whole))
        except ValueError as error:
            if not self.schema.has_fields or isinstance(error, errors.KafkaError):
                raise
            # If an invalid argument was the cause instead, it raises again here.
            binary = self._scan(scanned.ranges, value_format="binary")
            if budget == UNLIMITED:
                return scanned._replace(rows=self._without_schema(binary.to_pyarrow(), ranges, error))
            # Apply the budget, and then sample again, because the sample may have missed the records within it.
            scanned = self._read_scan(binary._native, scanned.ranges, budget)
            return scanned._replace(rows=self._read_non_json(scanned.ranges, UNLIMITED).rows)

    def _without_schema(self, table: pa.Table, ranges: Ranges, error: ValueError) -> pa.Table:
        """Decode records whose scan has failed with `error`, because no sampled value has a registered schema."""
        if sum(end - start for start, end in ranges.values()) > _SAMPLE_RECORDS:
            return concat([self._read_non_json(piece, UNLIMITED).rows for piece in _fully_sampled_pieces(ranges)])

        is_undecodable = table["value"].is_valid()
        table = table.drop_columns("value")
        if self.schema.options["errors"] == "raise" and pc.any(is_undecodable).as_py():
            raise self._unreadable_record_error(error) from error
        if self.schema.options["errors"] != "column":
            return table

        failure = pa.scalar({"column": "value", "bytes": b"", "reason": str(error)}).cast(table["error"].type)
        return table.drop_columns("error").append_column("error", pc.if_else(is_undecodable, failure, table["error"]))

    def _unreadable_record_error(self, error: Exception) -> PipelineError:
        policy = "reject" if isinstance(self.input, Rows) else "null"
        advice = f'give input {self.name!r} a matching schema, or pass errors="{policy}"'
        if self.schema.parsed_fields():
            advice += ". To read dates and times as text, pass parse_dates=False"
        return PipelineError(f"pipeline {self.spec.name!r} cannot read a record: {error}; {advice}")
