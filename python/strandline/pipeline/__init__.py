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

from strandline import errors
from strandline._base.arguments import convert, older_names
from strandline._base.optional import needs
from strandline._jobs.job import BaseJob
from strandline._jobs.run import Run
from strandline._jobs.status import PipelineStatus
from strandline._strandline import DataDirTopic, Topic
from strandline.pipeline._specs import (
    PipelineError,
    Rows,
    Sessions,
    Spec,
    State,
    Table,
    millis,
    scan_options,
    windows_of_arguments,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Sequence
    from zoneinfo import ZoneInfo

    from strandline._strandline import Client, Cluster
    from strandline.pipeline._preview import Inputs
    from strandline.pipeline._runner import Runner
    from strandline.pipeline._writer import PipelineState
    from strandline.typing import (
        Duration,
        FrameKind,
        Input,
        KeyReading,
        Numbers,
        Position,
        ReadSchema,
        Schema,
        Size,
        TopicName,
        ValueReading,
    )


__all__ = ["LivePipeline", "Pipeline", "PipelineError", "PipelineStatus", "rows", "sessions", "state", "table"]

LivePipeline = Run


@older_names(key="key_format", value="value_format")
def rows(
    topic: TopicName,
    *,
    time: str = "timestamp",
    unit: Literal["s", "ms", "us", "ns"] | None = None,
    before: Duration = "0s",
    after: Duration = "0s",
    partitions: Numbers | None = None,
    columns: Sequence[str] | dict[str, str] | None = None,
    key_format: KeyReading = "binary",
    value_format: ValueReading | None = None,
    schema: ReadSchema | None = None,
    parse_dates: bool | Sequence[str] = False,
    errors: Literal["raise", "null", "reject"] = "raise",
) -> Rows:
    """Describe an input of a pipeline whose records are events.

    Parameters
    ----------
    topic : str or Topic
        The topic to read.
    time : str, default "timestamp"
        The column with each row's time: a timestamp, a date, ISO 8601 or a number. By default the record's timestamp.
        A path such as "meta.at" names a field within an object. Without a window, the partitions are merged by it.
    unit : {"s", "ms", "us", "ns"}, optional
        What a time that is a number counts since 1970; by default milliseconds. It may have a fraction.
    before, after : float, str or timedelta
        Margins: each call also gets the rows of this long before and after its windows.
    partitions, columns, key_format, schema, parse_dates
        As in `Topic.scan`, but `columns` names each field.
    value_format : str, optional
        As in `Topic.scan`. By default it is "schema" for Avro and Protobuf, and otherwise "json". The first records
        decide that and "auto", and the choice is saved with the pipeline's state.
    errors : {"raise", "null", "reject"}, default "raise"
        As in `Topic.scan`. With "reject" a record that cannot be decoded is a rejected row.
    """
    topic = convert.topic("topic", topic)
    if unit not in (None, "s", "ms", "us", "ns"):
        sentence = f'unit is {unit!r}: it must be "s", "ms", "us" or "ns"'
        raise ValueError(sentence)
    options = scan_options(
        partitions=partitions,
        columns=columns,
        key_format=key_format,
        value_format=value_format,
        schema=schema,
        parse_dates=parse_dates,
        errors=errors,
    )
    return Rows(topic, time, millis("before", before), millis("after", after), options, unit)


@older_names(value="value_format")
def table(
    topic: TopicName,
    *,
    key: str = "key",
    partitions: Numbers | None = None,
    columns: Sequence[str] | dict[str, str] | None = None,
    key_format: KeyReading = "binary",
    value_format: ValueReading | None = None,
    schema: ReadSchema | None = None,
    parse_dates: bool | Sequence[str] = False,
    errors: Literal["raise", "null"] = "raise",
) -> Table:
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
    partitions, columns, value_format, schema, parse_dates, errors
        As in `rows`, without ``errors="reject"``. A topic without records, such as the pipeline's own output,
        needs a `schema`.
    """
    topic = convert.topic("topic", topic)
    if str(errors) in ("reject", "column"):
        sentence = f'errors of table {topic} is {errors!r}: it must be "raise" or "null"'
        raise ValueError(sentence)
    options = scan_options(
        partitions=partitions,
        columns=columns,
        key_format=key_format,
        value_format=value_format,
        schema=schema,
        parse_dates=parse_dates,
        errors=errors,
    )
    return Table(topic, key, options)


def state(*, key: str | list[str], schema: Any, ttl: Duration | None = None) -> State:
    """Describe an input that belongs to its pipeline: the result with the input's name replaces its rows by key.

    It is committed with each step to the compacted topic `NAME-state-INPUT`, and `Pipeline.reset` empties it.

    Parameters
    ----------
    key : str or list of str
        The columns that identify a row. If each input of rows has them, a call gets only the keys of its rows.
    schema : pyarrow.Schema, dict of str to type, pydantic model or dataclass
        All its columns, with those of the key.
    ttl : float, str or timedelta, optional
        Drops a key this long after its last row, by the time of the rows.

    Examples
    --------
    >>> import pyarrow as pa, strandline as sl
    >>> totals = sl.state(key="user", schema={"user": pa.string(), "n": pa.int64()})
    >>> query = {"totals": "SELECT user, sum(n) AS n FROM (FROM totals UNION ALL BY NAME FROM orders) GROUP BY user"}
    >>> adding = sl.Pipeline(None, "adding", query, inputs={"orders": "orders", "totals": totals})
    >>> adding.apply({"orders": pa.table({"user": ["a", "a"], "n": [5, 7]})}, frame="pyarrow")["totals"].to_pylist()
    [{'user': 'a', 'n': 12}]
    """
    needs("pyarrow", "a pipeline")
    from strandline.pipeline._changelogs import checked_schema

    fields, keys = checked_schema(schema), _column_names("key", key)
    for name in keys:
        if name not in fields.names or fields.field(name).type.num_fields:
            sentence = f"key is {key!r}: it must name columns of the schema that are not nested, among {fields.names}"
            raise ValueError(sentence)
    return State(keys, fields, None if ttl is None else _positive("ttl", ttl))


def sessions(gap: Duration, *, by: str | list[str], longest: Duration | None = None) -> Sessions:
    """Describe the `window` of a pipeline whose windows are sessions. Each row gets `window_start` and `window_end`.

    Parameters
    ----------
    gap : float, str or timedelta
        A session ends this long after its last row. A row at exactly that time begins the next one.
    by : str or list of str
        The columns whose values have sessions of their own, in all inputs of rows together.
    longest : float, str or timedelta, optional
        A session ends this long after its first row at the latest. Without it, a key without pauses fills the memory.
    """
    return Sessions(
        _positive("gap", gap), _column_names("by", by), None if longest is None else _positive("longest", longest)
    )


def _positive(name: str, duration: Duration) -> int:
    if (count := millis(name, duration, is_exact=True)) < 1:
        sentence = f"{name} is {duration!r}: it must be at least 1 ms"
        raise ValueError(sentence)
    return count


def _column_names(name: str, given: object) -> list[str]:
    names: list[Any] = [*given] if isinstance(given, list | tuple) else [given]
    if {*map(type, names)} != {str}:
        sentence = f"{name} is {given!r}: it must be the name of a column, or a list of names"
        raise TypeError(sentence)
    return names


def _is_frame(given: object) -> bool:
    has_arrow = hasattr(given, "__arrow_c_stream__") or hasattr(given, "__arrow_c_array__")
    return has_arrow and not isinstance(given, Topic | DataDirTopic)


def _named(inputs: Any) -> dict[str, Any]:
    """Return the inputs by their names."""
    if not isinstance(inputs, Mapping):
        listed = inputs if isinstance(inputs, list | tuple | set) else [inputs]
        if any(isinstance(it, State) or _is_frame(it) for it in listed):
            sentence = "inputs has a state or a frame without a name: name each input in a dict"
            raise TypeError(sentence)
        names = [it.topic if isinstance(it, Rows | Table) else convert.topic("inputs", it) for it in listed]
        if len({*names}) < len(names):
            sentence = f"inputs has a topic twice, {names}: name each input in a dict"
            raise ValueError(sentence)
        inputs = dict(zip(names, listed, strict=True))
    given = {name: rows(it) if isinstance(it, str | Topic | DataDirTopic) else it for name, it in inputs.items()}
    for name, it in given.items():
        if not isinstance(it, Rows | Table | State) and not _is_frame(it):
            kinds = "strandline.rows(...) or table(...) or state(...), or a frame"
            raise TypeError(f"input {name!r} is {it!r}: it must be {kinds}")
    return given


class Pipeline(BaseJob[PipelineStatus]):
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
    query : str, dict of str to str, or callable
        SQL for DuckDB, or a function with a parameter for each input, whose annotation selects polars, pandas or
        pyarrow. It returns a frame, or a dict of topic to frame. A parameter or table `windows` gets `window_start` and
        `window_end` of all windows of the call, also of empty ones. In SQL, a dict has a statement for each topic or
        state.
    inputs : str, list, or dict of str to rows, table, state or frame
        A name or a `Topic` means `rows` of that topic. Outside a dict, an input has the name of its topic. Each call
        gets a frame whole.
    output : str, optional
        The topic for the results. It is created if it does not exist.
    key : str or list of str, optional
        The columns that become the records' key, as in `Producer.send_table`; a dict has them by topic.
    keep_key : bool, default True
        Whether those columns stay in the value too.
    tombstones : str or dict of str to str, optional
        A column of booleans: a row with `True` deletes its key from its topic or state. A dict has it by result.
    value_format : {"json", "json-schema", "avro", "protobuf"}, optional
        The default is as in `Producer.send`: "json" without `output_schema`.
    output_schema : Schema or dict of str to Schema, optional
        The schema of the output's values, as in `Producer.send`; a dict has it by topic. Without it, the types of each
        result follow its values.
    window : float, str, timedelta or sessions, optional
        The length of tumbling windows, which may be months or years: "1mo", "1y". Without one, each call gets the rows
        that are new.
    every : float, str or timedelta, optional
        The time between the starts of overlapping windows. The query gets a row once for each of its windows.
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
        query: str | Mapping[str, str] | Callable[..., Any],
        *,
        inputs: Mapping[str, Input] | Input | list[Input] | tuple[Input, ...],
        output: TopicName | None = None,
        key: str | list[str] | Mapping[str, str | list[str]] | None = None,
        keep_key: bool = True,
        tombstones: str | Mapping[str, str] | None = None,
        value_format: Literal["json", "json-schema", "avro", "protobuf"] | None = None,
        output_schema: Schema | Mapping[str, Schema] | None = None,
        window: Duration | Sessions | None = None,
        every: Duration | None = None,
        zone: str | ZoneInfo | None = None,
        lateness: Duration = "0s",
        idle: Duration | None = "30s",
        start: Position = "earliest",
        batch_rows: int = 250_000,
        memory: Size = 2 << 30,
    ) -> None:
        """Check the arguments; sends no request."""
        needs("pyarrow", "a pipeline", refuses_older=True)
        from strandline.pipeline._query import Query, to_table

        given = _named(inputs)
        self._spec = Spec(
            name=name,
            query=dict(query) if isinstance(query, Mapping) else query,
            rows={name: it for name, it in given.items() if isinstance(it, Rows)},
            tables={name: it for name, it in given.items() if isinstance(it, Table)},
            states={name: it for name, it in given.items() if isinstance(it, State)},
            frames={name: to_table(it, f"input {name!r}") for name, it in given.items() if _is_frame(it)},
            tombstones=tombstones,
            output=None if output is None else convert.topic("output", output),
            key=key,
            keep_key=keep_key,
            value_format=value_format,
            output_schema=output_schema,
            **windows_of_arguments(window, every, zone),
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
        from strandline.pipeline._runner import Runner

        return Runner(self._spec, self._query(), self._client, until)

    def _reads(self) -> set[str]:
        return {it.topic for it in self._spec.rows.values()} | {it.topic for it in self._spec.tables.values()}

    def _writes(self, topic: str) -> bool:
        return topic in self._spec.named_outputs()

    def _create_outputs(self, topics: Collection[str]) -> None:
        from strandline.pipeline._writer import StepWriter

        for output in (it for it in self._spec.named_outputs() if it in topics):
            with closing(StepWriter(self._spec, self._client)) as writer:
                writer.create(output)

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
        frame, or dict of str to frame if there are several results
            A state begins empty, and its last rows are among the results.

        Raises
        ------
        PipelineError
            If the slices give another result, as with a `GROUP BY` without `window_start`.
        """
        from strandline.pipeline import _preview as preview

        return self._shown(preview.of_topics(self._spec, self._client, start, end), frame, check)

    def apply(self, frames: Mapping[str, Any], *, frame: FrameKind | None = None, check: bool = True) -> Any:
        """Return the results for frames instead of topics, as `preview` does. This is for tests, and needs no cluster.

        Parameters
        ----------
        frames : dict of str to frame
            One for each input of a topic. Its rows count as one partition, in their order. The input's `columns`
            and `schema` apply. It has only those columns of records, such as `timestamp`, that the frame has.
        frame, check
            As in `preview`.

        Examples
        --------
        >>> import pyarrow as pa, strandline as sl
        >>> large = sl.Pipeline(None, "large", "FROM orders WHERE amount > 5", inputs={"orders": "o"}, output="large")
        >>> large.apply({"orders": pa.table({"amount": [5, 7]})}, frame="pyarrow").to_pydict()
        {'amount': [7]}
        """
        from strandline.pipeline import _preview as preview

        return self._shown(preview.of_frames(self._spec, frames), frame, check)

    def _shown(self, inputs: Inputs, frame: str | None, check: bool) -> Any:
        from strandline.pipeline._preview import preview
        from strandline.pipeline._query import NO_TOPIC, to_frame

        if frame not in (None, "polars", "pandas", "pyarrow"):
            sentence = f'frame is {frame!r}: it must be "polars", "pandas" or "pyarrow"'
            raise ValueError(sentence)
        if frame is None and self._spec.sql is not None:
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

    def reset(self, start: Position | None = None, *, clear: bool = False) -> None:
        """Stop it wherever it runs, forget its position, and empty its `state` inputs.

        What it has written stays, and may be written again. It warns if a pipeline may then read it twice.

        Parameters
        ----------
        start : position, optional
            Where the next run begins, as in `Topic.scan`; by default at the pipeline's `start`.
        clear : bool, default False
            Also deletes all records of its outputs, also those of other producers.
        """
        from strandline.pipeline import _topics as topics
        from strandline.pipeline._starts import fixed
        from strandline.pipeline._writer import StepWriter

        self._stop_earlier()
        state: Any = {} if start is None else fixed(self._spec, self._client, start)
        with closing(StepWriter(self._spec, self._client)) as writer:
            saved: PipelineState = {}
            with suppress(PipelineError):  # a state in an unknown format is forgotten too
                saved = writer.load() or {}
            outputs = {*self._spec.named_outputs(), *saved.get("outputs", {}), *saved.get("written", ())}
            for output in saved.get("outputs", {}):
                writer.retire(output)
            for output in sorted(outputs) if clear else ():
                topics.clear(writer, output)
                writer.note_cleared(output)
            # A later reset can still clear the topics that only the function names.
            state["written"] = sorted(outputs)
            writer.write_step([], [], state, {}, {})
            # These records count for nothing after the commit, so it is no failure if they stay.
            for topic in saved.get("changelogs", {}):
                with suppress(errors.KafkaError):
                    topics.clear(writer, topic)
        topics.warn_of_rows_counted_twice(self._spec, self._client, outputs, is_cleared=clear)

    def __repr__(self) -> str:
        """Show the name, the inputs and the output."""
        inputs: list[Rows | Table] = [*self._spec.rows.values(), *self._spec.tables.values()]
        topics = dict.fromkeys(it.topic for it in inputs)
        return f"<Pipeline {self.name!r}: {', '.join(topics)} to {self._spec.output or 'the topics of its results'}>"
