"""No feature deletes, renames or overwrites a file that Strandline did not create."""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

import strandline as sl
from strandline.errors import CorruptMessageError, InvalidTopicError, KafkaError
from support import backups
from support.decoys import DATA_DIR_NAMES, LOG_NAMES, OBJECT_NAMES, Decoys
from support.disk_faults import flip, verify
from support.lakes import Lake
from support.soak import TIMES
from support.waiting import until

FIRST_SEED = int(os.environ.get("STRANDLINE_FIRST_SEED", "0"))
FIRST_SEGMENT = "0" * 20 + ".log"
UNIQUE = "f" * 32
VALUES = [b"%d" % number * 100 for number in range(6)]


def send(cluster: sl.Client | sl.Cluster, topic: str = "orders") -> None:
    with cluster.producer(linger_ms=0, compression_type="none") as producer:
        for value in VALUES:
            producer.send(topic, value, key="key").result()


def read(cluster: sl.Client | sl.Cluster, topic: str = "orders") -> list[bytes]:
    return cluster.topic(topic).scan().to_pyarrow()["value"].to_pylist()


def stray_warnings(cluster: sl.Cluster) -> str:
    return " ".join(finding.text for finding in cluster.doctor().findings if finding.code == "stray-folders")


def single_broker(root: Path, decoys: Decoys) -> None:
    decoys.plant(root, DATA_DIR_NAMES)
    with sl.open_cluster(root) as client:
        client.create_topic("orders", config={"cleanup.policy": "compact", "segment.ms": 1000})
        client.create_topic("brief", config={"retention.ms": 1000})
        send(client)
        send(client, "brief")
    for name in ("orders-0", "brief-0", "__cluster_metadata-0"):
        decoys.plant(root / name, LOG_NAMES)

    with sl.Cluster(root, clock="manual") as cluster:
        cluster.brokers[0].kill()
        cluster.brokers[0].start()
        assert read(cluster) == VALUES
        with cluster.fork() as fork:
            assert read(fork) == VALUES

        cluster.clock.advance("1h")
        send(cluster)
        cluster.clock.advance("1h")
        assert len(read(cluster)) < 2 * len(VALUES)
        assert read(cluster, "brief") == []

        for name in ("orders", "brief"):
            cluster.admin().delete_topic(name)
        cluster.create_topic("orders")
        send(cluster)
        cluster.brokers[0].kill()
        cluster.brokers[0].start()
        assert read(cluster) == VALUES
        assert "remove" not in stray_warnings(cluster)

    flip(root / "orders-0" / FIRST_SEGMENT, 100)
    with pytest.raises(CorruptMessageError):
        read(sl.open_log(root))
    assert verify(root, "--drop-damaged").returncode == 0
    assert sl.open_log(root).topics() == ["orders"]


def replicated_cluster(root: Path, decoys: Decoys) -> None:
    decoys.plant(root, DATA_DIR_NAMES)
    decoys.plant(root / "broker-2", DATA_DIR_NAMES)
    with sl.Cluster(root, brokers=3, config={"broker.heartbeat.interval.ms": 100}) as cluster:
        for topic in ("orders", "deleted"):
            cluster.create_topic(topic, 1, 3, config={"min.insync.replicas": 3})
            send(cluster, topic)
            decoys.plant(root / "broker-2" / f"{topic}-0", LOG_NAMES)
        decoys.plant(root / "broker-2" / "__cluster_metadata-0", LOG_NAMES)

        # The broker misses a deletion, and returns with a damaged replica.
        cluster.broker(2).stop()
        cluster.admin().delete_topic("deleted")
        segment = root / "broker-2" / "orders-0" / FIRST_SEGMENT
        intact = segment.read_bytes()
        segment.write_bytes(intact[:100])
        cluster.broker(2).start()
        until("the replica is repaired", lambda: segment.exists() and segment.read_bytes() == intact)
        until("the old logs are deleted", lambda: not list(root.glob("broker-2/[od]*-0.*-stray")))

        cluster.add_broker()
        cluster.remove_broker(2)
        assert read(cluster) == VALUES
    assert not (root / "broker-2" / "meta.properties").exists()
    assert not segment.exists()


