"""Exactly-once stream processing with SQL or DataFrame code; see `Client.pipeline`.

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

import copy
from collections.abc import Mapping
from contextlib import closing, suppress
from dataclasses import replace
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any, Literal

from strandline import errors
from strandline._base.arguments import convert
from strandline._base.job_arguments import Rows, Sessions, State, Table
from strandline._base.optional import needs
from strandline._jobs.job import BaseJob
from strandline._jobs.run import Run
from strandline._jobs.status import PipelineStatus
from strandline._strandline import DataDirTopic, Topic
from strandline.pipeline._specs import PipelineError, Spec, millis, scan_options, windows_of_arguments, zone_name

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
        ValueFormat,
        ValueReading,
    )


__all__ = ["Pipeline", "PipelineError", "PipelineStatus", "rows", "sessions", "state", "table"]


def rows(
    topic: TopicName,
    *,
    time: str | None = None,
    unit: Literal["s", "ms", "us", "ns"] | None = None,
    zone: str | ZoneInfo | None = None,
    before: Duration = "0s",
    after: Duration = "0s",
    previous: int = 0,
    by: str | list[str] | None = None,
    partitions: Numbers | None = None,
    columns: Sequence[str] | dict[str, str] | None = None,
    key_format: KeyReading = "binary",
    value_format: ValueReading | None = None,
    schema: ReadSchema | None = None,
    key_schema: ReadSchema | None = None,
    parse_dates: bool | Sequence[str] | None = None,
    errors: Literal["raise", "null", "reject"] = "raise",
) -> Rows:
    """Define a pipeline input that reads a topic as a stream of events.

    Parameters
    ----------
    topic : str or Topic
        The topic to read.
    time : str, optional
        The event time column: a timestamp, date, ISO 8601 string or number. Use a path such as "meta.at" for a nested
        field. With a window, the default is "timestamp": the field with that name if there is one, and otherwise the
        record timestamp. Without a window, partitions are merged in this order, by default that of "record:timestamp".
    unit : {"s", "ms", "us", "ns"}, optional
        The unit of a numeric `time` column, counted from the Unix epoch. Values may be fractional. The default is
        milliseconds.
    zone : str or ZoneInfo, optional
        The time zone of times without an offset, such as "Europe/Berlin". The default is UTC.
    before : float, str or timedelta, default "0s"
        The lookback margin. With "5m", the query also receives rows from the five minutes before its windows.
    after : float, str or timedelta, default "0s"
        The lookahead margin. With "5m", the query also receives rows from the five minutes after its windows.
    previous : int, default 0
        The query also receives each key's last `previous` earlier rows, however old they are: 1 for an as-of join, or
        19 for a 20-row moving average. The column `is_previous` marks them. Even without a window, the pipeline then
        processes rows in event time order, and a continuous run requires `lateness`.
    by : str or list of str, optional
        The columns that form the key for `previous`. By default, all rows share one key.
    partitions : list of int, optional
        The partitions to read. The default is all of them.
    columns : list of str, or dict of str to str, optional
        The fields and record columns to read. A dict maps new names to their sources.
    key_format : str, default "binary"
        How to decode record keys, such as "text", "json", "int64" or "schema".
    value_format : str, optional
        How to decode values. The default is "schema" for Avro and Protobuf, and "json" otherwise. The format is
        detected from the first records and saved in the checkpoint.
    schema : pyarrow.Schema, dict of str to pyarrow.DataType, pydantic model or dataclass, optional
        The types of the value's fields. By default they are inferred.
        A Protobuf or Avro definition decodes values that have no schema ID.
    key_schema : generated Protobuf class, str or dict, optional
        The Protobuf or Avro definition of keys that have no schema ID.
    parse_dates : bool or list of str, optional
        Whether to parse ISO 8601 strings as dates and timestamps. Pass a list to parse only those fields. By default,
        the fields that a SQL query names are parsed.
    errors : {"raise", "null", "reject"}, default "raise"
        Whether a malformed record stops the pipeline, yields nulls, or goes to the topic `NAME-rejected`. With a
        window, an event time that is missing or in the future also stops the pipeline by default.

    Returns
    -------
    Rows
        A value for a pipeline's `inputs`.

    Examples
    --------
    >>> import pyarrow as pa, strandline as sl
    >>> ticks = sl.rows("ticks", time="ts", previous=1, by="symbol")
    >>> query = '''SELECT price - lag(price) OVER (PARTITION BY symbol ORDER BY ts) AS change
    ...            FROM ticks QUALIFY NOT is_previous ORDER BY ts'''
    >>> frame = pa.table({"ts": [1, 2, 3], "symbol": ["a", "b", "a"], "price": [5, 9, 7]})
    >>> sl.Pipeline(None, "changes", query, inputs=ticks).apply({"ticks": frame}, frame="pyarrow").to_pydict()
    {'change': [None, None, 2]}
    """
    topic = convert.topic("topic", topic)
    if unit not in (None, "s", "ms", "us", "ns"):
        message = f'unit is {unit!r}: it must be "s", "ms", "us" or "ns"'
        raise ValueError(message)

    options = scan_options(
        partitions=partitions,
        columns=columns,
        key_format=key_format,
        value_format=value_format,
        schema=schema,
        key_schema=key_schema,
        parse_dates=parse_dates,
        errors=errors,
    )
    source = Rows(
        topic,
        time="timestamp" if time in (None, "record:timestamp") else str(time),
        before=millis("before", before),
        after=millis("after", after),
        options=options,
        unit=unit,
        zone=zone_name(zone),
        is_record_time=time == "record:timestamp",
        has_default_time=time is None,
    )
    return _with_previous(source, previous, by)


def _with_previous(source: Rows, previous: int, by: str | list[str] | None) -> Rows:
    if isinstance(previous, bool) or not hasattr(previous, "__index__"):
        message = f"previous is {previous!r}: it must be a number of rows (for a duration, use before=)"
        raise TypeError(message)
    if previous < 0:
        message = f"previous is {previous}: it must not be negative"
        raise ValueError(message)
    if by is not None and not previous:
        message = f"by is {by!r}, but previous is 0: set previous= to the number of earlier rows per key"
        raise ValueError(message)
    if previous and source.before:
        message = "previous cannot be combined with before: add the topic as a second input for one of them"
        raise ValueError(message)
    return replace(source, previous=int(previous), by=[] if by is None else _column_names("by", by))


def table(
    topic: TopicName,
    *,
    key: str = "key",
    partitions: Numbers | None = None,
    columns: Sequence[str] | dict[str, str] | None = None,
    key_format: KeyReading = "binary",
    value_format: ValueReading | None = None,
    schema: ReadSchema | None = None,
    key_schema: ReadSchema | None = None,
    parse_dates: bool | Sequence[str] | None = None,
    errors: Literal["raise", "null"] = "raise",
) -> Table:
    """Define a pipeline input that holds the latest row per key of a topic. A tombstone deletes its key.

    Parameters
    ----------
    topic : str or Topic
        The topic to read.
    key : str, default "key"
        The key column. If the record values have no field with this name, the column is filled with the record key as
        text. The default column, `key`, is decoded with `key_format` instead.
    partitions : list of int, optional
        The partitions to read. The default is all of them.
    columns : list of str, or dict of str to str, optional
        The fields and record columns to read. A dict maps new names to their sources.
    key_format : str, default "binary"
        How to decode record keys, such as "text", "json", "int64" or "schema".
    value_format : str, optional
        How to decode values. The default is "schema" for Avro and Protobuf, and "json" otherwise. The format is
        detected from the first records and saved in the checkpoint.
    schema : pyarrow.Schema, dict of str to pyarrow.DataType, pydantic model or dataclass, optional
        The types of the value's fields. Required for an empty topic, such as the pipeline's own output.
        A Protobuf or Avro definition decodes values that have no schema ID.
    key_schema : generated Protobuf class, str or dict, optional
        The Protobuf or Avro definition of keys that have no schema ID.
    parse_dates : bool or list of str, optional
        Whether to parse ISO 8601 strings as dates and timestamps. Pass a list to parse only those fields. By default,
        the fields that a SQL query names are parsed.
    errors : {"raise", "null"}, default "raise"
        Whether a malformed record stops the pipeline or yields nulls.

    Returns
    -------
    Table
        A value for a pipeline's `inputs`.
    """
    topic = convert.topic("topic", topic)
    if str(errors) in ("reject", "column"):
        message = f'errors for table {topic} is {errors!r}: it must be "raise" or "null"'
        raise ValueError(message)

    options = scan_options(
        partitions=partitions,
        columns=columns,
        key_format=key_format,
        value_format=value_format,
        schema=schema,
        key_schema=key_schema,
        parse_dates=parse_dates,
        errors=errors,
    )
    return Table(topic, key, options)


def state(*, key: str | list[str], schema: Any, ttl: Duration | None = None) -> State:
    """Define keyed state: a pipeline input that the query can both read and update.

    To upsert rows, return a result with the same name as the input. The state is committed with each micro-batch to the
    compacted topic `NAME-state-INPUT`. `Pipeline.reset` clears it.

    Parameters
    ----------
    key : str or list of str
        The columns that identify a row. If every `rows` input contains these columns, the query receives only the state
        for keys in the current batch.
    schema : pyarrow.Schema, dict of str to pyarrow.DataType, pydantic model or dataclass
        All columns, including the key.
    ttl : float, str or timedelta, optional
        Expire a key this long after its last row, in event time.

    Returns
    -------
    State
        A value for a pipeline's `inputs`.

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

    fields = checked_schema(schema)
    keys = _column_names("key", key)
    for name in keys:
        if name not in fields.names or fields.field(name).type.num_fields:
            message = f"key is {key!r}: it must name non-nested schema columns (the schema has {fields.names})"
            raise ValueError(message)
    return State(keys, fields, None if ttl is None else _positive("ttl", ttl))


