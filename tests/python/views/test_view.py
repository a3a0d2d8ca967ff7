"""A view's output, validation errors and display."""

import json
import math
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import strandline as sl
from strandline._jobs import service
from strandline.view._pace import Pace
from support.brokers import strandline_binary
from support.soak import sample
from support.views import put, rows
from support.waiting import until

TOTALS = "SELECT customer, sum(amount) AS total FROM orders GROUP BY ALL"
ORDERS = {1: {"customer": "a", "amount": 5}, 2: {"customer": "b", "amount": 1}, 3: {"customer": "c", "amount": 2}}
CONSTANTS = [
    "1::TINYINT",
    "18446744073709551615::UBIGINT",
    "12345678901234567890123456::HUGEINT",
    "340282366920938463463374607431768211455::UHUGEINT",
    "0.1::FLOAT",
    "'-inf'::DOUBLE",
    "1234567890123456789.12345::DECIMAL(30, 5)",
    "DATE '2026-01-02'",
    "TIME '01:02:03.4'",
    "TIMETZ '01:02:03+02'",
    "TIMESTAMP '2026-01-02 03:04:05.123456'",
    "TIMESTAMPTZ '2026-01-02 03:04:05.123456+02'",
    "'2026-01-02 03:04:05.123456789'::TIMESTAMP_NS",
    "INTERVAL '1 month 3 days 4 microseconds'",
    r"'\xAA\x00'::BLOB",
    "'ca8addbc-6741-4b95-9210-da588429399d'::UUID",
    "'it''s'::ENUM('it''s', 'b')",
    """'{"a": 1}'::JSON""",
    "'101'::BIT",
    "[1, NULL]::HUGEINT[]",
    "[1, 2]::INTEGER[2]",
    "{'a b': INTERVAL 1 DAY, c: [DATE '2026-01-01']}",
    "(1, 'a')",
    "MAP {1: 'x'}",
]


@pytest.fixture
def orders(cluster: sl.Cluster) -> None:
    put(cluster, "orders", ORDERS)


def test_every_duckdb_type_round_trips_through_a_view(cluster: sl.Cluster) -> None:
    columns = [f'{constant} AS "column {number}"' for number, constant in enumerate(CONSTANTS)]
    query = f"SELECT {', '.join(columns)}, 1 AS key, 2 AS value, 3 AS timestamp"
    assert cluster.view("v", query).run(until="latest").written == 1
    found = cluster.sql("FROM views.v")
    assert found.types == cluster.sql(query).types
    assert found.select("COLUMNS(*)::VARCHAR").fetchall() == cluster.sql(query).select("COLUMNS(*)::VARCHAR").fetchall()
    assert cluster.view("v", query).run(until="latest").written == 0
    cluster.view("again", "FROM views.v").run(until="latest")
    assert cluster.sql("FROM views.again").types == found.types
    cluster.view("empty", "SELECT NULL AS nothing, [] AS none").run(until="latest")
    assert rows(cluster, "FROM views.empty") == [(None, [])]


@pytest.mark.usefixtures("orders")
@pytest.mark.parametrize(
    "value_format", sample(["json", "json-schema", "avro", "protobuf"], in_ci=["json", "protobuf"])
)
def test_restart_writes_only_rows_that_differ_from_the_topic(cluster: sl.Cluster, value_format: Any) -> None:
    def run(query: str, key: str = "customer") -> int:
        written = cluster.view("v", query, key=key, value_format=value_format).run(until="latest").written
        assert rows(cluster, "FROM views.v") == rows(cluster, query)
        return written

    assert run(TOTALS) == 3
    assert cluster.topic("v").scan(value_format="auto").value_format == ("json" if value_format == "json" else "schema")
    assert cluster.topic("v").configs()["cleanup.policy"].value == "compact"
    assert run(TOTALS) == 0
    put(cluster, "orders", {4: {"customer": "a", "amount": 1}})
    assert run(TOTALS) == 1
    assert run(f"{TOTALS} HAVING total > 1") == 1
    assert run(f"{TOTALS} HAVING total > 1", key="total") == 4


