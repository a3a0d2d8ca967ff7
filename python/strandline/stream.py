"""Continuous Arrow reads from a topic, returned by `Topic.stream`.

Examples
--------
>>> import strandline as sl
>>> with sl.Cluster() as cluster, cluster.producer() as producer:
...     topic = cluster.create_topic("numbers")
...     with topic.stream(value_format="text", columns=["offset", "value"], batch_rows=2) as stream:
...         for number in range(4):
...             _ = producer.send("numbers", value=str(number))
...         for batch in stream:
...             print(batch.to_pydict())
...             if batch["offset"][-1].as_py() == 3:
...                 break
{'offset': [0, 1], 'value': ['0', '1']}
{'offset': [2, 3], 'value': ['2', '3']}
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal

from strandline._base.arguments import convert
from strandline._base.clock import monotonic
from strandline._base.optional import needs
from strandline._strandline import NativeStream
from strandline.errors import ClosedError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence
    from types import TracebackType
    from typing import Self

    import pyarrow

    from strandline._merging.reader import OrderedMerge
    from strandline.types import TopicPartition
    from strandline.typing import Duration, Numbers

    _Callback = Callable[[list[TopicPartition]], object] | None

__all__ = ["Stream", "merge"]


class Stream:
    """An iterator of `pyarrow.RecordBatch`, returned by `Topic.stream`.

    Unless the stream has `stop_at_end=True`, iteration waits indefinitely for new records, and stops when
    any thread calls `close`. Closing the cluster or client instead raises `ClosedError`. Ctrl-C interrupts
    the wait without losing buffered records. Only one thread can read a stream at a time.

    Leaving a `with` block closes the stream without committing its last batch. Call `commit` first if
    you have processed that batch.
    """

    __slots__ = ("_callbacks", "_handle", "_merge", "_pyarrow")

    def __init__(self, native: NativeStream, callbacks: Sequence[_Callback] = (None, None, None)) -> None:
        """Wrap the result of `Topic.stream`, with its `on_assign`, `on_revoke` and `on_lost`."""
        on_assign, on_revoke, on_lost = callbacks
        self._callbacks = (on_assign, on_revoke, on_lost or on_revoke)
        self._handle = native
        # The merge in event time order that has read ahead in this stream, if any.
        self._merge: OrderedMerge | None = None
        self._pyarrow = needs("pyarrow", "Topic.stream")

    @property
    def _native(self) -> NativeStream:
        """The native stream, ready to commit the rows returned so far. `Transaction.send_offsets` reads this too."""
        if self._merge is not None:
            self._merge.limit_commits()
        return self._handle

    @property
    def topic(self) -> str:
        """The topic name."""
        return self._handle.topic

    @property
    def group_id(self) -> str | None:
        """The consumer group ID, or `None` if the stream has no group."""
        return self._handle.group_id

    @property
    def columns(self) -> list[str]:
        """The column names."""
        return [name for name, _ in self._handle.columns]

    @property
    def schema(self) -> pyarrow.Schema:
        """The schema of the most recent batch.

        It changes when a new field or schema version appears, or when a column of nulls receives its first value.
        """
        schema: pyarrow.Schema = self._pyarrow.schema(self)
        return schema

    @property
    def positions(self) -> dict[int, int]:
        """The next offset to read in each partition.

        Pass this as the `start` of a later stream to resume from here. It can be saved as JSON. In a
        consumer group, another member's partitions have the last position that this stream knows.
        """
        if self._merge is not None and self._merge.controls(self._handle):
            return self._merge.positions_of(self._handle)
        return self._handle.positions

    def __arrow_c_schema__(self) -> object:
        """Return the schema in a capsule."""
        return self._handle.schema()

    def assignment(self) -> list[TopicPartition]:
        """Return the assigned partitions, or an empty list if another thread is reading the stream."""
        return self._handle.assignment() or []

    def poll(self, timeout: Duration | None = 1.0) -> pyarrow.RecordBatch | None:
        """Return the next batch, or a partial batch if the timeout expires first.

        Parameters
        ----------
        timeout : float, str, timedelta or None, default 1.0
            Maximum time to wait, in seconds. `None` waits indefinitely.

        Returns
        -------
        pyarrow.RecordBatch or None
            The batch, or `None` if no records arrived or the stream has reached its end.
        """
        self._end_merge()
        found = _next([self], None if timeout is None else convert.seconds("timeout", timeout))
        return None if found is None else found[1]

    def latest_offsets(self) -> dict[int, int]:
        """Return the offset that follows the last readable record in each partition."""
        return self._handle.end_offsets()

    def seek(self, offsets: Mapping[int, int] | Mapping[str, int]) -> None:
        """Seek to the given offsets, for example to reprocess records after an aborted transaction.

        Parameters
        ----------
        offsets : dict of int to int
            Next offset to read, keyed by partition. Other partitions keep their positions.

        Raises
        ------
        InvalidRequestError
            If a partition is not assigned.
        """
        # `on_assign` may position the stream before a merge has read anything.
        if self._merge is not None and self._merge.has_read_rows:
            self._end_merge()
        self._handle.seek({int(key) if isinstance(key, str) else key: offset for key, offset in offsets.items()})

    def pause(self, partitions: Numbers | None = None) -> None:
        """Stop returning rows from the given partitions until they are resumed.

        Parameters
        ----------
        partitions : int or list of int, optional
            Partitions to pause. Defaults to all assigned partitions.
        """
        if partitions is None:
            numbers = [assigned.partition for assigned in self.assignment()]
        else:
            numbers = convert.numbers("partitions", partitions)
        self._handle.set_paused(numbers, paused=True)

    def resume(self, partitions: Numbers | None = None) -> None:
        """Resume reading from paused partitions.

        Parameters
        ----------
        partitions : int or list of int, optional
            Partitions to resume. Defaults to all paused partitions.
        """
        numbers = self.paused() if partitions is None else convert.numbers("partitions", partitions)
        self._handle.set_paused(numbers, paused=False)

    def paused(self) -> list[int]:
        """Return the paused partitions."""
        return sorted(self._handle.paused())

    def commit(self) -> None:
        """Commit the offsets of all records returned so far.

        Raises
        ------
        InvalidRequestError
            If the stream has no `group_id`.
        """
        self._native.commit()

    def close(self) -> None:
        """Call `on_revoke`, leave the group and close all connections.

        Calling this method again has no effect.
        """
        try:
            if self._merge is not None:
                self._merge.commit_finished_batches()
        finally:
            self._handle.close()

    def __iter__(self) -> Iterator[pyarrow.RecordBatch]:
        """Return an iterator over the batches."""
        return self._handle.watch(self)

    def __next__(self) -> pyarrow.RecordBatch:
        """Wait for the next batch."""
        return next(_in_turn([self]))[1]

    def _end_merge(self) -> None:
        """Take back the rows that a merge has read from this stream but not yielded."""
        if self._merge is not None:
            self._merge.stop()
        # A closed stream cannot seek back, so the merge keeps providing its positions.
        if not self._handle.closed[1]:
            self._merge = None

    def _run_callbacks(self) -> None:
        while any(self._callbacks) and (rebalance := self._handle.next_rebalance()) is not None:
            kind, partitions = rebalance
            if (callback := self._callbacks[kind]) is not None:
                callback(partitions)

    def __enter__(self) -> Self:
        """Return the stream itself."""
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Close the stream."""
        self.close()

    def __repr__(self) -> str:
        """Show the topic, the group and the columns."""
        group = "" if self.group_id is None else f" in group '{self.group_id}'"
        _, closed = self._handle.closed
        state = "closed; " if closed else ""
        return f"<Stream of '{self.topic}'{group}: {state}{', '.join(self.columns)}>"


