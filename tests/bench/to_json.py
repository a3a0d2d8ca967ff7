"""What it costs a client to send JSON, beside the fastest libraries. Prints a table.

    to_json.py [--write]

The broker is a process of its own, so the CPU time is that of the client with all its threads. The sides take turns.
"""

import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import confluent_kafka
import orjson
from frames import events
from report import cell, publish, table, times

import strandline as sl

COUNT = 100_000
#: A run is short, and the speed of a shared machine changes between two of them.
RUNS = 25
ORDERS = [
    {
        "id": n, "user": f"u{n % 997}", "amount": n / 8, "paid": n % 2 == 0, "city": "Köln", "count": n % 7,
        "item": f"s-{n}", "note": None, "tags": ["a", "b"], "at": 1_700_000_000_000 + n,
    }
    for n in range(COUNT)
]  # fmt: skip


def row(label: str, ours: Callable[[], object], peer: str, theirs: Callable[[], object]) -> list[str]:
    """Return a row with the CPU time for each record. The first run of each side is a warm-up."""
    runs: tuple[list[float], list[float]] = ([], [])
    for _ in range(RUNS + 1):
        for work, found in zip((ours, theirs), runs, strict=True):
            start = time.process_time()
            work()
            found.append((time.process_time() - start) / COUNT * 1e6)
    own, other = (found[1:] for found in runs)
    return [label, cell(own), peer, cell(other), times(own, other)]


def main() -> None:
    """Print the table."""
    frame = events(COUNT)
    with sl.Cluster(isolation="process") as cluster, tempfile.TemporaryDirectory() as folder:

        def send(**configs: int) -> None:
            with cluster.producer(configs) as producer:
                for order in ORDERS:
                    producer.send("orders", order)

        def produce() -> None:
            settings = {"bootstrap.servers": cluster.bootstrap_servers, "queue.buffering.max.messages": 2 * COUNT}
            producer = confluent_kafka.Producer({**settings, "log_level": 0})
            for order in ORDERS:
                producer.produce("orders", orjson.dumps(order))
            assert producer.flush(60) == 0

        def send_table() -> None:
            with cluster.producer() as producer:
                assert producer.send_table("events", frame).rows == COUNT

        file = Path(folder, "events.jsonl")
        rows = [
            row("`send` of a dict with ten fields", send, "confluent-kafka with orjson", produce),
            row("the same with `batch_size` of 256 KiB", lambda: send(batch_size=256 << 10), "the same", produce),
            row("`send_table` of events of 1 KB", send_table, "polars, to a file", lambda: frame.write_ndjson(file)),
        ]
    heads = ["work", "CPU for a record, µs", "peer", "its CPU, µs", "share of its CPU"]
    publish("json", table(heads, rows), write="--write" in sys.argv)


if __name__ == "__main__":
    main()