@pytest.mark.usefixtures("orders")
@pytest.mark.parametrize(
    ("query", "options", "message"),
    [
        (TOTALS, {}, "the query returns 3 rows: set key="),
        ("SELECT 'x' AS k, amount FROM orders", {"key": "k"}, 'multiple result rows have the key {"k":"x"}'),
        (TOTALS, {"key": "custmer"}, "key is 'custmer', but the result has only the columns customer, total"),
        ("SELECT amount, amount FROM orders", {"key": "amount"}, "duplicate column names"),
        ("SELECT amont FROM orders", {}, 'Referenced column "amont" not found'),
        ("SELECT FROM WHERE", {}, "Parser Error"),
        ("FROM ordrs", {}, "did you mean orders"),
        ("SELECT union_value(a := 1) AS u", {}, "column 'u' has the type UNION"),
        ("SELECT 'infinity'::DATE AS day", {}, "out of range"),
        ("SELECT upper(customer) AS who FROM orders", {"key": "who", "by": "who"}, "no input has all of these columns"),
        (
            "SELECT customer, amount / sum(amount) OVER () AS share FROM orders",
            {"key": "customer", "by": "customer"},
            "by='customer' declares that .* but the full query returns the row",
        ),
    ],
)
def test_invalid_view_raises_and_writes_nothing(cluster: sl.Cluster, query: str, options: Any, message: str) -> None:
    with pytest.raises(sl.JobError, match=message):
        cluster.view("v", query, **options).run(until="latest")
    assert "v" not in cluster.topics() or cluster.topic("v").record_count == 0


def test_invalid_arguments_are_rejected_at_construction(cluster: sl.Cluster) -> None:
    with pytest.raises(ValueError, match="each column of by must be in key"):
        cluster.view("v", TOTALS, key="total", by="customer")
    with pytest.raises(TypeError, match="keys is 'customer': a keyword must be a table, or one of key"):
        cluster.view("v", TOTALS, keys="customer")
    with pytest.raises(ValueError, match="the name must be 1 to 240 ASCII letters"):
        cluster.view("a b", TOTALS)


def test_incorrect_by_detected_later_corrects_rows_and_stops_view(cluster: sl.Cluster) -> None:
    put(cluster, "orders", {1: ORDERS[1]})
    query = "SELECT customer, amount, sum(amount) OVER () AS of_all FROM orders"
    live = cluster.view("v", query, key="customer", by="customer").start()
    put(cluster, "orders", {2: ORDERS[2]})
    with pytest.raises(sl.JobError, match="by='customer' declares"):
        live.wait(60)
    assert rows(cluster, "FROM views.v") == rows(cluster, query)


def test_by_matching_unrelated_join_columns_suggests_an_alias(cluster: sl.Cluster) -> None:
    put(cluster, "customers", {number: {"id": number} for number in range(4)})
    put(
        cluster,
        "orders",
        {number: {"id": number, "customer_id": number % 4, "amount": 1} for number in range(100, 140)},
    )
    join = "sum(amount) AS total FROM latest.customers c JOIN latest.orders o ON o.customer_id = c.id GROUP BY 1"
    with pytest.raises(sl.JobError, match="give the result's column an alias") as refusal:
        cluster.view("v", f"SELECT c.id, {join}", key="id", by="id").run(until="latest")
    assert "latest.customers (id)" in str(refusal.value)
    assert "latest.orders (id)" in str(refusal.value)
    query = f"SELECT c.id AS customer_id, {join}"
    cluster.view("v", query, key="customer_id", by="customer_id").run(until="latest")
    assert rows(cluster, "FROM views.v") == rows(cluster, query)


def test_compacted_topic_must_be_read_through_latest(cluster: sl.Cluster) -> None:
    cluster.create_topic("orders", cleanup_policy="compact")
    with pytest.raises(sl.JobError, match=r"topic orders is compacted, .* read it as latest\.orders"):
        cluster.view("v", "SELECT count(*) AS n FROM orders").run(until="latest")


@pytest.mark.usefixtures("orders")
def test_view_never_overwrites_topics_it_does_not_own(cluster: sl.Cluster) -> None:
    cluster.create_topic("customers", cleanup_policy="compact")
    put(cluster, "customers", {"a": {"name": "Ada"}})
    with pytest.raises(sl.JobError, match="topic customers has records that no view has written"):
        cluster.view("customers", TOTALS, key="customer").run(until="latest")
    cluster.pipeline("p", "SELECT amount FROM orders", inputs="orders", output="out").run(until="latest")
    with pytest.raises(sl.JobError, match="the state of another kind of job"):
        cluster.view("p", TOTALS, key="customer").run(until="latest")
    cluster.view("v", TOTALS, key="customer").run(until="latest")
    with pytest.raises(sl.JobError, match="its query reads topic v"):
        cluster.view("v", "FROM views.v", key="customer").run(until="latest")
    cluster.topic("v-state").delete()
    assert cluster.view("v", TOTALS, key="customer").run(until="latest").written == 0


@pytest.mark.usefixtures("orders")
def test_invalid_record_stops_view_with_the_same_error_as_sql(cluster: sl.Cluster) -> None:
    live = cluster.view("v", TOTALS, key="customer").start()
    put(cluster, "orders", {4: "hello"})
    with pytest.raises(Exception, match="is read as text") as sql_error:
        cluster.sql(TOTALS)
    with pytest.raises(sl.JobError) as view_error:
        live.wait(60)
    assert str(sql_error.value).splitlines()[0] in str(view_error.value)
    assert "is read as text" in str(view_error.value)


