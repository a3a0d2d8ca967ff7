"""The types of the extension module from `src/bindings/python`, with its docstrings. Tests compare both with the built module."""

from asyncio import AbstractEventLoop
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Coroutine,
    Generator,
    Iterator,
    Mapping,
    Sequence,
    Set as AbstractSet,
)
from contextvars import Context
from datetime import datetime as _datetime, timedelta as _timedelta
from os import PathLike
from pathlib import Path
from re import Pattern
from types import TracebackType
from typing import Any, Final, Literal, NoReturn, TypeVar, final

import duckdb
import pandas
import polars
import pyarrow
from typing_extensions import Self, Unpack, disjoint_base

from strandline.export import Export
from strandline.group import Group
from strandline.mirror import Mirror
from strandline.pipeline import Pipeline
from strandline.postgres import Capture, Sink
from strandline.queue import AsyncQueue, Queue
from strandline.results import Differences, Hits, Metrics, Requests
from strandline.scan import Preview, Progress, Scan
from strandline.stream import Stream
from strandline.types import (
    Acl,
    ClusterDescription,
    CommittedOffset,
    ConfigEntry,
    DelegationToken,
    Diagnosis,
    GroupDescription,
    GroupListing,
    JobCounts,
    LogDir,
    MovePlan,
    MoveProgress,
    OffsetAndTimestamp,
    Quota,
    Reassignment,
    Redriven,
    SentTable,
    TimeSpan,
    TopicDescription,
    TopicPartition,
    TopicStatus,
    TransactionDescription,
    TransactionListing,
    User,
    Worked,
)
from strandline.typing import (
    ArrowArray,
    ArrowStream,
    AsyncRebalanceCallback,
    Bytes,
    CaptureOptions,
    Configs,
    ConfigValue,
    Dataclass,
    Duration,
    ExportOptions,
    Headers,
    KeyReading,
    Mask,
    MirrorOptions,
    Model,
    Moment,
    Moments,
    Names,
    Numbers,
    OffsetRanges,
    Offsets,
    Partition,
    Partitions,
    PathName,
    Payload,
    PipelineOptions,
    Position,
    ProtobufMessage,
    ReadSchema,
    RebalanceCallback,
    ScanOptions,
    Schema,
    Settings,
    SinkOptions,
    Size,
    TopicName,
    Topics,
    ValueFormat,
    ValueReading,
)
from strandline.view import View

__all__ = [
    "Admin",
    "AsyncAdmin",
    "AsyncConsumer",
    "AsyncDelivery",
    "AsyncProducer",
    "AsyncTransaction",
    "Broker",
    "Client",
    "Clock",
    "Cluster",
    "Console",
    "Consumer",
    "DataDir",
    "DataDirTopic",
    "Delivery",
    "Disk",
    "Job",
    "Message",
    "NativeAsyncJobs",
    "NativeBatch",
    "NativeBatches",
    "NativeJobs",
    "NativeMirror",
    "NativeObjects",
    "NativeQueue",
    "NativeScan",
    "NativeSearch",
    "NativeStream",
    "Network",
    "Producer",
    "RecordMetadata",
    "RequestFault",
    "Topic",
    "Transaction",
    "_Convert",
    "__version__",
    "_after_fork",
    "_at_exit",
    "_called_names",
    "_commit_soon",
    "_error_table",
    "_first_misfit",
    "_join_types",
    "_json_rows",
    "_json_texts",
    "_monotonic",
    "_read_image_variables",
    "connect",
    "main",
    "open_log",
]

__version__: Final[str]

_T = TypeVar("_T")

def main(argv: Sequence[str | PathLike[str]]) -> int:
    """Runs the command line `argv` (program name first) with the GIL released, and returns its exit code."""

def connect(
    bootstrap_servers: str | Sequence[str] | Configs | None = None,
    *,
    schema_registry: str | Sequence[str] | dict[str, str] | None = None,
    store: str | PathLike[str] | dict[str, str] | None = None,
    config: Settings | None = None,
    **configs: ConfigValue,
) -> Client:
    """Create a client of a Kafka cluster that runs elsewhere. The first request opens the first connection.

    Parameters
    ----------
    bootstrap_servers : str or list of str, optional
        Addresses of brokers: `"host:port"`, several joined by commas or in a list. By default those in `config`.
    schema_registry : str, list of str or dict, optional
        The URL of the schema registry for `scan(value_format="schema")` and its relatives, as in
        `"https://user:password@registry:8081"`; or a dict with the keys of Confluent's clients: `url`,
        `basic.auth.user.info`, `bearer.auth.token`, `ssl.ca.location`, ... Without `ssl` keys of its own, it has those of
        the Kafka client. By default the `schema.registry.url` in `config`.
    store : str, path-like or dict, optional
        The object store of the brokers (`object.store.url`), from which scans read remote records of tiered topics
        themselves: `"s3://BUCKET/FOLDER"`; or a dict with the `url` and options such as `aws_endpoint`. Those in the
        environment apply too. By default, remote records come through the brokers.
    config : dict or path-like, optional
        The settings of the client by Kafka's names, or the path of a properties file with them. Settings for other
        programs have no effect, and a warning names them.
    **configs
        The same as keywords with underscores (`client_id="tour"`). Each setting applies to everything of its kind that is
        created from the client: `acks` to producers, `group_id` to consumers. `security_protocol`, `ssl_...` and
        `sasl_...` are for TLS and authentication. The names and dicts of confluent-kafka, kafka-python and aiokafka work too.
        `sasl_oauth_token_provider` is a function that returns a token, or a tuple of the token and its expiry.

    Raises
    ------
    InvalidConfigError
        If a key is unknown, a value is invalid, or a setting of another client would change what this one returns.

    Examples
    --------
    >>> import strandline as sl
    >>> with sl.Cluster() as cluster:
    ...     with sl.connect(cluster.bootstrap_servers, client_id="tour") as client:
    ...         client.create_topic("flights", num_partitions=2).name
    'flights'
    """

def open_log(data_dir: PathName, cluster_id: str | None = None, **options: str) -> DataDir:
    """Open the data dir of a stopped broker, or an object store with remote segments, to read topics as tables without a
    broker.

    The data dir may be from this package or from Apache Kafka, closed cleanly or killed. After a kill the log is read
    up to its last complete batch, and `DataDirTopic.notes` lists what is left out. The data dir is opened read-only: no
    byte of it changes, and no lock file is created.

    From an object store, a scan reads only the segments between its start and its end, several parts at the same time.
    Remote segments are what the brokers have copied so far. A data dir in an object store has all that was acknowledged
    before this call, and its broker may go on running.

    Parameters
    ----------
    data_dir : path-like
        The broker's `log.dirs` or `object.store.url`: a folder, "s3://BUCKET/FOLDER", "gs://..." or "az://...". Or a
        snapshot: a folder, or a `.tar.zst` file.
    cluster_id : str, optional
        The id of the cluster, if the object store has segments of several. A cluster is preferred to its forks, and a
        restored cluster to an origin that has written nothing since.
    **options
        The options of the object store, such as `aws_endpoint`. Those in the environment apply too.

    Raises
    ------
    KafkaStorageError
        If a broker is running on the data dir; the error has its process id.
    OSError
        If the data dir cannot be read.
    ValueError
        If it is not a data dir, or the object store has no segments.

    Examples
    --------
    >>> import tempfile
    >>> import strandline as sl
    >>> folder = tempfile.TemporaryDirectory()
    >>> with sl.Cluster(folder.name) as cluster:
    ...     with cluster.producer() as producer:
    ...         for carrier in ("UA", "AA"):
    ...             _ = producer.send("flights", key=carrier)
    >>> data = sl.open_log(folder.name)
    >>> data.topics()
    ['flights']
    >>> data.topic("flights").scan(columns=["offset", "key"], key_format="text").to_polars().rows()
    [(0, 'UA'), (1, 'AA')]
    """

def _called_names() -> list[tuple[str, str]]: ...
def _error_table() -> list[tuple[int, str, bool, str]]: ...
def _after_fork() -> None: ...
def _at_exit() -> None: ...
def _commit_soon() -> None: ...
def _monotonic() -> float:
    """Return the seconds since some moment in this process."""

def _read_image_variables(
    variables: dict[str, str],
) -> tuple[list[tuple[str, str]], list[tuple[str, int, dict[str, str]]]]: ...
def _join_types(types: bytes) -> bytes | None: ...
def _json_rows(table: ArrowStream) -> NativeBatch: ...
def _first_misfit(table: ArrowStream, schema: Schema, format: str | None) -> tuple[int, str] | None: ...
def _json_texts(cells: list[Any], style: str, allow_nan: bool) -> list[str | None]: ...

@final
class _Convert:
    @staticmethod
    def seconds(name: str, value: object) -> float: ...
    @staticmethod
    def duration(name: str, value: object) -> float: ...
    @staticmethod
    def size(name: str, value: object) -> int: ...
    @staticmethod
    def path(name: str, value: object) -> str: ...
    @staticmethod
    def paths(name: str, value: object) -> list[str]: ...
    @staticmethod
    def topic(name: str, value: object) -> str: ...
    @staticmethod
    def topics(name: str, value: object) -> list[str]: ...
    @staticmethod
    def names(name: str, value: object) -> list[str]: ...
    @staticmethod
    def numbers(name: str, value: object) -> list[int]: ...
    @staticmethod
    def micros(texts: Sequence[str]) -> list[int | None]: ...
    @staticmethod
    def likely_unit(number: int) -> tuple[str, int] | None: ...
    @staticmethod
    def either(**names: _T | None) -> _T | None: ...

class _Connected:
    """What `Cluster` and `Client` have in common."""

    def _search(self, search: NativeSearch, topic: str) -> None: ...
    def _found(self, search: NativeSearch) -> tuple[NativeBatch, list[str], list[str]]: ...
    def create_topic(
        self,
        name: TopicName,
        num_partitions: int | None = None,
        replication_factor: int | None = None,
        config: Settings | None = None,
        *,
        exist_ok: bool = False,
        partitions: int | None = None,
        **configs: ConfigValue,
    ) -> Topic:
        """Create a topic and return it. When this returns, every reachable broker of this package knows the topic.

        Parameters
        ----------
        name : str
        num_partitions : int, default 1
        replication_factor : int, optional
            By default the broker's `default.replication.factor`.
        config, **configs
            Kafka's topic keys, as keywords with underscores (`retention_ms=60_000`), or with dots in the dict
            `config`.
        exist_ok : bool, default False
            If the topic exists, return it as it is, whatever its partitions and configs are.
        partitions : int, optional
            Another name for `num_partitions`.

        Raises
        ------
        TopicAlreadyExistsError
            If there is a topic with this name, unless `exist_ok`.
        InvalidTopicError
            If the name is invalid.
        InvalidConfigError
            If a key is unknown or a value is invalid.
        """
    def topic(self, name: TopicName) -> Topic:
        """Return a topic by its name; sends no request yet.

        Parameters
        ----------
        name : str
        """
    def sql(
        self,
        query: str,
        *,
        params: Sequence[Any] | Mapping[str, Any] | None = None,
        start: Position | None = None,
        end: Position | None = None,
        partitions: Numbers | None = None,
        columns: Sequence[str] | dict[str, str] | None = None,
        key_format: KeyReading = "auto",
        value_format: ValueReading = "auto",
        schema: ReadSchema | None = None,
        parse_dates: bool = False,
        errors: Literal["raise", "null", "column"] = "raise",
        **tables: Any,
    ) -> duckdb.DuckDBPyRelation:
        """Run SQL on topics, and return the result as a relation of DuckDB, which has `df()`, `pl()` and `fetchall()`.

        Each table that the query does not define is a topic, and `SHOW TABLES` lists them.
        `latest.TOPIC` has the last record of each key, as in `Topic.latest`. A name with other characters than
        letters, digits and underscores needs double quotes. This needs DuckDB and pyarrow.

        The ends of all topics are fixed before any is read. Only the columns that the query uses are decoded, and a
        topic may be larger than memory. `LIMIT` stops the reading, and bounds on `partition`, `offset` and `timestamp`
        narrow it.

        Parameters
        ----------
        query : str
            SQL in DuckDB's dialect. Its time zone is UTC.
        params : list or dict, optional
            The values for `?` or for `$name` in the query. With them the query runs at once.
        start, end : optional
            As in `Topic.scan`, for each topic. `latest.TOPIC` ignores `start`: it is the state at `end`.
        key_format, value_format : str, default "auto"
            As in `Topic.scan`, for each topic.
        partitions, columns, schema, errors : optional
            As in `Topic.scan`, for each topic.
        parse_dates : bool, default False
            Whether a field of JSON becomes a date or a timestamp if all its texts are in ISO 8601. Otherwise a query
            that compares such a field with a text warns, because it compares their letters.
        **tables
            Tables by their names in the query: scans, topics, or frames of pandas, polars or pyarrow. A scan keeps its
            own options.

        Raises
        ------
        UnknownTopicOrPartitionError
            If a table is no topic; the error lists similar topics.
        duckdb.Error
            If the query is invalid.

        Examples
        --------
        >>> from strandline import Cluster
        >>> with Cluster() as cluster:
        ...     with cluster.producer() as producer:
        ...         for customer, amount in [("ada", 30), ("bo", 5), ("ada", 12)]:
        ...             _ = producer.send("orders", {"amount": amount}, key=customer)
        ...     cluster.sql("SELECT key, sum(amount) FROM orders GROUP BY key ORDER BY key").fetchall()
        [('ada', 42), ('bo', 5)]
        """
    def find(
        self,
        text: str | int,
        topics: Topics | None = None,
        *,
        start: Position | None = None,
        end: Position | None = None,
        limit: int | None = None,
        progress: Progress | None = None,
    ) -> Hits:
        """Search the keys, values and headers of topics for a text, and say which groups have read each record.

        Upper and lower case count as the same. Compressed records are searched too, records with schemas as JSON, and
        so are the records of open and aborted transactions. Ctrl-C stops the search. A warning names the topics that
        this client may not read.

        Parameters
        ----------
        text : str or int
            An integer also finds a key that is this number in 4 or 8 bytes.
        topics : str, Topic or list of those, optional
            By default all but Kafka's internal topics.
        start, end : optional
            As in `Topic.scan`, for each topic.
        limit : int, optional
            The largest number of hits, by default 10,000. If there are more, these are the oldest, with a warning.
        progress : bool or callable, optional
            As in `Scan.to_batches`. By default, a search that takes more than a second shows how far it is in a
            terminal or a notebook.

        Returns
        -------
        Hits
            A table with a row for each record, in the order of their timestamps.

        Raises
        ------
        UnknownTopicOrPartitionError
            If one of `topics` does not exist.

        Examples
        --------
        >>> from strandline import Cluster
        >>> with Cluster() as cluster:
        ...     with cluster.producer() as producer:
        ...         _ = producer.send("orders", {"id": 4711})
        ...     cluster.admin().alter_offsets("billing", {("orders", 0): 0})
        ...     cluster.find("4711").to_polars().select("topic", "offset", "waiting_for").rows()
        [('orders', 0, ['billing'])]
        """
    def topics(self, internal: bool = False) -> list[str]:
        """Return the names of all topics, in order.

        Parameters
        ----------
        internal : bool, default False
            Whether to include Kafka's internal topics.
        """
    def diff(
        self,
        other: Cluster | Client,
        *,
        topics: Topics | None = None,
        limit: int = 10_000,
        ignore: Names | None = None,
        by: Literal["offset", "key"] = "offset",
    ) -> Differences:
        """Compare this cluster with another one, and return what differs: topics, configs, committed offsets, records.

        Records are compared by their offset, timestamp, key, value and headers. Aborted records do not count. The
        column `name` has the parts in which two records differ, and `here` and `there` show the first of them.

        Parameters
        ----------
        other : Cluster or Client
        topics : str, Topic or list of those, optional
            The topics to compare; by default all but internal ones.
        limit : int, default 10000
            The largest number of differences to return.
        ignore : list of str, optional
            What does not count: `"timestamp"`, `"offset"`, `"key"`, `"value"`, a header as in `"header:trace"`, or a
            field of JSON values as in `"card.number"` or `"value.timestamp"`. Without offsets, the records of each
            partition are matched in their order, and the offsets of groups are not compared.
        by : {"offset", "key"}, default "offset"
            With `"key"`, the records of each key are matched in their order, whatever their partitions and offsets.
            This holds one topic of `other` in memory.

        Returns
        -------
        Differences
            A table for pandas, polars and pyarrow, with a row for each difference; empty if there is none.

        Examples
        --------
        >>> import strandline as sl
        >>> with sl.Cluster() as cluster:
        ...     topic = cluster.create_topic("flights")
        ...     with cluster.fork() as copy:
        ...         with copy.producer() as producer:
        ...             delivery = producer.send("flights", value="EWR-IAH")
        ...         print(copy.diff(cluster))
        what    topic    partition  offset  name  here     there
        record  flights  0          0             EWR-IAH
        """
    def pipeline(
        self, name: str, query: str | Mapping[str, str] | Callable[..., Any], **options: Unpack[PipelineOptions]
    ) -> Pipeline:
        """Create a pipeline: SQL or DataFrame code that runs on topics exactly once. It sends no request yet.

        Parameters
        ----------
        name : str
            A pipeline continues where the last one of this name has stopped.
        query : str or callable
            SQL for DuckDB, or a function with a frame of polars, pandas or pyarrow for each input.
        **options
            `inputs`, `output`, `key`, `window`, `lateness` and the other keywords of `Pipeline`.

        Returns
        -------
        Pipeline
            It has `preview`, `run`, `start` and `reset`.
        """
    def view(
        self,
        name: str,
        query: str,
        *,
        key: str | Sequence[str] | None = None,
        by: str | Sequence[str] | None = None,
        every: Duration | None = None,
        start: Position | None = None,
        parse_dates: bool = False,
        value_format: ValueFormat = "json",
        **tables: Any,
    ) -> View:
        """Create a view: the result of an SQL query, kept up to date in a topic. It sends no request yet.

        Parameters
        ----------
        name : str
            The topic of the result, which `sql` reads as `views.NAME`.
        query : str
            Any query that `sql` takes.
        key, by, every, start, parse_dates, value_format, **tables
            See `View`. `key` names the columns that identify a row of the result.

        Returns
        -------
        View
            It has `run`, `start` and `status`.
        """
    def export(self, name: str, topic: TopicName, target: PathName, **options: Unpack[ExportOptions]) -> Export:
        """Create an export: the records of a topic, written to Parquet files or a Delta table exactly once.

        It sends no request yet.

        Parameters
        ----------
        name : str
            An export continues where the last one of this name has stopped.
        topic : str or Topic
        target : path-like
            A folder, or the URL of one in S3, GCS or Azure.
        **options
            `format`, `schema`, `partition_by`, `every`, `key` and the other keywords of `Export`.

        Returns
        -------
        Export
            It has `run`, `start`, `status` and `reset`.
        """
    def capture(self, name: str, url: str, **options: Unpack[CaptureOptions]) -> Capture:
        """Create a capture: the changes of PostgreSQL tables, written to topics exactly once. It sends no request yet.

        Parameters
        ----------
        name : str
            A capture continues where the last one of this name has stopped. Its topics are `NAME.SCHEMA.TABLE`.
        url : str
            The database, as libpq takes it: "postgresql://app@db/shop".
        **options
            `tables` and the other keywords of `Capture`.

        Returns
        -------
        Capture
            It has `run`, `start` and `reset`.
        """
    def sink(self, name: str, topic: TopicName, url: str, **options: Unpack[SinkOptions]) -> Sink:
        """Create a sink: the records of a topic, written to a PostgreSQL table exactly once. It sends no request yet.

        Parameters
        ----------
        name : str
            A sink continues where the last one of this name has stopped.
        topic : str or Topic
        url : str
            The database, as libpq takes it: "postgresql://bi@dwh/bi".
        **options
            `table`, `key`, `columns`, `value_format` and the other keywords of `Sink`.

        Returns
        -------
        Sink
            It has `run`, `start` and `reset`.
        """
    def mirror(self, source: Cluster | Client | str, **options: Unpack[MirrorOptions]) -> Mirror:
        """Create a mirror: a live copy of another cluster's topics in this one, with the same offsets.

        It sends no request yet.

        Parameters
        ----------
        source : Client, Cluster or str
            Any Kafka cluster, or its address. It is only read.
        **options
            `topics`, `start`, `config`, `groups`, `schemas` and `acls`: see `Mirror`.

        Returns
        -------
        Mirror
            It has `run`, `start`, `status`, `promote` and `failover`.
        """
    def group(self, group_id: str) -> Group:
        """Return a group by its id; sends no request yet. The group lists its members and its lag.

        Parameters
        ----------
        group_id : str
        """
    def producer(self, config: Settings | None = None, **configs: ConfigValue) -> Producer:
        """Create a producer for the cluster.

        Parameters
        ----------
        config, **configs
            Kafka's producer keys, as keywords with underscores (`acks="all"`, `linger_ms=20`), or in the forms of
            `connect`.

        Raises
        ------
        InvalidConfigError
            If a key is unknown or a value is invalid.
        """
    def consumer(
        self,
        *topics: Topics,
        group_id: str | None = None,
        start: Literal["earliest", "latest"] | None = None,
        stop_at_end: bool = False,
        config: Settings | None = None,
        **configs: ConfigValue,
    ) -> Consumer:
        """Create a consumer of these topics; see `Consumer`.

        Parameters
        ----------
        *topics : str, Topic or list of those
            Without topics, call `subscribe` or `assign` before reading.
        group_id : str, optional
            The group that shares the partitions; by default the consumer reads all of them.
        start : {"earliest", "latest"}, default "latest"
            Where to begin in a partition without a committed offset. Kafka's name for it is `auto_offset_reset`.
        stop_at_end : bool, default False
            Whether iteration ends when all messages that existed when it began have been returned.
        config, **configs
            Kafka's consumer keys, as keywords with underscores (`enable_auto_commit=False`), or in the forms
            of `connect`.

        Raises
        ------
        InvalidConfigError
            If a key is unknown or a value is invalid.
        UnknownTopicOrPartitionError
            If a topic does not exist, and `stop_at_end` is set without a `group_id`.
        """
    def queue(
        self,
        *topics: Topics,
        group_id: str,
        acknowledgement: Literal["explicit", "implicit"] = "implicit",
        start: Literal["earliest", "latest"] | None = None,
        auto_offset_reset: str | None = None,
        idle_timeout: Duration | None = None,
        config: Settings | None = None,
        **configs: ConfigValue,
    ) -> Queue:
        """Create a queue: a member of a share group, which gets the topics' messages one by one; see `Queue`.

        Parameters
        ----------
        *topics : str, Topic or list of those
        group_id : str
            The group whose members share the messages. Each message is with one member at a time.
        acknowledgement : {"explicit", "implicit"}, default "implicit"
            What finishes a job of a loop. With `"explicit"`, only `job.accept()` or the end of `with job:` does, and
            the loop raises `InvalidRequestError` if its last job is undecided. With `"implicit"`, the next turn,
            `break` and `return` accept the job too, even if its work is not done. `process` is the same with both.
        start : {"earliest", "latest"}, optional
            Where the group begins. It becomes a config of the group. By default the group keeps its own, and a
            group without one begins at the earliest message.
        auto_offset_reset : str, optional
            Kafka's name for `start`. It also takes `"by_duration:PT1H"` for the messages of the last hour.
        idle_timeout : float, str or timedelta, optional
            Loops and `process` end if no message arrives for this many seconds. By default they wait for ever.
        config, **configs
            Keys that all clients have, as in `connect`.

        Raises
        ------
        InvalidConfigError
            If a key is unknown or a value is invalid.
        """
    def async_queue(
        self,
        *topics: Topics,
        group_id: str,
        acknowledgement: Literal["explicit", "implicit"] = "implicit",
        start: Literal["earliest", "latest"] | None = None,
        auto_offset_reset: str | None = None,
        idle_timeout: Duration | None = None,
        config: Settings | None = None,
        **configs: ConfigValue,
    ) -> AsyncQueue:
        """Create a queue for asyncio; see `AsyncQueue`.

        Parameters
        ----------
        *topics, group_id, acknowledgement, start, auto_offset_reset, idle_timeout, config, **configs
            As in `queue`.
        """
    def admin(self) -> Admin:
        """Create an admin client: topics, partitions, configs, groups and their offsets."""
    def console(self, listen: str = "127.0.0.1:0", *, allow_changes: bool = False) -> Console:
        """Serve a web page that shows the cluster: topics with their records, groups with their lag, brokers.

        Parameters
        ----------
        listen : str, default "127.0.0.1:0"
            The address of the page; port 0 picks a free port. Everyone who can open it can read all records.
        allow_changes : bool, default False
            Whether the page can change the cluster: the configs of topics, and for a `Cluster` its brokers, its
            network and its clock.

        Returns
        -------
        Console
            It has the address of the page. A notebook shows the page itself.

        Raises
        ------
        ValueError
            If `listen` is not `host:port`.
        OSError
            If the address cannot be bound.

        Examples
        --------
        >>> import strandline as sl
        >>> from urllib.request import urlopen
        >>> with sl.Cluster() as cluster, cluster.console() as console:
        ...     print(urlopen(console.url).status)
        200
        """
    def async_producer(self, config: Settings | None = None, **configs: ConfigValue) -> AsyncProducer:
        """Create a producer for asyncio; see `AsyncProducer`.

        Parameters
        ----------
        config, **configs
            As in `producer`.
        """
    def async_consumer(
        self,
        *topics: Topics,
        group_id: str | None = None,
        start: Literal["earliest", "latest"] | None = None,
        stop_at_end: bool = False,
        config: Settings | None = None,
        **configs: ConfigValue,
    ) -> AsyncConsumer:
        """Create a consumer of these topics for asyncio; see `AsyncConsumer`.

        Parameters
        ----------
        *topics, group_id, start, stop_at_end, config, **configs
            As in `consumer`.
        """
    def doctor(
        self, topic: TopicName | None = None, group_id: str | None = None, *, group: str | None = None
    ) -> Diagnosis:
        """Find out why a client reads or writes nothing. This takes a second or two, and at most about 20.

        It tries every address that the brokers advertise, TLS and authentication, compares the clocks, and looks for
        partitions without a leader or without enough replicas. `AsyncAdmin.doctor` does the same for asyncio.

        Parameters
        ----------
        topic : str or Topic, optional
            Also check this topic: whether it exists, has records, and has an open transaction.
        group_id : str, optional
            Also check this consumer group: its members, its offsets and its lag, and the topics that it reads.
        group : str, optional
            Another name for `group_id`.

        Returns
        -------
        Diagnosis
            The findings, the most severe first. `ok` is `False` if there is a problem.

        Examples
        --------
        >>> from strandline import Cluster
        >>> with Cluster() as cluster:
        ...     _ = cluster.create_topic("flights")
        ...     cluster.doctor(topic="flihgts").findings[0].text
        'Topic flihgts does not exist: did you mean flights?'
        """
    def async_admin(self) -> AsyncAdmin:
        """Create an admin client for asyncio; see `AsyncAdmin`."""
    def __enter__(self) -> Self: ...
    def __exit__(self, *_exception: type[BaseException] | BaseException | TracebackType | None) -> None: ...
    def __aenter__(self) -> Coroutine[Any, Any, Self]: ...
    def __aexit__(
        self, *_exception: type[BaseException] | BaseException | TracebackType | None
    ) -> Coroutine[Any, Any, None]: ...
    def _repr_html_(self) -> str: ...

