"""Notebook displays of clusters, topics and scans."""

from __future__ import annotations

from html import escape
from typing import TYPE_CHECKING, NamedTuple

from strandline._base.background import in_background
from strandline._base.html import MAX_ROWS, failure, in_time, page, size_text, start_timed, table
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


class _RecordCount(NamedTuple):
    records: int
    is_exact: bool


class _Overview(NamedTuple):
    """The partitions of the topics that a display shows."""

    topics: Sequence[TopicDescription]
    starts: dict[TopicPartition, int]
    ends: dict[TopicPartition, int]
    counts: dict[TopicPartition, _RecordCount]
    # Sizes have their own timeout, so that a slow or denied lookup does not hide the other columns.
    wait_for_sizes: Callable[[], dict[TopicPartition, int]]


def sparkline(spans: Sequence[TimeSpan]) -> str:
    """Draw record counts over time as a text sparkline, labeled with the start and end times."""
    if not spans:
        return ""
    peak = max(span.records for span in spans) or 1
    bars = ""
    for span in spans:
        # Round up, so that every non-empty interval gets a visible bar.
        height = -(-span.records * (len(_BARS) - 1) // peak)
        bars += _BARS[height] if span.records else " "
    return f"{spans[0].start:%Y-%m-%d %H:%M:%S} |{bars}| {spans[-1].end:%Y-%m-%d %H:%M:%S}"


def cluster(cluster: Cluster | Client) -> str:
    """Show a cluster's topics, with their partitions, records and sizes."""

    def read() -> tuple[_Overview, int]:
        admin = cluster.admin()
        topics = admin.describe_topics()
        return _overview(admin, topics[:MAX_ROWS]), len(topics)

    try:
        overview, topic_count = in_time(read)
    except KafkaError as error:
        return page(repr(cluster), (), ()) + failure("list the topics", error)
    sizes, size_failure = _sizes_or_failure(overview)

    rows: list[tuple[object, ...]] = []
    for topic in overview.topics:
        names = _partitions(topic)
        records = _total_records([overview.counts[name] for name in names])
        rows.append((topic.name, len(names), records, _total_size(sizes, names)))
    # Add a placeholder row for each topic that is not shown, so that `page` can count them.
    rows += [()] * (topic_count - len(rows))
    return page(repr(cluster), ("topic", "partitions", "records", "size"), rows) + size_failure


def _partitions(topic: TopicDescription) -> list[TopicPartition]:
    return [TopicPartition(topic.name, partition.partition) for partition in topic.partitions]


def _overview(admin: Admin, topics: Sequence[TopicDescription]) -> _Overview:
    names = [name for topic in topics for name in _partitions(topic)]
    admin._preconnect(names)
    starts = admin.earliest_offsets(names)
    ends = admin.latest_offsets(names)
    # A broker answers a connection's requests in order, so an earlier size lookup would delay the offsets.
    wait_for_sizes = start_timed(lambda: _sizes(admin, topics))
    estimates = admin._estimate_records({name: (starts[name], ends[name]) for name in names})
    counts = {name: _RecordCount(*estimate) for name, estimate in estimates.items()}
    return _Overview(topics, starts, ends, counts, wait_for_sizes)


def _total_records(counts: Sequence[_RecordCount]) -> int | str:
    """Sum the counts, and label the total as approximate if any count is an estimate."""
    total = sum(count.records for count in counts)
    return total if all(count.is_exact for count in counts) else f"about {total:,}"


def _sizes(admin: Admin, topics: Sequence[TopicDescription]) -> dict[TopicPartition, int]:
    """Return the size in bytes of each partition's leader replica."""
    leaders = {
        (topic.name, partition.partition): partition.leader for topic in topics for partition in topic.partitions
    }
    if not leaders:
        return {}

    sizes = {}
    for log_dir in admin._describe_log_dirs_for(list(leaders)):
        for replica in log_dir.replicas:
            is_leader = leaders.get((replica.topic, replica.partition)) == log_dir.broker
            if is_leader and not replica.is_future:
                sizes[TopicPartition(replica.topic, replica.partition)] = replica.size
    return sizes


class _SizeLookup(NamedTuple):
    sizes: dict[TopicPartition, int] | None
    failure_html: str


def _sizes_or_failure(overview: _Overview) -> _SizeLookup:
    """Return the sizes, or None and the reason as HTML."""
    try:
        return _SizeLookup(overview.wait_for_sizes(), failure_html="")
    except KafkaError as error:
        return _SizeLookup(None, failure("read the sizes", error))


def _total_size(sizes: dict[TopicPartition, int] | None, names: Sequence[TopicPartition]) -> str:
    if sizes is None:
        return "unknown"
    return size_text(sum(sizes.get(name, 0) for name in names))


def topic(topic: Topic, admin: Admin) -> str:
    """Show a topic's partitions with offsets, sizes, leaders and in-sync replicas, and its records over time."""
    # The preview starts first, so that it does not queue behind the downloads for the record counts.
    first_rows = in_background(lambda: preview.cells(topic.scan()._native, _PREVIEW_ROWS))
    wait_for_timeline = start_timed(lambda: topic.records_over_time(24))
    try:
        overview = in_time(lambda: _overview(admin, admin.describe_topics([topic.name])))
    except KafkaError as error:
        return page(repr(topic), (), ()) + failure("list the partitions", error)

    sizes, failures = _sizes_or_failure(overview)
    try:
        timeline = sparkline(wait_for_timeline())
    except KafkaError as error:
        timeline = ""
        failures += failure("count the records over time", error)

    heads = ("partition", "from", "to", "records", "size", "leader", "in sync")
    partitions = page(repr(topic), heads, _partition_rows(overview, sizes), timeline) + failures
    records = cells(first_rows.result)
    is_empty = all(count == _RecordCount(0, is_exact=True) for count in overview.counts.values())
    return partitions if is_empty else partitions + records


def cells(read: Callable[[], preview.Cells]) -> str:
    """Render preview rows as a table, or the error message if they cannot be read."""
    try:
        heads, rows, note = in_time(read)
    except (KafkaError, ImportError, ValueError) as error:
        return f"<p>{escape(str(error))}</p>"
    return table(heads, rows) + (f"<p>{escape(note)}</p>" if note else "")


def _partition_rows(overview: _Overview, sizes: dict[TopicPartition, int] | None) -> list[tuple[object, ...]]:
    [topic] = overview.topics
    return [
        (
            partition.partition,
            overview.starts[name],
            overview.ends[name],
            _total_records([overview.counts[name]]),
            _total_size(sizes, [name]),
            partition.leader,
            ", ".join(map(str, partition.isr)),
        )
        for name, partition in zip(_partitions(topic), topic.partitions, strict=True)
    ]


def scan(summary: str, scan: NativeScan) -> str:
    """Show the offsets of a scan in each partition, and its first rows."""
    rows = [(partition, start, end, end - start) for partition, start, end in scan.ranges]
    return page(summary, ("partition", "from", "to", "offsets"), rows) + records(scan, _PREVIEW_ROWS)


def records(scan: NativeScan, rows: int) -> str:
    """Show the first rows of a scan."""
    return cells(lambda: preview.cells(scan, rows))
