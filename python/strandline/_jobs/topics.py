"""Topic metadata and offset lookups for jobs."""

from __future__ import annotations

import math
import re
from contextlib import suppress
from typing import TYPE_CHECKING

from strandline import errors
from strandline._base.clock import monotonic
from strandline._base.partitions import OffsetRange
from strandline.scan import Scan

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from strandline._base.clients import Connected
    from strandline._strandline import Topic

# Offset ranges by partition number.
type Ranges = dict[int, OffsetRange]

# The record metadata columns of a scan. A value field with one of these names gets the prefix `value.`.
RECORD_COLUMNS = ("partition", "offset", "timestamp", "key", "headers")
# Initial poll interval while waiting for transaction markers, in seconds.
MARKER_POLL_INTERVAL = 0.002
# Maximum wait for a new topic's metadata to reach the brokers, in seconds.
METADATA_TIMEOUT = 10.0
# Maximum wait for a committed transaction's markers, in seconds.
MARKER_TIMEOUT = 10.0
# Maximum partition backlog whose records are counted exactly. Larger backlogs are estimated from offsets.
_MAX_COUNTED = 100_000


def is_topic_name(name: str) -> bool:
    """Return whether an input or output is a topic rather than a path, URL or database table."""
    return re.fullmatch(r"[\w.-]+", name, re.ASCII) is not None


def exists(client: Connected, topic: str) -> bool:
    """Return whether a topic exists."""
    try:
        return bool(client.topic(topic).num_partitions)
    except errors.UnknownTopicOrPartitionError:
        return False


def replicas_like(client: Connected, inputs: Iterable[str]) -> int | None:
    """Return the highest replication factor among these topics, or `None` if none of them is replicated."""
    factor = 1
    for topic in inputs:
        with suppress(errors.UnknownTopicOrPartitionError):
            factor = max(factor, client.topic(topic).replication_factor)
    return factor if factor > 1 else None


def once_known[T](request: Callable[[], T], pause: Callable[[float], object]) -> T:
    """Retry a request until a new topic is known. Apache Kafka propagates topic metadata asynchronously."""
    deadline = monotonic() + METADATA_TIMEOUT
    while monotonic() < deadline:
        with suppress(errors.UnknownTopicOrPartitionError):
            return request()
        pause(0.05)
    return request()


def ends(topic: Topic) -> dict[int, int]:
    """Return each partition's end offset, including records in open transactions."""
    ranges = topic.scan(columns=["offset"], isolation_level="read_uncommitted").ranges
    return {partition: end for partition, (_, end) in ranges.items()}


def await_markers(
    topic: Topic, written: Mapping[int, int], pause: Callable[[float], object], deadline: float = math.inf
) -> bool:
    """Wait until no transaction is open before these offsets, and return whether that happened before the deadline.

    A commit returns before its markers are written.
    """
    seconds = MARKER_POLL_INTERVAL
    while monotonic() < deadline:
        found = topic.scan(columns=["offset"]).ranges
        if all(found[partition][1] >= end for partition, end in written.items()):
            return True
        pause(seconds)
        seconds = min(2 * seconds, 0.1)
    return False


def unread_records(log: Scan, positions: Mapping[int, int]) -> int:
    """Return how many of a scan's records follow these positions, excluding markers and aborted records."""
    estimated = 0
    counted = []
    for partition, (first, end) in log._ranges.items():
        position = max(first, positions.get(partition, first))
        if end - position > _MAX_COUNTED:
            estimated += end - position
        elif position < end:
            counted.append((partition, position, end))
    return estimated + (Scan(log._native.within(counted)).count() if counted else 0)
