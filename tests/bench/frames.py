"""Compares JSON topic reads and writes with polars, DuckDB and pyarrow on an equivalent JSON Lines file.

    frames.py [--write]

Times cover the whole process, including the broker.
"""

import sys
import tempfile
import zipfile
from pathlib import Path

import duckdb
import polars as pl
import pyarrow.json
from report import publish, table
from turns import HEADS, row

import strandline as sl
from strandline import demo

TWO = ["origin", "dep_delay"]


def main() -> None:
    """Print the table."""
    with zipfile.ZipFile(demo.source()) as archive:
        flights = pl.read_csv(archive.read("flights.csv"), null_values="NA")
    with sl.Cluster(log_column_cache_bytes=0) as cluster, tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "flights.jsonl")
        flights.write_ndjson(path)

        def send(topic: str) -> None:
            with cluster.producer() as producer:
                assert producer.send_table(topic, flights).rows == flights.height

        topic = cluster.create_topic("flights", num_partitions=4)
        send("flights")
        blobs = cluster.create_topic("blobs")
        with cluster.producer() as producer:
            for _ in range(40_000):
                producer.send(blobs, bytes(10_000))
        rows = [
            row(
                f"Read {flights.height:,} flights ({path.stat().st_size / 1e6:.0f} MB of JSON) into a DataFrame",
                lambda: len(topic.to_polars(value_format="json")),
                polars=lambda: len(pl.read_ndjson(path)),
                DuckDB=lambda: len(duckdb.read_json(str(path)).to_arrow_table()),
                pyarrow=lambda: len(pyarrow.json.read_json(path)),
            ),
            row(
                "Read two of the 19 columns",
                lambda: len(topic.to_polars(value_format="json", columns=TWO)),
                polars=lambda: len(pl.scan_ndjson(path).select(TWO).collect()),
                DuckDB=lambda: len(duckdb.read_json(str(path)).select(*TWO).to_arrow_table()),
            ),
            row(
                "Write the DataFrame as JSON",
                lambda: send("out"),
                polars=lambda: flights.write_ndjson(Path(directory, "out.jsonl")),
            ),
            row(
                'Read 400 MB of 10 kB values into Arrow without copying (`binary="view"`)',
                lambda: len(blobs.to_pyarrow(binary="view")),
                **{"`to_pyarrow()`, which copies": lambda: len(blobs.to_pyarrow())},
            ),
        ]
    publish("frames", table(HEADS, rows), write="--write" in sys.argv)


if __name__ == "__main__":
    main()