@final
class Cluster(_Connected):
    """A Kafka cluster in this process: a real broker that any Kafka client can connect to, started in milliseconds.

    A cluster ends with `close()`, at the end of its `with` block, or with the interpreter; it first closes the
    producers and consumers that it created.

    Parameters
    ----------
    data_dir : path-like, optional
        The folder for the data, in Apache Kafka's own layout. By default the data is in a temporary folder that is
        deleted when the cluster is closed, and nothing waits for the disk. With a URL such as "s3://BUCKET/FOLDER",
        all that the single broker acknowledges is in that object store, and a second start there ends the first.
    brokers : int, default 1
        One broker has node id 1, and several have ids from 0. They replicate and elect leaders as Apache Kafka's do.
        Each can be stopped, killed and cut off from the network: see `brokers`, `network` and `wait_healthy`. Their
        data is in `broker-<id>` in the data dir. `add_broker` and `remove_broker` change their number.
    isolation : {"thread", "process"}, default "thread"
        With "process" each broker is a process of its own, with the same methods: `kill` sends SIGKILL, `stop` sends
        SIGTERM, `pause` and `resume` send SIGSTOP and SIGCONT. The broker processes end with this process, even if it
        is killed. Scans then use a socket, as with `connect`, and the clock is the machine's.
    listen : str, default "127.0.0.1:0"
        The address that the broker binds. Port 0 picks a free port, which `bootstrap_servers` contains. Several brokers
        listen on the given port and the next ones.
    clock : {"system", "manual"}, default "system"
        With "manual" the cluster has its own clock, which is frozen until `cluster.clock.advance("7d")` moves it. Use
        it to test time-dependent behaviour; see `Clock`.
    tls : bool, default False
        Whether connections use TLS. The certificates are made for this cluster; `client_config` has what a client needs.
    users : dict of str to str, optional
        Users with their passwords. Clients must then log in, by PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512.
    protocols : list of str, optional
        More listeners on free ports, among "PLAINTEXT", "SSL", "SASL_PLAINTEXT" and "SASL_SSL". `tls` and `users` choose
        the main one. `client_config(protocol=...)` has what a client of each needs.
    client_certificates : bool, default False
        Whether the listener "SSL" demands a certificate. `client_config` has one for each of the users.
    acls : list of Acl, optional
        What the users may do; everything else is refused to them. The clients that the cluster itself creates may do
        everything. Without a list, so may the users.
    schema_registry : bool, default False
        Whether the cluster has a registry of schemas at `schema_registry_url`, for the Avro, Protobuf and JSON Schema
        serializers of any client. It has the cluster's TLS, users and ACLs.
    iceberg : bool, default False
        Whether topics can be Iceberg tables, for DuckDB, Spark, Trino and others: those with the config `iceberg.mode`. Their
        catalog is at `iceberg_catalog_url`, with the cluster's TLS, users and ACLs, and their files are in the folder
        `warehouse` of the data dir, unless `object.store.url` names another place.
    from_snapshot : path-like, optional
        A snapshot with which the cluster begins: see `Cluster.snapshot` and `Client.snapshot`. It is not changed.
    config, **configs
        Kafka's broker keys, as keywords with underscores (`num_partitions=4`), or with dots in the dict `config`. They
        override `listen` and `data_dir`. One key has another default than Kafka's: `group_initial_rebalance_delay_ms`
        is 0, so that the first consumer of a group does not wait three seconds for others.

    Raises
    ------
    InvalidConfigError
        If a key is unknown or a value is invalid.
    KafkaStorageError
        If the data dir cannot be opened, or another broker uses it. If a broker has lost its data dir in an object
        store, later calls and `close` raise it too.
    OSError
        If the address cannot be bound.

    Examples
    --------
    >>> import strandline as sl
    >>> with sl.Cluster() as cluster:
    ...     topic = cluster.create_topic("flights", num_partitions=4)
    ...     with cluster.producer() as producer:
    ...         delivery = producer.send("flights", key="UA", value="EWR-IAH")
    ...     for message in cluster.consumer("flights", start="earliest", stop_at_end=True):
    ...         print(message.key, message.value)
    b'UA' b'EWR-IAH'
    """
    def __new__(
        cls,
        data_dir: PathName | None = None,
        *,
        brokers: int = 1,
        isolation: Literal["thread", "process"] = "thread",
        listen: str = "127.0.0.1:0",
        clock: Literal["system", "manual"] = "system",
        tls: bool = False,
        users: dict[str, str] | None = None,
        protocols: Sequence[Literal["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"]] | None = None,
        client_certificates: bool = False,
        acls: Sequence[Acl] | None = None,
        schema_registry: bool = False,
        iceberg: bool = False,
        from_snapshot: PathName | None = None,
        config: Settings | None = None,
        **configs: ConfigValue,
    ) -> Self: ...
    @property
    def bootstrap_servers(self) -> str:
        """The addresses for clients: `host:port,...`, for any Kafka client in any language."""
    @property
    def schema_registry_url(self) -> str:
        """The URL of the schema registry: `http://host:port`, with several brokers one for each, separated by commas.

        Raises
        ------
        InvalidRequestError
            If the cluster has none, because it was started without `schema_registry=True`.

        Examples
        --------
        >>> import json
        >>> import strandline as sl
        >>> from urllib.request import urlopen
        >>> with sl.Cluster(schema_registry=True) as cluster:
        ...     print(json.load(urlopen(cluster.schema_registry_url + "/subjects")))
        []
        """
    @property
    def iceberg_catalog_url(self) -> str:
        """The URL of the catalog of Iceberg tables: `http://host:port`, or one for each broker, separated by commas.

        Raises
        ------
        InvalidRequestError
            If the cluster has none, because it was started without `iceberg=True`.

        Examples
        --------
        >>> import json
        >>> import strandline as sl
        >>> from urllib.request import urlopen
        >>> with sl.Cluster(iceberg=True) as cluster:
        ...     print(json.load(urlopen(cluster.iceberg_catalog_url + "/v1/namespaces")))
        {'namespaces': [['topics']]}
        """
    def client_config(
        self,
        user: str | None = None,
        *,
        style: Literal[
            "strandline", "librdkafka", "java", "aiokafka", "kafka-python", "schema-registry"
        ] = "strandline",
        protocol: Literal["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"] | None = None,
    ) -> dict[str, Any]:
        """Return the configuration with which a client connects to this cluster.

        Parameters
        ----------
        user : str, optional
            One of the cluster's `users`; by default the first one, if there are any.
        style : {"strandline", "librdkafka", "java", "aiokafka", "kafka-python", "schema-registry"}, default "strandline"
            The client that takes the result as it is: `connect(**config)`, `confluent_kafka.Producer(config)`, the
            properties of a Java client, `AIOKafkaProducer(**config)`, `KafkaProducer(**config)`, and
            `SchemaRegistryClient(config)` of `confluent_kafka.schema_registry`. `connect` takes each of the first five.
        protocol : str, optional
            One of the cluster's `protocols`, for a client of that listener; by default the main listener.

        Returns
        -------
        dict
            The configuration, with the password.

        Examples
        --------
        >>> import strandline as sl
        >>> with sl.Cluster(tls=True, users={"app": "secret"}) as cluster:
        ...     with sl.connect(**cluster.client_config("app")) as client:
        ...         print(client.create_topic("flights").name)
        flights
        """
    @property
    def data_dir(self) -> Path | Any:
        """The folder with the data, as a `pathlib.Path`, or its URL as text; a temporary folder is deleted when the cluster is
        closed.
        """
    @property
    def held_bytes(self) -> int:
        """The number of bytes of deleted segments that are still held by tables.

        A table of a cluster in this process refers to the bytes of the log itself. It keeps them when retention,
        compaction or the deletion of the topic unlinks their files. The disk space and memory are free again when the
        last such table is dropped; until then this metric counts them. Brokers in processes of their own share no bytes
        with tables: there it is 0.
        """
    def snapshot(self, path: PathName, *, topics: Topics | None = None) -> None:
        """Write a snapshot of this cluster, as of one moment during this call.

        It has what `fork` copies: records, groups, transactions, users, permissions and configs. Read it with `open_log`, and
        start a cluster from it with `Cluster(from_snapshot=...)`. Clients can go on writing meanwhile. Records that are only
        in the object store are downloaded, so the snapshot does not depend on the store.

        Parameters
        ----------
        path : path-like
            A new folder, or a file whose name ends in `.tar.zst`. An older snapshot there is replaced when the new one is
            complete. A folder on the volume of the data shares the files of closed segments. On another volume they are
            copied, except for those that the older snapshot has.
        topics : str, Topic or list of those, optional
            The topics to copy; by default all.

        Examples
        --------
        >>> import tempfile
        >>> import strandline as sl
        >>> folder = tempfile.TemporaryDirectory()
        >>> with sl.Cluster() as cluster:
        ...     with cluster.producer() as producer:
        ...         delivery = producer.send("flights", value="EWR-IAH")
        ...     cluster.snapshot(folder.name + "/flights.tar.zst")
        >>> with sl.Cluster(from_snapshot=folder.name + "/flights.tar.zst") as cluster:
        ...     cluster.topic("flights").record_count
        1
        """
    def fork(self, data_dir: PathName | None = None, *, topics: Topics | None = None) -> Cluster:
        """Start an independent copy of this cluster, with everything that it has at this moment.

        The copy has all records, groups with their offsets, transactions, users, permissions and configs. It can be changed
        without an effect on this cluster, and the reverse. It shares the files of closed segments, which never change, so
        it takes milliseconds and little space for any amount of data. Clients can go on writing meanwhile; the copy is as
        of one moment through all partitions.

        The clients of this cluster do not reach the copy. So its groups have no members, and transactions that were open
        are aborted in it.

        Parameters
        ----------
        data_dir : path-like, optional
            A new folder for the data of the copy. It should be on the volume of this cluster's data, because files are
            copied otherwise. By default it is a temporary folder that is deleted when the copy is closed, together with
            what the copy has written to the object store.
        topics : str, Topic or list of those, optional
            The topics to copy; by default all. Groups, users and permissions are always copied.

        Returns
        -------
        Cluster
            The running copy, at an address of its own. It has a cluster id of its own, and the same passwords.

        Raises
        ------
        UnknownTopicOrPartitionError
            If one of the topics does not exist.
        TimeoutError
            If a partition has no leader, because its brokers do not run.

        Examples
        --------
        >>> import strandline as sl
        >>> with sl.Cluster() as cluster:
        ...     topic = cluster.create_topic("flights")
        ...     with cluster.producer() as producer:
        ...         delivery = producer.send("flights", value="EWR-IAH")
        ...     with cluster.fork() as copy:
        ...         with copy.producer() as producer:
        ...             delivery = producer.send("flights", value="LGA-ATL")
        ...         print(copy.topic("flights").record_count, topic.record_count)
        2 1
        """
    def metrics(self) -> Metrics:
        """Return the metrics of all running brokers as a table: requests, traffic, partitions, groups with their lag.

        The names are those of dashboards for Apache Kafka, and the same as on the page `/metrics` of a broker that was
        started with `strandline serve --http`.

        Returns
        -------
        Metrics
            A table for pandas, polars and pyarrow, with a row for each value.

        Examples
        --------
        >>> import strandline as sl
        >>> with sl.Cluster() as cluster:
        ...     topic = cluster.create_topic("flights", num_partitions=4)
        ...     frame = cluster.metrics().to_pandas()
        >>> frame[(frame["name"] == "kafka_topic_partitions") & (frame["topic"] == "flights")]["value"].item()
        4.0
        """
    @property
    def clock(self) -> Clock:
        """The cluster's clock: the machine's, or a manual one."""
    @property
    def brokers(self) -> list[Broker]:
        """The brokers, in the order of their node ids; each can be stopped, killed, paused and started again."""
    @property
    def network(self) -> Network:
        """The network between the brokers, which can be cut and healed."""
    def add_broker(self, *, config: Settings | None = None, **configs: object) -> Broker:
        """Start one more broker, and return it when it serves.

        It has the next node id, a free port and no replicas: `admin().balance()` gives it its share. A cluster that was
        started with one broker cannot grow.

        Parameters
        ----------
        config, **configs
            Broker keys for this broker alone, such as `broker_rack`. They last until the cluster is closed.

        Raises
        ------
        InvalidRequestError
            If the cluster was started with one broker.
        InvalidConfigError
            If a key is unknown or a value is invalid.

        Examples
        --------
        >>> import strandline as sl
        >>> with sl.Cluster(brokers=3) as cluster:
        ...     topic = cluster.create_topic("flights", num_partitions=4, replication_factor=3)
        ...     print(cluster.add_broker().id)
        ...     plan = cluster.remove_broker(0)
        ...     print([broker.id for broker in cluster.brokers], len(plan.moves))
        3
        [1, 2, 3] 4
        """
    def remove_broker(
        self,
        broker: int,
        *,
        throttle: Size | None = None,
        timeout: Duration | None = 300.0,
        progress: bool | Callable[[MoveProgress], object] | None = None,
    ) -> MovePlan:
        """Move all replicas of a broker to the others, stop it, and delete its data.

        The broker may be down. If it is a voter of the metadata quorum, another broker gets its vote. At least two brokers
        must remain. Afterwards positions in `brokers` differ from node ids: `broker(id)` finds a broker by its id.

        Parameters
        ----------
        broker : int
            The broker's node id.
        throttle, progress
            As in `Admin.balance`.
        timeout : float, str, timedelta or None, default 300.0
            In seconds. The same call continues after a timeout.

        Returns
        -------
        MovePlan

        Raises
        ------
        InvalidReplicationFactorError
            If a partition has more replicas than brokers remain.
        InvalidRequestError
            If no broker has this id, or fewer than two would remain.
        RequestTimedOutError
            After `timeout`.
        """
    def broker(self, broker: int | None = None, *, id: int | None = None) -> Broker:
        """Return the broker with this node id.

        Parameters
        ----------
        broker : int
            Its node id.
        id : int, optional
            Another name for `broker`.

        Raises
        ------
        InvalidRequestError
            If no broker has this id.
        """
    def disk(self, broker: int) -> Disk:
        """Return the disk of a broker, which can be broken and healed.

        Parameters
        ----------
        broker : int
            The broker's node id.

        Raises
        ------
        InvalidRequestError
            If no broker has this id.
        """
    def end_session(self, group_id: str, member_id: str) -> None:
        """Remove one member from its group at once, as the timeout of its session would.

        The other members keep their sessions, and get its partitions. Jobs that it has locked in a queue are released.
        A member that still runs notices this at its next heartbeat or commit, and joins again.

        Parameters
        ----------
        group_id : str
        member_id : str
            As in `cluster.group(group_id).describe().members`.

        Raises
        ------
        UnknownMemberIdError
            If the group has no such member.
        """
    def heal(self) -> None:
        """End all faults: heal the network and the disks, end the faults of requests, and resume or start every broker.

        Held requests are executed, and brokers advertise their own API versions again.
        Replicas catch up afterwards: `wait_healthy` waits for that.

        Examples
        --------
        >>> from strandline import Cluster
        >>> with Cluster() as cluster:
        ...     cluster.brokers[0].kill()
        ...     cluster.heal()
        ...     cluster.brokers[0].state
        'running'
        """
    def wait_healthy(self, timeout: Duration = 30.0) -> None:
        """Wait until the cluster is healthy.

        Then every running broker can lead partitions, and every partition has a leader and all its running replicas in
        sync.

        Parameters
        ----------
        timeout : float, str or timedelta, default 30.0
            In seconds.

        Raises
        ------
        TimeoutError
            After `timeout`, with the conditions that do not hold.
        """
    def wait_leader(
        self, topic: TopicName, partition: int = 0, *, not_in: AbstractSet[int] | None = None, timeout: Duration = 30.0
    ) -> int:
        """Wait until a running broker leads a partition, and return the broker's node id.

        Parameters
        ----------
        topic : str or Topic
        partition : int, default 0
        not_in : set of int, optional
            Node ids that do not count, such as that of the previous leader.
        timeout : float, str or timedelta, default 30.0
            In seconds.

        Raises
        ------
        TimeoutError
            After `timeout`.

        Examples
        --------
        >>> import strandline as sl
        >>> with sl.Cluster(brokers=3) as cluster:
        ...     topic = cluster.create_topic("flights", replication_factor=3)
        ...     first = cluster.wait_leader("flights")
        ...     cluster.brokers[first].kill()
        ...     second = cluster.wait_leader("flights", not_in={first})
        ...     cluster.brokers[first].start()
        ...     cluster.wait_in_sync("flights")
        ...     print(first != second, cluster.topic("flights").describe().in_sync)
        True True
        """
    def wait_in_sync(self, topic: TopicName, timeout: Duration = 30.0) -> None:
        """Wait until every replica of a topic is in sync, including replicas on brokers that are down.

        Parameters
        ----------
        topic : str or Topic
        timeout : float, str or timedelta, default 30.0
            In seconds.

        Raises
        ------
        TimeoutError
            After `timeout`.
        """
    def close(self) -> None:
        """Close the producers and consumers that this cluster created, stop its brokers, and delete a temporary data dir;
        a second call does nothing.
        """

