"""Replays an uncached backlog from imitated cloud volumes, and measures live traffic beside it.

replay.py [--write] [--gigabytes N] [--setups NAME,...] [--volumes MB_PER_SECOND,...]

Requires root, kcat and the packages that cloud_volume.sh names.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from clusters import SYSTEMS, Cluster, running
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient, OffsetSpec
from measures import latency
from readme import update_readme
from report import RUNS, Figures, Runs, cell, collected, publish, table

import strandline as sl
from support.topics import at, create

VOLUME_SCRIPT = Path(__file__).with_name("cloud_volume.sh")
RECORD_BYTES = 10_000
WIDE_PARTITIONS = 100
REPLAYS = 8
LATENCY_SECONDS = 8
#: Strandline skips the CRC of records that it has verified within this time.
TRUST_SECONDS = 10
DEFAULT_READ_AHEAD_KIB = 128
#: Without these settings, librdkafka pauses for a second whenever its queue is full.
KCAT_SETTINGS = ["fetch.wait.max.ms=10", "queued.min.messages=2000000", "queued.max.messages.kbytes=2000000"]


class Setup(NamedTuple):
    title: str
    system: str
    read_ahead_kib: int
    settings: dict[str, str]


SETUPS = {
    "kafka": Setup(SYSTEMS["kafka"], "kafka", DEFAULT_READ_AHEAD_KIB, {}),
    "tuned": Setup("Kafka, tuned", "kafka", 4096, {"num.network.threads": "16"}),
    "strandline": Setup(SYSTEMS["strandline"], "strandline", DEFAULT_READ_AHEAD_KIB, {}),
}


@contextmanager
def read_ahead(kibibytes: int) -> Iterator[None]:
    """Set the volume's read-ahead for the files that are opened in this block."""
    setting = Path(os.environ["READ_AHEAD_FILE"])
    previous = setting.read_text()
    setting.write_text(str(kibibytes))
    try:
        yield
    finally:
        setting.write_text(previous)


def segments(directory: Path, topic: str, partition: int | str = "*") -> list[Path]:
    return sorted(directory.glob(f"**/{topic}-{partition}/*.log"))


def evict(files: Iterable[Path]) -> None:
    """Drop the files' clean pages from the page cache."""
    for path in files:
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def time_file_reads(files: list[Path]) -> float:
    """Return how many seconds it takes to read uncached files in order, in 1 MiB blocks."""
    evict(files)
    buffer = bytearray(1 << 20)

    start = time.monotonic()
    for path in files:
        with path.open("rb", buffering=0) as file:
            while file.readinto(buffer):
                pass
    return time.monotonic() - start


def bytes_from_disk(cluster: Cluster) -> int:
    """Return how many bytes the brokers have read from the disk."""
    total = 0
    for pid in cluster.pids:
        counters = dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text().splitlines())
        total += int(counters["read_bytes"])
    return total