def test_view_compares_timestamps_as_times(cluster: sl.Cluster) -> None:
    put(cluster, "clicks", {1: {"day": "2026-03-02T00:00:00"}})
    cluster.view("v", "SELECT count(*) AS n FROM clicks WHERE day = '2026-03-02'").run(until="latest")
    assert cluster.sql("FROM views.v").fetchall() == [(1,)]


def test_pace_pauses_for_the_query_time_and_limits_checks_to_a_tenth() -> None:
    pace = Pace(None)
    pace.note_micro_batch(10.0, 10.01, 0.005)
    assert math.isclose(pace.rest(10.01), 0.005)
    pace.note_micro_batch(20.0, 23.0, 2.0)
    assert pace.rest(23.0) == 2.0
    pace.note_check(30.0, 32.0)
    assert not pace.is_check_due(99.0)
    pace.note_micro_batch(40.0, 43.0, None)
    assert pace.rest(43.0) == 0
    assert not pace.is_check_due(49.9)
    assert pace.is_check_due(50.0)
    assert not pace.is_whole_due(1e9)


@pytest.mark.usefixtures("orders")
def test_a_notebook_shows_the_current_rows(cluster: sl.Cluster) -> None:
    query = "SELECT customer, sum(amount) AS total FROM latest.orders GROUP BY ALL"
    with cluster.view("v", query, key="customer", by="customer").start() as live:
        assert sorted(live.to_pandas()["customer"]) == ["a", "b", "c"]
        put(cluster, "orders", {1: {"customer": "<a>", "amount": 77}})
        until("it has written the change", lambda: live.status().written == 5)
        page = live._repr_html_()
    assert "<td>&lt;a&gt;</td><td>77</td>" in page
    assert "<td>b</td>" in page
    assert "<td>a</td>" not in page


@pytest.mark.usefixtures("orders")
def test_open_log_can_query_views_in_a_data_directory(tmp_path: Path) -> None:
    with sl.Cluster(tmp_path) as cluster:
        put(cluster, "orders", ORDERS)
        cluster.view("v", TOTALS, key="customer").run(until="latest")
        with pytest.raises(ValueError, match="has only its current rows"):
            cluster.sql("FROM views.v", end="1h")
        with pytest.raises(sl.errors.UnknownTopicOrPartitionError, match="view not found"):
            cluster.sql("FROM views.other")
    assert sl.open_log(tmp_path).sql("SELECT sum(total) FROM views.V").fetchall() == [(8,)]


@pytest.mark.usefixtures("orders")
def test_run_command_orders_upstream_views_first(cluster: sl.Cluster, tmp_path: Path) -> None:
    lines = [
        f"import strandline as sl; client = sl.connect({cluster.bootstrap_servers!r})",
        "top = client.view('top', 'SELECT max(total) AS total FROM views.totals')",
        f"totals = client.view('totals', {TOTALS!r}, key='customer')",
    ]
    (tmp_path / "views.py").write_text("\n".join(lines))
    assert service.main([str(tmp_path / "views.py"), "--until", "latest"]) == 0
    assert rows(cluster, "FROM views.top") == [(5,)]


@pytest.mark.usefixtures("orders")
def test_watch_prints_each_new_result_and_writes_nothing(cluster: sl.Cluster) -> None:
    query = "SELECT sum(amount) AS total FROM orders WHERE customer <> $without"
    options = ["--watch", "--start", "1h", "--param", "without=b", "--format", "json", "-b", cluster.bootstrap_servers]
    with subprocess.Popen([strandline_binary(), "sql", query, *options], stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None
            assert json.loads(process.stdout.readline()) == {"total": 7}
            put(cluster, "orders", {4: {"customer": "a", "amount": 10}})
            assert json.loads(process.stdout.readline()) == {"total": 17}
        finally:
            process.kill()
    assert [topic for topic in cluster.topics() if topic != "_schemas"] == ["orders"]


IN_A_KERNEL = """
import sys, types
shell = types.SimpleNamespace(config={"IPKernelApp": {}})
sys.modules["IPython"] = types.ModuleType("IPython")
sys.modules["IPython"].get_ipython = lambda: shell
sys.modules["ipywidgets"] = None
import strandline as sl
with sl.Cluster() as cluster:
    print(cluster.view("v", "SELECT 1 AS one").run(until="latest").written)
"""


def test_a_view_runs_in_a_kernel_without_ipywidgets() -> None:
    assert subprocess.check_output([sys.executable, "-c", IN_A_KERNEL], text=True) == "1\n"
