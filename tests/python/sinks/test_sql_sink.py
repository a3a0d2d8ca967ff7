"""Sinks that write through SQLAlchemy, to SQLite and to MariaDB."""

import ast
import itertools
import re
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
import sqlalchemy as sa

import strandline as sl
from support.advice import failure, statement_in
from support.mariadb import MariaDb, mariadb
from support.waiting import until

NUMBERS = itertools.count()
MARIADB = pytest.param("mariadb", marks=pytest.mark.peer)
only_mariadb = pytest.mark.parametrize("case", [MARIADB], indirect=True)
each_database = pytest.mark.parametrize("case", ["sqlite", MARIADB], indirect=True)
IDS = {"id": pa.int64()}


class Case:
    """A topic and a sink with the same name. The sink writes to table `t`."""

    def __init__(self, cluster: sl.Cluster, name: str, url: str) -> None:
        self.cluster = cluster
        self.name = name
        self.url = url
        self.engine = sa.create_engine(url, poolclass=sa.NullPool)

    def sql(self, statement: str) -> list[tuple[Any, ...]]:
        with self.engine.begin() as db:
            result = db.execute(sa.text(statement))
            return [tuple(row) for row in result] if result.returns_rows else []

    def create(self, columns: str) -> None:
        self.sql(f"CREATE TABLE t ({columns})" + ("" if self.url.startswith("sqlite") else " ENGINE=InnoDB"))

    def send(self, *values: Any, key: str | None = None) -> None:
        with self.cluster.producer() as producer:
            for value in values:
                producer.send(self.name, value, key=key, partition=0)

    def sink(self, **options: Any) -> sl.Sink:
        return self.cluster.sink(self.name, self.name, self.url, table="t", **options)

    def run(self, **options: Any) -> sl.PipelineStatus:
        return self.sink(**options).run(until="latest")

    def rows(self) -> list[tuple[Any, ...]]:
        return self.sql("SELECT * FROM t ORDER BY 1")


@pytest.fixture(scope="module")
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster() as cluster:
        yield cluster


@pytest.fixture(scope="module")
def server() -> Iterator[MariaDb]:
    with mariadb() as server:
        yield server


@pytest.fixture
def case(request: pytest.FixtureRequest, cluster: sl.Cluster, tmp_path: Path) -> Case:
    name = f"sink{next(NUMBERS)}"
    if getattr(request, "param", "sqlite") == "sqlite":
        return Case(cluster, name, f"sqlite:///{tmp_path}/db")
    return Case(cluster, name, request.getfixturevalue("server").database(name))


@each_database
def test_sink_creates_its_table_and_resumes(case: Case) -> None:
    schema = IDS | {"at": pa.timestamp("us", "UTC"), "price": pa.decimal128(9, 2), "ok": pa.bool_(), "x": pa.float64()}
    case.send({"id": 1, "at": "2026-01-01T02:00:00.000001+02:00", "price": 1.25, "ok": True, "x": 0.1 + 0.2})
    failure(case.sink(), "table t does not exist.*schema=")
    case.run(schema=schema)
    case.send({"id": 2})
    assert case.sink().status().lag == 1
    assert case.run().written == 1

    first, second = case.rows()
    assert datetime.fromisoformat(str(first[1])).isoformat() == "2026-01-01T00:00:00.000001"
    assert first[2:] == (Decimal("1.25"), 1, 0.1 + 0.2)
    assert second == (2, None, None, None, None)

    case.sql("DROP TABLE t")
    failure(case.sink(schema=schema), r"table t was dropped: call reset\(\)")
    case.sink().reset()
    assert case.run(schema=schema).written == 2
    case.cluster.delete_job(case.name, url=case.url)
    assert case.sql("SELECT * FROM strandline_checkpoints") == []


