"""A DataFrame that is sent with default arguments reads back as DuckDB reads the DataFrame, or the reader raises.

Each error must name an argument or a spelling with which the same reader returns the right result.
"""

import random
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, NamedTuple

import duckdb
import pyarrow as pa
import pytest

import strandline as sl
from support.soak import TIMES

pytestmark = pytest.mark.filterwarnings("error::UserWarning")

ROWS = 3000
NOON_NS = 1_772_452_800 * 10**9
MINUTE_NS = 60 * 10**9
# Earlier DuckDB versions have no nanosecond timestamps with a time zone.
TICK_NS = 1000 if duckdb.__version__.startswith("1.") else 1


class Sent(NamedTuple):
    cluster: sl.Cluster
    frame: pa.Table
    # The field that has the name of a record column.
    field: str


@pytest.fixture(scope="module", params=range(2 * TIMES))
def sent(request: pytest.FixtureRequest) -> Iterator[Sent]:
    """Send shuffled rows to two partitions. Only one row, in the middle, has the field `tip`."""
    rng = random.Random(request.param)
    field = ("timestamp", "offset", "key", "partition")[request.param % 4]
    times = [NOON_NS + tick * TICK_NS for tick in rng.sample(range(10 * MINUTE_NS // TICK_NS), ROWS)]
    tipped_row = rng.randrange(ROWS // 5, ROWS // 4)
    frame = pa.table(
        {
            "id": range(ROWS),
            "ts": pa.array(times, pa.timestamp("ns", "Europe/Berlin")),
            field: [rng.randrange(5) for _ in range(ROWS)],
            "tip": [7 if row == tipped_row else None for row in range(ROWS)],
        }
    )

    with pytest.MonkeyPatch.context() as patch, sl.Cluster() as cluster:
        patch.setenv("TZ", ("CET-1", "EST5")[request.param % 2])
        time.tzset()
        cluster.create_topic("orders", num_partitions=2)
        with cluster.producer() as producer:
            producer.send_table("orders", frame[:tipped_row].drop_columns("tip"))
            producer.send_table("orders", frame[tipped_row : tipped_row + 1])
            producer.send_table("orders", frame[tipped_row + 1 :].drop_columns("tip"))
        yield Sent(cluster, frame, field)
    time.tzset()


def rows_of(table: pa.Table) -> list[tuple[Any, ...]]:
    return sorted(zip(*table.to_pydict().values(), strict=True), key=repr)


def expected(sent: Sent, query: str) -> list[tuple[Any, ...]]:
    with duckdb.connect() as database:
        database.execute("SET TimeZone = 'UTC'")
        database.register("orders", sent.frame)
        return sorted(database.sql(query).fetchall(), key=repr)


def with_sql(cluster: sl.Cluster, query: str, **options: Any) -> list[tuple[Any, ...]]:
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


@pytest.mark.parametrize("reader", [with_sql, with_view, with_pipeline])
def test_queries(sent: Sent, reader: Callable[..., Any]) -> None:
    read = partial(reader, sent.cluster)

    late_field = "SELECT id, tip AS x FROM orders WHERE tip > 0"
    assert read(late_field) == expected(sent, late_field)

    ambiguous = f'SELECT id, "{sent.field}" AS x FROM orders'
    with pytest.raises((ValueError, sl.JobError), match=f'"value.{sent.field}"'):
        read(ambiguous)
    assert read(ambiguous.replace(sent.field, f"value.{sent.field}")) == expected(sent, ambiguous)

    recent = "SELECT id, epoch_ns(ts) AS x FROM orders WHERE ts >= '2026-03-02 12:05'"
    with pytest.raises((ValueError, sl.JobError), match="parse_dates=True"):
        read(recent)
    assert read(recent, parse_dates=True) == expected(sent, recent)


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


def test_scans(sent: Sent) -> None:
    right = expected(sent, f'SELECT id, "{sent.field}", tip FROM orders')
    columns = ["id", f"value.{sent.field}", "tip"]
    scan = sent.cluster.topic("orders").scan(value_format="json")

    assert rows_of(scan.to_pyarrow().select(columns)) == right
    assert sorted(scan.to_polars().select(columns).rows(), key=repr) == right

    try:
        batches = list(scan.to_batches())
    except ValueError as error:
        if "columns=" not in str(error):
            raise
        selection = {column: column for column in columns}
        batches = list(sent.cluster.topic("orders").scan(value_format="json", columns=selection).to_batches())
    assert rows_of(pa.Table.from_batches(batches).select(columns)) == right
