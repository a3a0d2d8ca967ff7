"""Our brokers beside Apache Kafka, both driven by librdkafka. Prints a table.

    broker.py [--runs 3] [--peers kafka|strandline|both] [--scale 1] [--set KEY=VALUE] [--write]

Each run starts new brokers, and the two kinds take turns. `--scale` is a factor for the bytes.
"""

import argparse
import contextlib
import itertools
import os
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from measures import BATCH, RECORD, latency, load, records_in
from process import cpu_seconds, resident_mib
from report import RUNS, Figures, cell, collected, publish, shown, table, times

from support import wire
from support.brokers import SERVER_JVM, Broker, start_kafka, start_strandline
from support.nodes import Kafka, Nodes, Ours
from support.topics import create

#: The label of each figure.
ROWS = {
    "start": "Time from startup to first response (ms)",
    "resident": "Idle resident memory (MiB)",
    "produce cpu": "Broker CPU when producing {produced:g} GB of 1 KiB records (s/GB)",
    "produce rate": "Produce throughput (MB/s)",
    "consume cpu": "Broker CPU when consuming the first GB (s/GB)",
    "consume rate": "Consume throughput (MB/s)",
    "p50": "p50 end-to-end latency at 1,000 records/s (ms)",
    "p99": "p99 end-to-end latency at 1,000 records/s (ms)",
    "transaction": "Duration of a 100-record transaction (ms)",
    "recovery": "Recovery time after `kill -9` with {produced:g} GB stored (s)",
    "three cpu": "Total broker CPU when producing {replicated:g} GB to three replicas (s/GB)",
    "three rate": "Produce throughput with three replicas (MB/s)",
}
#: The GB that one broker gets, and that three get.
PRODUCED, REPLICATED = 4.0, 1.5
TRANSACTIONS = 200
#: The settings of Kafka's own start script, and a heap of 1 GiB.
JVM = ("-Xmx1G", *SERVER_JVM)


class KafkaAsShipped(Kafka):
    jvm = JVM


def costed(name: str, pids: Sequence[int], gigabytes: float, work: Callable[[], Figures]) -> Figures:
    """Run a load, and return its rate and the CPU seconds of these processes for a GB."""
    # Otherwise the system would still write the data of the previous step.
    os.sync()
    before = sum(map(cpu_seconds, pids))
    rate = work()["mb_per_second"]
    used = sum(map(cpu_seconds, pids)) - before
    return {f"{name} cpu": used / gigabytes, f"{name} rate": rate}


def await_answer(broker: Broker, request: bytes, error_at: int) -> None:
    """Wait until the broker answers a request without an error."""
    deadline = time.monotonic() + 300
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            reply = wire.ask(broker.bootstrap, request, seconds=60)
            if isinstance(reply, bytes) and reply[error_at : error_at + 2] == wire.i16(0):
                return
        time.sleep(0.001)
    raise TimeoutError(f"{broker.name} does not answer")


def await_end_offset(broker: Broker, topic: str) -> None:
    """Wait until the first partition of a topic returns its latest offset."""
    partition = wire.i32(0) + wire.i32(-1) + wire.i64(-1)
    body = wire.i32(-1) + wire.i8(0) + wire.array([wire.string(topic) + wire.array([partition])])
    # The error follows the correlation id, the throttle time, two lengths, the topic and the partition's index.
    await_answer(broker, wire.request(wire.LIST_OFFSETS, 5, body), 20 + len(wire.string(topic)))


