"""Restores and forks with tiered topics and Iceberg tables: each copy is independent of its origin."""

from __future__ import annotations

import shutil
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import strandline as sl
from support.backups import TIERED, cluster_id, iso, run, segments, settings, table, tier

TABLE = {"iceberg.mode": "key_value"}


@pytest.fixture
def store(tmp_path: Path) -> Path:
    return tmp_path / "store"


@pytest.fixture
def origin(tmp_path: Path, store: Path) -> Iterator[sl.Cluster]:
    with sl.Cluster(tmp_path / "origin", **settings(store)) as cluster:
        cluster.create_topic("orders", num_partitions=2, config=TIERED | TABLE)
        yield cluster


def fill(cluster: sl.Cluster, key: str, count: int, *, topic: str = "orders", **send_options: Any) -> None:
    """Send records, then advance the clock so that tiering and Iceberg table writes run."""
    with cluster.producer() as producer:
        for _ in range(count):
            producer.send(topic, "x", key=key, **{"partition": 0, "timestamp": cluster.clock.timestamp, **send_options})
    tier(cluster)


def keys(source: Any, topic: str = "orders") -> dict[str, int]:
    """Count a topic's records by key, using a scan."""
    return dict(Counter(source.topic(topic).scan(key_format="text").to_pyarrow()["key"].to_pylist()))


def consumed(cluster: sl.Cluster) -> dict[str, int]:
    """Count the records in `orders` by key, using a consumer."""
    options = {"auto_offset_reset": "earliest", "isolation_level": "read_committed", "stop_at_end": True}
    with cluster.consumer("orders", **options) as consumer:
        return dict(Counter(message.key.decode() for message in consumer))


def rows(cluster: sl.Cluster, name: str = "orders") -> dict[str, int]:
    return dict(Counter(key.decode() for key in table(cluster, name)["key"].to_pylist()))


def after_loss(lost: sl.Cluster, data: Path, store: Path) -> sl.Cluster:
    """Replace a lost cluster with one that has the same ID and clock, and restore its topics from the store."""
    run("format", "--data-dir", data, f"--cluster-id={cluster_id(lost)}")
    now = lost.clock.timestamp
    lost.close()
    cluster = sl.Cluster(data, **settings(store))
    cluster.clock.advance((now - cluster.clock.timestamp) / 1000)
    run("topics", "restore", "--store", store, "-b", cluster.bootstrap_servers)
    return cluster


@pytest.mark.parametrize("through_protocol", [False, True])
def test_restored_cluster_keeps_new_records_and_does_not_modify_origin(
    origin: sl.Cluster, tmp_path: Path, store: Path, through_protocol: bool
) -> None:
    fill(origin, "deleted", 2)
    fill(origin, "saved", 6)
    origin.admin().delete_records({("orders", 0): 2})
    if through_protocol:
        run("snapshot", tmp_path / "backup", "-b", origin.bootstrap_servers)
    else:
        origin.snapshot(tmp_path / "backup")
    assert "is complete:" in run("verify", tmp_path / "backup").stdout
    assert keys(sl.open_log(tmp_path / "backup")) == {"saved": 6}
    fill(origin, "undone", 10)
    before = segments(store)
    run("restore", tmp_path / "backup", tmp_path / "restored")
    with sl.Cluster(tmp_path / "restored", **settings(store)) as restored:
        restored.clock.advance("2h")
        fill(restored, "new", 12)
        assert restored.topic("orders").local_size == 0
        assert keys(restored) == consumed(restored) == keys(sl.open_log(store)) == {"saved": 6, "new": 12}
        assert rows(restored) == {"deleted": 2, "saved": 6, "new": 12}
        fill(origin, "later", 1)
        with pytest.raises(ValueError, match=f"{cluster_id(restored)} \\(restored from {cluster_id(origin)}\\)"):
            keys(sl.open_log(store))
        restored.topic("orders").delete()
        tier(restored)
    assert before < segments(store)
    assert consumed(origin) == {"saved": 6, "undone": 10, "later": 1}


