"""The types of arguments, under the names that signatures show. Use them in your own annotations too.

>>> from strandline.typing import Duration
>>> patience: Duration = "90s"
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from datetime import date, timedelta
from os import PathLike
from ssl import SSLContext
from typing import Any, ClassVar, Literal, Protocol, SupportsIndex, TypeAlias, TypedDict
from zoneinfo import ZoneInfo

from strandline._strandline import DataDirTopic, Topic
from strandline.export._specs import TimePart
from strandline.pipeline._specs import Rows, Sessions, State, Table
from strandline.scan import Committed
from strandline.types import CommittedOffset, TopicPartition

Duration: TypeAlias = float | str | timedelta
"""Seconds, a `timedelta`, or text with a unit: "500ms", "5s", "1min", "2 hours", "7d"."""

Size: TypeAlias = int | str
"""Bytes, or text with a unit: "500kB" and "2GB" are powers of 1000; "2GiB", "512M" and "1G" are powers of 1024."""

Moment: TypeAlias = int | date | str
"""Milliseconds since 1970, a `datetime`, a `date`, or text in ISO 8601. Without a zone it is in UTC."""

Position: TypeAlias = (
    SupportsIndex | Mapping[Any, SupportsIndex] | Sequence[SupportsIndex] | date | timedelta | str | Committed
)
"""Where reading begins or ends: "earliest", "latest", an offset, a list or dict of offsets by partition, a `datetime`
or ISO 8601, a duration back from now ("15m", or a `timedelta`), or `committed(group_id)`."""

PathName: TypeAlias = str | PathLike[str]
"""The path of a file or folder; `~` is the home folder."""

Paths: TypeAlias = PathName | Iterable[PathName]
"""One path, or several."""

TopicName: TypeAlias = str | Topic | DataDirTopic
"""A topic: its name, or its object."""

Topics: TypeAlias = TopicName | Iterable[TopicName]
"""One topic, or several."""

Names: TypeAlias = str | Iterable[str]
"""One name, or several, such as those of groups or users."""

Numbers: TypeAlias = int | Iterable[int]
"""The number of one partition or broker, or those of several."""

Partition: TypeAlias = tuple[TopicName, int]
"""A `TopicPartition`, or a pair such as `("orders", 0)`."""

Partitions: TypeAlias = Partition | Iterable[Partition]
"""One partition with its topic, or several."""

Offsets: TypeAlias = (
    dict[TopicPartition, int]
    | dict[TopicPartition, CommittedOffset]
    | dict[TopicPartition, int | CommittedOffset]
    | dict[tuple[str, int], int]
    | dict[tuple[str, int], CommittedOffset]
    | dict[tuple[str, int], int | CommittedOffset]
)
"""For each partition, the next offset that a group reads."""

OffsetRanges: TypeAlias = dict[TopicPartition, tuple[int, int]] | dict[tuple[str, int], tuple[int, int]]
"""For each partition, the first offset and the one after the last."""

Moments: TypeAlias = Mapping[TopicPartition, Moment] | Mapping[tuple[str, int], Moment]
"""A dict with a moment for each partition."""

ConfigValue: TypeAlias = (
    str | int | float | bool | timedelta | PathLike[str] | Sequence[str] | SSLContext | Callable[[], Any] | None
)
"""The value of one of Kafka's keys. A number has the unit of its key; text such as "7d" or "2GiB" is converted."""

Configs: TypeAlias = Mapping[str, Any]
"""Values by Kafka's keys, such as `{"retention.ms": "7d"}`."""

Settings: TypeAlias = Configs | PathName
"""Values by Kafka's keys, or the path of a properties file with them."""

Format: TypeAlias = Literal["binary", "text", "utf8", "int16", "int32", "int64", "float32", "float64"]
"""How the bytes of a key or value are read. Numbers are as Kafka's serializers write them; "utf8" means "text"."""


class Buffer(Protocol):
    """An object with bytes: `bytes`, `bytearray`, `memoryview`, or an array of numpy."""

    def __buffer__(self, flags: int, /) -> memoryview:
        """Return the bytes."""


class Dataclass(Protocol):
    """An instance of a dataclass."""

    __dataclass_fields__: ClassVar[dict[str, Any]]


class Model(Protocol):
    """A model of pydantic."""

    def model_dump_json(self) -> str:
        """Return it as JSON."""


class ProtobufMessage(Protocol):
    """An instance of a generated Protobuf class."""

    def SerializeToString(self) -> bytes:  # noqa: N802
        """Return it in Protobuf's binary format."""


Bytes: TypeAlias = Buffer | str
"""Bytes, or text, which is sent as UTF-8."""

Payload: TypeAlias = Bytes | dict[Any, Any] | list[Any] | Dataclass | Model
"""A key or value to send: bytes, text, or a dict, list, dataclass or pydantic model, which is sent as JSON."""

Headers: TypeAlias = Mapping[str, Bytes | None] | Iterable[tuple[str, Bytes | None]]
"""The headers of a record: a dict, or pairs, in which a name may be repeated."""

Mask: TypeAlias = (
    list[str]
    | Callable[[str, bytes | None, bytes | None], tuple[bytes | None, bytes | None]]
    | Callable[
        [str, bytes | None, bytes | None, list[tuple[str, bytes | None]]], tuple[bytes | None, bytes | None, Headers]
    ]
)
"""What a snapshot hides: the names of fields, or a function that gets the topic, the key, the value and optionally the
headers of a record, and returns those to store."""

