"""Compares time series pipelines and `merge(time=...)` with polars on Parquet. Prints a table.

time_series_jobs.py [--write] [--rows COUNT]... [--only JOB]... [--runs COUNT]

The input is COUNT ticks of 200 symbols: four quotes for each trade, as Avro with zstd in 4 partitions. The default is
3 and 30 million rows. Each figure is the CPU time of this process, which also runs the broker, so it includes the
broker's work over a socket too. polars reads the same rows from Parquet, and writes a pipeline's results to Parquet.
"""

import argparse
import itertools
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import polars as pl
from report import RUNS, cell, publish, table, times

import strandline as sl

START_MICROS = 1_700_000_000_000_000
CHUNK_ROWS = 1_000_000
COLUMNS = ["ts", "symbol", "price"]
_run_numbers = itertools.count()


def as_of(trades: pl.DataFrame, quotes: pl.DataFrame) -> pl.DataFrame:
    """Give each trade the price of its symbol's last quote."""
    return trades.join_asof(quotes, on="ts", by="symbol", suffix="_quoted", check_sortedness=False)


def average(quotes: pl.DataFrame) -> pl.DataFrame:
    """Add the mean of each symbol's last 20 prices."""
    return quotes.with_columns(mean=pl.col("price").rolling_mean(20, min_samples=1).over("symbol"))


def new_averages(quotes: pl.DataFrame) -> pl.DataFrame:
    """Return the averages of the rows that no earlier call has received."""
    return average(quotes).filter(~pl.col("is_previous"))


def fill(cluster: sl.Cluster, directory: Path, count: int) -> None:
    """Write the same ticks to the topics and to Parquet files."""
    for name in ("trades", "quotes"):
        cluster.create_topic(name, num_partitions=4)

    with cluster.producer(compression_type="zstd") as producer:
        for first in range(0, count, CHUNK_ROWS):
            number = pl.int_range(first, min(count, first + CHUNK_ROWS))
            ticks = pl.select(
                ts=(START_MICROS + number * 700).cast(pl.Datetime("us", "UTC")),
                symbol=pl.format("S{}", number.hash(1) % 200),
                price=100 + number.hash(2) % 1_000 / 100,
                is_trade=number % 5 == 0,
            )
            for name, is_trade in (("trades", True), ("quotes", False)):
                rows = ticks.filter(is_trade=is_trade).select(COLUMNS)
                producer.send_table(name, rows, key="symbol", timestamp="ts", value_format="avro")
                rows.write_parquet(directory / f"{name}-{first:012}.parquet")


def with_polars(job: str, directory: Path) -> int:
    """Run a job on the Parquet files, and return its number of result rows."""
    quotes = pl.read_parquet(directory / "quotes-*.parquet")
    if job == "average":
        result = average(quotes)
    elif job == "as-of":
        result = as_of(pl.read_parquet(directory / "trades-*.parquet"), quotes)
    else:
        trades = pl.read_parquet(directory / "trades-*.parquet")
        ticks = pl.concat([trades.with_columns(is_trade=True), quotes.with_columns(is_trade=False)]).sort("ts")
        # Hand out the same runs of rows as a merge does.
        (batch,) = ticks.rechunk().to_arrow().to_batches()
        lengths = ticks["is_trade"].rle().struct.field("len").to_list()
        starts = itertools.accumulate(lengths, initial=0)
        return sum(len(batch.slice(start, length)) for start, length in zip(starts, lengths, strict=False))

    result.write_parquet(directory / "result.parquet")
    return result.height


def with_strandline(job: str, client: sl.Cluster | sl.Client) -> int:
    """Run a job on the topics, and return its number of result rows."""
    if job == "merge":
        columns = ["partition", "offset", *COLUMNS]
        topics = [client.topic("trades"), client.topic("quotes")]
        streams = [topic.stream("earliest", "latest", value_format="schema", columns=columns) for topic in topics]
        with streams[0], streams[1]:
            return sum(len(batch) for _, batch in sl.merge(*streams, time="ts", lateness="1s"))

    previous = 1 if job == "as-of" else 19
    inputs = {"quotes": sl.rows("quotes", time="ts", columns=COLUMNS, previous=previous, by="symbol")}
    if job == "as-of":
        inputs["trades"] = sl.rows("trades", time="ts", columns=COLUMNS)

    name = f"{job}-{next(_run_numbers)}"
    query = as_of if job == "as-of" else new_averages
    pipeline = client.pipeline(name, query, inputs=inputs, output=name, value_format="avro", lateness="1s")
    return pipeline.run(until="end").written


def cpu_seconds(run: Callable[[], int], expected_rows: int) -> float:
    """Return the CPU time of one run, after checking its number of result rows."""
    started_at = time.process_time()
    rows = run()
    seconds = time.process_time() - started_at
    assert rows == expected_rows, (rows, expected_rows)
    return seconds


def measure(count: int, jobs: list[str], runs: int) -> list[list[str]]:
    """Return the table rows for one input size."""
    rows = []
    with tempfile.TemporaryDirectory() as name, sl.Cluster(schema_registry=True, log_column_cache_bytes=0) as cluster:
        directory = Path(name)
        fill(cluster, directory, count)
        with sl.connect(cluster.bootstrap_servers, schema_registry=cluster.schema_registry_url) as remote:
            for job in jobs:
                expected_rows = with_polars(job, directory)
                variants = [partial(with_polars, job, directory)]
                variants += [partial(with_strandline, job, client) for client in (cluster, remote)]
                parquet, local, socket = ([cpu_seconds(run, expected_rows) for _ in range(runs)] for run in variants)
                rows.append([job, f"{count:,}", cell(parquet), cell(local), cell(socket), times(local, parquet)])
    return rows


if __name__ == "__main__":
    all_jobs = ["as-of", "average", "merge"]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--write", action="store_true", help="replace the table in the docs")
    parser.add_argument("--rows", type=int, action="append")
    parser.add_argument("--only", choices=all_jobs, action="append")
    parser.add_argument("--runs", type=int, default=RUNS)
    given = parser.parse_args()

    heads = ["CPU seconds", "Rows", "polars on Parquet", "In process", "Over a socket", "In process relative to polars"]
    counts = given.rows or [3_000_000, 30_000_000]
    figures = [row for count in counts for row in measure(count, given.only or all_jobs, given.runs)]
    publish("time_series_jobs", table(heads, figures), write=given.write)