def sessions(gap: Duration, *, by: str | list[str], longest: Duration | None = None) -> Sessions:
    """Define session windows. Each row gets the columns `window_start` and `window_end`.

    Parameters
    ----------
    gap : float, str or timedelta
        The period of inactivity that ends a session. A row exactly `gap` after the previous row starts a new session.
    by : str or list of str
        The columns that identify a session's key, across all `rows` inputs.
    longest : float, str or timedelta, optional
        The maximum session length. Without it, a continuously active key eventually exceeds the memory limit.

    Returns
    -------
    Sessions
        A value for a pipeline's `window`.
    """
    return Sessions(
        _positive("gap", gap), _column_names("by", by), None if longest is None else _positive("longest", longest)
    )


def _positive(name: str, duration: Duration) -> int:
    if (count := millis(name, duration, is_exact=True)) < 1:
        message = f"{name} is {duration!r}: it must be at least 1 ms"
        raise ValueError(message)
    return count


def _column_names(name: str, value: object) -> list[str]:
    names: list[Any] = [*value] if isinstance(value, list | tuple) else [value]
    if {*map(type, names)} != {str}:
        message = f"{name} is {value!r}: it must be a column name or a list of column names"
        raise TypeError(message)
    return names


def _is_frame(value: object) -> bool:
    has_arrow = hasattr(value, "__arrow_c_stream__") or hasattr(value, "__arrow_c_array__")
    return has_arrow and not isinstance(value, Topic | DataDirTopic)


