"""Type aliases and protocols that appear in signatures. You can also use them in your own annotations.

Examples
--------
>>> from strandline.typing import Duration
>>> timeout: Duration = "90s"
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from datetime import date, timedelta
from os import PathLike
from ssl import SSLContext
from typing import Any, ClassVar, Literal, Protocol, SupportsIndex, TypeAlias, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

from strandline._base.committed import Committed
from strandline._base.job_arguments import Rows, Sessions, State, Table, TimePart
from strandline._strandline import DataDirTopic, Topic
from strandline.types import CommittedOffset, TopicPartition

Duration: TypeAlias = float | str | timedelta
"""A number of seconds, a `timedelta`, or a string such as `"500ms"`, `"1min"`, `"2 hours"` or `"7d"`."""

Size: TypeAlias = int | str
"""A number of bytes, or a string with a unit.

`"500kB"` and `"2GB"` use powers of 1000. `"2GiB"`, `"512M"` and `"1G"` use powers of 1024.
"""

Moment: TypeAlias = int | date | str
"""A point in time: milliseconds since the Unix epoch, a `datetime`, a `date` or an ISO 8601 string.

A datetime needs a zone; other times are UTC.
"""

Position: TypeAlias = (
    SupportsIndex | Mapping[Any, SupportsIndex] | Sequence[SupportsIndex] | date | timedelta | str | Committed
)
"""A position in a topic at which reading starts or stops.

Accepts `"earliest"`, `"latest"`, an offset, a list or dict of per-partition offsets, a `datetime`
or ISO 8601 string, a duration before now (`"15m"` or a `timedelta`), or `committed(group_id)`.
"""

PathName: TypeAlias = str | PathLike[str]
"""A file or directory path. `~` expands to the home directory."""

Paths: TypeAlias = PathName | Iterable[PathName]
"""One or more paths."""

TopicName: TypeAlias = str | Topic | DataDirTopic
"""A topic name or topic object."""

Topics: TypeAlias = TopicName | Iterable[TopicName]
"""One or more topics."""

ExceptionClasses: TypeAlias = type[BaseException] | tuple[type[BaseException], ...]
"""An exception class or a tuple of exception classes, as in an `except` clause."""

Names: TypeAlias = str | Iterable[str]
"""One or more names, such as group IDs or usernames."""

Numbers: TypeAlias = int | Iterable[int]
"""One or more partition numbers or node IDs."""

Keys: TypeAlias = str | bytes | float | UUID | Iterable[Any]
"""One or more record keys, as the scan's `key_format` would decode them."""

Partition: TypeAlias = tuple[TopicName, int]
"""A `TopicPartition`, or a tuple such as `("orders", 0)`."""

Partitions: TypeAlias = Partition | Iterable[Partition]
"""One or more `(topic, partition)` pairs."""

Offsets: TypeAlias = (
    dict[TopicPartition, int]
    | dict[TopicPartition, CommittedOffset]
    | dict[TopicPartition, int | CommittedOffset]
    | dict[tuple[str, int], int]
    | dict[tuple[str, int], CommittedOffset]
    | dict[tuple[str, int], int | CommittedOffset]
)
"""A mapping from each partition to the next offset that a group should read."""

OffsetRanges: TypeAlias = dict[TopicPartition, tuple[int, int]] | dict[tuple[str, int], tuple[int, int]]
"""A mapping from each partition to its `(start, end)` offsets. The end is exclusive."""

Moments: TypeAlias = Mapping[TopicPartition, Moment] | Mapping[tuple[str, int], Moment]
"""A mapping from each partition to a point in time."""

ConfigValue: TypeAlias = (
    str
    | int
    | float
    | bool
    | timedelta
    | PathLike[str]
    | Sequence[str]
    | Mapping[str, Any]
    | SSLContext
    | Callable[[], Any]
    | None
)
"""A Kafka config value. Numbers use the config's unit. Strings such as `"7d"` or `"2GiB"` are converted."""

Configs: TypeAlias = Mapping[str, Any]
"""A mapping of Kafka config names to values, such as `{"retention.ms": "7d"}`."""

Settings: TypeAlias = Configs | PathName
"""A mapping of Kafka config names to values, or the path to a properties file."""

Format: TypeAlias = Literal["binary", "text", "int16", "int32", "int64", "float32", "float64"]
"""A scalar format for decoding keys or values.

Numbers are big-endian, as written by Kafka's serializers.
"""


class Buffer(Protocol):
    """A bytes-like object, such as `bytes`, `bytearray`, `memoryview` or a NumPy array."""

    def __buffer__(self, flags: int, /) -> memoryview:
        """Return the bytes."""


