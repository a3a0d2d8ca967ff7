"""Measures copies of a cluster in this process: how long a fork takes, its disk space, and how long producers wait.

    python tests/bench/forks.py [--gb 10]

Prints the table of docs/benchmarks.md.
"""

import argparse
import os
import statistics
import threading
import time
from collections.abc import Callable
from pathlib import Path

import strandline as sl

ROUNDS = 20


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


def small() -> float:
    """Return the median time to fork a cluster with 10 topics, as a test would."""
    with sl.Cluster() as cluster:
        for number in range(10):
            cluster.create_topic(f"t{number}")
        with cluster.producer() as producer:
            for number in range(1000):
                producer.send(f"t{number % 10}", str(number))
        return statistics.median(fork_and_close(cluster)[0] for _ in range(ROUNDS))


def large(size: int) -> tuple[float, float, float, float]:
    """Return the time and MB to fork a cluster with `size` bytes, and the longest wait of a producer."""
    with sl.Cluster() as cluster:
        cluster.create_topic("log", partitions=10)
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
            time.sleep(1)
            alone = max(waits)
            waits.clear()
            copies = [fork_and_close(cluster) for _ in range(5)]
        finally:
            done.set()
            writer.join()
        return statistics.median(took for took, _ in copies), max(size for _, size in copies) / 1e6, alone, max(waits)


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--gb", type=float, default=10)
    size = int(parser.parse_args().gb * 1e9)
    took, space, alone, wait = large(size)
    print("| copies of a cluster in this process | |\n|---|---|")
    print(f"| fork of 10 topics with 1,000 records, ms | {small():.3g} |")
    print(f"| fork of {size / 1e9:.3g} GB, ms | {took:.3g} |")
    print(f"| the same, new space on the disk, MB | {space:.3g} |")
    print(f"| longest wait of a producer for an acknowledgement meanwhile, ms | {wait:.3g} |")
    print(f"| the same in a second without forks, ms | {alone:.3g} |")


if __name__ == "__main__":
    main()
