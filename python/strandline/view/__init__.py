"""Materialized views, which keep the result of a SQL query current. Create one with `Client.view`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Literal

from strandline._base.arguments import convert
from strandline._base.optional import needs
from strandline._jobs.job import BaseJob
from strandline._jobs.run import Run
from strandline._sql.tables import quoted
from strandline.view._specs import QuerySpec, ViewSpec
from strandline.view._status import ViewStatus

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    import pandas
    import polars

    from strandline._strandline import Client, Cluster
    from strandline.typing import Duration, KeyReading, Numbers, Position, ReadSchema, ValueFormat
    from strandline.view._runner import ViewRunner

__all__ = ["View", "ViewRun", "ViewStatus"]

_OPTIONS = (
    "key, by, every, start, params, partitions, columns, key_format, schema, key_schema, parse_dates, errors, "
    "value_format"
)


class ViewRun(Run[ViewStatus]):
    """A view running in a background thread, as returned by `View.start`.

    In a notebook, it displays the first rows of the result and the total row count, and updates them live.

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
    _runner: ViewRunner

    def _repr_html_(self) -> str:
        page = super()._repr_html_()
        checkpoint = self._runner.checkpoint
        if checkpoint is None:
            return page
        return page + self._runner.display.html(checkpoint, is_final=not self.running)

    def _relation(self) -> Any:
        self.status()
        return self._runner.client.sql(f"FROM views.{quoted(self._runner.name)}")

    def to_pandas(self) -> pandas.DataFrame:
        """Read the current result into a pandas DataFrame.

        Returns
        -------
        pandas.DataFrame
            The rows of `views.NAME`, in the order of the query's ``ORDER BY``.

        Raises
        ------
        JobError
            If the view has failed or has no result yet.
        """
        frame: pandas.DataFrame = self._relation().df()
        return frame

    def to_polars(self) -> polars.DataFrame:
        """Read the current result into a polars DataFrame.

        Returns
        -------
        polars.DataFrame
            The rows of `views.NAME`, in the order of the query's ``ORDER BY``.

        Raises
        ------
        JobError
            If the view has failed or has no result yet.
        """
        frame: polars.DataFrame = self._relation().pl()
        return frame

    def show(self, draw: Callable[[Any], object]) -> None:
        """Display a chart of the result in a notebook, and redraw it when the result changes, at most once per second.

        Errors appear in place of the chart. Updates end when the view stops or you rerun the cell. Outside IPython,
        this method draws the current result once, and prints the drawing.

        Parameters
        ----------
        draw : callable
            Takes the result, and returns anything that a notebook can display, including matplotlib axes. It runs in a
            background thread. It receives a pandas DataFrame, unless its parameter is annotated as a polars DataFrame
            or pandas is not installed.
        """
        from strandline.view._chart import show

        show(self, draw)