class Dataclass(Protocol):
    """A dataclass instance."""

    __dataclass_fields__: ClassVar[dict[str, Any]]


class Model(Protocol):
    """A pydantic model instance."""

    def model_dump_json(self) -> str:
        """Serialize the model as JSON."""


class ProtobufMessage(Protocol):
    """An instance of a generated Protobuf class."""

    def SerializeToString(self) -> bytes:  # noqa: N802
        """Serialize the message in the Protobuf binary format."""


Bytes: TypeAlias = Buffer | str | UUID
"""A bytes-like object, or a string or UUID to be encoded as UTF-8 text."""

Payload: TypeAlias = Bytes | dict[Any, Any] | list[Any] | Dataclass | Model
"""A record key or value. Dicts, lists, dataclasses and pydantic models are sent as JSON by default."""

Headers: TypeAlias = Mapping[str, Bytes | None] | Iterable[tuple[str, Bytes | None]]
"""Record headers, as a dict or as `(name, value)` pairs. Pairs allow duplicate names."""

Mask: TypeAlias = (
    list[str]
    | Callable[[str, bytes | None, bytes | None], tuple[bytes | None, bytes | None]]
    | Callable[
        [str, bytes | None, bytes | None, list[tuple[str, bytes | None]]], tuple[bytes | None, bytes | None, Headers]
    ]
)
"""The data to mask in `Client.snapshot`.

Either a list of field names, or a function. The function receives a record's topic, key, value and,
optionally, headers. It returns the replacement key, value and headers.
"""

RebalanceCallback: TypeAlias = Callable[[list[TopicPartition]], object]
"""A function called with the partitions that were assigned, revoked or lost."""

AsyncRebalanceCallback: TypeAlias = Callable[[list[TopicPartition]], Awaitable[object] | object]
"""A `RebalanceCallback` that can also be a coroutine function."""


class ArrowSchema(Protocol):
    """An Arrow-compatible schema, such as a `pyarrow.Schema`."""

    def __arrow_c_schema__(self) -> object:
        """Export the schema through the Arrow PyCapsule interface."""


Schema: TypeAlias = ArrowSchema | type[Any] | str | Mapping[str, Any]
"""A schema for writing records.

Accepts an Arrow schema, a dict of field names to Arrow types, a pydantic model, a dataclass, a
generated Protobuf class, or an Avro, Protobuf or JSON Schema definition. Avro and JSON Schema
definitions can be strings or parsed dicts.
"""

ValueFormat: TypeAlias = Literal["json", "json-schema", "avro", "protobuf", "plain-avro", "plain-protobuf"]
"""A format for writing keys or values. All except `"json"` and the plain formats add a registry schema ID."""


KeyReading: TypeAlias = Format | ValueFormat | Literal["auto", "schema", "connect"]
"""A format for decoding keys."""

ValueReading: TypeAlias = KeyReading | Literal["debezium", "json-list"]
"""A format for decoding values."""

MappingFormat: TypeAlias = Format | Literal["json", "schema", "avro", "protobuf", "json-schema"]
"""A format for decoding the keys or values of a topic mapping."""

ReadSchema: TypeAlias = ArrowSchema | type[Any] | str | Mapping[str, Any]
"""A schema for reading records.

An Arrow schema, a dict of field names to Arrow types, or a model class declares the columns to read.
A generated Protobuf class, `.proto` source or an Avro schema decodes records that have no schema ID.
"""


class ReadOptions(TypedDict, total=False):
    """Decoding options shared by scans, streams, `sql` and jobs. See `Topic.scan` for details."""

    partitions: Numbers | None
    columns: Sequence[str] | dict[str, str] | None
    key_format: KeyReading
    value_format: ValueReading
    schema: ReadSchema | None
    key_schema: ReadSchema | None
    parse_dates: bool | Sequence[str]
    errors: Literal["raise", "null", "column"]


class ScanOptions(ReadOptions, total=False):
    """Keyword arguments that shorthand methods such as `Topic.head` forward to `Topic.scan`."""

    start: Position | None
    end: Position
    keys: Keys | None
    headers: bool
    binary: Literal["auto", "view", "large", "small"]
    batch_rows: int | None
    limit: int | None
    isolation_level: Literal["read_committed", "read_uncommitted"]
    tombstones: str | None
    strict: bool
    check_crcs: bool


class ArrowStream(Protocol):
    """An Arrow-compatible table: a pandas or polars DataFrame, pyarrow Table, DuckDB relation or `Scan`."""

    def __arrow_c_stream__(self, requested_schema: Any = None) -> object:
        """Export the table through the Arrow PyCapsule interface."""