RebalanceCallback: TypeAlias = Callable[[list[TopicPartition]], object]
"""A function that gets the partitions that were assigned, revoked or lost."""

AsyncRebalanceCallback: TypeAlias = Callable[[list[TopicPartition]], Awaitable[object] | object]
"""A `RebalanceCallback` that may be `async`."""


class ArrowSchema(Protocol):
    """The names and types of columns, such as a `pyarrow.Schema`."""

    def __arrow_c_schema__(self) -> object:
        """Return it through Arrow's PyCapsule interface."""


Schema: TypeAlias = ArrowSchema | type[Any] | str | Mapping[str, Any]
"""A declared schema: one of Arrow, a pydantic model, a dataclass, a generated Protobuf class, or the text of an Avro,
Protobuf or JSON schema. A dict has names with Arrow's types, or is such a text, parsed."""

ValueFormat: TypeAlias = Literal["json", "json-schema", "avro", "protobuf"]
"""The format in which keys or values are written. All but "json" begin with the id of their schema in a registry."""


KeyReading: TypeAlias = Format | Literal["auto", "json", "schema", "avro", "protobuf", "json-schema"]
"""The format in which keys are read. "avro", "protobuf" and "json-schema" are other names for "schema"."""

ValueReading: TypeAlias = KeyReading | Literal["debezium"]
"""The format in which values are read."""

ReadSchema: TypeAlias = ArrowSchema | type[Any] | Mapping[str, Any]
"""The fields that are read from values: a schema of Arrow, a dict of names and Arrow's types, or a model."""


class ReadOptions(TypedDict, total=False):
    """How the records of a topic become rows, in scans, streams, `sql` and jobs. `Topic.scan` describes each."""

    partitions: Numbers | None
    columns: Sequence[str] | dict[str, str] | None
    key_format: KeyReading
    value_format: ValueReading
    schema: ReadSchema | None
    parse_dates: bool
    errors: Literal["raise", "null", "column"]


class ScanOptions(ReadOptions, total=False):
    """The keywords of `Topic.scan`, for its short forms such as `Topic.head`."""

    start: Position
    end: Position
    headers: bool
    binary: Literal["auto", "view", "large", "small"]
    batch_rows: int | None
    limit: int | None
    isolation_level: Literal["read_committed", "read_uncommitted"]
    read_to_end: bool
    tombstones: str | None
    strict: bool


class ArrowStream(Protocol):
    """A table: a frame of pandas or polars, a table of pyarrow, a relation of DuckDB, or a `Scan`."""

    def __arrow_c_stream__(self, requested_schema: Any = None) -> object:
        """Return it through Arrow's PyCapsule interface."""


class ArrowArray(Protocol):
    """One batch of rows, such as a `pyarrow.RecordBatch`."""

    def __arrow_c_array__(self, requested_schema: Any = None) -> Any:
        """Return it through Arrow's PyCapsule interface."""


FrameKind: TypeAlias = Literal["polars", "pandas", "pyarrow"]
"""The library whose frame is returned."""

Input: TypeAlias = Rows | Table | State | TopicName | ArrowStream
"""An input of a pipeline: the result of `rows`, `table` or `state`, a frame, or a topic, which means its `rows`."""


class _Inputs(TypedDict):
    inputs: Mapping[str, Input] | Input | list[Input] | tuple[Input, ...]


class PipelineOptions(_Inputs, total=False):
    """The keywords of `Pipeline`, of which `inputs` is required."""

    output: TopicName | None
    key: str | list[str] | Mapping[str, str | list[str]] | None
    keep_key: bool
    tombstones: str | Mapping[str, str] | None
    value_format: ValueFormat | None
    output_schema: Schema | Mapping[str, Schema] | None
    window: Duration | Sessions | None
    every: Duration | None
    zone: str | ZoneInfo | None
    lateness: Duration
    idle: Duration | None
    start: Position
    batch_rows: int
    memory: Size


CapturedTables: TypeAlias = str | Sequence[str] | Mapping[str, Sequence[str] | None]
"""The tables of a capture. A dict has the columns of each table, or `None` for all of them."""


class _Source(TypedDict):
    tables: CapturedTables


class CaptureOptions(_Source, total=False):
    """The keywords of `Capture`, of which `tables` is required."""

    publication: str | None


class _Target(TypedDict):
    table: str


class SinkOptions(_Target, total=False):
    """The keywords of `Sink`, of which `table` is required."""

    key: str | Sequence[str] | None
    columns: Sequence[str] | Mapping[str, str] | None
    key_format: KeyReading
    value_format: Literal["auto", "json", "schema", "avro", "protobuf", "json-schema", "debezium"]
    errors: Literal["raise", "reject"]
    start: Position
    batch_rows: int


class ExportOptions(TypedDict, total=False):
    """The keywords of `Export`."""

    format: Literal["parquet", "delta"]
    schema: ReadSchema | None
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
    """The keywords of `Mirror`."""

    topics: Topics | None
    start: Literal["earliest", "latest"] | Moment
    config: Settings | None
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
    "Duration",
    "ExportOptions",
    "Format",
    "FrameKind",
    "Headers",
    "Input",
    "KeyReading",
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
