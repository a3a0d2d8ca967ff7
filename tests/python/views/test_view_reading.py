"""Reading a view behaves like running its query: row order, read options, type changes and read cost."""

from typing import Any

import duckdb
import pyarrow as pa
import pytest

import strandline as sl
from strandline._sql import job_tables
from strandline.view import _inputs
from support.views import put, rows, stepped

TOTALS = "SELECT shop, sum(amount) AS total FROM latest.sales s GROUP BY ALL"


@pytest.fixture(autouse=True)
def sales(cluster: sl.Cluster) -> None:
    amounts = {"east": 50, "north": 90, None: 70, "west": 10}
    put(cluster, "sales", {shop: {"shop": shop, "amount": amount} for shop, amount in amounts.items()})


@pytest.mark.parametrize(
    "query",
    [
        f"{TOTALS} ORDER BY Total DESC LIMIT 3",
        f"CREATE MACRO one() AS 1; {TOTALS} ORDER BY SUM(s.amount) DESC",
        f"{TOTALS} ORDER BY 1 DESC NULLS FIRST",
        f"{TOTALS} ORDER BY ALL",
        f"{TOTALS} UNION ALL SELECT 'south', 60 ORDER BY total DESC",
        "SELECT * EXCLUDE (timestamp) FROM latest.sales s ORDER BY s.amount DESC",
        "PIVOT latest.sales ON partition USING sum(amount) GROUP BY shop ORDER BY shop DESC;",
    ],
)
def test_readers_get_the_order_of_the_query(cluster: sl.Cluster, query: str) -> None:
    view = cluster.view("v", query, key="shop")
    with stepped(view) as run:
        run.step()
        put(cluster, "sales", {"north": {"shop": "north", "amount": 91}})
        run.step()
    expected = cluster.sql(query).pl()["shop"].to_list()
    assert view.to_polars()["shop"].to_list() == expected
    assert cluster.sql("SELECT shop FROM views.v LIMIT 2").pl()["shop"].to_list() == expected[:2]


def test_a_downstream_view_sees_the_order_and_its_changes(cluster: sl.Cluster) -> None:
    cluster.view("v", f"{TOTALS} ORDER BY total DESC", key="shop").run(until="latest")
    with stepped(cluster.view("leader", "SELECT shop FROM views.v LIMIT 1")) as leader:
        assert leader.step() == [({}, {"shop": "north"})]
        assert cluster.view("v", f"{TOTALS} ORDER BY total", key="shop").run(until="latest").written == 0
        assert leader.step() == [({}, {"shop": "west"})]


@pytest.mark.parametrize("order", ["max(amount) LIMIT 2", "shop COLLATE nocase LIMIT 2"])
def test_an_order_that_readers_cannot_apply_raises(cluster: sl.Cluster, order: str) -> None:
    query = f"{TOTALS} ORDER BY {order}"
    with pytest.raises(sl.JobError, match=r"cannot preserve ORDER BY .* FROM \(QUERY\)"):
        cluster.view("v", query, key="shop").run(until="latest")
    assert cluster.topic("v").scan().count() == 0

    unordered = cluster.view("v", f"FROM ({query})", key="shop")
    unordered.run(until="latest")
    assert sorted(unordered.to_polars().rows()) == sorted(cluster.sql(query).fetchall())


def test_a_column_that_becomes_text_stops_the_view(cluster: sl.Cluster) -> None:
    query = "SELECT max(amount) AS top FROM sales"
    problem = 'column "amount" of sales changed from numeric to text'
    restarted = cluster.view("restarted", query)
    restarted.run(until="latest")
    with stepped(cluster.view("running", query)) as running:
        running.step()
        put(cluster, "sales", {"south": {"shop": "south", "amount": "NA"}})
        with pytest.raises(ValueError, match=problem):
            running.step()

    for _ in range(2):
        with pytest.raises(sl.JobError, match=problem):
            restarted.run(until="latest")
    assert restarted.to_polars().rows() == [(90,)]


@pytest.mark.parametrize(
    ("column", "options", "top"),
    [
        ("TRY_CAST(s.amount AS INT)", {}, 100),
        ("amount::VARCHAR", {}, "NA"),
        ("amount", {"schema": {"amount": "int64"}, "errors": "null"}, 100),
        ("shop", {}, "west"),
    ],
)
def test_a_query_can_handle_a_column_that_becomes_text(
    cluster: sl.Cluster, column: str, options: Any, top: object
) -> None:
    cluster.view("v", "SELECT max(amount) AS top FROM sales").run(until="latest")
    put(cluster, "sales", {"south": {"amount": "NA"}, "west": {"amount": 100}})

    view = cluster.view("v", f"SELECT max({column}) AS top FROM (FROM sales) s", **options)
    view.run(until="latest")
    assert view.to_polars().rows() == [(top,)]


def test_text_from_an_upstream_view_stops_the_view(cluster: sl.Cluster) -> None:
    upstream = cluster.view("up", "FROM latest.sales", key="shop")
    view = cluster.view("v", "SELECT max(amount) AS top FROM views.up")
    upstream.run(until="latest")
    view.run(until="latest")

    put(cluster, "sales", {"south": {"shop": "south", "amount": "NA"}})
    upstream.run(until="latest")
    with pytest.raises(sl.JobError, match="changed from numeric to text"):
        view.run(until="latest")


def test_a_column_recovers_its_type_when_the_bad_value_is_replaced(
    cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_inputs, "_REINFERENCE_REST", 0)
    with stepped(cluster.view("v", "SELECT max(COLUMNS('^amo')) AS top FROM latest.sales")) as view:
        view.step()
        put(cluster, "sales", {"west": {"amount": "NA"}})
        assert view.step() == [({}, {"top": "NA"})]
        put(cluster, "sales", {"west": {"amount": 100}})
        assert view.step() == [({}, {"top": 100})]