def _named_after_topics(sources: Collection[Any]) -> dict[str, Any]:
    if any(isinstance(source, State) or _is_frame(source) for source in sources):
        message = "inputs contains an unnamed state or DataFrame: pass a dict that names each input"
        raise TypeError(message)

    names = [
        source.topic if isinstance(source, Rows | Table) else convert.topic("inputs", source) for source in sources
    ]
    if len({*names}) < len(names):
        message = f"inputs contains the same topic twice, {names}: pass a dict that names each input"
        raise ValueError(message)
    return dict(zip(names, sources, strict=True))


def _inputs_by_name(inputs: Any) -> dict[str, Any]:
    """Return the inputs as a dict keyed by name, with bare topics wrapped in `rows`."""
    if not isinstance(inputs, Mapping):
        inputs = _named_after_topics(inputs if isinstance(inputs, list | tuple | set) else [inputs])

    sources = {
        name: rows(source) if isinstance(source, str | Topic | DataDirTopic) else source
        for name, source in inputs.items()
    }
    for name, source in sources.items():
        if not isinstance(source, Rows | Table | State) and not _is_frame(source):
            kinds = "strandline.rows(...), table(...), state(...) or a DataFrame"
            raise TypeError(f"input {name!r} is {source!r}: it must be {kinds}")
    return sources


