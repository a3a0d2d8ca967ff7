"""The result of any SQL query, kept up to date: the result of `Client.view`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from strandline._base.arguments import convert
from strandline._base.optional import needs
from strandline._jobs.job import BaseJob
from strandline._jobs.run import Run
from strandline._jobs.status import JobStatus
from strandline._sql import names
from strandline._sql.tables import quoted
from strandline.view._specs import QuerySpec, ViewSpec

if TYPE_CHECKING:
    from collections.abc import Sequence

    import pandas
    import polars

    from strandline._strandline import Client, Cluster
    from strandline.typing import Duration, Position, ValueFormat
    from strandline.view._runner import ViewRunner

__all__ = ["View", "ViewRun"]


class ViewRun(Run[JobStatus]):
    """A view that runs in a thread; created by `View.start`. A notebook shows rows of its result as they change.

    Examples
    --------
    >>> import strandline as sl
    >>> with sl.Cluster() as cluster, cluster.producer() as producer:
    ...     _ = producer.send_table("orders", [{"amount": 30}, {"amount": 12}])
    ...     with cluster.view("top", "SELECT max(amount) AS top FROM orders").start() as live:
    ...         live.to_polars().rows()
    [(30,)]
    """

    __module__ = "strandline"

    def _relation(self) -> Any:
        self.status()
        return self._runner.client.sql(f"FROM views.{quoted(self._runner.name)}")

    def to_pandas(self) -> pandas.DataFrame:
        """Return the current result as a frame of pandas, or raise the error that has ended the view."""
        frame: pandas.DataFrame = self._relation().df()
        return frame

    def to_polars(self) -> polars.DataFrame:
        """Return the current result as a frame of polars, or raise the error that has ended the view."""
        frame: polars.DataFrame = self._relation().pl()
        return frame


class View(BaseJob[JobStatus]):
    """A query whose result is kept in a compacted topic, and is written exactly once after each change of its inputs.

    It is created by `Cluster.view` and `Client.view`, which take the arguments after `client`. After each step,
    `views.NAME` in `sql` equals the query on the records that the step has read. A view has no state but its result, so
    its query may change between runs.

    Parameters
    ----------
    client : Cluster or Client
    name : str
        The topic of the result, and its transactional id. The types of its columns are in the topic `NAME-state`.
    query : str
        Any query that `sql` takes. A compacted topic must be read as `latest.TOPIC`.
    key : str or list of str, optional
        The columns that identify a row of the result. Without them, the result has one row at most.
    by : str or list of str, optional
        Columns of `key`. It declares that the result's rows of one value depend only on the input rows of that value,
        so that a step runs the query only on the values that have changed. A wrong declaration stops the view.
    every : float, str or timedelta, optional
        Runs the whole query this often even without new records, as a query with `now()` needs.
    start : position, optional
        As in `sql`. With a duration such as "7d", older rows leave the result at each step.
    parse_dates : bool, default False
        As in `sql`.
    value_format : {"json", "json-schema", "avro", "protobuf"}, default "json"
        The format of the result's values. Its keys are JSON objects.
    **tables
        As in `sql`. A frame stays as it is. A scan gives its topic, its start and its columns; its end is ignored.

    Examples
    --------
    >>> import strandline as sl
    >>> with sl.Cluster() as cluster, cluster.producer() as producer:
    ...     for amount in (30, 12):
    ...         _ = producer.send("orders", {"customer": "ada", "amount": amount}).result()
    ...     query = "SELECT customer, sum(amount) AS total FROM orders GROUP BY ALL"
    ...     cluster.view("revenue", query, key="customer").run(until="latest").written
    ...     cluster.sql("FROM views.revenue").fetchall()
    1
    [('ada', 42)]
    """

    __module__ = "strandline"
    _kind = "view"

    def __init__(
        self,
        client: Cluster | Client,
        name: str,
        query: str,
        /,
        *,
        key: str | Sequence[str] | None = None,
        by: str | Sequence[str] | None = None,
        every: Duration | None = None,
        start: Position | None = None,
        parse_dates: bool = False,
        value_format: ValueFormat = "json",
        **tables: Any,
    ) -> None:
        """Check the arguments; sends no request."""
        needs("duckdb", "a view", refuses_older=True)
        needs("pyarrow", "a view", refuses_older=True)
        for keyword, table in tables.items():
            if isinstance(table, str | int | float | list | tuple | dict | type | None):
                advice = "a keyword must be a table, or one of key, by, every, start, parse_dates and value_format"
                raise TypeError(f"{keyword} is {table!r:.80}: {advice}")
        self._spec = ViewSpec(
            name=name,
            query=QuerySpec(query, start, {"parse_dates": True} if parse_dates else {}, tables),
            key=[] if key is None else convert.names("key", key),
            by=[] if by is None else convert.names("by", by),
            every=None if every is None else convert.duration("every", every),
            value_format=value_format,
        )
        self._given_client = client

    @property
    def name(self) -> str:
        """Its name."""
        return self._spec.name

    @property
    def _client(self) -> Cluster | Client:
        return self._given_client

    def _new_runner(self, until: str | None) -> ViewRunner:
        from strandline.view._runner import ViewRunner

        return ViewRunner(self._spec, self._client, until)

    def _reads(self) -> set[str]:
        return names.possible_topics(self._spec.query.text, self._spec.query.tables)

    def _writes(self, topic: str) -> bool:
        return topic.lower() == self.name.lower()

    def start(self) -> ViewRun:
        """Run it in a thread, in place of a view of this name that this process has started.

        It returns once `views.NAME` has the first result, or the view waits for an input.

        Returns
        -------
        ViewRun
            It has `to_pandas()` and `to_polars()` beside the methods of `Run`, and a notebook shows its result.
        """
        self._stop_earlier()
        return ViewRun(self._new_runner(None))

    def __repr__(self) -> str:
        """Show the name and the query."""
        return f"<View {self.name!r}: {' '.join(self._spec.query.text.split()):.200}>"
