"""Measures copies of a cluster in this process: how long a fork takes, its disk space, and how long producers wait.

python tests/bench/forks.py [--gb 10] [--write]
"""

import argparse
import os
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from report import RUNS, Figures, collected, of_figures, publish

import strandline as sl


def milliseconds(work: Callable[[], object]) -> float:
    """Return how long `work` takes."""
    began = time.perf_counter()
    work()
    return (time.perf_counter() - began) * 1000


def new_bytes(folder: Path) -> int:
    """Return the disk space of the files that only this folder has."""
    files = (Path(parent) / name for parent, _, names in os.walk(folder) for name in names)
    return sum(stat.st_blocks * 512 for stat in map(Path.stat, files) if stat.st_nlink == 1)


def fork_and_close(cluster: sl.Cluster) -> tuple[float, int]:
    """Fork a cluster; return how long that takes, and the new bytes on the disk."""
    began = time.perf_counter()
    with cluster.fork() as copy:
        took = (time.perf_counter() - began) * 1000
        return took, new_bytes(copy.data_dir)


def small() -> Iterator[Figures]:
    """Yield the time to fork a cluster with 10 topics, as a test would."""
    with sl.Cluster() as cluster:
        for number in range(10):
            cluster.create_topic(f"t{number}")
        with cluster.producer() as producer:
            for number in range(1000):
                producer.send(f"t{number % 10}", str(number))
        for _ in range(RUNS):
            yield {"fork of 10 topics with 1,000 records, ms": fork_and_close(cluster)[0]}


def large(size: int) -> Iterator[Figures]:
    """Yield the time and MB to fork a cluster with `size` bytes, and the longest wait of a producer."""
    with sl.Cluster() as cluster:
        cluster.create_topic("log", num_partitions=10)
        value = os.urandom(100_000)
        with cluster.producer(linger_ms=0) as producer:
            for _ in range(size // len(value)):
                producer.send("log", value)
        waits: list[float] = []
        done = threading.Event()

        def write() -> None:
            with cluster.producer(linger_ms=0) as producer:
                while not done.is_set():
                    waits.append(milliseconds(producer.send("log", b"x").result))

        writer = threading.Thread(target=write)
        writer.start()
        try:
            for _ in range(RUNS):
                waits.clear()
                time.sleep(1)
                alone = max(waits)
                waits.clear()
                took, space = fork_and_close(cluster)
                yield {
                    f"fork of {size / 1e9:.3g} GB, ms": took,
                    "the same, new space on the disk, MB": space / 1e6,
                    "longest wait of a producer for an acknowledgement meanwhile, ms": max(waits),
                    "the same in a second without forks, ms": alone,
                }
        finally:
            done.set()
            writer.join()


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--gb", type=float, default=10)
    parser.add_argument("--write", action="store_true", help="write the table into docs/benchmarks.md")
    given = parser.parse_args()
    publish("forks", of_figures("", collected([*small(), *large(int(given.gb * 1e9))])), write=given.write)


if __name__ == "__main__":
    main()
