"""Captured tables can be queried in SQL, with their PostgreSQL types and at transaction boundaries."""

import datetime as dt
import subprocess
import sys
import uuid
from decimal import Decimal

import duckdb
import pytest

import strandline as sl
from strandline._sql import job_tables
from strandline.postgres import _rowfile as rowfile
from support.captures import Case
from support.waiting import until

AT = dt.datetime(2026, 3, 1, 1, 2, 3, 4)
# PostgreSQL type, PostgreSQL literal, expected DuckDB type, expected value.
TYPES = [
    ("smallint", "-3", "SMALLINT", -3),
    ("bigint", "9007199254740993", "BIGINT", 9007199254740993),
    ("real", "-Infinity", "FLOAT", float("-inf")),
    ("float8", "0.30000000000000004", "DOUBLE", 0.1 + 0.2),
    ("bool", "t", "BOOLEAN", True),
    ("numeric(4, 2)", "9.91", "DECIMAL(4,2)", Decimal("9.91")),
    ("numeric(2, 2)", "-0.25", "DECIMAL(2,2)", Decimal("-0.25")),
    ("numeric", "12345678901234567890.10", "DECIMAL(38,18)", Decimal("12345678901234567890.1")),
    ("numeric(60, 30)", "1234567890", "DECIMAL(38,18)", Decimal(1234567890)),
    ("varchar(9)", "007", "VARCHAR", "007"),
    ("bytea", "\\x00ff", "BLOB", b"\0\xff"),
    ("date", "2026-03-01", "DATE", AT.date()),
    ("time", "01:02:03.000004", "TIME", AT.time()),
    ("timestamp", "2026-03-01 01:02:03.000004", "TIMESTAMP", AT),
    ("interval", "-1 day 2 h -3.5 s", "INTERVAL", dt.timedelta(days=-1, hours=2, seconds=-3.5)),
    ("uuid", str(uuid.UUID(int=7)), "UUID", uuid.UUID(int=7)),
    ("jsonb", '{"a": 1.10}', "JSON", '{"a": 1.10}'),
    ("int[]", "{1,NULL}", "VARCHAR", "{1,NULL}"),
    ("flag", "f", "BOOLEAN", False),
    ("price", "2.5", "DECIMAL(9,2)", Decimal("2.50")),
]


def test_captured_table_keeps_its_postgres_types_in_sql(case: Case) -> None:
    case.db("CREATE DOMAIN flag AS bool; CREATE DOMAIN price AS numeric(9, 2)")
    columns = ", ".join(f"c{index} {spec[0]}" for index, spec in enumerate(TYPES))
    case.db.table("t", f'{columns}, id int PRIMARY KEY, op text, "key" int, "a.b" int, "timestamp" timestamptz')
    values = ", ".join(f"'{spec[1]}'" for spec in TYPES)
    case.after(f"INSERT INTO t VALUES ({values}, 1, 'own', 2, 3, '2026-03-01 05:00+05'); INSERT INTO t (id) VALUES (5)")
    case.after("INSERT INTO t (id, timestamp) VALUES (2, 'infinity'), (3, '0044-03-15 00:00+00 BC'), (4, NULL)")
    case.after("DELETE FROM t WHERE id = 5")
    found = case.cluster.sql(f"SELECT * EXCLUDE (timestamp) FROM {case.name}.t WHERE id IN (1, 4) ORDER BY id")
    assert [str(column) for column in found.types][: len(TYPES)] == [column[2] for column in TYPES]
    assert found.fetchall() == [
        (*(spec[3] for spec in TYPES), 1, "own", 2, 3),
        (*[None] * len(TYPES), 4, None, None, None),
    ]
    times = case.cluster.sql(f"SELECT timestamp::text FROM {case.name}.public.t ORDER BY timestamp").fetchall()
    assert times == [("0044-03-15 (BC) 00:00:00+00",), ("2026-03-01 00:00:00+00",), ("infinity",), (None,)]
    case.after("UPDATE t SET c7 = 1 / 3.0 WHERE id = 4")
    assert case.cluster.sql(f"SELECT count(*) FROM {case.name}.t").fetchall() == [(4,)]
    with pytest.raises(sl.JobError, match=r"column c7 .*\(0.33333333333333333333 is not a DECIMAL"):
        case.cluster.sql(f"SELECT max(c7) FROM {case.name}.t").fetchall()


