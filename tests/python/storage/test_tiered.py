"""Tests of topics with tiered storage."""

import datetime as dt
import json
import os
import pickle
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pyarrow as pa
import pytest

import strandline as sl
from support.waiting import until

SEGMENT = 1 << 20
#: Each record is 64 KiB, so a segment has about 16.
VALUE = b"x" * (1 << 16)
#: Segments stay on the brokers until they have been uploaded.
TIERED = {"remote_storage_enable": True, "segment_bytes": SEGMENT, "local_retention_bytes": SEGMENT, "retention_ms": -1}


def settings(store: Path) -> dict[str, object]:
    """Return broker settings that use a local directory as the object store."""
    return {"remote_log_storage_system_enable": True, "object_store_url": str(store)}


@pytest.fixture
def store(tmp_path: Path) -> Path:
    return tmp_path / "store"


@pytest.fixture
def cluster(tmp_path: Path, store: Path) -> Iterator[sl.Cluster]:
    """A cluster with a manual clock, so that tests can trigger uploads and retention without waiting."""
    with sl.Cluster(tmp_path / "data", clock="manual", **settings(store)) as cluster:
        yield cluster


def fill(cluster: sl.Cluster, topic: str, count: int = 100, first: int = 0) -> None:
    with cluster.producer(linger_ms=0, batch_size=0) as producer:
        for number in range(first, first + count):
            producer.send(topic, VALUE, key=str(number), partition=0, timestamp=1_700_000_000_000 + number)


def abort(producer: sl.Producer) -> None:
    """Send a record in a transaction that is aborted."""
    try:
        with producer.transaction():
            producer.send("flights", "aborted", key="aborted", partition=0).result()
            raise InterruptedError
    except InterruptedError:
        pass


def settle(cluster: sl.Cluster) -> None:
    """Upload closed segments, and delete their local copies."""
    cluster.clock.advance("31s")
    cluster.clock.advance("5m")


def strandline(cluster: sl.Cluster, *arguments: str) -> str:
    """Run a command for the cluster, and return its output."""
    binary = os.environ.get("STRANDLINE_BIN") or str(Path(sys.executable).parent / "strandline")
    command = [binary, *arguments, "-b", cluster.bootstrap_servers]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def offsets(cluster: sl.Cluster, topic: str, time: int) -> int:
    """Return the ListOffsets result for partition 0, or -1 if there is none."""
    names = {-4: "earliest-local", -5: "latest-tiered", -6: "earliest-pending-upload"}
    out = strandline(cluster, "topics", "--json", "offsets", topic, "--time", names.get(time, str(time)))
    offset = json.loads(out.splitlines()[0])["offset"]
    return -1 if offset is None else int(offset)


def keys(cluster: sl.Cluster, topic: str, **options: object) -> list[int]:
    table: pa.Table = cluster.topic(topic).scan(key_format="text", columns=["offset", "key"], **options).to_pyarrow()
    assert table["offset"].to_pylist() == [int(key) for key in table["key"].to_pylist()]
    return [int(key) for key in table["key"].to_pylist()]


def local_segments(cluster: sl.Cluster, topic: str) -> list[int]:
    return sorted(int(path.stem) for path in Path(cluster.data_dir).glob(f"**/{topic}-0/*.log"))


def test_old_segments_move_to_the_store_and_are_read_from_there(cluster: sl.Cluster, store: Path) -> None:
    cluster.create_topic("flights", **TIERED)
    fill(cluster, "flights")
    settle(cluster)
    objects = [path for path in store.glob("*/flights-*/0/*") if path.is_file()]
    local = local_segments(cluster, "flights")
    assert len(objects) >= 5
    assert local[0] > 60
    assert keys(cluster, "flights") == list(range(100))
    assert offsets(cluster, "flights", -4) == local[0]
    assert offsets(cluster, "flights", -5) == local[-1] - 1
    assert offsets(cluster, "flights", -6) == local[-1]
    assert offsets(cluster, "flights", 1_700_000_000_033) == 33
    assert cluster.topic("flights").earliest_offsets() == [0]
    with cluster.consumer("flights", stop_at_end=True, auto_offset_reset="earliest") as consumer:
        assert [int(message.key) for message in consumer] == list(range(100))


