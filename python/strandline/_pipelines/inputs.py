"""Reads the inputs of a pipeline by offsets, with the same columns in each step, and keeps its tables."""

from __future__ import annotations

import base64
import logging
import math
import re
import time
from functools import partial
from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.compute as pc

from strandline._pipelines.columns import KEY, TOMBSTONE, shaped
from strandline._pipelines.specs import OF_RECORDS, PipelineError, Rows, Table
from strandline._pipelines.windows import ERROR, OFFSET, PARTITION, STAMP, concat
from strandline.errors import InvalidRecordError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from strandline._pipelines.specs import Spec
    from strandline.scan import Scan

LOG = logging.getLogger("strandline")
Ranges = dict[int, tuple[int, int]]
# How often JSON is sampled for fields that have no column, in seconds.
_SAMPLE_INTERVAL = 10.0
# So many records are all in the sample from which a scan infers its columns.
_SAMPLE = 500
# What a scan raises if the values in its sample are all undecodable.
_NO_COLUMNS = re.compile(r"no record is a JSON object|no value of topic \S+ has a schema")


def by_partition(table: pa.Table) -> Iterator[tuple[int, pa.Table]]:
    """Split the rows of a scan, whose partitions follow one another."""
    first = 0
    for count in pc.value_counts(table[PARTITION]).to_pylist():
        yield count["values"], table.slice(first, count["counts"])
        first += count["counts"]


def _samples(ranges: Ranges) -> Iterator[Ranges]:
    """Cut offsets into parts of which a scan's sample has each record."""
    for partition, (start, end) in ranges.items():
        yield from ({partition: (first, min(end, first + _SAMPLE))} for first in range(start, end, _SAMPLE))


def _paths(fields: Iterable[pa.Field], prefix: str = "") -> Iterator[str]:
    """Yield the names of fields, and of those within them."""
    for field in fields:
        yield prefix + field.name
        kind = field.type
        while pa.types.is_list(kind) or pa.types.is_large_list(kind):
            kind = kind.value_type
        if pa.types.is_struct(kind):
            yield from _paths(kind, f"{prefix}{field.name}.")


def _fields_of(scan: Scan) -> pa.Schema | None:
    """Return the fields of the values that a scan has inferred, if there are any."""
    schema = scan.schema
    state = scan._native.state()
    if not (columns := [(name, index) for name, index in state["columns"] if isinstance(index, int)]):
        return None
    # A column's name does not show whether the scan has added its prefix `value.`.
    names = pa.ipc.read_schema(pa.py_buffer(state["json"])).names
    return pa.schema([schema.field(name).with_name(names[index]) for name, index in columns])


