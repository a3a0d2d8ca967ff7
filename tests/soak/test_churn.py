"""Broker memory and open files must level off under churn of topics, groups, producers and transactional ids.

`STRANDLINE_CHURN_MINUTES` (default 30) sets the test's duration on a fast machine. A slower machine runs the same
number of rounds, and takes longer.
"""

import os
import statistics
import sys
import threading
import time
from pathlib import Path

import pytest

import strandline as sl

SECONDS = 60 * float(os.environ.get("STRANDLINE_CHURN_MINUTES", "30"))
# Maximum rounds per second, so that the growth per round is comparable between machines.
RATE = 2
# Allowed broker memory growth per round during the last third of the test.
BYTES_PER_ROUND = 256
# Make leftover state expire within seconds.
SETTINGS = {
    "producer.id.expiration.ms": 10_000,
    "transactional.id.expiration.ms": 10_000,
    "transaction.remove.expired.transaction.cleanup.interval.ms": 5_000,
    "log.retention.check.interval.ms": 5_000,
    "log.segment.delete.delay.ms": 1_000,
    "log.cleaner.backoff.ms": 5_000,
    "log.cleaner.delete.retention.ms": 10_000,
    "log.roll.ms": 30_000,
    "offsets.topic.num.partitions": 3,
    "transaction.state.log.num.partitions": 3,
    "metadata.log.max.record.bytes.between.snapshots": 100_000,
}

pytestmark = [pytest.mark.long, pytest.mark.timeout(4 * SECONDS + 300)]


def usage(pid: int) -> tuple[int, int]:
    """Return a process's anonymous resident memory in bytes, and its number of open files."""
    status = dict(line.split(":") for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    return int(status["RssAnon"].split()[0]) * 1024, len(list(Path(f"/proc/{pid}/fd").iterdir()))


def one_round(cluster: sl.Cluster, name: str) -> None:
    cluster.create_topic(name, replication_factor=3)
    with cluster.producer() as producer:
        producer.send("lasting", name)
    with cluster.producer(transactional_id=name) as producer, producer.transaction():
        producer.send(name, name)
    with cluster.consumer(name, group_id=name, auto_offset_reset="earliest") as consumer:
        assert next(iter(consumer)).value == name.encode()
    admin = cluster.admin()
    admin.delete_groups([name])
    admin.delete_topic(name)


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_memory_and_open_files_level_off(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # Use one malloc arena: glibc's per-thread arenas each grow for twenty minutes, which looks like a leak.
    monkeypatch.setenv("MALLOC_ARENA_MAX", "1")
    with sl.Cluster(tmp_path, brokers=3, isolation="process", config=SETTINGS) as cluster:
        cluster.create_topic("lasting", replication_factor=3, retention_ms=30_000)
        samples: list[list[tuple[int, int]]] = []
        begun, pause = time.monotonic(), threading.Event()
        for number in range(int(SECONDS * RATE)):
            pause.wait(begun + number / RATE - time.monotonic())
            one_round(cluster, f"round-{number}")
            samples.append([usage(broker.pid) for broker in cluster.brokers])
    third = len(samples) // 3
    assert third >= 100, f"only {len(samples)} rounds"
    for broker, series in enumerate(zip(*samples, strict=True)):
        thirds = [series[index * third : (index + 1) * third] for index in range(3)]
        memory, files = ([statistics.median(sample[kind] for sample in part) for part in thirds] for kind in (0, 1))
        print(
            f"{len(samples)} rounds, broker {broker}: MiB {[round(size / 2**20, 1) for size in memory]}, files {files}"
        )
        assert memory[2] - memory[1] <= BYTES_PER_ROUND * third + 2**19
        assert files[2] <= files[1] + 10
