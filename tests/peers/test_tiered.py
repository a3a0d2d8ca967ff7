"""Clients of others read a topic of which nearly everything is in an object store: SeaweedFS, with S3's protocol."""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

import strandline as sl
from support.seaweed import Seaweed, as_config
from support.tools import Tools
from support.topics import at

#: After the times of the transactions' markers, which a search by time finds too. The tests before may take minutes.
FIRST = int(time.time() * 1000) + 3_000_000
TOPIC = "flights"
#: Records of 8 KiB, the last of which are on the broker.
COUNT = 2_000


@pytest.fixture(scope="module")
def cluster(s3: Seaweed) -> Iterator[sl.Cluster]:
    """A broker with a topic whose first 95 % are only in the store, one transaction of which was aborted."""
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
                producer.produce(TOPIC, bytes(8_192), str(number), timestamp=FIRST + number)
            if first == 500:
                producer.abort_transaction()
            else:
                producer.commit_transaction()
        # The broker copies, then deletes what is copied.
        cluster.clock.advance("31s")
        cluster.clock.advance("5m")
        assert local_start(cluster) > 0.95 * COUNT
        yield cluster


def local_start(cluster: sl.Cluster) -> int:
    """Return the first offset on the broker's disk."""
    return min(int(path.stem) for path in Path(cluster.data_dir).glob(f"**/{TOPIC}-0/*.log"))


def test_librdkafka_reads_committed_records_and_by_time(cluster: sl.Cluster) -> None:
    configs = {**at(cluster.bootstrap_servers), "group.id": "c", "enable.partition.eof": True}
    consumer = Consumer({**configs, "auto.offset.reset": "earliest"})

    def read(start: TopicPartition) -> list[int]:
        consumer.assign([start])
        keys = []
        while (message := consumer.poll(30)) is not None and message.error() is None:
            keys.append(int(message.key()))
        return keys

    assert read(TopicPartition(TOPIC, 0, 0)) == [*range(500), *range(600, COUNT)]
    (found,) = consumer.offsets_for_times([TopicPartition(TOPIC, 0, FIRST + 1_000)], 30)
    assert read(found) == list(range(1_000, COUNT))
    consumer.close()


def test_javas_consumer_and_tools(cluster: sl.Cluster, tools: Tools) -> None:
    server = ("--bootstrap-server", cluster.bootstrap_servers)
    options = ("--topic", TOPIC, "--from-beginning", "--timeout-ms", "10000", "--isolation-level", "read_committed")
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
    done = tools.java("console-consumer", *server, *position, *form, "--max-messages", "1000").ok()
    assert [int(line) for line in done.lines] == list(range(1_000, COUNT))
