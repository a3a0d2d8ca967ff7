"""Reads a pipeline's inputs by offset range, optionally within a byte limit."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline import errors
from strandline._base.arrow import text
from strandline._jobs.cursor import InputCursor
from strandline.pipeline._columns import prepare_input, with_field_names
from strandline.pipeline._copying import RECORD_KEY
from strandline.pipeline._fields import concat, conformed
from strandline.pipeline._input_schema import InputSchema, table_of
from strandline.pipeline._partition_buffer import ERROR, KEY, OFFSET, PARTITION, STAMP, TOMBSTONE, count_before
from strandline.pipeline._specs import RECORD_COLUMNS, PipelineError, Rows, Table
from strandline.pipeline._unions import with_original_fields
from strandline.scan import _reading as reading
from strandline.scan._limited_read import LimitedRead

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._base.clients import Connected
    from strandline._jobs.cursor import Discontinuity
    from strandline._jobs.topics import Ranges
    from strandline._strandline import NativeScan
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


@dataclass
class _ReadRequest:
    """The offset ranges of one read, and its byte limits."""

    ranges: Ranges
    max_bytes: int | None = None
    max_partition_bytes: int | None = None
    # Whether compaction has removed records from the offsets that were read.
    has_gaps: bool = False

    def read_batches(self, scan: NativeScan) -> list[pa.RecordBatch] | None:
        """Read a scan of `ranges` up to the limits, and shorten `ranges` to the offsets that were read.

        Returns `None` if one of those records requires a wider schema.
        """
        read = LimitedRead(scan, self.max_bytes, self.max_partition_bytes, stops_if_outgrown=True)
        batches = list(read)
        self.has_gaps |= read.reader.has_gaps

        if self.max_bytes is not None:
            next_offsets = read.next_offsets({partition: end for partition, (_, end) in self.ranges.items()})
            self.ranges = {partition: (self.ranges[partition][0], end) for partition, end in next_offsets.items()}
        return None if read.reader.outgrown else batches


def _fully_sampled_pieces(ranges: Ranges) -> Iterator[Ranges]:
    """Split offset ranges into pieces that are so short that schema inference samples every record."""
    for partition, (start, end) in sorted(ranges.items()):
        for offset in range(start, end, _SAMPLE_RECORDS):
            yield {partition: (offset, min(end, offset + _SAMPLE_RECORDS))}


class RowsRead(NamedTuple):
    """The rows of one read, and the offset ranges that they cover."""

    rows: pa.Table
    ranges: Ranges


class Reader:
    """Reads one pipeline input."""

    def __init__(self, spec: Spec, name: str, client: Connected, saved: dict[str, Any] | None = None) -> None:
        """Create a reader, restoring the topic ID and schema from `saved`, an earlier result of `state()`."""
        self.spec = spec
        self.name = name
        self.client = client
        self.input: Rows | Table = spec.rows.get(name) or spec.tables[name]
        self.topic = client.topic(self.input.topic)

        self.partitions = self.input.options.get("partitions")
        self.wants_headers = not {"headers", "record:headers"}.isdisjoint(
            (self.input.options["columns"] or {}).values()
        )

        saved = saved if saved and saved["topic"] == self.input.topic else {}
        # A `table` input is reread in full at every start, so its topic may have been recreated.
        saved_id = saved.get("id") if name in spec.rows else None
        self.cursor = InputCursor(
            spec.job, client, self.input.topic, self._error_for, partitions=self.partitions, saved_id=saved_id
        )

        self.schema = InputSchema(spec, name, self.topic, saved)
        # The cached result of `empty`, and the schema revision that it was built from.
        self._empty: pa.Table | None = None
        self._empty_revision = 0
        # The maximum length of the next range, for each partition in which a read has ended early.
        self._max_range_lengths: dict[int, int] = {}
        # Whether compaction had removed records from the ranges of the last `read_within`.
        self.had_gaps = False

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
        options |= {"tombstones": TOMBSTONE if is_table else None, "headers": self.wants_headers}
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
            self._empty = self.read(ends).slice(0, 0)
            self._empty_revision = schema.revision
        return self._empty

    def read_within(self, ranges: Ranges, max_bytes: int, max_partition_bytes: int) -> RowsRead:
        """Return the first rows of these ranges, at most up to and including the row that exceeds each limit."""
        # A scan samples keys and schema IDs throughout its ranges, and fetches by compressed size. With large records,
        # a range that extends far beyond the limits would download many times what the read returns.
        bounded_ranges = {
            partition: (start, min(end, start + self._max_range_lengths.get(partition, end)))
            for partition, (start, end) in ranges.items()
        }
        request = _ReadRequest(bounded_ranges, max_bytes, max_partition_bytes)
        rows = self._read(request)
        self.had_gaps = request.has_gaps

        for partition, (start, end) in request.ranges.items():
            if start < end < ranges[partition][1]:
                self._max_range_lengths[partition] = 2 * (end - start)
        return RowsRead(rows, request.ranges)

    def read(self, ranges: Ranges) -> pa.Table:
        """Return the committed rows in these offset ranges."""
        return self._read(_ReadRequest(ranges))

    def _read(self, request: _ReadRequest) -> pa.Table:
        """Return the rows within the request's limits, and shorten its ranges to the offsets that they cover."""
        self.schema.detect_formats()
        self.schema.detect_formats(request.ranges)
        self.schema.init_fields()

        decode = self._read_json if self.schema.options["value_format"] == "json" else self._read_non_json
        try:
            table = decode(request)
        except errors.InvalidRecordError as error:
            raise self._unreadable_record_error(error) from error

        internal = {PARTITION: table["partition"], OFFSET: table["offset"], STAMP: table["timestamp"].cast(pa.int64())}
        internal[ERROR] = pa.nulls(table.num_rows, pa.string())
        if self.schema.options["errors"] == "column":
            reasons = pc.struct_field(table["error"], "reason").cast(pa.string())
            internal[ERROR] = pc.binary_join_element_wise(text("undecodable"), reasons, text(": "))

        table = self.schema.without_errors(table)
        if self.schema.options["value_format"] != "json" and self.schema.has_fields:
            table = with_original_fields(self.schema.with_known_fields(table), (*RECORD_COLUMNS, TOMBSTONE))
        if isinstance(self.input, Table):
            internal[KEY] = table["key"]

        originals = self._originals(request.ranges, table)
        if any(len(cells) != table.num_rows for cells in originals.values()):
            # Compaction has removed records between the two reads.
            return self._read(request)

        self.schema.check_names(table)
        table = with_field_names(table, self.schema.record_first)
        for name, column in internal.items():
            table = table.append_column(name, column)
        lacks_fields = not self.schema.has_columns
        return prepare_input(
            self.spec, self.name, table, originals, lacks_fields=lacks_fields, is_legacy=self.schema.is_legacy
        )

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

    def _read_json(self, request: _ReadRequest) -> pa.Table:
        """Read JSON values using the known schema, and widen the schema first if the records require it."""
        scan = self._json_scan(request.ranges)
        if self.schema.is_inferred:
            native = scan._native.continued()
            if self.schema.wanted_columns is not None and self.schema.fields is not None:
                # Selecting the known columns makes the scan ignore all other fields.
                native = native.select(scan.columns)
            if (batches := request.read_batches(native)) is not None:
                return conformed(pa.Table.from_batches(batches, reading.schema(native)), scan.schema)

            offsets = [(partition, start, end) for partition, (start, end) in request.ranges.items()]
            self.schema.widen(native.within(offsets), partial(self._scan, request.ranges))
            self.schema.init_fields()
        elif request.max_bytes is None:
            return scan.to_pyarrow()
        elif (batches := request.read_batches(scan._native)) is not None:
            return pa.Table.from_batches(batches, reading.schema(scan._native))

        return self._json_scan(request.ranges).to_pyarrow()

    def _json_scan(self, ranges: Ranges) -> Scan:
        return self._scan(ranges, schema=self.schema.fields or pa.schema([]))

    def _read_non_json(self, request: _ReadRequest) -> pa.Table:
        """Read records whose values are in a format other than JSON."""
        try:
            if request.max_bytes is not None:
                scan = self._scan(request.ranges)._native
                if (batches := request.read_batches(scan)) is not None:
                    return table_of(scan, batches)
            return table_of(*reading.whole(self._scan(request.ranges)._native, views=False, progress=False))
        except ValueError as error:
            if not self.schema.has_fields or isinstance(error, errors.KafkaError):
                raise
            return self._read_without_schema(request, error)

    def _read_without_schema(self, request: _ReadRequest, error: ValueError) -> pa.Table:
        """Read records whose scan has failed with `error`, because no sampled value has a registered schema."""
        # If an invalid argument was the cause instead, it raises again here.
        scan = self._scan(request.ranges, value_format="binary")
        if request.max_bytes is not None:
            # Apply the limits, and then sample again, because the sample may have missed the records within them.
            request.read_batches(scan._native)
            return self._read_non_json(_ReadRequest(request.ranges))

        table = scan.to_pyarrow()
        if sum(end - start for start, end in request.ranges.values()) > _SAMPLE_RECORDS:
            return concat([self._read_non_json(_ReadRequest(piece)) for piece in _fully_sampled_pieces(request.ranges)])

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
