"""Compares `strandline load` with DuckDB plus `send_table`, and SQL `count(*)` with `Scan.count`.

    large_files.py [--write]

Times include the broker, and the startup of the `strandline` command.
"""

import subprocess
import sys
import tempfile
import zipfile
from collections.abc import Callable
from pathlib import Path

import duckdb
import polars as pl
from report import publish, table
from turns import HEADS, row

import strandline as sl
from strandline import demo

COUNTED_ROWS = 20_000_000


def load_row(cluster: sl.Cluster, label: str, path: Path, read: Callable[[str], duckdb.DuckDBPyRelation]) -> list[str]:
    """Compare two ways to send a file to a new topic."""

    def count_and_delete() -> int:
        count = cluster.topic("flights").record_count
        cluster.admin().delete_topic("flights")
        return count

    def load() -> int:
        command = [sys.executable, "-m", "strandline", "load", "flights", str(path), "-b", cluster.bootstrap_servers]
        subprocess.run(command, check=True, capture_output=True)
        return count_and_delete()

    def send() -> int:
        with cluster.producer() as producer:
            producer.send_table("flights", read(str(path)))
        return count_and_delete()

    size = path.stat().st_size / 1e6
    return row(
        f"`strandline load` of the flights ({size:.0f} MB of {label})", load, **{"DuckDB with `send_table`": send}
    )


def count_row(cluster: sl.Cluster) -> list[str]:
    """Compare two ways to count a large topic."""
    topic = cluster.create_topic("trips", num_partitions=4)
    trips = pl.select(trip=pl.int_range(COUNTED_ROWS)).with_columns(seats=pl.col("trip") % 4)
    with cluster.producer() as producer:
        producer.send_table(topic, trips)
    return row(
        f"SQL `count(*)` of {COUNTED_ROWS:,} rows",
        lambda: cluster.sql("SELECT count(*) FROM trips").fetchall()[0][0],
        **{"`scan().count()`": lambda: topic.scan().count()},
    )


def main() -> None:
    """Print the table."""
    with sl.Cluster() as cluster, tempfile.TemporaryDirectory() as directory, zipfile.ZipFile(demo.source()) as archive:
        csv = Path(archive.extract("flights.csv", directory))
        jsonl = csv.with_suffix(".jsonl")
        pl.read_csv(csv, null_values="NA").write_ndjson(jsonl)
        rows = [
            load_row(cluster, "CSV", csv, lambda path: duckdb.read_csv(path, na_values="NA")),
            load_row(cluster, "JSON Lines", jsonl, duckdb.read_json),
            count_row(cluster),
        ]
    publish("large_files", table(HEADS, rows), write="--write" in sys.argv)


if __name__ == "__main__":
    main()
