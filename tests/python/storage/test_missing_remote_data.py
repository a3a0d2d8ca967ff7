"""When data is missing from the object store, brokers wait for it and never delete anything in response."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
from pyiceberg.exceptions import ServiceUnavailableError

import strandline as sl
from support.backups import TIERED, run, segments, settings, table, tier
from support.brokers import start_strandline
from support.waiting import until

TABLE = {"iceberg.mode": "key_value"}
CHECKPOINT = "object-store-checkpoint"


def send(cluster: sl.Cluster, value: str, topic: str = "orders") -> None:
    with cluster.producer() as producer:
        producer.send(topic, value, timestamp=cluster.clock.timestamp)
    tier(cluster)


def values(cluster: sl.Cluster, topic: str = "orders") -> list[bytes]:
    with cluster.consumer(topic, auto_offset_reset="earliest", stop_at_end=True) as consumer:
        return [message.value for message in consumer]


def test_permanently_lost_store_needs_two_manual_steps_to_abandon(tmp_path: Path) -> None:
    data, store = tmp_path / "data", tmp_path / "store"
    with sl.Cluster(data, **settings(store)) as cluster:
        cluster.create_topic("orders", config=TIERED | TABLE)
        send(cluster, "lost")
    shutil.rmtree(store)
    with sl.Cluster(data, **settings(store)) as cluster:
        cluster.create_topic("new", config=TIERED | TABLE)
        send(cluster, "new", "new")
        send(cluster, "kept")
        with pytest.raises(ServiceUnavailableError, match=f"remove .*{CHECKPOINT}"):
            table(cluster, "orders")
        with pytest.raises(sl.errors.KafkaStorageError, match="lacks the offsets 0 to 0"):
            cluster.fork()
        # Otherwise the table would wait for the lost record and block the manual clock.
        cluster.admin().alter_configs(topic="orders", set={"iceberg.mode": "disabled"})
    assert not list(store.iterdir())
    (data / CHECKPOINT).unlink()
    # A data directory from a release that predates the checkpoint file is in the same state.
    with sl.Cluster(data, **settings(store)) as cluster:
        tier(cluster)
        assert cluster.topic("orders").earliest_offsets() == [0]
        assert not list(store.glob("*/orders-*/0"))
        cluster.admin().delete_records({("orders", 0): 1})
        cluster.admin().alter_configs(topic="orders", set=TABLE)
        tier(cluster)
        assert cluster.topic("orders").local_size == 0
        assert values(cluster) == table(cluster, "orders")["value"].to_pylist() == [b"kept"]


@pytest.mark.parametrize("config", [TIERED, TABLE], ids=["tiered", "table"])
def test_nothing_is_written_to_a_temporarily_unmounted_volume(tmp_path: Path, config: dict[str, object]) -> None:
    store, away = tmp_path / "store", tmp_path / "away"
    with sl.Cluster(**settings(store)) as cluster:
        cluster.create_topic("orders", config=config)
        send(cluster, "before")
        store.rename(away)
        store.mkdir()
        send(cluster, "meanwhile")
        store.rmdir()
        away.rename(store)
        tier(cluster)
        found = values(cluster) if config is TIERED else table(cluster, "orders")["value"].to_pylist()
        assert sorted(found) == [b"before", b"meanwhile"]


def test_topic_restored_against_the_wrong_store_waits_for_its_records(tmp_path: Path) -> None:
    store, wrong = tmp_path / "store", tmp_path / "wrong"
    with sl.Cluster(**settings(store)) as cluster:
        cluster.create_topic("orders", config=TIERED)
        send(cluster, "saved")
    with sl.Cluster(tmp_path / "data", **settings(wrong)) as cluster:
        impatient = tmp_path / "impatient.properties"
        impatient.write_text("default.api.timeout.ms=1000\nrequest.timeout.ms=1000\n")
        arguments = ("--store", store, "-b", cluster.bootstrap_servers, "--command-config", impatient)
        assert run("topics", "restore", *arguments, check=False).returncode
    with sl.Cluster(tmp_path / "data", **settings(store)) as cluster:
        send(cluster, "new")
        assert values(cluster) == [b"saved", b"new"]


def test_lost_and_found_directory_is_not_mistaken_for_a_cluster(tmp_path: Path) -> None:
    with sl.Cluster(**settings(tmp_path)) as cluster:
        cluster.create_topic("orders", config=TIERED)
        send(cluster, "saved")
        # Root can read any directory, so a damaged state file stands in for missing permissions.
        (topic,) = tmp_path.glob("*/orders-*")
        damaged = tmp_path / "lost+found" / topic.name / "0" / "state" / "1"
        damaged.parent.mkdir(parents=True)
        damaged.touch()
        assert sl.open_log(tmp_path).topics() == ["orders"]
        cluster.topic("orders").delete()
        tier(cluster)
    assert not segments(tmp_path)


@pytest.mark.parametrize("config", [{}, {"remote.storage.enable": True}], ids=["local", "tiered"])
def test_retention_waits_up_to_a_day_for_the_iceberg_commit(tmp_path: Path, config: dict[str, object]) -> None:
    with sl.Cluster(**settings(tmp_path)) as cluster:
        topic = cluster.create_topic("orders", config=TABLE | config | {"retention.ms": 60_000})
        send(cluster, "in the table")
        assert topic.earliest_offsets() == [1]
        (versions,) = tmp_path.glob("tables/*/*/metadata")
        versions.rename(tmp_path / "tables" / "away")
        send(cluster, "waiting")
        cluster.clock.advance("23h")
        tier(cluster)
        assert topic.earliest_offsets() == [1]
        cluster.clock.advance("1h")
        tier(cluster)
        assert topic.earliest_offsets() == [2]


@pytest.mark.parametrize("policy", ["delete", "compact"])
def test_broker_without_a_store_keeps_records_not_yet_in_the_table(tmp_path: Path, policy: str) -> None:
    data, store = tmp_path / "data", tmp_path / "store"
    config = {"retention.ms": 60_000, "segment.ms": 60_000, "cleanup.policy": policy, "min.cleanable.dirty.ratio": 0}
    with sl.Cluster(data, **settings(store)) as cluster:
        cluster.create_topic("orders", config=TABLE | config)
    with sl.Cluster(data, clock="manual") as cluster, cluster.producer() as producer:
        for value in "abc":
            producer.send("orders", value, key="same", timestamp=cluster.clock.timestamp).result()
            tier(cluster)
    with sl.Cluster(data, **settings(store)) as cluster:
        tier(cluster)
        assert sorted(table(cluster, "orders")["value"].to_pylist()) == [b"a", b"b", b"c"]


def test_retention_waits_for_a_table_that_another_broker_commits() -> None:
    with sl.Cluster(
        brokers=2, iceberg=True, clock="manual", log_retention_hours=168, log_retention_check_interval_ms=1000
    ) as cluster:
        topic = cluster.create_topic("orders", num_partitions=2, replication_factor=1, config=TABLE)
        with cluster.producer() as producer:
            with pytest.warns(UserWarning, match="retention may delete it"):
                producer.send("orders", "old", partition=0, timestamp=1_600_000_000_000)
            producer.send("orders", "old", partition=1, timestamp=1_600_000_000_000)

        def is_deleted() -> bool:
            cluster.clock.advance("2s")
            return topic.earliest_offsets() == [1, 1]

        until("retention has deleted the records", is_deleted)
        assert table(cluster, "orders").num_rows == 2


def test_deleting_a_local_copy_is_not_logged_as_retention_loss(tmp_path: Path) -> None:
    tiering = {"remote.log.storage.system.enable": "true", "object.store.url": str(tmp_path / "store")}
    intervals = {"remote.log.manager.task.interval.ms": "100", "log.retention.check.interval.ms": "100"}
    broker = start_strandline(tmp_path, tiering | intervals)
    try:
        with sl.connect(broker.bootstrap) as client, client.producer() as producer:
            producer.send(client.create_topic("orders", config=TIERED), "kept", timestamp="2020-01-01").result()
        until("it is logged", lambda: "deleted the local copies of tiered segments" in broker.log.read_text())
    finally:
        broker.kill()
    assert "older than retention.ms" not in broker.log.read_text()
