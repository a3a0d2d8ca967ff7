"""Tests that a range pinned by offsets either returns the same rows, or reports why it cannot."""

import json
import pickle
from collections.abc import Callable

import pytest

import strandline as sl
from strandline.errors import OffsetOutOfRangeError


def load(cluster: sl.Cluster, name: str, rows: int, partition: int = 0) -> None:
    with cluster.producer() as producer:
        producer.send_table(name, [{"n": n} for n in range(rows)], partition=partition)


def assert_raises(read: Callable[[], sl.Scan], message: str) -> None:
    with pytest.raises(OffsetOutOfRangeError, match=message):
        read()


@pytest.mark.parametrize("pin", ["within", "pickled", "positions", "offset"])
def test_missing_offsets_are_reported(cluster: sl.Cluster, topic: sl.Topic, pin: str) -> None:
    load(cluster, topic.name, 20)
    ranges, positions = json.loads(json.dumps([topic.scan().ranges, topic.scan().positions]))

    def read() -> sl.Scan:
        if pin in ("positions", "offset"):
            # A single end offset applies to every partition, so only a strict scan requires each one to reach it.
            return topic.scan(0, positions) if pin == "positions" else topic.scan(0, 20, strict=True)
        scan = topic.scan().select("offset")
        return (pickle.loads(pickle.dumps(scan)) if pin == "pickled" else scan).within(ranges)

    load(cluster, topic.name, 3)
    assert read().count() == 20
    cluster.admin().delete_records({(topic.name, 0): 5})
    assert_raises(read, "DeleteRecords deleted")
    topic.delete()
    load(cluster, topic.name, 8)
    assert_raises(read, "end offset 20 is out of range .* ends at offset 8")


def test_changed_partitions_are_reported(cluster: sl.Cluster, topic: sl.Topic) -> None:
    load(cluster, topic.name, 2)
    assert_raises(lambda: topic.scan().within({1: (0, 3)}), "has no partition 1")
    cluster.admin().create_partitions(topic.name, 2)
    load(cluster, topic.name, 3, partition=1)
    assert_raises(lambda: topic.scan(end={0: 2}), r"pass partitions=\[0\]")
    assert topic.scan(end={0: 2}, partitions=[0]).count() == 2


def test_an_end_without_a_start_raises_after_deletion(cluster: sl.Cluster, topic: sl.Topic) -> None:
    load(cluster, topic.name, 4)
    cluster.admin().delete_records({(topic.name, 0): 1})
    assert_raises(lambda: topic.scan(end={0: 4}), 'pass start="earliest"')
    assert topic.scan("earliest", {0: 4}).count() == 3


def test_compaction_is_reported() -> None:
    with sl.Cluster(clock="manual") as cluster, cluster.producer() as producer:
        topic = cluster.create_topic("users", cleanup_policy="compact", segment_ms=60_000)
        for plan in ("old", "new"):
            producer.send(topic, plan, key="ann").result()
        assert topic.scan().within({0: (0, 2)}).count() == 2
        cluster.clock.advance("2m")
        producer.send(topic, "new", key="bob").result()
        cluster.clock.advance("2m")
        with pytest.warns(UserWarning, match="compaction may have removed rows"):
            assert topic.scan().within({0: (0, 2)}).count() == 1


def test_strict_start_past_log_end_is_out_of_range(topic: sl.Topic) -> None:
    with pytest.raises(OffsetOutOfRangeError, match=r"start offset 50 is out of range .* ends at offset 0"):
        topic.scan(50, strict=True)


@pytest.mark.parametrize("option", ["start", "end", "limit", "latest"])
def test_ranges_warning_names_the_option_to_reapply(cluster: sl.Cluster, topic: sl.Topic, option: str) -> None:
    def send() -> None:
        with cluster.producer() as producer:
            for year in (2001, 2003, 2001, 2003):
                producer.send(topic, "value", key=str(year), timestamp=f"{year}-01-01")

    cluster.admin().alter_configs(topic=topic.name, set={"retention.ms": -1})
    send()
    assert topic.scan(1, limit=3).ranges == {0: (1, 4)}
    options = {option: 2 if option == "limit" else "2002-01-01"}
    scan = topic.latest() if option == "latest" else topic.scan(**options)
    positions = topic.scan().positions
    with pytest.warns(UserWarning, match=f"ranges may include rows.* later, .*{option}") as caught:
        saved = scan.ranges
    assert caught[0].filename == __file__

    send()
    if option == "latest":
        again = topic.latest(end=positions, strict=True)
    elif option == "limit":
        again = topic.scan(strict=True).within(saved).limit(2)
    else:
        again = topic.scan(strict=True, **options).within(saved)
    assert again.to_pyarrow() == scan.to_pyarrow()