def under_load(broker: Broker, gigabytes: float) -> Figures:
    """Measure producing, consuming, latency and transactions."""
    bootstrap, pids = broker.bootstrap, [broker.process.pid]
    for topic in ("large", "ticks", "transactions"):
        create(bootstrap, topic, 3 if topic == "transactions" else 1)
    count = records_in(gigabytes)
    figures = costed("produce", pids, gigabytes, lambda: load("produce", bootstrap, "large", count, RECORD, BATCH))
    read = min(1.0, gigabytes)
    figures |= costed("consume", pids, read, lambda: load("consume", bootstrap, "large", records_in(read)))
    figures |= latency(bootstrap, "ticks", 4)
    # The first transactions create the coordinator's topic.
    load("transact", bootstrap, "transactions", 20, 100)
    seconds = load("transact", bootstrap, "transactions", TRANSACTIONS, 100)["seconds"]
    return figures | {"transaction": 1000 * seconds / TRANSACTIONS}


def one(kind: str, folder: Path, settings: dict[str, str], scale: float) -> Figures:
    """Measure one broker, from its second start on."""
    with contextlib.ExitStack() as stack:

        def start() -> Broker:
            if kind == "kafka":
                broker = start_kafka(folder, settings, jvm=JVM, seconds=300)
            else:
                broker = start_strandline(folder, settings, seconds=300)
            stack.callback(broker.kill)
            await_answer(broker, wire.request(wire.API_VERSIONS, 0), 4)
            return broker

        start().stop()
        began = time.monotonic()
        broker = start()
        figures = {"start": 1000 * (time.monotonic() - began)}
        time.sleep(3)
        figures["resident"] = resident_mib(broker.process.pid)
        figures |= under_load(broker, scale * PRODUCED)
        broker.kill()
        began = time.monotonic()
        await_end_offset(start(), "large")
        return figures | {"recovery": time.monotonic() - began}


def three(kind: str, folder: Path, settings: dict[str, str], scale: float) -> Figures:
    """Measure a partition on three brokers."""
    nodes = Nodes(folder, settings, kind=KafkaAsShipped if kind == "kafka" else Ours)
    try:
        create(nodes.bootstrap, "large", replicas=3)
        pids = [node.process.pid for node in nodes.all if node.process is not None]
        gigabytes = scale * REPLICATED
        count = records_in(gigabytes)
        return costed("three", pids, gigabytes, lambda: load("produce", nodes.bootstrap, "large", count, RECORD, BATCH))
    finally:
        nodes.kill()


def main() -> None:
    """Measure, and print or write the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=RUNS)
    parser.add_argument("--peers", choices=["both", "kafka", "strandline"], default="both")
    parser.add_argument("--scale", type=float, default=1.0)
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="a config of the brokers")
    parser.add_argument("--write", action="store_true", help="write the table into the benchmarks page")
    chosen = parser.parse_args()
    os.environ.setdefault("STRANDLINE_BIN", str(Path(sys.executable).with_name("strandline")))
    settings = dict(setting.split("=", 1) for setting in chosen.set)
    runs: dict[str, list[Figures]] = {"kafka": [], "strandline": []}
    kinds = list(runs) if chosen.peers == "both" else [chosen.peers]
    for measure, _, kind in itertools.product((one, three), range(chosen.runs), kinds):
        with tempfile.TemporaryDirectory(prefix=f"bench-{kind}-") as folder:
            figures = measure(kind, Path(folder), settings, chosen.scale)
        # Otherwise the next run would wait while the file system frees the blocks of this one.
        os.sync()
        print(kind, {name: shown(value) for name, value in figures.items()}, file=sys.stderr)
        runs[kind].append(figures)
    theirs, ours = map(collected, runs.values())
    rows = []
    for name, label in ROWS.items():
        is_rate = name.endswith("rate")
        better = times(ours[name], theirs[name]) if is_rate else times(theirs[name], ours[name])
        sizes = {"produced": chosen.scale * PRODUCED, "replicated": chosen.scale * REPLICATED}
        rows.append([label.format(**sizes), cell(theirs[name]), cell(ours[name]), better])
    publish("broker", table(["", "Apache Kafka 4.4.0", "Strandline", "Improvement factor"], rows), write=chosen.write)


if __name__ == "__main__":
    main()
