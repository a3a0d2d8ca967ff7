"""A Spark 4 Python data source for topics, supporting `read` and `readStream`.

Spark pickles these objects and calls them in several processes, so they store options instead of connections. Stream
offsets are saved in Spark's checkpoint as JSON: `{"topic_id": ID, "0": OFFSET, ...}`.
"""

from __future__ import annotations

import functools
import json
import re
from typing import TYPE_CHECKING, Any

import pyarrow as pa
from pyspark.sql.datasource import DataSource, DataSourceReader, DataSourceStreamReader, InputPartition
from pyspark.sql.pandas.types import from_arrow_schema, to_arrow_schema

import strandline as sl
from strandline.scan import _reading as reading
from strandline.scan._ends import UncheckedEnds
from strandline.scan._formats import RECORD_FIRST_COLUMNS

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator, Mapping

_SCAN_OPTIONS = ("key_format", "value_format", "errors", "isolation_level")
_OPTIONS = ("bootstrap_servers", "config", "schema_registry", "topic", "start", "end", "splits", *_SCAN_OPTIONS)
_METADATA_COLUMNS = ("partition", "offset", "timestamp", "key", "headers")


@functools.cache
def _client(servers: str | None, config: str | None, registry: str | None) -> sl.Client:
    return sl.connect(servers, config=config, schema_registry=registry)


class _Request:
    """The validated options of a Spark read."""

    def __init__(self, options: Mapping[str, str]) -> None:
        """Normalize Spark's options and their aliases, and reject unknown or unsafe ones."""
        self.options = {name.lower().replace(".", "_").removeprefix("kafka_"): value for name, value in options.items()}
        for alias in {"subscribe", "path"} & self.options.keys():
            self.options["topic"] = self.options.pop(alias)

        if unknown := [name for name in self.options if name not in _OPTIONS]:
            raise ValueError(
                f"unknown option {unknown[0]}: expected one of {', '.join(_OPTIONS)}. Spark shows options in plans "
                "and logs, so put client settings in a properties file and pass its path as the config option"
            )
        if re.search(r"://[^/]*@", self.options.get("schema_registry", "")):
            raise ValueError(
                "schema_registry contains a password, which Spark would expose: move it to the file named by the "
                "config option"
            )
        if "topic" not in self.options:
            raise ValueError('no topic specified: use .option("topic", NAME) or .load(NAME)')

    @property
    def topic(self) -> sl.Topic:
        client = _client(*map(self.options.get, ("bootstrap_servers", "config", "schema_registry")))
        return client.topic(self.options["topic"])

    def position(self, name: str, default: str) -> Any:
        """Return the `start` or `end` option as a position. Offsets are parsed as JSON."""
        text = self.options.get(name, default)
        return json.loads(text) if text.isdigit() or text.startswith(("{", "[")) else text

    def scan(self, start: Any, end: Any, schema: pa.Schema | None = None, **more: Any) -> sl.Scan:
        """Return a scan. If Spark's `schema` is given, it is used for JSON values instead of inferring one again."""
        options: dict[str, Any] = {name: self.options[name] for name in _SCAN_OPTIONS if name in self.options}

        if schema is not None and options.get("value_format") == "json":
            metadata_columns = (*_METADATA_COLUMNS, "error") if options.get("errors") == "column" else _METADATA_COLUMNS
            fields = [
                field.with_name(_field_name(field.name, metadata_columns))
                for field in schema
                if field.name not in metadata_columns
            ]
            options["schema"] = pa.schema(fields)
        # A stream's micro-batch may lack a declared field, which must not count as a misspelling.
        create_scan = self.topic._job_scan if more.get("strict") else self.topic.scan
        return create_scan(start, end, columns=RECORD_FIRST_COLUMNS, **options, **more)

    def partitions(self, scan: sl.Scan) -> list[Any]:
        count = int(self.options["splits"]) if "splits" in self.options else None
        return [InputPartition(part) for part in scan._parts(count)]


def _field_name(column: str, metadata_columns: tuple[str, ...]) -> str:
    """Return a column's value field name, removing the `value.` prefix that avoids a clash with a metadata column."""
    short = column.removeprefix("value.")
    return short if short in metadata_columns else column


def _partition_offsets(checkpoint: dict[str, Any]) -> dict[int, int]:
    return {int(key): offset for key, offset in checkpoint.items() if key != "topic_id"}


def _paths(fields: Iterable[pa.Field], prefix: str = "") -> Iterator[str]:
    """Yield the path of each field, including those in structs, lists and maps."""
    for field in fields:
        path = prefix + field.name
        yield path

        data_type = field.type
        while data_type.num_fields and not pa.types.is_struct(data_type):
            data_type = data_type.item_type if pa.types.is_map(data_type) else data_type.value_type
        if data_type.num_fields:
            yield from _paths(data_type, f"{path}.")


