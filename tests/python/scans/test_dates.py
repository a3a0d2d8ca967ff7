"""Tests that every entry point supports `parse_dates`, and that queries parse dates by default."""

import datetime as dt
import pickle
import subprocess
import sys
from collections.abc import Callable
from typing import Any

import duckdb
import pyarrow as pa
import pytest

import strandline as sl

MICROS, IN_UTC = pa.timestamp("us"), pa.timestamp("us", "UTC")
HOURS = [dt.datetime(2026, 3, 1) + dt.timedelta(hours=hours) for hours in range(72)]
SECOND_DAY = "day = '2026-03-02'"


@pytest.fixture(scope="module")
def sales(cluster: sl.Cluster) -> sl.Topic:
    topic = cluster.create_topic("sales-with-dates")
    with cluster.producer() as producer:
        rows = [{"day": hour.replace(hour=0), "meta": {"seen": hour}, "kind": "tea"} for hour in HOURS]
        producer.send_table(topic, rows)
    return topic


def test_parse_dates_infers_type_that_fits_all_strings(topic: sl.Topic, put: Callable[..., None]) -> None:
    cases = [
        (["2026-03-02", None], pa.date32()),
        (["2026-03-02", "2026-03-02 12:00"], MICROS),
        (["9999-12-31T23:59:59.999999", "0001-01-01T00:00:00"], MICROS),
        (["2026-03-02T12:00:00Z", "2026-03-02T12:00:00"], IN_UTC),
        (["2026-03-02T12:00:00+0100", "2026-03-02T12:00:00.5-01:00"], IN_UTC),
        (["2026-03-02T12:00:00.000000001", "2026-03-02"], pa.timestamp("ns")),
        (["2026-03-02T12:00:00.000000001", "9999-01-01"], pa.string()),
        (["2026-03-02", "2026-02-30"], pa.string()),
        (["2026-03-02", "soon"], pa.string()),
        (["20260302", "2026"], pa.string()),
        (["2016-12-31T23:59:60Z", None], pa.string()),
        (["2026-03-02", 5], pa.string()),
        ([["2026-03-02"], []], pa.list_(pa.date32())),
    ]
    put(*({f"f{at}": values[row] for at, (values, _) in enumerate(cases)} for row in (0, 1)))
    table = topic.to_pyarrow(value_format="json", parse_dates=True, columns=["value"])
    assert table.schema.types == [kind for _, kind in cases]
    assert table["f4"][0].as_py() == dt.datetime(2026, 3, 2, 11, tzinfo=dt.UTC)
    assert topic.scan(value_format="json", columns=["f0", "f3"]).schema.types == [pa.string()] * 2


@pytest.mark.parametrize(("odd", "kind"), [("soon", pa.string()), (5, pa.string()), ("2026-03-02T01:00", MICROS)])
def test_a_value_outside_the_sample_widens_its_column(
    topic: sl.Topic, producer: sl.Producer, odd: object, kind: pa.DataType
) -> None:
    producer.send_table(topic, [{"day": odd if n == 700 else "2026-03-02"} for n in range(3000)])
    scan = pickle.loads(pickle.dumps(topic.scan(value_format="json", parse_dates=True, columns=["day"])))
    assert scan.schema.types == [pa.date32()]
    assert scan.to_pyarrow().schema.types == [kind]


@pytest.mark.parametrize(
    ("names", "day", "seen"),
    [
        (["day"], MICROS, pa.string()),
        ("meta", pa.string(), MICROS),
        (("meta.seen",), pa.string(), MICROS),
        ([], pa.string(), pa.string()),
    ],
)
def test_only_the_named_fields_are_parsed(sales: sl.Topic, names: Any, day: pa.DataType, seen: pa.DataType) -> None:
    scan = sales.scan(value_format="json", parse_dates=names, columns=["day", "meta"])
    assert pickle.loads(pickle.dumps(scan)).to_pyarrow().schema.types == [day, pa.struct({"seen": seen})]
    with sales.stream("earliest", value_format="json", parse_dates=names) as stream:
        assert next(stream)["day"].type == day


@pytest.mark.parametrize(("name", "problem"), [("dya", "was not found"), ("kind", "was not parsed")])
def test_a_named_field_that_is_not_parsed_warns(sales: sl.Topic, name: str, problem: str) -> None:
    with pytest.warns(UserWarning, match=f'field "{name}" .* {problem}'):
        sales.scan(value_format="json", parse_dates=[name])