@final
class Broker:
    """One broker of a cluster; `cluster.brokers[0]`.

    >>> import strandline as sl
    >>> with sl.Cluster(brokers=3) as cluster:
    ...     topic = cluster.create_topic("flights", replication_factor=3)
    ...     cluster.brokers[1].kill()
    ...     with cluster.producer(acks="all") as producer:
    ...         offset = producer.send("flights", "still here").result().offset
    ...     cluster.brokers[1].start()
    ...     cluster.wait_healthy()
    ...     print(offset, cluster.brokers[1].is_running)
    0 True
    """
    @property
    def id(self) -> int:
        """Its node id."""
    @property
    def is_running(self) -> bool:
        """Whether the broker runs; a paused broker counts as running."""
    @property
    def state(self) -> Literal["running", "paused", "stopped", "died"]:
        """The broker's state: `"running"`, `"paused"`, `"stopped"` (also after `kill`), or `"died"` if it ended
        unexpectedly.
        """
    @property
    def reason(self) -> str | None:
        """Why the broker died; `None` if it did not."""
    @property
    def pid(self) -> int | None:
        """The id of the broker's process; `None` if it has no process of its own, or does not run."""
    @property
    def exit_code(self) -> int | None:
        """The exit status of the broker's process, as in `subprocess`: the exit code, or the negative number of the signal
        that ended it. `None` if the broker has no process of its own, or the process still runs.
        """
    @property
    def log(self) -> list[str]:
        """The last lines of the log of the broker's process, also after its end; empty if it has no process of its own."""
    def kill(self) -> None:
        """End the broker at once, as `kill -9` would: it answers nothing more, hands over no partition and closes no
        log.

        A broker in a process of its own gets SIGKILL.

        Raises
        ------
        RuntimeError
            If the broker does not run.
        """
    def stop(self) -> None:
        """Stop the broker cleanly: other brokers first take over its partitions, and it closes its logs.

        When this returns, the other brokers know that it has stopped, if a controller can reach them.

        Raises
        ------
        RuntimeError
            If the broker does not run, or is paused.
        """
    def start(self) -> None:
        """Start the broker again, with its data and on its ports; it serves requests when this returns.

        Its replicas catch up afterwards: `cluster.wait_healthy()` waits for that.

        Raises
        ------
        RuntimeError
            If the broker runs.
        """
    def fail_requests(
        self,
        api: str,
        error: str | int,
        times: int | None = None,
        topic: TopicName | None = None,
        client_id: str | None = None,
    ) -> RequestFault:
        """Refuse requests of one API with an error, to test how clients handle it.

        Each response has the format of its API, so any client understands it. Requests between brokers are not
        affected. A produce request with `acks=0` has no response: its connection is closed instead. All faults end when
        the broker ends.

        Parameters
        ----------
        api : str
            Kafka's name of the API: "Produce", "Fetch", "Metadata", ...
        error : str or int
            Kafka's name of the error, or its code.
        times : int, optional
            The number of requests to refuse; by default all.
        topic : str or Topic, optional
            Refuse only the part of a request that concerns this topic, and execute the rest. A fetch request concerns a
            topic if its response has data of it.
        client_id : str, optional
            Refuse only requests of this client.

        Returns
        -------
        RequestFault
            It has the number of remaining requests, and can wait for the last one.

        Raises
        ------
        ValueError
            If a name is unknown.
        InvalidRequestError
            If the API's response has no field for an error, or none for the error of one topic.
        RuntimeError
            If the broker does not run.

        Examples
        --------
        >>> import strandline as sl
        >>> with sl.Cluster() as cluster:
        ...     topic = cluster.create_topic("flights")
        ...     fault = cluster.brokers[0].fail_requests("Produce", error="NOT_ENOUGH_REPLICAS", times=3)
        ...     with cluster.producer() as producer:
        ...         offset = producer.send("flights", "at the fourth try").result().offset
        ...     fault.wait()
        ...     print(offset, fault.remaining)
        0 0
        """
    def hold_requests(
        self,
        api: str,
        times: int | None = None,
        topic: TopicName | None = None,
        client_id: str | None = None,
        *,
        partition: int | None = None,
        min_offset: int | None = None,
        skip: int = 0,
    ) -> RequestFault:
        """Hold requests of one API: the broker executes them when the fault ends.

        Later requests on the same connection wait too. If the client closes the connection first, for example because
        it is killed or its request times out, the held request is never executed.

        Parameters
        ----------
        api : str
            Kafka's name of the API: "Produce", "OffsetCommit", ...
        times : int, optional
            The number of requests; by default all.
        topic : str or Topic, optional
            Only requests that name this topic. The fault applies to the whole request.
        client_id : str, optional
            Only requests of this client.
        partition : int, optional
            Only requests that name this partition.
        min_offset : int, optional
            Only requests that commit, fetch or acknowledge this offset or a later one.
        skip : int, default 0
            How many of these requests pass first.

        Returns
        -------
        RequestFault
            `wait()` returns when `times` requests are held, and `end()` releases them.

        Examples
        --------
        >>> import strandline as sl
        >>> with sl.Cluster() as cluster, cluster.producer() as producer:
        ...     topic = cluster.create_topic("flights")
        ...     fault = cluster.brokers[0].hold_requests("Produce", times=1)
        ...     delivery = producer.send("flights", "EWR-IAH")
        ...     fault.wait()
        ...     before = topic.record_count
        ...     fault.end()
        ...     print(before, delivery.result().offset)
        0 0
        """
    def delay_requests(
        self,
        api: str,
        seconds: Duration,
        times: int | None = None,
        topic: TopicName | None = None,
        client_id: str | None = None,
        *,
        partition: int | None = None,
        min_offset: int | None = None,
        skip: int = 0,
    ) -> RequestFault:
        """Execute requests of one API late. Later requests on the same connection wait too.

        Parameters
        ----------
        api : str
            Kafka's name of the API: "Produce", "OffsetCommit", ...
        seconds : float, str or timedelta
            The delay of each request, by the system clock.
        times, topic, client_id, partition, min_offset, skip
            Select the requests, as in `hold_requests`.

        Returns
        -------
        RequestFault
        """
    def hold_responses(
        self,
        api: str,
        times: int | None = None,
        topic: TopicName | None = None,
        client_id: str | None = None,
        *,
        partition: int | None = None,
        min_offset: int | None = None,
        skip: int = 0,
    ) -> RequestFault:
        """Execute requests of one API, and send their responses when the fault ends.

        Parameters
        ----------
        api : str
            Kafka's name of the API: "Produce", "OffsetCommit", ...
        times, topic, client_id, partition, min_offset, skip
            Select the requests, as in `hold_requests`.

        Returns
        -------
        RequestFault
        """
    def lose_responses(
        self,
        api: str,
        times: int | None = None,
        topic: TopicName | None = None,
        client_id: str | None = None,
        *,
        partition: int | None = None,
        min_offset: int | None = None,
        skip: int = 0,
    ) -> RequestFault:
        """Execute requests of one API, and close their connections instead of responding.

        The client cannot know whether the work was done. A producer without idempotence writes its records again.

        Parameters
        ----------
        api : str
            Kafka's name of the API: "Produce", "OffsetCommit", ...
        times, topic, client_id, partition, min_offset, skip
            Select the requests, as in `hold_requests`.

        Returns
        -------
        RequestFault
        """
    def record_requests(self, enabled: bool = True) -> None:
        """Begin an empty list of the requests of clients, which `requests` returns.

        Parameters
        ----------
        enabled : bool, default True
            With `False` the broker keeps its list and stops adding to it.
        """
    def requests(self, start: int = 0) -> Requests:
        """Return the requests of clients since `record_requests`, as a table; the broker keeps the last 100,000.

        Parameters
        ----------
        start : int, default 0
            The number of the first request to return.

        Returns
        -------
        Requests

        Raises
        ------
        RuntimeError
            If `record_requests` was not called since the broker started.
        """
    def advertise_versions(self, release: str | None) -> None:
        """Advertise only the API versions of an older release of Apache Kafka to clients.

        A request in a newer version closes its connection, as it does in that release. Nothing else about the broker's
        behaviour changes.

        Parameters
        ----------
        release : str or None
            From "2.1" to "4.3"; `None` for the broker's own versions.

        Raises
        ------
        ValueError
            If the release is unknown.
        """
    def wait_down(self, timeout: Duration = 30.0) -> None:
        """Wait until the broker no longer runs, because it was stopped or killed, or has died.

        Parameters
        ----------
        timeout : float, str or timedelta, default 30.0
            In seconds.

        Raises
        ------
        TimeoutError
            After `timeout`.
        """
    def pause(self) -> None:
        """Freeze the broker until `resume`, as SIGSTOP would: it neither sends nor receives.

        A broker in a process of its own gets SIGSTOP.

        Raises
        ------
        RuntimeError
            If the broker does not run.
        """
    def resume(self) -> None:
        """End a pause."""

@final
class RequestFault:
    """An injected fault: requests that one broker refuses, holds or delays, or whose responses it holds or loses.

    Created by `cluster.brokers[0].fail_requests`, `hold_requests`, `delay_requests`, `hold_responses` and
    `lose_responses`.

    Examples
    --------
    >>> import strandline as sl
    >>> with sl.Cluster() as cluster, cluster.producer() as producer:
    ...     broker = cluster.brokers[0]
    ...     fault = broker.fail_requests("Produce", "NOT_ENOUGH_REPLICAS", times=1)
    ...     _ = producer.send("orders", "tea").result()
    ...     fault.remaining
    0
    """
    @property
    def remaining(self) -> int | None:
        """The number of requests that the fault will still affect; `None` if there is no limit.

        Raises
        ------
        RuntimeError
            If the fault was ended, or the broker was restarted since.
        """
    def wait(self, timeout: Duration = 30.0) -> None:
        """Wait until the fault has affected the requested number of requests.

        A request whose response is held or lost has been executed by then.

        Parameters
        ----------
        timeout : float, str or timedelta, default 30.0
            In seconds.

        Raises
        ------
        TimeoutError
            After `timeout`.
        RuntimeError
            If the fault was ended, or the broker was restarted since.
        """
    def end(self) -> None:
        """End the fault: held and delayed requests are executed, and held responses are sent."""

@final
class Console:
    """A web page that shows a cluster; created by `Cluster.console` and `Client.console`.

    A notebook shows the page itself. It is served until `close()`, the end of its `with` block, or the end of its
    cluster or client.

    Examples
    --------
    >>> import strandline as sl
    >>> with sl.Cluster() as cluster, cluster.console() as console:
    ...     print(console.url)
    http://127.0.0.1:...
    """
    @property
    def url(self) -> str:
        """The address of the page."""
    def close(self) -> None:
        """Stop serving the page; a second call does nothing."""
    def __enter__(self) -> Self: ...
    def __exit__(self, *_exception: type[BaseException] | BaseException | TracebackType | None) -> None: ...
    def _repr_html_(self) -> str: ...

@final
class Disk:
    """The disk of one broker; `cluster.disk(1)`.

    Faults affect writes, and with `reads=True` also reads. Data that was read before stays valid, including tables that
    were read without a copy. A failed write leaves its first half on the disk, as a real disk may. Logs are read
    through memory maps: here a failed read is answered with the error, whereas a real disk that cannot read ends the
    process that touches the map (SIGBUS), and with it the broker.

    If a disk fails, or is full, and other brokers can lead, the broker behaves like Apache Kafka's: it ends, and the
    others take over its partitions. `cluster.brokers[1].state` is then "died", and `reason` has the cause. A single
    broker keeps running, and refuses what it cannot write or read (`KafkaStorageError`) until the disk works again. A
    disk stays broken when its broker is started again, until it is healed.

    >>> import strandline as sl
    >>> with sl.Cluster(brokers=3) as cluster:
    ...     topic = cluster.create_topic("flights", replication_factor=3, min_insync_replicas=2)
    ...     with cluster.producer(acks="all") as producer:
    ...         cluster.disk(1).fail()
    ...         offset = producer.send("flights", "without broker 1").result().offset
    ...     cluster.brokers[1].wait_down()
    ...     died = cluster.brokers[1].state
    ...     cluster.disk(1).heal()
    ...     cluster.brokers[1].start()
    ...     cluster.wait_healthy()
    ...     print(offset, died, cluster.brokers[1].state)
    0 died running
    """
    def fail(
        self, files: str | None = None, times: int | None = None, reads: bool = False, writes: bool = True
    ) -> None:
        """Let every write and sync fail from now on, with an I/O error.

        Parameters
        ----------
        files : str, optional
            Limits the fault to some files, by a pattern for the end of their paths ("*.log", "flights-0/*").
        times : int, optional
            The number of calls that fail, for a running broker; by default they fail until `heal`.
        reads : bool, default False
            Whether reads fail too.
        writes : bool, default True
            Whether writes and syncs fail.

        Raises
        ------
        RuntimeError
            If `times` is given and the broker does not run.
        """
    def fill(self, files: str | None = None, times: int | None = None) -> None:
        """Let the disk be full from now on: the broker refuses records, and keeps its reserve for everything else.

        With `files` or `times`, those writes find no space, whatever they are for.

        Parameters
        ----------
        files, times
            As in `fail`.

        Raises
        ------
        RuntimeError
            If `times` is given and the broker does not run.
        """
    def heal(self) -> None:
        """End all faults of this disk. Use `cluster.brokers[1].start()` to restart a broker that died of them."""

@final
class Network:
    """The network between the brokers of a cluster; `cluster.network`.

    Data that it holds back is not lost: it arrives when the network is healed, as with TCP. Clients can always reach
    every broker.

    Examples
    --------
    >>> import strandline as sl
    >>> with sl.Cluster(brokers=3) as cluster:
    ...     cluster.network.partition({0}, {1, 2})
    ...     cluster.network.heal()
    ...     cluster.wait_healthy()
    """
    def partition(self, *groups: AbstractSet[int]) -> None:
        """Cut all links between brokers of different groups: `partition({0}, {1, 2})`.

        Links within a group, and links of brokers that are in no group, stay as they are.

        Parameters
        ----------
        *groups : set of int
            Node ids.

        Raises
        ------
        ValueError
            If no broker has an id, or an id is in two groups.
        """
    def block(self, sender: int, receiver: int) -> None:
        """Cut one direction of a link: requests from `sender` do not reach `receiver`.

        Parameters
        ----------
        sender, receiver : int
            Node ids.

        Raises
        ------
        ValueError
            If no broker has an id.
        """
    def delay(self, seconds: Duration) -> None:
        """Delay everything that brokers send each other.

        Elections of a controller take longer. With more than 100 ms, set `controller.quorum.fetch.timeout.ms` and
        `controller.quorum.election.timeout.ms` to many times the delay.

        Parameters
        ----------
        seconds : float, str or timedelta
            0 ends the delay.
        """
    def drop(self, probability: float) -> None:
        """Break connections between brokers at random.

        Parameters
        ----------
        probability : float
            The probability, from 0 to 1, that a write closes its connection.
        """
    def heal(self) -> None:
        """Open all links, and end delays and drops."""

@final
class Clock:
    """The latest time that a `datetime` can represent.
    The clock of a cluster; `cluster.clock`.

    The clock of `Cluster(clock="manual")` is frozen until `advance` moves it. Everything that the broker does by time
    uses it: retention, compaction, session timeouts, the expiry of offsets, `log_append_time`. Clients still wait in
    the machine's time; clients that the cluster creates use its clock for the timestamps of their records.

    >>> from strandline import Cluster
    >>> with Cluster(clock="manual", log_retention_hours=168) as cluster:
    ...     topic = cluster.create_topic("flights")
    ...     with cluster.producer() as producer:
    ...         _ = producer.send("flights", "of last week")
    ...     before = cluster.clock.now
    ...     cluster.clock.advance("8d")
    ...     print(cluster.clock.now - before, topic.record_count)
    8 days, 0:00:00 0
    """
    @property
    def now(self) -> _datetime:
        """The current time, as a `datetime` in UTC."""
    @property
    def timestamp(self) -> int:
        """The current time in milliseconds since 1970, the unit of message timestamps."""
    def advance(self, duration: Duration) -> None:
        """Advance the clock, and wait until everything that became due is done.

        Each due task runs once, at the new time, as if the cluster had been suspended meanwhile: no group member has
        sent a heartbeat, and retention runs once. If one task schedules another at a later time, advance the clock
        again.

        Parameters
        ----------
        duration : str, float or timedelta
            Text such as "90s", "15m", "12h" or "7d", seconds, or a `timedelta`.

        Raises
        ------
        RuntimeError
            If the clock is not a manual one.
        """

@final
class Client(_Connected):
    """A client of any Kafka cluster; created by `connect`.

    It has the same producers, consumers, topics and admin client as a `Cluster`.

    Examples
    --------
    >>> import strandline as sl
    >>> with sl.Cluster() as cluster, sl.connect(cluster.bootstrap_servers) as client:
    ...     _ = client.create_topic("orders")
    ...     client.topics()
    ['orders']
    """
    @property
    def bootstrap_servers(self) -> str:
        """The addresses of the cluster: `host:port,...`."""
    def snapshot(
        self,
        path: PathName,
        *,
        topics: Topics | None = None,
        mask: Mask | None = None,
    ) -> None:
        """Write a snapshot of this cluster, read through the protocol: of any Kafka cluster.

        It has the records with their offsets, timestamps and headers, the configs of the topics, the offsets and configs
        of all kinds of groups, and the ACLs, quotas and users that this client may read. No cluster
        returns passwords, so these users cannot log in until the new cluster sets new ones. A slice of production becomes
        the fixture of a test: `Cluster(from_snapshot=...)`.

        Parameters
        ----------
        path : path-like
            A new folder, or a file whose name ends in `.tar.zst`. An older snapshot there is replaced.
        topics : str, Topic or list of those, optional
            The topics to copy; by default all but internal ones.
        mask : list of str or callable, optional
            What replaces personal details on the way. Names are those of fields of JSON values, as in `"card.number"`;
            `"key"` is the record's key, and `"header:user"` a header. Each text becomes a pseudonym, the same one wherever it
            comes again, and a number 0. A function gets the topic, the key and the value, and returns the new key and value as
            `bytes` or `None`. If it has a parameter `headers`, it also gets a list of their names and values, and returns the
            new one as third.

        Raises
        ------
        InvalidRequestError
            If `mask` names a field or a header that no record has.

        Examples
        --------
        >>> import tempfile
        >>> import strandline as sl
        >>> folder = tempfile.TemporaryDirectory()
        >>> with sl.Cluster() as cluster, sl.connect(cluster.bootstrap_servers) as client:
        ...     with client.producer() as producer:
        ...         delivery = producer.send("orders", key="4711", value='{"name": "Ann", "total": 20}')
        ...     client.snapshot(folder.name + "/orders", mask=lambda topic, key, value: (key, b"{}"))
        >>> with sl.Cluster(from_snapshot=folder.name + "/orders") as cluster:
        ...     [(order.key, order.value) for order in cluster.consumer("orders", start="earliest", stop_at_end=True)]
        [(b'4711', b'{}')]
        """
    def close(self) -> None:
        """Close the producers and consumers that this client created; a second call does nothing."""

class _Producers:
    """The texts that `Producer` and `AsyncProducer` share."""

    def flush(self, *args: Any, **kwargs: Any) -> Any:
        """Send all accepted records without waiting for `linger_ms`, and wait until each is written or has failed.

        The result of each record is in its delivery. Records that were not written are logged as an error, unless
        their deliveries were checked before.

        Parameters
        ----------
        timeout : float, optional
            In seconds; by default there is no limit.

        Raises
        ------
        RequestTimedOutError
            After `timeout`.
        """
    def close(self, *args: Any, **kwargs: Any) -> Any:
        """Send all accepted records and close the producer; a second call does nothing.

        Records that were not written are logged, as by `flush`.

        Parameters
        ----------
        timeout : float, optional
            In seconds; by default the limit of a delivery (`delivery_timeout_ms`). Records that are not written by
            then are given up, and their deliveries raise `ClosedError`.
        """
    def partitions_for(self, *args: Any, **kwargs: Any) -> Any:
        """Return the current partitions of a topic.

        Parameters
        ----------
        topic : str

        Returns
        -------
        list of int

        Examples
        --------
        >>> from strandline import Cluster
        >>> with Cluster() as cluster:
        ...     _ = cluster.create_topic("flights", num_partitions=4)
        ...     cluster.producer().partitions_for("flights")
        [0, 1, 2, 3]
        """

@final
class Producer(_Producers):
    """Sends records to a cluster; any number of threads may share one.

    Created by `Cluster.producer` and `Client.producer`, or with a cluster's address: `Producer("host:9092")`. Records
    are collected in one batch per partition, which is sent when it is full (`batch_size`) or has waited long enough
    (`linger_ms`). The key selects the partition, as in Kafka's own clients; records without a key go to one partition
    after another, a batch at a time.

    Parameters
    ----------
    bootstrap_servers : str or list of str
        Addresses of brokers, as in `connect`.
    config, **configs
        Kafka's producer keys, as in `Cluster.producer`.

    Examples
    --------
    >>> from strandline import Cluster
    >>> with Cluster() as cluster:
    ...     with cluster.producer(linger_ms=20, compression_type="lz4") as producer:
    ...         for flight in (b"EWR-IAH", b"LGA-IAH"):
    ...             _ = producer.send("flights", key=b"UA", value=flight)
    ...     cluster.topic("flights").record_count
    2
    """
    def __new__(
        cls,
        bootstrap_servers: str | Sequence[str] | Configs | None = None,
        *,
        config: Settings | None = None,
        **configs: ConfigValue,
    ) -> Self: ...
    def send(
        self,
        topic: TopicName,
        value: Payload | ProtobufMessage | None = None,
        key: Payload | ProtobufMessage | None = None,
        partition: int | None = None,
        timestamp: Moment | None = None,
        headers: Headers | None = None,
        *,
        value_format: ValueFormat | None = None,
        schema: Schema | None = None,
        key_format: ValueFormat | None = None,
        key_schema: Schema | None = None,
    ) -> Delivery:
        """Accept a record for sending, and return at once.

        It waits, up to `max_block_ms` (a minute by default), only while the topic's metadata is unknown or
        `buffer_memory` (32 MiB) is used up.

        Parameters
        ----------
        topic : str
        value : bytes, str, dict, list, dataclass or pydantic model, optional
            Anything with a buffer is sent as it is, `str` as UTF-8, and the others as JSON. `None` is a tombstone.
        key : bytes, str, dict, list, dataclass or pydantic model, optional
            Like `value`.
        partition : int, optional
            By default the key selects the partition, or the producer if there is no key.
        timestamp : int, datetime, date or str, optional
            The time of the event: milliseconds since 1970 (also as text), a `datetime` or `date`, pandas' or
            numpy's, or ISO 8601. A time without a zone is in UTC. By default the current time. The first time that
            is older than the retention of the topic causes a warning.
        headers : dict or list of pairs, optional
            Names (`str`) and values (bytes, `str` or `None`).
        value_format : {"json", "json-schema", "avro", "protobuf"}, optional
            By default "json"; with `schema` its language, or for a model or Arrow that of the topic's subject if it has
            one. The others need a schema registry, and without `schema` they use the latest schema of that subject.
        schema : Schema, optional
            A schema of Arrow, a pydantic model, a dataclass, the text of an Avro, Protobuf or JSON schema, or a
            generated Protobuf class. The first call registers it. Values are converted to its types if that is exact.
        key_format, key_schema : optional
            The same for the key.

        Returns
        -------
        Delivery
            The pending result of the record.

        Raises
        ------
        ValueError
            If the value or the key does not fit its schema. The error names the field, its value and its type.
        BufferExhaustedError
            If `buffer_memory` is still used up after `max_block_ms`.
        InvalidRequestError
            If the topic has no such partition, or the timestamp is negative.
        MessageTooLargeError
            If the record is larger than `max_request_size`.
        KafkaError
            If the topic's metadata is not available after `max_block_ms`: the last error.

        Examples
        --------
        >>> from strandline import Cluster
        >>> with Cluster() as cluster, cluster.producer() as producer:
        ...     sent = producer.send("flights", b"EWR-IAH", key="UA", headers={"source": b"nycflights13"})
        ...     sent.result(timeout=10).offset
        0
        """
    def send_table(
        self,
        topic: TopicName,
        data: ArrowStream | ArrowArray | Sequence[Mapping[str, Any] | Dataclass | Model | ProtobufMessage],
        *,
        key: str | list[str] | None = None,
        key_format: Literal["binary", "text", "utf8"] | ValueFormat | None = None,
        key_schema: Schema | None = None,
        keep: bool = False,
        keep_key: bool = False,
        value: str | list[str] | None = None,
        value_format: ValueFormat | None = None,
        schema: Schema | None = None,
        partition: int | str | None = None,
        timestamp: str | None = None,
        headers: str | None = None,
        tombstones: str | None = None,
        allow_nan: bool = False,
        pace: float | None = None,
    ) -> SentTable:
        """Send the rows of a table as records, and wait until each is written or known to have failed.

        The table is read batch by batch, so it may be larger than memory; no row becomes a Python object. While
        `buffer_memory` is used up this waits, as `send` does. Rows that fail are also logged as an error.

        Parameters
        ----------
        topic : str
        data : table
            Any object with Arrow's PyCapsule interface (`__arrow_c_stream__` or `__arrow_c_array__`): tables,
            batches and readers of pyarrow, frames of polars and pandas, relations of DuckDB, a scan of a topic.
            Or a list of dicts, which needs pyarrow; a field that a dict lacks is null, or its default. With
            `schema`, the list may have models, dataclasses or Protobuf messages.
        key : str or list of str, optional
            A column: bytes and text are sent unchanged, numbers big-endian, as in Kafka's serializers and
            `scan(key_format="int64")`. A list of columns becomes a JSON object. By default the key is null.
            Unlike in `strandline load`, a number is not sent as text, and the column is not in the value
            without `keep`.
        key_format : {"binary", "text", "json", "json-schema", "avro", "protobuf"}, optional
            "text" sends the column `key` as text, such as `b"42"`. The last four are as in `send`.
        key_schema : Schema, optional
            The schema of the keys, as in `send`.
        keep : bool, default False
            Whether the default value also has the columns of `key` and `timestamp`.
        keep_key : bool, default False
            The same for the columns of `key` alone.
        value : str or list of str, optional
            Like `key`. By default a JSON object of all columns without another use.
        partition : int or str, optional
            A number, or a column of numbers. By default the key selects the partition, or the producer if there is
            no key.
        value_format : {"json", "json-schema", "avro", "protobuf"}, optional
            The default is as in `send`. All formats but "json" need a schema registry. For these and without
            `schema`, the value has the schema of the topic's subject if the columns fit into it, and otherwise one
            that is inferred from the columns and registered.
        schema : Schema, optional
            The schema of the values, as in `send`. A row that does not fit it fails. A column that it names is in
            the value, even if it is the key or the timestamp too.
        tombstones : str, optional
            A column of booleans. A row with `True` becomes a record without a value, which deletes its key from a
            compacted topic.
        allow_nan : bool, default False
            Whether "json" has `NaN` and `Infinity`, which scans and Python's `json` read, instead of null.
        timestamp : str, optional
            A column: timestamps (without a zone: UTC), dates, or int64 milliseconds since 1970. A null means the
            current time, which is also the default.
        pace : float, optional
            Replay the rows as if they were live: this many seconds of the column `timestamp` pass in one second, so
            3600 is an hour a second. The rows keep their order and their timestamps; an older row follows at once.
        headers : str, optional
            A column of `list<struct<key, value>>`, as in a scan, or of maps, dicts or lists of pairs.

        Returns
        -------
        SentTable
            How many rows were written, to which offsets, and which rows failed, each with its exception.

        Raises
        ------
        TypeError
            If `data` has no Arrow interface.
        ValueError
            If an argument is invalid (a missing column, a type without a byte format), before anything is sent; or
            if the data ends with an error, after the rows before it were sent.
        SchemaRegistryError
            If the registry refuses the schema, for example because it is not compatible with earlier ones.

        Examples
        --------
        >>> import polars as pl
        >>> from strandline import Cluster
        >>> flights = pl.DataFrame({"carrier": ["UA", "AA"], "to": ["IAH", "MIA"], "delay": [11, None]})
        >>> with Cluster() as cluster, cluster.producer() as producer:
        ...     sent = producer.send_table("flights", flights, key="carrier")
        ...     topic = cluster.topic("flights")
        ...     values = topic.scan(value_format="text").to_pyarrow()["value"].to_pylist()
        ...     copied = producer.send_table("copy", topic.scan(), key="key", value="value", timestamp="timestamp")
        >>> sent
        SentTable(rows=2, partitions={0: SentPartition(rows=2, first_offset=0, last_offset=1)}, failed=[])
        >>> values
        ['{"to":"IAH","delay":11}', '{"to":"MIA","delay":null}']
        >>> copied.rows
        2
        """
    def flush(self, timeout: Duration | None = None) -> None: ...
    def close(self, timeout: Duration | None = None) -> None: ...
    def partitions_for(self, topic: TopicName) -> list[int]: ...
    def transaction(self) -> Transaction:
        """Return a transaction, for a `with` block: committed at its end, aborted if it raises an exception.

        The producer needs a `transactional_id`. It names the work, and stays the same when the program starts again.
        The first transaction waits until those of earlier producers with the same id have ended; these producers can
        no longer write. Outside of a transaction, such a producer sends no records.

        Returns
        -------
        Transaction

        Raises
        ------
        InvalidRequestError
            On entering the block: without a `transactional_id`, or while another transaction is open.
        TransactionAbortableError
            On leaving it: if a record was not written, or if the transaction was open for longer than
            `transaction_timeout_ms` (a minute). Nothing is committed, and the next transaction may try again.
        ProducerFencedError
            On leaving it: if another producer has the same `transactional_id`. On clusters before Kafka 4.0 also after
            the time-out.
        """
    @property
    def produce(self) -> NoReturn:
        """Not available: confluent-kafka's `produce` is `send`."""
    @property
    def poll(self) -> NoReturn:
        """Not available: records are sent in the background, without confluent-kafka's `poll`."""
    @property
    def init_transactions(self) -> NoReturn:
        """Not available: use `transaction`."""
    def __enter__(self) -> Self: ...
    def __exit__(self, *_exception: type[BaseException] | BaseException | TracebackType | None) -> None: ...

