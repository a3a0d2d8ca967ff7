"""The sources of a view's inputs, which select records and decode them into rows."""

from __future__ import annotations

from abc import ABC, abstractmethod
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import pyarrow as pa

from strandline._base.arrow import empty_table
from strandline._input.batch import position_columns, with_positions
from strandline._input.job_input import has_non_null
from strandline._jobs.origins import topic_id
from strandline._jobs.topic_configs import warn_of_skipped_check
from strandline._schemas import plain
from strandline._sql import query_columns
from strandline.errors import OffsetOutOfRangeError, TopicAuthorizationFailedError
from strandline.scan import Scan, _formats as formats, _latest as latest, _reading as reading

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

    from strandline._sql.job_tables import Found
    from strandline._sql.syntax import TableReferences
    from strandline._strandline import NativeScan, Topic


class Outgrown(Exception):
    """A record does not match the columns or formats that were inferred from earlier records."""


class StartedRecords(NamedTuple):
    """The records at or after an input's start."""

    records: NativeScan
    # The start in milliseconds, if it is a time.
    since_ms: int | None


class _FirstOffsets(NamedTuple):
    topic_id: str
    by_partition: dict[int, int]


class Source(ABC):
    """The source of an input's records."""

    def __init__(self, topic: Topic, *, is_keyed: bool) -> None:
        """Create a source. A keyed input keeps the last record for each key, and any other input keeps all records."""
        self.topic = topic
        self.is_keyed = is_keyed
        # The partitions to read; `None` means all.
        self.partitions: list[int] | None = None
        # Whether no record has a value yet, in which case the columns are unknown.
        self.lacks_values = False
        # Whether a keyed input skips records without a key, instead of raising.
        self.skips_keyless = True
        # Whether an earlier release started the view, which then keeps its column names and leaves dates as text.
        self.is_legacy = False
        self._has_warned_of_configs = False

    @abstractmethod
    def log(self) -> NativeScan:
        """Return a scan of the currently committed records."""

    def since_start(self, log: NativeScan) -> StartedRecords:
        """Return the records at or after the input's start."""
        return StartedRecords(log, None)

    def missing_records(self, log: NativeScan) -> str | None:
        """Describe the records after the input's start that retention has deleted, if there are any."""
        return None

    def snapshot(self, records: NativeScan) -> NativeScan:
        """Return the records that a keyed input must read to find its current rows."""
        return records

    def order_by(self) -> str:
        """Return the ORDER BY terms that `sql` applies to this input, if any."""
        return ""

    @abstractmethod
    def choose_columns(self, records: NativeScan, wanted: Collection[str] | None) -> None:
        """Choose the columns and types for these records. `wanted` holds lowercase names, or `None` for all."""

    @abstractmethod
    def widen(self, records: NativeScan) -> None:
        """Widen the column types to fit every value in these records."""

    @abstractmethod
    def empty(self) -> pa.Table:
        """Return the chosen columns, without rows."""

    @abstractmethod
    def rows(self, records: NativeScan) -> Iterator[pa.RecordBatch]:
        """Yield a row for each record. Raises `Outgrown`."""

    def select_list(self) -> str:
        """Return the SQL select list that casts the chosen columns to their types."""
        return "*"

    def is_compacted(self) -> bool:
        """Return whether the topic is known to be compacted."""
        try:
            return "compact" in (self.topic.configs()["cleanup.policy"].value or "")
        except TopicAuthorizationFailedError:
            if not self._has_warned_of_configs:
                self._has_warned_of_configs = True
                warn_of_skipped_check(self.topic.name, "whether compaction removes records from a view's input")
            return False


