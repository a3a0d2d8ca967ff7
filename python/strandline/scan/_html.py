"""Notebook displays of clusters, topics and scans."""

from __future__ import annotations

from html import escape
from typing import TYPE_CHECKING

from strandline._base.background import in_background
from strandline._base.html import MAX_ROWS, in_time, page, size_text, table
from strandline.errors import KafkaError
from strandline.scan import _preview as preview
from strandline.types import TopicPartition

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from strandline._strandline import Admin, Client, Cluster, NativeScan, Topic
    from strandline.types import TimeSpan, TopicDescription

# The number of rows in the preview of a topic or scan.
_PREVIEW_ROWS = 5
# Sparkline bars in order of height. An empty interval is drawn as a space.
_BARS = "▁▂▃▄▅▆▇█"


def sparkline(spans: Sequence[TimeSpan]) -> str:
    """Draw record counts over time as a text sparkline, labeled with the start and end times."""
    if not spans:
        return ""
    peak = max(span.records for span in spans) or 1
    # Round up, so that every non-empty interval gets a visible bar.
    bars = (_BARS[-(-span.records * (len(_BARS) - 1) // peak)] if span.records else " " for span in spans)
    first, last = (f"{time:%Y-%m-%d %H:%M:%S}" for time in (spans[0].start, spans[-1].end))
    return f"{first} |{''.join(bars)}| {last}"


def cluster(cluster: Cluster | Client) -> str:
    """Show a cluster's topics, with their partitions, records and sizes."""
    try:
        rows = in_time(lambda: _topics(cluster.admin()))
    except KafkaError:
        return page(repr(cluster), (), ())
    return page(repr(cluster), ("topic", "partitions", "records", "size"), rows)


def _topics(admin: Admin) -> list[tuple[object, ...]]:
    topics = admin.describe_topics()
    sizes = _sizes(admin, topics)
    shown = topics[:MAX_ROWS]
    names = [(topic.name, partition.partition) for topic in shown for partition in topic.partitions]
    admin._preconnect(names)
    starts, ends = admin.earliest_offsets(names), admin.latest_offsets(names)
    counts: dict[str, list[tuple[int, bool]]] = {}
    for name, count in admin._estimate_records({name: (starts[name], end) for name, end in ends.items()}).items():
        counts.setdefault(name.topic, []).append(count)
    rows: list[tuple[object, ...]] = [
        (
            topic.name,
            len(topic.partitions),
            _total_records(counts.get(topic.name, [])),
            _total_size(sizes, topic.name, [partition.partition for partition in topic.partitions]),
        )
        for topic in shown
    ]
    # Add a placeholder row for each topic that is not shown, so that `page` can count them.
    return rows + [()] * (len(topics) - len(shown))


def _total_records(counts: Sequence[tuple[int, bool]]) -> int | str:
    """Sum `(count, is_exact)` pairs, and label the total as approximate if any count is an estimate."""
    total = sum(records for records, _ in counts)
    return total if all(is_exact for _, is_exact in counts) else f"about {total:,}"


def _sizes(admin: Admin, topics: Sequence[TopicDescription]) -> dict[tuple[str, int], int] | None:
    """Return the size in bytes of each partition's leader replica, or None if the cluster does not report sizes."""
    try:
        log_dirs = admin.describe_log_dirs()
    except KafkaError:
        return None
    leaders = {
        (topic.name, partition.partition): partition.leader for topic in topics for partition in topic.partitions
    }
    return {
        (replica.topic, replica.partition): replica.size
        for log_dir in log_dirs
        for replica in log_dir.replicas
        if not replica.is_future and leaders.get((replica.topic, replica.partition)) == log_dir.broker
    }


def _total_size(sizes: dict[tuple[str, int], int] | None, topic: str, partitions: Sequence[int]) -> str:
    if sizes is None:
        return "unknown"
    return size_text(sum(sizes.get((topic, partition), 0) for partition in partitions))


def topic(topic: Topic, admin: Admin) -> str:
    """Show a topic's partitions with offsets, sizes, leaders and in-sync replicas, and its records over time."""
    # The preview starts first, so that it does not queue behind the downloads for the record counts.
    first_rows = in_background(lambda: preview.cells(topic.scan()._native, _PREVIEW_ROWS))
    timeline = in_background(lambda: topic.records_over_time(24))
    try:
        rows, rate = in_time(lambda: (_partition_rows(topic, admin), sparkline(timeline.result())))
    except KafkaError:
        return page(repr(topic), (), ())
    partitions = page(repr(topic), ("partition", "from", "to", "records", "size", "leader", "in sync"), rows, rate)
    records = cells(first_rows.result)
    return partitions + records if any(row[3] for row in rows) else partitions


def cells(read: Callable[[], preview.Cells]) -> str:
    """Render preview rows as a table, or the error message if they cannot be read."""
    try:
        heads, rows, note = in_time(read)
    except (KafkaError, ImportError, ValueError) as error:
        return f"<p>{escape(str(error))}</p>"
    return table(heads, rows) + (f"<p>{escape(note)}</p>" if note else "")


def _partition_rows(topic: Topic, admin: Admin) -> list[tuple[object, ...]]:
    [described] = admin.describe_topics([topic.name])
    names = [TopicPartition(topic.name, partition.partition) for partition in described.partitions]
    admin._preconnect(names)
    sizes = in_background(lambda: _sizes(admin, [described]))
    starts, ends = admin.earliest_offsets(names), admin.latest_offsets(names)
    ranges = {name: (starts[name], ends[name]) for name in names}
    counted = admin._estimate_records(ranges)
    counts = {name.partition: _total_records([count]) for name, count in counted.items()}
    return [
        (
            partition.partition,
            start,
            end,
            counts[partition.partition],
            _total_size(sizes.result(), described.name, [partition.partition]),
            partition.leader,
            ", ".join(map(str, partition.isr)),
        )
        for partition, (start, end) in zip(described.partitions, ranges.values(), strict=True)
    ]


def scan(summary: str, scan: NativeScan) -> str:
    """Show the offsets of a scan in each partition, and its first rows."""
    rows = [(partition, start, end, end - start) for partition, start, end in scan.ranges]
    return page(summary, ("partition", "from", "to", "offsets"), rows) + records(scan, _PREVIEW_ROWS)


def records(scan: NativeScan, rows: int) -> str:
    """Show the first rows of a scan."""
    return cells(lambda: preview.cells(scan, rows))
