"""The functions that define a pipeline's inputs and session windows."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Literal

from strandline._base.arguments import convert
from strandline._base.job_arguments import Rows, Sessions, State, Table
from strandline._base.optional import needs
from strandline._strandline import DataDirTopic, Topic
from strandline.pipeline._specs import millis, scan_options, zone_name

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence
    from zoneinfo import ZoneInfo

    from strandline.typing import (
        Duration,
        KeyReading,
        Numbers,
        ReadSchema,
        TopicName,
        ValueReading,
    )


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


def is_frame(value: object) -> bool:
    """Return whether an input is a DataFrame."""
    has_arrow = hasattr(value, "__arrow_c_stream__") or hasattr(value, "__arrow_c_array__")
    return has_arrow and not isinstance(value, Topic | DataDirTopic)


def _named_after_topics(sources: Collection[Any]) -> dict[str, Any]:
    if any(isinstance(source, State) or is_frame(source) for source in sources):
        message = "inputs contains an unnamed state or DataFrame: pass a dict that names each input"
        raise TypeError(message)

    names = [
        source.topic if isinstance(source, Rows | Table) else convert.topic("inputs", source) for source in sources
    ]
    if len({*names}) < len(names):
        message = f"inputs contains the same topic twice, {names}: pass a dict that names each input"
        raise ValueError(message)
    return dict(zip(names, sources, strict=True))


def inputs_by_name(inputs: Any) -> dict[str, Any]:
    """Return the inputs as a dict keyed by name, with bare topics wrapped in `rows`."""
    if not isinstance(inputs, Mapping):
        inputs = _named_after_topics(inputs if isinstance(inputs, list | tuple | set) else [inputs])

    sources = {
        name: rows(source) if isinstance(source, str | Topic | DataDirTopic) else source
        for name, source in inputs.items()
    }
    for name, source in sources.items():
        if not isinstance(source, Rows | Table | State) and not is_frame(source):
            kinds = "strandline.rows(...), table(...), state(...) or a DataFrame"
            raise TypeError(f"input {name!r} is {source!r}: it must be {kinds}")
    return sources
