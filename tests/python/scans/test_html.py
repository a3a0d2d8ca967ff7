"""Tests of the HTML that objects show in a notebook."""

import datetime as dt
import itertools
import re
import socket
import threading
from collections.abc import Callable, Iterator
from xml.etree import ElementTree

import pytest

import strandline as sl
from strandline.scan._html import sparkline
from strandline.types import TimeSpan, TopicPartition


def parse_html(thing: object) -> tuple[str, list[list[str]], str]:
    """Parse an object's HTML, and return its summary, the rows of its first table, and the text below."""
    html: str = thing._repr_html_()  # type: ignore[attr-defined]
    root = ElementTree.fromstring(f"<html>{html}</html>")
    messages = [element.text or "" for element in root.findall("div")]
    rows = [[cell.text or "" for cell in row] for row in root.findall("table[1]/tr")]
    return messages[0], rows, " ".join(messages[1:])


def test_topic_html_shows_partitions_and_timeline(cluster: sl.Cluster) -> None:
    topic = cluster.create_topic("shown", num_partitions=2)
    heads = ["partition", "from", "to", "records", "size", "leader", "in sync"]
    assert parse_html(topic)[1:] == ([heads, *([str(p), "0", "0", "0", "0 bytes", "1", "1"] for p in range(2))], "")
    with cluster.producer() as producer:
        for number in range(1200):
            # Put half of the records in the first of 24 hours, and the rest in the second-to-last hour.
            hour = 0 if number < 600 else 22
            producer.send("shown", str(number), partition=1, timestamp=f"2013-01-01T{hour:02}:30")
        producer.send("shown", "last", partition=0, timestamp="2013-01-02T00:29:59.999")
    summary, rows, rate = parse_html(topic)
    assert summary == repr(topic)
    assert rows[0] == heads
    assert [row[:4] + row[5:] for row in rows[1:]] == [
        ["0", "0", "1", "1", "1", "1"],
        ["1", "0", "1,200", "1,200", "1", "1"],
    ]
    assert [re.sub(r"[\d.]+", "n", row[4]) for row in rows[1:]] == ["n bytes", "n kB"]
    assert rate == "2013-01-01 00:30:00 |█                     █▂| 2013-01-02 00:30:00"
    topic.delete()
    summary, rows, reason = parse_html(topic)
    assert (summary, rows) == ("Topic 'shown': not there", [])
    assert re.match("Could not list the partitions: .*shown", reason)


def test_records_over_time_counts_late_records_at_log_position(cluster: sl.Cluster, topic: sl.Topic) -> None:
    assert topic.records_over_time() == []
    with cluster.producer() as producer:
        for second in (5, 5, 9, 6, 14):
            producer.send(topic.name, "v", timestamp=second * 1000)
    spans = topic.records_over_time(5)
    assert [span.records for span in spans] == [2, 0, 2, 0, 1]
    assert (spans[0].start.timestamp(), spans[-1].end.timestamp()) == (5, 14.001)
    assert all(before.end == after.start for before, after in itertools.pairwise(spans))
    assert [span.records for span in topic.records_over_time(1)] == [5]
    for buckets in (0, 1001):
        with pytest.raises(ValueError, match=f"buckets is {buckets}: it must be 1 to 1000"):
            topic.records_over_time(buckets)
    topic.delete()
    with pytest.raises(sl.errors.UnknownTopicOrPartitionError):
        topic.records_over_time()


def test_a_cluster_shows_its_topics() -> None:
    with sl.Cluster() as cluster:
        assert parse_html(cluster) == (repr(cluster), [], "")
        for number in range(22):
            cluster.create_topic(f"t{number:02}", num_partitions=3)
        with cluster.producer() as producer:
            producer.send("t01", "v")
        size = f"{cluster.topic('t01').size} bytes"
        with sl.connect(cluster.bootstrap_servers) as client:
            for thing in (cluster, client):
                summary, rows, rest = parse_html(thing)
                assert summary == repr(thing)
                assert rows[:3] == [
                    ["topic", "partitions", "records", "size"],
                    ["t00", "3", "0", "0 bytes"],
                    ["t01", "3", "1", size],
                ]
                assert (len(rows), rest) == (21, "and 2 more")
    assert parse_html(cluster) == (repr(cluster), [], "Could not list the topics: the cluster is closed")
    assert "closed" in repr(cluster)