class Pipeline(BaseJob[PipelineStatus]):
    """A query that runs on micro-batches of its inputs and writes its results exactly once.

    Create one with `Cluster.pipeline` or `Client.pipeline`. Rejected rows go to the topic `NAME-rejected`.

    Parameters
    ----------
    client : Cluster, Client or None
        The cluster that hosts the topics, or `None` if you only call `apply`.
    name : str
        The job name, also used as its transactional id and consumer group. A run resumes from the
        checkpoint in the topic `NAME-state`.
    query : str, dict of str to str, or callable
        DuckDB SQL, a dict with one statement per output topic or state, or a function. The function takes one parameter
        per input, and returns a DataFrame or a dict of DataFrames keyed by topic. A single input is passed by position,
        and several by name. Use type annotations to choose polars, pandas or pyarrow inputs. A parameter or table
        named `windows` receives `window_start` and `window_end` for every window in the call, including empty ones.
    inputs : str, list, or dict of str to rows, table, state or DataFrame
        The query's inputs. A topic name or `Topic` is shorthand for `rows`. Unless you pass a dict, each input is named
        after its topic. A DataFrame is passed in full to every call.
    output : str or Topic, optional
        The output topic, which is created if necessary.
    key : str, list of str, or dict, optional
        The columns that form the record key. Use a dict to set them per topic.
    keep_key : bool, default True
        Whether the key columns also appear in the value.
    tombstones : str or dict of str to str, optional
        A boolean column that marks deletions: a row with `True` deletes its key. Use a dict to set the column per
        result.
    timestamp : str or dict of str to str, optional
        The result column to use as the record timestamp, such as "window_start". The column stays in the value. Use a
        dict to set it per topic. By default, records are timestamped when they are written.
    value_format : {"json", "json-schema", "avro", "protobuf", "plain-avro", "plain-protobuf"}, optional
        The output encoding. Without `output_schema`, the default is "json".
    output_schema : Schema or dict of str to Schema, optional
        The schema of the output values, or a dict of schemas by topic. By default, types are inferred.
    window : float, str, timedelta or sessions, optional
        The length of tumbling windows, such as "5m", "1mo" or "1y". Without a window, the query runs on each batch of
        new rows.
    every : float, str or timedelta, optional
        How often a new hopping window starts. The query receives a row once per window that contains it.
    zone : str or ZoneInfo, optional
        The time zone for windows of days, weeks (starting on Monday) or months, such as "Europe/Berlin".
    lateness : float, str or timedelta, optional
        How far out of order the rows within a partition may be. Later rows go to the topic `NAME-rejected`. A
        continuous run with a window requires it. Without it, a run with `until` accepts rows in any order, and raises
        if a row belongs to a window that an earlier run has closed.
    idle : float, str, timedelta or None, default "30s"
        How long to wait for a partition that has no new records before closing windows without it.
    start : position, optional
        Where to start if there is no checkpoint. Records before this position are skipped, even if they arrive after
        the run starts. When windows use record timestamps, a start time is rounded down to a window boundary. By
        default, a new pipeline starts at the earliest records, and raises if an output topic already contains records.
    batch_rows : int, default 250000
        The maximum number of rows per micro-batch.
    memory : int or str, default "2GiB"
        The memory limit for rows in open windows. Without `lateness`, that includes every row that a run reads. A
        micro-batch is limited to an eighth of it, between 1 and 64 MiB.
    """

    _kind = "pipeline"
    # Whether runs apply the batching check.
    _checks_batching = True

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
        timestamp: str | Mapping[str, str] | None = None,
        value_format: ValueFormat | None = None,
        output_schema: Schema | Mapping[str, Schema] | None = None,
        window: Duration | Sessions | None = None,
        every: Duration | None = None,
        zone: str | ZoneInfo | None = None,
        lateness: Duration | None = None,
        idle: Duration | None = "30s",
        start: Position | None = None,
        batch_rows: int = 250_000,
        memory: Size = 2 << 30,
    ) -> None:
        """Validate the arguments without sending a request."""
        needs("pyarrow", "a pipeline", refuses_older=True)
        from strandline.pipeline._query import Query, to_table

        sources = _inputs_by_name(inputs)
        has_previous = any(isinstance(source, Rows) and source.previous for source in sources.values())
        self._spec = Spec(
            name=name,
            query=dict(query) if isinstance(query, Mapping) else query,
            rows={name: source for name, source in sources.items() if isinstance(source, Rows)},
            tables={name: source for name, source in sources.items() if isinstance(source, Table)},
            states={name: source for name, source in sources.items() if isinstance(source, State)},
            frames={name: to_table(source, f"input {name!r}") for name, source in sources.items() if _is_frame(source)},
            tombstones=tombstones,
            timestamp=dict(timestamp) if isinstance(timestamp, Mapping) else timestamp,
            output=None if output is None else convert.topic("output", output),
            key=key,
            keep_key=keep_key,
            value_format=value_format,
            output_schema=output_schema,
            **windows_of_arguments(window, every, zone, has_previous=has_previous),
            lateness=0 if lateness is None else millis("lateness", lateness),
            accepts_any_order=(window is not None or has_previous) and lateness is None,
            idle=None if idle is None else millis("idle", idle),
            start="earliest" if start is None else start,
            has_explicit_start=start is not None,
            batch_rows=int(batch_rows),
            memory=convert.size("memory", memory),
        )

        super().__init__(client, name)
        # Each run creates its own `Query`, because a DuckDB connection is not thread-safe.
        self._query: Callable[[], Query] = lambda: Query(self._spec)
        self._kinds = self._query().frame_kinds

    def _new_runner(self, until: str | None) -> Runner:
        from strandline.pipeline._runner import Runner

        return Runner(self._spec, self._query(), self._client, until, checks_batching=self._checks_batching)

    def _check_continuous_run(self) -> None:
        if self._spec.accepts_any_order:
            raise self._spec.needs_lateness()

    def _with_check(self, check: bool) -> Pipeline:
        pipeline = copy.copy(self)
        pipeline._checks_batching = check
        return pipeline

    def _reads(self) -> set[str]:
        return {source.topic for source in self._spec.sources.values()}

    def _writes(self, topic: str) -> bool:
        return topic in self._spec.named_outputs()

    def _create_outputs(self, topics: Collection[str]) -> None:
        from strandline.pipeline._writer import MicroBatchWriter

        for output in (name for name in self._spec.named_outputs() if name in topics):
            with closing(MicroBatchWriter(self._spec, self._client)) as writer:
                writer.create(output)

    def preview(
        self,
        start: Position = "earliest",
        end: Position = "latest",
        *,
        frame: FrameKind | None = None,
        check: bool = True,
    ) -> Any:
        """Compute the results for a range of records, including open windows, without writing anything.

        Warns if rows would be rejected.

        Parameters
        ----------
        start : position, default "earliest"
            The first offset or time to read.
        end : position, default "latest"
            The offset or time at which to stop, exclusive.
        frame : {"polars", "pandas", "pyarrow"}, optional
            The result type. The default is the function's input type. SQL queries use the first listed library that is
            installed.
        check : bool, default True
            Also run the query on smaller batches, and compare the results.

        Returns
        -------
        DataFrame, or dict of str to DataFrame
            The result, or a dict if there are several. Each `state` input starts empty, and its final rows are included
            in the results.

        Raises
        ------
        PipelineError
            If the result depends on the batching, as with a `GROUP BY` that omits `window_start`.
        """
        from strandline.pipeline import _preview as preview

        return self._preview_frames(preview.inputs_from_topics(self._spec, self._client, start, end), frame, check)

    def apply(self, frames: Mapping[str, Any], *, frame: FrameKind | None = None, check: bool = True) -> Any:
        """Compute the results for DataFrames instead of topics. This needs no cluster, so it suits unit tests.

        Parameters
        ----------
        frames : dict of str to DataFrame
            One DataFrame per topic input, treated as a single partition. The input's `columns` and `schema` options
            still apply. Record columns such as `timestamp` exist only if the DataFrame contains them.
        frame : {"polars", "pandas", "pyarrow"}, optional
            The result type. The default is the function's input type. SQL queries use the first listed library that is
            installed.
        check : bool, default True
            Also run the query on smaller batches, and compare the results.

        Returns
        -------
        DataFrame, or dict of str to DataFrame
            The result, or a dict if there are several. Each `state` input starts empty, and its final rows are included
            in the results.

        Raises
        ------
        PipelineError
            If the result depends on the batching, as with a `GROUP BY` that omits `window_start`.

        Examples
        --------
        >>> import pyarrow as pa, strandline as sl
        >>> large = sl.Pipeline(None, "large", "FROM orders WHERE amount > 5", inputs={"orders": "o"}, output="large")
        >>> large.apply({"orders": pa.table({"amount": [5, 7]})}, frame="pyarrow").to_pydict()
        {'amount': [7]}
        """
        from strandline.pipeline import _preview as preview

        return self._preview_frames(preview.inputs_from_frames(self._spec, frames), frame, check)

    def _preview_frames(self, inputs: Inputs, frame: str | None, check: bool) -> Any:
        """Run the preview, and return one DataFrame, or a dict by topic unless only the main output has a result."""
        from strandline.pipeline._preview import preview
        from strandline.pipeline._query import NO_TOPIC, to_frame

        if frame not in (None, "polars", "pandas", "pyarrow"):
            message = f'frame is {frame!r}: it must be "polars", "pandas" or "pyarrow"'
            raise ValueError(message)
        if frame is None and self._spec.sql is not None:
            frame = next(name for name in ("polars", "pandas", "pyarrow") if find_spec(name))
        # A query function's results default to the DataFrame type of its first input.
        kind = frame or next(iter(self._kinds.values())).replace("lazy", "polars")

        tables = preview(self._spec, self._query(), inputs, check)
        results = {topic: to_frame(table, kind) for topic, table in tables.items()}
        output = self._spec.output or NO_TOPIC
        return results[output] if [*results] == [output] else results

    def run(self, until: Literal["latest", "end"] | None = None, *, check: bool = True) -> PipelineStatus:
        """Run the pipeline in the calling thread until Ctrl-C, taking over from any process already running it.

        Parameters
        ----------
        until : {"latest", "end"}, optional
            Return once all existing records are read. "latest" leaves windows open for the next run. "end" closes them,
            so rows that arrive for them afterwards are late. Without `until`, the pipeline waits for missing inputs.
        check : bool, default True
            Repeat the first calls of a new query on smaller batches, and raise if the results differ. Pass `False` for
            a query that is expensive or random, such as a sampling model.

        Returns
        -------
        PipelineStatus
            The row counts, the `lag`, and the end of the last closed window.

        Raises
        ------
        PipelineError
            If another process takes over, or the checkpoint cannot be resumed. Without `lateness`, a windowed pipeline
            also raises if `until` is omitted, or if it cannot count a row.
        """
        return BaseJob.run(self._with_check(check), until)

    def start(self, *, check: bool = True) -> Run[PipelineStatus]:
        """Run the pipeline in a background thread, replacing an earlier run in this process.

        This returns once the start position is fixed, so ``start="latest"`` includes every record sent afterwards.

        Parameters
        ----------
        check : bool, default True
            Repeat the first calls of a new query on smaller batches, and raise if the results differ. Pass `False` for
            a query that is expensive or random, such as a sampling model.

        Returns
        -------
        Run
            A handle to monitor and stop the pipeline. It is a context manager, and displays live progress in notebooks.
        """
        return BaseJob.start(self._with_check(check))

    def reset(self, start: Position | None = None, *, clear: bool = False) -> None:
        """Stop the pipeline wherever it runs, discard its checkpoint, and clear its `state` inputs.

        Unless you pass `clear=True`, existing output remains, so reprocessing writes duplicate results. This method
        warns only if a pipeline reads that output and could count rows twice.

        Parameters
        ----------
        start : position, optional
            The offset or time at which the next run starts. The default is the pipeline's `start`.
        clear : bool, default False
            Also delete every record in the output topics, including those from other producers. A warning names each
            topic that may have had such records. If the cluster's topic policy prevents the deletion for a compacted
            topic, each key gets a tombstone instead.

        Raises
        ------
        PipelineError
            If the name belongs to another kind of job.
        """
        from strandline.pipeline import _topics as topics
        from strandline.pipeline._clearing import clear_outputs, delete_records
        from strandline.pipeline._starts import resolve_start
        from strandline.pipeline._writer import MicroBatchWriter

        self._stop_earlier_run()
        state: Any = {} if start is None else resolve_start(self._spec, self._client, start)

        with closing(MicroBatchWriter(self._spec, self._client)) as writer:
            saved: PipelineState = {}
            with suppress(PipelineError):  # an unreadable checkpoint is discarded too
                saved = writer.load() or {}

            outputs = {*self._spec.named_outputs(), *saved.get("outputs", {}), *saved.get("written", ())}
            for output in saved.get("outputs", {}):
                writer.retire(output)
            if clear:
                clear_outputs(writer, sorted(outputs), saved)

            # Save the output topics so that a later reset can clear them, even if only the query function names them.
            state["written"] = sorted(outputs)
            # Commit only the new checkpoint, without results, rejected rows, offsets or watermarks.
            writer.write_micro_batch([], [], state, {}, {})

            # The commit made the changelog records obsolete, so failing to delete them is harmless.
            for topic in saved.get("changelogs", {}):
                with suppress(errors.KafkaError):
                    delete_records(writer, topic)

        topics.warn_of_rows_counted_twice(self._spec, self._client, outputs, is_cleared=clear)

    def __repr__(self) -> str:
        """Show the name, the inputs and the output."""
        topics = dict.fromkeys(source.topic for source in self._spec.sources.values())
        return f"<Pipeline {self.name!r}: {', '.join(topics)} to {self._spec.output or 'the topics of its results'}>"