def merge(
    *streams: Stream,
    time: str | None = None,
    unit: Literal["s", "ms", "us", "ns"] | None = None,
    lateness: Duration | None = None,
    idle: Duration | None = "30s",
    pace: float | None = None,
) -> Iterator[tuple[Stream, pyarrow.RecordBatch]]:
    """Read multiple streams from one thread until all of them are closed or have reached their end.

    Without `time`, the streams are read in turn, so a busy topic cannot starve the others.

    With `time`, rows are yielded in event time order across all topics and partitions, so a batch can be as short as
    one row. Ties are ordered by stream, partition and offset. The merge buffers rows until no earlier row can arrive,
    and pauses partitions that are far ahead. Commits and `Stream.positions` stop at each partition's first row that has
    not been yielded, so resuming from them loses no row, but can repeat rows that were out of order. Streams with a
    `group_id` commit every second, and when the loop ends. After a `break` or an exception, the last batch is repeated.

    Parameters
    ----------
    *streams : Stream
        Streams to read. They can have different columns. With `time`, those must include `partition` and `offset`.
    time : str, optional
        The event time column of every stream: a timestamp, date, ISO 8601 string or number. Use "timestamp" for the
        record timestamp.
    unit : {"s", "ms", "us", "ns"}, optional
        The unit of a numeric `time` column, counted from the Unix epoch. The default is milliseconds.
    lateness : float, str or timedelta, optional
        How far out of order the rows within a partition may be. Later rows are skipped with a warning. A stream without
        an end requires it. Without it, all rows are read before the first one is yielded.
    idle : float, str, timedelta or None, default "30s"
        How long to wait for a partition that has no new records before continuing without it. Its rows are then late
        if they are older than those already yielded. This applies only to streams without an end.
    pace : float, optional
        Replay at this multiple of the original speed, on one clock for all streams: 60 replays a minute per second.

    Yields
    ------
    tuple of (Stream, pyarrow.RecordBatch)
        The source stream and its next batch.

    Raises
    ------
    ValueError
        If a row has no event time, or a stream has no end and `lateness` is not set.
    MemoryError
        If the buffered rows exceed 2 GiB.
    InvalidRequestError
        If a consumer group reassigns partitions during a merge with `time`.

    Examples
    --------
    >>> import strandline as sl
    >>> with sl.Cluster() as cluster, cluster.producer() as producer:
    ...     orders, users = (cluster.create_topic(name).stream(max_wait=0) for name in ("orders", "users"))
    ...     _ = producer.send("users", "ada")
    ...     stream, batch = next(sl.merge(orders, users))
    ...     stream.topic, batch["value"].to_pylist()
    ('users', [b'ada'])

    >>> with sl.Cluster() as cluster, cluster.producer() as producer:
    ...     _ = producer.send_table("trades", [{"ts": 30}, {"ts": 10}])
    ...     _ = producer.send_table("quotes", [{"ts": 20}])
    ...     topics = [cluster.topic("trades"), cluster.topic("quotes")]
    ...     streams = [topic.stream("earliest", end="latest", value_format="json") for topic in topics]
    ...     [(stream.topic, batch["ts"].to_pylist()) for stream, batch in sl.merge(*streams, time="ts")]
    [('trades', [10]), ('quotes', [20]), ('trades', [30])]
    """
    distinct_streams = list(dict.fromkeys(streams))
    if time is None:
        if unit is not None or lateness is not None or pace is not None:
            message = 'unit, lateness and pace require time: name the event time column, such as time="timestamp"'
            raise ValueError(message)
        return _watched(distinct_streams, _in_turn([*distinct_streams]))

    needs("pyarrow", "merge")
    from strandline._merging.reader import MergeOptions, OrderedMerge

    def read(indexes: list[int], timeout: float) -> tuple[int, pyarrow.RecordBatch] | None:
        found = _next([distinct_streams[index] for index in indexes], timeout, ordered.check_not_stopped)
        return None if found is None else (distinct_streams.index(found[0]), found[1])

    options = MergeOptions(
        time=time,
        unit=unit,
        lateness=None if lateness is None else convert.duration("lateness", lateness),
        idle=None if idle is None else convert.duration("idle", idle),
        pace=pace,
    )
    ordered = OrderedMerge([stream._handle for stream in distinct_streams], read, options)
    return _watched(distinct_streams, _in_time_order(distinct_streams, ordered))


