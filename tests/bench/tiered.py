"""Measures topics with remote records in an object store: how fast they are read, and what copies cost.

    python tests/bench/tiered.py [--store folder|s3] [--gb 1] [--rounds 3] [--only reading]

The store is a folder, or SeaweedFS on this machine (`make engines` installs it).

Prints figures for docs/benchmarks.md. The broker is the one in `STRANDLINE_BIN`,
or that of the wheel, in a process of its own.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import strandline as sl

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from process import busy_seconds, cpu_seconds

from support.brokers import Broker, java_command, start_strandline
from support.seaweed import seaweed
from support.tools import MAINS

#: The size of a record.
SIZE = 1024
SEGMENT = 64 << 20
#: How many bytes a consumer requests at once.
FETCH = 8 << 20
#: The MB a second of the load that copies may slow down, and how long it lasts in seconds.
RATE, SECONDS = 100, 10
#: How many bytes a load at full speed sends.
FLOOD = 2 << 30
#: How many seconds the last copies may take.
PATIENCE = 120


def client(*arguments: object, **options: object) -> dict[str, float]:
    """Run librdkafka, and return what it measured."""
    command = [sys.executable, str(Path(__file__).with_name("load.py")), *map(str, arguments)]
    done = subprocess.run(command, check=True, capture_output=True, text=True, **options)  # type: ignore[call-overload]
    figures: dict[str, float] = json.loads(done.stdout)
    return figures


def java_consumer(bootstrap: str, topic: str, count: int) -> float:
    """Return how many MB a second Java's consumer reads, after it got its partition."""
    command = java_command(MAINS["consumer-perf"], jvm=["-Xmx1G", "-XX:+UseSerialGC"])
    command += ["--bootstrap-server", bootstrap, "--topic", topic, "--num-records", str(count), "--hide-header"]
    done = subprocess.run([*command, "--fetch-size", str(FETCH)], check=True, capture_output=True, text=True)
    mib_a_second = done.stdout.splitlines()[-1].split(",")[8]
    return float(mib_a_second) * (1 << 20) / 1e6


def c_consumer(bootstrap: str, topic: str, count: int) -> float:
    """Return how many MB a second kcat reads, from its start to its end. It prints nothing."""
    command = ["kcat", "-C", "-q", "-b", bootstrap, "-t", topic, "-p", "0", "-o", "beginning", "-c", str(count)]
    # Otherwise librdkafka pauses for a second whenever its queue is full.
    queue = ["queued.min.messages=1000000", "queued.max.messages.kbytes=1048576"]
    configs = [*queue, f"fetch.message.max.bytes={FETCH}", "fetch.wait.max.ms=10"]
    began = time.monotonic()
    subprocess.run([*command, "-f", "", *(f"-X{config}" for config in configs)], check=True, timeout=600)
    return count * SIZE / 1e6 / (time.monotonic() - began)


def children_cpu_seconds() -> float:
    """Return the processor time of the child processes that have ended."""
    times = os.times()
    return times.children_user + times.children_system


def wait_until_copied(broker: Broker, topic: str) -> None:
    """Wait until only the open segment of a topic is on the broker's disk."""
    deadline = time.monotonic() + PATIENCE
    while len(list((broker.data_dir / f"{topic}-0").glob("*.log"))) > 1:
        assert time.monotonic() < deadline, f"not all segments were copied within {PATIENCE} s"
        time.sleep(0.1)


@contextmanager
def memory(process: int | str) -> Iterator[list[float]]:
    """Collect how many MB a process has allocated, without mapped files, until the end of the block."""
    seen: list[float] = []
    done = threading.Event()

    def watch() -> None:
        while not done.wait(0.02):
            status = Path(f"/proc/{process}/status").read_text(encoding="ascii")
            seen.append(int(status.partition("RssAnon:")[2].split()[0]) / 1000)

    watcher = threading.Thread(target=watch)
    watcher.start()
    try:
        yield seen
    finally:
        done.set()
        watcher.join()


@contextmanager
def opened(kind: str, folder: Path) -> Iterator[dict[str, str]]:
    """Open an object store in a folder, and return its URL and options."""
    if kind == "folder":
        yield {"url": f"file://{folder}"}
    else:
        with seaweed(folder) as server:
            yield {"url": "s3://bucket/old", **server.options()}


@contextmanager
def running(kind: str) -> Iterator[tuple[Broker, dict[str, str]]]:
    """Run a broker that copies closed segments to a store at once, and deletes them from its disk if it may."""
    with tempfile.TemporaryDirectory() as folder, opened(kind, Path(folder) / "store") as store:
        settings = {
            "remote.log.storage.system.enable": "true",
            "object.store.url": store["url"],
            "object.store.options": ",".join(f"{key}={value}" for key, value in store.items() if key != "url"),
            "remote.log.manager.task.interval.ms": "200",
            "log.retention.check.interval.ms": "200",
            # The files of deleted topics would fill the disk.
            "log.segment.delete.delay.ms": "0",
        }
        broker = start_strandline(Path(folder), settings)
        try:
            yield broker, store
        finally:
            broker.stop()