def test_snapshot_is_self_contained_and_restores_to_any_point_in_time(
    origin: sl.Cluster, tmp_path: Path, store: Path
) -> None:
    fill(origin, "early", 3)
    moment = origin.clock.timestamp
    fill(origin, "late", 3)
    for _ in range(2):
        origin.snapshot(tmp_path / "backup")
    with pytest.warns(UserWarning, match="topic orders keeps all records on the brokers"):
        plain = sl.Cluster(from_snapshot=tmp_path / "backup", iceberg=True)
    with plain:
        assert consumed(plain) == {"early": 3, "late": 3}
    run("restore", tmp_path / "backup", tmp_path / "restored", "--as-of", iso(moment))
    with sl.Cluster(tmp_path / "restored", **settings(store)) as restored:
        fill(restored, "new", 4)
        assert consumed(restored) == rows(restored) == {"early": 3, "new": 4}
    next(path for path in sorted(segments(store)) if cluster_id(origin) in path.parts).unlink()
    with pytest.raises(sl.errors.KafkaStorageError, match="00000000000000000000-2-"):
        origin.snapshot(tmp_path / "backup")


def test_masked_snapshot_does_not_inherit_table_rows(origin: sl.Cluster, tmp_path: Path, store: Path) -> None:
    fill(origin, "Ann", 2)
    run("snapshot", tmp_path / "backup", "--mask", "key", "-b", origin.bootstrap_servers)
    with sl.Cluster(from_snapshot=tmp_path / "backup", **settings(store)) as copy:
        tier(copy)
        assert rows(copy) == consumed(copy) != {"Ann": 2}


def test_topics_can_be_restored_from_store_repeatedly(origin: sl.Cluster, tmp_path: Path, store: Path) -> None:
    origin.admin().alter_configs(topic="orders", set={"retention.ms": 86_400_000})
    fill(origin, "quiet", 3, partition=1)
    fill(origin, "busy", 3)
    origin.admin().alter_configs(topic="orders", set={"retention.ms": -1})
    origin.clock.advance("1m")
    with after_loss(origin, tmp_path / "second", store) as second:
        assert second.topic("orders").configs()["retention.ms"].value == "-1"
        # These records are older than all the others, and reuse the same producer ID and sequence numbers.
        fill(second, "later", 3, timestamp=1_000)
        third = after_loss(second, tmp_path / "third", store)
    with third:
        tier(third)
        assert keys(third) == consumed(third) == rows(third) == {"quiet": 3, "busy": 3, "later": 3}
        third.admin().delete_records({("orders", 0): -1})
        tier(third)
        assert len(segments(store)) == 1
        fourth = after_loss(third, tmp_path / "fourth", store)
    with fourth:
        # The offsets of deleted records are not assigned again.
        assert fourth.topic("orders").latest_offsets() == [6, 3]
        fourth.topic("orders").delete()
        tier(fourth)
    assert [path.name for path in store.iterdir()] == ["tables"]


@pytest.mark.parametrize("commits", [False, True])
def test_restore_keeps_transaction_outcome_when_marker_is_lost(tmp_path: Path, store: Path, commits: bool) -> None:
    with sl.Cluster(tmp_path / "first", **settings(store)) as first:
        first.create_topic("orders", remote_storage_enable=True, segment_bytes=1 << 20, retention_ms=-1)
        with first.producer(transactional_id="t") as producer, producer.transaction() as transaction:
            for _ in range(2):
                producer.send("orders", b"x" * 600_000, key="begun").result()
            if not commits:
                transaction.abort()
        while first.admin().list_transactions(["PrepareCommit", "PrepareAbort"]):
            pass
        first.clock.advance("1m")
        second = after_loss(first, tmp_path / "second", store)
    with second, second.producer(transactional_id="t") as producer:
        with producer.transaction():
            producer.send("orders", "x", key="new")
        while second.admin().list_transactions(["PrepareCommit"]):
            pass
        assert keys(second) == consumed(second) == ({"begun": 1, "new": 1} if commits else {"new": 1})