class _Reader:
    def __init__(self, request: _Request, schema: Any, *, is_inferred: bool) -> None:
        self.request = request
        self.schema = to_arrow_schema(schema, timezone="UTC")
        self.is_inferred = is_inferred

    def _batches(self, part: sl.Scan) -> Iterator[pa.RecordBatch]:
        """Yield a split's batches. Unless the user chose the schema, raise at a field that it lacks."""
        if self.is_inferred:
            self._reject_fields(part, set(_paths(part.schema)).difference(_paths(self.schema)))
        if not self.is_inferred or self.request.options.get("value_format") != "json":
            yield from part.to_batches()
            return

        # This scan declares Spark's schema, so it has no column for a new field.
        reader = part._native.continued().batches(views=False)
        reader.keep_quiet()
        for batch in reader:
            self._reject_fields(part, reader.left_out)
            yield pa.record_batch(batch)

    def _reject_fields(self, part: sl.Scan, new_fields: Collection[str]) -> None:
        if new_fields:
            raise ValueError(
                f"records in {part.topic} contain fields that appeared after Spark inferred its schema "
                f"({', '.join(sorted(new_fields)[:10])}): call load() again to include them, or choose the fields "
                "with .schema(...)"
            )

    def read(self, partition: Any) -> Iterator[pa.RecordBatch]:
        """Yield a split's rows, cast to Spark's schema. Columns that the split does not have are filled with nulls."""
        for batch in self._batches(partition.value):
            known = set(batch.schema.names)
            columns = [
                batch[field.name].cast(field.type) if field.name in known else pa.nulls(batch.num_rows, field.type)
                for field in self.schema
            ]
            yield pa.RecordBatch.from_arrays(columns, schema=self.schema)


class _BatchReader(_Reader, DataSourceReader):  # type: ignore[misc]
    def partitions(self) -> list[Any]:
        start = self.request.position("start", "earliest")
        end = self.request.position("end", "latest")
        return self.request.partitions(self.request.scan(start, end, self.schema))


class _StreamReader(_Reader, DataSourceStreamReader):  # type: ignore[misc]
    def _offsets(self, position: Any) -> dict[str, Any]:
        isolation: Any = self.request.options.get("isolation_level", "read_committed")
        scan = self.request.topic.scan(position, columns=["offset"], isolation_level=isolation)
        offsets = {str(partition): start for partition, (start, _) in scan._ranges.items()}
        return {"topic_id": scan._native.state()["topic_id"], **offsets}

    def initialOffset(self) -> dict[str, Any]:  # noqa: N802
        return self._offsets(self.request.position("start", "latest"))

    def latestOffset(self) -> dict[str, Any]:  # noqa: N802
        return self._offsets("latest")

    def partitions(self, start: dict[str, Any], end: dict[str, Any]) -> list[Any]:
        first = _partition_offsets(start)
        last = _partition_offsets(end)
        scan = self.request.scan(first, UncheckedEnds(last), self.schema, partitions=sorted(last), strict=True)

        is_truncated = any(
            scan._ranges[partition][1] < offset or offset < first.get(partition, 0)
            for partition, offset in last.items()
        )
        if is_truncated or start["topic_id"] != scan._native.state()["topic_id"]:
            raise ValueError(
                f"topic {scan.topic} does not contain the checkpointed offsets because it was recreated or "
                "restored: start the query with a new checkpoint"
            )
        return self.request.partitions(scan)

    def commit(self, end: dict[str, Any]) -> None:
        """Do nothing, because Spark's checkpoint stores the offsets."""


class TopicDataSource(DataSource):  # type: ignore[misc]
    """The data source behind `spark.read.format("strandline")`."""

    # Spark calls `schema` only if the user has not passed one.
    _is_inferred = False

    @classmethod
    def name(cls) -> str:
        """Return the name of the format."""
        return "strandline"

    def schema(self) -> Any:
        """Return a schema that covers every record currently in the topic."""
        self._is_inferred = True
        scan = _Request(self.options).scan("earliest", "latest")
        return from_arrow_schema(reading.schema(reading.fixed(scan._native)))

    def reader(self, schema: Any) -> Any:
        """Return the reader for `spark.read`."""
        return _BatchReader(_Request(self.options), schema, is_inferred=self._is_inferred)

    def streamReader(self, schema: Any) -> Any:  # noqa: N802
        """Return the reader for `spark.readStream`."""
        request = _Request(self.options)
        if "end" in request.options:
            raise ValueError("a stream has no end: remove this option, or use spark.read")
        return _StreamReader(request, schema, is_inferred=self._is_inferred)
