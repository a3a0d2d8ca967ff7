"""Tests that record counts exclude transaction markers and aborted records."""

import json
import re
import subprocess
import sys
import urllib.request
from collections.abc import Iterator

import pytest

import strandline as sl

SALES = 5
GROUP = "billing"


@pytest.fixture(scope="module")
def cluster() -> Iterator[sl.Cluster]:
    """Yield a dedicated cluster, because a cluster's HTML display lists only its first topics."""
    with sl.Cluster() as cluster:
        yield cluster


@pytest.fixture(scope="module")
def orders(cluster: sl.Cluster) -> sl.Topic:
    """Return a topic with `SALES` committed and `SALES` aborted records, fully consumed by `GROUP`."""
    topic = cluster.create_topic("orders-in-transactions", num_partitions=2)
    with cluster.producer(transactional_id="orders-in-transactions") as producer:
        for number in range(2 * SALES):
            with producer.transaction() as tx:
                producer.send(topic.name, str(number), partition=number % 4 // 2).result()
                if number % 2:
                    tx.abort()
    options = {"auto_offset_reset": "earliest", "isolation_level": "read_committed", "stop_at_end": True}
    with cluster.consumer(topic.name, group_id=GROUP, enable_auto_commit=False, **options) as consumer:
        for message in consumer:
            consumer.commit(message)
    return topic


@pytest.fixture(scope="module")
def console(cluster: sl.Cluster) -> Iterator[str]:
    with cluster.console() as console:
        yield console.url


def get_json(url: str) -> dict[str, object]:
    with urllib.request.urlopen(url) as response:
        found: dict[str, object] = json.load(response)
    return found


def test_record_counts_include_only_committed_records(cluster: sl.Cluster, orders: sl.Topic, console: str) -> None:
    for topic in (orders, sl.connect(cluster.bootstrap_servers).topic(orders.name)):
        assert topic.scan().count() == topic.record_count == SALES
        assert re.search(r", (\d+) records", repr(topic))[1] == str(SALES)  # type: ignore[index]
    assert f"<td>{SALES}</td>" in cluster._repr_html_()
    assert "<td>3</td>" in orders._repr_html_()
    assert get_json(f"{console}api/topics/{orders.name}")["records"] == SALES


def test_caught_up_group_has_no_lag(cluster: sl.Cluster, orders: sl.Topic, console: str) -> None:
    group = cluster.group(GROUP)
    assert [(lag.records, lag.end > lag.committed) for lag in group.lag().values()] == [(0, True)] * 2
    assert repr(group).endswith("2 partitions, 0 records behind")
    assert get_json(f"{console}api/group?id={GROUP}")["lag"] == 0
    command = [
        sys.executable,
        "-m",
        "strandline",
        "groups",
        "describe",
        GROUP,
        "--json",
        "-b",
        cluster.bootstrap_servers,
    ]
    rows = subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
    assert [json.loads(row)["lag"] for row in rows] == [0, 0]
    assert "has read every record" in str(cluster.doctor(group_id=GROUP))


def test_records_between_two_offsets_are_counted(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.producer(transactional_id=topic.name) as producer:
        for _ in range(2):
            with producer.transaction():
                for number in range(3):
                    producer.send(topic.name, str(number))
    partition = sl.TopicPartition(topic.name, 0)
    assert topic.latest_offsets() == [8]
    for start, end, records in [(0, 8, 6), (1, 8, 5), (3, 8, 3), (4, 7, 3), (7, 8, 0), (8, 8, 0)]:
        assert cluster.admin().count_records({partition: (start, end)}) == {partition: records}