@final
class AsyncProducer(_Producers):
    """A `Producer` for asyncio, or any event loop of its kind; any number of tasks, loops and threads may share one.

    Created by `Cluster.async_producer` and `Client.async_producer`, or with a cluster's address. It is ready at once,
    and ends with `await close()` or at the end of its `async with` block. `await producer.send(...)` returns when the
    record is written. Without the `await`, `send` accepts the record and returns at once, and its result can be awaited
    later, alone or with others.

    Parameters
    ----------
    bootstrap_servers, config, **configs
        As in `Producer`.

    Examples
    --------
    >>> import asyncio
    >>> from strandline import Cluster
    >>> async def main():
    ...     async with Cluster() as cluster, cluster.async_producer(linger_ms=20) as producer:
    ...         first = await producer.send("flights", key=b"UA", value=b"EWR-IAH")
    ...         rest = await asyncio.gather(*[producer.send("flights", str(number)) for number in range(100)])
    ...         return first.offset, rest[-1].offset
    >>> asyncio.run(main())
    (0, 100)
    """
    def __new__(
        cls,
        bootstrap_servers: str | Sequence[str] | Configs | None = None,
        *,
        config: Settings | None = None,
        **configs: ConfigValue,
    ) -> Self: ...
    def send(
        self,
        topic: TopicName,
        value: Payload | ProtobufMessage | None = None,
        key: Payload | ProtobufMessage | None = None,
        partition: int | None = None,
        timestamp: Moment | None = None,
        headers: Headers | None = None,
        *,
        value_format: ValueFormat | None = None,
        schema: Schema | None = None,
        key_format: ValueFormat | None = None,
        key_schema: Schema | None = None,
    ) -> AsyncDelivery:
        """Accept a record for sending, and return an awaitable of its metadata.

        The call itself accepts the record, so records are sent in the order of the calls, whether or not they are
        awaited. It never waits. While the topic's metadata is unknown or `buffer_memory` (32 MiB) is used up,
        records wait in a line, each up to `max_block_ms`. This line may use up to `buffer_memory` once more.
        Cancelling the wait does not cancel the record. Only the first record with a schema waits, for the registry.

        Parameters
        ----------
        topic, value, key, partition, timestamp, headers, value_format, schema, key_format, key_schema
            As in `Producer.send`.

        Returns
        -------
        AsyncDelivery
            It is done when the record is written, and returns its `RecordMetadata`.

        Raises
        ------
        BufferExhaustedError
            If the line is full too, because the program sends without ever awaiting.
        MessageTooLargeError
            If the record is larger than `max_request_size`.

        Examples
        --------
        >>> import asyncio
        >>> from strandline import Cluster
        >>> async def main():
        ...     async with Cluster() as cluster, cluster.async_producer() as producer:
        ...         return await producer.send("flights", b"EWR-IAH", key="UA", timestamp="2013-01-01T10:00Z")
        >>> asyncio.run(main())
        RecordMetadata(topic='flights', partition=0, offset=0, timestamp=1357034400000)
        """
    def send_table(
        self,
        topic: TopicName,
        data: ArrowStream | ArrowArray | Sequence[Mapping[str, Any] | Dataclass | Model | ProtobufMessage],
        *,
        key: str | list[str] | None = None,
        key_format: Literal["binary", "text", "utf8"] | ValueFormat | None = None,
        key_schema: Schema | None = None,
        keep: bool = False,
        keep_key: bool = False,
        value: str | list[str] | None = None,
        value_format: ValueFormat | None = None,
        schema: Schema | None = None,
        partition: int | str | None = None,
        timestamp: str | None = None,
        headers: str | None = None,
        tombstones: str | None = None,
        allow_nan: bool = False,
        pace: float | None = None,
    ) -> Coroutine[Any, Any, SentTable]:
        """Send the rows of a table as records, and wait until each is written or known to have failed.

        The table is read in a thread. If the wait is cancelled, only the rows that were accepted by then are sent.

        Parameters
        ----------
        topic, data, key, key_format, key_schema, keep, keep_key, value, value_format, schema
            As in `Producer.send_table`.
        partition, timestamp, headers, tombstones, allow_nan, pace
            As in `Producer.send_table`, with the same result and errors.

        Examples
        --------
        >>> import asyncio
        >>> import polars as pl
        >>> from strandline import Cluster
        >>> async def main():
        ...     async with Cluster() as cluster, cluster.async_producer() as producer:
        ...         return await producer.send_table("flights", pl.DataFrame({"carrier": ["UA", "AA"]}))
        >>> asyncio.run(main()).rows
        2
        """
    def flush(self, timeout: Duration | None = None) -> Coroutine[Any, Any, None]: ...
    def close(self, timeout: Duration | None = None) -> Coroutine[Any, Any, None]: ...
    def partitions_for(self, topic: TopicName) -> Coroutine[Any, Any, list[int]]: ...
    def transaction(self) -> AsyncTransaction:
        """Return a transaction, for a `async with` block: committed at its end, aborted if it raises an exception.

        The producer needs a `transactional_id`. It names the work, and stays the same when the program starts again.
        The first transaction waits until those of earlier producers with the same id have ended; these producers can
        no longer write. Outside of a transaction, such a producer sends no records.

        Returns
        -------
        AsyncTransaction

        Raises
        ------
        InvalidRequestError
            On entering the block: without a `transactional_id`, or while another transaction is open.
        TransactionAbortableError
            On leaving it: if a record was not written, or if the transaction was open for longer than
            `transaction_timeout_ms` (a minute). Nothing is committed, and the next transaction may try again.
        ProducerFencedError
            On leaving it: if another producer has the same `transactional_id`. On clusters before Kafka 4.0 also after
            the time-out.
        """
    def __aenter__(self) -> Coroutine[Any, Any, Self]: ...
    def __aexit__(
        self, *_exception: type[BaseException] | BaseException | TracebackType | None
    ) -> Coroutine[Any, Any, None]: ...

class _Transactions:
    """The texts that `Transaction` and `AsyncTransaction` share."""

    def send_offsets(self, *args: Any, **kwargs: Any) -> Any:
        """Commit offsets of a consumer's group with the transaction: they take effect if it is committed.

        So a program that reads messages, and writes what follows from them, handles each message exactly once, even
        if it is killed and started again. After an abort the consumer continues after the messages that it
        returned: seek to `consumer.committed()` to handle them again.

        Parameters
        ----------
        consumer : Consumer, AsyncConsumer or Stream
            With a `group_id`, and with `enable_auto_commit=False` or, for a stream, `commit=False`.
        offsets : dict or Message, optional
            As in `Consumer.commit`. By default the offsets after all returned messages; in a handler of
            `Consumer.process`, those of its partition with its message as done.

        Raises
        ------
        IllegalGenerationError, UnknownMemberIdError, RebalanceInProgressError
            If the partitions now belong to another member. The transaction can then only be aborted.
        InvalidRequestError
            If the consumer has no group, or commits its offsets itself.

        Examples
        --------
        >>> from strandline import Cluster
        >>> with Cluster() as cluster, cluster.producer(transactional_id="copy") as producer:
        ...     with cluster.producer() as orders:
        ...         _ = orders.send("orders", "order 1")
        ...     options = {"start": "earliest", "enable_auto_commit": False}
        ...     with cluster.consumer("orders", group_id="copy", **options) as consumer:
        ...         messages = consumer.poll(timeout=30)
        ...         with producer.transaction() as tx:
        ...             for message in messages:
        ...                 _ = producer.send("invoices", message.value)
        ...             tx.send_offsets(consumer)
        ...         [committed.offset for committed in consumer.committed().values()]
        [1]
        """
    def abort(self, *args: Any, **kwargs: Any) -> Any:
        """Abort the transaction before the end of its block. The rest of the block cannot send records."""

@final
class Transaction(_Transactions):
    """A transaction of a `Producer`: the result of `Producer.transaction`, to be used with `with`.

    All records that the producer sends within the block belong to the transaction. It is committed at the end of the
    block, and aborted if the block raises an exception. Consumers with `isolation_level="read_committed"` see all of its
    records after the commit, and none of them before the commit or after an abort.

    Examples
    --------
    >>> from strandline import Cluster
    >>> with Cluster() as cluster, cluster.producer(transactional_id="billing") as producer:
    ...     with producer.transaction():
    ...         _ = producer.send("invoices", "invoice 1")
    ...         _ = producer.send("ledger", "42.00")
    ...     with producer.transaction() as tx:
    ...         _ = producer.send("invoices", "invoice 2")
    ...         tx.abort()
    ...     options = {"start": "earliest", "isolation_level": "read_committed", "stop_at_end": True}
    ...     [message.value for message in cluster.consumer("invoices", **options)]
    [b'invoice 1']
    """
    def send_offsets(
        self, consumer: Consumer | AsyncConsumer | Stream, offsets: Offsets | Message | None = None
    ) -> None: ...
    def abort(self) -> None: ...
    def __enter__(self) -> Self: ...
    def __exit__(self, *exception: type[BaseException] | BaseException | TracebackType | None) -> None: ...

@final
class AsyncTransaction(_Transactions):
    """A transaction of an `AsyncProducer`, to be used with `async with`; otherwise like `Transaction`.

    Examples
    --------
    >>> import asyncio
    >>> from strandline import Cluster
    >>> async def main():
    ...     async with Cluster() as cluster, cluster.async_producer(transactional_id="billing") as producer:
    ...         async with producer.transaction():
    ...             first = producer.send("invoices", "invoice 1")
    ...             second = producer.send("invoices", "invoice 2")
    ...         return (await first).offset, (await second).offset
    >>> asyncio.run(main())
    (0, 1)
    """
    def send_offsets(
        self, consumer: Consumer | AsyncConsumer | Stream, offsets: Offsets | Message | None = None
    ) -> Coroutine[Any, Any, None]: ...
    def abort(self) -> Coroutine[Any, Any, None]: ...
    def __aenter__(self) -> Coroutine[Any, Any, Self]: ...
    def __aexit__(
        self, *exception: type[BaseException] | BaseException | TracebackType | None
    ) -> Coroutine[Any, Any, None]: ...

@final
class Delivery:
    """The pending or final result of a record that was sent.

    Wait for it with `result()`, poll it with `done()`, or `await` it in asyncio. Records of one batch are done
    together. A delivery that is done can be pickled.

    >>> from strandline import Cluster
    >>> with Cluster() as cluster, cluster.producer() as producer:
    ...     delivery = producer.send("flights", value=b"EWR-IAH")
    ...     delivery.result(timeout=10).offset
    0
    """
    def result(self, timeout: Duration | None = None) -> RecordMetadata:
        """Wait until the record is written, and return its metadata.

        Parameters
        ----------
        timeout : float, optional
            In seconds. By default the wait ends after `delivery_timeout_ms` at the latest.

        Raises
        ------
        RequestTimedOutError
            After `timeout`. The record may still be written later.
        KafkaError
            If the record was not written: the broker's error.
        """
    @property
    def get(self) -> NoReturn:
        """Not available: kafka-python's `get` is `result`."""
    def done(self) -> bool:
        """Return whether the result of the record is known."""
    def __await__(self) -> Generator[object, None, RecordMetadata]: ...

@final
class AsyncDelivery(Coroutine[Any, Any, RecordMetadata]):
    """The result of a record that `AsyncProducer.send` accepted: `await` it for its `RecordMetadata`.

    It is an asyncio future, bound to the event loop in which the record was sent: `asyncio.gather`, `wait_for` and
    `shield` accept it, and `create_task` makes a task of it (which `asyncio.wait` requires). Records of one batch are
    done together. Awaiting it is optional: the record is sent anyway, even if the wait is cancelled.

    >>> import asyncio
    >>> from strandline import Cluster
    >>> async def main():
    ...     async with Cluster() as cluster, cluster.async_producer() as producer:
    ...         sent = [producer.send("flights", carrier) for carrier in ("UA", "AA", "B6")]
    ...         return [metadata.offset for metadata in await asyncio.gather(*sent)]
    >>> asyncio.run(main())
    [0, 1, 2]
    """

    _asyncio_future_blocking: bool
    @property
    def _cancel_message(self) -> object: ...
    def _make_cancelled_error(self) -> BaseException: ...
    def result(self) -> RecordMetadata:
        """Return the record's metadata, once it is known.

        Raises
        ------
        InvalidStateError
            If the result is not known yet.
        CancelledError
            If the wait was cancelled.
        KafkaError
            If the record was not written: the broker's error.
        """
    def exception(self) -> BaseException | None:
        """Return the exception if the record was not written, and `None` if it was.

        Raises
        ------
        InvalidStateError
            If the result is not known yet.
        CancelledError
            If the wait was cancelled.
        """
    def done(self) -> bool:
        """Return whether the result is known or the wait was cancelled."""
    def cancelled(self) -> bool:
        """Return whether the wait was cancelled."""
    def cancel(self, msg: object = None) -> bool:
        """Cancel the wait for everything that awaits this delivery. The record is sent anyway.

        Parameters
        ----------
        msg : object, optional
            The argument of the `CancelledError`.

        Returns
        -------
        bool
            `False` if the delivery is already done.
        """
    def add_done_callback(self, fn: Callable[[AsyncDelivery], object], *, context: Context | None = None) -> None:
        """Let the event loop call a function with this delivery once it is done.

        Parameters
        ----------
        fn : callable
        context : contextvars.Context, optional
            The context in which it runs.
        """
    def remove_done_callback(self, fn: Callable[[AsyncDelivery], object]) -> int:
        """Remove a function from the callbacks.

        Parameters
        ----------
        fn : callable

        Returns
        -------
        int
            How often it was registered.
        """
    def get_loop(self) -> AbstractEventLoop:
        """Return the event loop of this delivery."""
    def __await__(self) -> Generator[Any, None, RecordMetadata]: ...
    def __iter__(self) -> Generator[Any, None, RecordMetadata]: ...
    def __next__(self) -> Self: ...
    def send(self, _value: object) -> Self:
        """Part of the coroutine protocol: asyncio drives coroutines with it."""
    def throw(self, kind: object, value: object = None, _traceback: object = None) -> Self:
        """Part of the coroutine protocol: raises the given exception."""
    def close(self) -> None:
        """Part of the coroutine protocol: does nothing."""

@final
class RecordMetadata:
    """The topic, partition, offset and timestamp of a record that was sent.

    Parameters
    ----------
    topic : str
    partition : int
    offset : int or None
        `None` if the broker did not return it, as with `acks=0`.
    timestamp : int
        Milliseconds since 1970.

    Examples
    --------
    >>> from strandline import RecordMetadata
    >>> RecordMetadata("flights", 0, 41, 1357034400000)
    RecordMetadata(topic='flights', partition=0, offset=41, timestamp=1357034400000)
    """
    def __new__(cls, topic: str, partition: int, offset: int | None, timestamp: int) -> Self: ...
    @property
    def topic(self) -> str:
        """The topic."""
    @property
    def partition(self) -> int:
        """The partition."""
    @property
    def offset(self) -> int | None:
        """The offset; `None` if the broker did not return it, as with `acks=0`."""
    @property
    def timestamp(self) -> int:
        """Milliseconds since 1970: the record's own, or the broker's (log append time)."""
    def __eq__(self, other: object, /) -> bool: ...
    def __ne__(self, other: object, /) -> bool: ...
    def __hash__(self) -> int: ...

@disjoint_base
class Message:
    """A record that a consumer returns: its partition, offset, timestamp, key, value and headers.

    It can be pickled, and so be sent to another process. Tests can create messages with the constructor.

    Parameters
    ----------
    topic : str
    partition, offset : int
    timestamp : int, default -1
        Milliseconds since 1970; -1 means that there is none.
    key, value : bytes or str, optional
        A `str` is stored as UTF-8.
    headers : dict or list of pairs, optional
        Names (`str`) and values (bytes, `str` or `None`).
    leader_epoch : int, optional
        The epoch of the leader that wrote the record.

    Examples
    --------
    >>> from strandline import Cluster
    >>> with Cluster() as cluster:
    ...     cluster.producer().send("flights", key=b"UA", value=b"EWR-IAH").result().offset
    ...     (message,) = cluster.consumer("flights", start="earliest", stop_at_end=True)
    ...     message.key, message.value, message.partition, message.offset
    0
    (b'UA', b'EWR-IAH', 0, 0)
    """
    def __new__(
        cls,
        topic: str,
        partition: int,
        offset: int,
        timestamp: int = -1,
        key: Bytes | None = None,
        value: Bytes | None = None,
        headers: Headers | None = None,
        leader_epoch: int | None = None,
    ) -> Self: ...
    @property
    def topic(self) -> str:
        """The topic."""
    @property
    def partition(self) -> int:
        """The partition."""
    @property
    def offset(self) -> int:
        """The offset in the partition."""
    @property
    def timestamp(self) -> int:
        """The timestamp in milliseconds since 1970: when the producer created the record, or when the broker appended it
        (log append time). -1 if there is none.
        """
    @property
    def datetime(self) -> _datetime | None:
        """The timestamp as a `datetime` in UTC; `None` if there is none."""
    @property
    def key(self) -> bytes | None:
        """The key, or `None`."""
    @property
    def value(self) -> bytes | None:
        """The value; `None` is a tombstone, which deletes its key in a compacted topic."""
    def json(self, part: Literal["value", "key"] = "value") -> Any:
        """Return the value as Python objects, read as JSON; `None` if there is no value.

        Parameters
        ----------
        part : {"value", "key"}, default "value"

        Raises
        ------
        ValueError
            If it is not JSON.

        Examples
        --------
        >>> from strandline import Message
        >>> Message("flights", 0, 0, value='{"delay": 11}').json()
        {'delay': 11}
        """
    @property
    def error(self) -> NoReturn:
        """Not available: a consumer raises its errors."""
    def decode(self, part: Literal["value", "key"] = "value") -> Any:
        """Return the value as Python objects, by its schema: a dict for a record of Avro, Protobuf or JSON Schema.

        Parameters
        ----------
        part : {"value", "key"}, default "value"

        Returns
        -------
        object
            With `datetime`, `Decimal` and `bytes` as the schema says; `None` if there is no value.

        Raises
        ------
        ValueError
            If the value has no schema, or cannot be decoded by it. A JSON Schema is not validated.
        SchemaRegistryError
            If the registry does not know its schema.
        InvalidRequestError
            If the client of the message has no schema registry.

        Examples
        --------
        >>> import polars as pl
        >>> from strandline import Cluster
        >>> with Cluster(schema_registry=True) as cluster, cluster.producer() as producer:
        ...     _ = producer.send_table("flights", pl.DataFrame({"carrier": ["UA"], "delay": [11]}), value_format="avro")
        ...     (message,) = cluster.consumer("flights", start="earliest", stop_at_end=True)
        ...     print(message.decode())
        {'carrier': 'UA', 'delay': 11}
        """
    @property
    def headers(self) -> list[tuple[str, bytes | None]]:
        """The headers in their order, including duplicates: a list of (key, value or `None`)."""
    @property
    def leader_epoch(self) -> int | None:
        """The epoch of the leader that wrote the record; `None` if the broker did not return it."""
    def _repr_html_(self) -> str: ...
    def __eq__(self, other: object, /) -> bool: ...
    def __ne__(self, other: object, /) -> bool: ...
    def __hash__(self) -> int: ...

class _Consumers:
    """The texts that `Consumer` and `AsyncConsumer` share."""

    def subscribe(self, *args: Any, **kwargs: Any) -> Any:
        """Subscribe to topics, by their names or a pattern. This replaces the previous subscription.

        With a `group_id` the group shares the partitions. `poll` and iteration call the callbacks, with lists of
        `TopicPartition`, and raise their exceptions. An `AsyncConsumer` awaits callbacks that are `async`.

        Parameters
        ----------
        topics : list of str, optional
        pattern : str or re.Pattern, optional
            Instead of `topics`: all topics whose whole name matches, including topics that are created later, in
            the syntax of Rust's `regex`. This needs a group.
        on_assign : callable, optional
            Called after partitions were assigned.
        on_revoke : callable, optional
            Called before partitions are revoked, also by `close` and `unsubscribe`: offsets can still be committed.
        on_lost : callable, optional
            Called when the partitions already belong to another member; by default `on_revoke`.

        Raises
        ------
        InvalidRequestError
            If the pattern is invalid, or there is no group for it.
        """
    def assign(self, partitions: Partitions) -> None:
        """Read exactly these partitions, without group assignment.

        Partitions that are already assigned keep their positions.

        Parameters
        ----------
        partitions : list of TopicPartition

        Raises
        ------
        InvalidRequestError
            If the group assigns the partitions: call `unsubscribe` first.
        """
    def unsubscribe(self, *args: Any, **kwargs: Any) -> Any:
        """Stop reading and leave the group, after `on_revoke` and the commit, as `close` does."""
    def subscription(self) -> list[str]:
        """Return the subscribed topics; for a pattern, the topics that match now."""
    def assignment(self) -> list[TopicPartition]:
        """Return the partitions that are assigned now."""
    def seek(self, partition: Partition, offset: int) -> None:
        """Continue from this offset in an assigned partition.

        Parameters
        ----------
        partition : TopicPartition
        offset : int
        """
    def seek_to_beginning(self, partitions: Partitions | None = None) -> None:
        """Continue from the first available record.

        Parameters
        ----------
        partitions : list of TopicPartition, optional
            By default all assigned partitions.
        """
    def seek_to_end(self, partitions: Partitions | None = None) -> None:
        """Continue after the last record.

        Parameters
        ----------
        partitions : list of TopicPartition, optional
            By default all assigned partitions.
        """
    def seek_to_timestamp(self, timestamp: Moment, partitions: Partitions | None = None) -> None:
        """Continue from the first record at or after a time; from the end if there is none.

        Parameters
        ----------
        timestamp : int, datetime, date or str
            As in `Producer.send`.
        partitions : list of TopicPartition, optional
            By default all assigned partitions.
        """
    def pause(self, partitions: Partitions) -> None:
        """Return no messages of these partitions until they are resumed.

        Parameters
        ----------
        partitions : list of TopicPartition
        """
    def resume(self, partitions: Partitions) -> None:
        """Return messages of these partitions again.

        Parameters
        ----------
        partitions : list of TopicPartition
        """
    def paused(self) -> list[TopicPartition]:
        """Return the paused partitions."""
    def position(self, *args: Any, **kwargs: Any) -> Any:
        """Return the offset of the next message that the consumer will return; waits until it is known.

        Parameters
        ----------
        partition : TopicPartition
        """
    def lag(self, partition: Partition) -> int | None:
        """Return the number of offsets between the position and the end of a partition, as of the last fetch.

        Parameters
        ----------
        partition : TopicPartition

        Returns
        -------
        int or None
            `None` before the first fetch.
        """
    def commit(self, *args: Any, **kwargs: Any) -> Any:
        """Commit offsets for the group, and wait for the broker's response.

        Parameters
        ----------
        offsets : dict or Message, optional
            A dict from partition to the next offset to read (an `int` or a `CommittedOffset`), or a processed
            message. By default the offsets after all returned messages; during `process`, after those that are done.

        Raises
        ------
        IllegalGenerationError, UnknownMemberIdError, RebalanceInProgressError
            If the partitions now belong to another member.
        InvalidRequestError
            If the consumer has no group.
        """
    def committed(self, *args: Any, **kwargs: Any) -> Any:
        """Another name for `committed_offsets`."""
    def committed_offsets(self, *args: Any, **kwargs: Any) -> Any:
        """Return the group's committed offsets.

        Parameters
        ----------
        partitions : list of TopicPartition, optional
            By default the assigned partitions.

        Returns
        -------
        dict of TopicPartition to CommittedOffset
            Partitions without a committed offset are left out.
        """
    def beginning_offsets(self, *args: Any, **kwargs: Any) -> Any:
        """Another name for `earliest_offsets`."""
    def earliest_offsets(self, *args: Any, **kwargs: Any) -> Any:
        """Return the offset of the first available record, by partition.

        Parameters
        ----------
        partitions : list of TopicPartition
        """
    def end_offsets(self, *args: Any, **kwargs: Any) -> Any:
        """Another name for `latest_offsets`."""
    def latest_offsets(self, *args: Any, **kwargs: Any) -> Any:
        """Return the offset after the last record, by partition.

        Parameters
        ----------
        partitions : list of TopicPartition
        """
    def offsets_for_times(self, *args: Any, **kwargs: Any) -> Any:
        """Find the first record at or after a time, by partition.

        Parameters
        ----------
        timestamps : dict of TopicPartition to int, datetime, date or str
            Times as in `Producer.send`.

        Returns
        -------
        dict of TopicPartition to OffsetAndTimestamp
            `None` for a partition without such a record.
        """
    def close(self, *args: Any, **kwargs: Any) -> Any:
        """Leave the group and close the consumer; a second call does nothing.

        It first calls `on_revoke`, and then commits the finished messages, unless `enable_auto_commit=False`. The
        last messages that were returned are finished only if the thread or task that took them closes the consumer,
        and neither an exception nor a signal is being handled. Otherwise the group gets them again. During `process`
        it lets the messages in work end, and commits those that are done.

        Parameters
        ----------
        timeout : float, default 25.0
            The longest time that this may take, in seconds. Supervisors kill a process after 30.
        """