class TopicSource(Source):
    """A topic input, with the same columns as in `sql`."""

    def __init__(
        self,
        topic: Topic,
        start: Any,
        options: dict[str, Any],
        referenced: Collection[str],
        references: TableReferences,
        *,
        is_keyed: bool,
    ) -> None:
        """Create a source with the query's `ReadOptions`. `referenced` are the query's column names."""
        super().__init__(topic, is_keyed=is_keyed)
        self._start = None if is_keyed else start
        self._referenced_columns = referenced
        self._references = references
        self._options = plain.resolve_options({"key_format": "auto", "value_format": "auto", **options})
        self.skips_keyless = latest.tolerates_errors(self._options)
        self.partitions = self._options.pop("partitions", None)

        # The topic ID and offsets of a start that is not a time. It is resolved once, because "latest" would keep
        # moving.
        self._first_offsets: _FirstOffsets | None = None
        # The log start offsets that `missing_records` has last accepted.
        self._accepted_starts: dict[int, int] = {}
        self.shape: NativeScan
        # Whether the types come from the values, rather than from a schema.
        self.is_inferred = False
        # "key" or "value" if that part has only been null so far, so that "auto" could not detect its format.
        self._all_null_parts: list[str] = []

    def log(self) -> NativeScan:
        """Return a scan of the currently committed records."""
        return self.topic._job_scan(partitions=self.partitions, columns=["offset"])._native

    def since_start(self, log: NativeScan) -> StartedRecords:
        """Return the records at or after the input's start. A duration is relative to the time of this call."""
        if self._start is None:
            return StartedRecords(log, None)
        if self._first_offsets is None:
            scan = self.topic._job_scan(self._start, partitions=self.partitions, columns=["offset"])
            if (since := scan._native.state()["times"][0]) is not None:
                return StartedRecords(log.since(since), since)
            self._first_offsets = _FirstOffsets(topic_id(scan), _range_starts(scan))
        return StartedRecords(_from_offsets(log, self._first_offsets), None)

    def missing_records(self, log: NativeScan) -> str | None:
        """Describe the records after the input's start that retention has deleted, if there are any."""
        starts = _range_starts(Scan(log))
        if starts == self._accepted_starts:
            return None

        if expired := latest.expired_starts(self.topic, log):
            since = self.since_start(log).since_ms
            problem = self._missing_offsets(log, expired) if since is None else self._missing_times(since)
            if problem is not None:
                return problem
        self._accepted_starts = starts
        return None

    def _missing_offsets(self, log: NativeScan, expired: dict[int, int]) -> str | None:
        first_offsets = self._first_offsets
        is_same_topic = first_offsets is not None and first_offsets.topic_id == topic_id(Scan(log))
        wanted_starts = first_offsets.by_partition if first_offsets is not None and is_same_topic else {}
        for partition, log_start in expired.items():
            if log_start > wanted_starts.get(partition, 0):
                return f"the records of {self.topic.name}-{partition} before offset {log_start}"
        return None

    def _missing_times(self, since: int) -> str | None:
        try:
            self.topic.scan(partitions=self.partitions, columns=["offset"], strict=True).since(since)
        except OffsetOutOfRangeError:
            return f"records of topic {self.topic.name} that may be newer than its start"
        return None

    def _all_columns(self, records: NativeScan) -> NativeScan:
        scan = partial(latest.shaped, self.topic, records)
        options = {"parse_dates": not self.is_legacy, **self._options}
        detected = scan(**options)

        tolerates_errors = options.get("errors", "raise") != "raise"
        if tolerates_errors and options["value_format"] == "auto" and detected.value_format in ("text", "binary"):
            # One malformed value makes "auto" give up on fields, and a view has no argument for its input format.
            value_format = formats.of_fields(scan, reads_all=True)
            if value_format is not None:
                return scan(**options | {"value_format": value_format})._native
        return detected._native

    def choose_columns(self, records: NativeScan, wanted: Collection[str] | None) -> None:
        """Choose the formats and the columns as `sql` does."""
        scan = self._spelled(query_columns.with_headers(self._all_columns(records), self._referenced_columns))
        self.shape = reading.for_names(scan, wanted)
        query_columns.reject_other_case(self.shape, self._referenced_columns)
        self.is_inferred = scan.is_inferred

        key_format, value_format = scan.formats
        has_key = any(content == "key" for _, content in self.shape.columns)
        # Format detection also yields "binary" for a part that has only been null, so note those parts.
        binary_parts = []
        if has_key and key_format == "binary":
            binary_parts.append("key")
        if value_format == "binary":
            binary_parts.append("value")
        self._all_null_parts = [part for part in binary_parts if not has_non_null(self.topic, records, part)]
        self.lacks_values = "value" in self._all_null_parts

    def _spelled(self, scan: NativeScan) -> NativeScan:
        record_first = query_columns.record_first_names(self._references) if self.is_legacy else []
        return query_columns.spelled(scan, self._references, record_first)

    def widen(self, records: NativeScan) -> None:
        """Widen the column types to fit every value in these records."""
        if self.shape.is_inferred:
            self.shape = self._spelled(self.shape.over(records, []).widened())
            query_columns.reject_other_case(self.shape, self._referenced_columns)

    def empty(self) -> pa.Table:
        """Return the chosen columns, without rows."""
        schema = reading.schema(self._with_positions(self.shape))
        batch = pa.record_batch([pa.nulls(0, field.type) for field in schema], schema=schema)
        return pa.Table.from_batches([self._with_internal_names(batch)])

    def _with_positions(self, records: NativeScan) -> NativeScan:
        return self.shape.over(records, []) if self.is_keyed else with_positions(self.shape, records)

    def _with_internal_names(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """Copy any selected position columns to their internal names, unless the input is keyed."""
        for name, cells in () if self.is_keyed else position_columns(self.shape, batch).items():
            batch = batch.append_column(name, cells)
        return batch

    def rows(self, records: NativeScan) -> Iterator[pa.RecordBatch]:
        """Yield a row for each record, adding `PARTITION`, `OFFSET` and `TIMESTAMP` unless the input is keyed."""
        if any(has_non_null(self.topic, records, part) for part in self._all_null_parts):
            raise Outgrown

        reader = self._with_positions(records).batches(views=False, whole=True)
        for batch in reader:
            yield self._with_internal_names(pa.record_batch(batch))
        if reader.outgrown:
            raise Outgrown


class ScanSource(TopicSource):
    """An input defined by a scan, which supplies the topic, columns and start. The scan's end is ignored."""

    def __init__(
        self, topic: Topic, scan: Scan, headers: Collection[str], references: TableReferences, parse_dates: Any
    ) -> None:
        """Create a source from a scan and these header columns. It is keyed if the scan comes from `Topic.latest`."""
        state = scan._native.state()
        has_all_partitions = len(scan._ranges) == len(topic.scan(columns=["offset"])._ranges)
        options: dict[str, Any] = {} if has_all_partitions else {"partitions": list(scan._ranges)}
        if parse_dates is False:
            options["parse_dates"] = False
        super().__init__(topic, None, options, headers, references, is_keyed=state["selection"] is not None)

        self._scan = scan
        self._since: int | None = state["times"][0]
        self._first_offsets: _FirstOffsets = _FirstOffsets(state["topic_id"], _range_starts(scan))

    def since_start(self, log: NativeScan) -> StartedRecords:
        """Return the records at or after the scan's start."""
        if self._since is not None:
            return StartedRecords(log.since(self._since), self._since)
        if self.is_keyed:
            return StartedRecords(log, None)
        return StartedRecords(_from_offsets(log, self._first_offsets), None)

    def _all_columns(self, records: NativeScan) -> NativeScan:
        scan = self._scan._native.over(records, [])
        return scan.parsing_dates() if self._options.get("parse_dates", not self.is_legacy) else scan


def _range_starts(scan: Scan) -> dict[int, int]:
    return {partition: first for partition, (first, _) in scan._ranges.items()}


def _from_offsets(log: NativeScan, first_offsets: _FirstOffsets) -> NativeScan:
    """Return the records at or after these offsets. A recreated topic or a new partition is read from its start."""
    if topic_id(Scan(log)) != first_offsets.topic_id:
        return log
    starts = first_offsets.by_partition
    return log.within([(partition, starts.get(partition, 0), end) for partition, _, end in log.ranges])


class JobSource(Source):
    """A table maintained by another job: a view or a captured table."""

    def __init__(self, topic: Topic, found: Found) -> None:
        """Create a source for the table as of the job's last checkpoint."""
        super().__init__(topic, is_keyed=True)
        # Replaced at each new checkpoint, together with the job's other tables.
        self.found = found
        self._table = found.table
        self._columns: list[str] = []

    def log(self) -> NativeScan:
        """Return the records up to the offsets in the job's checkpoint."""
        return self.found.records

    def snapshot(self, records: NativeScan) -> NativeScan:
        """Return the records starting at the oldest live row."""
        return self.found.live_records

    def order_by(self) -> str:
        """Return the order of the upstream view."""
        return self._table.order_by()

    @property
    def has_other_columns(self) -> bool:
        """Whether the table's columns or order have changed since `choose_columns` was last called."""
        table = self.found.table
        known = self._table
        return (table.schema, table.sql_types, table.order) != (known.schema, known.sql_types, known.order)

    def choose_columns(self, records: NativeScan, wanted: Collection[str] | None) -> None:
        """Choose from the columns in the job's checkpoint."""
        self._table = self.found.table
        self._columns = self._table.columns_for_query(wanted)

    def widen(self, records: NativeScan) -> None:
        """Do nothing, because the job has declared the types."""

    def empty(self) -> pa.Table:
        """Return the chosen columns, without rows."""
        return empty_table(self._table.schema).select(self._columns)

    def rows(self, records: NativeScan) -> Iterator[pa.RecordBatch]:
        """Yield a row for each record."""
        yield from self.found.table.rows(self.topic, records, self._columns)

    def select_list(self) -> str:
        """Return the SQL select list that casts the chosen columns to their types."""
        return self._table.select_list(self._columns)
