"""Tests for `sql`, which queries topics by name, from Python and from the command line."""

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import duckdb
import polars as pl
import pyarrow as pa
import pytest

import strandline as sl
from strandline.errors import UnknownTopicOrPartitionError
from strandline.scan import _latest as latest, _reading as reading

DAY = 1_767_225_600_000
JOIN = 'SELECT country, sum(amount + fee) FROM orders JOIN "shop.fees-v1" USING (id) JOIN latest.customers c ON c.key = customer GROUP BY ALL ORDER BY ALL'  # noqa: E501


def fill(cluster: sl.Cluster) -> None:
    for name in ("orders", "customers"):
        cluster.create_topic(name, num_partitions=2, retention_ms=-1)
    with cluster.producer() as producer:
        for n, customer in enumerate(["ada", "bo", "cy", "bo"]):
            producer.send("orders", {"id": n, "customer": customer, "amount": 10 + n}, timestamp=DAY + n * 1000)
        for n, (key, country) in enumerate([("ada", "DK"), ("bo", "SE"), ("cy", "FI"), ("ada", "NO"), ("cy", None)]):
            producer.send("customers", country and {"country": country}, key=key, timestamp=DAY + n * 1000)
        producer.send_table(
            "shop.fees-v1", [{"id": n, "fee": 1 + n * n // 2 + (n == 3) * 1} for n in range(4)], value_format="avro"
        )


@pytest.fixture(scope="module")
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster(schema_registry=True) as cluster:
        fill(cluster)
        yield cluster


def command(*arguments: str, code: int = 0) -> str:
    done = subprocess.run([sys.executable, "-m", "strandline", *arguments], capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stderr
    return done.stderr if code else done.stdout


def test_join_across_formats_works_from_every_entry_point(tmp_path: Path) -> None:
    expected = [("NO", 11), ("SE", 31)]
    with sl.Cluster(tmp_path, schema_registry=True) as cluster:
        fill(cluster)
        assert cluster.sql(JOIN).fetchall() == expected
        client = sl.connect(cluster.bootstrap_servers, schema_registry_url=cluster.schema_registry_url)
        assert client.sql(JOIN).fetchall() == expected
    assert sl.open_log(tmp_path).sql(JOIN).fetchall() == expected
    assert command("sql", JOIN, "--data-dir", str(tmp_path), "--format", "csv").splitlines()[1:] == ["NO,11", "SE,31"]


@pytest.mark.parametrize(
    ("query", "result"),
    [
        ("SELECT count(*) FROM ORDERS", [(4,)]),
        ("WITH orders AS (FROM orders WHERE id > 1) SELECT count(*) FROM orders", [(2,)]),
        ("WITH customers AS (SELECT 1 AS n) FROM customers", [(1,)]),
        ("SELECT count(*) FROM customers WHERE key IN (SELECT key FROM latest.customers)", [(3,)]),
        ("SELECT max(o).amount FROM (SELECT id, amount FROM orders) o", [(13,)]),
        ("PIVOT (SELECT customer, amount FROM orders) ON customer USING sum(amount)", [(10, 24, 12)]),
        ("CREATE TABLE customers AS FROM orders; SELECT count(*) FROM customers", [(4,)]),
        ("SELECT count(*) > 0 FROM information_schema.schemata", [(True,)]),
    ],
)
def test_undefined_table_names_resolve_to_topics(cluster: sl.Cluster, query: str, result: Any) -> None:
    assert cluster.sql(query).fetchall() == result


def test_relations_keep_their_own_tables(cluster: sl.Cluster) -> None:
    relations = [cluster.sql("SELECT count(*) FROM orders", start=f"2026-01-01 00:00:0{n}").limit(1) for n in (1, 3)]
    assert [relation.fetchall() for relation in relations] == [[(3,)], [(1,)]]


def test_start_does_not_apply_to_the_latest_records(cluster: sl.Cluster) -> None:
    query = "SELECT id, country FROM orders JOIN latest.customers c ON c.key = customer ORDER BY id"
    found = cluster.sql(query, start="2026-01-01 00:00:02", end="2026-01-01 00:00:04")
    assert found.fetchall() == [(2, "FI"), (3, "SE")]


def test_keyword_tables_accept_scans_topics_and_dataframes(cluster: sl.Cluster) -> None:
    first = cluster.topic("orders").scan(end="2026-01-01 00:00:01", value_format="json")
    tables = {"orders": first, "Fees": cluster.topic("shop.fees-v1"), "names": pl.DataFrame({"id": [0], "name": ["a"]})}
    found = cluster.sql("SELECT name, fee FROM orders JOIN fees USING (id) JOIN names USING (id)", **tables)
    assert found.fetchall() == [("a", 1)]


def test_an_unknown_name_lists_similar_topics(cluster: sl.Cluster) -> None:
    for name, advice in [("ordrs", "did you mean orders"), ("latest.fees", '"shop.fees-v1"'), ("zz", "the topics are")]:
        with pytest.raises(UnknownTopicOrPartitionError, match=f'topic "{name.split(".")[-1]}" not found .*{advice}'):
            cluster.sql(f"FROM {name}")
    with pytest.raises(duckdb.BinderException, match=r'Candidate bindings: .*"amount"'):
        cluster.sql("SELECT amont FROM orders")
    with pytest.raises(duckdb.ParserException):
        cluster.sql("SELEC 1 FROM FROM")


def test_missing_column_error_mentions_binary_topic() -> None:
    with sl.Cluster() as own, own.producer() as producer:
        producer.send("framed", b"\0\0\0\0\1\2").result()
        with pytest.raises(duckdb.BinderException, match=r"Topic framed is read as bytes: .* schema registry"):
            own.sql("SELECT amount FROM framed")


def test_non_json_record_is_explained_and_can_be_skipped(cluster: sl.Cluster) -> None:
    with cluster.producer() as producer:
        producer.send("stray", "hello").result()
        producer.send_table("stray", [{"amount": 2}, {"amount": 3}])
    query = "SELECT sum(amount) AS total FROM stray"
    with pytest.raises(duckdb.BinderException, match=r'Topic stray is read as text.*errors="null"'):
        cluster.sql(query)
    assert cluster.sql(query, value_format="json", errors="null").fetchall() == [(5,)]
    options = ["--value-format", "json", "--errors", "null", "--format", "csv", "-b", cluster.bootstrap_servers]
    assert command("sql", f"{query} WHERE amount > $least", "--param", "least=2", *options).split() == ["total", "3"]
    with pytest.raises(duckdb.BinderException) as raised:
        cluster.sql("SELECT sum(country) FROM customers")
    assert "keep=True" not in str(raised.value)


def test_a_table_may_have_the_name_of_an_option(cluster: sl.Cluster) -> None:
    frame: Any = pl.DataFrame({"n": [1]})
    assert cluster.sql("FROM errors, params, schema", errors=frame, params=frame, schema=frame).fetchall() == [(1,) * 3]
    typed = cluster.sql(
        "SELECT max(amount) FROM orders WHERE id < ?", params=[9], schema={"id": pa.int8(), "amount": pa.string()}
    )
    assert typed.fetchall() == [("13",)]
    with pytest.raises(TypeError, match=r"parse_date is True: .* parse_dates"):
        cluster.sql("FROM orders", parse_date=True)
    with pytest.raises(TypeError, match=r"colums is \['id'\]: .* columns"):
        cluster.sql("FROM orders", colums=["id"])


def test_show_tables_lists_the_topics(cluster: sl.Cluster) -> None:
    assert cluster.sql("show /* all */ tables;").fetchall() == [(name,) for name in sorted(cluster.topics())]
    assert cluster.sql("FROM (SHOW TABLES) WHERE name LIKE 'shop%'").fetchall() == [("shop.fees-v1",)]


def test_auto_format_ignores_schema_that_cannot_decode_sample(cluster: sl.Cluster) -> None:
    with cluster.producer() as producer:
        # These integers start with the same bytes as the header for schema ID 1.
        producer.send_table("numbers", pa.table({"n": range(2**24, 2**24 + 9)}), key="n", value="n")
    scan = cluster.topic("numbers").scan(key_format="auto", value_format="auto")
    assert (scan.key_format, scan.value_format) == ("binary", "binary")


def test_end_offsets_are_captured_before_any_topic_is_read(
    cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    select = latest.select
    with cluster.producer() as producer:

        def write(key: str) -> None:
            for name in ("left_side", "right_side"):
                producer.send(name, {"n": 1}, key=key).result()

        def write_and_select(*arguments: Any, **options: Any) -> Any:
            write("during")
            return select(*arguments, **options)

        write("before")
        monkeypatch.setattr(latest, "select", write_and_select)
        assert cluster.sql("SELECT count(*) FROM latest.right_side, left_side").fetchall() == [(1,)]
    assert cluster.topic("left_side").scan().count() == 2


def test_a_large_topic_is_streamed_with_only_the_used_columns(
    cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    with cluster.producer() as producer:
        for n in range(3000):
            producer.send("odd", {"n": n, "other": n} if n != 700 else {"n": n, "other": "text", "rare": True})
    assert cluster.sql("SELECT n, other FROM odd WHERE rare").fetchall() == [(700, "text")]
    assert cluster.sql("SELECT count(other) FROM odd WHERE other = 'text'").fetchall() == [(1,)]
    monkeypatch.setattr(reading, "_CHECKED_BYTES", 0)
    relation = cluster.sql("SELECT sum(n) FROM (FROM odd)")
    assert relation.fetchall() == relation.fetchall() == [(sum(range(3000)),)]
    with pytest.raises(duckdb.Error, match="offset 700 of odd-0 has other"):
        cluster.sql("SELECT sum(other) FROM odd").fetchall()


def test_sql_command_supports_scan_output_formats(cluster: sl.Cluster) -> None:
    at = ["-b", cluster.bootstrap_servers]
    query = "SELECT timestamp, key, amount, 1.5 AS d FROM orders ORDER BY id"
    line = command("sql", query, *at, "--format", "json", "--start", "2026-01-01T00:00:01Z", "--limit", "1")
    assert json.loads(line) == {"timestamp": "2026-01-01T00:00:01Z", "key": None, "amount": 11, "d": 1.5}
    stream = subprocess.check_output([sys.executable, "-m", "strandline", "sql", query, *at, "--format", "arrow"])
    assert pa.ipc.open_stream(stream).read_all()["amount"].to_pylist() == [10, 11, 12, 13]
    assert command("sql", "FROM order_", *at, code=1) == 'strandline: topic "order_" not found (did you mean orders?)\n'


def test_cli_detects_formats_for_display(cluster: sl.Cluster) -> None:
    at = ["-b", cluster.bootstrap_servers, "--schema-registry", str(cluster.schema_registry_url)]
    listed = {
        entry["topic"]: entry
        for entry in map(json.loads, command("topics", "list", "--long", "--json", *at).splitlines())
    }
    shown = {name: (entry["records"], entry["key_format"], entry["value_format"]) for name, entry in listed.items()}
    assert (shown["customers"], shown["shop.fees-v1"]) == ((5, "text", "json"), (4, "binary", "schema"))
    assert listed["orders"]["size"] == cluster.topic("orders").size
    assert command("scan", "shop.fees-v1", "--columns", "value", "--limit", "1", *at).split() == ["id", "fee", "0", "1"]