def test_a_scan_reads_the_store_without_a_broker(tmp_path: Path, store: Path) -> None:
    with sl.Cluster(tmp_path / "data", clock="manual", **settings(store)) as cluster:
        cluster.create_topic("flights", **TIERED)
        fill(cluster, "flights")
        with cluster.producer(transactional_id="t", linger_ms=0) as producer:
            abort(producer)
        fill(cluster, "flights", 40, first=102)
        settle(cluster)
        last = local_segments(cluster, "flights")[-1]
        assert last > 110
    data = sl.open_log(f"file://{store}")
    assert data.topics() == ["flights"]
    topic = data.topic("flights")
    assert topic.ranges == {0: (0, last)}
    expected = [*range(100), *range(102, last)]
    found = topic.scan(key_format="text", columns=["offset", "key"]).to_pyarrow()
    assert [int(key) for key in found["key"].to_pylist()] == found["offset"].to_pylist() == expected
    everything = topic.scan(key_format="text", isolation_level="read_uncommitted").to_pyarrow()
    assert everything["key"].to_pylist()[100] == "aborted"
    # Scan a range in the middle by offset (after a pickle round trip, as in another process) and by time.
    part = pickle.loads(pickle.dumps(topic.scan(start=37, end=53, key_format="text")))
    assert part.to_pyarrow()["offset"].to_pylist() == list(range(37, 53))
    since = dt.datetime.fromtimestamp(1_700_000_000.070, dt.UTC)
    assert topic.scan(start=since, limit=3).to_pyarrow()["offset"].to_pylist() == [70, 71, 72]
    with pytest.raises(sl.errors.UnknownTopicOrPartitionError, match="has flights"):
        data.topic("trains")
    (tmp_path / "empty").mkdir()
    with pytest.raises(ValueError, match="no remote segments"):
        sl.open_log(f"file://{tmp_path / 'empty'}")


def fetched(cluster: sl.Cluster) -> float:
    """Return how many bytes of remote records the brokers have read from the store."""
    frame = cluster.metrics().to_pandas()
    return float(frame[frame["name"] == "kafka_server_brokertopicmetrics_remotefetchbytes_total"]["value"].sum())


def test_a_scan_of_a_cluster_reads_old_records_from_the_store(tmp_path: Path, cluster: sl.Cluster, store: Path) -> None:
    cluster.create_topic("flights", **TIERED)
    fill(cluster, "flights")
    with cluster.producer(transactional_id="t", linger_ms=0, batch_size=0) as producer:
        abort(producer)
    fill(cluster, "flights", 60, first=102)
    cluster.admin().delete_records({("flights", 0): 7})
    settle(cluster)
    assert local_segments(cluster, "flights")[0] > 120
    old = dt.datetime.fromtimestamp(1_700_000_000.070, dt.UTC)
    scans = [
        {},
        {"isolation_level": "read_uncommitted"},
        {"start": 37, "end": 153},
        {"start": old, "limit": 9},
        {"start": 150},
    ]
    wanted = {"columns": ["offset", "timestamp", "key"], "key_format": "text"}

    def rows(client: sl.Cluster | sl.Client, options: dict[str, object]) -> list[dict[str, object]]:
        return client.topic("flights").scan(**wanted, **options).to_pyarrow().to_pylist()

    before = fetched(cluster)
    own = [rows(cluster, options) for options in scans if "limit" not in options]
    assert fetched(cluster) == before
    with sl.connect(cluster.bootstrap_servers) as plain, sl.connect(cluster.bootstrap_servers, store=store) as client:
        expected = [rows(plain, options) for options in scans]
        assert fetched(cluster) > before
        assert [len(found) for found in expected] == [153, 154, 114, 9, 12]
        assert [rows(client, options) for options in scans] == expected
        assert own == [found for found, options in zip(expected, scans, strict=True) if "limit" not in options]
        again = pickle.loads(pickle.dumps(client.topic("flights").scan(start=37, key_format="text")))
        assert again.to_pyarrow()["offset"].to_pylist()[:2] == [37, 38]
    # Without the store, the brokers send all records.
    with sl.connect(cluster.bootstrap_servers, store={"url": str(tmp_path / "empty")}) as client:
        with pytest.warns(UserWarning, match=r"through the brokers, because the object store .*empty"):
            found = rows(client, {})
        assert found == expected[0]
    with pytest.raises(ValueError, match="has no url"):
        sl.connect(cluster.bootstrap_servers, store={"aws_region": "x"})


@pytest.mark.parametrize("is_tiered", [False, True])
def test_a_scan_with_a_store_reports_deleted_records_as_deleted(
    cluster: sl.Cluster, store: Path, caplog: pytest.LogCaptureFixture, is_tiered: bool
) -> None:
    cluster.create_topic("flights", **(TIERED if is_tiered else {"retention_ms": -1}))
    fill(cluster, "flights", 40)
    settle(cluster)
    with sl.connect(cluster.bootstrap_servers, store=store) as client:
        kept = client.topic("flights").scan(columns=["offset"])
        cluster.admin().delete_records({("flights", 0): 7})
        with pytest.warns(UserWarning, match="deleted records 0 to 7"):
            assert kept.to_pyarrow()["offset"].to_pylist() == list(range(7, 40))
    assert "object store" not in caplog.text


def test_topics_are_restored_from_the_store_after_losing_all_disks(tmp_path: Path, store: Path) -> None:
    with sl.Cluster(tmp_path / "data", clock="manual", **settings(store)) as cluster:
        cluster.create_topic("flights", num_partitions=2, **TIERED)
        fill(cluster, "flights")
        settle(cluster)
        copied = local_segments(cluster, "flights")[-1]
    shutil.rmtree(tmp_path / "data")
    with sl.Cluster(tmp_path / "data", clock="manual", **settings(store)) as cluster:
        out = strandline(cluster, "topics", "restore", "--store", str(store))
        assert "flights" in out
        assert keys(cluster, "flights") == list(range(copied))
        fill(cluster, "flights", 60, first=copied)
        settle(cluster)
        assert keys(cluster, "flights") == list(range(copied + 60))
        assert offsets(cluster, "flights", -4) > copied
        described = strandline(cluster, "topics", "describe", "flights")
        assert "retention.ms=-1" in described
        assert "2 partitions" in described


