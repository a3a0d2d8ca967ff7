"""Recovery preserves data that it cannot account for, and `verify` predicts what a broker will serve."""

import shutil
from pathlib import Path

import pytest

import strandline as sl
from strandline.types import CommittedOffset
from support.backups import run
from support.disk_faults import verify
from support.waiting import until

VALUES = [b"order-%02d" % number for number in range(20)]
PARTITION = sl.TopicPartition("orders", 0)


def fill(cluster: sl.Cluster) -> None:
    cluster.create_topic("orders", 1, replication_factor=len(cluster.brokers))
    with cluster.producer(compression_type="none") as producer:
        for value in VALUES:
            producer.send("orders", value).result()


def corrupt(data_dir: Path, offset: int) -> Path:
    [segment] = data_dir.glob("orders-0/*.log")
    segment.write_bytes(segment.read_bytes().replace(VALUES[offset], VALUES[offset].upper()))
    return segment


def test_small_log_is_fsynced_after_a_time_limit(tmp_path: Path) -> None:
    with sl.Cluster(tmp_path, clock="manual", log_write_caching=True) as cluster:
        fill(cluster)
        for _ in range(3):
            cluster.clock.advance("61s")
        cluster.brokers[0].kill()
    corrupt(tmp_path, 3)

    assert "offsets 3 to 3 are damaged" in verify(tmp_path).stdout
    with sl.Cluster(tmp_path) as cluster:
        assert cluster.topic("orders").latest_offsets() == [20]


def test_an_unsynced_tail_is_reported_and_set_aside(tmp_path: Path) -> None:
    with sl.Cluster(tmp_path, log_write_caching=True) as cluster:
        fill(cluster)
        cluster.brokers[0].kill()
    segment = corrupt(tmp_path, 3)
    content = segment.read_bytes()

    report = verify(tmp_path)
    assert report.returncode == 1
    assert "will not serve, starting at offset 3" in report.stderr
    with sl.Cluster(tmp_path) as cluster:
        assert cluster.topic("orders").latest_offsets() == [3]
    assert segment.read_bytes() + segment.with_suffix(".log.set-aside").read_bytes() == content
    assert verify(tmp_path).returncode == 0


@pytest.mark.parametrize("keeps_directory", [False, True])
def test_a_lost_partition_resumes_at_its_saved_end(tmp_path: Path, keeps_directory: bool) -> None:
    with sl.Cluster(tmp_path) as cluster:
        fill(cluster)
    shutil.rmtree(tmp_path / "orders-0")
    if keeps_directory:
        (tmp_path / "orders-0").mkdir()

    assert verify(tmp_path).returncode == 1
    with sl.Cluster(tmp_path) as cluster, cluster.producer() as producer:
        assert producer.send("orders", b"next").result().offset == 20
        [finding] = [finding for finding in cluster.doctor().findings if finding.severity == "problem"]
        assert finding.code == "log-lost"
        assert "orders-0 before offset 20" in finding.text
    with sl.Cluster(tmp_path) as cluster:
        assert "log-lost" not in [finding.code for finding in cluster.doctor().findings]


@pytest.mark.parametrize("brokers", [1, 3])
def test_every_replica_persists_delete_records_before_acknowledging(tmp_path: Path, brokers: int) -> None:
    with sl.Cluster(tmp_path, brokers=brokers, clock="manual") as cluster:
        fill(cluster)
        cluster.admin().delete_records({PARTITION: 7})
        for broker in cluster.brokers:
            broker.kill()

    data_dirs = [partition.parent for partition in tmp_path.glob("**/orders-0")]
    assert [sl.open_log(data_dir).topic("orders").scan().count() for data_dir in data_dirs] == [13] * brokers


def test_a_replica_is_kept_if_its_leader_was_salvaged(tmp_path: Path) -> None:
    with sl.Cluster(tmp_path, brokers=2, min_insync_replicas=1) as cluster:
        fill(cluster)
    corrupt(tmp_path / "broker-0", 3)
    corrupt(tmp_path / "broker-1", 9)
    assert "pass one broker's directory" in verify(tmp_path, "--drop-damaged", "--force").stderr
    assert verify(tmp_path / "broker-0", "--drop-damaged", "--force").returncode == 0

    kept = f"broker-1/orders-0.{'?' * 32}-stray/*.log"
    with sl.Cluster(tmp_path, brokers=2, min_insync_replicas=1, log_scrub_interval_ms=1000):
        until("the repair has finished", lambda: any(tmp_path.glob(kept)))
    assert VALUES[3] in next(tmp_path.glob(kept)).read_bytes()


def test_verify_accepts_every_kind_of_data_directory(tmp_path: Path) -> None:
    bucket = (tmp_path / "bucket").as_uri()
    with sl.Cluster(bucket) as cluster:
        fill(cluster)
    with sl.Cluster(tmp_path / "three", brokers=3) as cluster:
        fill(cluster)
        cluster.snapshot(tmp_path / "snapshot")
    run("restore", tmp_path / "snapshot", tmp_path / "restored")
    run("restore", tmp_path / "snapshot", tmp_path / "restored-three", "--brokers", "3")
    shutil.copytree(tmp_path / "three/broker-0", tmp_path / "unlocked", ignore=shutil.ignore_patterns(".lock"))

    assert "is undamaged" in run("verify", bucket).stdout
    for name, count in {"three": 3, "restored": 1, "restored-three": 3, "unlocked": 1}.items():
        assert run("verify", tmp_path / name).stdout.count("is undamaged") == count

    corrupt(tmp_path / "three/broker-1", 3)
    assert verify(tmp_path / "three").returncode == 1
    shutil.rmtree(tmp_path / "unlocked/__cluster_metadata-0")
    assert "metadata log" in verify(tmp_path / "unlocked").stderr


def test_fork_drops_done_offsets_beyond_the_log_end() -> None:
    with sl.Cluster() as cluster:
        fill(cluster)
        with cluster.consumer(group_id="billing") as consumer:
            consumer.commit({PARTITION: CommittedOffset(15, "done:1,3-9")})
        with cluster.fork() as fork:
            assert fork.admin().committed_offsets("billing")[PARTITION].metadata == "done:1,3-4"


def test_a_dead_letter_loop_is_reported(caplog: pytest.LogCaptureFixture) -> None:
    def handle(message: sl.Message) -> None:
        if message.offset < 2:
            raise ValueError("malformed")

    with sl.Cluster() as cluster:
        fill(cluster)
        with cluster.consumer("orders", group_id="billing", start="earliest", stop_at_end=True) as consumer:
            consumer.process(handle, retries=0, dead_letter="orders")
    assert caplog.text.count("dead_letter='orders' is also an input topic") == 1


def test_a_recreated_topic_that_was_copied_over_its_predecessor_is_kept(tmp_path: Path) -> None:
    data, backup = tmp_path / "data", tmp_path / "backup"
    with sl.Cluster(data) as cluster:
        fill(cluster)
    shutil.copytree(data, backup)
    with sl.Cluster(data) as cluster:
        cluster.admin().delete_topic("orders")
        fill(cluster)
        cluster.brokers[0].kill()
    shutil.copytree(data, backup, dirs_exist_ok=True)

    assert "name two different topics" in verify(backup).stderr
    with sl.Cluster(backup) as cluster:
        assert "stray-folders" in [finding.code for finding in cluster.doctor().findings]
    [kept] = backup.glob("orders-0.*-stray/*.log")
    assert kept.read_bytes() == (data / "orders-0" / kept.name).read_bytes()
