"""Tabular results: `Differences`, `Hits`, `Jobs`, `Metrics` and `Requests`.

Each supports `len`, indexing and iteration, converts to pyarrow, pandas and polars, and displays as
a table in notebooks. They implement the Arrow PyCapsule interface, so `polars.DataFrame(result)`
and `duckdb.sql("FROM result")` work directly.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Any, NamedTuple

from strandline._base.optional import needs
from strandline.scan import _preview as preview

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    import pandas
    import polars
    import pyarrow

    from strandline._strandline import NativeBatch

__all__ = ["Differences", "Hits", "Jobs", "Metrics", "Request", "Requests"]


# Number of rows in a table's preview.
_PREVIEW_ROWS = 20
# Maximum width of a printed cell, in characters.
_MAX_CELL_WIDTH = 40


class _Table[Row](ABC):
    """The base class of tabular results."""

    __slots__ = ()

    # The noun for one row in summaries, such as "hit".
    _noun = "row"

    @abstractmethod
    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object: ...

    @abstractmethod
    def __len__(self) -> int: ...

    @abstractmethod
    def __iter__(self) -> Iterator[Row]: ...

    @abstractmethod
    def __getitem__(self, index: int) -> Row: ...

    def _needs(self, library: str, method: str) -> Any:
        return needs(library, f"{type(self).__name__}.{method}")

    def to_pyarrow(self) -> pyarrow.Table:
        """Return the table as a `pyarrow.Table`."""
        table: pyarrow.Table = self._needs("pyarrow", "to_pyarrow").table(self)
        return table

    def to_pandas(self) -> pandas.DataFrame:
        """Return the table as a `pandas.DataFrame`."""
        self._needs("pandas", "to_pandas")
        frame: pandas.DataFrame = self._needs("pyarrow", "to_pandas").table(self).to_pandas()
        return frame

    def to_polars(self) -> polars.DataFrame:
        """Return the table as a `polars.DataFrame`."""
        frame: polars.DataFrame = self._needs("polars", "to_polars").DataFrame(self)
        return frame

    def _summary(self) -> str:
        count = f"{len(self):,} {self._noun}{'' if len(self) == 1 else 's'}"
        return f"{count}, of which these are the first {_PREVIEW_ROWS}" if len(self) > _PREVIEW_ROWS else count

    def _cells(self) -> preview.Cells:
        heads, rows, _ = preview.of_table(self.to_pyarrow()[:_PREVIEW_ROWS])
        return preview.Cells(heads, rows[1:], self._summary())

    def _repr_html_(self) -> str:
        from strandline.scan import _html

        return _html.cells(self._cells)


class _NativeTable(_Table[dict[str, Any]]):
    """A table backed by Arrow data from Rust. Accessing rows as dicts requires pyarrow."""

    __slots__ = ("_native",)

    def __init__(self, native: NativeBatch) -> None:
        """Wrap a native result. Not intended to be called directly."""
        self._native = native

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        """Return the table as an Arrow stream in a capsule."""
        return self._native.__arrow_c_stream__(requested_schema)

    def __len__(self) -> int:
        """Return the number of rows."""
        return len(self._native)

    def __iter__(self) -> Iterator[dict[str, Any]]:
        """Yield each row as a dict. Requires pyarrow."""
        rows: list[dict[str, Any]] = self.to_pyarrow().to_pylist()
        return iter(rows)

    def __getitem__(self, index: int) -> dict[str, Any]:
        """Return a row as a dict. Requires pyarrow."""
        position = range(len(self))[index]
        row: dict[str, Any] = self.to_pyarrow().slice(position, 1).to_pylist()[0]
        return row


class Differences(_NativeTable):
    """A table of the differences between two clusters, returned by `Cluster.diff`.

    | Column | Description |
    |---|---|
    | `what` | Kind of difference: `"topic"`, `"partitions"`, `"config"`, `"offset"` or `"record"` |
    | `topic`, `partition`, `offset` | Location of the difference |
    | `name` | Config name, group ID, or the record parts that differ |
    | `here`, `there` | Value in each cluster, or null if it is missing |

    The record parts are `"value"`, `"key"`, `"header:NAME"` and `"timestamp"`. If several differ,
    `here` and `there` show the first.

    Examples
    --------
    >>> import strandline as sl
    >>> with sl.Cluster() as cluster, cluster.fork() as fork:
    ...     _ = fork.create_topic("drafts")
    ...     [(row["what"], row["topic"]) for row in fork.diff(cluster)]
    [('topic', 'drafts')]
    """

    __slots__ = ("_first",)
    _noun = "difference"

    def __init__(self, native: NativeBatch, first: list[tuple[str, ...]]) -> None:
        """Wrap the result of `Cluster.diff`, with the first rows as text."""
        super().__init__(native)
        self._first = first

    def __repr__(self) -> str:
        """Show the first differences, one per line."""
        if not len(self):
            return "no differences"
        heads = ["what", "topic", "partition", "offset", "name", "here", "there"]
        rows = [[_shortened(text) for text in row] for row in self._first]
        more = len(self) - len(rows)
        return preview.Cells(heads, rows, f"and {more:,} more" if more > 0 else "").text()


def _shortened(text: str) -> str:
    return text if len(text) <= _MAX_CELL_WIDTH else text[: _MAX_CELL_WIDTH - 3] + "..."


class Hits(_NativeTable):
    """A table of matching records in timestamp order, returned by `Cluster.find`.

    | Column | Description |
    |---|---|
    | `topic`, `partition`, `offset`, `timestamp` | Location and time of the record |
    | `key`, `value`, `headers` | Content as text. Data with a schema is shown as JSON, and binary data is escaped |
    | `transaction` | `"committed"`, `"aborted"` or `"open"`, or null for a non-transactional record |
    | `committed_by` | Groups that have committed past the record |
    | `waiting_for` | Groups that have offsets or assignments in the topic but have not committed past the record |

    Examples
    --------
    >>> import strandline as sl
    >>> with sl.Cluster() as cluster:
    ...     with cluster.producer() as producer:
    ...         _ = producer.send("orders", {"item": "tea"})
    ...     [(hit["topic"], hit["offset"]) for hit in cluster.find("tea")]
    [('orders', 0)]
    """

    __slots__ = ("_unreadable",)
    _noun = "hit"

    def __init__(self, native: NativeBatch, unreadable: list[str]) -> None:
        """Wrap the result of `Cluster.find`."""
        super().__init__(native)
        self._unreadable = unreadable

    @property
    def unreadable(self) -> list[str]:
        """The topics that were skipped because the client is not authorized to read them."""
        return list(self._unreadable)

    def _summary(self) -> str:
        unreadable = f"; not searched: {', '.join(self._unreadable)}" if self._unreadable else ""
        return super()._summary() + unreadable

    def __repr__(self) -> str:
        """Show the first hits, one per line."""
        try:
            return self._cells().text() if len(self) else self._summary()
        except ImportError as error:
            return f"{len(self):,} hits: {error}"


class Jobs(_Table[dict[str, Any]]):
    """A table of a cluster's jobs sorted by name, returned by `Client.jobs`.

    | Column | Description |
    |---|---|
    | `name`, `kind` | Job name and kind: "pipeline", "view", "export", "capture" or "sink" |
    | `state` | "running", "waiting", "retrying", "failed", "stopped" or "lost" |
    | `inputs`, `outputs` | Topics, directories and database tables |
    | `lag` | Unprocessed records, or WAL bytes for a capture; null if it cannot be measured |
    | `last_success` | When the job last committed a micro-batch or confirmed that it was caught up |
    | `error` | Why the job failed or is retrying |
    | `host` | Where the job last ran |

    Examples
    --------
    >>> import strandline as sl
    >>> with sl.Cluster() as cluster, cluster.view("total", "SELECT count(*) FROM orders").start():
    ...     [(job["name"], job["state"]) for job in cluster.jobs()]
    [('total', 'waiting')]
    """

    __slots__ = ("_rows", "_unreadable")
    _noun = "job"
    _COLUMNS = ("name", "kind", "state", "inputs", "outputs", "lag", "last_success", "error", "host")

    def __init__(self, rows: Iterable[dict[str, Any]], unreadable: list[str]) -> None:
        """Wrap the result of `Cluster.jobs`."""
        self._rows = [{column: row[column] for column in self._COLUMNS} for row in rows]
        self._unreadable = unreadable

    @property
    def unreadable(self) -> list[str]:
        """The state topics that were skipped because they are unavailable or the client lacks read permission."""
        return list(self._unreadable)

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        """Export the table as an Arrow stream. Requires pyarrow."""
        return self.to_pyarrow().__arrow_c_stream__(requested_schema)

    def __len__(self) -> int:
        """Return the number of jobs."""
        return len(self._rows)

    def __iter__(self) -> Iterator[dict[str, Any]]:
        """Yield each job as a dict."""
        return iter(self._rows)

    def __getitem__(self, index: int) -> dict[str, Any]:
        """Return a job as a dict."""
        return self._rows[index]

    def to_pyarrow(self) -> pyarrow.Table:
        """Return the table as a `pyarrow.Table`."""
        arrow = self._needs("pyarrow", "to_pyarrow")
        types = dict.fromkeys(self._COLUMNS, arrow.string())
        types |= dict.fromkeys(["inputs", "outputs"], arrow.list_(arrow.string()))
        types |= {"lag": arrow.int64(), "last_success": arrow.timestamp("ms", "UTC")}
        table: pyarrow.Table = arrow.Table.from_pylist(self._rows, arrow.schema(types))
        return table

    def _summary(self) -> str:
        unreadable = f"; could not read {', '.join(self._unreadable)}" if self._unreadable else ""
        return super()._summary() + unreadable

    def __repr__(self) -> str:
        """Show the state, lag and error of the first jobs."""
        heads = ["name", "kind", "state", "lag", "error"]
        rows = []
        for job in self._rows[:_PREVIEW_ROWS]:
            cells = ["" if job[head] is None else " ".join(str(job[head]).split()) for head in heads]
            rows.append([_shortened(cell) for cell in cells])
        return preview.Cells(heads, rows, self._summary()).text()


class Metrics(_NativeTable):
    """A table of current metric samples from every broker, returned by `Cluster.metrics`.

    | Column | Description |
    |---|---|
    | `name`, `value` | Metric name and value |
    | `broker` | Node ID of the reporting broker |
    | `type` | `"counter"`, `"gauge"`, `"summary"` or `"histogram"` |
    | `topic`, `partition`, `consumergroup`, ... | One string column per label, null where it does not apply |

    Examples
    --------
    >>> import strandline as sl
    >>> with sl.Cluster() as cluster:
    ...     with cluster.producer() as producer:
    ...         _ = producer.send("orders", {"item": "tea"})
    ...     frame = cluster.metrics().to_polars()
    >>> name = "kafka_server_brokertopicmetrics_messagesin_total"
    >>> frame.filter(name=name, topic="orders")["value"].to_list()
    [1.0]
    """

    __slots__ = ()
    _noun = "value"

    def __repr__(self) -> str:
        """Show the number of values."""
        return f"<Metrics: {len(self):,} values>"


class Request(NamedTuple):
    """One row of `Requests`: a request, or the part of it that involves one topic or partition.

    Attributes
    ----------
    number : int
        Sequence number of the request.
    time : int
        Arrival time, in milliseconds since the Unix epoch.
    client_id : str
        The sender's `client.id`.
    connection : int
        Number that identifies the connection.
    api : str
        Kafka API name, such as `"Produce"`.
    version : int
        API version.
    group_id : str or None
        Group ID, if the request has one.
    transactional_id : str or None
        Transactional ID, if the request has one.
    topic : str or None
        Topic that this row describes.
    partition : int or None
        Partition that this row describes.
    offset : int or None
        Offset that was committed, fetched or acknowledged, or assigned to the first produced record.
    records : int or None
        Number of records.
    error : str or None
        Kafka error name from the response.
    fault : str or None
        Injected fault: `"held"`, `"delayed"`, `"response held"` or `"response lost"`.
    done : bool
        Whether the broker has completed the request. Until then, fields that come from the response are
        `None`.

    Examples
    --------
    >>> import strandline as sl
    >>> with sl.Cluster() as cluster, cluster.producer() as producer:
    ...     cluster.brokers[0].record_requests()
    ...     _ = producer.send("flights", "EWR-IAH").result()
    ...     requests = cluster.brokers[0].requests()
    >>> [(row.topic, row.offset) for row in requests if row.api == "Produce"]
    [('flights', 0)]
    """

    number: int
    time: int
    client_id: str
    connection: int
    api: str
    version: int
    group_id: str | None
    transactional_id: str | None
    topic: str | None
    partition: int | None
    offset: int | None
    records: int | None
    error: str | None
    fault: str | None
    done: bool


_INTEGER_COLUMNS = ("number", "time", "connection", "version", "partition", "offset", "records")
# The columns that `repr` prints, and the number of trailing rows that it includes.
_PRINTED_COLUMNS = (
    "number",
    "client_id",
    "api",
    "group_id",
    "topic",
    "partition",
    "offset",
    "records",
    "error",
    "fault",
)
_PRINTED_ROWS = 30


def _columns(number: object, flag: object, text: object) -> dict[str, object]:
    """Return each `Request` column's type, given a library's integer, boolean and string types."""
    types = dict.fromkeys(Request._fields, text)
    return types | dict.fromkeys(_INTEGER_COLUMNS, number) | {"done": flag}


class Requests(_Table[Request]):
    """A table of recorded client requests, returned by `Broker.requests`.

    Rows are `Request` tuples, in the order that the broker started handling them. A request has one row
    for each topic or partition that it involves, or a single row if it involves none.

    Examples
    --------
    >>> import strandline as sl
    >>> with sl.Cluster() as cluster, cluster.producer() as producer:
    ...     cluster.brokers[0].record_requests()
    ...     _ = producer.send("flights", "EWR-IAH").result()
    ...     requests = cluster.brokers[0].requests()
    >>> requests.to_polars().filter(api="Produce")["records"].to_list()
    [1]
    """

    __slots__ = ("_rows",)

    def __init__(self, rows: Iterable[tuple[tuple[Any, ...], tuple[Any, ...]]]) -> None:
        """Wrap the result of `Broker.requests`."""
        self._rows = [Request._make(request + part) for request, part in rows]

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        """Export the table as an Arrow stream. Requires pyarrow."""
        return self.to_pyarrow().__arrow_c_stream__(requested_schema)

    def __len__(self) -> int:
        """Return the number of rows."""
        return len(self._rows)

    def __iter__(self) -> Iterator[Request]:
        """Iterate over the rows."""
        return iter(self._rows)

    def __getitem__(self, index: int) -> Request:
        """Return a row."""
        return self._rows[index]

    def to_pyarrow(self) -> pyarrow.Table:
        """Return the table as a `pyarrow.Table`."""
        arrow = self._needs("pyarrow", "to_pyarrow")
        schema = arrow.schema(_columns(arrow.int64(), arrow.bool_(), arrow.string()))
        table: pyarrow.Table = arrow.Table.from_pylist([row._asdict() for row in self._rows], schema)
        return table

    def to_pandas(self) -> pandas.DataFrame:
        """Return the table as a `pandas.DataFrame`."""
        frame: pandas.DataFrame = self._needs("pandas", "to_pandas").DataFrame(self._rows, columns=Request._fields)
        return frame.astype(_columns("Int64", "bool", "string"))

    def to_polars(self) -> polars.DataFrame:
        """Return the table as a `polars.DataFrame`."""
        library = self._needs("polars", "to_polars")
        frame: polars.DataFrame = library.DataFrame(self._rows, _columns(int, bool, str), orient="row")
        return frame

    def __repr__(self) -> str:
        """Show the last rows, one per line."""
        if not self._rows:
            return "no requests"
        rows = []
        for request in self._rows[-_PRINTED_ROWS:]:
            values = [getattr(request, name) for name in _PRINTED_COLUMNS]
            rows.append(["" if value is None else str(value) for value in values])
        earlier = len(self) - _PRINTED_ROWS
        return preview.Cells(
            list(_PRINTED_COLUMNS), rows, f"and {earlier:,} earlier rows" if earlier > 0 else ""
        ).text()