def test_unscaled_numeric_needs_a_cast_or_scale_to_avoid_overflow(case: Case) -> None:
    case.db.table("t", "id int PRIMARY KEY, price numeric, rate numeric")
    case.after("INSERT INTO t VALUES (1, 200, 1.5)")
    with pytest.raises(duckdb.OutOfRangeException, match="Overflow"):
        case.cluster.sql(f"SELECT price * rate FROM {case.name}.t").fetchall()
    product = f"SELECT price::DECIMAL(38, 2) * rate::DECIMAL(38, 6) FROM {case.name}.t"
    assert case.cluster.sql(product).fetchall() == [(300,)]
    case.after("UPDATE t SET rate = 1 / 3.0")
    with pytest.raises(sl.JobError, match="is not a DECIMAL"):
        case.cluster.sql(product).fetchall()
    case.after("ALTER TABLE t ALTER rate TYPE numeric(12, 6)")
    assert case.cluster.sql(f"FROM {case.name}.t").fetchall() == [(1, 200, Decimal("0.333333"))]


def test_sql_and_views_report_that_a_reset_capture_has_no_tables(small: Case) -> None:
    query = f"SELECT sum(v) AS total FROM {small.name}.t"
    reason = f"capture '{small.name}' has no tables until it runs"
    with pytest.raises(sl.errors.UnknownTopicOrPartitionError, match=r"topic .* not found"):
        small.cluster.sql(f"FROM {small.name}.other")
    with small.cluster.view(f"{small.name}_total", query).start() as live:
        until("the view has a result", lambda: live.status().written == 1)
        small.capture().reset()
        with pytest.raises(sl.errors.UnknownTopicOrPartitionError, match=reason):
            small.cluster.sql(query)
        until("the view waits for the capture", lambda: reason in str(live.status().waits_for))
        small.after("UPDATE t SET v = 5 WHERE id = 1")
        until("the view goes on", lambda: live.to_polars()["total"].item() == 7)


def test_sql_fails_while_the_capture_is_rereading_the_table(small: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(job_tables, "PATIENCE", 0)
    with monkeypatch.context() as patch:
        patch.setattr(rowfile.RowFile, "take_part", None)
        with pytest.raises(TypeError):
            small.after("ALTER TABLE t ALTER v TYPE text")
    with pytest.raises(sl.JobError, match=r"has yet to read table public\.t"):
        small.cluster.sql(f"FROM {small.name}.t")
    small.after()
    assert small.cluster.sql(f"FROM {small.name}.T ORDER BY id").fetchall() == [(1, "1"), (2, "2")]


def test_query_reads_all_tables_at_the_same_checkpoint(small: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    small.db("CREATE SCHEMA sales")
    small.db.table("sales.u", "id int PRIMARY KEY, v int")
    tables = ["t", "sales.u"]
    small.after("INSERT INTO sales.u VALUES (1, -3)", tables)
    locate = job_tables.locate

    def after_a_transfer(*arguments: object) -> object:
        small.after("UPDATE t SET v = v + 1 WHERE id = 1; UPDATE sales.u SET v = v - 1", tables)
        return locate(*arguments)

    query = f"SELECT (SELECT sum(v) FROM {small.name}.t), (SELECT sum(v) FROM {small.name}.sales.u)"
    with monkeypatch.context() as patch:
        patch.setattr(job_tables, "locate", after_a_transfer)
        assert small.cluster.sql(query).fetchall() == [(3, -3)]
    # Querying needs only the brokers, not psycopg.
    code = "import sys; sys.modules['psycopg'] = None; import strandline as sl; "
    code += f"print(sl.connect({small.cluster.bootstrap_servers!r}).sql('SELECT v FROM {small.name}.u').fetchall())"
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "[(-5,)]\n"


def test_a_view_of_a_captured_table_follows_its_changes_and_migrations(small: Case) -> None:
    name = f"{small.name}_total"
    total = small.cluster.view(name, f"SELECT sum(v) AS total FROM {small.name}.t")
    for statement in ("UPDATE t SET v = 5 WHERE id = 1", "ALTER TABLE t ALTER v TYPE numeric(4, 1) USING v / 2.0"):
        small.after(statement)
        total.run(until="latest")
        assert small.cluster.sql(f"FROM views.{name}").fetchall() == small.db("SELECT sum(v) FROM t")


def test_running_view_never_sees_a_partial_transaction(small: Case) -> None:
    small.db.table("u", "id int PRIMARY KEY, v int")
    small.after("INSERT INTO u VALUES (1, 0)", ["t", "u"])
    sums = [f"(SELECT sum(v) FROM {small.name}.{table})" for table in "tu"]
    name = f"{small.name}_balance"
    view = small.cluster.view(name, f"SELECT {sums[0]} + {sums[1]} AS total, {sums[1]} AS moved")
    with small.capture(["t", "u"]).start(), view.start() as live:
        for moved in range(1, 6):
            small.db("UPDATE t SET v = v - 1 WHERE id = 1; UPDATE u SET v = v + 1")
            until("the view has the transfer", lambda moved=moved: live.to_polars()["moved"].item() == moved)
    assert set(small.cluster.topic(name).to_pyarrow(value_format="json")["total"].to_pylist()) == {3}
