"""Measures the cost of replication: three brokers of each kind under the same load."""

import contextlib
import os
import subprocess
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic, PartitionMetadata
from measures import LOAD, Sizes, latency, measured, named
from process import cpu_seconds, resident_mib
from report import Figures

from support.brokers import SERVER_JVM
from support.nodes import Kafka, Node, Nodes, Ours

FIRST = Path(__file__).with_name("cluster_first.py")
QUIET = {"log_level": 0}
PATIENCE = 60.0


@dataclass(frozen=True)
class Three:
    """Three running brokers of either kind."""

    bootstrap: str
    pids: Callable[[], dict[int, int]]
    signal: Callable[[int, str], None]

    def cpu(self) -> float:
        """Return the CPU time of all brokers."""
        return sum(cpu_seconds(pid) for pid in self.pids().values())


class KafkaAsShipped(Kafka):
    """Apache Kafka with the settings of its own start script, and a heap of 1 GiB."""

    jvm = ("-Xmx1G", *SERVER_JVM)


@contextlib.contextmanager
def running(kind: type[Node], folder: Path, settings: dict[str, str] | None = None) -> Iterator[Three]:
    """Run three brokers of one kind for the duration of a block."""
    nodes = Nodes(folder, settings, kind=kind)

    def pids() -> dict[int, int]:
        return {node.number: node.process.pid for node in nodes.all if node.process is not None}

    def signal(node: int, name: str) -> None:
        subprocess.run(["kill", f"-{name}", str(pids()[node])], check=True)

    try:
        yield Three(nodes.bootstrap, pids, signal)
    finally:
        nodes.kill()


KINDS: dict[str, type[Node]] = {"kafka": KafkaAsShipped, "strandline": Ours}


def create(three: Three, topic: str, partitions: int = 1, replicas: int = 3) -> None:
    """Create a topic, and wait until all brokers know it."""
    admin = AdminClient({**QUIET, "bootstrap.servers": three.bootstrap})
    admin.create_topics([NewTopic(topic, partitions, replicas)], operation_timeout=PATIENCE)[topic].result(PATIENCE)
    while topic not in admin.list_topics(timeout=PATIENCE).topics:
        time.sleep(0.01)


def leader(three: Three, topic: str) -> int:
    """Return the leader of a topic's first partition."""
    return int(parts(three.bootstrap, topic)[0].leader)


def parts(bootstrap: str, topic: str) -> dict[int, PartitionMetadata]:
    """Return the partitions of a topic according to a broker."""
    admin = AdminClient({**QUIET, "bootstrap.servers": bootstrap})
    return admin.list_topics(topic, timeout=PATIENCE).topics[topic].partitions


def first_record(three: Three) -> None:
    """Produce a record to all replicas, and read it."""
    create(three, "first")
    producer = Producer({**QUIET, "bootstrap.servers": three.bootstrap, "acks": "all"})
    producer.produce("first", b"v", partition=0)
    assert producer.flush(PATIENCE) == 0
    consumer = Consumer({**QUIET, "bootstrap.servers": three.bootstrap, "group.id": "bench"})
    consumer.assign([TopicPartition("first", 0, OFFSET_BEGINNING)])
    message = consumer.poll(PATIENCE)
    assert message is not None
    assert message.error() is None
    consumer.close()


def starting(kind: str, three: Three, started: float) -> Figures:
    """Return the time from the start until a replicated record was read, and the memory of the three brokers."""
    if kind == "strandline":
        return measured(FIRST, "three")
    first_record(three)
    seconds = time.monotonic() - started
    return {"three start": seconds * 1e3, "three resident": sum(map(resident_mib, three.pids().values()))}


def produced(three: Three, topic: str, count: int, size: int, batch: int) -> Figures:
    """Produce with acks=all, and return the cost for all brokers."""
    # Otherwise the system would still write the data of the previous step.
    os.sync()
    before = three.cpu()
    figures = measured(LOAD, "produce", three.bootstrap, topic, count, size, batch)
    cpu = (three.cpu() - before) / (count * size / 1e9)
    return {"cpu": cpu, "rate": figures["mb_per_second"]}


def ages(kind: str, three: Three, sizes: Sizes) -> Iterator[Figures]:
    """Return the age of records when they are read."""
    if kind == "strandline":
        # Three Apache Kafka brokers on two cores cannot sustain this rate, so the consumer would never reach the end.
        for run in range(sizes.runs):
            create(three, f"ticks-{run}")
            yield named("three {}", latency(three.bootstrap, f"ticks-{run}", sizes.seconds))