def fill(cluster: Cluster, topic: str, partitions: int, count: int) -> None:
    create(cluster.bootstrap, topic, partitions)
    producer = Producer({**at(cluster.bootstrap), "batch.size": 128 << 10, "linger.ms": 20})
    value = os.urandom(RECORD_BYTES)

    for number in range(count):
        producer.produce(topic, value, partition=number // 12 % partitions)
        if number % 5000 == 0:
            producer.flush()

    assert producer.flush(120) == 0
    os.sync()


def consume(cluster: Cluster, topic: str, *options: str) -> None:
    """Read a topic from its beginning with kcat, and discard the records."""
    command = ["kcat", "-q", "-C", "-b", cluster.bootstrap, "-t", topic, "-o", "beginning", "-f", "", *options]
    for setting in KCAT_SETTINGS:
        command += ["-X", setting]
    subprocess.run(command, check=True, timeout=300)


def replay(cluster: Cluster, topic: str, count: int) -> Figures:
    """Replay an uncached topic with one consumer."""
    files = segments(cluster.directory, topic)
    size = sum(path.stat().st_size for path in files)
    evict(files)

    bytes_before = bytes_from_disk(cluster)
    start = time.monotonic()
    consume(cluster, topic, "-c", str(count))
    seconds = time.monotonic() - start

    # Pages that the broker still has mapped cannot be evicted, so only the bytes from the disk count.
    loaded = bytes_from_disk(cluster) - bytes_before
    return {f"{topic} speed": min(size, loaded) / 1e6 / seconds, f"{topic} amplification": loaded / size}


def latency_beside_replays(cluster: Cluster) -> Figures:
    """Measure live traffic while several consumers replay the wide topic's partitions in a loop."""
    is_done = threading.Event()

    def replay_partitions(first: int) -> None:
        partition = first
        while not is_done.is_set():
            evict(segments(cluster.directory, "wide", partition))
            consume(cluster, "wide", "-p", str(partition), "-e")
            partition = partition + REPLAYS if partition + REPLAYS < WIDE_PARTITIONS else first

    with ThreadPoolExecutor(REPLAYS) as pool:
        replays = [pool.submit(replay_partitions, first) for first in range(REPLAYS)]
        bytes_before = bytes_from_disk(cluster)
        start = time.monotonic()
        try:
            figures = latency(cluster.bootstrap, "ticks", LATENCY_SECONDS)
            speed = (bytes_from_disk(cluster) - bytes_before) / 1e6 / (time.monotonic() - start)
        finally:
            is_done.set()

    for finished in replays:
        finished.result()
    return {"p50": figures["p50"], "p99": figures["p99"], "replays speed": speed}


def measure_broker(setup: Setup, count: int) -> Runs:
    runs = []
    with read_ahead(setup.read_ahead_kib), running(setup.system, replicated=False, overrides=setup.settings) as cluster:
        create(cluster.bootstrap, "ticks")
        fill(cluster, "narrow", 1, count)
        fill(cluster, "wide", WIDE_PARTITIONS, count)

        # Warm up the JVM.
        consume(cluster, "narrow", "-c", str(count))
        consume(cluster, "wide", "-c", str(count))
        last_read = time.monotonic()
        latency(cluster.bootstrap, "ticks", 4)

        for _ in range(RUNS):
            if setup.system == "strandline":
                files = segments(cluster.directory, "narrow")
                size = sum(path.stat().st_size for path in files)
                runs.append({"files speed": size / 1e6 / time_file_reads(files)})
                time.sleep(max(0, last_read + TRUST_SECONDS - time.monotonic()))

            runs.append(replay(cluster, "narrow", count))
            runs.append(replay(cluster, "wide", count))
            last_read = time.monotonic()

        runs.append(latency_beside_replays(cluster))
    return collected(runs)


def leader_epochs(cluster: Cluster) -> list[int]:
    """Return the leader epoch of each partition of the wide topic and of the live topic."""
    partitions = [TopicPartition("wide", index) for index in range(WIDE_PARTITIONS)] + [TopicPartition("ticks", 0)]
    admin = AdminClient(at(cluster.bootstrap))
    futures = admin.list_offsets(dict.fromkeys(partitions, OffsetSpec.latest()))
    return [futures[partition].result(30).leader_epoch for partition in partitions]


def measure_three_nodes(count: int) -> Runs:
    """Measure replicated live traffic on three Strandline nodes that share the volume, and check their stability."""
    with read_ahead(DEFAULT_READ_AHEAD_KIB), running("strandline", replicated=True, overrides={}) as cluster:
        create(cluster.bootstrap, "ticks", replicas=3)
        fill(cluster, "wide", WIDE_PARTITIONS, count)
        epochs = leader_epochs(cluster)

        figures = latency_beside_replays(cluster)

        assert leader_epochs(cluster) == epochs, "the replays caused a failover"
        for log in cluster.directory.glob("**/broker.log"):
            errors = [line for line in log.read_text().splitlines() if " ERROR " in line]
            assert not errors, f"{log}: {errors}"
    return collected([figures])


def time_scan(path: str) -> float:
    """Return how many seconds a new process takes to read a data directory into Arrow."""
    program = (
        "import sys, time, pyarrow, strandline; start = time.monotonic(); "
        "strandline.open_log(sys.argv[1]).topic('events').to_pyarrow(); print(time.monotonic() - start)"
    )
    return float(subprocess.check_output([sys.executable, "-c", program, path]))


def measure_scan(megabytes: float) -> Runs:
    runs = []
    with read_ahead(DEFAULT_READ_AHEAD_KIB), tempfile.TemporaryDirectory() as path:
        with sl.open_cluster(path) as cluster, cluster.producer(compression_type="none") as producer:
            cluster.create_topic("events", num_partitions=4)
            value = os.urandom(500)
            for number in range(int(megabytes * 1e6) // len(value)):
                producer.send("events", value, partition=number // 1000 % 4)

        os.sync()
        files = segments(Path(path), "events")
        size = sum(file.stat().st_size for file in files) / 1e6
        for _ in range(RUNS):
            files_speed = size / time_file_reads(files)
            evict(files)
            runs.append({"files speed": files_speed, "scan speed": size / time_scan(path)})
    return collected(runs)


def measure_volume(setups: list[str], gigabytes: float, *, with_three_nodes: bool) -> dict[str, Runs]:
    """Run every measurement on the volume that contains TMPDIR."""
    count = int(gigabytes * 1e9 / RECORD_BYTES)
    results = {name: measure_broker(SETUPS[name], count) for name in setups}
    results["scan"] = measure_scan(gigabytes * 1000)
    if with_three_nodes:
        results["three nodes"] = measure_three_nodes(count)
    return results


def on_volume(megabytes_per_second: str, arguments: list[str]) -> dict[str, Runs]:
    """Run this script on a new volume, and return its measurements."""
    command = [VOLUME_SCRIPT, megabytes_per_second, sys.executable, __file__, "--on-volume", *arguments]
    results: dict[str, Runs] = json.loads(subprocess.check_output(command).splitlines()[-1])
    return results


def speed_table(volumes: dict[str, dict[str, Runs]], setups: list[str]) -> str:
    rows = []
    for volume, results in volumes.items():
        files = cell(results["strandline"]["files speed"])
        for topic, label in [("narrow", "one partition"), ("wide", f"{WIDE_PARTITIONS} partitions")]:
            speeds = [cell(results[name][f"{topic} speed"]) for name in setups]
            rows.append([f"{volume} MB/s volume, {label}", files, *speeds])

        scan = results["scan"]
        scan_speeds = [cell(scan["scan speed"]) if name == "strandline" else "-" for name in setups]
        rows.append([f"{volume} MB/s volume, `to_pyarrow()`", cell(scan["files speed"]), *scan_speeds])

    return table(["Uncached read (MB/s)", "Reading the files", *(SETUPS[name].title for name in setups)], rows)


def latency_table(volumes: dict[str, dict[str, Runs]], setups: list[str]) -> str:
    titles = {name: SETUPS[name].title for name in setups} | {"three nodes": "Strandline, three nodes"}

    rows = []
    for volume, results in volumes.items():
        for name, title in titles.items():
            if name in results:
                figures = [cell(results[name][figure]) for figure in ("p50", "p99", "replays speed")]
                rows.append([f"{volume} MB/s volume", title, *figures])

    return table(["Beside eight replays", "Broker", "p50 (ms)", "p99 (ms)", "Replays (MB/s)"], rows)


def largest_amplification(volumes: dict[str, dict[str, Runs]]) -> str:
    ratios: list[float] = []
    for results in volumes.values():
        ratios += results["strandline"]["narrow amplification"] + results["strandline"]["wide amplification"]
    return f"Strandline read at most {max(ratios):.2f} bytes from the disk per byte of a replayed topic."


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--write", action="store_true")
    parser.add_argument("--gigabytes", type=float, default=0.5)
    parser.add_argument("--setups", default=",".join(SETUPS), help="must include strandline")
    parser.add_argument("--volumes", default="125,1000")
    parser.add_argument("--on-volume", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("--three-nodes", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    setups = options.setups.split(",")

    if options.on_volume:
        print(json.dumps(measure_volume(setups, options.gigabytes, with_three_nodes=options.three_nodes)))
        return

    volumes = {}
    for volume in options.volumes.split(","):
        # Three nodes share only the slow volume.
        three_nodes = ["--three-nodes"] if volume == "125" else []
        arguments = [f"--gigabytes={options.gigabytes}", f"--setups={options.setups}", *three_nodes]
        volumes[volume] = on_volume(volume, arguments)

    tables = [speed_table(volumes, setups), largest_amplification(volumes), latency_table(volumes, setups)]
    publish("replay", *tables, write=options.write)
    if options.write:
        update_readme()


if __name__ == "__main__":
    main()
