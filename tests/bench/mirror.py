"""Compares `strandline mirror` with MirrorMaker 2, copying from Apache Kafka to a Strandline broker.

mirror.py [--write] [--runs N] [--megabytes N]
"""

import argparse
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
from measures import LOAD, RECORD, load
from process import cpu_seconds, resident_mib
from report import Figures, cell, collected, publish, table

import strandline as sl
from support.brokers import SERVER_JVM, Broker, start_kafka, start_strandline, strandline_binary
from support.mirror_maker import mirror_maker
from support.waiting import until

ROWS = {
    "cpu": "Mirror CPU when copying a backlog of 1 KiB records (s/GB)",
    "lag": "p99 end-to-end latency at 20 MB/s (ms)",
    "memory": "Resident memory with 1,000 partitions (MiB)",
    "promote": "Time to `promote` a caught-up mirror (s)",
}
TOPICS = "backlog", "steady", "wide"
Copier = Callable[[Path, str, str], AbstractContextManager["subprocess.Popen[bytes]"]]


def command(action: str, source: str, target: str) -> list[str]:
    return [str(strandline_binary()), "mirror", action, "--source", source, "-b", target, "--topics", ",".join(TOPICS)]


@contextmanager
def ours(_directory: Path, source: str, target: str) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(command("run", source, target), stderr=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.kill()


def theirs(directory: Path, source: str, target: str) -> AbstractContextManager[subprocess.Popen[bytes]]:
    return mirror_maker(directory, source, target, ",".join(TOPICS), jvm=["-Xmx2G", *SERVER_JVM])


def lag_ms(source: Broker, target: Broker, seconds: int = 10) -> float:
    """Return the p99 end-to-end latency in milliseconds, excluding the first two seconds."""
    consumer = Consumer({"bootstrap.servers": target.bootstrap, "group.id": "lag", "enable.auto.commit": False})
    consumer.assign([TopicPartition("steady", 0, OFFSET_BEGINNING)])
    flood = [sys.executable, str(LOAD), "flood", source.bootstrap, "steady", str(RECORD), str(128 << 10), "20"]
    ages, began = [], time.time()
    with subprocess.Popen(flood, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL):
        while time.time() < began + 2 + seconds:
            messages, now = consumer.consume(1_000, 0.005), time.time()
            ages += [now * 1000 - message.timestamp()[1] for message in messages[::20] if now > began + 2]
    consumer.close()
    return statistics.quantiles(ages, n=100)[-1]


def measure(copier: Copier, source: Broker, directory: Path, megabytes: int) -> Figures:
    """Mirror to a new broker. CPU time is counted from the first copied record, which excludes JVM startup."""
    target = start_strandline(directory)
    try:
        with sl.connect(source.bootstrap) as old, sl.connect(target.bootstrap) as new:

            def has(topic: str, count: int) -> bool:
                return topic in new.topics() and sum(new.topic(topic).latest_offsets()) >= count

            for topic, partitions in zip(TOPICS, (1, 1, 1_000), strict=True):
                old.create_topic(topic, partitions)
            with old.producer() as producer:
                for topic in TOPICS:
                    producer.send(topic, "first", partition=0)
            with copier(directory, source.bootstrap, target.bootstrap) as process:
                until("it copies", lambda: all(has(topic, 1) for topic in TOPICS), 600)
                figures = {"memory": resident_mib(process.pid)}
                before = cpu_seconds(process.pid)
                load("produce", source.bootstrap, "backlog", megabytes * 1_000, RECORD, 128 << 10)
                until("it has the backlog", lambda: has("backlog", megabytes * 1_000), 600)
                figures["cpu"] = (cpu_seconds(process.pid) - before) / (megabytes * RECORD / 1e6)
                figures["lag"] = lag_ms(source, target)
                until("it has caught up", lambda: has("steady", sum(old.topic("steady").latest_offsets())), 600)
                if copier is ours:
                    began = time.monotonic()
                    subprocess.run(
                        command("promote", source.bootstrap, target.bootstrap), check=True, capture_output=True
                    )
                    figures["promote"] = time.monotonic() - began
            return figures
    finally:
        target.kill()


def once(copier: Copier, megabytes: int) -> Figures:
    with tempfile.TemporaryDirectory() as directory:
        source = start_kafka(Path(directory) / "kafka", jvm=["-Xmx1G", *SERVER_JVM])
        try:
            return measure(copier, source, Path(directory) / "copy", megabytes)
        finally:
            source.kill()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--write", action="store_true")
    parser.add_argument("--runs", type=int, default=1)
    parser.add_argument("--megabytes", type=int, default=500)
    options = parser.parse_args()
    found = [collected(once(copier, options.megabytes) for _ in range(options.runs)) for copier in (theirs, ours)]
    rows = ([label, *(cell(runs[name]) for runs in found)] for name, label in ROWS.items())
    publish("mirror", table(["", "MirrorMaker 2", "`strandline mirror`"], rows), write=options.write)


if __name__ == "__main__":
    main()