def test_fork_survives_origin_topic_deletion_and_cleans_up_on_close(origin: sl.Cluster, store: Path) -> None:
    fill(origin, "deleted", 2)
    fill(origin, "shared", 3)
    origin.admin().delete_records({("orders", 0): 2})
    tier(origin)
    shared = segments(store)
    with origin.fork() as fork:
        tier(fork)
        assert segments(store) == shared
        assert not fork.diff(origin)
        assert rows(fork) == {"deleted": 2, "shared": 3}
        fill(fork, "own", 1)
        assert keys(sl.open_log(store)) == {"shared": 3}
        origin.topic("orders").delete()
        tier(origin)
        assert consumed(fork) == {"shared": 3, "own": 1}
    assert [path.name for path in store.iterdir()] == ["tables"]
    assert [path.name for path in (store / "tables").iterdir()] == [cluster_id(origin)]


def test_copied_data_dir_does_not_upload_new_records(origin: sl.Cluster, tmp_path: Path, store: Path) -> None:
    fill(origin, "saved", 2)
    origin.close()
    shutil.copytree(tmp_path / "origin", tmp_path / "copy")
    with sl.Cluster(tmp_path / "origin", **settings(store)) as again:
        fill(again, "undone", 5)
    before = segments(store)
    # On the second startup, the copy's local log contains records that are not in the store.
    for count in (1, 2):
        with sl.Cluster(tmp_path / "copy", **settings(store)) as copy:
            fill(copy, "new", 3)
            assert consumed(copy) == {"saved": 2, "new": 3 * count}
    assert segments(store) == before


def test_topics_restore_to_three_brokers_that_can_snapshot_and_fork(
    origin: sl.Cluster, tmp_path: Path, store: Path
) -> None:
    fill(origin, "saved", 3)
    with sl.Cluster(brokers=3, **settings(store) | {"clock": "system"}) as three:
        run("topics", "restore", "--store", store, "--replication-factor", 3, "-b", three.bootstrap_servers)
        with three.producer() as producer:
            producer.send("orders", "x", key="new", partition=0)
        three.wait_in_sync("orders")
        three.snapshot(tmp_path / "backup")
        with three.fork() as fork:
            assert consumed(fork) == keys(sl.open_log(tmp_path / "backup")) == {"saved": 3, "new": 1}


def test_topic_with_max_length_name_is_tiered_and_written_to_table(origin: sl.Cluster, store: Path) -> None:
    name = "n" * 249
    origin.create_topic(name, config=TIERED | TABLE)
    fill(origin, "long", 2, topic=name)
    assert keys(sl.open_log(store), name) == rows(origin, name) == {"long": 2}
    origin.topic(name).delete()
    tier(origin)
    assert not segments(store)


def test_topic_size_is_split_into_local_and_remote(origin: sl.Cluster) -> None:
    orders = origin.topic("orders")
    with origin.producer() as producer:
        producer.send("orders", "x" * 1_000, partition=0)
    first = orders.size
    assert (orders.local_size, orders.remote_size) == (first, 0)
    origin.clock.advance("31s")
    tier(origin)
    with origin.producer() as producer:
        producer.send("orders", "x" * 100, partition=1)
    assert 100 < orders.local_size < first == orders.remote_size == orders.size - orders.local_size
    assert " local, 1.1 kB remote)" in repr(orders)


def test_iceberg_table_survives_data_dir_move_and_log_truncation(tmp_path: Path) -> None:
    with sl.Cluster(tmp_path / "here", clock="manual", iceberg=True) as cluster:
        cluster.create_topic("orders", config=TABLE)
        fill(cluster, "kept", 2)
        (log,) = (tmp_path / "here" / "orders-0").glob("*.log")
        synced = log.stat().st_size
        fill(cluster, "lost", 3)
    there = Path(shutil.move(tmp_path / "here", tmp_path / "there"))
    # Simulate a power failure.
    (there / ".kafka_cleanshutdown").unlink()
    with (there / "orders-0" / log.name).open("r+b") as file:
        file.truncate(synced)
    with sl.Cluster(there, clock="manual", iceberg=True) as cluster:
        tier(cluster)
        fill(cluster, "new", 4)
        assert rows(cluster) == {"kept": 2, "lost": 3, "new": 4}