class Reader:
    """Reads one input."""

    def __init__(self, spec: Spec, name: str, client: Any, saved: dict[str, Any] | None = None) -> None:
        """Create it, with the topic id and the columns that `state()` has returned."""
        self.spec, self.name, self.client = spec, name, client
        self.input: Rows | Table = spec.rows.get(name) or spec.tables[name]
        self.topic = client.topic(self.input.topic)
        self.options = dict(self.input.options)
        self.partitions = self.options.pop("partitions", None)
        self.wants_headers = "headers" in (self.options.pop("columns", None) or {}).values()
        # A table is read from its beginning at each start, so its topic may be another one.
        saved = (
            saved if saved and saved["topic"] == self.input.topic and saved["value"] == self.options["value"] else {}
        )
        self.topic_id: str | None = saved.get("id") if name in spec.rows else None
        self.fields: pa.Schema | None = None
        if (given := self.options.pop("schema", None)) is not None:
            self.fields = pa.schema(given)
        elif saved.get("fields"):
            self.fields = pa.ipc.read_schema(pa.py_buffer(base64.b64decode(saved["fields"])))
        self._has_fields = self.options["value"] in ("json", "schema", "debezium")
        self._empty: pa.Table | None = None
        is_inferred = self.options["value"] == "json" and given is None and not self.input.options.get("columns")
        self._next_sample = 0.0 if is_inferred else math.inf
        self._left_out: set[str] = set()

    def state(self) -> dict[str, Any]:
        """Return what stays the same after a restart."""
        fields = self.fields and base64.b64encode(self.fields.serialize()).decode()
        return {
            "topic": self.input.topic,
            "id": self.topic_id,
            "value": self.options["value"],
            "fields": fields or None,
        }

    def bounds(self, start: Any = "earliest", end: Any = "latest", isolation: str = "read_committed") -> Ranges:
        """Return the offsets between two positions, by partition."""
        scan = self.topic.scan(start, end, partitions=self.partitions, columns=["offset"], isolation=isolation)
        return self._checked(scan).ranges

    def _checked(self, scan: Scan) -> Scan:
        topic_id = scan._native.state()["topic_id"]
        if self.topic_id not in (None, topic_id):
            problem = f"topic {self.input.topic} was deleted and created again"
            if isinstance(self.input, Table):
                raise PipelineError(f"pipeline {self.spec.name!r} has stopped, because {problem}: start it again")
            raise self.spec.needs_reset(problem)
        self.topic_id = topic_id
        return scan

    def _scan(self, ranges: Ranges, **options: Any) -> Scan:
        start, end = ({partition: offsets[side] for partition, offsets in ranges.items()} for side in (0, 1))
        return self._checked(self.topic.scan(start, end, partitions=sorted(ranges), **options))

    def _infer(self, ranges: Ranges) -> None:
        """Fix the fields, by a sample of the whole topic, or else by the first of these records that have some."""
        if self.fields is not None or not self._has_fields:
            return
        self._note_fields(partial(self.topic.scan, partitions=self.partitions))
        for part in _samples(ranges) if self.options["value"] == "json" else ():
            if self.fields is None:
                self._note_fields(partial(self._scan, part))

    def _note_fields(self, scan_with: Callable[..., Scan]) -> None:
        try:
            scan = scan_with(**self.options)
        except ValueError as error:
            # Reading those records applies `errors=` to them.
            if _NO_COLUMNS.search(str(error)):
                return
            raise
        if (fields := _fields_of(scan)) is not None:
            self.fields, self._empty = fields, None

    def _warn_of_new_fields(self, ranges: Ranges) -> None:
        """Log the fields in a sample of these records that the inferred columns leave out, each once."""
        if self.fields is None or time.monotonic() < self._next_sample or all(a >= b for a, b in ranges.values()):
            return
        self._next_sample = time.monotonic() + _SAMPLE_INTERVAL
        try:
            found = _fields_of(self._scan(ranges, value="json", errors="null"))
        except ValueError as error:
            if _NO_COLUMNS.search(str(error)):
                return
            raise
        if new := sorted({*_paths(found or ())} - {*_paths(self.fields)} - self._left_out):
            self._left_out.update(new)
            LOG.warning(
                "pipeline %r leaves out the fields %s of %s, because its columns were inferred from earlier records: "
                "give the input a schema",
                *(self.spec.name, ", ".join(new[:10]), self.input.topic),
            )
        # Objects that are used as maps have new names without end.
        if len(self._left_out) > 100:
            self._next_sample = math.inf

    def empty(self) -> pa.Table:
        """Return the columns of the input, without rows."""
        if self._empty is None:
            self._infer({})
            if self.fields is None and self._has_fields:
                sentence = f"input {self.name!r} has no columns, because no value of {self.input.topic} has a field yet"
                raise PipelineError(f"{sentence}: give the input a schema")
            self._empty = self.read({index: (end, end) for index, (_, end) in self.bounds().items()}).slice(0, 0)
        return self._empty

    def read(self, ranges: Ranges) -> pa.Table:
        """Return the committed rows at these offsets."""
        self._infer(ranges)
        is_json = self.options["value"] == "json"
        table = self._records(ranges)
        self._warn_of_new_fields(ranges)
        own = {PARTITION: table["partition"], OFFSET: table["offset"], STAMP: table["timestamp"].cast(pa.int64())}
        own[ERROR] = pa.nulls(table.num_rows, pa.string())
        if self.options["errors"] == "column":
            reasons = pc.struct_field(table["error"], "reason").cast(pa.string())
            own[ERROR] = pc.binary_join_element_wise("undecodable", reasons, ": ")
            table = self._without_errors(table.drop_columns("error"))
        if not is_json and self._has_fields:
            table = self._with_known_fields(table)
        if isinstance(self.input, Table):
            own[KEY] = table["key"]
        for name, column in own.items():
            table = table.append_column(name, column)
        return shaped(self.spec, self.name, table, lacks_fields=self._has_fields and self.fields is None)

    def _records(self, ranges: Ranges) -> pa.Table:
        """Return the table of a scan of these offsets."""
        schema = (self.fields or pa.schema([])) if self.options["value"] == "json" else None
        try:
            return self._table(ranges, schema=schema)
        except InvalidRecordError as error:
            raise self._unreadable(error) from error
        except ValueError as error:
            if not _NO_COLUMNS.search(str(error)):
                raise
            if sum(end - start for start, end in ranges.values()) > _SAMPLE:
                return concat([self._records(part) for part in _samples(ranges)])
            table = self._table(ranges, value="binary")
            is_junk, table = table["value"].is_valid(), table.drop_columns("value")
            if self.options["errors"] == "raise" and pc.any(is_junk).as_py():
                raise self._unreadable(error) from error
            if self.options["errors"] != "column":
                return table
            found = pa.scalar({"column": "value", "bytes": b"", "reason": str(error)}).cast(table["error"].type)
            return table.drop_columns("error").append_column("error", pc.if_else(is_junk, found, table["error"]))

    def _table(self, ranges: Ranges, **options: Any) -> pa.Table:
        tombstones = TOMBSTONE if isinstance(self.input, Table) else None
        scan = self._scan(ranges, **self.options | options, tombstones=tombstones)
        for partition, (start, end) in ranges.items():
            if isinstance(self.input, Rows) and start < end and scan.ranges.get(partition) != (start, end):
                raise self.spec.needs_reset(f"offset {start} of {self.input.topic}-{partition} is not in the log")
        return scan.select([it for it in scan.columns if it != "headers" or self.wants_headers]).to_pyarrow()

    def _unreadable(self, error: Exception) -> PipelineError:
        policy = "reject" if isinstance(self.input, Rows) else "null"
        advice = f'give input {self.name!r} a schema that fits, or errors="{policy}"'
        return PipelineError(f"pipeline {self.spec.name!r} cannot read a record: {error}; {advice}")

    def _without_errors(self, table: pa.Table) -> pa.Table:
        """Name the fields as a scan without the column `error` does."""
        if self.options["value"] != "json":
            return table.rename_columns(["error" if it == "value.error" else it for it in table.column_names])
        names = iter(column_names(self.fields.names if self.fields else []))
        return table.rename_columns([it if it in OF_RECORDS else next(names) for it in table.column_names])

    def _with_known_fields(self, table: pa.Table) -> pa.Table:
        """Add the columns that other versions of the registry's schema had, and remember new ones."""
        own = [name for name in table.column_names if name in (*OF_RECORDS, TOMBSTONE)]
        table = concat([table.select(own).slice(0, 0), self.field_columns().empty_table(), table])
        unprefixed = {f"value.{name}": name for name in OF_RECORDS}
        fields = [it.with_name(unprefixed.get(it.name, it.name)) for it in table.schema if it.name not in own]
        if fields and pa.schema(fields) != self.fields:
            self.fields, self._empty = pa.schema(fields), None
        return table

    def field_columns(self) -> pa.Schema:
        """Return the known fields with the names of their columns."""
        fields = list(self.fields or ())
        return pa.schema(map(pa.Field.with_name, fields, column_names([it.name for it in fields])))