class LazyFrame(Protocol):
    """A `polars.LazyFrame`."""

    def collect_batches(self) -> object:
        """Run the query, and yield its result in batches."""


class Dataset(Protocol):
    """A `pyarrow.dataset.Dataset`."""

    def scanner(self) -> object:
        """Prepare a scan of the dataset."""


class ArrowArray(Protocol):
    """An Arrow-compatible batch of rows, such as a `pyarrow.RecordBatch`."""

    def __arrow_c_array__(self, requested_schema: Any = None) -> Any:
        """Export the batch through the Arrow PyCapsule interface."""


FrameKind: TypeAlias = Literal["polars", "pandas", "pyarrow"]
"""The DataFrame library to use for a result."""

Input: TypeAlias = Rows | Table | State | TopicName | ArrowStream
"""A pipeline input: `rows(...)`, `table(...)`, `state(...)`, a DataFrame, or a topic (read as `rows`)."""


class _Inputs(TypedDict):
    inputs: Mapping[str, Input] | Input | list[Input] | tuple[Input, ...]


class PipelineOptions(_Inputs, total=False):
    """Keyword arguments for `Pipeline`. `inputs` is required."""

    output: TopicName | None
    key: str | list[str] | Mapping[str, str | list[str]] | None
    keep_key: bool
    tombstones: str | Mapping[str, str] | None
    value_format: ValueFormat | None
    output_schema: Schema | Mapping[str, Schema] | None
    window: Duration | Sessions | None
    every: Duration | None
    zone: str | ZoneInfo | None
    lateness: Duration | None
    idle: Duration | None
    start: Position
    batch_rows: int
    memory: Size


CapturedTables: TypeAlias = str | Sequence[str] | Mapping[str, Sequence[str] | None]
"""The tables to capture. A dict maps each table to a list of columns, or to `None` for all columns."""


class _Source(TypedDict):
    tables: CapturedTables


class CaptureOptions(_Source, total=False):
    """Keyword arguments for `Capture`. `tables` is required."""

    publication: str | None


class _Target(TypedDict):
    table: str


class SinkOptions(_Target, total=False):
    """Keyword arguments for `Sink`. `table` is required."""

    key: str | Sequence[str] | None
    columns: Sequence[str] | Mapping[str, str] | None
    key_format: KeyReading
    value_format: ValueFormat | Literal["auto", "schema", "connect", "debezium"]
    schema: ReadSchema | None
    key_schema: ReadSchema | None
    errors: Literal["raise", "reject"]
    start: Position
    batch_rows: int


class ExportOptions(TypedDict, total=False):
    """Keyword arguments for `Export`."""

    format: Literal["parquet", "delta"]
    schema: ReadSchema | None
    key_schema: ReadSchema | None
    partition_by: str | TimePart | Sequence[str | TimePart] | None
    key: str | Sequence[str] | None
    every: Duration
    start: Position
    errors: Literal["raise", "reject"]
    columns: Sequence[str] | Mapping[str, str] | None
    partitions: Numbers | None
    key_format: KeyReading
    value_format: ValueReading
    storage_options: Mapping[str, object] | None


class MirrorOptions(TypedDict, total=False):
    """Keyword arguments for `Mirror`."""

    topics: Topics | None
    start: Literal["earliest", "latest"] | Moment
    config: Configs | None
    groups: bool
    schemas: bool
    acls: bool


__all__ = [
    "ArrowArray",
    "ArrowSchema",
    "ArrowStream",
    "AsyncRebalanceCallback",
    "Buffer",
    "Bytes",
    "CaptureOptions",
    "CapturedTables",
    "ConfigValue",
    "Configs",
    "Dataclass",
    "Dataset",
    "Duration",
    "ExceptionClasses",
    "ExportOptions",
    "Format",
    "FrameKind",
    "Headers",
    "Input",
    "KeyReading",
    "Keys",
    "LazyFrame",
    "MappingFormat",
    "Mask",
    "MirrorOptions",
    "Model",
    "Moment",
    "Moments",
    "Names",
    "Numbers",
    "OffsetRanges",
    "Offsets",
    "Partition",
    "Partitions",
    "PathName",
    "Paths",
    "Payload",
    "PipelineOptions",
    "Position",
    "ProtobufMessage",
    "ReadOptions",
    "ReadSchema",
    "RebalanceCallback",
    "ScanOptions",
    "Schema",
    "Settings",
    "SinkOptions",
    "Size",
    "TopicName",
    "Topics",
    "ValueFormat",
    "ValueReading",
]
