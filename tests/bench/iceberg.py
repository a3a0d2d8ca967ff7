"""How fast a topic becomes an Iceberg table.

    iceberg.py [COUNT] [--write]

The records are 235 B of JSON, by default half a million, in one partition of a cluster in this process.
"""

import argparse
import json
import tempfile
import time
from pathlib import Path

from report import RUNS, Figures, collected, of_figures, publish

import strandline as sl

DAYS = ["2026-12-01", "2026-12-02", "2026-12-03"]


def value(number: int) -> bytes:
    """Return an order as many programs write it."""
    order = {
        "id": number,
        "customer": number * 7919 % 100_003,
        "created": f"{DAYS[number % 3]}T12:{number % 60:02}:00Z",
        "country": ["US", "DE", "FR"][number % 3],
        "city": ["Houston", "Frankfurt am Main", "Paris"][number % 3],
        "item": f"item-{number % 1000}",
        "count": number % 7,
        "amount": number % 10_000 / 100,
        "tax": number % 1900 / 100,
        "paid": number % 5 != 0,
        "note": None,
    }
    text = json.dumps(order).encode()
    return text[:-1] + b', "padding": "' + b"x" * (235 - len(text) - 15) + b'"}'


def measured(mode: str, values: list[bytes]) -> Figures:
    """Return the MB a second of a core, and the share of the files."""
    with tempfile.TemporaryDirectory() as folder, sl.Cluster(folder, iceberg=True, clock="manual") as cluster:
        cluster.create_topic("orders")
        with cluster.producer() as producer:
            for _ in range(10):
                for one in values:
                    producer.send("orders", one)
        size = 10 * sum(map(len, values))
        cluster.admin().alter_configs(topic="orders", set={"iceberg.mode": mode})
        before = time.process_time()
        cluster.clock.advance("2m")
        used = time.process_time() - before
        files = sum(file.stat().st_size for file in Path(folder, "warehouse").rglob("*.parquet"))
        return {
            f"`iceberg.mode={mode}`, MB a second of a core": size / used / 1e6,
            f"`iceberg.mode={mode}`, the files as % of the values": 100 * files / size,
        }


def main() -> None:
    """Measure, and print the figures."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("count", nargs="?", type=int, default=500_000)
    parser.add_argument("--write", action="store_true", help="write the table into docs/benchmarks.md")
    given = parser.parse_args()
    values = [value(number) for number in range(given.count // 10)]
    found = collected(measured(mode, values) for mode in RUNS * ("json", "key_value"))
    publish("iceberg", of_figures("JSON values of 235 B", found), write=given.write)


main()
