"""In a pipeline's SQL, `*` copies a record's fields unchanged, along with its key."""

import logging
from collections.abc import Iterator
from typing import Any

import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.compute as pc
import pytest

import strandline as sl

pytestmark = pytest.mark.filterwarnings("error::UserWarning")

EARLY = {"timestamp": "2020-05-17T08:30:00Z", "meta": {"due": "2020-05-18 10:00"}, "amount": 50}
LATE = {"timestamp": "2020-05-17T12:30:00.5+02:00", "meta": {"due": "2020-05-19 10:00"}, "amount": 250}


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster() as cluster:
        with cluster.producer() as producer:
            producer.send("orders", EARLY, key='{"shop": 1}')
            producer.send("orders", LATE, key='{"shop": 2}')
        yield cluster


def messages(cluster: sl.Cluster, topic: str) -> list[sl.Message]:
    with cluster.consumer(topic, start="earliest", stop_at_end=True) as consumer:
        return list(consumer)


def run(cluster: sl.Cluster, query: Any, inputs: Any = "orders", **options: Any) -> list[tuple[bytes | None, Any]]:
    cluster.pipeline("p", query, inputs=inputs, output="out", **options).run(until="end")
    return [(message.key, message.json()) for message in messages(cluster, "out")]


@pytest.mark.parametrize(
    "query",
    [
        "FROM orders WHERE amount > 100",
        "FROM orders WHERE timestamp > '2020-05-17 09:00' AND day(meta.due) = 19",
        'SELECT o.* FROM orders o WHERE "offset" = 1 AND "record:timestamp" IS NOT NULL',
        "WITH recent AS (FROM orders WHERE hour(timestamp) = 10) FROM recent",
        "FROM orders WHERE amount > 100 UNION ALL FROM orders WHERE timestamp > '2021-01-01'",
    ],
)
def test_a_filter_changes_nothing(cluster: sl.Cluster, query: str) -> None:
    assert run(cluster, query) == [(b'{"shop": 2}', LATE)]


@pytest.mark.parametrize("options", [{"key_format": "text"}, {"key_format": "json"}, {"columns": [*LATE]}])
def test_read_options_do_not_change_a_copy(cluster: sl.Cluster, options: Any) -> None:
    query = "FROM orders WHERE timestamp > '2020-05-17 09:00'"
    assert run(cluster, query, sl.rows("orders", **options)) == [(b'{"shop": 2}', LATE)]


def test_a_window_keeps_the_text_of_its_event_time(cluster: sl.Cluster) -> None:
    rows = run(cluster, "SELECT * EXCLUDE (window_start) FROM orders", window="1h")
    assert [value for _, value in rows] == [EARLY, LATE]


def test_named_columns_are_written(cluster: sl.Cluster) -> None:
    query = 'SELECT * REPLACE (timestamp::DATE AS timestamp), "offset" FROM orders WHERE amount > 100'
    assert run(cluster, query) == [(b'{"shop": 2}', LATE | {"timestamp": "2020-05-17", "offset": 1})]


def test_the_key_option_can_name_a_record_column(cluster: sl.Cluster) -> None:
    assert run(cluster, "FROM orders WHERE amount > 100", key="key") == [(b'{"shop": 2}', LATE)]


def test_a_parsed_date_can_be_the_key(cluster: sl.Cluster) -> None:
    rows = run(cluster, "SELECT meta.due::DATE AS day FROM orders WHERE amount > 100", key="day")
    assert rows == [(b"2020-05-19", {"day": "2020-05-19"})]


@pytest.mark.parametrize(
    "query",
    [
        "SELECT DISTINCT * FROM orders WHERE amount > 100",
        "SELECT COLUMNS(*) FROM orders WHERE amount > 100",
        "FROM orders WHERE amount > 100 UNION ALL SELECT NULL, NULL, 1 WHERE false",
        "SELECT unnest(o) FROM orders o WHERE amount > 100",
    ],
)
def test_other_ways_to_read_all_columns_see_only_the_fields(cluster: sl.Cluster, query: str) -> None:
    assert run(cluster, query) == [(None, LATE)]


