"""Inspect a group's members, committed offsets, lag and queued messages.

Examples
--------
>>> import strandline as sl
>>> with sl.Cluster() as cluster:
...     with cluster.producer() as producer:
...         for number in range(5):
...             _ = producer.send("numbers", str(number))
...     cluster.admin().alter_offsets("sum", {("numbers", 0): 2})
...     cluster.group("sum")
Group 'sum': Empty, 0 members, 1 partition, 3 records behind
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from strandline.errors import GroupIdNotFoundError, KafkaError, UnsupportedVersionError

if TYPE_CHECKING:
    from strandline._strandline import Admin
    from strandline.types import GroupDescription, QueueMessageCounts, RedriveResult, TopicPartition
    from strandline.typing import TopicName


__all__ = ["Group", "Lag"]


class _Offsets(NamedTuple):
    committed: int
    end: int


class Lag(_Offsets):
    """A group's progress in one partition.

    Parameters
    ----------
    committed : int
        Next offset that the group will read.
    end : int
        Offset that follows the last record.
    records : int, optional
        Number of records left to read. Defaults to the difference between the offsets.
    """

    records: int
    """The number of records left to read, as counted by `Admin.count_records`."""

    def __new__(cls, committed: int, end: int, records: int | None = None) -> Lag:
        """Create a lag. By default, `records` is the difference between the offsets."""
        lag = super().__new__(cls, committed, end)
        lag.records = max(end - committed, 0) if records is None else records
        return lag


class _EstimatedLag(Lag):
    """A lag that a display must label, because not all of its offsets were counted."""


class _GroupSummary(NamedTuple):
    description: GroupDescription
    lag: dict[TopicPartition, Lag]
    # `None` unless the group is a share group.
    message_counts: dict[TopicPartition, QueueMessageCounts] | None


class Group:
    """A handle for inspecting a consumer group or share group.

    Get one from `Cluster.group` or `Client.group`. Results are not cached, so each call queries the
    cluster.
    """

    __slots__ = ("_admin", "_group_id")

    def __init__(self, admin: Admin, group_id: str) -> None:
        """Create a handle that sends its requests through `admin`."""
        self._admin = admin
        self._group_id = group_id

    @property
    def group_id(self) -> str:
        """The group ID."""
        return self._group_id

    def describe(self) -> GroupDescription:
        """Return the group's state, members and partition assignments."""
        [described] = self._admin.describe_groups([self._group_id])
        return described

    def lag(self) -> dict[TopicPartition, Lag]:
        """Return the group's lag in each existing partition that has a committed offset.

        Returns
        -------
        dict of TopicPartition to Lag
            The `committed` offset, `end` offset and number of unread `records` in each partition. For a
            queue, `committed` is the first unfinished offset, and `records` counts the unfinished messages.

        Examples
        --------
        >>> import strandline as sl
        >>> with sl.Cluster() as cluster:
        ...     with cluster.producer() as producer:
        ...         _ = producer.send("orders", "tea")
        ...         _ = producer.send("orders", "jam")
        ...     cluster.admin().alter_offsets("billing", {("orders", 0): 1})
        ...     lag = cluster.group("billing").lag()["orders", 0]
        >>> lag.committed, lag.end, lag.records
        (1, 2, 1)
        """
        return self._lag(for_display=False)

    def _lag(self, *, for_display: bool) -> dict[TopicPartition, Lag]:
        """Return the lag of each partition, for a consumer group or a share group. `for_display` allows estimates."""
        known_topics = set(self._admin.list_topics(internal=True))
        self._admin._preconnect_all()
        try:
            committed = self._admin.committed_offsets(self._group_id)
        except GroupIdNotFoundError:
            # Some brokers return this error for a share group.
            return self._lag_of(self.jobs())
        # A share group has no committed offsets, so this may be one.
        if not committed:
            with suppress(GroupIdNotFoundError, UnsupportedVersionError):
                return self._lag_of(self.jobs())

        existing = [name for name in committed if name.topic in known_topics]
        self._admin._preconnect(existing)
        ends = self._admin.latest_offsets(existing) if existing else {}
        ranges = {name: (committed[name].offset, ends[name]) for name in existing}

        if for_display and ranges:
            estimates = self._admin._estimate_records(ranges)
            return {
                name: (Lag if is_exact else _EstimatedLag)(*ranges[name], records)
                for name, (records, is_exact) in estimates.items()
            }
        records = self._admin.count_records(ranges) if ranges else {}
        return {name: Lag(*ranges[name], records[name]) for name in existing}

    def jobs(self) -> dict[TopicPartition, QueueMessageCounts]:
        """Count a queue's waiting, locked and failed messages.

        Returns
        -------
        dict of TopicPartition to QueueMessageCounts
            The message counts for each partition.

        Raises
        ------
        GroupIdNotFoundError
            If the group is not a share group.

        Examples
        --------
        >>> import strandline as sl
        >>> with sl.Cluster() as cluster:
        ...     with cluster.producer() as producer:
        ...         for name in ("ada", "grace", "edith"):
        ...             _ = producer.send("emails", name)
        ...     with cluster.queue("emails", group_id="senders") as queue:
        ...         _ = queue.next().reject()
        ...     cluster.group("senders").jobs()["emails", 0]
        QueueMessageCounts(start=1, lag=2, waiting=2, locked=0, given_up=1)
        """
        return self._admin.count_jobs(self._group_id)

    def redrive(self, dead_letter: TopicName) -> RedriveResult:
        """Resend the group's dead-letter records to their original partitions.

        Each record is sent once, with progress tracked in the consumer group `GROUP.redrive`. The records
        also remain in the dead-letter topic. Every group that reads the original topic receives them again,
        with a `__dlq.redrive.group` header. A warning names those groups.

        Parameters
        ----------
        dead_letter : str or Topic
            Dead-letter topic to read from.

        Returns
        -------
        RedriveResult
            The number of records sent and skipped.
        """
        return self._admin.redrive(self._group_id, dead_letter)

    def _lag_of(self, jobs: dict[TopicPartition, QueueMessageCounts]) -> dict[TopicPartition, Lag]:
        ends = self._admin.latest_offsets(list(jobs)) if jobs else {}
        return {name: Lag(counts.start, ends[name], counts.lag) for name, counts in jobs.items()}

    def _fetch_summary(self) -> _GroupSummary:
        described = self.describe()
        if described.protocol_type != "share":
            return _GroupSummary(described, self._lag(for_display=True), None)
        jobs = self.jobs()
        return _GroupSummary(described, self._lag_of(jobs), jobs)

    def __repr__(self) -> str:
        """Show the group's state and total lag."""
        from strandline._base import html

        try:
            return self._summary(*html.in_time(self._fetch_summary))
        except KafkaError as error:
            return f"Group '{self._group_id}': {error}"

    def _summary(
        self,
        described: GroupDescription,
        lag: dict[TopicPartition, Lag],
        jobs: dict[TopicPartition, QueueMessageCounts] | None,
    ) -> str:
        """Describe the group in one line. `jobs` holds a share group's message counts, and is otherwise `None`."""
        total_lag = sum(partition_lag.records for partition_lag in lag.values())
        # A member's position is unknown until it commits.
        is_partial = any(name not in lag for member in described.members for name in member.assignment)
        members = _counted(len(described.members), "member")
        partitions = _counted(len(lag), "partition")
        message = f"Group '{self._group_id}': {described.state}, {members}, {partitions}, "

        if not lag or (is_partial and not total_lag):
            return f"{message}lag unknown"
        if is_partial:
            message += "at least "

        if jobs is None:
            about = "about " if any(isinstance(entry, _EstimatedLag) for entry in lag.values()) else ""
            return f"{message}{about}{_counted(total_lag, 'record')} behind"

        message += f"{_counted(total_lag, 'job')} to do"
        if any(None in counts for counts in jobs.values()):
            # The broker did not report the detailed counts.
            return message

        waiting = sum(counts.waiting or 0 for counts in jobs.values())
        locked = sum(counts.locked or 0 for counts in jobs.values())
        given_up = sum(counts.given_up or 0 for counts in jobs.values())
        return f"{message} ({waiting:,} waiting, {locked:,} locked), {given_up:,} given up"

    def _repr_html_(self) -> str:
        """Show a group's committed offset, lag and member for each partition."""
        from strandline._base.html import in_time, page

        try:
            described, lag, jobs = in_time(self._fetch_summary)
        except KafkaError as error:
            return page(f"Group '{self.group_id}': {error}", (), ())

        message = self._summary(described, lag, jobs)
        if jobs is not None:
            counts = [
                (*name, *_lag_cells(lag[name]), *("" if n is None else n for n in jobs[name][2:]))
                for name in sorted(jobs)
            ]
            return page(message, ("topic", "partition", "start", "end", "lag", "waiting", "locked", "given up"), counts)

        readers = {name: member.client_id for member in described.members for name in member.assignment}
        rows = [
            (name.topic, name.partition, *_lag_cells(lag.get(name)), readers.get(name, ""))
            for name in sorted({*lag, *readers})
        ]
        return page(message, ("topic", "partition", "committed", "end", "lag", "client"), rows)


def _counted(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def _lag_cells(lag: Lag | None) -> tuple[object, object, object]:
    return ("", "", "unknown") if lag is None else (lag.committed, lag.end, lag.records)
