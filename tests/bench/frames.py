"""Rows between a JSON topic and a frame, beside polars, DuckDB and pyarrow on a file of the same lines. Prints a table.

    frames.py [--write]

Times are those of the whole process, with the broker. The peer is the fastest one.
"""

import statistics
import sys
import tempfile
import time
import zipfile
from collections.abc import Callable, Iterator
from pathlib import Path

import duckdb
import polars as pl
import pyarrow.json
from report import RUNS, cell, publish, table

import strandline as sl
from strandline import demo

Work = Callable[[], object]


def times(work: Work) -> tuple[float, list[str]]:
    """Return the median wall time of the runs, and the cells for the wall time and the CPU time."""
    runs = []
    for _ in range(RUNS):
        wall, cpu = time.perf_counter(), time.process_time()
        work()
        runs.append((time.perf_counter() - wall, time.process_time() - cpu))
    walls, cpus = zip(*runs, strict=True)
    return statistics.median(walls), [cell(walls), cell(cpus)]


def row(label: str, ours: Work, **peers: Work) -> list[str]:
    """Return a row of the table."""
    _, cells = times(ours)
    (_, their_cells), peer = min((times(work), name) for name, work in peers.items())
    return [label, *cells, peer, *their_cells]


def events(count: int) -> pl.DataFrame:
    """Return nested events with long texts."""
    number = pl.int_range(count)
    return pl.select(
        id=number,
        user=pl.struct(name=pl.format("user {}", number % 1_000), age=number % 90),
        tags=pl.concat_list(pl.format("t{}", number % 7), pl.format("t{}", number % 11)),
        text=pl.format('{}: "{}"', number, pl.lit("the quick brown fox jumps over the lazy dog. " * 20)),
        score=number % 1_000 / 8,
    )


def measure(cluster: sl.Cluster, folder: Path, name: str, frame: pl.DataFrame, two: list[str]) -> Iterator[list[str]]:
    """Yield the rows for one data set."""
    path = folder / f"{name}.jsonl"
    frame.write_ndjson(path)

    def send(topic: str) -> None:
        with cluster.producer() as producer:
            assert producer.send_table(topic, frame).rows == frame.height

    topic = cluster.create_topic(name, num_partitions=4)
    send(name)
    assert topic.to_polars(value_format="json")[two[1]].sum() == frame[two[1]].sum()
    yield row(
        f"{frame.height:,} {name}, {path.stat().st_size / 1e6:.0f} MB, to polars",
        lambda: topic.to_polars(value_format="json"),
        polars=lambda: pl.read_ndjson(path),
        DuckDB=lambda: duckdb.read_json(str(path)).to_arrow_table(),
        pyarrow=lambda: pyarrow.json.read_json(path),
    )
    yield row(
        "the same, two columns",
        lambda: topic.to_polars(value_format="json", columns=two),
        polars=lambda: pl.scan_ndjson(path).select(two).collect(),
        DuckDB=lambda: duckdb.read_json(str(path)).select(*two).to_arrow_table(),
    )
    yield row("the frame to JSON", lambda: send(f"{name}-out"), polars=lambda: frame.write_ndjson(folder / "out.jsonl"))


def main() -> None:
    """Print the table."""
    with zipfile.ZipFile(demo.source()) as archive:
        flights = pl.read_csv(archive.read("flights.csv"), null_values="NA")
    with sl.Cluster() as cluster, tempfile.TemporaryDirectory() as folder:
        rows = [*measure(cluster, Path(folder), "flights", flights, ["origin", "dep_delay"])]
        rows += measure(cluster, Path(folder), "events", events(100_000), ["id", "score"])
    heads = ["work", "wall, s", "CPU, s", "best peer", "its wall, s", "its CPU, s"]
    publish("frames", table(heads, rows), write="--write" in sys.argv)


if __name__ == "__main__":
    main()