@each_database
@pytest.mark.parametrize("column", ["v", "a%s \"`'?; DROP TABLE t --"])
def test_sink_upserts_and_deletes_in_order_with_any_names(case: Case, column: str) -> None:
    for key, value in [("a", "1"), ("A", "2"), ("b", "3"), ("b", None), ("c", None), ("c", "4"), ("a", "'); %s --")]:
        case.send(value and {"id": key, column: value}, key=key)
    case.run(key="id", schema={"id": pa.string(), column: pa.string()})
    assert case.rows() == [("A", "2"), ("a", "'); %s --"), ("c", "4")]


@each_database
def test_invalid_rows_stop_the_sink_or_are_rejected(case: Case) -> None:
    case.create("id int PRIMARY KEY, email varchar(9) UNIQUE, n bigint CHECK (n > 0)")
    invalid = [{"id": 2, "email": "a"}, {"id": 3, "n": -1}, {"id": 4, "n": 1.5}, {"id": 5, "n": 2**63}, b"{", {"n": 1}]
    case.send({"id": 1, "email": "a"}, *invalid, {"id": 6, "n": 2.0})
    failure(case.sink(key="id"), 'offset 1 of .*errors="reject"')
    assert case.rows() == []

    assert case.run(key="id", errors="reject")[:3] == (8, 2, 6)
    assert case.rows() == [(1, "a", None), (6, None, 2)]
    rejected = case.sql("SELECT `offset`, value FROM strandline_rejected ORDER BY 1")
    assert [offset for offset, _ in rejected] == [1, 2, 3, 4, 5, 6]
    assert rejected[4][1] == b"{"


@only_mariadb
def test_values_that_would_be_altered_are_rejected(case: Case) -> None:
    case.create(
        "id int, s varchar(2), c char(2), d decimal(4, 1), f float, g double, t datetime, day date, b binary(2),"
        " e enum('x', 'y'), tiny tinyint, ts timestamp NULL"
    )
    altered = [("s", "abc"), ("s", "ab "), ("c", "a "), ("d", 1.25), ("d", 1000), ("f", 16777217), ("f", 0.123456789)]
    altered += [("g", 2**53 + 1), ("g", "NaN"), ("t", "2026-01-01T00:00:00.5"), ("day", "2026-01-01T12:00:00")]
    altered += [("b", "00"), ("e", "1"), ("tiny", 128)]
    exact = {"id": 1, "s": "éé", "d": 1.5, "f": 0.1, "g": 1e300, "b": "00ff", "e": "y", "ts": "1970-01-02T01:00+01:00"}
    case.send(*({name: value} for name, value in altered), exact)

    assert case.run(errors="reject").rejected == len(altered)
    assert case.sql("SELECT s, d, g, b, unix_timestamp(ts) FROM t") == [("éé", Decimal("1.5"), 1e300, b"\0\xff", 86400)]


@each_database
def test_times_are_stored_alike_in_uniform_and_mixed_batches(case: Case) -> None:
    times = ["2026-01-01T01:00:00.25+01:00", "2026-01-01T00:00:00.250000Z", "2026-01-01 00:00:00.25"]
    for batch in [times[:2], times[2:], times]:
        case.send(*({"at": time} for time in batch))
        case.run(schema={"at": pa.timestamp("us")})
    assert [str(at) for (at,) in case.rows()] == 6 * ["2026-01-01 00:00:00.250000"]


@only_mariadb
def test_a_table_without_transactions_is_rejected(case: Case) -> None:
    case.sql("CREATE TABLE t (id int) ENGINE=MyISAM")
    case.send({"id": 1})
    failure(case.sink(), "does not support transactions: run ALTER TABLE t ENGINE=InnoDB")
    case.sql("ALTER TABLE t ENGINE=InnoDB")
    assert case.run().written == 1