@pytest.mark.parametrize(
    ("value", "error", "cause"),
    [
        ({"day": ""}, ValueError, "changed from temporal to text"),
        ("ping", duckdb.BinderException, "offset 1 of days-0"),
    ],
)
def test_a_record_that_breaks_the_query_is_explained(
    cluster: sl.Cluster, value: Any, error: type[Exception], cause: str
) -> None:
    put(cluster, "days", {1: {"day": "2026-01-02"}})
    with stepped(cluster.view("v", "SELECT max(year(day)) FROM days", parse_dates=True)) as view:
        view.step()
        put(cluster, "days", {2: value})
        with pytest.raises(error, match=cause):
            view.step()


def test_join_reports_schema_errors_and_full_refresh_reasons(cluster: sl.Cluster) -> None:
    put(cluster, "shops", {"east": {"shop": "east", "city": "Oslo"}})
    rest = "city, sum(amount) FROM sales JOIN shops USING (shop) GROUP BY ALL"
    with pytest.raises(sl.JobError, match="schema= applies to every topic"):
        cluster.view("v", f"SELECT {rest}", schema={"shop": "string", "amount": "int64"}).run(until="latest")
    status = cluster.view("v", f"SELECT {rest}").run(until="latest")
    assert "for sales, also select and group by its join key" in str(status.mode_reason)
    status = cluster.view("v", f"SELECT shop, {rest}").run(until="latest")
    assert "splits sales (shop)" in str(status.mode_reason)


@pytest.mark.parametrize("value_format", ["json", "avro"])
def test_errors_null_tolerates_malformed_records(cluster: sl.Cluster, value_format: Any) -> None:
    put(cluster, "sales", {"probe": "ping"})
    view = cluster.view("v", "SELECT sum(amount) AS total FROM sales", errors="null", value_format=value_format)
    with stepped(view) as run:
        run.step()
        put(cluster, "sales", {"probe": b"\xff", "south": {"amount": 1}})
        run.step()
    assert rows(cluster, "FROM views.v") == [(221,)]
    assert cluster.topic("v").scan(value_format="auto").value_format == ("json" if value_format == "json" else "schema")


def test_read_options_apply_and_tables_can_be_named_like_options(cluster: sl.Cluster) -> None:
    cluster.create_topic("split", num_partitions=2)
    for partition in (0, 1):
        put(cluster, "split", {partition: {"n": partition + 5}}, partition=partition)
    tables: Any = {"errors": cluster.topic("split"), "params": pa.table({"rate": [2]})}
    options: Any = {"partitions": [1], "columns": {"id": "key", "m": "n"}, "key_format": "binary"}
    cluster.view("v", "SELECT id, m * rate FROM errors, params", **options, **tables).run(until="latest")
    assert rows(cluster, "FROM views.v") == [(b"1", 12)]


@pytest.mark.parametrize("name", ["v", "shop.v"])
def test_the_name_of_a_view_means_its_current_rows(cluster: sl.Cluster, name: str) -> None:
    put(cluster, "sales-state", {1: "open"})
    total = cluster.view(name, "SELECT count(*) AS n FROM clicks")
    doubled = cluster.view("doubled", f"SELECT 2 * sum(n) AS n FROM {name}")
    for count in (1, 2):
        put(cluster, "clicks", {count: {"page": "/"}})
        total.run(until="latest")
        doubled.run(until="latest")

        assert rows(cluster, f"SELECT n FROM {name.upper()}") == [(count,)]
        assert rows(cluster, "SELECT n FROM doubled") == [(2 * count,)]

    assert cluster.sql("SELECT n FROM changes", changes=cluster.topic(name)).fetchall() == [(1,), (2,)]
    assert rows(cluster, "SELECT count(*) > 0 FROM sales") == [(True,)], "another topic ends with -state"


def test_a_read_starts_at_the_oldest_live_row(cluster: sl.Cluster) -> None:
    def scanned_records() -> int:
        return job_tables.find(cluster, [("views", "v")], cluster.topics())["views", "v"].live_records.count()

    view = cluster.view("v", TOTALS, key="shop")
    with stepped(view) as run:
        for amount in range(5):
            put(cluster, "sales", {shop: {"shop": shop, "amount": amount} for shop in ("east", "north", None)})
            run.checked_step()
        assert scanned_records() > 12
        put(cluster, "sales", {"west": None})
        run.checked_step()
        assert scanned_records() == 4
    assert view.run(until="latest").written == 0
    assert scanned_records() == 4


def test_the_display_is_ordered_counts_all_rows_and_rounds_floats(cluster: sl.Cluster) -> None:
    query = "SELECT n, 0.1::DOUBLE * 3, 1234567.891::DOUBLE FROM range(1200) numbers(n) ORDER BY n DESC"
    with cluster.view("v", query, key="n").start() as live:
        page = live._repr_html_()
    assert "</th></tr><tr><td>1199</td><td>0.3</td><td>1234567.89</td>" in page
    assert "First 10 of 1,200 rows" in page


def test_reset_stops_the_view_and_clear_deletes_its_rows(cluster: sl.Cluster) -> None:
    view = cluster.view("v", TOTALS, key="shop")
    live = view.start()
    view.reset()
    assert not live.running
    assert view.status().lag == 4
    assert view.run(until="latest").written == 0
    view.reset(clear=True)
    assert rows(cluster, "FROM views.v") == []
    assert cluster.topic("v").latest().count() == 0
    assert view.run(until="latest").written == 4
    with pytest.raises(sl.JobError, match="no view has written"):
        cluster.view("sales", "SELECT 1").reset(clear=True)
