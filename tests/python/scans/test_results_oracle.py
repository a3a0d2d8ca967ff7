"""A DataFrame that is sent with default arguments reads back as DuckDB reads the DataFrame.

Queries never raise. Any other reader's error must name an argument with which it returns the right result.
"""

import datetime as dt
import io
import json
import random
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import duckdb
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest
from pyarrow import parquet

import strandline as sl
from support.lakes import delta_rows
from support.postgres import postgres
from support.soak import TIMES

pytestmark = pytest.mark.filterwarnings("error::UserWarning")

ROWS = 3000
# The rows span ten minutes, and Berlin's clocks go back by an hour in the middle.
FIRST_TIME = dt.datetime(2025, 10, 26, 0, 55, tzinfo=dt.UTC)
FIRST_NS = int(FIRST_TIME.timestamp()) * 10**9
MINUTE_NS = 60 * 10**9
# Earlier DuckDB versions have no nanosecond timestamps with a time zone.
TICK_NS = 1000 if duckdb.__version__.startswith("1.") else 1
INSTANT = pa.timestamp("ns", "UTC")
CONVERSIONS: list[Callable[[pa.Table], Any]] = [pa.Table.to_pandas, pl.from_arrow, pa.table]


class Sent(NamedTuple):
    cluster: sl.Cluster
    frame: pa.Table
    # The field that has the name of a record column.
    field: str

    @property
    def topic(self) -> sl.Topic:
        return self.cluster.topic("orders")