def test_an_engine_must_use_transactions(case: Case) -> None:
    case.send({"id": 1})
    autocommit = case.engine.execution_options(isolation_level="AUTOCOMMIT")
    failure(sl.Sink(case.cluster, case.name, case.name, autocommit, table="t", schema=IDS), "without AUTOCOMMIT")
    case.cluster.sink(case.name, case.name, case.engine, table="t").run(until="latest")
    assert case.rows() == [(1,)]


def test_existing_rows_require_a_start_position(case: Case) -> None:
    case.create("id int")
    case.sql("INSERT INTO t VALUES (0)")
    case.send({"id": 1})
    failure(case.sink(), "already contains rows")
    case.run(start="earliest")
    assert case.rows() == [(0,), (1,)]
    case.sink().reset(clear=True)
    case.run()
    assert case.rows() == [(1,)]


@each_database
def test_a_second_instance_fences_the_first(case: Case) -> None:
    case.send({"id": 1})
    with sl.connect(case.cluster.bootstrap_servers) as client:
        first = case.sink(schema=IDS).start()
        first.catch_up(60)
        # This is how a run in another process takes over.
        case.sql("UPDATE strandline_checkpoints SET run = 'other'")
        case.send({"id": 2})
        with pytest.raises(sl.PipelineError, match="started or reset elsewhere"):
            first.wait(60)
        assert case.rows() == [(1,)]
        client.sink(case.name, case.name, case.url, table="t").run(until="latest")
    assert case.rows() == [(1,), (2,)]


@each_database
def test_a_killed_sink_writes_each_record_once(case: Case) -> None:
    program = """
import os, sys, sqlalchemy as sa, strandline as sl
servers, name, url, moment = sys.argv[1:]
engine = sa.create_engine(url)
has_inserted = False

@sa.event.listens_for(engine, "after_cursor_execute")
def kill(_connection, _cursor, statement, *_):
    global has_inserted
    has_inserted |= statement.startswith("INSERT INTO t ")
    if has_inserted and statement.startswith(moment):
        os._exit(9)

sl.Sink(sl.connect(servers), name, name, engine, table="t", batch_rows=2).run(until="latest")
"""
    case.create("id int")
    case.send(*({"id": number} for number in range(6)))
    # The process dies just before a commit, and then in the transaction after one.
    for moment, row_count in [("RELEASE", 0), ("UPDATE", 2)]:
        arguments = [case.cluster.bootstrap_servers, case.name, case.url, moment]
        assert subprocess.run([sys.executable, "-c", program, *arguments], check=False).returncode == 9
        assert len(case.rows()) == row_count
    case.run()
    assert case.rows() == [(number,) for number in range(6)]


@only_mariadb
def test_sink_survives_a_database_crash(case: Case, server: MariaDb) -> None:
    case.send(*({"id": number} for number in range(40)))
    with case.sink(schema=IDS, batch_rows=2).start() as run:
        until("it has written some rows", lambda: run.status().written)
        server.kill()
        case.send({"id": 40})
        server.start()
        run.catch_up(120)
        assert run.status().written == 41
    assert case.rows() == [(number,) for number in range(41)]


@each_database
def test_sink_follows_a_view(case: Case) -> None:
    query = f"SELECT page, sum(n) AS total FROM {case.name} GROUP BY page HAVING sum(n) > 0"
    view = case.cluster.view(f"{case.name}_totals", query, key="page")
    sink = case.cluster.sink(case.name + "-out", f"views.{view.name}", case.url, table="t")

    def replicate(*changes: tuple[str, int]) -> int:
        case.send(*({"page": page, "n": n} for page, n in changes))
        view.run(until="latest")
        return sink.run(until="latest").written

    assert replicate(("a", 1), ("b", 2), ("c", 3)) == 3
    assert replicate(("a", -1), ("b", 2)) == 2
    assert case.rows() == [("b", 4), ("c", 3)]

    failure(case.cluster.sink(case.name + "-2", f"views.{view.name}", case.url, table="t"), "another writer's rows")
    sink.reset()
    assert sink.run(until="latest").written == 2
    assert case.rows() == [("b", 4), ("c", 3)]


