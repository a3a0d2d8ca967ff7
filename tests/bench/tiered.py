"""Measures topics with remote records in an object store: how fast they are read, and what copies cost.

    python tests/bench/tiered.py [--store folder|s3] [--gb 0.5] [--rounds 5] [--only reading] [--write]

The store is a folder, or SeaweedFS on this machine (`make engines` installs it).

The broker is the one in `STRANDLINE_BIN`, or that of the wheel, in a process of its own.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pyarrow  # noqa: F401  (Otherwise the first scan would import it.)

import strandline as sl

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from process import cpu_seconds
from report import RUNS, Figures, cell, collected, publish, table

from support.brokers import Broker, java_command, start_strandline
from support.seaweed import seaweed
from support.tools import MAINS

#: The size of a record.
SIZE = 1024
SEGMENT = 64 << 20
#: How many bytes a consumer requests at once.
FETCH = 8 << 20
#: The MB a second of the load that copies may slow down, and how long it lasts in seconds.
RATE, SECONDS = 100, 5
#: How many bytes a load at full speed sends.
FLOOD = 1 << 30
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


def reading(kind: str, size: int) -> Iterator[tuple[str, Figures]]:
    """Yield the figures of each way to read a topic that is in the store, with a new broker."""
    count = size // SIZE
    with running(kind) as (broker, store), sl.connect(broker.bootstrap, store=store) as connected:
        pid = broker.process.pid

        def consumed(consumer: Callable[[str, str, int], float], topic: str) -> Figures:
            before = cpu_seconds(pid)
            with memory(pid) as seen:
                rate = consumer(broker.bootstrap, topic, count)
            return {"rate": rate, "cpu": (cpu_seconds(pid) - before) / (size / 1e9), "memory": max(seen) - seen[0]}

        old = {"remote_storage_enable": True, "local_retention_bytes": 1, "retention_ms": -1}
        connected.admin().create_topic("new", segment_bytes=SEGMENT)
        connected.admin().create_topic("old", segment_bytes=SEGMENT, **old)
        for topic in ("new", "old"):
            client("produce", broker.bootstrap, topic, count, SIZE, 1 << 20)
        wait_until_copied(broker, "old")
        os.sync()
        # Copies in a folder are not in the page cache until they are read.
        yield "kcat, remote records, the first time", consumed(c_consumer, "old")
        for name, consumer in (("kcat", c_consumer), ("Java's consumer", java_consumer)):
            yield f"{name}, remote records", consumed(consumer, "old")
            yield f"{name}, records on the broker", consumed(consumer, "new")

        def scanned(topic: sl.Topic | sl.DataDirTopic) -> Figures:
            with memory("self") as seen:
                began = time.monotonic()
                rows = sum(batch.num_rows for batch in topic.scan().to_batches())
                return {"rate": rows * SIZE / 1e6 / (time.monotonic() - began), "memory": max(seen) - seen[0]}

        yield "`topic.scan()` to Arrow", scanned(connected.topic("old"))
        url, options = store["url"], {key: value for key, value in store.items() if key != "url"}
        yield "`open_log` to Arrow", scanned(sl.open_log(url, **options).topic("old"))


def reading_table(kind: str, size: int, rounds: int) -> str:
    """Return the table of reads. The memory is the broker's for a consumer, and the client's for a scan."""
    runs = [dict(reading(kind, size)) for _ in range(rounds)]
    found = {label: collected(run[label] for run in runs) for label in runs[0]}
    rows = ([label, *(cell(figures[name]) for name in ("rate", "cpu", "memory"))] for label, figures in found.items())
    return table([f"`--store {kind}`", "MB/s", "broker CPU, s/GB", "more memory, MB"], rows)


def copied_share(store: dict[str, str], topic: str, data_dir: Path) -> float:
    """Return how many per cent of the closed segments of a topic are in the store."""
    open_segment = max(int(path.stem) for path in (data_dir / f"{topic}-0").glob("*.log"))
    options = {key: value for key, value in store.items() if key != "url"}
    return 100 * sl.open_log(store["url"], **options).topic(topic).ranges[0][1] / open_segment


def copying(kind: str, rounds: int) -> str:
    """Return the table of a load while its segments are copied, and while they are not."""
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
                if is_copied:
                    figures[f"copied_{load}"] = copied_share(store, name, broker.data_dir)
                connected.admin().delete_topic(name)
            found[is_copied].append(figures)
    labels = {
        "cores_steady": f"a load of {RATE} MB/s: cores of the broker",
        "p50": "the same, p50, ms",
        "p99": "the same, p99, ms",
        "copied_steady": "the same, uploaded when it ends, %",
        "mb_per_second": "a load at full speed, MB/s",
        "copied_produce": "the same, uploaded when it ends, %",
    }
    rows = ([label, *(cell(collected(runs)[name]) for runs in found.values())] for name, label in labels.items())
    return table([f"`--store {kind}`", "without uploads", "with uploads"], rows)


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--store", choices=["folder", "s3"], default="folder")
    parser.add_argument("--gb", type=float, default=0.5)
    parser.add_argument("--rounds", type=int, default=RUNS)
    parser.add_argument("--only", choices=["reading", "copying"], help="measure only this part")
    parser.add_argument("--write", action="store_true", help="write the table into docs/benchmarks.md")
    given = parser.parse_args()
    os.environ.setdefault("STRANDLINE_BIN", str(Path(sys.executable).with_name("strandline")))
    if given.only != "copying":
        publish(
            f"reading-{given.store}", reading_table(given.store, int(given.gb * 1e9), given.rounds), write=given.write
        )
    if given.only != "reading":
        # The page has the uploads to a folder only.
        publish("copying", copying(given.store, given.rounds), write=given.write and given.store == "folder")


if __name__ == "__main__":
    main()