def test_queries_and_pipelines_accept_field_names(cluster: sl.Cluster, sales: sl.Topic, topic: sl.Topic) -> None:
    query = f'SELECT DISTINCT typeof(day), typeof(meta.seen) FROM "{sales.name}"'
    assert cluster.sql(query, parse_dates=["day", "of_another_topic"]).fetchall() == [("TIMESTAMP", "VARCHAR")]
    inputs = {"sales": sl.rows(sales, parse_dates=("day",))}
    pipeline = cluster.pipeline(topic.name, f"SELECT kind FROM sales WHERE {SECOND_DAY}", inputs=inputs, output=topic)
    assert pipeline.run(until="latest").written == 24


def test_every_entry_point_supports_parse_dates(
    cluster: sl.Cluster, sales: sl.Topic, new_topic: Callable[..., sl.Topic]
) -> None:
    query = f'SELECT count(*) FROM "{sales.name}" WHERE {SECOND_DAY}'
    assert cluster.sql(query, parse_dates=True).fetchall() == [(24,)]
    with sales.stream("earliest", value_format="auto", parse_dates=True) as stream:
        assert next(stream).schema.field("meta").type == pa.struct({"seen": MICROS})
    empty = new_topic()
    with empty.stream(value_format="json", parse_dates=True, max_wait=0) as stream, cluster.producer() as producer:
        producer.send(empty, {"day": "2026-03-02"}).result()
        assert next(stream)["day"].type == pa.date32()
    inputs = {"sales": sl.rows(sales, parse_dates=True)}
    pipeline = cluster.pipeline(
        sales.name, f"SELECT kind FROM sales WHERE {SECOND_DAY}", inputs=inputs, output=empty, start="earliest"
    )
    assert pipeline.run(until="latest").written == 24
    assert len(pipeline.apply({"sales": pa.table({"day": ["2026-03-02T00:00:00"], "kind": ["tea"]})})) == 1

    def command(*arguments: str) -> subprocess.CompletedProcess[str]:
        options = ["-b", cluster.bootstrap_servers, "--format", "csv"]
        return subprocess.run(
            [sys.executable, "-m", "strandline", *arguments, *options], capture_output=True, text=True, check=True
        )

    assert command("sql", query, "--parse-dates").stdout.split()[1] == "24"
    assert command("sql", query).stdout.split()[1] == "24"
    assert command("sql", query, "--no-parse-dates").stdout.split()[1] == "0"
    scan = ["scan", sales.name, "--value-format", "json", "--parse-dates", "--format", "arrow"]
    written = subprocess.check_output([sys.executable, "-m", "strandline", *scan, "-b", cluster.bootstrap_servers])
    assert pa.ipc.open_stream(written).schema.field("day").type == MICROS


@pytest.mark.parametrize(
    ("query", "params"),
    [
        ("FROM t WHERE day = '2026-03-02'", None),
        ("FROM t WHERE '2026-03-02' <= t.\"Day\"", None),
        ("FROM t WHERE day NOT BETWEEN '2026-03-02' AND '2026-03-03'", None),
        ("FROM t WHERE meta.seen IN ('2026-03-02')", None),
        ("FROM t WHERE day > ?", ["2026-03-02"]),
        ("FROM t WHERE $since < day", {"since": "2026-03-02"}),
        ("SELECT kind FROM t GROUP BY kind HAVING max(day) > '2026-03-02'", None),
        ("FROM (SELECT day AS d FROM t) WHERE d = '2026-03-02'", None),
        ("SELECT * REPLACE (day::DATE AS day) FROM t WHERE day = '2026-03-02'", None),
        ("CREATE TABLE some_days AS FROM t WHERE day = '2026-03-02'; FROM some_days", None),
    ],
)
def test_dates_are_compared_as_dates(cluster: sl.Cluster, sales: sl.Topic, query: str, params: Any) -> None:
    days = [hour.replace(hour=0) for hour in HOURS]
    original = pa.table({"day": days, "meta": [{"seen": hour} for hour in HOURS], "kind": ["tea"] * len(HOURS)})
    expected = len(cluster.sql(query, params=params, t=original).fetchall())
    for table in (sales, sales.scan(value_format="json")):
        assert len(cluster.sql(query, params=params, t=table).fetchall()) == expected