@each_database
def test_a_replica_keeps_one_row_for_a_null_key_and_compares_decimals_as_numbers(case: Case) -> None:
    total = "sum(n::DECIMAL(10, 2))"
    query = f"SELECT page, {total} AS total FROM {case.name} GROUP BY page HAVING {total} > 0"
    view = case.cluster.view(f"{case.name}_totals", query, key="page")
    sink = case.cluster.sink(case.name + "-out", f"views.{view.name}", case.url, table="t")

    def replicate(*changes: tuple[str | None, float]) -> list[tuple[Any, ...]]:
        case.send(*({"page": page, "n": n} for page, n in changes))
        view.run(until="latest")
        sink.run(until="latest")
        return case.sql("SELECT * FROM t ORDER BY total")

    assert replicate(("a", 9.5), (None, 100.0)) == [("a", 9.5), (None, 100)]
    assert replicate((None, 1.0)) == [("a", 9.5), (None, 101)]
    assert replicate((None, -101.0)) == [("a", 9.5)]


def test_a_column_without_a_type_is_rejected(case: Case) -> None:
    case.create("id PRIMARY KEY")
    case.send({"id": 1})
    failure(case.sink(key="id"), "column id of table t has no type")
    assert case.rows() == []


@pytest.mark.parametrize("batch_rows", [1, 2, 100])
def test_defaults_do_not_depend_on_batch_boundaries(case: Case, batch_rows: int) -> None:
    case.create("id int, tier text DEFAULT 'basic', n int DEFAULT 7")
    case.send({"id": 1}, {"id": 2}, {"id": 3}, {"id": 4, "tier": "gold"}, {"id": 5}, {"id": 6, "n": 1})
    case.run(batch_rows=batch_rows)
    assert [row[1:] for row in case.rows()] == [*3 * [("basic", 7)], ("gold", 7), (None, 7), (None, 1)]


@dataclass
class Order:
    id: int
    amount: int
    note: str | None = None


def test_a_required_field_is_enforced(case: Case) -> None:
    case.send({"id": 1}, key="1")
    failure(case.sink(schema=Order, key="id"), "offset 0 .* no value for the field amount, which the schema requires")
    case.send({"id": 2, "amount": 5}, {"id": 3, "amount": None}, {"id": 4, "amount": 6})
    case.send(None, key="4")
    assert case.run(schema=Order, key="id", errors="reject").rejected == 2
    assert case.rows() == [(2, 5, None)]


@each_database
def test_advice_maps_a_field_to_a_column_that_differs_in_case(case: Case) -> None:
    case.create("id int, name text")
    case.send({"id": 1, "Name": "Ada"})
    [columns] = re.findall(r"pass columns=(\{.*?\})", failure(case.sink(), "only in case"))
    case.run(columns=ast.literal_eval(columns))
    assert case.rows() == [(1, "Ada")]


@each_database
def test_advice_adds_several_columns(case: Case) -> None:
    case.create("id int")
    case.send({"id": 1, "a": 2, "b": 3})
    for statement in statement_in(failure(case.sink(), "ADD COLUMN")).partition(", or choose")[0].split("; "):
        case.sql(statement.replace("<type>", "int"))
    case.run()
    assert case.rows() == [(1, 2, 3)]


@each_database
def test_advice_renames_a_replica_column_that_differs_in_case(case: Case) -> None:
    case.create("total bigint")
    case.send({"n": 2})
    view = case.cluster.view(f"{case.name}_totals", f'SELECT max(n) AS "Total" FROM {case.name}')
    view.run(until="latest")
    sink = case.cluster.sink(case.name + "-out", f"views.{view.name}", case.url, table="t")
    case.sql(statement_in(failure(sink, "lacks columns")))
    sink.run(until="latest")
    assert case.rows() == [(2,)]