def _watched[T](streams: list[Stream], batches: Iterator[T]) -> Iterator[T]:
    """Let the streams of a group detect an exception that leaves the loop, so that they repeat the failed batch."""
    for stream in streams:
        if stream.group_id is not None:
            batches = stream._handle.watch(batches)
    return batches


def _in_time_order(streams: list[Stream], ordered: OrderedMerge) -> Iterator[tuple[Stream, pyarrow.RecordBatch]]:
    for stream in streams:
        stream._end_merge()
        stream._merge = ordered
    try:
        for index, batch in ordered.batches():
            yield streams[index], batch
    except GeneratorExit:
        ordered.commit_finished_batches()
        raise
    finally:
        for stream in streams:
            if stream._merge is ordered:
                stream._end_merge()


def _in_turn(open_streams: list[Stream]) -> Iterator[tuple[Stream, pyarrow.RecordBatch]]:
    for stream in open_streams:
        stream._end_merge()
    while open_streams:
        try:
            stream_and_batch = _next(open_streams, timeout=None)
        except ClosedError:
            # `closed[0]` means that the user closed the stream. Any other closure, such as the client's, is an error.
            still_open = [stream for stream in open_streams if not stream._handle.closed[0]]
            if still_open == open_streams:
                raise
            open_streams = still_open
        else:
            if stream_and_batch is None:
                open_streams = [stream for stream in open_streams if not stream._handle.is_at_end]
            else:
                # Move this stream to the back, so that the others are read first next time.
                open_streams.append(open_streams.pop(open_streams.index(stream_and_batch[0])))
                yield stream_and_batch


def _next(
    streams: list[Stream], timeout: float | None, before_read: Callable[[], object] = bool
) -> tuple[Stream, pyarrow.RecordBatch] | None:
    """Return the next batch from any of the streams, or `None` on timeout or when a stream reaches its end.

    Rebalances run their callbacks, but do not end the wait. `before_read` is called after the callbacks.
    """
    started_at = monotonic()
    remaining = timeout
    while True:
        for stream in streams:
            stream._run_callbacks()
        before_read()

        index, batch = NativeStream.next([stream._handle for stream in streams], remaining)
        stream = streams[index]
        if batch is not None:
            return stream, stream._pyarrow.record_batch(batch)
        if stream._handle.is_at_end:
            return None

        if timeout is not None:
            remaining = started_at + timeout - monotonic()
            if remaining <= 0 or not any(stream._callbacks):
                stream._run_callbacks()
                return None
