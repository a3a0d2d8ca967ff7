"""Compares the client's cost of reading a topic over TCP with a bare socket and with confluent-kafka.

    reads.py [--megabytes 1000] [--runs 3] [--write]

Each read runs in a new process, so its figures exclude the broker. They also exclude imports.
"""

import argparse
import json
import os
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from importlib import import_module
from typing import Literal, NamedTuple

import confluent_kafka
from process import peak_resident_mib, reset_peak_resident, resident_mib
from report import RUNS, Figures, Runs, cell, collected, publish, table, times

import strandline as sl

TOPIC = "events"
PARTITIONS = 12
RECORD_BYTES = 500
BATCH_BYTES = 16_384
#: The number of bytes that the bare socket sends and receives per call.
BLOCK_BYTES = 1 << 20


def block_count(records: int) -> int:
    """Return the number of blocks that add up to the size of `records` values."""
    return round(records * RECORD_BYTES / BLOCK_BYTES)


def receive_into_one_buffer(address: str, records: int) -> None:
    buffer = bytearray(BLOCK_BYTES)
    host, port = address.split(":")
    with socket.create_connection((host, int(port))) as connection:
        for _ in range(block_count(records)):
            received = connection.recv_into(buffer, BLOCK_BYTES, socket.MSG_WAITALL)
            assert received == BLOCK_BYTES


def receive_and_keep(address: str, records: int) -> None:
    host, port = address.split(":")
    with socket.create_connection((host, int(port))) as connection:
        blocks = [connection.recv(BLOCK_BYTES, socket.MSG_WAITALL) for _ in range(block_count(records))]
    assert all(len(block) == BLOCK_BYTES for block in blocks)


def to_batches(binary: Literal["auto", "view"], address: str, records: int) -> None:
    batches = sl.connect(address).topic(TOPIC).scan(binary=binary).to_batches()
    assert sum(batch.num_rows for batch in batches) == records


def to_polars(address: str, records: int) -> None:
    assert len(sl.connect(address).topic(TOPIC).to_polars()) == records


def to_pyarrow(address: str, records: int) -> None:
    assert len(sl.connect(address).topic(TOPIC).to_pyarrow()) == records


def consume(address: str, records: int) -> None:
    with sl.Consumer(address, TOPIC, start="earliest", stop_at_end=True) as consumer:
        assert sum(1 for message in consumer if message.value) == records


def their_consume(address: str, records: int) -> None:
    consumer = confluent_kafka.Consumer(
        {"bootstrap.servers": address, "group.id": "bench", "enable.auto.commit": False}
    )
    consumer.assign([confluent_kafka.TopicPartition(TOPIC, partition, 0) for partition in range(PARTITIONS)])
    received = 0
    while received < records:
        received += len([message.value() for message in consumer.consume(10_000, 0.1)])
    consumer.close()
    assert received == records


class Read(NamedTuple):
    """A row of the table."""

    #: Reads the given number of records from an address.
    run: Callable[[str, int], None]
    #: The label of the row that this row is compared with.
    baseline: str | None = None


ONE_BUFFER = "Socket, one reused buffer"
ALL_KEPT = "Socket, all bytes kept"
CONFLUENT = "confluent-kafka"
#: The reads, keyed by row label.
READS = {
    ONE_BUFFER: Read(receive_into_one_buffer),
    '`to_batches()` with `binary="view"`': Read(partial(to_batches, "view"), ONE_BUFFER),
    "`to_batches()`": Read(partial(to_batches, "auto"), ONE_BUFFER),
    ALL_KEPT: Read(receive_and_keep),
    "`to_polars()`": Read(to_polars, ALL_KEPT),
    "`to_pyarrow()`": Read(to_pyarrow, ALL_KEPT),
    CONFLUENT: Read(their_consume),
    "Consumer loop": Read(consume, CONFLUENT),
}


def measure(label: str, address: str, records: int) -> Figures:
    """Run one read in this process."""
    for library in ("polars", "pyarrow"):
        import_module(library)
    pid = os.getpid()
    reset_peak_resident(pid)
    memory_before = resident_mib(pid)
    cpu_before = time.process_time()
    began = time.perf_counter()

    READS[label].run(address, records)

    return {
        "elapsed": time.perf_counter() - began,
        "cpu": time.process_time() - cpu_before,
        "memory": peak_resident_mib(pid) - memory_before,
    }


def measure_in_subprocess(label: str, address: str, records: int) -> Figures:
    """Run one read in a new process."""
    command = [sys.executable, __file__, "--read", label, address, str(records)]
    figures: Figures = json.loads(subprocess.check_output(command))
    return figures


def start_socket_server(records: int) -> str:
    """Send the size of `records` values to each client that connects, and return the server's address."""
    listener = socket.create_server(("127.0.0.1", 0))
    block = bytes(BLOCK_BYTES)

    def serve() -> None:
        while True:
            connection, _ = listener.accept()
            with connection:
                for _ in range(block_count(records)):
                    connection.sendall(block)

    threading.Thread(target=serve, daemon=True).start()
    return f"127.0.0.1:{listener.getsockname()[1]}"


def fill(cluster: sl.Cluster, records: int) -> None:
    """Create the topic, and spread the records evenly across its partitions."""
    cluster.create_topic(TOPIC, num_partitions=PARTITIONS)
    value = bytes(RECORD_BYTES)
    with cluster.producer(batch_size=BATCH_BYTES) as producer:
        for index in range(records):
            producer.send(TOPIC, value, partition=index % PARTITIONS)


def reads_table(megabytes: int, results: dict[str, Runs]) -> str:
    """Return a table with a row for each read."""
    heads = [f"Read {megabytes:,} MB", "Client CPU (s)", "Baseline", "CPU relative to baseline"]
    heads += ["Elapsed (s)", "Peak memory growth (MiB)"]
    rows = []
    for label, runs in results.items():
        baseline = READS[label].baseline
        ratio = times(runs["cpu"], results[baseline]["cpu"]) if baseline else "-"
        rows.append([label, cell(runs["cpu"]), baseline or "-", ratio, cell(runs["elapsed"]), cell(runs["memory"])])
    return table(heads, rows)


def main(megabytes: int, runs: int, write: bool) -> None:
    """Print the table."""
    records = megabytes * 1_000_000 // RECORD_BYTES
    socket_address = start_socket_server(records)
    measured: dict[str, list[Figures]] = {label: [] for label in READS}
    # The whole topic stays in the page cache, so that no read waits for the disk.
    with sl.Cluster(log_page_cache_bytes=-1, log_column_cache_bytes=0) as cluster:
        fill(cluster, records)
        # The reads alternate, so that a change in the machine's speed affects all of them.
        for label in [*READS] * runs:
            address = socket_address if label in (ONE_BUFFER, ALL_KEPT) else cluster.bootstrap_servers
            measured[label].append(measure_in_subprocess(label, address, records))

    results = {label: collected(figures) for label, figures in measured.items()}
    publish("reads", reads_table(megabytes, results), write=write)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=1000)
    parser.add_argument("--runs", type=int, default=RUNS)
    parser.add_argument("--write", action="store_true", help="write the table into the benchmarks page")
    parser.add_argument("--read", nargs=3, help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.read:
        print(json.dumps(measure(given.read[0], given.read[1], int(given.read[2]))))
    else:
        main(given.megabytes, given.runs, given.write)
