"""How fast a topic becomes an Iceberg table. Prints one line of JSON.

iceberg.py [COUNT]      records of 235 B in JSON, by default a million, in one partition of a cluster in this process

| figure | what it is |
|---|---|
| `json`, `key_value` | MB of values that reach a table in a second of one core, by `iceberg.mode` |
| `files` | the size of the table's files as a share of the values |
"""

import json
import sys
import tempfile
import time
from pathlib import Path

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


def measured(mode: str, values: list[bytes]) -> tuple[float, float]:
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
        return size / used / 1e6, files / size


def main() -> None:
    """Measure, and print the figures."""
    count = int(sys.argv[1]) if len(sys.argv) > 1 else 1_000_000
    values = [value(number) for number in range(count // 10)]
    found = {mode: sorted(measured(mode, values) for _ in range(3))[1] for mode in ("json", "key_value")}
    shares = {mode: share for mode, (_, share) in found.items()}
    print(json.dumps({**{mode: speed for mode, (speed, _) in found.items()}, "files": shares}))


main()