def random_frame(rng: random.Random, field: str) -> pa.Table:
    """Return rows with shuffled times, some of which end in zeros. Only one row has a value for `tip`."""
    times: set[int] = set()
    while len(times) < ROWS:
        precision = rng.choice([TICK_NS, 10**6, 10**9])
        times.add(FIRST_NS + rng.randrange(10 * MINUTE_NS // precision) * precision)

    tipped_row = rng.randrange(ROWS // 5, ROWS // 4)
    return pa.table(
        {
            "id": range(ROWS),
            "ts": pa.array(rng.sample(sorted(times), ROWS), pa.timestamp("ns", "Europe/Berlin")),
            "day": [FIRST_TIME.date() + dt.timedelta(days=rng.randrange(9)) for _ in range(ROWS)],
            field: [rng.randrange(5) for _ in range(ROWS)],
            "tip": [7 if row == tipped_row else None for row in range(ROWS)],
        }
    )


@pytest.fixture(scope="module", params=range(3 * TIMES))
def sent(request: pytest.FixtureRequest) -> Iterator[Sent]:
    """Send a DataFrame to up to three partitions. The field `tip` appears late, in a single record."""
    seed = request.param
    field = ("timestamp", "offset", "key", "partition")[seed % 4]
    frame = random_frame(random.Random(seed), field)
    tipped_row = frame["tip"].to_pylist().index(7)
    without_tip = frame.drop_columns("tip")
    convert = CONVERSIONS[seed % 3]

    with pytest.MonkeyPatch.context() as patch, sl.Cluster() as cluster:
        patch.setenv("TZ", ("CET-1", "EST5")[seed % 2])
        time.tzset()
        cluster.create_topic("orders", num_partitions=1 + seed % 3)
        with cluster.producer() as producer:
            for part in (without_tip[:tipped_row], frame[tipped_row : tipped_row + 1], without_tip[tipped_row + 1 :]):
                producer.send_table("orders", convert(part))
        yield Sent(cluster, frame, field)
    time.tzset()


def rows_of(table: pa.Table) -> list[tuple[Any, ...]]:
    return sorted(zip(*table.to_pydict().values(), strict=True), key=repr)


def expected(sent: Sent, query: str) -> list[tuple[Any, ...]]:
    with duckdb.connect() as database:
        database.execute("SET TimeZone = 'UTC'")
        database.register("orders", sent.frame)
        return sorted(database.sql(query).fetchall(), key=repr)


def with_sql(cluster: sl.Cluster | sl.Client, query: str, **options: Any) -> list[tuple[Any, ...]]:
    return sorted(cluster.sql(query, **options).fetchall(), key=repr)


def with_view(cluster: sl.Cluster, query: str, **options: Any) -> list[tuple[Any, ...]]:
    view = cluster.view("result", query, key="id", **options)
    try:
        view.run(until="latest")
        return with_sql(cluster, "FROM result")
    finally:
        view.delete(outputs=True)


def with_pipeline(cluster: sl.Cluster, query: str, **options: Any) -> list[tuple[Any, ...]]:
    pipeline = cluster.pipeline("result", query, inputs=sl.rows("orders", **options), output="result")
    try:
        pipeline.run(until="latest")
        return with_sql(cluster, "SELECT id, x FROM result")
    finally:
        pipeline.delete(outputs=True)


def command(cluster: sl.Cluster, *arguments: str) -> bytes:
    """Return the output of the command line. Raise its error message."""
    line = [str(Path(sys.executable).with_name("strandline")), *arguments, "-b", cluster.bootstrap_servers]
    done = subprocess.run(line, capture_output=True, timeout=60, check=False)
    if done.returncode:
        raise ValueError(done.stderr.decode())
    return done.stdout


def with_command(cluster: sl.Cluster, query: str) -> list[tuple[Any, ...]]:
    return rows_of(pa.ipc.open_stream(command(cluster, "sql", query, "--format", "arrow")).read_all())


@pytest.mark.parametrize(
    "reader", [with_sql, with_view, with_pipeline, pytest.param(with_command, marks=pytest.mark.long)]
)
def test_queries(sent: Sent, reader: Callable[..., Any]) -> None:
    read = partial(reader, sent.cluster)

    late_field = "SELECT id, tip AS x FROM orders WHERE tip > 0"
    assert read(late_field) == expected(sent, late_field)

    named = f'SELECT id, "{sent.field}" AS x FROM orders WHERE "{sent.field}" > 2'
    assert read(named) == expected(sent, named)
    assert read(named.replace(sent.field, f"value.{sent.field}")) == expected(sent, named)

    in_order = "SELECT id, row_number() OVER (ORDER BY ts) AS x FROM orders"
    if reader is not with_pipeline:
        # A pipeline's query sees one micro-batch at a time.
        assert read(in_order) == expected(sent, in_order)

    recent = "SELECT id, epoch_ns(ts) AS x FROM orders WHERE ts >= '2025-10-26 01:00'"
    assert read(recent) == expected(sent, recent)

    in_expressions = """
        SELECT id, day - DATE '2025-10-01' + minute(ts::TIMESTAMPTZ) AS x FROM orders
        WHERE coalesce(ts, ts) < '2025-10-26 01:00' AND day BETWEEN '2025-10-27' AND '2025-11-01'
    """
    assert read(in_expressions) == expected(sent, in_expressions)


def test_methods_of_a_relation(sent: Sent) -> None:
    condition = f"""ts >= '2025-10-26 01:00' AND day = '2025-10-28' AND "{sent.field}" = 1"""
    found = sent.cluster.sql("FROM orders").filter(condition).select("id").fetchall()
    assert sorted(found, key=repr) == expected(sent, f"SELECT id FROM orders WHERE {condition}")


def test_the_sql_command(sent: Sent) -> None:
    query = f'SELECT id, tip, day, "{sent.field}", row_number() OVER (ORDER BY ts) FROM orders'
    assert with_command(sent.cluster, query) == expected(sent, query)


def test_windows(sent: Sent) -> None:
    query = "SELECT epoch_ns({}) AS start, count(*) AS n, max(epoch_ns(ts)) AS last FROM orders GROUP BY ALL"
    right = expected(sent, query.format("date_trunc('minute', ts::TIMESTAMPTZ)"))
    inputs = sl.rows("orders", time="ts")
    minutes = sent.cluster.pipeline(
        "minutes", query.format("window_start"), inputs=inputs, window="1m", output="minutes", batch_rows=1000
    )

    assert rows_of(minutes.preview(frame="pyarrow")) == right
    minutes.run(until="end")
    assert with_sql(sent.cluster, "SELECT start, n, last FROM minutes") == right


def assert_equals_frame(sent: Sent, table: pa.Table) -> None:
    """Compare all columns. Times may be text."""
    times = table["ts"] if pa.types.is_timestamp(table["ts"].type) else table["ts"].cast(pa.string())
    columns = [table["id"], times.cast(INSTANT).cast(pa.int64()), table[sent.field], table["tip"]]
    found = rows_of(pa.table(columns, ["id", "ts", "field", "tip"]))
    assert found == expected(sent, f'SELECT id, epoch_ns(ts), "{sent.field}", tip FROM orders')


def joined(batches: Any) -> pa.Table:
    return pa.concat_tables((pa.table(batch) for batch in batches), promote_options="permissive")


def written_parquet(scan: sl.Scan, directory: Path) -> pa.Table:
    scan.write_parquet(directory / "rows.parquet")
    return parquet.read_table(directory / "rows.parquet")


WHOLE_READERS: dict[str, Callable[[sl.Scan, Path], pa.Table]] = {
    "pyarrow": lambda scan, _: scan.to_pyarrow(),
    "pandas": lambda scan, _: pa.table(scan.to_pandas().drop(columns="headers")),
    "polars": lambda scan, _: scan.to_polars().to_arrow(),
    "lazy polars": lambda scan, _: scan.scan_polars().collect().to_arrow(),
    "duckdb": lambda scan, _: pa.table(scan.to_duckdb()),
    "dataset": lambda scan, _: scan.dataset().to_table(),
    "splits": lambda scan, _: joined(part.to_pyarrow() for part in scan.splits(3)),
    "parquet": written_parquet,
}


@pytest.mark.parametrize("parse_dates", [False, True])
def test_whole_scans(sent: Sent, parse_dates: bool, tmp_path: Path) -> None:
    scan = sent.topic.scan(value_format="json", parse_dates=parse_dates)
    for name, read in WHOLE_READERS.items():
        if name != "duckdb" or not parse_dates or TICK_NS == 1:
            assert_equals_frame(sent, read(scan, tmp_path))


def test_default_conversions_of_a_remote_topic(sent: Sent) -> None:
    with sl.connect(sent.cluster.bootstrap_servers) as client:
        topic = client.topic("orders")
        frame: pd.DataFrame = topic.to_pandas(value_format="json")
        assert_equals_frame(sent, pa.table(frame.drop(columns="headers")))
        assert_equals_frame(sent, topic.to_polars(value_format="json").to_arrow())


@pytest.mark.parametrize("read", [lambda scan: joined(scan.to_batches()), pa.table], ids=["batches", "capsule"])
def test_readers_with_a_fixed_schema(sent: Sent, read: Callable[[sl.Scan], pa.Table]) -> None:
    scan = sent.topic.scan(value_format="json")
    if "tip" in scan.columns:
        assert len(scan.ranges) > 1, "only a partition's boundary can put the field into the sample"
        assert_equals_frame(sent, read(scan))
    else:
        with pytest.raises(ValueError, match=r"tip.*columns="):
            read(scan)

    columns = ["id", "ts", sent.field, "tip"]
    assert_equals_frame(sent, read(sent.topic.scan(value_format="json", columns=columns)))


def test_streams(sent: Sent) -> None:
    with sent.topic.stream("earliest", value_format="json", stop_at_end=True, batch_rows=200) as stream:
        assert_equals_frame(sent, joined(stream))


@pytest.mark.parametrize("output_format", ["json", "parquet"])
def test_the_scan_command(sent: Sent, output_format: str) -> None:
    def scan(*flags: str) -> pa.Table:
        output = command(sent.cluster, "scan", "orders", "--value-format", "json", "--format", output_format, *flags)
        if output_format == "parquet":
            return parquet.read_table(io.BytesIO(output))
        return pl.from_dicts(list(map(json.loads, output.splitlines())), infer_schema_length=None).to_arrow()

    try:
        table = scan()
    except ValueError as error:
        if "--columns" not in str(error):
            raise
        table = scan("--columns", f"id,ts,{sent.field},tip")
    assert_equals_frame(sent, table)


@pytest.mark.parametrize("export_format", ["parquet", "delta"])
def test_exports(sent: Sent, export_format: Any, tmp_path: Path) -> None:
    def export(schema: pa.Schema) -> None:
        job = sent.cluster.export(export_format, "orders", tmp_path, format=export_format, schema=schema)
        job.run(until="latest")

    schema = sent.frame.schema
    if export_format == "delta":
        with pytest.raises(sl.JobError, match=r"pa\.string\(\)"):
            export(schema)
        schema = schema.set(1, pa.field("ts", pa.string()))
    export(schema)
    assert_equals_frame(sent, delta_rows(tmp_path) if export_format == "delta" else parquet.read_table(tmp_path))


def test_columns_that_become_the_key_and_the_timestamp(sent: Sent) -> None:
    with sent.cluster.producer() as producer:
        producer.send_table("timed", sent.frame, key="id", timestamp="ts")

    start = FIRST_TIME + dt.timedelta(minutes=2)
    end = FIRST_TIME + dt.timedelta(minutes=7)
    right = expected(sent, f"SELECT id FROM orders WHERE ts >= '{start}' AND ts < '{end}'")
    with sl.connect(sent.cluster.bootstrap_servers) as client:
        topic = client.topic("timed")
        assert_equals_frame(sent, topic.latest(value_format="json").to_pyarrow())
        assert with_sql(client, "SELECT id FROM timed", start=start, end=end) == right

        local_start = start.astimezone().replace(tzinfo=None)
        with pytest.raises(ValueError, match="astimezone"):
            topic.scan(local_start, end)
        assert topic.scan(local_start.astimezone(), end).count() == len(right)

        query = "SELECT id FROM timed WHERE ts >= ? AND ts < ?"
        with pytest.raises(ValueError, match="astimezone"):
            with_sql(client, query, params=[local_start, end])
        assert with_sql(client, query, params=[local_start.astimezone(), end]) == right


@pytest.mark.peer
def test_sinks(sent: Sent) -> None:
    with postgres() as server:
        db = server.database()
        # PostgreSQL's timestamps have no nanoseconds.
        db(f'CREATE TABLE orders (id int, ts text, day date, "{sent.field}" int, tip int)')
        sent.cluster.sink("sink", "orders", db.url, table="orders").run(until="latest")
        columns = zip(*db("SELECT * FROM orders"), strict=True)
    assert_equals_frame(sent, pa.table(list(map(pa.array, columns)), sent.frame.column_names))