def snapshots_and_copies(root: Path, decoys: Decoys) -> None:
    decoys.plant(root, DATA_DIR_NAMES)
    with sl.Cluster() as cluster:
        send(cluster)
        for name in ("backup", "restored", "forked"):
            decoys.plant_system_entries(root / name)
        cluster.snapshot(root / "backup")
        decoys.plant_system_entries(root / "backup" / "orders-0")
        cluster.snapshot(root / "backup")
        with (
            cluster.fork(root / "forked") as fork,
            sl.Cluster(root / "restored", from_snapshot=root / "backup") as copy,
        ):
            assert read(fork) == read(copy) == VALUES

        # A restore or fork was killed, and the user has since added files to its destination.
        for name in ("restored", "restored/orders-0", "restored/warehouse"):
            decoys.plant(root / name, DATA_DIR_NAMES + LOG_NAMES)
        (root / "restored" / ".strandline-incomplete").touch()
        for destination in (root, root / "restored"):
            names_a_file = f"not empty.*it contains {re.escape(str(destination))}"
            with pytest.raises((KafkaError, ValueError), match=names_a_file):
                cluster.fork(destination)
            with pytest.raises((KafkaError, ValueError), match=names_a_file):
                sl.Cluster(destination, from_snapshot=root / "backup")

        decoys.plant(root / "backup" / "orders-0", LOG_NAMES)
        for path in (root, root / "backup"):
            with pytest.raises(KafkaError, match="contains other files, such as"):
                cluster.snapshot(path)


def object_store(root: Path, decoys: Decoys) -> None:
    def plant_everywhere() -> None:
        own_directories = [path for path in root.rglob("*") if re.fullmatch("0|state|data|metadata", path.name)]
        assert own_directories
        for directory in own_directories:
            decoys.plant(directory, OBJECT_NAMES)

    decoys.plant(root, DATA_DIR_NAMES)
    with sl.Cluster(**backups.settings(root)) as cluster:
        cluster.create_topic("orders", config={**backups.TIERED, "iceberg.mode": "key_value"})
        send(cluster)
        backups.tier(cluster)
        with cluster.fork() as fork:
            send(fork)
            backups.tier(fork)
            plant_everywhere()

        cluster.brokers[0].kill()
        cluster.brokers[0].start()
        assert read(cluster) == VALUES
        cluster.admin().delete_topic("orders")
        backups.tier(cluster)
    assert not list(root.glob(f"*/orders-*/0/{'0' * 20}-*"))


def data_directory_in_a_store(root: Path, decoys: Decoys) -> None:
    decoys.plant_system_entries(root)
    with sl.Cluster(root.as_uri()) as cluster:
        send(cluster)
    for name in ("", "journal", "chunks", "writers"):
        decoys.plant(root / name, OBJECT_NAMES)

    with sl.Cluster(root.as_uri()) as cluster:
        cluster.brokers[0].kill()
        cluster.brokers[0].start()
        assert read(cluster) == VALUES
        cluster.admin().delete_topic("orders")


def export(root: Path, decoys: Decoys) -> None:
    with sl.Cluster() as cluster:
        lake = Lake(cluster, root, "parquet")
        numbers = ["2024", "1700000000", "20240115123000", "0000000099", "0000000001-notes"]
        decoys.plant(root, [f"{lake.name}-{number}.parquet" for number in numbers])
        lake.send(range(4))
        lake.run(start="earliest")

        # Copies of an exported file have valid contents, so only their paths show that they are the user's.
        exported = root / f"{lake.name}-0000000001.parquet"
        decoys.copy(exported, root / "backup" / exported.name)
        decoys.copy(exported, root / f"{lake.name}-1700000001.parquet")
        lake.send(range(4, 8))
        assert lake.run().written == 4

        lake.export().reset(clear=True)
        assert not exported.exists()
        assert lake.run().written == 8
        lake.export().delete()


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + TIMES))
@pytest.mark.parametrize(
    "feature",
    [single_broker, replicated_cluster, snapshots_and_copies, object_store, data_directory_in_a_store, export],
)
def test_features_leave_foreign_files_unchanged(
    tmp_path: Path, feature: Callable[[Path, Decoys], None], seed: int
) -> None:
    decoys = Decoys(seed, tmp_path / "outside")
    feature(tmp_path / "data", decoys)
    decoys.check()


