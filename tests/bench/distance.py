"""Compares reads with confluent-kafka over a 60 ms, 100 Mbit/s link, from Strandline and Apache Kafka.

distance.py [--write] [--rows N]
"""

import argparse
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import duckdb  # noqa: F401 (its import time is not part of a query)
import pyarrow as pa
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
from report import RUNS, publish, shown, table

import strandline as sl
from support.brokers import start_kafka
from support.link import Link, linked_cluster
from support.waiting import until

PARTITIONS = 120
# librdkafka's logical offset for the last five records of a partition.
LAST_FIVE = -2005


class Workload(NamedTuple):
    call: Callable[[sl.Client], object]
    #: The start offset and record count for the equivalent read with confluent-kafka.
    peer: tuple[int, int] | None = None
    runs: int = RUNS


def consume(address: str, start: int, rows: int) -> None:
    """Read rows with confluent-kafka, without decoding them."""
    with closing(
        Consumer({"bootstrap.servers": address, "group.id": "bench", "enable.auto.commit": False})
    ) as consumer:
        consumer.assign([TopicPartition("wide", partition, start) for partition in range(PARTITIONS)])
        while rows > 0:
            messages = consumer.consume(min(rows, 1000), 120)
            assert messages, "the consumer has stalled"
            rows -= len(messages)


def workloads(rows: int) -> dict[str, Workload]:
    return {
        "`head()`": Workload(lambda client: repr(client.topic("wide").head()), (OFFSET_BEGINNING, 5)),
        "`tail()`": Workload(lambda client: repr(client.topic("wide").tail()), (LAST_FIVE, 5 * PARTITIONS)),
        "SQL with `LIMIT 5`": Workload(lambda client: client.sql("FROM wide LIMIT 5").fetchall()),
        "Whole topic as bytes": Workload(lambda client: client.topic("wide").to_pyarrow(), (OFFSET_BEGINNING, rows), 1),
        "Whole topic as JSON": Workload(lambda client: client.topic("wide").to_pyarrow(value_format="json"), runs=1),
    }


def with_new_client(address: str, call: Callable[[sl.Client], object]) -> None:
    with sl.connect(address) as client:
        call(client)


def fill(address: str, rows: int) -> None:
    events = pa.table({"k": [str(row) for row in range(rows)], "id": range(rows), "text": pa.repeat("x" * 470, rows)})
    with sl.connect(address) as client, client.producer(batch_size=16_384, linger_ms=1000) as producer:
        client.create_topic("wide", PARTITIONS)
        producer.send_table("wide", events, key="k")


def cost(link: Link, call: Callable[[], object], runs: int) -> list[str]:
    """Return the median duration in seconds, request count and megabytes downloaded for `call`."""
    results = []
    for _ in range(runs):
        until("the link is idle", lambda: link.in_flight == 0)
        link.reset()
        began = time.monotonic()
        call()
        results.append((time.monotonic() - began, link.requests.total(), link.downloaded / 1e6))
    seconds, requests, megabytes = map(statistics.median, zip(*results, strict=True))
    return [shown(seconds), f"{requests:.0f}", shown(megabytes)]


def measure(title: str, link: Link, rows: int) -> str:
    """Return the table for one broker. Every call includes connecting a new client."""
    fill(link.address, rows)
    link.latency, link.rate = 0.06, 100e6 / 8
    lines = []
    for label, (call, peer, runs) in workloads(rows).items():
        ours = cost(link, partial(with_new_client, link.address, call), runs)
        theirs = ["-"] * 3 if peer is None else cost(link, partial(consume, link.address, *peer), runs)
        lines.append([label, *ours, *theirs])
    return table([title, "Strandline (s)", "Requests", "MB", "confluent-kafka (s)", "Requests", "MB"], lines)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--write", action="store_true")
    parser.add_argument("--rows", type=int, default=240_000)
    options = parser.parse_args()
    with linked_cluster() as (_, link):
        ours = measure("Strandline broker", link, options.rows)
    with tempfile.TemporaryDirectory() as directory, closing(Link()) as link:
        kafka = start_kafka(Path(directory), {"advertised.listeners": f"PLAINTEXT://{link.address}"})
        try:
            link.broker_port = kafka.port
            theirs = measure("Apache Kafka broker", link, options.rows)
        finally:
            kafka.kill()
    publish("distance", ours, theirs, write=options.write)


if __name__ == "__main__":
    main()
