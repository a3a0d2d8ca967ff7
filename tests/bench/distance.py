"""Reads over a link with 60 ms of latency and 100 Mbit/s, beside confluent-kafka, from Strandline and Apache Kafka.

distance.py [--write] [--rows N] [--no-times]
"""

import argparse
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import pyarrow as pa
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
from report import publish, shown, table

import strandline as sl
from support.brokers import start_kafka
from support.link import Link, linked_cluster
from support.waiting import until

PARTITIONS = 120


def consume(address: str, rows: int) -> None:
    """Read the first rows with confluent-kafka, without decoding them."""
    with closing(
        Consumer({"bootstrap.servers": address, "group.id": "bench", "enable.auto.commit": False})
    ) as consumer:
        consumer.assign([TopicPartition("wide", partition, OFFSET_BEGINNING) for partition in range(PARTITIONS)])
        while rows > 0:
            messages = consumer.consume(min(rows, 1000), 120)
            assert messages, "the consumer has stalled"
            rows -= len(messages)


def calls(address: str, rows: int) -> dict[str, Callable[[sl.Client], object]]:
    return {
        "`head()`": lambda client: repr(client.topic("wide").head()),
        "First five records, confluent-kafka": lambda _: consume(address, 5),
        "`tail()`": lambda client: repr(client.topic("wide").tail()),
        "SQL with `LIMIT 5`": lambda client: client.sql("FROM wide LIMIT 5").fetchall(),
        "Whole topic as JSON columns": lambda client: client.topic("wide").to_pyarrow(value_format="json"),
        "Whole topic as bytes": lambda client: client.topic("wide").to_pyarrow(),
        "Whole topic as bytes, confluent-kafka": lambda _: consume(address, rows),
    }


def fill(address: str, rows: int) -> None:
    events = pa.table({"k": [str(row) for row in range(rows)], "id": range(rows), "text": pa.repeat("x" * 470, rows)})
    with sl.connect(address) as client, client.producer(batch_size=16_384, linger_ms=1000) as producer:
        client.create_topic("wide", PARTITIONS)
        producer.send_table("wide", events, key="k")


def measure(link: Link, rows: int, *, has_times: bool) -> dict[str, str]:
    """Return the cost of each call. Every call has a new client."""
    fill(link.address, rows)
    link.latency, link.rate = 0.06, 100e6 / 8
    costs = {}
    for label, call in calls(link.address, rows).items():
        until("the link is idle", lambda: link.in_flight == 0)
        with sl.connect(link.address) as client:
            link.reset()
            began = time.monotonic()
            call(client)
            seconds = f"{shown(time.monotonic() - began)} s, " if has_times else ""
            costs[label] = f"{seconds}{link.requests.total()} requests, {shown(link.downloaded / 1e6)} MB"
    return costs


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--write", action="store_true")
    parser.add_argument("--rows", type=int, default=240_000)
    parser.add_argument("--no-times", action="store_true", help="report only requests and bytes, as for a debug build")
    options = parser.parse_args()
    with linked_cluster() as (_, link):
        ours = measure(link, options.rows, has_times=not options.no_times)
    with tempfile.TemporaryDirectory() as directory, closing(Link()) as link:
        kafka = start_kafka(Path(directory), {"advertised.listeners": f"PLAINTEXT://{link.address}"})
        try:
            link.broker_port = kafka.port
            theirs = measure(link, options.rows, has_times=not options.no_times)
        finally:
            kafka.kill()
    rows = ([label, cost, theirs[label]] for label, cost in ours.items())
    publish("distance", table(["", "Strandline broker", "Apache Kafka broker"], rows), write=options.write)


if __name__ == "__main__":
    main()