@pytest.mark.parametrize(
    "query",
    [
        "FROM t WHERE kind = 'tea' AND timestamp > '2026-03-02'",
        "FROM t WHERE day::TIMESTAMP = '2026-03-02' OR '2026-03-02' = CAST(day AS DATE)",
        "FROM t WHERE day = DATE '2026-03-02' OR day = '2026-03-02'::DATE",
        "WITH typed AS (SELECT day::DATE AS day FROM t) FROM typed WHERE day = '2026-03-02'",
        "FROM t WHERE day::VARCHAR > '2026-03-02'",
        "FROM t -- WHERE day = '2026-03-02'",
    ],
)
def test_other_comparisons_are_accepted(cluster: sl.Cluster, sales: sl.Topic, query: str) -> None:
    assert len(cluster.sql(query, t=sales)) > 0


def test_jobs_compare_dates_as_dates(cluster: sl.Cluster, sales: sl.Topic, topic: sl.Topic) -> None:
    query = f"SELECT kind FROM sales WHERE {SECOND_DAY} AND meta.seen >= '2026-03-02 12:00'"
    pipeline = cluster.pipeline(topic.name, query, inputs={"sales": sales}, output=topic)
    assert pipeline.run(until="latest").written == 12
    assert len(pipeline.apply({"sales": sales.to_pyarrow(value_format="json")})) == 12

    view = cluster.view(f"{topic.name}-count", f"SELECT count(*) FROM ({query})", sales=sales)
    view.run(until="latest")
    assert view.to_polars().item() == 12


def test_a_string_function_on_a_date_suggests_the_option_that_keeps_text(cluster: sl.Cluster, sales: sl.Topic) -> None:
    query = "SELECT DISTINCT substr(day, 1, 11) AS prefix FROM t WHERE day LIKE '%-02T%'"
    with pytest.raises(duckdb.BinderException, match=r"day of topic .* parse_dates=False"):
        cluster.sql(query, t=sales)
    with pytest.raises(duckdb.BinderException, match=r"day of input 't' .* parse_dates=False"):
        cluster.pipeline("p", query, inputs={"t": sales}).preview()

    assert cluster.sql(query, t=sales, parse_dates=False).fetchall() == [("2026-03-02T",)]
    assert cluster.sql(query, t=sales.scan(value_format="json", parse_dates=False)).fetchall() == [("2026-03-02T",)]
    as_text = cluster.pipeline("p", query, inputs={"t": sl.rows(sales, parse_dates=False)})
    assert as_text.preview(frame="polars", check=False).item() == "2026-03-02T"


@pytest.mark.parametrize(("zone", "hours"), [("Europe/Berlin", [11, 10, 0, 12]), ("+02:00", [10, 10, 0, 12])])
def test_a_declared_zone_applies_to_times_without_an_offset(
    topic: sl.Topic, put: Callable[..., None], zone: str, hours: list[int]
) -> None:
    # In Berlin, the third time occurs twice.
    put(*({"at": at} for at in ["2026-01-01T12:00", "2026-07-01 12:00:00.5", "2026-10-25T02:30", "2026-07-01T12:00Z"]))
    times = topic.to_pyarrow(value_format="json", schema={"at": pa.timestamp("us", zone)})["at"]
    assert [time.hour for time in times.cast(IN_UTC).to_pylist()] == hours


def test_times_of_day_and_nanoseconds_work_as_in_read_json(cluster: sl.Cluster, topic: sl.Topic) -> None:
    row = {"clock": "12:00:00", "score": "12:00", "a": "2013-03-08T21:00:00.123456789Z", "b": "2013-03-08T22:00:00Z"}
    with cluster.producer() as producer:
        producer.send(topic.name, row)

    def select(expression: str) -> Any:
        return cluster.sql(f'SELECT {expression} FROM "{topic.name}"').fetchall()[0]

    assert select("clock > '9:00', hour(clock), typeof(score)") == (True, 12, "VARCHAR")
    assert select("round(epoch(b - a)), epoch_ms(a) % 1000") == (3600, 123)
    assert select("epoch_ns(a) % 1000") == (789,)
