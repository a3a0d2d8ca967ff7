"""Job status types: row counts and lag."""

from __future__ import annotations

from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from typing import Self


class _Counts(NamedTuple):
    read: int = 0
    written: int = 0
    rejected: int = 0
    lag: int | None = 0
    closed: int | None = None


class JobStatus(_Counts):
    """A job's progress since it started, and its lag.

    ``read``, ``written`` and ``rejected`` count rows. ``lag`` is the number of committed input records that the output
    does not reflect yet, or `None` if it cannot be measured. ``waits_for`` describes what the job is waiting for, such
    as a missing topic.

    Examples
    --------
    >>> import strandline as sl
    >>> with sl.Cluster() as cluster:
    ...     with cluster.producer() as producer:
    ...         _ = producer.send("orders", {"item": "tea"})
    ...     inputs = {"orders": sl.rows("orders")}
    ...     copy = cluster.pipeline("copy", "FROM orders", inputs=inputs, output="copies")
    ...     copy.status().lag
    1
    """

    waits_for: str | None = None

    def _with(self, **changes: Any) -> Self:
        """Return a copy with the given counters and attributes replaced."""
        counts = [changes.pop(name, count) for name, count in self._asdict().items()]
        changed = type(self)(*counts)
        vars(changed).update(vars(self), **changes)
        return changed

    def _summary(self) -> str:
        """Format the counters for a run's display."""
        lag = "unknown" if self.lag is None else f"{self.lag:,}"
        return f"{self.read:,} read, {self.written:,} written, {self.rejected:,} rejected, lag {lag}"

    def __repr__(self) -> str:
        """Show all counts."""
        counts = f"read={self.read}, written={self.written}, rejected={self.rejected}, lag={self.lag}"
        wait = "" if self.waits_for is None else f", waits_for={self.waits_for!r}"
        return f"JobStatus({counts}{wait})"


class PipelineStatus(JobStatus):
    """The progress of a pipeline, sink or capture since it started.

    As a tuple, it contains the number of rows ``read``, ``written`` and ``rejected``, the ``lag`` in records, and
    ``closed``: the end of the last closed window, in milliseconds since the epoch.

    An accepted row is either ``used`` (passed to the query) or ``waiting`` in an open window. Both counts include rows
    that an earlier run left waiting. ``waits_for`` names the partition, topic or upstream pipeline that is blocking
    progress.

    For a capture, ``lag`` is in WAL bytes, and ``wal_bytes`` is the WAL that its replication slot retains.

    Examples
    --------
    >>> import strandline as sl
    >>> with sl.Cluster() as cluster:
    ...     with cluster.producer() as producer:
    ...         _ = producer.send("orders", {"item": "tea"})
    ...     inputs = {"orders": sl.rows("orders")}
    ...     copy = cluster.pipeline("copy", "FROM orders", inputs=inputs, output="copies")
    ...     status = copy.run(until="latest")
    >>> status.read, status.written, status.lag
    (1, 1, 0)
    """

    used = 0
    waiting = 0
    wal_bytes: int | None = None

    @property
    def closed_at(self) -> datetime | None:
        """The end of the last closed window, in UTC; `None` if no window has closed or the year exceeds 9999."""
        if self.closed is not None:
            with suppress(OverflowError):
                return datetime(1970, 1, 1, tzinfo=UTC) + timedelta(milliseconds=self.closed)
        return None

    def _summary(self) -> str:
        summary = super()._summary()
        if self.waiting:
            summary += f", {self.waiting:,} waiting in open windows"
        if self.wal_bytes is not None:
            summary += f" bytes, the slot holds {self.wal_bytes:,} bytes of WAL"
        return summary

    def __repr__(self) -> str:
        """Show all counts."""
        wal = "" if self.wal_bytes is None else f", wal_bytes={self.wal_bytes}"
        wait = "" if self.waits_for is None else f", waits_for={self.waits_for!r}"
        closed_at = "" if self.closed_at is None else f", closed_at={self.closed_at.isoformat()}"
        counts = f"read={self.read}, written={self.written}, rejected={self.rejected}, lag={self.lag}{closed_at}"
        return f"PipelineStatus({counts}, used={self.used}, waiting={self.waiting}{wal}{wait})"
