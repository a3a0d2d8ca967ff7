"""The workloads of the OpenMessaging Benchmark with three brokers of each kind, under Java's client and librdkafka."""

import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from cluster_load import KINDS, Three, create, running
from measures import LOAD, Sizes, measured
from report import Figures

from support.brokers import java_command

PRODUCER = "org.apache.kafka.tools.ProducerPerformance"
BATCHES = ("batch.size=131072", "linger.ms=1", "buffer.memory=134217728")
SMALL, LARGE = 100, 1024
# The load that goes on while a backlog is read, in MB/s.
MEANWHILE = 20


@dataclass(frozen=True)
class Workload:
    """Records that are produced to one topic as fast as possible."""

    name: str
    partitions: int
    replicas: int
    size: int
    client: tuple[str, ...] = ("acks=all", "enable.idempotence=false")


LZ4 = ("acks=all", "enable.idempotence=true", "compression.type=lz4")
WORKLOADS = [
    Workload("1 partition, 100 B, 1 replica", 1, 1, SMALL),
    Workload("1 partition, 1 KiB, 1 replica", 1, 1, LARGE),
    Workload("1 partition, 100 B, 3 replicas", 1, 3, SMALL),
    Workload("1 partition, 1 KiB, 3 replicas", 1, 3, LARGE),
    Workload("12 partitions, 100 B, 3 replicas, idempotent, lz4", 12, 3, SMALL, LZ4),
]
HUNDRED = "100 topics, 1 KiB, 3 replicas"


def java(three: Three, topic: str, count: int, size: int, *client: str) -> Figures:
    """Produce with Java's client, and return its rate for the last third of the records.

    Before that the JVM keeps one of two cores busy with compiling the client, which has little to do with the broker.
    """
    command = [
        *java_command(PRODUCER, jvm=["-Xmx512M"]),
        *("--topic", topic, "--num-records", str(count), "--record-size", str(size), "--throughput", "-1"),
        *("--warmup-records", str(count * 2 // 3)),
        *("--bootstrap-server", three.bootstrap, "--command-property", *client),
    ]
    ran = subprocess.run(command, capture_output=True, text=True, check=True)
    last = [line for line in ran.stdout.splitlines() if "99.9th" in line][-1]
    return {"per_second": float(re.findall(r"([\d.]+) records/sec", last)[0])}


def librdkafka(three: Three, topic: str, count: int, size: int) -> Figures:
    """Produce with librdkafka, and return its rate."""
    found = measured(LOAD, "produce", three.bootstrap, topic, count, size, 131072)
    return {"per_second": found["mb_per_second"] * 1e6 / size}


def openmessaging(kind: str, folder: Path, sizes: Sizes) -> Iterator[Figures]:
    """Yield rates in thousand records a second, and the CPU of all brokers for each record."""

    def runs(name: str, count: int, produce: Callable[[], Figures]) -> Iterator[Figures]:
        for _ in range(sizes.runs):
            before = three.cpu()
            yield {f"{name} rate": produce()["per_second"] / 1000, f"{name} cpu": (three.cpu() - before) / count * 1e6}

    with running(KINDS[kind], folder) as three:
        create(three, "warm")
        java(three, "warm", sizes.produced // 2, LARGE, *WORKLOADS[0].client, *BATCHES)
        for number, workload in enumerate(WORKLOADS):
            topic, count = f"load-{number}", sizes.produced * 1024 // (workload.size * 5)
            create(three, topic, workload.partitions, workload.replicas)
            of_java = partial(java, three, topic, 2 * count, workload.size, *workload.client, *BATCHES)
            yield from runs(f"{workload.name}, java", 2 * count, of_java)
            if workload.partitions == 1:
                yield from runs(
                    f"{workload.name}, librdkafka", count, partial(librdkafka, three, topic, count, workload.size)
                )
        for number in range(100):
            create(three, f"hundred-{number}")
        count = sizes.produced // 5
        yield from runs(
            f"{HUNDRED}, librdkafka",
            count,
            partial(measured, LOAD, "spread", three.bootstrap, "hundred", 100, count, LARGE),
        )
        yield from backlog(three, sizes)


def backlog(three: Three, sizes: Sizes) -> Iterator[Figures]:
    """Yield how fast a backlog of records of 1 KiB is read while others are produced, in MB/s."""
    create(three, "backlog")
    measured(LOAD, "produce", three.bootstrap, "backlog", sizes.backlog, LARGE, 1_000_000)
    command = [sys.executable, str(LOAD), "flood", three.bootstrap, "backlog", str(LARGE), "131072", str(MEANWHILE)]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True
    ) as load:
        assert load.stderr is not None
        assert load.stderr.readline() == "begins\n"
        for _ in range(sizes.runs):
            yield {"backlog": measured(LOAD, "consume", three.bootstrap, "backlog", sizes.backlog)["mb_per_second"]}
        load.communicate("\n")