@final
class Job(Message):
    """A message of a queue: no other member of the group gets it while its lock lasts. The lock is renewed until the job is
    accepted, released or rejected.

    It has all that a `Message` has. `with job:` accepts it at the end of the block, and releases it if the block raises,
    unless the block has decided about it.

    Examples
    --------
    >>> import strandline as sl
    >>> with sl.Cluster() as cluster:
    ...     with cluster.producer() as producer:
    ...         _ = producer.send("mails", "welcome")
    ...     with cluster.queue("mails", group_id="senders") as queue:
    ...         with queue.next() as job:
    ...             print(job.value, job.deliveries)
    b'welcome' 1
    """
    @property
    def deliveries(self) -> int:
        """How often the group has got this message, this time included."""
    @property
    def decided(self) -> bool:
        """Whether the job was accepted, released or rejected."""
    def accept(self) -> bool:
        """The job is done: no member gets it again.

        Returns
        -------
        bool
            `False` if its lock was lost meanwhile, so that another member gets it, or has got it. That happens if this
            process could not reach the cluster for about 30 seconds.

        Raises
        ------
        InvalidRequestError
            If the job was released or rejected before.
        """
    def release(self) -> bool:
        """Give the job back: a member of the group gets it again, perhaps this one.

        Returns
        -------
        bool
            As in `accept`.
        """
    def reject(self) -> bool:
        """Give the job up: no member gets it again. If the group has a dead-letter topic, the broker copies it there.

        Returns
        -------
        bool
            As in `accept`.
        """
    @property
    def _is_suspect(self) -> bool: ...
    @property
    def _is_last(self) -> bool: ...
    @property
    def _awaits_letter(self) -> bool: ...
    def _dead_lettered(self) -> bool: ...
    def renew(self) -> None:
        """Renew the lock now. It is also renewed by itself, long before it ends."""
    def __enter__(self) -> Self: ...
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None, /
    ) -> None: ...

@final
class Consumer(_Consumers):
    """Reads topics, alone or with the other members of a group.

    Created by `Cluster.consumer` and `Client.consumer`, or with a cluster's address: `Consumer("host:9092",
    "flights")`. With a `group_id` the consumer shares the topics' partitions with the group, and commits the offsets of
    finished messages regularly (`enable_auto_commit`) and on `close()`. Without a `group_id` it reads all current
    partitions of the topics. It starts at the end of the log unless there is a committed offset or
    `start="earliest"`.

    Iteration waits for messages without limit, unless `stop_at_end` is set. Only one thread may use a consumer at a
    time, except that any thread or signal handler may call `close()`. Methods that seek, pause or return a position raise
    `InvalidRequestError` for a partition that is not assigned. A seek before the first assignment applies to it.

    Parameters
    ----------
    bootstrap_servers : str or list of str
        Addresses of brokers, as in `connect`.
    *topics, group_id, start, stop_at_end, config, **configs
        As in `Cluster.consumer`.

    Examples
    --------
    >>> from strandline import Cluster
    >>> with Cluster() as cluster, cluster.producer() as producer:
    ...     for number in range(3):
    ...         _ = producer.send("numbers", str(number))
    ...     producer.flush()
    ...     with cluster.consumer("numbers", group_id="sum", start="earliest", stop_at_end=True) as consumer:
    ...         print(sum(int(message.value) for message in consumer))
    3
    """
    def __new__(
        cls,
        bootstrap_servers: str | Sequence[str] | Configs | None = None,
        *topics: Topics,
        group_id: str | None = None,
        start: Literal["earliest", "latest"] | None = None,
        stop_at_end: bool = False,
        config: Settings | None = None,
        **configs: ConfigValue,
    ) -> Self: ...
    def subscribe(
        self,
        topics: Topics | None = None,
        *,
        pattern: str | Pattern[str] | None = None,
        on_assign: RebalanceCallback | None = None,
        on_revoke: RebalanceCallback | None = None,
        on_lost: RebalanceCallback | None = None,
    ) -> None: ...
    def unsubscribe(self) -> None: ...
    def poll(self, max_records: int | None = None, timeout: Duration | None = 1.0) -> list[Message]:
        """Return the available messages, or wait if there are none.

        Parameters
        ----------
        max_records : int, optional
            The largest number of messages; by default the key `max_poll_records` (500).
        timeout : float or None, default 1.0
            How long to wait, in seconds; `None` waits without limit.

        Returns
        -------
        list of Message
            Empty on timeout.

        Raises
        ------
        InvalidRequestError
            If nothing is subscribed to or assigned.
        NoOffsetForPartitionError
            If there is no offset to start from, and `auto_offset_reset="none"`.
        """
    def __iter__(self) -> Iterator[Message]: ...
    def __next__(self) -> Message: ...
    def process(
        self,
        handler: Callable[[Message], object],
        *,
        workers: int = 1,
        order: Literal["key", "partition", "none"] = "key",
        retries: int = 5,
        backoff: Duration = 1.0,
        dead_letter: TopicName | None = None,
        progress: Progress = False,
    ) -> Worked:
        """Process the messages in several threads, until the end, `close` or Ctrl-C.

        Messages with the same key are processed one after the other. Offsets are committed only up to the first message
        that is not done, so that a crash repeats some messages and loses none. Ctrl-C, SIGTERM and `close` let the messages
        in work end, and commit all that is done.

        A message is done when `handler` returns. If it raises, the message is tried again later, and those after it in the
        same order wait. After the last try the message is sent to the topic `dead_letter`; without one, the exception is
        raised here after the messages in work have ended, and the next start begins with that message.

        Parameters
        ----------
        handler : function
            It gets the message. An `async def` is refused with a `TypeError`: use `AsyncConsumer.process`.
        workers : int, default 1
            The number of threads.
        order : {"key", "partition", "none"}, default "key"
            Which messages wait for each other: those with the same key, those of the same partition, or none. Messages
            without a key wait for no other.
        retries : int, default 5
            How often a failed message is tried again.
        backoff : float, default 1.0
            The seconds before the second try. This doubles with each further one, up to a minute.
        dead_letter : str, optional
            A topic for the messages that failed to the end. The headers `__dlq.errors.*` say where they came from, and why.
        progress : bool or function, default False
            `True` shows tqdm's bar. A function is called after each message, with the numbers of messages that were
            processed and that were given up.

        Returns
        -------
        Worked
            The same two numbers, as `done` and `failed`.

        Examples
        --------
        >>> from strandline import Cluster
        >>> seen = []
        >>> with Cluster() as cluster:
        ...     with cluster.producer() as producer:
        ...         for number in range(6):
        ...             _ = producer.send("numbers", str(number), key=str(number % 2))
        ...     options = {"group_id": "sum", "start": "earliest", "stop_at_end": True}
        ...     with cluster.consumer("numbers", **options) as consumer:
        ...         consumer.process(lambda message: seen.append(int(message.value)), workers=4)
        Worked(done=6, failed=0)
        >>> [number for number in seen if number % 2 == 0]
        [0, 2, 4]
        """
    def _poll(self, inbox: list[Message] | None, seconds: float) -> bool: ...
    def _begin_processing(self, processor: object) -> str | None: ...
    def _rewind(self, positions: dict[tuple[str, int], int]) -> None: ...
    def _end_processing(self, processor: object, positions: dict[tuple[str, int], int]) -> None: ...
    def _producer(self) -> Producer: ...
    def position(self, partition: Partition) -> int: ...
    def commit(self, offsets: Offsets | Message | None = None) -> None: ...
    def committed(self, partitions: Partitions | None = None) -> dict[TopicPartition, CommittedOffset]: ...
    def committed_offsets(self, partitions: Partitions | None = None) -> dict[TopicPartition, CommittedOffset]: ...
    def beginning_offsets(self, partitions: Partitions) -> dict[TopicPartition, int]: ...
    def earliest_offsets(self, partitions: Partitions) -> dict[TopicPartition, int]: ...
    def end_offsets(self, partitions: Partitions) -> dict[TopicPartition, int]: ...
    def latest_offsets(self, partitions: Partitions) -> dict[TopicPartition, int]: ...
    def offsets_for_times(self, timestamps: Moments) -> dict[TopicPartition, OffsetAndTimestamp | None]: ...
    def close(self, timeout: Duration = 25.0) -> None: ...
    def __enter__(self) -> Self: ...
    def __exit__(self, *_exception: type[BaseException] | BaseException | TracebackType | None) -> None: ...

@final
class AsyncConsumer(_Consumers):
    """A `Consumer` for asyncio: methods that block there are awaited here, and `async for` iterates.

    Created by `Cluster.async_consumer` and `Client.async_consumer`, or with a cluster's address. Any task may use it: a
    task that waits for messages yields to a task that commits or seeks. Without a group the topics' partitions are
    looked up by the first call that waits, or on entering `async with`.

    Cancelling a wait for messages loses none: the next wait gets them. A cancelled commit may or may not have been
    executed. `close()` runs to its end even if it is cancelled, and may be awaited again.

    Parameters
    ----------
    bootstrap_servers, *topics, group_id, start, stop_at_end, config, **configs
        As in `Consumer`.

    Examples
    --------
    >>> import asyncio
    >>> from strandline import Cluster
    >>> async def main():
    ...     async with Cluster() as cluster, cluster.async_producer() as producer:
    ...         await asyncio.gather(*[producer.send("numbers", str(number)) for number in range(3)])
    ...         consumer = cluster.async_consumer("numbers", group_id="sum", start="earliest", stop_at_end=True)
    ...         async with consumer:
    ...             return sum([int(message.value) async for message in consumer])
    >>> asyncio.run(main())
    3
    """
    def __new__(
        cls,
        bootstrap_servers: str | Sequence[str] | Configs | None = None,
        *topics: Topics,
        group_id: str | None = None,
        start: Literal["earliest", "latest"] | None = None,
        stop_at_end: bool = False,
        config: Settings | None = None,
        **configs: ConfigValue,
    ) -> Self: ...
    def subscribe(
        self,
        topics: Topics | None = None,
        *,
        pattern: str | Pattern[str] | None = None,
        on_assign: AsyncRebalanceCallback | None = None,
        on_revoke: AsyncRebalanceCallback | None = None,
        on_lost: AsyncRebalanceCallback | None = None,
    ) -> None: ...
    def unsubscribe(self) -> Coroutine[Any, Any, None]: ...
    def poll(
        self, max_records: int | None = None, timeout: Duration | None = 1.0
    ) -> Coroutine[Any, Any, list[Message]]:
        """Return the available messages, or wait if there are none.

        Parameters
        ----------
        max_records, timeout
            As in `Consumer.poll`, with the same result and errors.
        """
    def __aiter__(self) -> AsyncIterator[Message]: ...
    def __anext__(self) -> Coroutine[Any, Any, Message]: ...
    def process(
        self,
        handler: Callable[[Message], Awaitable[object]],
        *,
        workers: int = 1,
        order: Literal["key", "partition", "none"] = "key",
        retries: int = 5,
        backoff: Duration = 1.0,
        dead_letter: TopicName | None = None,
        progress: Progress = False,
    ) -> Coroutine[Any, Any, Worked]:
        """Await `handler` with the messages, several at once, until the end.

        If the task that runs this is cancelled, the handlers are cancelled too, and their messages are not committed.

        Parameters
        ----------
        handler : async function
            It gets the message. A plain function is called in the event loop.
        workers : int, default 1
            How many messages are in work at once.
        order, retries, backoff, dead_letter, progress
            As in `Consumer.process`, with the same result and errors.
        """
    def _poll(self, inbox: list[Message] | None, seconds: float) -> Coroutine[Any, Any, bool]: ...
    def _begin_processing(self, processor: object) -> str | None: ...
    def _rewind(self, positions: dict[tuple[str, int], int]) -> None: ...
    def _end_processing(self, processor: object, positions: dict[tuple[str, int], int]) -> None: ...
    def _producer(self) -> AsyncProducer: ...
    def position(self, partition: Partition) -> Coroutine[Any, Any, int]: ...
    def commit(self, offsets: Offsets | Message | None = None) -> Coroutine[Any, Any, None]: ...
    def committed(
        self, partitions: Partitions | None = None
    ) -> Coroutine[Any, Any, dict[TopicPartition, CommittedOffset]]: ...
    def committed_offsets(
        self, partitions: Partitions | None = None
    ) -> Coroutine[Any, Any, dict[TopicPartition, CommittedOffset]]: ...
    def beginning_offsets(self, partitions: Partitions) -> Coroutine[Any, Any, dict[TopicPartition, int]]: ...
    def earliest_offsets(self, partitions: Partitions) -> Coroutine[Any, Any, dict[TopicPartition, int]]: ...
    def end_offsets(self, partitions: Partitions) -> Coroutine[Any, Any, dict[TopicPartition, int]]: ...
    def latest_offsets(self, partitions: Partitions) -> Coroutine[Any, Any, dict[TopicPartition, int]]: ...
    def offsets_for_times(
        self, timestamps: Moments
    ) -> Coroutine[Any, Any, dict[TopicPartition, OffsetAndTimestamp | None]]: ...
    def close(self, timeout: Duration = 25.0) -> Coroutine[Any, Any, None]: ...
    def __aenter__(self) -> Coroutine[Any, Any, Self]: ...
    def __aexit__(
        self, *_exception: type[BaseException] | BaseException | TracebackType | None
    ) -> Coroutine[Any, Any, None]: ...

@final
class Topic:
    """A topic of a cluster, by its name; each property sends a new request.

    Created by `Cluster.topic`, `Cluster.create_topic` and the same methods of a `Client`. Its repr has the number of
    partitions and records, the size and the replication.

    >>> from strandline import Cluster
    >>> with Cluster() as cluster:
    ...     cluster.create_topic("flights", num_partitions=4)
    Topic 'flights': 4 partitions, 0 records, 0 bytes, replication 1, in sync
    """
    @property
    def name(self) -> str:
        """Its name."""
    @property
    def partitions(self) -> int:
        """Another name for `num_partitions`."""
    @property
    def num_partitions(self) -> int:
        """The number of partitions."""
    @property
    def replication_factor(self) -> int:
        """The number of replicas of its partitions."""
    def _denies_writing(self) -> bool: ...
    def _sibling(self, name: str) -> Topic: ...
    @property
    def record_count(self) -> int:
        """The number of records, counted as by `Admin.count_records`."""
    @property
    def size(self) -> int:
        """The size of the records in bytes, counted once regardless of the replication factor: `local_size` plus `remote_size`."""
    @property
    def local_size(self) -> int:
        """The size of the records on the brokers' disks in bytes, counted once regardless of the replication factor."""
    @property
    def remote_size(self) -> int:
        """The size of the records that are only in the object store in bytes. Apache Kafka does not report it, so it is 0."""
    def earliest_offsets(self) -> list[int]:
        """Return the offset of the first available record, for each partition in order."""
    def latest_offsets(self) -> list[int]:
        """Return the offset after the last record, for each partition in order."""
    def records_over_time(self, buckets: int = 24) -> list[TimeSpan]:
        """Count the records over time, from the first record to the newest.

        Brokers answer from their time indexes, without reading a record, so each offset counts: also markers of
        transactions, aborted records, and records that compaction removed.

        Parameters
        ----------
        buckets : int, default 24
            The number of equal spans of time, from 1 to 1000.

        Returns
        -------
        list of TimeSpan
            Empty if there are no records.

        Examples
        --------
        >>> from strandline import Cluster
        >>> with Cluster() as cluster:
        ...     topic = cluster.create_topic("flights")
        ...     with cluster.producer() as producer:
        ...         for hour in (0, 0, 1, 3, 3, 3):
        ...             _ = producer.send("flights", "v", timestamp=f"2013-01-01T0{hour}:00")
        ...     [span.records for span in topic.records_over_time(4)]
        [2, 1, 0, 3]
        """
    def latest(self, as_of: Moment | _timedelta | None = None, **options: Unpack[ScanOptions]) -> Scan:
        """Read the last record of each key as a table: the state that the topic describes, now or at a moment.

        In a partition the greatest offset decides, and between partitions the newest timestamp. A tombstone removes
        its key, and records without a key are left out. This call reads all keys once. Its memory
        grows with the number of keys, and only the records that remain are decoded.

        It warns if retention or compaction has removed records that the result may need.

        Parameters
        ----------
        as_of : datetime, date, timedelta, str or int, optional
            Only records with a timestamp before this time count. It is as the time `end` of `scan`, and an integer is
            milliseconds since 1970.
        start, end, partitions, columns, headers, key_format, value_format, schema, parse_dates, binary, errors
            As in `scan`, whose other options it takes too.

        Returns
        -------
        Scan
            If compaction replaces one of its records, reading it raises `OffsetOutOfRangeError`.

        Examples
        --------
        >>> from strandline import Cluster
        >>> with Cluster() as cluster:
        ...     with cluster.producer() as producer:
        ...         for item, value in [("tea", {"left": 5}), ("jam", {"left": 1}), ("tea", {"left": 4}), ("jam", None)]:
        ...             _ = producer.send("stock", value, key=item)
        ...     stock = cluster.topic("stock").latest(key_format="auto", value_format="auto")
        ...     stock.select(["key", "left"]).to_polars().rows()
        [('tea', 4)]
        """
    def head(self, rows: int = 5, **options: Unpack[ScanOptions]) -> Preview:
        """Return the first rows of `scan`, which show themselves as a table with the types of its columns.

        Parameters
        ----------
        rows : int, default 5
        start, end, partitions, columns, headers, key_format, value_format, schema, parse_dates, binary, errors
            As in `scan`, whose other options it takes too.
        """
    def tail(self, rows: int = 5, **options: Unpack[ScanOptions]) -> Preview:
        """Return the newest rows of `scan`, as `Scan.tail` does.

        Parameters
        ----------
        rows : int, default 5
        start, end, partitions, columns, headers, key_format, value_format, schema, parse_dates, binary, errors
            As in `scan`, whose other options it takes too.
        """
    def to_pandas(self, *, progress: Progress = False, **options: Unpack[ScanOptions]) -> pandas.DataFrame:
        """Read the topic into a `pandas.DataFrame`: short for `scan(**options).to_pandas()`.

        Parameters
        ----------
        start, end, partitions, columns, headers, key_format, value_format, schema, parse_dates, binary, errors
            As in `scan`, whose other options it takes too.
        """
    def to_polars(self, *, progress: Progress = False, **options: Unpack[ScanOptions]) -> polars.DataFrame:
        """Read the topic into a `polars.DataFrame`: short for `scan(**options).to_polars()`.

        Parameters
        ----------
        start, end, partitions, columns, headers, key_format, value_format, schema, parse_dates, binary, errors
            As in `scan`, whose other options it takes too.
        """
    def to_pyarrow(self, *, progress: Progress = False, **options: Unpack[ScanOptions]) -> pyarrow.Table:
        """Read the topic into a `pyarrow.Table`: short for `scan(**options).to_pyarrow()`.

        Parameters
        ----------
        start, end, partitions, columns, headers, key_format, value_format, schema, parse_dates, binary, errors
            As in `scan`, whose other options it takes too.
        """
    def to_duckdb(
        self, connection: duckdb.DuckDBPyConnection | None = None, **options: Unpack[ScanOptions]
    ) -> duckdb.DuckDBPyRelation:
        """Return the topic as a DuckDB relation: short for `scan(**options).to_duckdb(connection)`.

        Parameters
        ----------
        connection : duckdb.DuckDBPyConnection, optional
            By default DuckDB's default connection.
        start, end, partitions, columns, headers, key_format, value_format, schema, parse_dates, binary, errors
            As in `scan`, whose other options it takes too.
        """
    def write_parquet(self, path: PathName, *, progress: Progress = False, **options: Unpack[ScanOptions]) -> int:
        """Write the topic to a Parquet file: short for `scan(**options).write_parquet(path)`.

        Parameters
        ----------
        path : path-like
        start, end, partitions, columns, headers, key_format, value_format, schema, parse_dates, binary, errors
            As in `scan`, whose other options it takes too.

        Returns
        -------
        int
            The number of rows.
        """
    def scan(
        self,
        start: Position = "earliest",
        end: Position = "latest",
        *,
        partitions: Numbers | None = None,
        columns: Sequence[str] | dict[str, str] | None = None,
        headers: bool = True,
        key_format: KeyReading = "binary",
        value_format: ValueReading = "binary",
        schema: ReadSchema | None = None,
        parse_dates: bool = False,
        binary: Literal["auto", "view", "large", "small"] = "auto",
        errors: Literal["raise", "null", "column"] = "raise",
        batch_rows: int | None = None,
        limit: int | None = None,
        isolation_level: Literal["read_committed", "read_uncommitted"] = "read_committed",
        read_to_end: bool = False,
        tombstones: str | None = None,
        strict: bool = False,
    ) -> Scan:
        """Read the topic as a table: a `Scan` of its records between two positions, which this call fixes.

        The columns are `partition`, `offset`, `timestamp`, `key`, `value` and `headers`. `to_pyarrow`,
        `to_pandas`, `to_polars` and `write_parquet` look at all records to choose the columns of JSON values; a
        scan that is read batch by batch warns about fields without a column.

        Parameters
        ----------
        start : int, list, dict, datetime, timedelta, str or Committed, default "earliest"
            An offset, a list or dict of offsets by partition, a `datetime` or ISO 8601 (no record with an older
            timestamp is read; UTC if a text has no zone), a `timedelta` or a duration back from now ("90s",
            "15m", "12h", "7d"), "earliest", "latest", or `committed(group_id)`, which needs a running cluster.
        end : like `start`, default "latest"
            The record at this position is not included; for a time, no record with this timestamp or a later one.
            Fractions of a millisecond are cut off, as they are in the timestamps of records.
        partitions : list of int, optional
            By default all.
        columns : list of str or dict of str to str, optional
            The columns to read, also fields of JSON values; a dict renames them (`{"new name": "column"}`). By
            default all. If a field is not among the inferred ones, all records are searched for it.
            A path such as `"meta.at"` names a field within an object; a field whose name has a dot comes first.
        headers : bool, default True
            `False` leaves out the column `headers`, whose lists CSV files and `drop_duplicates` cannot handle.
        key_format : str, default "binary"
            The format of the bytes: "binary", "text", or a number as Kafka's serializers write it ("int16",
            "int32", "int64", "float32", "float64"). "json", "schema" and "auto" are as for `value_format`, in one
            column.
        value_format : str, default "binary"
            Like `key_format`, or "json": each field of the JSON objects becomes a column, which has the field's
            name; if a column of the record has that name, such as `timestamp`, it is called `value.timestamp`.
            Each value is read as it was sent: integers keep all digits, and a field with values of different
            kinds is text. "schema" is for values of a serializer with a schema registry, in Avro, Protobuf or JSON
            Schema: each field becomes a column of its type, also those that only some versions of the schema have.
            "debezium" is for changes of a database in these formats: the row after the change, with the columns
            `op` and `source_time`. "avro" and "protobuf" are other names for "schema".
            "auto" is the first of "schema", "json", "text" and "binary" that decodes all values of a sample;
            `Scan.value_format` says which.
        schema : pyarrow.Schema or similar, optional
            The fields of the values and their types. By default they are inferred from about a thousand
            records at the beginning, the end and between.
        parse_dates : bool, default False
            Whether an inferred field of JSON becomes a date or a timestamp if all its texts are in ISO 8601. The
            timestamp is in UTC if a text has a zone.
        binary : {"auto", "view", "large", "small"}, default "auto"
            The memory layout of bytes: "view" without a copy, "large" and "small" as one contiguous buffer;
            "auto" is views through Arrow's stream interface, and large for pyarrow and pandas.
        errors : {"raise", "null", "column"}, default "raise"
            A value that cannot be decoded raises an error after the rows before it, becomes null (in a JSON
            value only the invalid field), or is reported in an additional column, `error`, with the column's
            name, the bytes, and the reason.
        batch_rows : int, default 65536
            The largest number of rows in one record batch.
        limit : int, optional
            The largest number of rows in total.
        isolation_level : {"read_committed", "read_uncommitted"}, default "read_committed"
            "read_uncommitted" includes the records of open and aborted transactions.
        read_to_end : bool, default False
            Timestamps need not be sorted, so a scan that ends at a time searches the rest of the topic for older
            records. Over a network it stops after about 16 MiB, and warns that rows may be missing. `True`
            searches to the end.
        tombstones : str, optional
            The name of a further column, which is `True` for records without a value. Without it, their fields
            are the same as those of `{}`.
        strict : bool, default False
            Whether a `start` offset outside the log raises `OffsetOutOfRangeError`. Otherwise the scan starts at
            the nearest end of the log.

        Raises
        ------
        UnknownTopicOrPartitionError
            If the topic does not exist.
        ValueError
            If an argument is invalid.

        Examples
        --------
        >>> from strandline import Cluster
        >>> with Cluster() as cluster:
        ...     with cluster.producer() as producer:
        ...         for carrier in ("UA", "AA", "UA"):
        ...             _ = producer.send("flights", key=carrier)
        ...     scan = cluster.topic("flights").scan(start=1, columns=["offset", "key"], key_format="text")
        ...     scan.to_polars().rows()
        [(1, 'AA'), (2, 'UA')]
        """
    def stream(
        self,
        start: Position = "latest",
        *,
        partitions: Numbers | None = None,
        columns: Sequence[str] | dict[str, str] | None = None,
        key_format: KeyReading = "binary",
        value_format: ValueReading = "binary",
        schema: ReadSchema | None = None,
        parse_dates: bool = False,
        binary: Literal["auto", "view", "large", "small"] = "auto",
        errors: Literal["raise", "null", "column"] = "raise",
        batch_rows: int | None = None,
        max_wait: Duration | None = None,
        group_id: str | None = None,
        commit: bool = True,
        headers: bool = True,
        isolation_level: Literal["read_committed", "read_uncommitted"] = "read_committed",
        tombstones: str | None = None,
        strict: bool = False,
        on_assign: RebalanceCallback | None = None,
        on_revoke: RebalanceCallback | None = None,
        on_lost: RebalanceCallback | None = None,
    ) -> Stream:
        """Follow the topic: a `Stream` of its records, as Arrow batches that arrive as records do, without an end.

        Within a partition, rows are in the order of their offsets. Without a `group_id`, the stream also reads
        partitions that are added to the topic, from their first record, once the metadata has them
        (`metadata_max_age_ms`).

        Parameters
        ----------
        start : like `start` in `scan`, default "latest"
            Fixed by this call: "latest" means records that are appended after it. A time means the first record at
            or after it, and all that follow.
        partitions, columns, headers, key_format, value_format, schema, parse_dates
            As in `scan`. Without a `schema`, the fields of JSON are inferred from the topic's existing records;
            in an empty topic, from the first batch.
        binary, errors, isolation_level, tombstones, strict
            As in `scan`.
        batch_rows : int, default 65536
            A batch is returned when it has this number of rows, or is large (about 32 MiB), or `max_wait` is over.
        max_wait : float, str or timedelta, default 1.0
            The longest wait after the first record of a batch, in seconds; 0 returns what is available.
        group_id : str, optional
            Makes the stream a member of this group, which assigns the partitions. It starts at the committed offsets,
            and at `start` if there are none.
        commit : bool, default True
            Whether to commit the offsets of a batch when the next batch is requested, so that after a failure a record
            is read again rather than lost. Otherwise only `Stream.commit` and `Transaction.send_offsets` commit.
        on_assign, on_revoke, on_lost : callable, optional
            Called with a list of `TopicPartition` while the stream is read, when the group assigns partitions or takes
            them away. `on_revoke` comes after their last rows and can still commit. After `on_lost`, which is `on_revoke`
            by default, they belong to another member already.

        Raises
        ------
        UnknownTopicOrPartitionError
            If the topic does not exist, or is deleted while it is followed.
        OffsetOutOfRangeError
            If retention removed records before they were read, and there is no group. A member of a group continues
            with the first available record.
        ValueError
            If an argument is invalid.

        Examples
        --------
        >>> from strandline import Cluster
        >>> with Cluster() as cluster, cluster.producer() as producer:
        ...     topic = cluster.create_topic("flights")
        ...     with topic.stream(key_format="text", columns=["offset", "key"], max_wait=0) as stream:
        ...         for carrier in ("UA", "AA"):
        ...             _ = producer.send("flights", key=carrier).result()
        ...             print(next(stream).to_pylist())
        [{'offset': 0, 'key': 'UA'}]
        [{'offset': 1, 'key': 'AA'}]
        """
    def describe(self) -> TopicStatus:
        """Describe the topic's partitions, their replicas and the progress of each.

        The lag of a replica is the distance between its log end and the leader's. It is `None` if the replica's broker
        does not answer within two seconds, because it is down or hangs.

        Returns
        -------
        TopicStatus
            Its repr is a table.

        Examples
        --------
        >>> from strandline import Cluster
        >>> with Cluster(brokers=3) as cluster:
        ...     topic = cluster.create_topic("flights", replication_factor=3)
        ...     with cluster.producer(acks="all") as producer:
        ...         _ = producer.send("flights", "v").result()
        ...     [partition] = topic.describe().partitions
        ...     print(sorted(partition.isr), partition.latest_offset, sorted(partition.lag.items()))
        [0, 1, 2] 1 [(0, 0), (1, 0), (2, 0)]
        """
    def configs(self) -> dict[str, ConfigEntry]:
        """Return the topic's configs: a dict from Kafka's name to a `ConfigEntry`."""
    def delete(self) -> None:
        """Delete the topic with all its records."""
    def _repr_html_(self) -> str: ...

