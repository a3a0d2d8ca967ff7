"""A followed topic: the result of `Topic.stream`.

>>> import strandline as sl
>>> with sl.Cluster() as cluster, cluster.producer() as producer:
...     topic = cluster.create_topic("numbers")
...     with topic.stream(value="utf8", columns=["offset", "value"], batch_rows=2) as stream:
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

from strandline._optional import needs
from strandline.errors import ClosedError

if TYPE_CHECKING:
    from types import TracebackType

    import pyarrow
    from typing_extensions import Self

    from strandline._strandline import NativeBatch, NativeStream
    from strandline.types import TopicPartition

__all__ = ["Stream"]


class Stream:
    """The records of a topic as they arrive, in batches: an iterator of `pyarrow.RecordBatch` that waits for more.

    Iteration waits without limit. Ctrl-C ends the wait, and the records that were already collected are in the next
    batch. Iteration ends after `close` was called, also from another thread; if the stream's cluster or client is
    closed, it raises `ClosedError`. Only one thread at a time may read a stream. At the end of a ``with`` block the
    stream leaves its group, without committing the offsets of the last batch: if you have processed it, call `commit`
    first.
    """

    __slots__ = ("_native", "_pyarrow")

    def __init__(self, native: NativeStream) -> None:
        """Wrap the result of `Topic.stream`."""
        self._native = native
        self._pyarrow = needs("pyarrow", "Topic.stream")

    @property
    def topic(self) -> str:
        """The topic's name."""
        return self._native.topic

    @property
    def group_id(self) -> str | None:
        """The id of its consumer group."""
        return self._native.group_id

    @property
    def columns(self) -> list[str]:
        """The names of its columns."""
        return [name for name, _ in self._native.columns]

    @property
    def schema(self) -> pyarrow.Schema:
        """The schema of its batches; for JSON values of a topic that was empty, it has their fields after a batch."""
        schema: pyarrow.Schema = self._pyarrow.schema(self)
        return schema

    @property
    def positions(self) -> dict[int, int]:
        """The offset after the returned rows of each partition: a `start` for later, also after a trip through JSON.

        A member of a group has only the partitions of which it has returned rows.
        """
        return self._native.positions

    def __arrow_c_schema__(self) -> object:
        """Return the schema in a capsule."""
        return self._native.schema()

    def assignment(self) -> list[TopicPartition]:
        """Return the assigned partitions; an empty list while another thread reads the stream."""
        return self._native.assignment() or []

    def poll(self, timeout: float | None = 1.0) -> pyarrow.RecordBatch | None:
        """Return the next batch of records, or after `timeout` the records that have arrived.

        Parameters
        ----------
        timeout : float or None, default 1.0
            In seconds; `None` waits without limit.

        Returns
        -------
        pyarrow.RecordBatch or None
            `None` if no record arrived.
        """
        batch = self._native.next(timeout)
        return None if batch is None else self._made(batch)

    def commit(self) -> None:
        """Commit the offsets of all returned records for the group.

        Raises
        ------
        InvalidRequestError
            If the stream has no group.
        """
        self._native.commit()

    def close(self) -> None:
        """Leave the group and close all connections; a second call does nothing."""
        self._native.close()

    def __iter__(self) -> Self:
        """Return the stream itself."""
        return self

    def __next__(self) -> pyarrow.RecordBatch:
        """Wait for the next batch."""
        while True:
            try:
                batch = self._native.next(None)
            except ClosedError:
                left, _ = self._native.closed
                if left:
                    raise StopIteration from None
                raise
            if batch is not None:
                return self._made(batch)

    def _made(self, batch: NativeBatch) -> pyarrow.RecordBatch:
        made: pyarrow.RecordBatch = self._pyarrow.record_batch(batch)
        return made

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