@pytest.mark.parametrize("is_created_first", [False, True])
def test_partition_name_collision_names_the_path(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, is_created_first: bool
) -> None:
    rows = tmp_path / "run-1" / "rows.csv"
    with sl.Cluster(tmp_path) as cluster:
        if is_created_first:
            cluster.create_topic("run", 2)
        rows.parent.mkdir()
        rows.write_text("mine")

        if is_created_first:
            with cluster.producer(retries=0) as producer, pytest.raises(KafkaError):
                producer.send("run", "rejected", partition=1).result()
            until("the broker logs the path", lambda: str(rows) in caplog.text)
            cluster.admin().delete_topic("run")
        with pytest.raises(InvalidTopicError, match=re.escape(str(rows))):
            cluster.create_topic("run", 2)
        assert list(rows.parent.iterdir()) == [rows]

        rows.parent.rename(tmp_path / "first run")
        cluster.create_topic("run", 2)


@pytest.mark.parametrize("name", [".lock", ".address", "meta.properties.tmp", "__cluster_metadata-0/rows.csv"])
def test_reserved_name_collision_names_the_path(tmp_path: Path, name: str) -> None:
    path = tmp_path / name
    path.parent.mkdir(exist_ok=True)
    path.write_text("mine")
    with pytest.raises((KafkaError, OSError), match=re.escape(name.split("/")[0]) + ": .*did not create"):
        sl.open_cluster(tmp_path)
    assert path.read_text() == "mine"


def test_system_entries_cause_no_warning(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    decoys = Decoys(0, tmp_path / "outside")
    decoys.plant_system_entries(tmp_path / "data")
    with sl.open_cluster(tmp_path / "data") as client:
        send(client)
        decoys.plant_system_entries(tmp_path / "data" / "orders-0")
        client.admin().delete_topic("orders")
    with sl.open_cluster(tmp_path / "data") as client:
        send(client)
    assert caplog.messages == []


def test_health_check_never_advises_deleting_a_renamed_user_directory(tmp_path: Path) -> None:
    with sl.Cluster(tmp_path) as cluster:
        send(cluster)
    (tmp_path / "orders-0").rename(tmp_path / f"unknown-0.{UNIQUE}-stray")
    renamed = tmp_path / f"sales-2024.{UNIQUE}-stray"
    renamed.mkdir()
    (renamed / "rows.csv").write_text("mine")

    with sl.Cluster(tmp_path) as cluster:
        removable, _, kept = stray_warnings(cluster).partition("; ")
    assert f"in {tmp_path}/unknown-0.{UNIQUE}-stray (1 in all): remove" in removable
    assert f"{renamed} (was sales-2024)" in kept
    assert "remove" not in kept


def test_copy_of_a_partition_outlives_its_topic(tmp_path: Path) -> None:
    copies = [tmp_path / name for name in ("orders-1", "orders-2024", "backup-0")]
    with sl.Cluster(tmp_path) as cluster:
        send(cluster)
        for copy in copies:
            shutil.copytree(tmp_path / "orders-0", copy)
    with sl.Cluster(tmp_path) as cluster:
        cluster.create_topic("backup")
        with cluster.producer(retries=0) as producer, pytest.raises(KafkaError):
            producer.send("backup", "rejected").result()
        cluster.admin().delete_topic("orders")

    sl.Cluster(tmp_path).close()
    assert not (tmp_path / "orders-0").exists()
    assert [(copy / FIRST_SEGMENT).exists() for copy in copies] == [True] * 3
