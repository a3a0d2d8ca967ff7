"""A broker stops when its directory is moved, replaced or deleted, and its clients' errors report why."""

import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest

import strandline as sl
from strandline import errors
from support.sharing import Sharer
from support.waiting import until

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="an open directory cannot be moved")

CAUSE = "was moved, replaced or deleted"


def contents(directory: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def close_failed(cluster: sl.Cluster) -> None:
    with pytest.raises(errors.ClusterFailedError, match=CAUSE):
        cluster.close()


@pytest.mark.parametrize("options", [{"clock": "manual"}, {"brokers": 3}, {"isolation": "process"}], ids=str)
def test_an_idle_cluster_stops_and_keeps_its_records(tmp_path: Path, options: dict[str, Any]) -> None:
    data = tmp_path / "data"
    cluster = sl.Cluster(data, **options)
    producer = cluster.producer()
    producer.send("orders", "tea").result()
    topic = cluster.topic("orders")

    data.rename(tmp_path / "moved")
    until("the brokers stop", lambda: all(broker.state == "died" for broker in cluster.brokers))
    for call in (cluster.topics, topic.scan, topic.describe, lambda: producer.send("orders", "cake").result()):
        with pytest.raises(errors.ClusterFailedError, match=CAUSE):
            call()
    with pytest.raises(errors.KafkaStorageError, match=CAUSE):
        cluster.brokers[0].start()

    with sl.open_cluster(tmp_path / "moved") as client:
        assert client.topic("orders").record_count == 1
    close_failed(cluster)
    assert not data.exists()


def test_blocked_readers_raise_when_data_dir_is_moved(tmp_path: Path) -> None:
    data = tmp_path / "data"
    with closing(Sharer(data)), ThreadPoolExecutor(4) as pool, sl.open_cluster(data) as client:
        topic = client.create_topic("orders")
        readers = [client.consumer(topic), client.consumer(topic, group_id="g"), topic.stream()]
        readers.append(client.queue(topic, group_id="workers"))
        reads = [pool.submit(list, reader) for reader in readers]

        data.rename(tmp_path / "moved")
        for read in reads:
            with pytest.raises(errors.ClusterFailedError, match=CAUSE):
                read.result(60)


def test_broker_never_writes_to_replaced_data_dir(tmp_path: Path) -> None:
    data = tmp_path / "data"
    sl.Cluster(data).close()
    shutil.copytree(data, tmp_path / "backup")
    cluster = sl.Cluster(data)
    producer = cluster.producer()

    data.rename(tmp_path / "old")
    (tmp_path / "backup").rename(data)
    before = contents(data)
    with pytest.raises(errors.KafkaStorageError, match=CAUSE):
        producer.send("orders", "tea").result()
    close_failed(cluster)
    assert contents(data) == before


def test_a_read_during_a_brief_rename_deletes_nothing(tmp_path: Path) -> None:
    data = tmp_path / "data"
    with sl.Cluster(data) as cluster, cluster.producer() as producer:
        cluster.create_topic("orders", segment_bytes=1 << 20)
        for _ in range(3):
            producer.send("orders", bytes(600_000)).result()

    cluster = sl.Cluster(data)
    scan = cluster.topic("orders").scan()
    data.rename(tmp_path / "moved")
    with pytest.raises(errors.KafkaStorageError, match=CAUSE):
        scan.to_pyarrow()
    (tmp_path / "moved").rename(data)
    close_failed(cluster)

    with sl.Cluster(data) as cluster:
        assert cluster.topic("orders").scan().to_pyarrow().num_rows == 3


def test_a_renamed_directory_can_be_reopened_immediately(tmp_path: Path) -> None:
    with suppress(errors.KafkaStorageError), sl.open_cluster(tmp_path / "data"):
        (tmp_path / "data").rename(tmp_path / "moved")
        with sl.open_cluster(tmp_path / "moved") as client:
            client.producer().send("orders", "tea").result()
    assert sl.open_log(tmp_path / "moved").topic("orders").record_count == 1
    assert not (tmp_path / "data").exists()


def test_a_backup_copied_over_the_directory_stops_the_broker(tmp_path: Path) -> None:
    data = tmp_path / "data"
    sl.Cluster(data).close()
    shutil.copytree(data, tmp_path / "backup")
    cluster = sl.Cluster(data)
    (data / ".lock").touch()
    assert cluster.topics() == []

    shutil.copytree(tmp_path / "backup", data, dirs_exist_ok=True)
    with pytest.raises(errors.ClusterFailedError, match="restore the backup again"):
        cluster.topics()
    close_failed(cluster)


def test_a_deleted_partition_directory_stops_the_only_broker(tmp_path: Path) -> None:
    cluster = sl.Cluster(tmp_path)
    for topic in ("orders", "drafts"):
        cluster.producer().send(topic, "tea").result()
    cluster.topic("drafts").delete()

    shutil.rmtree(tmp_path / "orders-0")
    until("the broker stops", lambda: cluster.brokers[0].state == "died")
    with pytest.raises(errors.ClusterFailedError, match=f"orders-0 {CAUSE}"):
        cluster.close()
