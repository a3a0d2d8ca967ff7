"""Third-party clients read a topic that is almost entirely tiered to SeaweedFS, an S3-compatible store."""

import contextlib
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

import strandline as sl
from support.brokers import start_strandline
from support.seaweed import Seaweed, as_config
from support.tools import Tools
from support.topics import at
from support.waiting import until

#: First record timestamp. It must be later than the transaction markers, which a timestamp lookup also matches. The
#: margin allows for earlier tests that take minutes.
FIRST = int(time.time() * 1000) + 3_000_000
TOPIC = "flights"
#: The number of 4 KiB records. Only the last few stay on the broker's disk.
COUNT = 4_000


@pytest.fixture(scope="module")
def cluster(s3: Seaweed) -> Iterator[sl.Cluster]:
    """A broker with a topic whose first 95% exists only in the store and includes one aborted transaction."""
    settings = {
        "remote_log_storage_system_enable": True,
        "object_store_url": "s3://bucket/folder",
        "object_store_options": as_config(s3.options()),
    }
    with sl.Cluster(clock="manual", **settings) as cluster:
        configs = {"segment_bytes": 1 << 20, "local_retention_bytes": 1, "retention_ms": -1}
        cluster.create_topic(TOPIC, remote_storage_enable=True, **configs)
        producer = Producer({**at(cluster.bootstrap_servers), "transactional.id": "t", "linger.ms": 5})
        producer.init_transactions()
        for first in range(0, COUNT, 100):
            producer.begin_transaction()
            for number in range(first, first + 100):
                producer.produce(TOPIC, bytes(4_096), str(number), timestamp=FIRST + number)
            if first == 500:
                producer.abort_transaction()
            else:
                producer.commit_transaction()
        # Advance the clock so that the broker uploads the segments, and then deletes the local copies.
        cluster.clock.advance("31s")
        cluster.clock.advance("5m")
        assert local_start(cluster) > 0.95 * COUNT
        yield cluster


def local_start(cluster: sl.Cluster) -> int:
    """Return the first offset on the broker's disk."""
    return min(int(path.stem) for path in Path(cluster.data_dir).glob(f"**/{TOPIC}-0/*.log"))


def test_librdkafka_reads_tiered_records_by_offset_and_time(cluster: sl.Cluster) -> None:
    configs = {**at(cluster.bootstrap_servers), "group.id": "c", "enable.partition.eof": True}
    consumer = Consumer({**configs, "auto.offset.reset": "earliest"})

    def read(start: TopicPartition) -> list[int]:
        consumer.assign([start])
        keys = []
        while (message := consumer.poll(60)) is not None and message.error() is None:
            keys.append(int(message.key()))
        return keys

    assert read(TopicPartition(TOPIC, 0, 0)) == [*range(500), *range(600, COUNT)]
    (found,) = consumer.offsets_for_times([TopicPartition(TOPIC, 0, FIRST + 1_000)], 60)
    assert read(found) == list(range(1_000, COUNT))
    consumer.close()


def test_java_consumer_and_tools_read_a_tiered_topic(cluster: sl.Cluster, tools: Tools) -> None:
    server = ("--bootstrap-server", cluster.bootstrap_servers)
    options = ("--topic", TOPIC, "--from-beginning", "--timeout-ms", "60000", "--isolation-level", "read_committed")
    form = ("--formatter-property", "print.key=true", "--formatter-property", "print.value=false")
    done = tools.java("console-consumer", *server, *options, *form, "--max-messages", str(COUNT - 100)).ok()
    assert [int(line) for line in done.lines] == [*range(500), *range(600, COUNT)]

    def offset(when: str) -> int:
        return int(tools.java("get-offsets", *server, "--topic", TOPIC, "--time", when).ok().out.rsplit(":", 1)[1])

    local = offset("earliest-local")
    assert local == local_start(cluster)
    assert offset("earliest") == 0
    assert offset("latest-tiered") == offset("earliest-pending-upload") - 1 >= local - 1
    assert offset(str(FIRST + 42)) == 42
    position = ("--topic", TOPIC, "--partition", "0", "--offset", str(offset(str(FIRST + 1_000))))
    done = tools.java("console-consumer", *server, *position, *form, "--max-messages", str(COUNT - 1_000)).ok()
    assert [int(line) for line in done.lines] == list(range(1_000, COUNT))
    described = tools.java("configs", *server, "--describe", "--topic", TOPIC).ok().out
    assert "remote.storage.enable=true" in described
    assert "local.retention.bytes=1 " in described


