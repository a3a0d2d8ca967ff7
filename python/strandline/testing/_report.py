"""Reads and formats the records of topics for test failure reports."""

from __future__ import annotations

from typing import TYPE_CHECKING

from strandline._base.clock import monotonic
from strandline.errors import KafkaError

if TYPE_CHECKING:
    from collections.abc import Iterable

    from strandline._strandline import Cluster, Message

# The timeout for reading a topic in seconds, followed by limits on the records, topics and width of a report.
_READ_TIMEOUT = 5.0
SHOWN_RECORDS = 20
_TOPICS = 10
_WIDTH = 80


def last_messages(
    cluster: Cluster, topic: str, limit: int | None = None, timeout: float | None = None
) -> list[Message]:
    """Consume the last `limit` records of each partition, or all records if there is no limit."""
    topic_handle = cluster.topic(topic)
    ends = topic_handle.latest_offsets()
    ranges = {}
    for index, (start, end) in enumerate(zip(topic_handle.earliest_offsets(), ends, strict=True)):
        if start < end:
            first = start if limit is None else max(start, end - limit)
            ranges[topic, index] = (first, end)

    messages: list[Message] = []
    if not ranges:
        return messages

    deadline = None if timeout is None else monotonic() + timeout
    with cluster.consumer(isolation_level="read_uncommitted") as consumer:
        consumer.assign(list(ranges))
        for partition, (start, _) in ranges.items():
            consumer.seek(partition, start)
        while any(consumer.position(partition) < end for partition, (_, end) in ranges.items()):
            if deadline is not None and monotonic() > deadline:
                break
            messages += consumer.poll(timeout=0.1)

    in_range = [message for message in messages if message.offset < ends[message.partition]]
    return sorted(in_range, key=lambda message: (message.partition, message.offset))


def report(cluster: Cluster, topics: Iterable[str]) -> str:
    """Summarize the contents of topics for a test failure report.

    Parameters
    ----------
    cluster : Cluster
        Cluster that hosts the topics.
    topics : iterable of str
        Names of the topics to summarize.

    Returns
    -------
    str
        Each topic's record count and the last records in each partition.
    """
    names = list(dict.fromkeys(topics))
    lines: list[str] = []
    for name in names[:_TOPICS]:
        try:
            lines += _summary(cluster, name)
        except KafkaError as error:
            lines.append(f"{name}: could not be read: {error}")
    if len(names) > _TOPICS:
        lines.append(f"and {len(names) - _TOPICS} more topics: {', '.join(names[_TOPICS:])}"[: 2 * _WIDTH])
    return "\n".join(lines)


def _summary(cluster: Cluster, name: str) -> list[str]:
    topic = cluster.topic(name)
    ranges = enumerate(zip(topic.earliest_offsets(), topic.latest_offsets(), strict=True))
    counts = list(cluster.admin().count_records({(name, partition): offsets for partition, offsets in ranges}).values())
    count = sum(counts)
    partitions = f"{len(counts)} partition{'' if len(counts) == 1 else 's'}"
    lines = [f"{name}: {count:,} record{'' if count == 1 else 's'} in {partitions}"]

    by_partition: dict[int, list[Message]] = {}
    for message in last_messages(cluster, name, SHOWN_RECORDS, _READ_TIMEOUT):
        by_partition.setdefault(message.partition, []).append(message)
    for partition, messages in by_partition.items():
        suffix = "" if len(messages) == counts[partition] else f", the last {len(messages)} of {counts[partition]:,}"
        lines.append(f"  partition {partition}{suffix}")
        lines += [f"    {format_message(message)}" for message in messages]
    return lines


def format_message(message: Message) -> str:
    """Describe a message in one line."""
    moment = message.datetime
    parts = [f"offset {message.offset}", f"{moment:%H:%M:%S}.{message.timestamp % 1000:03}" if moment else "no time"]
    parts += [f"key={_short(message.key)}", f"value={_short(message.value)}"]
    if message.headers:
        parts.append("headers=" + _cut(", ".join(f"{key}={value!r}" for key, value in message.headers)))
    return "  ".join(parts)


def _short(value: bytes | None) -> str:
    """Format bytes for display, as text if they are printable UTF-8."""
    if value is None:
        return "None"
    prefix = value[: 4 * _WIDTH]
    try:
        text = prefix.decode()
    except UnicodeDecodeError:
        text = ""

    shown = repr(text if text.isprintable() and (text or not prefix) else prefix)
    return _cut(shown) + (f" ({len(value):,} bytes)" if len(shown) > _WIDTH or len(prefix) < len(value) else "")


def _cut(text: str) -> str:
    return text if len(text) <= _WIDTH else text[: _WIDTH - 3] + "..."