def test_a_preview_shows_only_the_fields(cluster: sl.Cluster) -> None:
    pipeline = cluster.pipeline("p", "FROM orders WHERE hour(timestamp) = 10", inputs="orders")
    assert pipeline.preview(frame="pyarrow").to_pylist() == [LATE]


def test_a_mixed_type_field_warns_only_if_the_query_reads_it(
    cluster: sl.Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    with cluster.producer() as producer:
        producer.send_table("mixed", [{"n": 1, "extra": 1}, {"n": 2, "extra": [1]}])

    assert cluster.sql("SELECT sum(n) FROM mixed").fetchall() == [(3,)]
    with caplog.at_level(logging.WARNING, "strandline"):
        assert len(run(cluster, "SELECT n FROM mixed", "mixed")) == 2
    assert "extra" not in caplog.text


def test_an_edited_query_logs_that_the_output_is_kept(cluster: sl.Cluster, caplog: pytest.LogCaptureFixture) -> None:
    run(cluster, "FROM orders WHERE amount > 100")
    run(cluster, "FROM orders\nWHERE amount > 100")
    assert "changed query" not in caplog.text

    assert len(run(cluster, "FROM orders WHERE amount > 10")) == 1
    assert "has a changed query" in caplog.text


def test_show_tables_omits_the_state_of_jobs(cluster: sl.Cluster) -> None:
    cluster.create_topic("order-state")
    run(cluster, "SELECT window_start, count(*) AS n FROM orders GROUP BY ALL", window="1h")
    assert {"p-state", "out-watermarks"} <= set(cluster.topics())
    assert cluster.sql("FROM (SHOW TABLES) WHERE name <> 'p-rejected'").fetchall() == [
        ("order-state",),
        ("orders",),
        ("out",),
    ]


def test_a_parsed_time_gains_precision(cluster: sl.Cluster) -> None:
    times = ["2013-03-08", "2013-03-08T21:00:00Z", "2013-03-08T22:00:00.123456789Z"]
    for time in times:
        with cluster.producer() as producer:
            producer.send("logs", {"ts": time})
        rows = run(cluster, "FROM logs WHERE ts > '2013-01-01' AND epoch_ms(ts) > 0", "logs")
    assert [value["ts"] for _, value in rows] == times


def test_sql_uses_the_zone_of_its_input(cluster: sl.Cluster) -> None:
    with cluster.producer() as producer:
        producer.send("local", {"t": "2013-03-08T21:00:00"})
    inputs = {"e": sl.rows("local", zone="America/New_York")}
    rows = run(cluster, "SELECT hour(t) AS hour, t::DATE AS day FROM e", inputs)
    assert rows == [(None, {"hour": 21, "day": "2013-03-08"})]


def arrow_filter(orders: pa.Table) -> pa.Table:
    return orders.filter(pc.greater(orders["amount"], 100))


def polars_filter(orders: pl.DataFrame) -> pl.DataFrame:
    return orders.filter(pl.col("amount") > 100)


def pandas_filter(orders: pd.DataFrame) -> pd.DataFrame:
    return orders[orders["amount"] > 100]


@pytest.mark.parametrize("options", [{}, {"key": "key"}])
@pytest.mark.parametrize("function", [arrow_filter, polars_filter, pandas_filter])
def test_a_function_that_filters_changes_nothing(cluster: sl.Cluster, function: Any, options: Any) -> None:
    assert run(cluster, function, **options) == [(b'{"shop": 2}', LATE)]


def test_a_function_writes_the_record_columns_that_it_selects(cluster: sl.Cluster) -> None:
    rows = run(cluster, lambda orders: arrow_filter(orders).select(["offset", "amount"]))
    assert rows == [(None, {"offset": 1, "amount": 250})]


def test_a_function_writes_the_record_columns_that_it_changes(cluster: sl.Cluster) -> None:
    def shift(orders: pl.DataFrame) -> pl.DataFrame:
        return polars_filter(orders).with_columns(offset=pl.col("offset") + 10)

    assert run(cluster, shift) == [(b'{"shop": 2}', LATE | {"offset": 11})]
