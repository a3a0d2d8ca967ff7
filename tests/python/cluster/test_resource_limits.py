"""A broker's memory, mappings, open files and disk overhead scale with activity, not with stored data."""

import os
import resource
import subprocess
import sys
from pathlib import Path

import pytest

import strandline as sl
from support.waiting import until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")

FILE_LIMITS = """
import resource, strandline as sl
resource.setrlimit(resource.RLIMIT_NOFILE, (256, 1024))
sl.connect("127.0.0.1:1").close()
assert resource.getrlimit(resource.RLIMIT_NOFILE) == (256, 1024)
with sl.Cluster(), sl.Cluster(isolation="process") as cluster:
    assert resource.getrlimit(resource.RLIMIT_NOFILE) == (1024, 1024)
    assert resource.prlimit(cluster.brokers[0].pid, resource.RLIMIT_NOFILE) == (1024, 1024)
"""


def test_brokers_raise_the_file_limit_but_clients_do_not() -> None:
    subprocess.run([sys.executable, "-c", FILE_LIMITS], timeout=120, check=True)


def test_the_file_cache_grows_with_the_file_limit() -> None:
    with sl.Cluster(isolation="process") as cluster, cluster.producer() as producer:
        pid = cluster.brokers[0].pid
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (2048, 2048))
        cluster.create_topic("meters", 600)
        for partition in range(600):
            producer.send("meters", b"7", partition=partition)
        producer.flush()
        assert len(list(Path(f"/proc/{pid}/fd").iterdir())) > 600


def test_memory_maps_do_not_grow_with_the_number_of_segments() -> None:
    with sl.Cluster(isolation="process") as cluster, cluster.producer(linger_ms=0) as producer:
        pid = cluster.brokers[0].pid
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (128, 128))
        config = {"segment.ms": 1, "retention.ms": -1, "index.interval.bytes": 0}
        cluster.create_topic("ledger", 1, config=config)
        for number in range(200):
            producer.send("ledger", b"7", timestamp=1_700_000_000_000 + number // 2 * 10).result()

        assert len(list(Path(cluster.data_dir).glob("ledger-0/*.log"))) == 100
        assert len(list(cluster.consumer("ledger", start="earliest", stop_at_end=True))) == 200
        assert Path(f"/proc/{pid}/maps").read_text().count("/ledger-0/") <= 64


def test_the_request_budget_does_not_block_replication() -> None:
    config = {"queued.max.request.bytes": 200_000, "socket.request.max.bytes": 200_000, "min.insync.replicas": 3}
    with sl.Cluster(brokers=3, config=config) as cluster:
        cluster.create_topic("scans", 1, 3)
        producers = [cluster.producer(retries=0, enable_idempotence=False, acks="all") for _ in range(12)]
        for producer in producers:
            producer.send("scans", b"connect").result()

        deliveries = [producer.send("scans", os.urandom(150_000)) for producer in producers]
        assert sorted(delivery.result().offset for delivery in deliveries) == list(range(12, 24))


def test_idle_log_releases_preallocated_space() -> None:
    with sl.Cluster(clock="manual") as cluster, cluster.producer() as producer:
        cluster.create_topic("pictures", 1, config={"segment.bytes": 64 << 20})
        # Write more than half a segment, so that the next segment is preallocated too.
        for _ in range(40):
            producer.send("pictures", os.urandom(900_000)).result()
        directory = Path(cluster.data_dir, "pictures-0")
        until("the next segment is preallocated", (directory / "next-segment.tmp").exists)

        cluster.clock.advance("3m")
        assert sum(path.stat().st_blocks * 512 for path in directory.iterdir()) < 40_000_000


def test_the_recovery_point_advances_inside_an_active_segment(tmp_path: Path) -> None:
    values = [os.urandom(500_000) for _ in range(5)]
    with sl.Cluster(tmp_path, clock="manual") as cluster, cluster.producer() as producer:
        for value in values[:4]:
            producer.send("pictures", value).result()
        cluster.clock.advance("1m")
        assert "pictures 0 4\n" in (tmp_path / "recovery-point-offset-checkpoint").read_text()

        producer.send("pictures", values[4]).result()
        cluster.brokers[0].kill()
        cluster.brokers[0].start()
        assert [message.value for message in cluster.consumer("pictures", start="earliest", stop_at_end=True)] == values
        # Recovery deletes a checkpoint that it cannot resume from, so the file's presence shows that it was usable.
        assert (tmp_path / "pictures-0" / "segment-checkpoint").exists()


def test_group_metrics_can_be_limited_to_sums() -> None:
    with sl.Cluster(config={"metrics.group.partitions.enable": False}) as cluster, cluster.producer() as producer:
        producer.send("orders", b"1").result()
        with cluster.consumer("orders", group_id="billing", start="earliest") as consumer:
            next(iter(consumer))
            consumer.commit()
        names = set(cluster.metrics().to_polars()["name"])

    assert "kafka_consumergroup_lag_sum" in names
    assert "kafka_consumergroup_lag" not in names