def test_follower_with_an_empty_disk_skips_tiered_segments(tmp_path: Path, store: Path) -> None:
    interval = {"remote_log_manager_task_interval_ms": 200, "log_retention_check_interval_ms": 200}
    with sl.Cluster(tmp_path / "data", brokers=3, **settings(store), **interval) as cluster:
        cluster.create_topic("flights", replication_factor=3, **TIERED)
        fill(cluster, "flights")
        leader = cluster.wait_leader("flights")
        until("the first local segments are deleted", lambda: offsets(cluster, "flights", -4) >= 60)
        empty = next(broker for broker in cluster.brokers if broker.id != leader)
        empty.stop()
        directory = next(Path(cluster.data_dir).glob(f"**/{empty.id}/flights-0"), None) or next(
            path
            for path in Path(cluster.data_dir).glob("**/flights-0")
            if f"{empty.id}" in str(path.relative_to(cluster.data_dir))
        )
        shutil.rmtree(directory)
        empty.start()
        cluster.wait_in_sync("flights")
        assert min(int(path.stem) for path in directory.glob("*.log")) >= 60
        # The rebuilt follower can become leader even though it never fetched the earliest records.
        for broker in cluster.brokers:
            if broker.id != empty.id:
                broker.kill()
                cluster.wait_leader("flights", not_in={broker.id})
                broker.start()
                cluster.wait_healthy()
        fill(cluster, "flights", 5, first=100)
        assert keys(cluster, "flights") == list(range(105))


def test_fork_reads_the_source_clusters_tiered_segments(cluster: sl.Cluster) -> None:
    cluster.create_topic("flights", **TIERED)
    fill(cluster, "flights")
    settle(cluster)
    with cluster.fork() as fork:
        for number, target in enumerate((cluster, fork)):
            fill(target, "flights", 30 + number, first=100)
            settle(target)
        assert keys(fork, "flights") == list(range(131))
    assert keys(cluster, "flights") == list(range(130))


def test_disabling_copy_keeps_segments_and_disabling_tiering_deletes(cluster: sl.Cluster, store: Path) -> None:
    def objects() -> int:
        return sum(path.is_file() for path in store.glob("*/flights-*/0/*"))

    cluster.create_topic("flights", **TIERED)
    fill(cluster, "flights")
    settle(cluster)
    copied, first_local, admin = objects(), local_segments(cluster, "flights")[0], cluster.admin()
    admin.alter_configs(topic="flights", set={"remote.log.copy.disable": True}, delete=["local.retention.bytes"])
    fill(cluster, "flights", 40, first=100)
    settle(cluster)
    assert (objects(), keys(cluster, "flights")) == (copied, list(range(140)))
    with pytest.raises(sl.errors.InvalidConfigError, match=r"remote\.log\.delete\.on\.disable"):
        admin.alter_configs(topic="flights", set={"remote.storage.enable": False})
    admin.alter_configs(topic="flights", set={"remote.storage.enable": False, "remote.log.delete.on.disable": True})
    settle(cluster)
    assert (objects(), keys(cluster, "flights")) == (0, list(range(first_local, 140)))


def test_open_log_on_a_data_directory_reads_only_local_segments(tmp_path: Path, store: Path) -> None:
    with sl.Cluster(tmp_path / "data", clock="manual", **settings(store)) as cluster:
        cluster.create_topic("flights", **TIERED)
        fill(cluster, "flights")
        settle(cluster)
        first = local_segments(cluster, "flights")[0]
    topic = sl.open_log(tmp_path / "data").topic("flights")
    assert topic.ranges == {0: (first, 100)}
    assert topic.scan().to_pyarrow()["offset"].to_pylist() == list(range(first, 100))


def test_dead_letter_copies_the_value_of_a_tiered_record(cluster: sl.Cluster) -> None:
    cluster.create_topic("flights", **TIERED)
    cluster.create_topic("dlq.flights", config={"errors.deadletterqueue.group.enable": True})
    fill(cluster, "flights")
    settle(cluster)
    configs = {"errors.deadletterqueue.topic.name": "dlq.flights", "errors.deadletterqueue.copy.record.enable": True}
    cluster.admin().alter_configs(group_id="workers", set=configs)
    with cluster.queue("flights", group_id="workers") as queue:
        for job in queue:
            job.reject()
            break
    with cluster.consumer("dlq.flights", auto_offset_reset="earliest") as consumer:
        (letter,) = consumer.poll(timeout=30)
    assert (letter.key, letter.value) == (b"0", VALUE)