def column_names(fields: list[str]) -> list[str]:
    """Return the names that a scan gives to the columns of these fields."""
    taken = dict.fromkeys(OF_RECORDS)
    for name in fields:
        column = name
        while column in taken:
            column = f"value.{column}"
        taken[column] = None
    return list(taken)[len(OF_RECORDS) :]


def last_of_each_key(rows: pa.Table, keys: Any) -> pa.Table:
    """Return the last row of each key that is not null, in their order."""
    numbered = pa.table({"key": keys, "row": pa.arange(0, rows.num_rows)}).drop_null()
    return rows.take(numbered.group_by("key", use_threads=False).aggregate([("row", "max")])["row_max"].sort())


class KeptTable:
    """The last row of each key of a topic. If a key is in several partitions, the newest timestamp decides.

    It changes only by reading the topic, also if that is the pipeline's own output. So it equals the table that a
    restart loads.
    """

    def __init__(self, reader: Reader) -> None:
        """Create it without rows."""
        self.reader = reader
        self.next: dict[int, int] = {}
        # The last record of each key in each partition, also if it is a tombstone.
        self._records: pa.Table | None = None
        self._has_moved_keys = False
        self._rows: pa.Table | None = None

    def read(self, ends: Ranges) -> None:
        """Read up to the ends of these offsets."""
        while unread := {
            partition: (start, min(end, start + self.reader.spec.batch_rows * 4))
            for partition, (first, end) in ends.items()
            if (start := max(first, self.next.get(partition, 0))) < end
        }:
            for partition, rows in by_partition(self.reader.read(unread)):
                self._apply(partition, rows.filter(rows[ERROR].is_null()))
            self.next.update({partition: end for partition, (_, end) in unread.items()})

    def update(self, ends: Ranges) -> pa.Table:
        """Read up to the ends of these offsets, and return the table."""
        self.read(ends)
        if self._rows is None and (rows := self._records) is not None:
            if self._has_moved_keys:
                rows = rows.sort_by([(STAMP, "ascending"), (PARTITION, "ascending")])
                rows = last_of_each_key(rows, rows[KEY])
            self._rows = rows.filter(pc.invert(rows[TOMBSTONE])) if pc.any(rows[TOMBSTONE]).as_py() else rows
        return self.reader.empty() if self._rows is None else self._rows

    def _apply(self, partition: int, rows: pa.Table) -> None:
        parts = [last_of_each_key(rows, rows[KEY])]
        if (known := self._records) is not None:
            has_key = pc.is_in(known[KEY], parts[0][KEY])
            is_replaced = pc.and_(has_key, pc.equal(known[PARTITION], partition))
            self._has_moved_keys |= bool(pc.any(pc.xor(has_key, is_replaced)).as_py())
            parts.insert(0, known.filter(pc.invert(is_replaced)))
        self._records, self._rows = concat(parts), None
        if self._records[KEY].num_chunks > 8 + math.isqrt(self._records.num_rows) // 16:
            self._records = self._records.combine_chunks()