def test_a_scan_shows_its_offsets(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.producer() as producer:
        for number in range(5):
            producer.send(topic.name, str(number))
    scan = topic.scan(start=2)
    assert parse_html(scan) == (repr(scan), [["partition", "from", "to", "offsets"], ["0", "2", "5", "3"]], "")


def test_a_group_shows_its_members(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.consumer(topic.name, group_id="<b>&", client_id="reader") as consumer:
        while not consumer.assignment():
            consumer.poll(timeout=0.1)
        [group] = cluster.admin().describe_groups(["<b>&"])
        assert parse_html(group) == (
            "Group '<b>&': Stable, 1 member",
            [["client", "host", "partitions", "which"], ["reader", "/127.0.0.1", "1", f"{topic.name} 0"]],
            "",
        )
    assert re.search("&lt;b&gt;&amp;", group._repr_html_())


def test_a_group_shows_its_lag(cluster: sl.Cluster) -> None:
    topic = cluster.create_topic("lagging", num_partitions=3)
    with cluster.producer() as producer:
        for number in range(1500):
            producer.send(topic.name, str(number), partition=number % 2)
    admin = cluster.admin()
    group = cluster.group("<i>&")
    assert re.match("Group '<i>&': .*Group <i>& not found", repr(group))
    assert parse_html(group) == (repr(group), [], "")
    admin.alter_offsets("<i>&", {(topic.name, 0): 3, (topic.name, 1): 750})
    assert repr(group) == "Group '<i>&': Empty, 0 members, 2 partitions, 747 records behind"
    assert {name.partition: (*lag, lag.records) for name, lag in group.lag().items()} == {
        0: (3, 750, 747),
        1: (750, 750, 0),
    }
    with cluster.consumer(topic.name, group_id="<i>&", client_id="<reader>") as consumer:
        while not consumer.assignment():
            consumer.poll(timeout=0.1)
        summary, rows, _ = parse_html(group)
        assert summary.startswith("Group '<i>&': Stable, 1 member, ")
        assert rows[0] == ["topic", "partition", "committed", "end", "lag", "client"]
        assert [row[:2] + row[5:] for row in rows[1:]] == [["lagging", str(p), "<reader>"] for p in range(3)]
        assert rows[2][2:5] == ["750", "750", "0"]
        assert (group.describe().state, group.group_id) == ("Stable", "<i>&")
    topic.delete()
    assert group.lag() == {}
    with sl.Cluster() as gone:
        group = gone.group("g")
    assert repr(group) == "Group 'g': the cluster is closed"
    assert parse_html(group) == (repr(group), [], "")


def test_message_html_shows_timestamp_key_value_and_headers(cluster: sl.Cluster, topic: sl.Topic) -> None:
    moment = dt.datetime(2013, 1, 1, 5, 15, tzinfo=dt.UTC)
    sent = [
        {"key": "<b>UA</b>", "value": '{"gate": "5 & 6"}', "headers": [("<h>", b"1"), ("n", None)]},
        {"key": b"\x00\xff", "value": None},
        {"value": "é" * 150},
        {"value": b"\xff" * 1_000_000},
        {"value": "line\n" + chr(0x85) + chr(7)},
    ]
    cluster.admin().alter_configs(topic=topic.name, set={"max.message.bytes": 2_000_000})
    with cluster.producer(max_request_size=2_000_000) as producer:
        for record in sent:
            producer.send(topic.name, timestamp=moment, **record)
    with cluster.consumer(topic.name, auto_offset_reset="earliest", stop_at_end=True) as consumer:
        pages = [parse_html(message) for message in consumer]
    assert pages[0] == (
        f"Message of {topic.name}, partition 0, offset 0",
        [
            ["", ""],
            ["timestamp", "2013-01-01 05:15:00.000+00:00"],
            ["key", "<b>UA</b>"],
            ["value", '{"gate": "5 & 6"}'],
            ["header <h>", "1"],
            ["header n", "null"],
        ],
        "",
    )
    cells = [[row[1] for row in rows[2:4]] for _, rows, _ in pages[1:]]
    assert cells == [
        ["b'\\x00\\xff'", "null"],
        ["null", "é" * 100 + "... (300 bytes)"],
        ["null", "b'" + "\\xff" * 200 + "'... (1.0 MB)"],
        ["null", "b'line\\n\\xc2\\x85\\x07'"],
    ]


def test_a_sparkline_shows_every_span_with_records() -> None:
    start = dt.datetime(2013, 1, 1, tzinfo=dt.UTC)

    def drawn(*records: int) -> str:
        edges = [start + dt.timedelta(hours=hour) for hour in range(len(records) + 1)]
        return sparkline([TimeSpan(*edges[n : n + 2], count) for n, count in enumerate(records)]).split("|")[1]

    assert drawn(0, 1, 500, 1000) == " ▂▅█"
    assert drawn(7, 7) == "██"
    assert drawn(0, 0) == "  "
    assert sparkline([]) == ""


def test_a_repr_gives_up_after_its_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("strandline._base.html.PATIENCE", 0.2)
    # This server accepts connections and never responds.
    with socket.create_server(("127.0.0.1", 0)) as silent:
        client = sl.connect(f"127.0.0.1:{silent.getsockname()[1]}")
        group = client.group("g")
        assert repr(group) == "Group 'g': no answer within 0.2 s"
        assert parse_html(group) == (repr(group), [], "")
        assert parse_html(client) == (repr(client), [], "Could not list the topics: no answer within 0.2 s")
        topic = client.topic("t")
        reason = "Could not list the partitions: no answer within 0.2 s"
        assert parse_html(topic) == ("Topic 't': no answer within 2 s", [], reason)


@pytest.fixture
def hang() -> Iterator[Callable[..., object]]:
    """A function that blocks until the test ends."""
    ended = threading.Event()
    yield lambda *_: ended.wait()
    ended.set()


@pytest.mark.parametrize("kind", ["cluster", "topic"])
def test_slow_sizes_do_not_hide_the_table(
    monkeypatch: pytest.MonkeyPatch, hang: Callable[..., object], kind: str
) -> None:
    latest_offsets = sl.Admin.latest_offsets

    def shorten_later_timeouts(admin: sl.Admin, partitions: list[TopicPartition]) -> dict[TopicPartition, int]:
        monkeypatch.setattr("strandline._base.html.PATIENCE", 0)
        return latest_offsets(admin, partitions)

    with sl.Cluster() as cluster:
        topic = cluster.create_topic("orders")
        monkeypatch.setattr(sl.Admin, "latest_offsets", shorten_later_timeouts)
        monkeypatch.setattr("strandline.scan._html._sizes", hang)
        _, [heads, row], reason = parse_html(cluster if kind == "cluster" else topic)
    assert row[heads.index("records")] == "0"
    assert row[heads.index("size")] == "unknown"
    assert reason == "Could not read the sizes: no answer within 0 s"


def test_a_failed_timeline_does_not_hide_the_table(monkeypatch: pytest.MonkeyPatch, topic: sl.Topic) -> None:
    def fail(*_: object) -> None:
        raise sl.errors.KafkaError("<reason>")

    monkeypatch.setattr(sl.Topic, "records_over_time", fail)
    _, rows, reason = parse_html(topic)
    assert rows[1][:5] == ["0", "0", "0", "0", "0 bytes"]
    assert reason == "Could not count the records over time: <reason>"


def test_a_message_shows_why_it_is_not_decoded(monkeypatch: pytest.MonkeyPatch, hang: Callable[..., object]) -> None:
    with sl.Cluster(schema_registry=True) as cluster, cluster.producer() as producer:
        producer.send("orders", b"\0" + (4711).to_bytes(4, "big")).result()
        with cluster.consumer("orders", start="earliest", stop_at_end=True) as consumer:
            [message] = consumer
        assert re.match("Could not decode the value: .*4711", parse_html(message)[2])

    monkeypatch.setattr("strandline._base.html.PATIENCE", 0)
    monkeypatch.setattr(sl.Message, "decode", hang)
    assert parse_html(message)[2] == "Could not decode the value: no answer within 0 s"


def test_a_message_is_not_decoded_without_a_registry() -> None:
    with sl.Cluster() as cluster, cluster.producer() as producer:
        producer.send("counters", bytes(8)).result()
        with cluster.consumer("counters", start="earliest", stop_at_end=True) as consumer:
            [message] = consumer
        assert parse_html(message)[2] == ""


def test_topics_and_scans_show_rows_and_types(twenty: sl.Topic) -> None:
    scan = twenty.scan(value_format="json", columns=["n", "to"])
    for thing in (twenty, scan, scan.head()):
        html = thing._repr_html_()
        assert "<td>int64</td><td>string</td>" in html
        assert html.count("<td>&lt;IAH&gt;</td>") == 5
    assert repr(scan.head(1)) == "n      to\nint64  string\n0      <IAH>"
    assert len(twenty.to_pandas()) == twenty.to_polars(value_format="json").height == 20


def test_a_cluster_names_its_registry_and_catalog() -> None:
    with sl.Cluster(schema_registry=True, iceberg=True) as cluster:
        assert f"schema registry at {cluster.schema_registry_url}" in cluster._repr_html_()
        assert f"Iceberg catalog at {cluster.iceberg_catalog_url}" in cluster._repr_html_()