class View(BaseJob[ViewStatus]):
    """A materialized view: a query whose result is kept current in a compacted topic, with exactly-once writes.

    Create it with `Cluster.view` or `Client.view`. After each refresh, reading `views.NAME` with `sql` returns the
    query's result for all records read so far. A view stores only its result, so its query can change between runs.

    Parameters
    ----------
    client : Cluster or Client
        The cluster that stores the inputs and the result.
    name : str
        The name of the view and its result topic. In `sql`, query the result as `views.NAME`.
    query : str
        Any query that `sql` accepts. A compacted topic must be read as `latest.TOPIC`.
    key : str or list of str, optional
        The result columns that identify a row. Required unless the result has at most one row.
    by : str or list of str, optional
        Key columns that split the query into independent groups, so that a refresh recomputes only the changed groups.
        Most ``GROUP BY`` queries are incremental without it. The view stops if it detects that the groups are not
        independent.
    every : float, str or timedelta, optional
        Also run a full refresh at this interval. Defaults to 10 seconds if the query depends on the current time, as
        with `now()` or a sliding `start`. On a cluster with a manual clock, `now()` follows that clock, and each
        advance also triggers a refresh.
    start : position, optional
        Where to start reading each topic. A duration such as "7d" is a sliding window. `latest.TOPIC` inputs ignore
        this option. By default, the view stops if retention has deleted input records. Pass "earliest" to cover only
        the records that remain.
    params : list or dict, optional
        Values for the query's `?` or `$name` placeholders.
    partitions : int or list of int, optional
        The partitions to read from each input topic. Defaults to all.
    columns : list of str or dict, optional
        The columns to read from each input topic, or a mapping from new names to columns.
    key_format : str, default "auto"
        How to decode the keys of the input topics.
    schema : pyarrow.Schema, dict or type, optional
        The fields and types of the input values. By default they are inferred or read from the schema registry.
        A Protobuf or Avro definition decodes values that have no schema ID.
    key_schema : generated Protobuf class, str or dict, optional
        The Protobuf or Avro definition of keys that have no schema ID.
    parse_dates : bool or list of str, default True
        Parse JSON strings in ISO 8601 format as dates and timestamps, in all fields or in the listed ones.
    errors : {"raise", "null", "column"}, default "raise"
        How to handle an input record that cannot be decoded: stop the view, use nulls, or use nulls and report
        the reason in an extra column.
    value_format : {"json", "json-schema", "avro", "protobuf"}, default "json"
        The format of the values in the result topic. To set the format of an input, pass a scan in `**tables`.
    **tables : Scan, Topic or DataFrame
        Additional tables, which the query refers to by their keyword names. The view uses a scan's start position and
        read options, but keeps reading past the scan's end. A table can have the same name as a read option, as in
        ``errors=frame``.

    Examples
    --------
    >>> import strandline as sl
    >>> with sl.Cluster() as cluster, cluster.producer() as producer:
    ...     for amount in (30, 12):
    ...         _ = producer.send("orders", {"customer": "ada", "amount": amount}).result()
    ...     query = "SELECT customer, sum(amount) AS total FROM orders GROUP BY ALL"
    ...     revenue = cluster.view("revenue", query, key="customer")
    ...     revenue.run(until="latest").written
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
        params: Sequence[Any] | Mapping[str, Any] | None = None,
        partitions: Numbers | None = None,
        columns: Sequence[str] | dict[str, str] | None = None,
        key_format: KeyReading = "auto",
        schema: ReadSchema | None = None,
        key_schema: ReadSchema | None = None,
        parse_dates: bool | Sequence[str] | None = None,
        errors: Literal["raise", "null", "column"] = "raise",
        value_format: ValueFormat = "json",
        **tables: Any,
    ) -> None:
        """Validate the arguments without sending a request."""
        from strandline._sql.query import check_params, options_and_tables

        needs("duckdb", "a view", refuses_older=True)
        needs("pyarrow", "a view", refuses_older=True)

        for keyword, table in tables.items():
            if isinstance(table, str | int | float | list | tuple | dict | type | None):
                raise TypeError(f"{keyword} is {table!r:.80}: a keyword must be a table, or one of {_OPTIONS}")

        # A table can be named after a read option, so the type of each value decides.
        options, named_like_options = options_and_tables(
            {
                "params": params,
                "partitions": partitions,
                "columns": columns,
                "key_format": key_format,
                "schema": schema,
                "key_schema": key_schema,
                "parse_dates": parse_dates,
                "errors": errors,
            }
        )
        if "partitions" in options:
            options["partitions"] = convert.numbers("partitions", options["partitions"])
        query_params = options.pop("params", None)
        check_params(query_params)

        self._spec = ViewSpec(
            name=name,
            query=QuerySpec(query, start, options, tables | named_like_options, query_params),
            key=[] if key is None else convert.names("key", key),
            by=[] if by is None else convert.names("by", by),
            every=None if every is None else convert.duration("every", every),
            value_format=value_format,
        )
        super().__init__(client, name)

    def _new_runner(self, until: str | None) -> ViewRunner:
        from strandline.view._runner import ViewRunner

        return ViewRunner(self._spec, self._client, until)

    def _reads(self) -> set[str]:
        from strandline._sql import names

        return names.possible_topics(self._spec.query.text, self._spec.query.tables)

    def _writes(self, topic: str) -> bool:
        return topic.lower() == self.name.lower()

    def start(self) -> ViewRun:
        """Run the view in a background thread, replacing any running view with the same name.

        Returns once the first result is committed, or the view is waiting for an input.

        Returns
        -------
        ViewRun
            A handle for reading the result and stopping the view. It is also a context manager.
        """
        self._stop_earlier_run()
        return ViewRun(self._new_runner(None))

    def _relation(self) -> Any:
        return self._client.sql(f"FROM views.{quoted(self.name)}")

    def to_pandas(self) -> pandas.DataFrame:
        """Read the last committed result into a pandas DataFrame, without refreshing the view.

        Returns
        -------
        pandas.DataFrame
            The rows of `views.NAME`, in the order of the query's ``ORDER BY``.

        Raises
        ------
        UnknownTopicOrPartitionError
            If the view has never run.
        JobError
            If the view has no result yet.
        """
        frame: pandas.DataFrame = self._relation().df()
        return frame

    def to_polars(self) -> polars.DataFrame:
        """Read the last committed result into a polars DataFrame, without refreshing the view.

        Returns
        -------
        polars.DataFrame
            The rows of `views.NAME`, in the order of the query's ``ORDER BY``.

        Raises
        ------
        UnknownTopicOrPartitionError
            If the view has never run.
        JobError
            If the view has no result yet.
        """
        frame: polars.DataFrame = self._relation().pl()
        return frame

    def reset(self, *, clear: bool = False) -> None:
        """Stop the view wherever it runs, and discard its input positions.

        Every run recomputes the result from the view's `start`, so you can change the query without a reset.

        Parameters
        ----------
        clear : bool, default False
            Also delete every row of the result by writing tombstones. The next run then rewrites all rows.

        Raises
        ------
        JobError
            If the name belongs to another kind of job, or to a topic that no view has written to.

        Examples
        --------
        >>> import strandline as sl
        >>> with sl.Cluster() as cluster:
        ...     view = cluster.view("answer", "SELECT 42 AS answer")
        ...     _ = view.run(until="latest")
        ...     view.reset(clear=True)
        ...     len(view.to_polars())
        0
        """
        self._stop_earlier_run()
        self._new_runner(None).reset(clear=clear)

    def __repr__(self) -> str:
        """Show the name and the query."""
        return f"<View {self.name!r}: {' '.join(self._spec.query.text.split()):.200}>"