@final
class DataDir:
    """The data dir of a stopped broker, or an object store with remote segments; created by `open_log`.

    Examples
    --------
    >>> import tempfile
    >>> import strandline as sl
    >>> with tempfile.TemporaryDirectory() as folder:
    ...     with sl.Cluster(folder) as cluster, cluster.producer() as producer:
    ...         _ = producer.send("orders", "tea")
    ...     sl.open_log(folder).topics()
    ['orders']
    """
    def _search(self, search: NativeSearch, topic: str) -> None: ...
    def _found(self, search: NativeSearch) -> tuple[NativeBatch, list[str], list[str]]: ...
    @property
    def path(self) -> Path:
        """The folder, or the address of the object store."""
    def sql(
        self,
        query: str,
        *,
        params: Sequence[Any] | Mapping[str, Any] | None = None,
        start: Position | None = None,
        end: Position | None = None,
        partitions: Numbers | None = None,
        columns: Sequence[str] | dict[str, str] | None = None,
        key_format: KeyReading = "auto",
        value_format: ValueReading = "auto",
        schema: ReadSchema | None = None,
        parse_dates: bool = False,
        errors: Literal["raise", "null", "column"] = "raise",
        **tables: Any,
    ) -> duckdb.DuckDBPyRelation:
        """Run SQL on topics, and return the result as a relation of DuckDB, which has `df()`, `pl()` and `fetchall()`.

        Each table that the query does not define is a topic, and `SHOW TABLES` lists them.
        `latest.TOPIC` has the last record of each key, as in `Topic.latest`. A name with other characters than
        letters, digits and underscores needs double quotes. This needs DuckDB and pyarrow.

        The ends of all topics are fixed before any is read. Only the columns that the query uses are decoded, and a
        topic may be larger than memory. `LIMIT` stops the reading, and bounds on `partition`, `offset` and `timestamp`
        narrow it.

        Parameters
        ----------
        query : str
            SQL in DuckDB's dialect. Its time zone is UTC.
        params : list or dict, optional
            The values for `?` or for `$name` in the query. With them the query runs at once.
        start, end : optional
            As in `Topic.scan`, for each topic. `latest.TOPIC` ignores `start`: it is the state at `end`.
        key_format, value_format : str, default "auto"
            As in `Topic.scan`, for each topic.
        partitions, columns, schema, errors : optional
            As in `Topic.scan`, for each topic.
        parse_dates : bool, default False
            Whether a field of JSON becomes a date or a timestamp if all its texts are in ISO 8601. Otherwise a query
            that compares such a field with a text warns, because it compares their letters.
        **tables
            Tables by their names in the query: scans, topics, or frames of pandas, polars or pyarrow. A scan keeps its
            own options.

        Raises
        ------
        UnknownTopicOrPartitionError
            If a table is no topic; the error lists similar topics.
        duckdb.Error
            If the query is invalid.

        Examples
        --------
        >>> from strandline import Cluster
        >>> with Cluster() as cluster:
        ...     with cluster.producer() as producer:
        ...         for customer, amount in [("ada", 30), ("bo", 5), ("ada", 12)]:
        ...             _ = producer.send("orders", {"amount": amount}, key=customer)
        ...     cluster.sql("SELECT key, sum(amount) FROM orders GROUP BY key ORDER BY key").fetchall()
        [('ada', 42), ('bo', 5)]
        """
    def find(
        self,
        text: str | int,
        topics: Topics | None = None,
        *,
        start: Position | None = None,
        end: Position | None = None,
        limit: int | None = None,
        progress: Progress | None = None,
    ) -> Hits:
        """Search the keys, values and headers of topics for a text, and say which groups have read each record.

        Upper and lower case count as the same. Compressed records are searched too, records with schemas as JSON, and
        so are the records of open and aborted transactions. Ctrl-C stops the search. A warning names the topics that
        this client may not read.

        Parameters
        ----------
        text : str or int
            An integer also finds a key that is this number in 4 or 8 bytes.
        topics : str, Topic or list of those, optional
            By default all but Kafka's internal topics.
        start, end : optional
            As in `Topic.scan`, for each topic.
        limit : int, optional
            The largest number of hits, by default 10,000. If there are more, these are the oldest, with a warning.
        progress : bool or callable, optional
            As in `Scan.to_batches`. By default, a search that takes more than a second shows how far it is in a
            terminal or a notebook.

        Returns
        -------
        Hits
            A table with a row for each record, in the order of their timestamps.

        Raises
        ------
        UnknownTopicOrPartitionError
            If one of `topics` does not exist.

        Examples
        --------
        >>> from strandline import Cluster
        >>> with Cluster() as cluster:
        ...     with cluster.producer() as producer:
        ...         _ = producer.send("orders", {"id": 4711})
        ...     cluster.admin().alter_offsets("billing", {("orders", 0): 0})
        ...     cluster.find("4711").to_polars().select("topic", "offset", "waiting_for").rows()
        [('orders', 0, ['billing'])]
        """
    def topics(self, internal: bool = False) -> list[str]:
        """List the names of the topics, in order.

        Parameters
        ----------
        internal : bool, default False
            Whether to include Kafka's internal topics, which begin with `__`.
        """
    def topic(self, name: TopicName) -> DataDirTopic:
        """Open a topic: this opens its logs, and fixes their end offsets.

        Parameters
        ----------
        name : str

        Raises
        ------
        UnknownTopicOrPartitionError
            If the topic has no folder here.
        """

@final
class DataDirTopic:
    """A topic in the data dir of a stopped broker, or in an object store; created by `DataDir.topic`.

    It has the partitions that this broker stored, up to the end of their logs, regardless of the state of other
    brokers; in an object store, the records that were copied so far.

    Examples
    --------
    >>> import tempfile
    >>> import strandline as sl
    >>> with tempfile.TemporaryDirectory() as folder:
    ...     with sl.Cluster(folder) as cluster, cluster.producer() as producer:
    ...         _ = producer.send("orders", "tea")
    ...     sl.open_log(folder).topic("orders").record_count
    1
    """
    @property
    def name(self) -> str:
        """Its name."""
    @property
    def ranges(self) -> dict[int, tuple[int, int]]:
        """The offsets of each partition: the first, and the one after the last."""
    @property
    def record_count(self) -> int:
        """The number of records, without markers of transactions and aborted records. If the topic has more than a million
        offsets, each counts as a record.
        """
    @property
    def size(self) -> int:
        """The size of the records on disk or in the object store in bytes."""
    @property
    def notes(self) -> list[str]:
        """What was found damaged and is left out, in sentences; empty if there is no damage."""
    def latest(self, as_of: Moment | _timedelta | None = None, **options: Unpack[ScanOptions]) -> Scan:
        """Read the last record of each key as a table: the state that the topic describes, now or at a moment.

        In a partition the greatest offset decides, and between partitions the newest timestamp. A tombstone removes
        its key, and records without a key are left out. This call reads all keys once. Its memory
        grows with the number of keys, and only the records that remain are decoded.

        It warns if retention or compaction has removed records that the result may need.

        Parameters
        ----------
        as_of : datetime, date, timedelta, str or int, optional
            Only records with a timestamp before this time count. It is as the time `end` of `scan`, and an integer is
            milliseconds since 1970.
        start, end, partitions, columns, headers, key_format, value_format, schema, parse_dates, binary, errors
            As in `scan`, whose other options it takes too.

        Returns
        -------
        Scan
            If compaction replaces one of its records, reading it raises `OffsetOutOfRangeError`.

        Examples
        --------
        >>> from strandline import Cluster
        >>> with Cluster() as cluster:
        ...     with cluster.producer() as producer:
        ...         for item, value in [("tea", {"left": 5}), ("jam", {"left": 1}), ("tea", {"left": 4}), ("jam", None)]:
        ...             _ = producer.send("stock", value, key=item)
        ...     stock = cluster.topic("stock").latest(key_format="auto", value_format="auto")
        ...     stock.select(["key", "left"]).to_polars().rows()
        [('tea', 4)]
        """
    def head(self, rows: int = 5, **options: Unpack[ScanOptions]) -> Preview:
        """Return the first rows of `scan`, which show themselves as a table with the types of its columns.

        Parameters
        ----------
        rows : int, default 5
        start, end, partitions, columns, headers, key_format, value_format, schema, parse_dates, binary, errors
            As in `scan`, whose other options it takes too.
        """
    def tail(self, rows: int = 5, **options: Unpack[ScanOptions]) -> Preview:
        """Return the newest rows of `scan`, as `Scan.tail` does.

        Parameters
        ----------
        rows : int, default 5
        start, end, partitions, columns, headers, key_format, value_format, schema, parse_dates, binary, errors
            As in `scan`, whose other options it takes too.
        """
    def to_pandas(self, *, progress: Progress = False, **options: Unpack[ScanOptions]) -> pandas.DataFrame:
        """Read the topic into a `pandas.DataFrame`: short for `scan(**options).to_pandas()`.

        Parameters
        ----------
        start, end, partitions, columns, headers, key_format, value_format, schema, parse_dates, binary, errors
            As in `scan`, whose other options it takes too.
        """
    def to_polars(self, *, progress: Progress = False, **options: Unpack[ScanOptions]) -> polars.DataFrame:
        """Read the topic into a `polars.DataFrame`: short for `scan(**options).to_polars()`.

        Parameters
        ----------
        start, end, partitions, columns, headers, key_format, value_format, schema, parse_dates, binary, errors
            As in `scan`, whose other options it takes too.
        """
    def to_pyarrow(self, *, progress: Progress = False, **options: Unpack[ScanOptions]) -> pyarrow.Table:
        """Read the topic into a `pyarrow.Table`: short for `scan(**options).to_pyarrow()`.

        Parameters
        ----------
        start, end, partitions, columns, headers, key_format, value_format, schema, parse_dates, binary, errors
            As in `scan`, whose other options it takes too.
        """
    def to_duckdb(
        self, connection: duckdb.DuckDBPyConnection | None = None, **options: Unpack[ScanOptions]
    ) -> duckdb.DuckDBPyRelation:
        """Return the topic as a DuckDB relation: short for `scan(**options).to_duckdb(connection)`.

        Parameters
        ----------
        connection : duckdb.DuckDBPyConnection, optional
            By default DuckDB's default connection.
        start, end, partitions, columns, headers, key_format, value_format, schema, parse_dates, binary, errors
            As in `scan`, whose other options it takes too.
        """
    def write_parquet(self, path: PathName, *, progress: Progress = False, **options: Unpack[ScanOptions]) -> int:
        """Write the topic to a Parquet file: short for `scan(**options).write_parquet(path)`.

        Parameters
        ----------
        path : path-like
        start, end, partitions, columns, headers, key_format, value_format, schema, parse_dates, binary, errors
            As in `scan`, whose other options it takes too.

        Returns
        -------
        int
            The number of rows.
        """
    def scan(
        self,
        start: Position = "earliest",
        end: Position = "latest",
        *,
        partitions: Numbers | None = None,
        columns: Sequence[str] | dict[str, str] | None = None,
        headers: bool = True,
        key_format: KeyReading = "binary",
        value_format: ValueReading = "binary",
        schema: ReadSchema | None = None,
        parse_dates: bool = False,
        binary: Literal["auto", "view", "large", "small"] = "auto",
        errors: Literal["raise", "null", "column"] = "raise",
        batch_rows: int | None = None,
        limit: int | None = None,
        isolation_level: Literal["read_committed", "read_uncommitted"] = "read_committed",
        read_to_end: bool = False,
        tombstones: str | None = None,
        strict: bool = False,
    ) -> Scan:
        """Read the topic as a table: a `Scan` of its records between two positions, which this call fixes.

        The columns are `partition`, `offset`, `timestamp`, `key`, `value` and `headers`. `to_pyarrow`,
        `to_pandas`, `to_polars` and `write_parquet` look at all records to choose the columns of JSON values; a
        scan that is read batch by batch warns about fields without a column.

        Parameters
        ----------
        start : int, list, dict, datetime, timedelta, str or Committed, default "earliest"
            An offset, a list or dict of offsets by partition, a `datetime` or ISO 8601 (no record with an older
            timestamp is read; UTC if a text has no zone), a `timedelta` or a duration back from now ("90s",
            "15m", "12h", "7d"), "earliest", "latest", or `committed(group_id)`, which needs a running cluster.
        end : like `start`, default "latest"
            The record at this position is not included; for a time, no record with this timestamp or a later one.
            Fractions of a millisecond are cut off, as they are in the timestamps of records.
        partitions : list of int, optional
            By default all.
        columns : list of str or dict of str to str, optional
            The columns to read, also fields of JSON values; a dict renames them (`{"new name": "column"}`). By
            default all. If a field is not among the inferred ones, all records are searched for it.
            A path such as `"meta.at"` names a field within an object; a field whose name has a dot comes first.
        headers : bool, default True
            `False` leaves out the column `headers`, whose lists CSV files and `drop_duplicates` cannot handle.
        key_format : str, default "binary"
            The format of the bytes: "binary", "text", or a number as Kafka's serializers write it ("int16",
            "int32", "int64", "float32", "float64"). "json", "schema" and "auto" are as for `value_format`, in one
            column.
        value_format : str, default "binary"
            Like `key_format`, or "json": each field of the JSON objects becomes a column, which has the field's
            name; if a column of the record has that name, such as `timestamp`, it is called `value.timestamp`.
            Each value is read as it was sent: integers keep all digits, and a field with values of different
            kinds is text. "schema" is for values of a serializer with a schema registry, in Avro, Protobuf or JSON
            Schema: each field becomes a column of its type, also those that only some versions of the schema have.
            "debezium" is for changes of a database in these formats: the row after the change, with the columns
            `op` and `source_time`. "avro" and "protobuf" are other names for "schema".
            "auto" is the first of "schema", "json", "text" and "binary" that decodes all values of a sample;
            `Scan.value_format` says which.
        schema : pyarrow.Schema or similar, optional
            The fields of the values and their types. By default they are inferred from about a thousand
            records at the beginning, the end and between.
        parse_dates : bool, default False
            Whether an inferred field of JSON becomes a date or a timestamp if all its texts are in ISO 8601. The
            timestamp is in UTC if a text has a zone.
        binary : {"auto", "view", "large", "small"}, default "auto"
            The memory layout of bytes: "view" without a copy, "large" and "small" as one contiguous buffer;
            "auto" is views through Arrow's stream interface, and large for pyarrow and pandas.
        errors : {"raise", "null", "column"}, default "raise"
            A value that cannot be decoded raises an error after the rows before it, becomes null (in a JSON
            value only the invalid field), or is reported in an additional column, `error`, with the column's
            name, the bytes, and the reason.
        batch_rows : int, default 65536
            The largest number of rows in one record batch.
        limit : int, optional
            The largest number of rows in total.
        isolation_level : {"read_committed", "read_uncommitted"}, default "read_committed"
            "read_uncommitted" includes the records of open and aborted transactions.
        read_to_end : bool, default False
            Timestamps need not be sorted, so a scan that ends at a time searches the rest of the topic for older
            records. Over a network it stops after about 16 MiB, and warns that rows may be missing. `True`
            searches to the end.
        tombstones : str, optional
            The name of a further column, which is `True` for records without a value. Without it, their fields
            are the same as those of `{}`.
        strict : bool, default False
            Whether a `start` offset outside the log raises `OffsetOutOfRangeError`. Otherwise the scan starts at
            the nearest end of the log.

        Raises
        ------
        UnknownTopicOrPartitionError
            If the topic does not exist.
        ValueError
            If an argument is invalid.

        Examples
        --------
        >>> from strandline import Cluster
        >>> with Cluster() as cluster:
        ...     with cluster.producer() as producer:
        ...         for carrier in ("UA", "AA", "UA"):
        ...             _ = producer.send("flights", key=carrier)
        ...     scan = cluster.topic("flights").scan(start=1, columns=["offset", "key"], key_format="text")
        ...     scan.to_polars().rows()
        [(1, 'AA'), (2, 'UA')]
        """

