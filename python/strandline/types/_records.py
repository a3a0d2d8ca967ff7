"""Named tuples for partitions, offsets and produced records."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from datetime import datetime

    from strandline.errors import KafkaError


class TopicPartition(NamedTuple):
    """A topic name and partition number.

    Any function that accepts a `TopicPartition` also accepts a plain `(topic, partition)` tuple.

    Attributes
    ----------
    topic : str
        Topic name.
    partition : int
        Partition number.
    """

    topic: str
    partition: int


class CommittedOffset(NamedTuple):
    """A consumer group's committed position in a partition.

    Attributes
    ----------
    offset : int
        Next offset that the group will read.
    metadata : str
        Application-defined text stored with the commit. Empty by default.
    leader_epoch : int or None
        Leader epoch of the last consumed record, if known.
    """

    offset: int
    metadata: str = ""
    leader_epoch: int | None = None


class OffsetAndTimestamp(NamedTuple):
    """The record found by `offsets_for_times`.

    Attributes
    ----------
    offset : int
        Record offset.
    timestamp : int
        Record timestamp, in milliseconds since the Unix epoch.
    leader_epoch : int or None
        Epoch of the leader that wrote the record, if known.
    """

    offset: int
    timestamp: int
    leader_epoch: int | None = None


class TimeSpan(NamedTuple):
    """One histogram bucket from `Topic.records_over_time`.

    Attributes
    ----------
    start : datetime
        Start of the interval (inclusive), in UTC.
    end : datetime
        End of the interval (exclusive), in UTC.
    records : int
        Number of records in the interval.
    """

    start: datetime
    end: datetime
    records: int


class SentPartition(NamedTuple):
    """The rows that `Producer.send_table` wrote to one partition.

    Attributes
    ----------
    rows : int
        Number of rows written.
    first_offset : int or None
        Offset of the first row, or `None` with `acks=0`.
    last_offset : int or None
        Offset of the last row, or `None` with `acks=0`.
    """

    rows: int
    first_offset: int | None
    last_offset: int | None


class SentTable(NamedTuple):
    """The result of `Producer.send_table`.

    Attributes
    ----------
    rows : int
        Number of rows written.
    partitions : dict of int to SentPartition
        Row count and offsets for each partition.
    failed : list of (int, KafkaError)
        Zero-based index and exception of each failed row. If there are any, `send_table` raises, and
        this result is the exception's `result` attribute.
    """

    rows: int
    partitions: dict[int, SentPartition]
    failed: list[tuple[int, KafkaError]]
