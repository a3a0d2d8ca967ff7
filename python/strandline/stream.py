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

from typing import TYPE_CHECKING

from strandline._base.arguments import convert
from strandline._base.clock import monotonic
from strandline._base.optional import needs
from strandline._strandline import NativeStream
from strandline.errors import ClosedError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence
    from types import TracebackType

    import pyarrow
    from typing_extensions import Self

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

    __slots__ = ("_callbacks", "_native", "_pyarrow")

    def __init__(self, native: NativeStream, callbacks: Sequence[_Callback] = (None, None, None)) -> None:
        """Wrap the result of `Topic.stream`, with its `on_assign`, `on_revoke` and `on_lost`."""
        on_assign, on_revoke, on_lost = callbacks
        self._callbacks = (on_assign, on_revoke, on_lost or on_revoke)
        self._native = native
        self._pyarrow = needs("pyarrow", "Topic.stream")

    @property
    def topic(self) -> str:
        """The topic name."""
        return self._native.topic

    @property
    def group_id(self) -> str | None:
        """The consumer group ID, or `None` if the stream has no group."""
        return self._native.group_id

    @property
    def columns(self) -> list[str]:
        """The column names."""
        return [name for name, _ in self._native.columns]

    @property
    def schema(self) -> pyarrow.Schema:
        """The schema of the most recent batch.

        It can change when an empty topic receives its first JSON values, or when a new schema version
        appears.
        """
        schema: pyarrow.Schema = self._pyarrow.schema(self)
        return schema

    @property
    def positions(self) -> dict[int, int]:
        """The next offset to read in each partition.

        Pass this as the `start` of a later stream to resume from here. It can be saved as JSON. In a
        consumer group, another member's partitions have the last position that this stream knows.
        """
        return self._native.positions

    def __arrow_c_schema__(self) -> object:
        """Return the schema in a capsule."""
        return self._native.schema()

    def assignment(self) -> list[TopicPartition]:
        """Return the assigned partitions, or an empty list if another thread is reading the stream."""
        return self._native.assignment() or []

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
        found = _next([self], None if timeout is None else convert.seconds("timeout", timeout))
        return None if found is None else found[1]

    def latest_offsets(self) -> dict[int, int]:
        """Return the offset that follows the last readable record in each partition."""
        return self._native.end_offsets()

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
        self._native.seek({int(key) if isinstance(key, str) else key: offset for key, offset in offsets.items()})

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
        self._native.set_paused(numbers, paused=True)

    def resume(self, partitions: Numbers | None = None) -> None:
        """Resume reading from paused partitions.

        Parameters
        ----------
        partitions : int or list of int, optional
            Partitions to resume. Defaults to all paused partitions.
        """
        numbers = self.paused() if partitions is None else convert.numbers("partitions", partitions)
        self._native.set_paused(numbers, paused=False)

    def paused(self) -> list[int]:
        """Return the paused partitions."""
        return sorted(self._native.paused())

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
        self._native.close()

    def __iter__(self) -> Iterator[pyarrow.RecordBatch]:
        """Return an iterator over the batches."""
        return self._native.watch(self)

    def __next__(self) -> pyarrow.RecordBatch:
        """Wait for the next batch."""
        return next(merge(self))[1]

    def _run_callbacks(self) -> None:
        while any(self._callbacks) and (rebalance := self._native.next_rebalance()) is not None:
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
        _, closed = self._native.closed
        state = "closed; " if closed else ""
        return f"<Stream of '{self.topic}'{group}: {state}{', '.join(self.columns)}>"


def merge(*streams: Stream) -> Iterator[tuple[Stream, pyarrow.RecordBatch]]:
    """Read multiple streams from one thread until all of them are closed or have reached their end.

    The streams are read in turn, so a busy topic cannot starve the others.

    Parameters
    ----------
    *streams : Stream
        Streams to read. They can have different columns.

    Yields
    ------
    tuple of (Stream, pyarrow.RecordBatch)
        The source stream and its next batch.

    Examples
    --------
    >>> import strandline as sl
    >>> with sl.Cluster() as cluster, cluster.producer() as producer:
    ...     orders, users = (cluster.create_topic(name).stream(max_wait=0) for name in ("orders", "users"))
    ...     _ = producer.send("users", "ada")
    ...     stream, batch = next(sl.merge(orders, users))
    ...     stream.topic, batch["value"].to_pylist()
    ('users', [b'ada'])
    """
    open_streams = list(dict.fromkeys(streams))
    while open_streams:
        try:
            stream_and_batch = _next(open_streams, timeout=None)
        except ClosedError:
            # `closed[0]` means that the user closed the stream. Any other closure, such as the client's, is an error.
            still_open = [stream for stream in open_streams if not stream._native.closed[0]]
            if still_open == open_streams:
                raise
            open_streams = still_open
        else:
            if stream_and_batch is None:
                open_streams = [stream for stream in open_streams if not stream._native.is_at_end]
            else:
                # Move this stream to the back, so that the others are read first next time.
                open_streams.append(open_streams.pop(open_streams.index(stream_and_batch[0])))
                yield stream_and_batch


def _next(streams: list[Stream], timeout: float | None) -> tuple[Stream, pyarrow.RecordBatch] | None:
    """Return the next batch from any of the streams, or `None` on timeout or when a stream reaches its end.

    Rebalances run their callbacks, but do not end the wait.
    """
    started_at = monotonic()
    remaining = timeout
    while True:
        for stream in streams:
            stream._run_callbacks()

        index, batch = NativeStream.next([stream._native for stream in streams], remaining)
        stream = streams[index]
        if batch is not None:
            return stream, stream._pyarrow.record_batch(batch)
        if stream._native.is_at_end:
            return None

        if timeout is not None:
            remaining = started_at + timeout - monotonic()
            if remaining <= 0 or not any(stream._callbacks):
                stream._run_callbacks()
                return None
