"""Reads the inputs of a pipeline by offsets, with the same columns in each step, and keeps its tables."""

from __future__ import annotations

import base64
import math
import warnings
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.compute as pc

from strandline._pipelines.specs import PipelineError, Rows, Table
from strandline._pipelines.windows import ERROR, OFFSET, PARTITION, STAMP, TIME, concat
from strandline.errors import InvalidRecordError

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._pipelines.specs import Spec
    from strandline.scan import Scan

Ranges = dict[int, tuple[int, int]]
# The identity of a table's row.
KEY = "__key"
# Whether its record has no value.
TOMBSTONE = "__tombstone"
# Times beyond the years 1 to 9999 are taken for none.
_FIRST, _LAST = -62_135_596_800_000, 253_402_300_799_999
_PARSED = pa.timestamp("us", "UTC")


def parse_times(texts: Any) -> Any:
    """Parse ISO 8601, or milliseconds. A time without a zone is in UTC, and any other text is null."""

    def attempt(texts: Any) -> Any:
        for zone in ("UTC", None):
            with suppress(pa.ArrowInvalid):
                return texts.cast(pa.timestamp("us", zone)).cast(_PARSED)
            with suppress(pa.ArrowInvalid):
                return pc.floor_temporal(texts.cast(pa.timestamp("ns", zone)), unit="microsecond").cast(_PARSED)
        if len(texts) == 1:
            return pa.nulls(1, _PARSED)
        return pa.concat_arrays([attempt(texts[: len(texts) // 2]), attempt(texts[len(texts) // 2 :])])

    # A column of numbers is text if its sample has a text, or only nulls.
    texts = texts.combine_chunks()
    is_date = pc.match_substring_regex(texts, r"^(19|20)\d{6}$")
    is_number = pc.and_not(pc.match_substring_regex(texts, r"^-?\d{1,15}(\.\d*)?$"), is_date)
    if not pc.any(is_number).as_py():
        return attempt(texts)
    millis = pc.floor(pc.if_else(is_number, texts, None).cast(pa.float64())).cast(pa.int64())
    return pc.coalesce(pc.multiply(millis, 1000).cast(_PARSED), attempt(pc.if_else(is_number, None, texts)))


def with_time(table: pa.Table, column: str, name: str) -> pa.Table:
    """Add the milliseconds of the time column. If that is text, it becomes a timestamp."""
    if column not in table.column_names:
        known = ", ".join(it for it in table.column_names if not it.startswith("__"))
        sentence = f"input {name!r} has no column {column!r} for its time: its columns are {known}"
        raise PipelineError(sentence)
    times = table[column]
    if pa.types.is_string(times.type) or pa.types.is_large_string(times.type):
        times = parse_times(times)
        table = table.set_column(table.column_names.index(column), column, times)
    if pa.types.is_date(times.type):
        times = times.cast(pa.timestamp("ms"))
    if pa.types.is_timestamp(times.type):
        times = pc.floor_temporal(times.cast(pa.timestamp(times.type.unit)), unit="millisecond")
        times = times.cast(pa.timestamp("ms"), safe=False).cast(pa.int64())
    elif not (pa.types.is_integer(times.type) or pa.types.is_floating(times.type) or pa.types.is_null(times.type)):
        sentence = f"column {column!r} of input {name!r} is {times.type}: a time is a timestamp, text or milliseconds"
        raise PipelineError(sentence)
    times = pc.floor(times.cast(pa.float64(), safe=False))
    is_time = pc.and_(pc.greater_equal(times, float(_FIRST)), pc.less_equal(times, float(_LAST)))
    return table.append_column(TIME, pc.if_else(is_time, times, None).cast(pa.int64()))


def by_partition(table: pa.Table) -> Iterator[tuple[int, pa.Table]]:
    """Split the rows of a scan, whose partitions follow one another."""
    first = 0
    for count in pc.value_counts(table[PARTITION]).to_pylist():
        yield count["values"], table.slice(first, count["counts"])
        first += count["counts"]


class Reader:
    """Reads one input."""

    def __init__(self, spec: Spec, name: str, client: Any, saved: dict[str, Any] | None = None) -> None:
        """Create it, with the topic id and the columns that `state()` has returned."""
        self.spec, self.name = spec, name
        self.input: Rows | Table = spec.rows.get(name) or spec.tables[name]
        self.topic = client.topic(self.input.topic)
        self.options = dict(self.input.options)
        self.partitions = self.options.pop("partitions", None)
        self.columns = self.options.pop("columns", None)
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

    def _infer(self) -> None:
        """Fix the fields, by records of the whole topic."""
        if self.fields is None and self._has_fields:
            scan = self.topic.scan(partitions=self.partitions, **self.options)
            self._note_fields(scan, scan.schema)

    def _note_fields(self, scan: Scan, schema: pa.Schema) -> None:
        names = [name for name, content in scan._native.columns if content == "field"]
        if names:
            self.fields = pa.schema([schema.field(name).with_name(name.removeprefix("value.")) for name in names])
            self._empty = None

    def empty(self) -> pa.Table:
        """Return the columns of the input, without rows."""
        if self._empty is None:
            self._infer()
            if self.fields is None and self._has_fields:
                sentence = f"input {self.name!r} has no columns, because no value of {self.input.topic} has a field yet"
                raise PipelineError(f"{sentence}: give the input a schema")
            self._empty = self.read({index: (end, end) for index, (_, end) in self.bounds().items()}).slice(0, 0)
        return self._empty

    def read(self, ranges: Ranges) -> pa.Table:
        """Return the committed rows at these offsets."""
        self._infer()
        is_json = self.options["value"] == "json"
        tombstones = TOMBSTONE if isinstance(self.input, Table) else None
        scan = self._scan(ranges, **self.options, schema=self.fields if is_json else None, tombstones=tombstones)
        for partition, (start, end) in ranges.items():
            if isinstance(self.input, Rows) and start < end and scan.ranges.get(partition) != (start, end):
                raise self.spec.needs_reset(f"offset {start} of {self.input.topic}-{partition} is not in the log")
        if "headers" not in (self.columns or ()):
            scan = scan.select([name for name in scan.columns if name != "headers"])
        try:
            table = scan.to_pyarrow()
        except InvalidRecordError as error:
            policy = "reject" if isinstance(self.input, Rows) else "null"
            advice = f'give input {self.name!r} a schema that fits, or errors="{policy}"'
            sentence = f"pipeline {self.spec.name!r} cannot read a record: {error}; {advice}"
            raise PipelineError(sentence) from error
        if not is_json and self._has_fields:
            table = self._with_known_fields(scan, table)
        return self._prepared(table)

    def _with_known_fields(self, scan: Scan, table: pa.Table) -> pa.Table:
        """Add the columns that other versions of the registry's schema had, and remember new ones."""
        own = [name for name, content in scan._native.columns if content != "field"]
        known = [it.with_name(f"value.{it.name}" if it.name in own else it.name) for it in self.fields or ()]
        table = concat([table.select(own).slice(0, 0), pa.schema(known).empty_table(), table])
        fields = [it.with_name(it.name.removeprefix("value.")) for it in table.schema if it.name not in own]
        if fields and pa.schema(fields) != self.fields:
            self.fields, self._empty = pa.schema(fields), None
        return table

    def _prepared(self, table: pa.Table) -> pa.Table:
        own = {PARTITION: table["partition"], OFFSET: table["offset"], STAMP: table["timestamp"].cast(pa.int64())}
        own[ERROR] = pa.nulls(table.num_rows, pa.string())
        if self.options["errors"] == "column":
            reasons = pc.struct_field(table["error"], "reason").cast(pa.string())
            own[ERROR] = pc.binary_join_element_wise("undecodable", reasons, ": ")
            table = table.drop_columns("error")
        if isinstance(self.input, Table):
            own[TOMBSTONE] = table[TOMBSTONE]
            table, own[KEY] = self._keyed(table.drop_columns(TOMBSTONE), self.input.key, table[TOMBSTONE])
        elif self.spec.window is not None:
            time = (
                self.columns.get(self.input.time, self.input.time)
                if isinstance(self.columns, dict)
                else self.input.time
            )
            if time == "timestamp" and "value.timestamp" in table.column_names:
                sentence = f"the time of input {self.name!r} is the timestamp of each record, not its field timestamp"
                warnings.warn(f'{sentence}: time="value.timestamp" takes the field', stacklevel=1)
            has_no_fields = self._has_fields and self.fields is None and time not in table.column_names
            timed = table.append_column(time, pa.nulls(table.num_rows)) if has_no_fields else table
            table = with_time(timed, time, self.name)
            own[TIME] = table[TIME]
            table = table.drop_columns([TIME, time] if has_no_fields else TIME)
        if self.columns is not None:
            renamed = self.columns if isinstance(self.columns, dict) else {name: name for name in self.columns}
            table = table.select(list(renamed.values())).rename_columns(list(renamed))
        for name, column in own.items():
            table = table.append_column(name, column)
        return table

    def _keyed(self, table: pa.Table, column: str, is_deleted: Any) -> tuple[pa.Table, Any]:
        """Return the rows of a table with its key column, and the identity of each. A missing key is the record's."""
        keys = table["key"]
        is_bytes = pa.types.is_large_binary(keys.type) or pa.types.is_binary(keys.type)
        identity = keys.cast(pa.large_binary()) if is_bytes else _as_bytes(keys)
        has_column = column in table.column_names
        if has_column:
            identity = pc.coalesce(identity, _as_bytes(table[column])) if identity.null_count else identity
            is_lacking = pc.and_(table[column].is_null(), pc.and_(keys.is_valid(), pc.invert(is_deleted)))
            if not pc.any(is_lacking).as_py():
                return table, identity
            keys = pc.if_else(is_lacking, keys, None)
        advice = f'give input {self.name!r} a key_format such as "int64"'
        try:
            values = keys.cast(pa.large_string()) if is_bytes else keys
        except pa.ArrowInvalid:
            values = None
        if values is None or (is_bytes and pc.any(pc.starts_with(values, "\0")).as_py()):
            sentence = f"the keys of topic {self.input.topic} are no text, and its values lack {column!r}: {advice}"
            raise PipelineError(sentence)
        if not has_column:
            return table.append_column(column, values), identity
        try:
            values = pc.coalesce(table[column], values.cast(table[column].type))
        except (pa.ArrowInvalid, pa.ArrowNotImplementedError) as error:
            sentence = f"a value of topic {self.input.topic} lacks {column!r}, and its key is no {table[column].type}"
            raise PipelineError(f"{sentence}: {advice}") from error
        return table.set_column(table.column_names.index(column), column, values), identity


def _as_bytes(values: Any) -> Any:
    if pa.types.is_nested(values.type):
        return pa.array([None if it is None else repr(it).encode() for it in values.to_pylist()], pa.large_binary())
    is_bytes = pa.types.is_large_binary(values.type) or pa.types.is_binary(values.type)
    return (values if is_bytes else values.cast(pa.large_string())).cast(pa.large_binary())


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
