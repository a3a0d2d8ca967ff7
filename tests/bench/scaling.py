"""Measures how broker CPU usage scales with 10x the partitions and 10x the data. Prints a table.

scaling.py [--write]
"""

import argparse
import os
import tempfile
import time
from pathlib import Path

from process import cpu_seconds
from report import RUNS, cell, publish, table, times

import strandline as sl

BATCHES = 60_000
RECOVERED_PARTITIONS = 20
RECORD_BYTES = 10_000


def microseconds_per_batch(partitions: int) -> float:
    """Return the broker's CPU time per batch, while repeatedly writing and reading one small batch per partition."""
    with sl.Cluster(isolation="process") as cluster:
        cluster.create_topic("meters", partitions)
        producer = cluster.producer(linger_ms=1000, batch_size=1024)
        messages = iter(cluster.consumer("meters", start="earliest", fetch_min_bytes=partitions * 200))

        def run_round() -> None:
            for partition in range(partitions):
                producer.send("meters", b"7" * 200, partition=partition)
            producer.flush()
            for _ in range(partitions):
                next(messages)

        # The first round creates the logs.
        run_round()
        before = cpu_seconds(cluster.brokers[0].pid)
        for _ in range(BATCHES // partitions):
            run_round()
        return (cpu_seconds(cluster.brokers[0].pid) - before) / BATCHES * 1e6


def restart_milliseconds(megabytes: int) -> list[float]:
    """Return the CPU time that a killed broker needs to restart and recover every partition, for each run."""
    records = megabytes * 1_000_000 // RECORD_BYTES
    value = os.urandom(RECORD_BYTES)
    config = {"log.flush.offset.checkpoint.interval.ms": 2000}
    with (
        tempfile.TemporaryDirectory() as directory,
        sl.Cluster(directory, isolation="process", config=config) as cluster,
    ):
        topic = cluster.create_topic("events", RECOVERED_PARTITIONS)
        with cluster.producer() as producer:
            for number in range(records):
                producer.send("events", value, partition=number % RECOVERED_PARTITIONS)

        # Wait for two checkpoints: the second is guaranteed to have started after the last write.
        checkpoint = Path(directory, "recovery-point-offset-checkpoint")
        for _ in range(2):
            began = time.time()
            while not checkpoint.exists() or checkpoint.stat().st_mtime < began:
                time.sleep(0.1)

        [broker] = cluster.brokers
        runs = []
        for _ in range(RUNS):
            broker.kill()
            broker.start()
            assert topic.scan("latest").count() == 0
            runs.append(cpu_seconds(broker.pid) * 1000)
        return runs


def main(write: bool) -> None:
    """Print the table."""
    few, many = zip(*((microseconds_per_batch(400), microseconds_per_batch(4_000)) for _ in range(RUNS)), strict=True)
    small = restart_milliseconds(400)
    large = restart_milliseconds(4_000)
    rows = [
        ["Per batch, 400 partitions (µs)", cell(few), cell(many), times(many, few)],
        ["Restart after `kill -9`, 400 MB (ms)", cell(small), cell(large), times(large, small)],
    ]
    publish("scaling", table(["Broker CPU", "Base size", "Ten times the size", "Ratio"], rows), write=write)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--write", action="store_true")
    main(parser.parse_args().write)
