"""Ordinary SQL or DataFrame code, run on a stream exactly once: the result of `Client.pipeline`.

>>> import pyarrow as pa, strandline as sl
>>> with sl.Cluster() as cluster, cluster.producer() as producer:
...     _ = producer.send_table("orders", pa.table({"ts": [1_000, 2_000, 61_000], "amount": [5, 7, 1]}))
...     totals = cluster.pipeline(
...         "totals",
...         "SELECT window_start, sum(amount) AS total FROM orders GROUP BY ALL",
...         inputs={"orders": sl.rows("orders", time="ts")},
...         window="1m",
...         output="totals",
...     )
...     totals.run(until="latest").written
...     cluster.topic("totals").scan(value_format="json").to_pyarrow()["total"].to_pylist()
1
[12]
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing, suppress
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any, Literal

from strandline._arguments import convert
from strandline._optional import needs
from strandline._pipelines.job import BaseJob
from strandline._pipelines.live import LivePipeline
from strandline._pipelines.specs import PipelineError, PipelineStatus, Rows, Spec, Table, grid_of, millis, scan_options
from strandline._strandline import DataDirTopic, Topic

if TYPE_CHECKING:
    from collections.abc import Callable, Collection
    from zoneinfo import ZoneInfo

    from strandline._pipelines.preview import Inputs
    from strandline._pipelines.runner import Runner
    from strandline._strandline import Client, Cluster
    from strandline.typing import Duration, FrameKind, Input, Position, Size, TopicName


__all__ = ["LivePipeline", "Pipeline", "PipelineError", "PipelineStatus", "rows", "table"]


def rows(
    topic: TopicName,
    *,
    time: str = "timestamp",
    before: Duration = "0s",
    after: Duration = "0s",
    **options: Any,
) -> Rows:
    """Describe an input of a pipeline whose records are events.

    Parameters
    ----------
    topic : str or Topic
        The topic to read.
    time : str, default "timestamp"
        The column with each row's time: a timestamp, a date, ISO 8601 or milliseconds since 1970. By default the
        record's timestamp. Without a window, the partitions are merged by it.
    before, after : float, str or timedelta
        Margins: each call also gets the rows of this long before and after its windows.
    **options
        `partitions`, `columns`, `key_format`, `value_format` ("json" by default), `schema` and `errors`, as in
        `Topic.scan`, but `columns` names each field. With ``errors="reject"`` a record that cannot be decoded is a
        rejected row.
    """
    topic = convert.topic("topic", topic)
    return Rows(topic, time, millis("before", before), millis("after", after), scan_options(options))


def table(topic: TopicName, *, key: str = "key", key_format: str = "binary", **options: Any) -> Table:
    """Describe an input of a pipeline that has the last row of each key of a topic. A tombstone removes its key.

    Parameters
    ----------
    topic : str or Topic
        The topic to read.
    key : str, default "key"
        The column with the key. If the values have no such field, it is the record's key as text. The column `key`
        itself is the record's key in its `key_format`, as in `rows`.
    key_format : str, optional
        The format of the records' keys if they are no text, as in `Topic.scan`: "int64", "schema" and others.
    **options
        As in `rows`, without ``errors="reject"``. A topic without records, such as the pipeline's own output,
        needs a `schema`.
    """
    topic = convert.topic("topic", topic)
    if options.get("errors") in ("reject", "column"):
        sentence = f'errors of table {topic} is {options["errors"]!r}: it must be "raise" or "null"'
        raise ValueError(sentence)
    return Table(topic, key, scan_options({**options, "key": key_format}))


def _named(inputs: Any) -> dict[str, Rows | Table]:
    """Return the inputs by their names."""
    if not isinstance(inputs, Mapping):
        listed = inputs if isinstance(inputs, list | tuple | set) else [inputs]
        names = [it.topic if isinstance(it, Rows | Table) else convert.topic("inputs", it) for it in listed]
        if len({*names}) < len(names):
            sentence = f"inputs has a topic twice, {names}: name each input in a dict"
            raise ValueError(sentence)
        inputs = dict(zip(names, listed, strict=True))
    given = {name: rows(it) if isinstance(it, str | Topic | DataDirTopic) else it for name, it in inputs.items()}
    if wrong := [name for name, it in given.items() if not isinstance(it, Rows | Table)]:
        sentence = f"input {wrong[0]!r} is {given[wrong[0]]!r}: it must be strandline.rows(...) or table(...)"
        raise TypeError(sentence)
    return given


class Pipeline(BaseJob):
    """A query that runs on slices of its inputs, and whose results are written exactly once.

    It is created by `Cluster.pipeline` and `Client.pipeline`, which take the arguments after `client`. The page on
    pipelines has the semantics.

    Parameters
    ----------
    client : Cluster, Client or None
        `None` is enough for `apply`.
    name : str
        Its transactional id and its group. Its state is in the topic `NAME-state`, its rejected rows in
        `NAME-rejected`.
    query : str or callable
        SQL for DuckDB, or a function with a parameter for each input, whose annotation selects polars, pandas or
        pyarrow. It returns a frame, or a dict of topic to frame. A parameter or table `windows` gets `window_start` and
        `window_end` of all windows of the call, also of empty ones.
    inputs : str, list, or dict of str to rows or table
        A name or a `Topic` means `rows` of that topic. Outside a dict, an input has the name of its topic.
    output : str, optional
        The topic for the results. It is created if it does not exist.
    key : str or list of str, optional
        The columns that become the records' key, as in `Producer.send_table`; a dict has them by topic.
    keep_key : bool, default True
        Whether those columns stay in the value too.
    value_format : {"json", "json-schema", "avro", "protobuf"}, default "json"
    window : float, str or timedelta, optional
        The length of tumbling windows, which may be months or years: "1mo", "1y". Without one, each call gets the rows
        that are new.
    zone : str, optional
        The time zone whose days, weeks (from Monday) or months are the windows, such as "Europe/Berlin".
    lateness : float, str or timedelta, default "0s"
        How far rows of one partition may be out of order.
    idle : float, str, timedelta or None, default "30s"
        After how long a partition without new records stops keeping windows open.
    start : position, default "earliest"
        Where a pipeline without a state begins, as in `Topic.scan`: records before it are skipped, also if they arrive
        later. If it is a time, and the inputs' times are the records' timestamps, the whole window of that time counts.
    batch_rows : int, default 250000
        The most offsets that one step reads.
    memory : int or str, default "2GiB"
        The most bytes for the rows of open windows.
    """

    _kind = "pipeline"

    def __init__(
        self,
        client: Cluster | Client | None,
        name: str,
        query: str | Callable[..., Any],
        *,
        inputs: Mapping[str, Input] | Input | list[Input] | tuple[Input, ...],
        output: TopicName | None = None,
        key: str | list[str] | Mapping[str, str | list[str]] | None = None,
        keep_key: bool = True,
        value_format: Literal["json", "json-schema", "avro", "protobuf"] = "json",
        window: Duration | None = None,
        zone: str | ZoneInfo | None = None,
        lateness: Duration = "0s",
        idle: Duration | None = "30s",
        start: Position = "earliest",
        batch_rows: int = 250_000,
        memory: Size = 2 << 30,
    ) -> None:
        """Check the arguments; sends no request."""
        needs("pyarrow", "a pipeline", refuses_older=True)
        from strandline._pipelines.query import Query

        given = _named(inputs)
        self._spec = Spec(
            name=name,
            query=query,
            rows={name: it for name, it in given.items() if isinstance(it, Rows)},
            tables={name: it for name, it in given.items() if isinstance(it, Table)},
            output=None if output is None else convert.topic("output", output),
            key=key,
            keep_key=keep_key,
            value_format=value_format,
            grid=grid_of(window, zone),
            lateness=millis("lateness", lateness),
            idle=None if idle is None else millis("idle", idle),
            start=start,
            batch_rows=int(batch_rows),
            memory=convert.size("memory", memory),
        )
        self._given_client = client
        # Each run has its own, because a connection of DuckDB is for one thread.
        self._query: Callable[[], Query] = lambda: Query(self._spec)
        self._kinds = self._query().kinds

    @property
    def name(self) -> str:
        """Its name."""
        return self._spec.name

    @property
    def _client(self) -> Cluster | Client:
        if self._given_client is None:
            sentence = f"pipeline {self.name!r} has no client, so only apply() works"
            raise PipelineError(sentence)
        return self._given_client

    def _new_runner(self, until: str | None) -> Runner:
        from strandline._pipelines.runner import Runner

        return Runner(self._spec, self._query(), self._client, until)

    def _reads(self) -> set[str]:
        return {it.topic for it in self._spec.rows.values()} | {it.topic for it in self._spec.tables.values()}

    def _writes(self, topic: str) -> bool:
        return topic == self._spec.output

    def _create_outputs(self, topics: Collection[str]) -> None:
        from strandline._pipelines.store import Store

        if (output := self._spec.output) is not None and output in topics:
            with closing(Store(self._spec, self._client)) as store:
                store.create(output)

    def preview(
        self,
        start: Position = "earliest",
        end: Position = "latest",
        *,
        frame: FrameKind | None = None,
        check: bool = True,
    ) -> Any:
        """Return the results for the records between two positions, with the windows that are open. Writes nothing.

        A warning counts the rows that would be rejected. Another one says if the order of the rows of a key depends on
        the slices.

        Parameters
        ----------
        start, end : position
            As in `Topic.scan`.
        frame : {"polars", "pandas", "pyarrow"}, optional
            By default the kind that the function takes; for SQL the first of these that is installed.
        check : bool, default True
            Runs the query on slices too.

        Returns
        -------
        frame, or dict of str to frame if the function returns a dict

        Raises
        ------
        PipelineError
            If the slices give another result, as with a `GROUP BY` without `window_start`.
        """
        from strandline._pipelines import preview

        return self._shown(preview.of_topics(self._spec, self._client, start, end), frame, check)

    def apply(self, frames: Mapping[str, Any], *, frame: FrameKind | None = None, check: bool = True) -> Any:
        """Return the results for frames instead of topics, as `preview` does. This is for tests, and needs no cluster.

        Parameters
        ----------
        frames : dict of str to frame
            One for each input. Its rows count as one partition, in their order. The input's `columns` and `schema`
            apply. It has only those columns of records, such as `timestamp`, that the frame has.
        frame, check
            As in `preview`.

        Examples
        --------
        >>> import pyarrow as pa, strandline as sl
        >>> large = sl.Pipeline(None, "large", "FROM orders WHERE amount > 5", inputs={"orders": "o"}, output="large")
        >>> large.apply({"orders": pa.table({"amount": [5, 7]})}, frame="pyarrow").to_pydict()
        {'amount': [7]}
        """
        from strandline._pipelines import preview

        return self._shown(preview.of_frames(self._spec, frames), frame, check)

    def _shown(self, inputs: Inputs, frame: str | None, check: bool) -> Any:
        from strandline._pipelines.preview import preview
        from strandline._pipelines.query import NO_TOPIC, to_frame

        if frame not in (None, "polars", "pandas", "pyarrow"):
            sentence = f'frame is {frame!r}: it must be "polars", "pandas" or "pyarrow"'
            raise ValueError(sentence)
        if frame is None and isinstance(self._spec.query, str):
            frame = next(name for name in ("polars", "pandas", "pyarrow") if find_spec(name))
        kind = frame or next(iter(self._kinds.values())).replace("lazy", "polars")
        results = {topic: to_frame(it, kind) for topic, it in preview(self._spec, self._query(), inputs, check).items()}
        output = self._spec.output or NO_TOPIC
        return results[output] if [*results] == [output] else results

    def run(self, until: Literal["latest", "end"] | None = None) -> PipelineStatus:
        """Catch up, and then follow the inputs until Ctrl-C. A pipeline of this name that runs elsewhere is fenced.

        Parameters
        ----------
        until : {"latest", "end"}, optional
            Returns once the records that exist now are read. With "latest", open windows stay open for the next run.
            "end" is for inputs that are complete: it closes all windows, so rows that come for them later are late.
            Without `until`, it waits for inputs that do not exist yet.

        Returns
        -------
        PipelineStatus
            The numbers of rows that were `read`, `written` and `rejected` or are `waiting` in open windows, the `lag`,
            and the end of the last closed window, `closed_at`.

        Raises
        ------
        PipelineError
            If it was started elsewhere, or its state cannot be continued.
        """
        return super().run(until)

    def reset(self, start: Position | None = None) -> None:
        """Stop it wherever it runs, and forget its state. What it has written stays, and may be written again.

        Parameters
        ----------
        start : position, optional
            Where the next run begins, as in `Topic.scan`; by default at the pipeline's `start`.
        """
        from strandline._pipelines.starts import fixed
        from strandline._pipelines.store import Store

        self._stop_earlier()
        state = {} if start is None else fixed(self._spec, self._client, start)
        with closing(Store(self._spec, self._client)) as store:
            with suppress(PipelineError):  # a state in an unknown format is forgotten too
                for output in (store.load() or {}).get("outputs", {}):
                    store.retire(output)
            store.commit([], [], state, {}, {})

    def __repr__(self) -> str:
        """Show the name, the inputs and the output."""
        inputs: list[Rows | Table] = [*self._spec.rows.values(), *self._spec.tables.values()]
        topics = dict.fromkeys(it.topic for it in inputs)
        return f"<Pipeline {self.name!r}: {', '.join(topics)} to {self._spec.output or 'the topics of its results'}>"