def test_old_librdkafka_reads_tiered_records(cluster: sl.Cluster, tools: Tools) -> None:
    # Debian's kcat has librdkafka 2.0.
    done = tools.kcat("-C", "-b", cluster.bootstrap_servers, "-t", TOPIC, "-e", "-q", "-f", "%k\n").ok()
    assert [int(line) for line in done.lines] == [*range(500), *range(600, COUNT)]


# Prints a scan's peak memory growth in MiB, and its row count.
SCAN = """
import sys, pyarrow, strandline as sl

def memory(field):
    return int(open("/proc/self/status").read().partition(field)[2].split()[0]) >> 10

topic = sl.open_log(sys.argv[1], **dict(pair.split("=") for pair in sys.argv[2:])).topic("large")
before = memory("VmHWM:")
rows = sum(batch.num_rows for batch in topic.scan().to_batches())
print(memory("VmHWM:") - before, rows)
"""


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
@pytest.mark.long
def test_reading_tiered_records_uses_bounded_memory_and_disk(s3: Seaweed, tmp_path: Path) -> None:
    url, count, cache = "s3://bucket/large", 600, 40 << 20
    settings = {
        "remote.log.storage.system.enable": "true",
        "object.store.url": url,
        "object.store.options": as_config(s3.options()),
        "remote.log.manager.task.interval.ms": "100",
        "log.retention.check.interval.ms": "100",
        "remote.log.index.file.cache.total.size.bytes": str(cache),
    }
    broker = start_strandline(tmp_path, settings)

    def resident() -> int:
        status = Path(f"/proc/{broker.process.pid}/status").read_text()
        return int(status.partition("VmRSS:")[2].split()[0]) << 10

    def cached() -> int:
        sizes = 0
        for path in broker.data_dir.glob("object-store-cache.*"):
            with contextlib.suppress(FileNotFoundError):
                sizes += path.stat().st_size
        return sizes

    try:
        with sl.connect(broker.bootstrap) as client:
            configs = {"segment_bytes": 32 << 20, "local_retention_bytes": 1, "retention_ms": -1}
            client.admin().create_topic("large", remote_storage_enable=True, **configs)
            with client.producer() as producer:
                # 300 MiB.
                for _ in range(count):
                    producer.send("large", bytes(512 << 10))
        until("all closed segments have left the disk", lambda: len(list(broker.data_dir.glob("large-0/*.log"))) == 1)
        consumer, before = Consumer({**at(broker.bootstrap), "group.id": "c"}), resident()
        consumer.assign([TopicPartition("large", 0, 0)])
        samples = [(len(consumer.consume(20, 60)), resident() - before, cached()) for _ in range(count // 20)]
        consumer.close()
    finally:
        broker.stop()
    records, memory, disk = zip(*samples, strict=True)
    assert sum(records) == count
    assert max(memory) < 150 << 20
    # Allow extra space for evicted chunks that are still being sent or are waiting to be overwritten.
    assert 0 < max(disk) <= cache + (48 << 20)
    assert cached() == 0
    options = [f"{name}={value}" for name, value in s3.options().items()]
    done = subprocess.run([sys.executable, "-c", SCAN, url, *options], capture_output=True, text=True, check=True)
    mebibytes, rows = map(int, done.stdout.split())
    assert rows > 0.9 * count
    assert mebibytes < 200