class _Admins:
    """The texts that `Admin` and `AsyncAdmin` share."""

    def create_topic(self, *args: Any, **kwargs: Any) -> Any:
        """Create a topic and return it.

        Parameters
        ----------
        name, num_partitions, replication_factor, config, exist_ok, partitions, **configs
            As in `Cluster.create_topic`.
        """
    def create_topics(self, *args: Any, **kwargs: Any) -> Any:
        """Create topics and return them.

        Parameters
        ----------
        topics : dict of str to int, or list of str
            The number of partitions of each topic, by its name. Those in a list have one partition.
        replication_factor, config, exist_ok, **configs
            For all of these topics, as in `Cluster.create_topic`.
        """
    def delete_topic(self, *args: Any, **kwargs: Any) -> Any:
        """Delete a topic with all its records.

        Parameters
        ----------
        name : str
        """
    def delete_topics(self, *args: Any, **kwargs: Any) -> Any:
        """Delete topics with all their records.

        Parameters
        ----------
        names : str or list of str
        """
    def list_topics(self, *args: Any, **kwargs: Any) -> Any:
        """List the names of all topics, in order.

        Parameters
        ----------
        internal : bool, default False
            Whether to include Kafka's internal topics.
        """
    def describe_topics(self, *args: Any, **kwargs: Any) -> Any:
        """Describe topics and their partitions.

        Parameters
        ----------
        names : str or list of str, optional
            By default all topics except Kafka's internal topics.

        Returns
        -------
        list of TopicDescription
        """
    def create_partitions(self, *args: Any, **kwargs: Any) -> Any:
        """Increase the number of partitions of a topic. Keys may map to other partitions from then on.

        Parameters
        ----------
        topic : str or Topic
        num_partitions : int
            The new number of partitions.
        total : int, optional
            Another name for `num_partitions`.

        Raises
        ------
        InvalidPartitionsError
            If the topic already has as many partitions.
        """
    def describe_configs(self, *args: Any, **kwargs: Any) -> Any:
        """Describe the configs of a topic, a consumer group, a broker, or the defaults of all brokers.

        Parameters
        ----------
        topic, group_id, broker, all_brokers : str, str, int or bool
            One of them: a topic's name, a group's id, a broker's node id, or `True` for the defaults of all brokers.
        documentation : bool, default False
            Whether to include the broker's description of each config.
        group : str, optional
            Another name for `group_id`.

        Returns
        -------
        dict of str to ConfigEntry
            By Kafka's names, such as `retention.ms`.
        """
    def alter_configs(self, *args: Any, **kwargs: Any) -> Any:
        """Change configs of a topic, a consumer group, a broker or all brokers; configs that are not named keep their values.

        Parameters
        ----------
        topic, group_id, broker, all_brokers
            One of them, as in `describe_configs`.
        set : dict, optional
            The new values, by Kafka's names.
        delete : list of str, optional
            The configs to reset to their defaults.
        append, subtract : dict, optional
            Values to add to, or to remove from, configs that are lists.
        dry_run : bool, default False
            Whether the broker only checks the change.
        validate_only : bool, optional
            Another name for `dry_run`.
        group : str, optional
            Another name for `group_id`.

        Raises
        ------
        InvalidConfigError
            If a key is unknown or a value is invalid.
        """
    def list_groups(self, *args: Any, **kwargs: Any) -> Any:
        """List all groups.

        Returns
        -------
        list of GroupListing
        """
    def describe_groups(self, *args: Any, **kwargs: Any) -> Any:
        """Describe groups and their members.

        Parameters
        ----------
        groups : str or list of str

        Returns
        -------
        list of GroupDescription
        """
    def list_transactions(self, *args: Any, **kwargs: Any) -> Any:
        """List the transactional ids.

        Parameters
        ----------
        states : list of str, optional
            Only those in these states, such as `Ongoing` (a transaction is open), `Empty` or `CompleteCommit`.

        Returns
        -------
        list of TransactionListing
        """
    def describe_transactions(self, *args: Any, **kwargs: Any) -> Any:
        """Describe the last transaction of each transactional id.

        Parameters
        ----------
        ids : list of str

        Returns
        -------
        list of TransactionDescription

        Raises
        ------
        TransactionalIdNotFoundError
            If there is no such id.
        """
    def abort_transaction(self, *args: Any, **kwargs: Any) -> Any:
        """Abort the open transaction of a transactional id. Its producer can write no more.

        Parameters
        ----------
        id : str

        Returns
        -------
        bool
            Whether a transaction was open.

        Raises
        ------
        TransactionalIdNotFoundError
            If there is no such id.
        """
    def delete_groups(self, *args: Any, **kwargs: Any) -> Any:
        """Delete groups with their offsets.

        Parameters
        ----------
        groups : str or list of str

        Raises
        ------
        NonEmptyGroupError
            If a group has members.
        GroupIdNotFoundError
            If there is no such group.
        """
    def create_acls(self, *args: Any, **kwargs: Any) -> Any:
        """Create ACLs. An entry that exists already is not an error.

        Parameters
        ----------
        acls : list of Acl

        Raises
        ------
        SecurityDisabledError
            If the cluster has no authorizer.
        """
    def describe_acls(self, *args: Any, **kwargs: Any) -> Any:
        """List ACLs.

        Parameters
        ----------
        principal, operation, resource_type, resource_name, pattern_type, host, permission : str, optional
            The fields of `Acl`; by default any. With the pattern type `MATCH`, the entries are those that apply to the
            resource of that name, including prefixes and `*`.

        Returns
        -------
        list of Acl

        Raises
        ------
        SecurityDisabledError
            If the cluster has no authorizer.
        """
    def delete_acls(self, *args: Any, **kwargs: Any) -> Any:
        """Delete ACLs and return them.

        Parameters
        ----------
        principal, operation, resource_type, resource_name, pattern_type, host, permission : str, optional
            As in `describe_acls`; at least one of them.

        Returns
        -------
        list of Acl

        Raises
        ------
        SecurityDisabledError
            If the cluster has no authorizer.
        """
    def describe_users(self, *args: Any, **kwargs: Any) -> Any:
        """List the users that can log in by SCRAM.

        Parameters
        ----------
        names : str or list of str, optional
            By default all.

        Returns
        -------
        list of User

        Raises
        ------
        ResourceNotFoundError
            If there is no such user.
        ClusterAuthorizationFailedError
            If the user of this client lacks DESCRIBE on the cluster.
        """
    def set_password(self, *args: Any, **kwargs: Any) -> Any:
        """Set the password of a user, and create the user if there is none with this name.

        The password itself is not sent: brokers get it salted and hashed. Connections that are open stay open.

        Parameters
        ----------
        user, password : str
        mechanisms : list of str, optional
            "SCRAM-SHA-256" or "SCRAM-SHA-512"; by default both.
        iterations : int, optional
            How often the password is hashed: from 4096, the default, to 16384.

        Raises
        ------
        InvalidRequestError
            If the password is empty, or a mechanism has no passwords.
        UnacceptableCredentialError
            If the name is empty, or the number of iterations is not allowed.
        ClusterAuthorizationFailedError
            If the user of this client lacks ALTER on the cluster.

        Examples
        --------
        >>> import strandline as sl
        >>> with sl.Cluster(users={"admin": "secret"}) as cluster:
        ...     cluster.admin().set_password("alice", "hush")
        ...     login = {"sasl_mechanism": "SCRAM-SHA-512", "sasl_username": "alice", "sasl_password": "hush"}
        ...     print(sl.Admin(**{**cluster.client_config(), **login}).describe_users())
        [User(name='alice', mechanisms=['SCRAM-SHA-256', 'SCRAM-SHA-512'])]
        """
    def delete_users(self, *args: Any, **kwargs: Any) -> Any:
        """Delete users with all their passwords. Connections that are open stay open.

        Parameters
        ----------
        names : str or list of str

        Raises
        ------
        ResourceNotFoundError
            If there is no such user.
        ClusterAuthorizationFailedError
            If the user of this client lacks ALTER on the cluster.
        """
    def describe_quotas(self, *args: Any, **kwargs: Any) -> Any:
        """List quotas.

        Parameters
        ----------
        user, client_id, ip : str, optional
            Only the quotas of this user, client id or address; "<default>" means those of all that have no quota
            of their own. By default all quotas.

        Returns
        -------
        list of Quota

        Raises
        ------
        ClusterAuthorizationFailedError
            If the user of this client lacks DESCRIBE_CONFIGS on the cluster.
        """
    def alter_quotas(self, *args: Any, **kwargs: Any) -> Any:
        """Change quotas: of a user, a client id, both together, or an address. Limits that are not named stay.

        Parameters
        ----------
        user, client_id, ip : str, optional
            At least one of them; "<default>" means all that have no quota of their own.
        set : dict of str to float, optional
            The new limits, by Kafka's names: `producer_byte_rate`, `consumer_byte_rate`, `request_percentage` and
            `controller_mutation_rate`; for an address `connection_creation_rate`.
        delete : list of str, optional
            The limits to remove.
        dry_run : bool, default False
            Whether the broker only checks the change.
        validate_only : bool, optional
            Another name for `dry_run`.

        Raises
        ------
        InvalidRequestError
            If a limit is unknown, or not positive.
        ClusterAuthorizationFailedError
            If the user of this client lacks ALTER_CONFIGS on the cluster.

        Examples
        --------
        >>> import strandline as sl
        >>> with sl.Cluster() as cluster:
        ...     admin = cluster.admin()
        ...     admin.alter_quotas(client_id="loader", set={"producer_byte_rate": 1_000_000})
        ...     print(admin.describe_quotas()[0].limits)
        {'producer_byte_rate': 1000000.0}
        """
    def create_delegation_token(self, *args: Any, **kwargs: Any) -> Any:
        """Create a delegation token: a credential with which other clients log in as its owner.

        A client logs in with it by SCRAM: `sasl_username` is its `token_id`, `sasl_password` its `hmac`, and
        `sasl_tokenauth` is true.

        Parameters
        ----------
        renewers : list of str, optional
            Principals that may renew and expire the token besides its owner, such as "User:scheduler".
        owner : str, optional
            The principal that the token acts for; by default the user of this client. Another one needs the
            permission CREATE_TOKENS on that user.
        max_lifetime : str, float or timedelta, optional
            How long the token can be renewed: text such as "12h" or "7d", seconds, or a `timedelta`. By default, and at
            most, the brokers' `delegation.token.max.lifetime.ms`.

        Returns
        -------
        DelegationToken

        Raises
        ------
        DelegationTokenRequestNotAllowedError
            If this client has no authentication, or logged in with a delegation token.
        DelegationTokenAuthDisabledError
            If the brokers have no `delegation.token.secret.key`.
        DelegationTokenAuthorizationFailedError
            If this client may not create tokens for `owner`.

        Examples
        --------
        >>> import strandline as sl
        >>> with sl.Cluster(users={"alice": "secret"}, delegation_token_secret_key="key") as cluster:
        ...     config = cluster.client_config("alice")
        ...     token = sl.Admin(**config).create_delegation_token(max_lifetime="12h")
        ...     config |= {"sasl_mechanism": "SCRAM-SHA-256", "sasl_tokenauth": True}
        ...     config |= {"sasl_username": token.token_id, "sasl_password": token.hmac}
        ...     sl.Admin(**config).list_topics()
        []
        """
    def renew_delegation_token(self, *args: Any, **kwargs: Any) -> Any:
        """Renew a delegation token, and return when it expires.

        Parameters
        ----------
        token : DelegationToken or str
            The token, or its `hmac`.
        period : str, float or timedelta, optional
            How long it is valid from now on, in the forms of `create_delegation_token`. By default, and at most, the
            brokers' `delegation.token.expiry.time.ms`.

        Returns
        -------
        datetime
            In UTC.

        Raises
        ------
        DelegationTokenNotFoundError
            If there is no such token.
        DelegationTokenExpiredError
            If it has expired.
        DelegationTokenOwnerMismatchError
            If the user of this client is neither its owner nor one of its renewers.
        """
    def expire_delegation_token(self, *args: Any, **kwargs: Any) -> Any:
        """Delete a delegation token, or let it expire later, and return when it expires.

        Clients that are logged in with it stay connected until their session ends.

        Parameters
        ----------
        token : DelegationToken or str
            The token, or its `hmac`.
        after : str, float or timedelta, optional
            When it expires, in the forms of `create_delegation_token`. By default it is deleted at once.

        Returns
        -------
        datetime
            In UTC.

        Raises
        ------
        DelegationTokenNotFoundError, DelegationTokenExpiredError, DelegationTokenOwnerMismatchError
            As in `renew_delegation_token`.
        """
    def describe_delegation_tokens(self, *args: Any, **kwargs: Any) -> Any:
        """List delegation tokens: those that the user of this client owns or may renew, and those that it may describe.

        Parameters
        ----------
        owners : list of str, optional
            Only the tokens that one of these principals owns or may renew, such as "User:alice".

        Returns
        -------
        list of DelegationToken

        Raises
        ------
        DelegationTokenRequestNotAllowedError, DelegationTokenAuthDisabledError
            As in `create_delegation_token`.
        """
    def list_offsets(self, *args: Any, **kwargs: Any) -> Any:
        """Another name for `committed_offsets`."""
    def committed_offsets(self, *args: Any, **kwargs: Any) -> Any:
        """Return the offsets that a group has committed.

        Parameters
        ----------
        group_id : str
        partitions : list of TopicPartition, optional
            By default all.

        Returns
        -------
        dict of TopicPartition to CommittedOffset
        """
    def alter_offsets(self, *args: Any, **kwargs: Any) -> Any:
        """Set the committed offsets of a group, which must have no members.

        Parameters
        ----------
        group_id : str
        offsets : dict of TopicPartition to int or CommittedOffset
        group : str, optional
            Another name for `group_id`.

        Raises
        ------
        UnknownMemberIdError
            If the group has members.
        """
    def delete_offsets(self, *args: Any, **kwargs: Any) -> Any:
        """Delete a group's committed offsets for these partitions.

        Parameters
        ----------
        group_id : str
        partitions : list of TopicPartition
        group : str, optional
            Another name for `group_id`.

        Raises
        ------
        GroupSubscribedToTopicError
            If a member is subscribed to one of their topics.
        """
    def earliest_offsets(self, *args: Any, **kwargs: Any) -> Any:
        """Return the offset of the first available record, by partition.

        Parameters
        ----------
        partitions : list of TopicPartition
        """
    def latest_offsets(self, *args: Any, **kwargs: Any) -> Any:
        """Return the offset after the last record, by partition.

        Parameters
        ----------
        partitions : list of TopicPartition
        """
    def balance(self, *args: Any, **kwargs: Any) -> Any:
        """Move replicas until the brokers have about the same bytes, replicas and leaders, and wait for that.

        Replication factors and the spread over racks stay. Brokers that are down or cordoned are left out, with their
        partitions. If the call is interrupted, the moves that it has started go on, and the next call continues.

        Parameters
        ----------
        dry_run : bool, default False
            Whether to return the plan, and change nothing.
        throttle : int or str, optional
            The limit for moves at each broker, in bytes per second. It is removed at the end.
        timeout : float, str or timedelta, optional
            In seconds; by default there is no limit.
        progress : bool or callable, optional
            `True` shows tqdm's bar. A function gets a `MoveProgress` whenever that changes, on another thread; an
            exception in it interrupts the call.

        Returns
        -------
        MovePlan

        Raises
        ------
        RequestTimedOutError
            After `timeout`.

        Examples
        --------
        >>> import strandline as sl
        >>> with sl.Cluster(brokers=2) as cluster:
        ...     topic = cluster.create_topic("flights", num_partitions=6)
        ...     broker = cluster.add_broker()
        ...     plan = cluster.admin().balance()
        >>> len(plan.moves), plan.after[2].replicas
        (2, 2)
        """
    def drain(self, *args: Any, **kwargs: Any) -> Any:
        """Move all replicas of brokers to the others, and wait for that.

        The brokers may be down. Those that run are cordoned first (`cordoned.log.dirs`), so they get no new replicas.
        Afterwards a broker can be stopped, and removed with `unregister`.

        Parameters
        ----------
        brokers : int or list of int
            Node ids.
        keep_vote : bool, default False
            Whether a broker stays a voter of the metadata quorum. Otherwise it loses its vote at the end, if a majority of
            the other voters runs.
        dry_run, throttle, timeout, progress
            As in `balance`.

        Returns
        -------
        MovePlan

        Raises
        ------
        InvalidReplicationFactorError
            If a partition has more replicas than brokers remain.
        LeaderNotAvailableError
            If a partition has no leader to copy from.
        BrokerIdNotRegisteredError
            If there is no such broker.
        """
    def reassign(self, *args: Any, **kwargs: Any) -> Any:
        """Move partitions to the given brokers, and wait until no move is in progress.

        Parameters
        ----------
        targets : dict of TopicPartition to list of int
            The new replicas, with the preferred leader first. Another number of them changes the replication factor.
        dry_run, throttle, timeout, progress
            As in `balance`.

        Returns
        -------
        MovePlan

        Raises
        ------
        InvalidReplicaAssignmentError
            If a broker is unknown, cordoned or named twice.
        """
    def alter_partition_reassignments(self, *args: Any, **kwargs: Any) -> Any:
        """Start or cancel moves of partitions, without waiting for them.

        Parameters
        ----------
        targets : dict of TopicPartition to list of int or None
            The new replicas, with the preferred leader first. `None` cancels a move.

        Raises
        ------
        InvalidReplicaAssignmentError
            If a broker is unknown, cordoned or named twice.
        NoReassignmentInProgressError
            If there is no move to cancel.
        """
    def list_partition_reassignments(self, *args: Any, **kwargs: Any) -> Any:
        """List the partitions that are being moved.

        Returns
        -------
        dict of TopicPartition to Reassignment
        """
    def unregister(self, *args: Any, **kwargs: Any) -> Any:
        """Remove a stopped node from the cluster: its registration as a broker, and as a controller.

        Parameters
        ----------
        broker : int
            Its node id.
        node : int, optional
            Another name for `broker`.

        Raises
        ------
        InvalidRequestError
            If the node runs, has replicas, or is a voter.
        BrokerIdNotRegisteredError
            If there is no such node.
        """
    def count_jobs(self, *args: Any, **kwargs: Any) -> Any:
        """Count the jobs of a queue's share group, by partition.

        Parameters
        ----------
        group_id : str
        group : str, optional
            Another name for `group_id`.

        Returns
        -------
        dict of TopicPartition to JobCounts

        Raises
        ------
        GroupIdNotFoundError
            If there is no such share group.
        """
    def redrive(self, *args: Any, **kwargs: Any) -> Any:
        """Send the dead-letter records of a group back to the partitions that they came from.

        Each record is sent once: the consumer group `GROUP.redrive` stores how far this has come. The records stay in
        their topic. All groups that read the original topic get the records again.

        Parameters
        ----------
        group_id : str
            The group that gave the records up.
        dead_letter : str
            The dead-letter topic.
        group : str, optional
            Another name for `group_id`.

        Returns
        -------
        Redriven
        """
    def count_records(self, *args: Any, **kwargs: Any) -> Any:
        """Count the records between two offsets, by partition.

        Markers of transactions, aborted records and records that compaction removed do not count. In a range of more
        than 100,000 offsets, and if a leader does not answer within two seconds, each offset counts as a record.

        Parameters
        ----------
        ranges : dict of TopicPartition to (int, int)
            The first offset, and the one after the last.
        """
    def offsets_for_times(self, *args: Any, **kwargs: Any) -> Any:
        """Find the first record at or after a time, by partition.

        Parameters
        ----------
        timestamps : dict of TopicPartition to int, datetime, date or str
            Times as in `Producer.send`.

        Returns
        -------
        dict of TopicPartition to OffsetAndTimestamp
            `None` for a partition without such a record.
        """
    def delete_records(self, *args: Any, **kwargs: Any) -> Any:
        """Delete the records before an offset, by partition.

        Parameters
        ----------
        before : dict of TopicPartition to int
            The first offset to keep; -1 deletes all records.

        Returns
        -------
        dict of TopicPartition to int
            The new start offset of each partition.
        """
    def describe_cluster(self, *args: Any, **kwargs: Any) -> Any:
        """Describe the cluster: its id and its brokers.

        Returns
        -------
        ClusterDescription
        """
    def describe_log_dirs(self, *args: Any, **kwargs: Any) -> Any:
        """Describe the log directories of brokers.

        Parameters
        ----------
        brokers : list of int, optional
            Node ids; by default all.

        Returns
        -------
        list of LogDir
        """
    def doctor(self, *args: Any, **kwargs: Any) -> Any:
        """Find out why a client reads or writes nothing; see `Client.doctor`.

        Parameters
        ----------
        topic, group_id, group : str, optional
            As in `Client.doctor`.

        Returns
        -------
        Diagnosis
        """

@final
class Admin(_Admins):
    """Manages a cluster: topics and partitions, configs, groups and their offsets.

    Created by `Cluster.admin` and `Client.admin`, or with a cluster's address: `Admin("host:9092")`. A call waits up to
    `default_api_timeout_ms` (a minute). A call on several topics, groups or partitions processes all of them, and then
    raises the first error: `UnknownTopicOrPartitionError` for a missing topic or partition.

    Parameters
    ----------
    bootstrap_servers, config, **configs
        As in `connect`.

    Examples
    --------
    >>> from strandline import Cluster
    >>> with Cluster() as cluster:
    ...     admin = cluster.admin()
    ...     _ = admin.create_topic("flights", num_partitions=4, retention_ms=60_000)
    ...     admin.describe_configs(topic="flights")["retention.ms"].value
    '60000'
    """
    def __new__(
        cls,
        bootstrap_servers: str | Sequence[str] | Configs | None = None,
        *,
        config: Settings | None = None,
        **configs: ConfigValue,
    ) -> Self: ...
    def create_topic(
        self,
        name: TopicName,
        num_partitions: int | None = None,
        replication_factor: int | None = None,
        config: Settings | None = None,
        *,
        exist_ok: bool = False,
        partitions: int | None = None,
        **configs: ConfigValue,
    ) -> Topic: ...
    def create_topics(
        self,
        topics: dict[str, int] | Topics,
        replication_factor: int | None = None,
        config: Settings | None = None,
        *,
        exist_ok: bool = False,
        **configs: ConfigValue,
    ) -> list[Topic]: ...
    def delete_topic(self, name: TopicName) -> None: ...
    def delete_topics(self, names: Topics) -> None: ...
    def list_topics(self, internal: bool = False) -> list[str]: ...
    def describe_topics(self, names: Topics | None = None) -> list[TopicDescription]: ...
    def create_partitions(
        self, topic: TopicName, num_partitions: int | None = None, *, total: int | None = None
    ) -> None: ...
    def describe_configs(
        self,
        *,
        topic: TopicName | None = None,
        group_id: str | None = None,
        broker: int | None = None,
        all_brokers: bool = False,
        documentation: bool = False,
        group: str | None = None,
    ) -> dict[str, ConfigEntry]: ...
    def alter_configs(
        self,
        *,
        topic: TopicName | None = None,
        group_id: str | None = None,
        broker: int | None = None,
        all_brokers: bool = False,
        set: Configs | None = None,
        delete: Names | None = None,
        append: Configs | None = None,
        subtract: Configs | None = None,
        dry_run: bool | None = None,
        validate_only: bool | None = None,
        group: str | None = None,
    ) -> None: ...
    def list_groups(self) -> list[GroupListing]: ...
    def describe_groups(self, groups: Names) -> list[GroupDescription]: ...
    def list_transactions(self, states: Names | None = None) -> list[TransactionListing]: ...
    def describe_transactions(self, ids: Names) -> list[TransactionDescription]: ...
    def abort_transaction(self, id: str) -> bool: ...
    def delete_groups(self, groups: Names) -> None: ...
    def create_acls(self, acls: Sequence[Acl]) -> None: ...
    def describe_acls(
        self,
        *,
        principal: str | None = None,
        operation: str | None = None,
        resource_type: str | None = None,
        resource_name: str | None = None,
        pattern_type: str | None = None,
        host: str | None = None,
        permission: str | None = None,
    ) -> list[Acl]: ...
    def delete_acls(
        self,
        *,
        principal: str | None = None,
        operation: str | None = None,
        resource_type: str | None = None,
        resource_name: str | None = None,
        pattern_type: str | None = None,
        host: str | None = None,
        permission: str | None = None,
    ) -> list[Acl]: ...
    def describe_users(self, names: Names | None = None) -> list[User]: ...
    def set_password(
        self,
        user: str,
        password: str,
        *,
        mechanisms: Names | None = None,
        iterations: int | None = None,
    ) -> None: ...
    def delete_users(self, names: Names) -> None: ...
    def describe_quotas(
        self, *, user: str | None = None, client_id: str | None = None, ip: str | None = None
    ) -> list[Quota]: ...
    def alter_quotas(
        self,
        *,
        user: str | None = None,
        client_id: str | None = None,
        ip: str | None = None,
        set: Configs | None = None,
        delete: Names | None = None,
        dry_run: bool | None = None,
        validate_only: bool | None = None,
    ) -> None: ...
    def create_delegation_token(
        self,
        renewers: Names | None = None,
        *,
        owner: str | None = None,
        max_lifetime: Duration | None = None,
    ) -> DelegationToken: ...
    def renew_delegation_token(self, token: DelegationToken | str, period: Duration | None = None) -> _datetime: ...
    def expire_delegation_token(self, token: DelegationToken | str, after: Duration | None = None) -> _datetime: ...
    def describe_delegation_tokens(self, owners: Names | None = None) -> list[DelegationToken]: ...
    def list_offsets(
        self, group_id: str | None = None, partitions: Partitions | None = None, *, group: str | None = None
    ) -> dict[TopicPartition, CommittedOffset]: ...
    def committed_offsets(
        self, group_id: str, partitions: Partitions | None = None
    ) -> dict[TopicPartition, CommittedOffset]: ...
    def alter_offsets(
        self, group_id: str | None = None, offsets: Offsets | None = None, *, group: str | None = None
    ) -> None: ...
    def delete_offsets(
        self, group_id: str | None = None, partitions: Partitions | None = None, *, group: str | None = None
    ) -> None: ...
    def earliest_offsets(self, partitions: Partitions) -> dict[TopicPartition, int]: ...
    def latest_offsets(self, partitions: Partitions) -> dict[TopicPartition, int]: ...
    def count_jobs(
        self, group_id: str | None = None, *, group: str | None = None
    ) -> dict[TopicPartition, JobCounts]: ...
    def redrive(
        self, group_id: str | None = None, dead_letter: TopicName | None = None, *, group: str | None = None
    ) -> Redriven: ...
    def count_records(self, ranges: OffsetRanges) -> dict[TopicPartition, int]: ...
    def offsets_for_times(self, timestamps: Moments) -> dict[TopicPartition, OffsetAndTimestamp | None]: ...
    def delete_records(
        self, before: dict[TopicPartition, int] | dict[tuple[str, int], int]
    ) -> dict[TopicPartition, int]: ...
    def balance(
        self,
        *,
        dry_run: bool = False,
        throttle: Size | None = None,
        timeout: Duration | None = None,
        progress: bool | Callable[[MoveProgress], object] | None = None,
    ) -> MovePlan: ...
    def drain(
        self,
        brokers: Numbers,
        *,
        keep_vote: bool = False,
        dry_run: bool = False,
        throttle: Size | None = None,
        timeout: Duration | None = None,
        progress: bool | Callable[[MoveProgress], object] | None = None,
    ) -> MovePlan: ...
    def reassign(
        self,
        targets: dict[TopicPartition, list[int]] | dict[tuple[str, int], list[int]],
        *,
        dry_run: bool = False,
        throttle: Size | None = None,
        timeout: Duration | None = None,
        progress: bool | Callable[[MoveProgress], object] | None = None,
    ) -> MovePlan: ...
    def alter_partition_reassignments(
        self, targets: Mapping[TopicPartition, Sequence[int] | None] | Mapping[tuple[str, int], Sequence[int] | None]
    ) -> None: ...
    def list_partition_reassignments(self) -> dict[TopicPartition, Reassignment]: ...
    def unregister(self, broker: int | None = None, *, node: int | None = None) -> None: ...
    def describe_cluster(self) -> ClusterDescription: ...
    def describe_log_dirs(self, brokers: Numbers | None = None) -> list[LogDir]: ...
    def doctor(
        self, topic: TopicName | None = None, group_id: str | None = None, *, group: str | None = None
    ) -> Diagnosis: ...

