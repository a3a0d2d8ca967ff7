"""Compares typed reads of a topic, with and without the column cache, with the same rows in Parquet. Prints a table.

    column_cache.py [--years COUNT] [--write]

The topic contains one copy of the 336,776 flights per year.
"""

import argparse
import tempfile
import zipfile
from pathlib import Path

import duckdb
import polars as pl
from report import publish, table
from turns import HEADS, row

import strandline as sl
from strandline import demo

QUERIES = {
    "grouped sum": "SELECT carrier, origin, sum(dep_delay), count(*) FROM flights GROUP BY ALL ORDER BY ALL",
    "top ten": "SELECT tailnum, arr_delay FROM flights ORDER BY 2 DESC, 1 LIMIT 10",
}


def compare(cluster: sl.Cluster, parquet: Path, state: str) -> list[list[str]]:
    """Time each call beside the same call on the Parquet file."""

    def to_polars() -> int:
        return len(cluster.topic("flights").to_polars(value_format="json"))

    # The second read fills the cache.
    to_polars()
    to_polars()

    duckdb.register("flights", duckdb.read_parquet(str(parquet)))
    rows = [row(f"`to_polars()`, {state}", to_polars, Parquet=lambda: len(pl.read_parquet(parquet)))]
    for name, query in QUERIES.items():
        rows.append(
            row(
                f"`sql`: {name}, {state}",
                lambda query=query: cluster.sql(query).fetchall(),
                Parquet=lambda query=query: duckdb.sql(query).fetchall(),
            )
        )
    return rows


def main(years: int, write: bool) -> None:
    """Fill a topic and a Parquet file, and query both."""
    with zipfile.ZipFile(demo.source()) as archive:
        year = pl.read_csv(archive.read("flights.csv"), null_values="NA")
    with tempfile.TemporaryDirectory() as directory:
        data = Path(directory, "data")
        parquet = Path(directory, "flights.parquet")
        with sl.Cluster(data, log_column_cache_bytes=0) as cluster:
            with cluster.producer() as producer:
                for _ in range(years):
                    producer.send_table("flights", year)
            cluster.topic("flights").scan(value_format="json").write_parquet(parquet, compression="zstd")
            uncached = compare(cluster, parquet, "uncached")
        with sl.Cluster(data) as cluster:
            cached = compare(cluster, parquet, "cached")
    publish("column_cache", table(HEADS, [*cached, *uncached]), write=write)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--years", type=int, default=15)
    parser.add_argument("--write", action="store_true", help="write the table into the benchmarks page")
    given = parser.parse_args()
    main(given.years, given.write)
