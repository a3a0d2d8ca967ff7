"""The requests that clients have sent to a broker, as a table: the result of `Broker.requests`.

>>> import strandline as sl
>>> with sl.Cluster() as cluster, cluster.producer() as producer:
...     cluster.brokers[0].record_requests()
...     _ = producer.send("flights", "EWR-IAH").result()
...     [(row.topic, row.offset, row.records) for row in cluster.brokers[0].requests() if row.api == "Produce"]
[('flights', 0, 1)]
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from strandline._optional import needs

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    import pandas
    import polars
    import pyarrow

__all__ = ["Request", "Requests"]

_NUMBERS = ("number", "time", "connection", "version", "partition", "offset", "records")
# The columns and the number of rows that are printed.
_SHOWN = ("number", "client_id", "api", "group_id", "topic", "partition", "offset", "records", "error", "fault")
_ROWS = 30


class Request(NamedTuple):
    """A row of `Requests`: a request, or its part about one partition or topic.

    ``number`` counts the requests, and ``time`` is the arrival in milliseconds since 1970. ``offset`` is the one that
    is committed, fetched or acknowledged, or that the first produced record got. ``error`` is Kafka's name of the error
    in the response. ``fault`` is "held", "delayed", "response held" or "response lost". ``done`` is whether the broker
    has finished the request: until then the values from the response are `None`.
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


class Requests:
    """The requests of clients in the order in which the broker began them: a table whose rows are `Request` tuples.

    A request has a row for each partition or topic that it or its response names, and one row if there is none.
    """

    __slots__ = ("_rows",)

    def __init__(self, rows: Iterable[tuple[tuple[Any, ...], tuple[Any, ...]]]) -> None:
        """Wrap the result of `Broker.requests`."""
        self._rows = [Request._make(request + part) for request, part in rows]

    def _columns(self, number: object, flag: object, text: object) -> dict[str, object]:
        return {name: number if name in _NUMBERS else flag if name == "done" else text for name in Request._fields}

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        """Return the table as an Arrow stream in a capsule; this needs pyarrow."""
        return self.to_pyarrow().__arrow_c_stream__(requested_schema)

    def to_pyarrow(self) -> pyarrow.Table:
        """Return the table as a `pyarrow.Table`."""
        arrow = needs("pyarrow", "Requests.to_pyarrow")
        schema = arrow.schema(self._columns(arrow.int64(), arrow.bool_(), arrow.string()))
        table: pyarrow.Table = arrow.Table.from_pylist([row._asdict() for row in self._rows], schema)
        return table

    def to_pandas(self) -> pandas.DataFrame:
        """Return the table as a `pandas.DataFrame`."""
        frame: pandas.DataFrame = needs("pandas", "Requests.to_pandas").DataFrame(self._rows, columns=Request._fields)
        return frame.astype(self._columns("Int64", "bool", "string"))

    def to_polars(self) -> polars.DataFrame:
        """Return the table as a `polars.DataFrame`."""
        library = needs("polars", "Requests.to_polars")
        frame: polars.DataFrame = library.DataFrame(self._rows, self._columns(int, bool, str), orient="row")
        return frame

    def __len__(self) -> int:
        """Return the number of rows."""
        return len(self._rows)

    def __iter__(self) -> Iterator[Request]:
        """Iterate over the rows."""
        return iter(self._rows)

    def __getitem__(self, index: int) -> Request:
        """Return a row."""
        return self._rows[index]

    def __repr__(self) -> str:
        """Show the last rows, one in a line."""
        if not self._rows:
            return "no requests"
        values = [_SHOWN, *([getattr(row, name) for name in _SHOWN] for row in self._rows[-_ROWS:])]
        cells = [["" if value is None else str(value) for value in row] for row in values]
        widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
        lines = ["  ".join(map(str.ljust, row, widths)).rstrip() for row in cells]
        earlier = len(self) - _ROWS
        return "\n".join([*lines, f"and {earlier:,} earlier rows"] if earlier > 0 else lines)