@final
class AsyncAdmin(_Admins):
    """An `Admin` for asyncio: the same calls, each to be awaited.

    Created by `Cluster.async_admin` and `Client.async_admin`, or with a cluster's address. If the wait for a call is
    cancelled, the broker may or may not have executed it, as with a lost response. The properties of a `Topic` block:
    use this class instead.

    Parameters
    ----------
    bootstrap_servers, config, **configs
        As in `connect`.

    Examples
    --------
    >>> import asyncio
    >>> from strandline import Cluster
    >>> async def main():
    ...     async with Cluster() as cluster, cluster.async_admin() as admin:
    ...         _ = await admin.create_topic("flights", num_partitions=4, retention_ms=60_000)
    ...         configs = await admin.describe_configs(topic="flights")
    ...         return configs["retention.ms"].value
    >>> asyncio.run(main())
    '60000'
    """
    def __new__(
        cls,
        bootstrap_servers: str | Sequence[str] | Configs | None = None,
        *,
        config: Settings | None = None,
        **configs: ConfigValue,
    ) -> Self: ...
    def create_topic(
        self,
        name: TopicName,
        num_partitions: int | None = None,
        replication_factor: int | None = None,
        config: Settings | None = None,
        *,
        exist_ok: bool = False,
        partitions: int | None = None,
        **configs: ConfigValue,
    ) -> Coroutine[Any, Any, Topic]: ...
    def create_topics(
        self,
        topics: dict[str, int] | Topics,
        replication_factor: int | None = None,
        config: Settings | None = None,
        *,
        exist_ok: bool = False,
        **configs: ConfigValue,
    ) -> Coroutine[Any, Any, list[Topic]]: ...
    def delete_topic(self, name: TopicName) -> Coroutine[Any, Any, None]: ...
    def delete_topics(self, names: Topics) -> Coroutine[Any, Any, None]: ...
    def list_topics(self, internal: bool = False) -> Coroutine[Any, Any, list[str]]: ...
    def describe_topics(self, names: Topics | None = None) -> Coroutine[Any, Any, list[TopicDescription]]: ...
    def create_partitions(
        self, topic: TopicName, num_partitions: int | None = None, *, total: int | None = None
    ) -> Coroutine[Any, Any, None]: ...
    def describe_configs(
        self,
        *,
        topic: TopicName | None = None,
        group_id: str | None = None,
        broker: int | None = None,
        all_brokers: bool = False,
        documentation: bool = False,
        group: str | None = None,
    ) -> Coroutine[Any, Any, dict[str, ConfigEntry]]: ...
    def alter_configs(
        self,
        *,
        topic: TopicName | None = None,
        group_id: str | None = None,
        broker: int | None = None,
        all_brokers: bool = False,
        set: Configs | None = None,
        delete: Names | None = None,
        append: Configs | None = None,
        subtract: Configs | None = None,
        dry_run: bool | None = None,
        validate_only: bool | None = None,
        group: str | None = None,
    ) -> Coroutine[Any, Any, None]: ...
    def list_groups(self) -> Coroutine[Any, Any, list[GroupListing]]: ...
    def describe_groups(self, groups: Names) -> Coroutine[Any, Any, list[GroupDescription]]: ...
    def list_transactions(self, states: Names | None = None) -> Coroutine[Any, Any, list[TransactionListing]]: ...
    def describe_transactions(self, ids: Names) -> Coroutine[Any, Any, list[TransactionDescription]]: ...
    def abort_transaction(self, id: str) -> Coroutine[Any, Any, bool]: ...
    def delete_groups(self, groups: Names) -> Coroutine[Any, Any, None]: ...
    def create_acls(self, acls: Sequence[Acl]) -> Coroutine[Any, Any, None]: ...
    def describe_acls(
        self,
        *,
        principal: str | None = None,
        operation: str | None = None,
        resource_type: str | None = None,
        resource_name: str | None = None,
        pattern_type: str | None = None,
        host: str | None = None,
        permission: str | None = None,
    ) -> Coroutine[Any, Any, list[Acl]]: ...
    def delete_acls(
        self,
        *,
        principal: str | None = None,
        operation: str | None = None,
        resource_type: str | None = None,
        resource_name: str | None = None,
        pattern_type: str | None = None,
        host: str | None = None,
        permission: str | None = None,
    ) -> Coroutine[Any, Any, list[Acl]]: ...
    def describe_users(self, names: Names | None = None) -> Coroutine[Any, Any, list[User]]: ...
    def set_password(
        self,
        user: str,
        password: str,
        *,
        mechanisms: Names | None = None,
        iterations: int | None = None,
    ) -> Coroutine[Any, Any, None]: ...
    def delete_users(self, names: Names) -> Coroutine[Any, Any, None]: ...
    def describe_quotas(
        self, *, user: str | None = None, client_id: str | None = None, ip: str | None = None
    ) -> Coroutine[Any, Any, list[Quota]]: ...
    def alter_quotas(
        self,
        *,
        user: str | None = None,
        client_id: str | None = None,
        ip: str | None = None,
        set: Configs | None = None,
        delete: Names | None = None,
        dry_run: bool | None = None,
        validate_only: bool | None = None,
    ) -> Coroutine[Any, Any, None]: ...
    def create_delegation_token(
        self,
        renewers: Names | None = None,
        *,
        owner: str | None = None,
        max_lifetime: Duration | None = None,
    ) -> Coroutine[Any, Any, DelegationToken]: ...
    def renew_delegation_token(
        self, token: DelegationToken | str, period: Duration | None = None
    ) -> Coroutine[Any, Any, _datetime]: ...
    def expire_delegation_token(
        self, token: DelegationToken | str, after: Duration | None = None
    ) -> Coroutine[Any, Any, _datetime]: ...
    def describe_delegation_tokens(self, owners: Names | None = None) -> Coroutine[Any, Any, list[DelegationToken]]: ...
    def list_offsets(
        self, group_id: str | None = None, partitions: Partitions | None = None, *, group: str | None = None
    ) -> Coroutine[Any, Any, dict[TopicPartition, CommittedOffset]]: ...
    def committed_offsets(
        self, group_id: str, partitions: Partitions | None = None
    ) -> Coroutine[Any, Any, dict[TopicPartition, CommittedOffset]]: ...
    def alter_offsets(
        self, group_id: str | None = None, offsets: Offsets | None = None, *, group: str | None = None
    ) -> Coroutine[Any, Any, None]: ...
    def delete_offsets(
        self, group_id: str | None = None, partitions: Partitions | None = None, *, group: str | None = None
    ) -> Coroutine[Any, Any, None]: ...
    def earliest_offsets(self, partitions: Partitions) -> Coroutine[Any, Any, dict[TopicPartition, int]]: ...
    def latest_offsets(self, partitions: Partitions) -> Coroutine[Any, Any, dict[TopicPartition, int]]: ...
    def count_jobs(
        self, group_id: str | None = None, *, group: str | None = None
    ) -> Coroutine[Any, Any, dict[TopicPartition, JobCounts]]: ...
    def redrive(
        self, group_id: str | None = None, dead_letter: TopicName | None = None, *, group: str | None = None
    ) -> Coroutine[Any, Any, Redriven]: ...
    def count_records(self, ranges: OffsetRanges) -> Coroutine[Any, Any, dict[TopicPartition, int]]: ...
    def offsets_for_times(
        self, timestamps: Moments
    ) -> Coroutine[Any, Any, dict[TopicPartition, OffsetAndTimestamp | None]]: ...
    def delete_records(
        self, before: dict[TopicPartition, int] | dict[tuple[str, int], int]
    ) -> Coroutine[Any, Any, dict[TopicPartition, int]]: ...
    def balance(
        self,
        *,
        dry_run: bool = False,
        throttle: Size | None = None,
        timeout: Duration | None = None,
        progress: bool | Callable[[MoveProgress], object] | None = None,
    ) -> Coroutine[Any, Any, MovePlan]: ...
    def drain(
        self,
        brokers: Numbers,
        *,
        keep_vote: bool = False,
        dry_run: bool = False,
        throttle: Size | None = None,
        timeout: Duration | None = None,
        progress: bool | Callable[[MoveProgress], object] | None = None,
    ) -> Coroutine[Any, Any, MovePlan]: ...
    def reassign(
        self,
        targets: dict[TopicPartition, list[int]] | dict[tuple[str, int], list[int]],
        *,
        dry_run: bool = False,
        throttle: Size | None = None,
        timeout: Duration | None = None,
        progress: bool | Callable[[MoveProgress], object] | None = None,
    ) -> Coroutine[Any, Any, MovePlan]: ...
    def alter_partition_reassignments(
        self, targets: Mapping[TopicPartition, Sequence[int] | None] | Mapping[tuple[str, int], Sequence[int] | None]
    ) -> Coroutine[Any, Any, None]: ...
    def list_partition_reassignments(self) -> Coroutine[Any, Any, dict[TopicPartition, Reassignment]]: ...
    def unregister(self, broker: int | None = None, *, node: int | None = None) -> Coroutine[Any, Any, None]: ...
    def describe_cluster(self) -> Coroutine[Any, Any, ClusterDescription]: ...
    def describe_log_dirs(self, brokers: Numbers | None = None) -> Coroutine[Any, Any, list[LogDir]]: ...
    def doctor(
        self, topic: TopicName | None = None, group_id: str | None = None, *, group: str | None = None
    ) -> Coroutine[Any, Any, Diagnosis]: ...
    def __aenter__(self) -> Coroutine[Any, Any, Self]: ...
    def __aexit__(
        self, *_exception: type[BaseException] | BaseException | TracebackType | None
    ) -> Coroutine[Any, Any, None]: ...

@final
class NativeScan:
    """A scan with fixed offsets and columns; the native part of `strandline.Scan`."""
    @property
    def topic(self) -> str:
        """The topic's name."""
    @property
    def ranges(self) -> list[tuple[int, int, int]]:
        """The offsets to read: partition, first offset, and the offset after the last."""
    @property
    def columns(self) -> list[tuple[str, str]]:
        """The columns: the name and the content of each."""
    def schema(self, views: bool) -> object:
        """Return an Arrow schema in a capsule; with `views`, binary columns have view types unless the scan has another
        layout.
        """
    def stream(self, requested_schema: object | None, views: bool) -> object:
        """Return an Arrow stream in a capsule: the whole scan, in the types of `requested_schema` if it is given."""
    def batches(self, views: bool, whole: bool = False) -> NativeBatches:
        """Return the batches one by one, so that only one of them is in memory; with `views`, binary columns have view
        types unless the scan has another layout. With `whole` the iteration ends at a value that does not fit an
        inferred column, and `outgrown` is set.
        """
    def estimated_size(self) -> int:
        """Return about how many bytes of the log it has."""
    def infer_keeping(self, kept: Any) -> bytes:
        """Return the serialized schema of all JSON values, in which the lists and objects of `kept` stay."""
    def widened(self) -> NativeScan:
        """Return the same scan with column types that fit every value; this reads all records."""
    def count(self) -> int:
        """Return the number of records, without decoding them."""
    def select(self, names: Sequence[str]) -> NativeScan:
        """Return the same scan with only these of its columns, in this order."""
    def without(self, names: Sequence[str]) -> NativeScan:
        """Return the same scan without these of its columns. Fields that only later records have still become columns."""
    def continued(self) -> NativeScan:
        """Return the same scan with the fields of its `schema` as if they were inferred, so that records can outgrow them."""
    def keeping(self, offsets: dict[int, bytes]) -> NativeScan:
        """Return the same scan with only these of its rows: for each partition their offsets, as int64 in little-endian."""
    def over(self, records: NativeScan, more: Sequence[tuple[str, str]]) -> NativeScan:
        """Return the rows of another scan of its topic, with the columns and formats of this one. `more` adds columns of
        the record that this scan lacks: the name and the content of each.
        """
    def records(self) -> NativeScan:
        """Return the same rows with only their partition, offset and timestamp."""
    def commit(self, offsets: dict[int, int]) -> None:
        """Commit these offsets, by partition, for that group."""
    @property
    def most(self) -> int | None:
        """The largest number of rows, if there is a limit."""
    @property
    def is_inferred(self) -> bool:
        """Whether the types of columns were inferred from a sample."""
    @property
    def positions(self) -> dict[int, int]:
        """The offset after its rows in each partition."""
    @property
    def end_time(self) -> int | None:
        """Its end in milliseconds since 1970, if it is a time."""
    @property
    def formats(self) -> tuple[str, str]:
        """The formats of its keys and its values."""
    def displayed(self) -> NativeScan:
        """Return the same rows for a person, with the format "auto" in place of each that was not named; this reads them."""
    def last_records(self, before: int | None) -> tuple[NativeScan, bool]:
        """Return the scan of the last record of each key, among those `before` a time in milliseconds if there is one. Also
        return whether compaction may have removed such a record.
        """
    def format_of_fields(self, reads_all: bool) -> Literal["json", "schema"] | None:
        """Return "json" or "schema" for a reader that needs fields, from a sample or from all records; `None` if no value has
        one of these formats.
        """
    def unparsed_dates(self) -> list[list[str]]:
        """Return the path of each column, or field within one, that is text and that `parse_dates` would make a time."""
    def mostly_before(self, timestamp: int) -> NativeScan:
        """Return a scan that has all rows before this time in milliseconds, and decodes as few others as it can."""
    @property
    def group_id(self) -> str | None:
        """The group at whose committed offsets the scan starts."""
    def limit(self, rows: int) -> NativeScan:
        """Return the same scan with at most this many rows."""
    def within(self, ranges: Sequence[tuple[int, int, int]]) -> NativeScan:
        """Return the same scan with only these offsets: partition, first offset, and the offset after the last."""
    def since(self, timestamp: Moment) -> NativeScan:
        """Return the same scan without the records before this time."""
    def splits(self, count: int) -> list[NativeScan]:
        """Split the scan into up to `count` scans with about the same number of offsets each."""
    def state(self) -> dict[str, Any]:
        """Return everything that another process needs for the same scan, as plain values."""
    @staticmethod
    def restore(state: dict[str, Any]) -> NativeScan:
        """Restore a scan from the result of `state`."""

@final
class NativeObjects:
    """A folder in S3, GCS or Azure. A request that may succeed later raises `ConnectionError`."""
    def __new__(cls, url: str, options: dict[str, str]) -> Self: ...
    def names(self) -> list[str]:
        """Return the names of the objects in the folder and below it, relative to the folder."""
    def put(self, name: str, content: bytes) -> None:
        """Store an object, which becomes visible only when it is complete."""
    def delete(self, name: str) -> None:
        """Delete an object."""

@final
class NativeSearch:
    """A search of topics for a text, in steps."""
    def __new__(cls, text: str, start: object, end: object, limit: int | None) -> Self: ...
    def step(self) -> tuple[int, int] | None:
        """Search the next record batches; return the number of offsets so far and their total, or `None` at the end."""

@final
class NativeStream:
    """A followed topic; the native part of `strandline.Stream`."""
    def watch(self, batches: Iterator[Any]) -> Iterator[Any]:
        """Return the iterator for one loop over `batches`."""
    @property
    def topic(self) -> str:
        """The topic's name."""
    @property
    def group_id(self) -> str | None:
        """The id of its consumer group."""
    @property
    def columns(self) -> list[tuple[str, str]]:
        """The columns: the name and the content of each."""
    @property
    def closed(self) -> tuple[bool, bool]:
        """Whether the reader closed it, and whether it is closed at all."""
    @property
    def positions(self) -> dict[int, int]:
        """The offset after the returned rows of each partition."""
    def schema(self) -> object:
        """Return an Arrow schema in a capsule."""
    def assignment(self) -> list[TopicPartition] | None:
        """Return the assigned partitions; `None` while another thread reads the stream."""
    @staticmethod
    def next(streams: Sequence[NativeStream], timeout: float | None) -> tuple[int, NativeBatch | None]:
        """Return the index of the first stream that has rows or a rebalance, and its rows. Waits without limit or up to
        `timeout` seconds; then there are no rows.
        """
    def next_rebalance(self) -> tuple[int, list[TopicPartition]] | None:
        """Take the oldest rebalance: 0 for assigned, 1 for revoked or 2 for lost, and the partitions."""
    def seek(self, offsets: dict[int, int]) -> None:
        """Continue these partitions at these offsets."""
    def set_paused(self, partitions: Sequence[int], paused: bool) -> None:
        """Pause or resume these partitions."""
    def paused(self) -> list[int]:
        """Return the paused partitions."""
    def end_offsets(self) -> dict[int, int]:
        """Return the offset after the last readable record of each partition."""
    def commit(self) -> None:
        """Commit the offsets of the returned rows."""
    def close(self) -> None:
        """Leave the group and close all connections; a second call does nothing."""

@final
class NativeQueue:
    """The native part of `strandline.Queue` and `strandline.AsyncQueue`."""
    @property
    def names(self) -> tuple[list[str], str]:
        """The topics and the group."""
    @property
    def counts(self) -> tuple[int, int, int, int]:
        """How many jobs were accepted, released, rejected, and decided too late."""
    @property
    def ended(self) -> bool:
        """Whether the queue was stopped or closed."""
    def stop(self) -> None:
        """Return no more jobs. Those in work can still be accepted."""
    def next(self, timeout: Duration | None) -> Job | None:
        """Wait for the next job up to `timeout` seconds, or without limit; `None` if there is none."""
    def next_later(self, timeout: Duration | None) -> Coroutine[Any, Any, Job | None]:
        """Like `next`, for asyncio."""
    def begin_run(self, has_dead_letters: bool) -> None:
        """Note that `run` begins. The queue is closed when it ends."""
    def take_last(self) -> Job | None:
        """Return a job that has arrived with its last delivery, also after `stop`."""
    def flush(self) -> None:
        """Wait until the brokers have answered all decisions so far."""
    def flush_later(self) -> Coroutine[Any, Any, None]:
        """Like `flush`, for asyncio."""
    def release_unfinished(self) -> None:
        """Release the last jobs of loops that have ended without a decision."""
    def hand_back(self) -> None:
        """Hand all undecided jobs back, so that their deliveries do not count, and return no more."""
    def jobs(self) -> NativeJobs:
        """Return the iterator of a loop."""
    def jobs_later(self) -> NativeAsyncJobs:
        """Like `jobs`, for asyncio."""
    def producer(self) -> Producer:
        """Create a producer for dead letters."""
    def producer_later(self) -> AsyncProducer:
        """Create a producer for dead letters, for asyncio."""
    def close(self) -> None:
        """Report the finished jobs, release the others and leave the group."""
    def close_later(self) -> Coroutine[Any, Any, None]:
        """Like `close`, for asyncio."""

@final
class NativeJobs:
    """The iterator of `Queue`."""
    def __iter__(self) -> Self: ...
    def __next__(self) -> Job: ...

@final
class NativeAsyncJobs:
    """The iterator of `AsyncQueue`."""
    def __aiter__(self) -> Self: ...
    def __anext__(self) -> Coroutine[Any, Any, Job]: ...

@final
class NativeBatches:
    """An iterator over the batches of a scan."""
    @property
    def progress(self) -> tuple[int, int]:
        """The number of offsets that were read, and their total."""
    @property
    def outgrown(self) -> bool:
        """Whether the batches ended because the scan must be `widened`."""
    @property
    def has_gaps(self) -> bool:
        """Whether compaction has removed an offset that was read."""
    @property
    def left_out(self) -> list[str]:
        """The fields without a column in the batches so far."""
    @staticmethod
    def guarded(reader: pyarrow.RecordBatchReader) -> object:
        """Return a reader of pyarrow as a stream in a capsule. Unlike the reader's own stream, it keeps no process from ending
        if a thread of another library still reads it.
        """
    @property
    def has_lost_values(self) -> bool:
        """Whether a valid value so far is null because it does not fit the inferred type of its column."""
    def keep_quiet(self) -> None:
        """End without warnings, because the caller reads `left_out`."""
    def __iter__(self) -> Self: ...
    def __next__(self) -> NativeBatch: ...

@final
class NativeBatch:
    """One batch of rows, for libraries with Arrow's PyCapsule interface."""
    def __arrow_c_array__(self, requested_schema: object | None = None) -> tuple[object, object]: ...
    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object: ...
    def __len__(self) -> int: ...

_MirrorCounts = tuple[dict[str, tuple[str, int, str | None]], int]
_MirrorDetails = tuple[dict[str, list[int]], dict[str, bool], list[str]]

@final
class NativeMirror:
    """A mirror with connections of its own, for one call or one run."""
    def __new__(
        cls,
        clusters: tuple[object, object],
        topics: list[str] | None,
        start: object,
        config: dict[str, Any] | None,
        parts: tuple[bool, bool, bool],
    ) -> Self: ...
    def begin(self, is_once: bool) -> None:
        """Create the topics, and copy in the background."""
    def progress(self) -> tuple[_MirrorCounts, bool]:
        """Return the counts of the run, and whether they are its last ones."""
    def end(self) -> None:
        """End the run, and raise its error."""
    def status(self) -> tuple[_MirrorCounts, _MirrorDetails]:
        """Return the counts and the details that both clusters report."""
    def promote(self, timeout: float) -> tuple[list[str], list[str]]:
        """Promote the topics, and return their names and what is not copied."""
    @staticmethod
    def failover(target: object, topics: list[str] | None) -> list[str]:
        """Make mirror topics writable, and return their names."""