def reading(kind: str, size: int) -> Iterator[tuple[str, float]]:
    """Measure reads of a topic that is in the store."""
    count = size // SIZE
    with running(kind) as (broker, store), sl.connect(broker.bootstrap, store=store) as connected:
        pid = broker.process.pid

        def consumed(
            consumer: Callable[[str, str, int], float], topic: str, what: str, runs: int = 3
        ) -> Iterator[tuple[str, float]]:
            before = cpu_seconds(pid), children_cpu_seconds(), busy_seconds()
            with memory(pid) as seen:
                speed = statistics.median(consumer(broker.bootstrap, topic, count) for _ in range(runs))
            after = cpu_seconds(pid), children_cpu_seconds(), busy_seconds()
            yield f"{what}, MB/s", speed
            for who, first, last in zip(("the broker", "the client", "all programs"), before, after, strict=True):
                yield f"the same, cpu of {who}, s/GB", (last - first) / (runs * size / 1e9)
            yield "the same, memory of the broker, MB", max(seen) - seen[0]

        old = {"remote_storage_enable": True, "local_retention_bytes": 1, "retention_ms": -1}
        connected.admin().create_topic("new", segment_bytes=SEGMENT)
        connected.admin().create_topic("old", segment_bytes=SEGMENT, **old)
        for topic in ("new", "old"):
            client("produce", broker.bootstrap, topic, count, SIZE, 1 << 20)
        wait_until_copied(broker, "old")
        os.sync()
        # Copies in a folder are not in the page cache until they are read.
        yield from consumed(c_consumer, "old", "C consumer of remote records, the first time", runs=1)
        for name, consumer in (("C consumer", c_consumer), ("Java's consumer", java_consumer)):
            yield from consumed(consumer, "old", f"{name} of remote records")
            yield from consumed(consumer, "new", f"{name} of records on the broker")

        def scanned(topic: sl.Topic | sl.DataDirTopic) -> float:
            began, rows = time.monotonic(), 0
            for batch in topic.scan().to_batches():
                rows += batch.num_rows
            return rows * SIZE / 1e6 / (time.monotonic() - began)

        with memory("self") as seen:
            yield "`topic.scan()` to Arrow, MB/s", statistics.median(scanned(connected.topic("old")) for _ in range(3))
        yield "the same, memory, MB", max(seen) - seen[0]
        url, options = store["url"], {key: value for key, value in store.items() if key != "url"}
        yield (
            "`open_log` to Arrow, MB/s",
            statistics.median(scanned(sl.open_log(url, **options).topic("old")) for _ in range(3)),
        )


def copied_share(store: dict[str, str], topic: str, data_dir: Path) -> float:
    """Return how many per cent of the closed segments of a topic are in the store."""
    open_segment = max(int(path.stem) for path in (data_dir / f"{topic}-0").glob("*.log"))
    options = {key: value for key, value in store.items() if key != "url"}
    return 100 * sl.open_log(store["url"], **options).topic(topic).ranges[0][1] / open_segment


def copying(kind: str, rounds: int) -> Iterator[tuple[str, float]]:
    """Measure a load while its segments are copied, and while they are not."""
    found: dict[bool, list[dict[str, float]]] = {False: [], True: []}
    loads: dict[str, tuple[int, ...]] = {
        "steady": (SECONDS, RATE * 1000, 1000),
        "produce": (FLOOD // SIZE, SIZE, 1 << 20),
    }
    with running(kind) as (broker, store), sl.connect(broker.bootstrap, store=store) as connected:
        for number in range(2 * rounds):
            is_copied = number % 2 == 1
            figures: dict[str, float] = {}
            for load, parameters in loads.items():
                name = f"{load}-{number}"
                connected.admin().create_topic(name, remote_storage_enable=is_copied, segment_bytes=SEGMENT)
                # The disk first completes the work of the last round.
                os.sync()
                before, begun = cpu_seconds(broker.process.pid), time.monotonic()
                figures |= client(load, broker.bootstrap, name, *parameters)
                used = cpu_seconds(broker.process.pid) - before
                figures[f"cores_{load}"] = used / (time.monotonic() - begun)
                figures[f"copied_{load}"] = copied_share(store, name, broker.data_dir) if is_copied else 0
                connected.admin().delete_topic(name)
            found[is_copied].append(figures)
    for title, what in (
        (f"p50 of a load of {RATE} MB/s, ms", "p50"),
        (f"p99 of a load of {RATE} MB/s, ms", "p99"),
        (f"cores of the broker at {RATE} MB/s", "cores_steady"),
        ("a load at full speed, MB/s", "mb_per_second"),
    ):
        for is_copied, suffix in ((False, ""), (True, ", while it is copied")):
            yield title + suffix, statistics.median(figures[what] for figures in found[is_copied])
    for load, what in (("steady", f"of {RATE} MB/s"), ("produce", "at full speed")):
        shares = (figures[f"copied_{load}"] for figures in found[True])
        yield f"copied when a load {what} ends, %", statistics.median(shares)


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--store", choices=["folder", "s3"], default="folder")
    parser.add_argument("--gb", type=float, default=1)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--only", choices=["reading", "copying"], help="measure only this part")
    given = parser.parse_args()
    print(f"| remote records in a store ({given.store}) | |\n|---|---|")
    parts: dict[str, Callable[[], Iterator[tuple[str, float]]]] = {
        "reading": lambda: reading(given.store, int(given.gb * 1e9)),
        "copying": lambda: copying(given.store, given.rounds),
    }
    for name, part in parts.items():
        if given.only in (None, name):
            for what, figure in part():
                print(f"| {what} | {figure:.3g} |", flush=True)


if __name__ == "__main__":
    main()
