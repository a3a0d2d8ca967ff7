"""Compares reads of one hour and of one key with polars on a Parquet file that contains the same rows.

    time_series.py [--write] [--rows N ...]

The ticks span 4,000 hours and have 200 keys. Times cover the whole process, including the broker.
"""

import argparse
import datetime as dt
import statistics
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import polars as pl
from report import collected, publish, shown, table
from turns import TURNS, Work

import strandline as sl

HEADS = ["CPU (ms)", "In process", "Over TCP", "polars on Parquet"]
FIRST = dt.datetime(2020, 1, 1, tzinfo=dt.UTC)
HOURS = 4000
KEYS = 200
COLUMNS = ["price", "size"]


def ticks(rows: int) -> pl.DataFrame:
    """Return trades in time order."""
    numbers = pl.int_range(rows)
    return pl.select(
        ts=FIRST + pl.duration(milliseconds=numbers * (HOURS * 3_600_000) // rows),
        symbol="S" + (numbers.hash(1) % KEYS).cast(pl.String),
        price=(numbers.hash(2) % 100_000) / 100,
        size=(numbers.hash(3) % 1000).cast(pl.Int64),
    )


def row(label: str, *works: Work) -> list[str]:
    """Check that the variants return the same result, and measure them in turns."""
    results = [work() for work in works]
    assert all(result == results[0] for result in results), results

    millis = collected()
    for index, work in [*enumerate(works)] * TURNS:
        began = time.process_time()
        work()
        millis[str(index)].append((time.process_time() - began) * 1000)
    return [label, *(shown(statistics.median(runs)) for runs in millis.values())]


def reads(rows: int) -> Iterator[list[str]]:
    """Yield the results for one topic size."""
    trades = ticks(rows)
    with (
        sl.Cluster(schema_registry=True, log_column_cache_bytes=0) as cluster,
        sl.connect(cluster.bootstrap_servers, schema_registry=cluster.schema_registry_url) as client,
        tempfile.TemporaryDirectory() as directory,
    ):
        path = Path(directory, "ticks.parquet")
        trades.write_parquet(path)
        with cluster.producer(compression_type="zstd") as producer:
            producer.send_table("avro", trades, key="symbol", timestamp="ts", value_format="avro")
        with cluster.producer() as producer:
            producer.send_table("json", trades, key="symbol", timestamp="ts")

        def compare(label: str, name: Any, condition: pl.Expr, **options: Any) -> list[str]:
            def scan(topic: sl.Topic) -> int:
                return len(topic.to_polars(value_format=name, columns=COLUMNS, **options))

            return row(
                f"{label} of {rows / 1e6:g}M rows",
                lambda: scan(cluster.topic(name)),
                lambda: scan(client.topic(name)),
                lambda: len(pl.scan_parquet(path).filter(condition).select(COLUMNS).collect()),
            )

        for label, hour in [("First hour", 0), ("Last hour", HOURS - 1)]:
            start = FIRST + dt.timedelta(hours=hour)
            end = start + dt.timedelta(hours=1)
            yield compare(label, "avro", pl.col("ts").is_between(start, end, closed="left"), start=start, end=end)
        yield compare("One key", "json", pl.col("symbol") == "S7", keys=["S7"])


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--write", action="store_true", help="replace the table in the docs")
    parser.add_argument("--rows", type=int, nargs="+", default=[3_000_000, 30_000_000], help="the topic sizes")
    arguments = parser.parse_args()

    rows = [result for size in arguments.rows for result in reads(size)]
    publish("time_series", table(HEADS, rows), write=arguments.write)


if __name__ == "__main__":
    main()
