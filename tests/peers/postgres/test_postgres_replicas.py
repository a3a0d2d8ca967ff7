"""Sinks and exports replicate `CAPTURE.TABLE` and `views.NAME`, through migrations and crashes."""

import random
import re
from collections import Counter
from pathlib import Path
from typing import Any

import psycopg.rows
import pyarrow as pa
import pytest
import sqlalchemy

import strandline as sl
from strandline._jobs.log import StateLog
from strandline._sql import job_tables
from strandline.export._delta_store import DeltaStore
from strandline.postgres._replica import Replica
from strandline.postgres._rowfile import RowFile
from strandline.postgres._sink import SinkRunner
from support.advice import failure, follow_reset, statement_in
from support.captures import Case
from support.lakes import delta_rows
from support.postgres import PASSWORD, Database
from support.replicas import SCALARS, Crashes, as_bag, exported, queried, select_list
from support.soak import TIMES
from support.views import put
from support.waiting import until


def sink_of(case: Case, source: str | None = None, **options: Any) -> sl.Sink:
    return case.cluster.sink(f"{case.name}-copy", source or f"{case.name}.t", case.url, table="copy", **options)


def export_of(case: Case, path: Path, **options: Any) -> sl.Export:
    return case.cluster.export(f"{case.name}-lake", f"{case.name}.t", path, format="delta", **options)


def follow(case: Case, sink: sl.Sink, *patterns: str) -> None:
    """For each pattern, expect a matching error and run the SQL that it suggests. Then run the sink to completion."""
    for pattern in patterns:
        case.db(statement_in(failure(sink, pattern)))
    sink.run(until="latest")


def bag_of(db: Database, query: str) -> Counter[str]:
    with db.connect(row_factory=psycopg.rows.dict_row) as connection:
        return as_bag(connection.execute(query))


def refresh(case: Case, select: str, key: Any, numbers: dict[int, int | None]) -> sl.Sink:
    """Update a view's input rows, run the view, and return a sink that replicates it."""
    put(case.cluster, f"{case.name}_rows", {id: n and {"id": id, "n": n} for id, n in numbers.items()})
    query = f"SELECT {select} FROM latest.{case.name}_rows GROUP BY ALL"
    case.cluster.view(f"{case.name}_view", query, key=key).run(until="latest")
    return sink_of(case, f"views.{case.name}_view")


def random_migration(chance: random.Random, columns: list[str], new: str) -> str:
    action = chance.choice(["add", "drop", "rename", "retype", "rekey", "truncate"]) if columns else "add"
    if action == "add":
        columns.append(new)
        return f"ALTER TABLE t ADD {new} int {chance.choice(['', 'NOT NULL DEFAULT 7'])}"
    if action == "drop":
        return f"ALTER TABLE t DROP {columns.pop()}"
    if action == "rename":
        columns.append(new)
        return f"ALTER TABLE t RENAME {columns.pop(0)} TO {new}"
    if action == "retype":
        return f"ALTER TABLE t ALTER {columns[0]} TYPE numeric(12, {chance.randrange(1, 5)}) USING {columns[0]} / 3.0"
    if action == "rekey":
        return f"ALTER TABLE t ALTER id TYPE {chance.choice(['bigint', 'numeric(9, 1)'])}"
    return "TRUNCATE t"


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(TIMES))
def test_replicas_survive_random_writes_migrations_and_crashes(
    small: Case, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    rng = random.Random(seed)
    methods = [(StateLog, "commit"), (DeltaStore, "merge"), (DeltaStore, "replace")]
    crashes = Crashes(monkeypatch, seed, *methods, (Replica, "upsert_staged"), (SinkRunner, "note_committed"))
    db = small.db
    sink = sink_of(small)
    export = export_of(small, tmp_path)
    follow(small, sink, "CREATE TABLE")
    export.run(until="latest")
    columns: list[str] = []

    def sink_survives() -> bool:
        for _ in range(10):
            try:
                return crashes.survives(sink)
            except sl.PipelineError as error:
                db(statement_in(str(error)))
        pytest.fail("the advice did not help")

    for turn in range(14):
        if rng.random() < 0.5:
            db(random_migration(rng, columns, f"c{turn}"))
        rows = ", ".join(f"({id}, {turn})" for id in rng.sample(range(8), 3))
        db(f"INSERT INTO t (id, v) VALUES {rows} ON CONFLICT (id) DO UPDATE SET v = excluded.v")
        small.after(f"DELETE FROM t WHERE id = {rng.randrange(8)}")
        before = exported(tmp_path)
        expected = bag_of(db, "TABLE t")
        allowed = [expected] if crashes.survives(export) else [expected, before]
        assert exported(tmp_path) in allowed
        copied = db("SELECT id, v FROM copy ORDER BY id")
        if sink_survives() or db("SELECT id, v FROM copy ORDER BY id") != copied:
            names = ", ".join(["id", "v", *columns])
            assert db(f"SELECT {names} FROM copy ORDER BY id") == db(f"SELECT {names} FROM t ORDER BY id")
    assert crashes.count


VALUES = {
    "bool": "t",
    "real": "-Infinity",
    "float8": "NaN",
    "numeric": "1.10",
    "varchar(9)": "",
    "char(3)": "a",
    "bytea": "\\x00ff",
    "date": "2026-03-01",
    "time": "24:00",
    "timetz": "01:02+03",
    "timestamp(3)": "2026-03-01 01:02:03.004",
    "timestamptz": "9999-12-31 05:00+05",
    "interval": "1 mon -1 day 3.5 s",
    "uuid": "00000000-0000-0000-0000-000000000007",
    "jsonb": '{"a": 1.10}',
    "int[]": "{1,NULL}",
    "mood": "glad",
}


def test_captured_types_round_trip_as_values_and_keys(case: Case, tmp_path: Path) -> None:
    case.db("CREATE TYPE mood AS ENUM ('glad')")
    columns = ", ".join(f'"{kind}" {kind}' for kind in VALUES)
    key = ", ".join(f'"{kind}"' for kind in VALUES)
    values = ", ".join(f"'{value}'" for value in VALUES.values())
    case.db.table("t", f'id int, {columns}, op json, "a.""b%" bytea, PRIMARY KEY (id, {key})')
    case.after()
    follow(case, sink_of(case), "CREATE TABLE")
    export_of(case, tmp_path).run(until="latest")
    changes = [f"INSERT INTO t SELECT generate_series(1, 3), {values}", "UPDATE t SET op = '[ ]', id = 4 WHERE id = 1"]
    for statement, count in zip(changes, [3, 2], strict=True):
        case.after(statement)
        assert export_of(case, tmp_path).run(until="latest").written == count
        assert exported(tmp_path) == queried(case.cluster, f"{case.name}.t")
        assert sink_of(case).run(until="latest").written == count
        assert case.db("SELECT copy::text FROM copy ORDER BY id") == case.db("SELECT t::text FROM t ORDER BY id")


def test_view_types_round_trip_as_values_and_keys(case: Case) -> None:
    select = select_list(SCALARS | {"id": "id", "nested": "{'a': [n, NULL]}", "tags": r"""['a"\', NULL, ''][2 - n:]"""})
    sink = refresh(case, select, list(SCALARS), {1: 1, 2: 2, 3: 3})
    case.db(statement_in(failure(sink, "CREATE TABLE")).replace('"tags" jsonb', '"tags" text[]'))
    for changes in ({}, {1: None, 3: None, 4: 3}):
        refresh(case, select, list(SCALARS), changes).run(until="latest")
        expected = case.cluster.sql(f"SELECT * REPLACE (float::TEXT AS float) FROM views.{case.name}_view")
        rows = [dict(zip(expected.columns, row, strict=True)) for row in expected.fetchall()]
        assert bag_of(case.db, "TABLE copy") == as_bag(rows)


@pytest.mark.parametrize(
    ("kind", "value", "limit"),
    [
        ("date", "infinity", "years 1 to 9999"),
        ("timestamptz", "-infinity", "years 1 to 9999"),
        ("numeric(5, 2)", "NaN", r"DECIMAL\(5,2\)"),
        ("numeric", "0.33333333333333333333", r"DECIMAL\(38,18\)"),
    ],
)
def test_value_unsupported_by_delta_can_be_excluded_or_changed(
    small: Case, tmp_path: Path, kind: str, value: str, limit: str
) -> None:
    export = export_of(small, tmp_path)
    advice = "Change the value.*to text, or exclude the column with columns="
    error = f"'odd' is {value} in the row of {small.name}.t with id=2, .*{limit}.*{advice}"
    small.after(f"ALTER TABLE t ADD odd {kind}; UPDATE t SET odd = '{value}' WHERE id = 2; INSERT INTO t VALUES (3)")
    failure(export, error)
    export_of(small, tmp_path, columns=["id", "v"]).run(until="latest")
    assert exported(tmp_path) == bag_of(small.db, "SELECT id, v FROM t")
    small.after("UPDATE t SET odd = NULL")
    export.run(until="latest")
    assert exported(tmp_path) == bag_of(small.db, "TABLE t")
    # The first failure occurred during a snapshot. This one occurs during a merge.
    small.after(f"UPDATE t SET odd = '{value}' WHERE id = 2")
    failure(export, error)
    small.after("ALTER TABLE t ALTER odd TYPE text")
    export.run(until="latest")
    assert exported(tmp_path) == bag_of(small.db, "TABLE t")


def test_key_unsupported_by_delta_must_be_changed_at_the_source(case: Case, tmp_path: Path) -> None:
    case.db.table("t", "id timestamp PRIMARY KEY")
    case.after("INSERT INTO t VALUES ('2026-01-01')")
    export_of(case, tmp_path).run(until="latest")
    case.after("INSERT INTO t VALUES ('infinity')")
    failure(export_of(case, tmp_path), "with id=infinity, .*Change the value in the source$")
    case.after("UPDATE t SET id = '9999-12-31' WHERE id = 'infinity'")
    export_of(case, tmp_path).run(until="latest")
    assert exported(tmp_path) == bag_of(case.db, "TABLE t")


def test_the_names_suggested_for_an_ambiguous_table_work(case: Case, tmp_path: Path) -> None:
    for schema in "ab":
        case.db(f"CREATE SCHEMA {schema}")
        case.db.table(f"{schema}.t", "id text PRIMARY KEY")
        case.db(f"INSERT INTO {schema}.t VALUES ('{schema}')")
    case.capture(["a.t", "b.t"]).run(until="latest")
    [names] = re.findall("use (.*) or (.*)", failure(export_of(case, tmp_path), "several tables named t"))
    for schema, name in zip("ab", sorted(names), strict=True):
        case.cluster.export(f"{case.name}-lake", name, tmp_path, format="delta").run(until="latest")
        assert exported(tmp_path) == queried(case.cluster, name) == as_bag([{"id": schema}])
        sink = case.cluster.sink(f"{case.name}-{schema}", name, case.url, table=f"new_{schema}.copy")
        follow(case, sink, "CREATE SCHEMA")
        assert case.db(f"TABLE new_{schema}.copy") == [(schema,)]


def test_running_the_capture_makes_its_table_available(small: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    small.capture().reset()
    with pytest.raises(sl.errors.UnknownTopicOrPartitionError, match="no tables until it runs"):
        sink_of(small).run(until="latest")
    small.after()
    follow(small, sink_of(small), "CREATE TABLE")
    with monkeypatch.context() as patch:
        patch.setattr(job_tables, "PATIENCE", 0)
        patch.setattr(RowFile, "take_part", None)
        with pytest.raises(TypeError):
            small.after("ALTER TABLE t ALTER v TYPE smallint USING v + 1")
        failure(sink_of(small), "Retry after the capture has caught up")
    small.after()
    follow(small, sink_of(small))
    assert small.db("TABLE copy ORDER BY id") == [(1, 2), (2, 3)]


def test_changing_the_table_or_the_source_row_lets_the_sink_resume(small: Case) -> None:
    small.db("CREATE TABLE copy (id int PRIMARY KEY, v int) PARTITION BY LIST (id)")
    for id, remedy in [
        (3, "CREATE TABLE low PARTITION OF copy FOR VALUES IN (1, 2, 3, 4)"),
        (9, "UPDATE t SET id = 4 WHERE id = 9"),
    ]:
        small.after(f"INSERT INTO t VALUES ({id})")
        failure(sink_of(small), "change the table or the source row")
        small.after(remedy)
        follow(small, sink_of(small))
        assert small.db("TABLE copy ORDER BY id") == small.db("TABLE t ORDER BY id")


def test_suggested_update_lets_the_sink_adopt_a_copied_table(small: Case) -> None:
    follow(small, sink_of(small), "CREATE TABLE")
    small.after("ALTER TABLE copy RENAME TO old; CREATE TABLE copy AS TABLE old; DELETE FROM t WHERE id = 1")
    small.db(statement_in(failure(sink_of(small), "is not the one")).removesuffix(" instead"))
    follow(small, sink_of(small))
    assert small.db("TABLE copy") == [(2, 2)]


def test_a_declared_schema_reads_captured_bytes_and_floats(small: Case, tmp_path: Path) -> None:
    small.after("ALTER TABLE t ADD digest bytea DEFAULT '\\x00ff', ADD score float8 DEFAULT '-Infinity'")
    schema = pa.schema([("id", pa.int32()), ("digest", pa.binary()), pa.field("score", pa.float64(), nullable=False)])
    options: dict[str, Any] = {"format": "delta", "key": "id", "value_format": "debezium", "schema": schema}
    export = small.cluster.export(f"{small.name}-lake", small.topic, tmp_path, **options)
    export.run(until="latest")
    small.after("UPDATE t SET digest = NULL, score = 1e-300 WHERE id = 1")
    assert export.run(until="latest").read == 1
    expected = {"id": [1, 2], "digest": [None, b"\0\xff"], "score": [1e-300, float("-inf")]}
    assert delta_rows(tmp_path).sort_by("id").to_pydict() == expected


def test_a_sink_deletes_only_the_rows_that_it_has_written(small: Case) -> None:
    small.db("CREATE TABLE copy (id int PRIMARY KEY, v int, note text DEFAULT 'new'); INSERT INTO copy VALUES (9, 9)")
    sink = sink_of(small)
    follow(small, sink)
    small.db("UPDATE copy SET note = 'mine'")
    small.after("INSERT INTO t VALUES (9, 0); DELETE FROM t WHERE id = 9")
    follow(small, sink)
    # The recreated topic has no tombstone for the deleted row.
    small.db("DELETE FROM t WHERE id = 1")
    small.capture().reset()
    small.cluster.topic(small.topic).delete()
    small.capture().run(until="latest")
    sink.reset()
    follow(small, sink)
    assert small.db("TABLE copy ORDER BY id") == [(2, 2, "mine"), (9, 9, "mine")]
    sink.reset(clear=True)
    assert small.db("SELECT id FROM copy") == [(9,)]
    follow(small, sink)
    sink.delete()
    assert small.db("SELECT name FROM strandline_keys UNION SELECT name FROM strandline_replicas") == []


def test_each_recommended_statement_lets_the_sink_resume(small: Case) -> None:
    small.db("CREATE TABLE copy (id int GENERATED ALWAYS AS (0) STORED PRIMARY KEY, v int NOT NULL)")
    sink = sink_of(small)
    follow(small, sink, "DROP EXPRESSION")
    for migration, advice in [
        ("ALTER TABLE t RENAME v TO w", 'ADD COLUMN "w" integer, ALTER COLUMN "v" DROP NOT NULL'),
        ("ALTER TABLE t ALTER w TYPE numeric(9, 1)", r"TYPE numeric\(9,1\)"),
        ("ALTER TABLE t ALTER w TYPE numeric(9, 3) USING w / 8", "rounds"),
        ("CREATE UNIQUE INDEX ON copy (w); UPDATE t SET w = 0.125", "DROP INDEX"),
        ("ALTER TABLE copy ALTER w SET NOT NULL; UPDATE t SET w = NULL WHERE id = 1", "DROP NOT NULL"),
        ("ALTER TABLE t ALTER w TYPE text USING '007'", "TYPE text"),
    ]:
        small.after(migration)
        follow(small, sink, advice)
        assert small.db("TABLE copy ORDER BY id") == small.db("SELECT id, NULL, w FROM t ORDER BY id")


def test_sink_suggests_fixes_for_renames_and_type_changes(small: Case, caplog: pytest.LogCaptureFixture) -> None:
    small.db("CREATE TABLE copy (id int PRIMARY KEY, v int NOT NULL DEFAULT 0); INSERT INTO copy VALUES (9)")
    sink = sink_of(small)
    for migration, warning in [("SELECT", "TRUNCATE"), ("ALTER TABLE t ALTER v TYPE bigint", "bigint in the source")]:
        small.after(migration)
        follow(small, sink)
        [message] = [message for message in caplog.messages if warning in message]
        small.db(statement_in(message))
    small.after("ALTER TABLE t RENAME v TO w")
    small.db(failure(sink, "RENAME COLUMN").partition(" use ")[2].partition(". Otherwise")[0])
    for column, advice in [("w", "discards the column's values"), ("id", "deletes all rows")]:
        small.after(f"ALTER TABLE t ALTER {column} TYPE timestamptz USING to_timestamp({column})")
        follow(small, sink, advice)
        assert small.db("TABLE copy ORDER BY id") == small.db("TABLE t ORDER BY id")


def test_suggested_statement_handles_a_column_added_to_the_key(case: Case, caplog: pytest.LogCaptureFixture) -> None:
    follow(case, refresh(case, "n", "n", {1: 5, 2: 5}), "CREATE TABLE")
    follow(case, refresh(case, "n, id", ["n", "id"], {}), "ADD UNIQUE")
    assert case.db("TABLE copy ORDER BY id") == [(5, 1), (5, 2)]
    assert "may scan" not in caplog.text


def test_a_sink_follows_a_change_of_key(case: Case, caplog: pytest.LogCaptureFixture) -> None:
    follow(case, refresh(case, "n, count(*) AS id", "n", {1: 5, 2: 5}), "CREATE TABLE")
    follow(case, refresh(case, "n, id", "id", {}), "DROP CONSTRAINT")
    case.db(statement_in(next(message for message in caplog.messages if "may scan" in message)))
    case.db("ALTER TABLE copy RENAME id TO number")
    follow(case, refresh(case, "n, id AS number", "number", {1: None}))
    assert case.db("TABLE copy") == [(5, 2)]
    case.db("ALTER TABLE copy DROP number; INSERT INTO copy VALUES (0)")
    sink = refresh(case, "max(n) AS n", None, {})
    message = failure(sink, "delete those rows yourself")
    case.db(f"DELETE FROM copy WHERE n = 5; {statement_in(message)}")
    follow(case, sink)
    follow(case, refresh(case, "max(n) AS n", None, {3: 7}))
    assert case.db("TABLE copy ORDER BY n") == [(0,), (7,)]


def test_sink_refills_a_truncated_or_replaced_table(small: Case) -> None:
    sink = sink_of(small, columns={"number": "id"})
    follow(small, sink, "CREATE TABLE")
    for statement in ("TRUNCATE copy", "DROP TABLE copy; CREATE TABLE copy (number int)"):
        small.db(statement)
        assert sink.run(until="latest").written == 2
    small.db("DROP TABLE copy; CREATE TABLE copy AS SELECT 1 AS number")
    small.after("DELETE FROM t WHERE id = 1")
    follow_reset(sink, failure(sink, "is not the one"), "")
    assert small.db("TABLE copy ORDER BY 1") == [(1,), (2,)]


def test_error_lists_the_grants_that_a_second_role_needs(small: Case) -> None:
    failure(sink_of(small, errors="reject"), "remove errors=")
    follow(small, sink_of(small), "CREATE TABLE")
    small.db.server.admin(f"CREATE ROLE {small.name} LOGIN PASSWORD '{PASSWORD}'")
    url = small.url.replace("app:", f"{small.name}:")
    follow(small, small.cluster.sink(f"{small.name}-2", f"{small.name}.t", url, table="copy"), "strandline_keys")
    assert small.db("TABLE copy ORDER BY id") == [(1, 1), (2, 2)]


def test_running_replicas_never_expose_a_partial_transaction(small: Case, tmp_path: Path) -> None:
    sink = sink_of(small, batch_rows=1)
    export = export_of(small, tmp_path, every="10ms")
    follow(small, sink, "CREATE TABLE")
    export.run(until="latest")

    def has_arrived(value: int) -> bool:
        replicas = [delta_rows(tmp_path)["v"].to_pylist(), [v for (v,) in small.db("SELECT v FROM copy")]]
        assert list(map(sum, replicas)) == [3, 3]
        return all(value in replica for replica in replicas)

    with small.capture().start(), sink.start(), export.start():
        for value in range(3, 7):
            if value == 5:
                small.db("ALTER TABLE t ALTER v TYPE bigint")
            small.db("UPDATE t SET v = v - 1 WHERE id = 1; UPDATE t SET v = v + 1 WHERE id = 2")
            until("both replicas have the transfer", lambda value=value: has_arrived(value))


def test_a_new_source_replaces_the_rows_with_a_warning(small: Case, caplog: pytest.LogCaptureFixture) -> None:
    follow(small, refresh(small, "id, n", "id", {1: 1, 2: 2}), "CREATE TABLE")
    other = f"{small.name}_other"
    small.cluster.view(other, f"FROM views.{small.name}_view WHERE id = 2", key="id").run(until="latest")
    for _ in range(2):
        sink_of(small, f"views.{other}").run(until="latest")
    assert small.db("SELECT id FROM copy") == [(2,)]
    assert caplog.text.count(f"previously replicated the table in topic {small.name}_view") == 1


@pytest.mark.parametrize("database", ["sqlite", "postgresql"])
def test_a_sqlalchemy_sink_follows_a_captured_table(small: Case, tmp_path: Path, database: str) -> None:
    url = f"sqlite:///{tmp_path}/db" if database == "sqlite" else small.url.replace("://", "+psycopg://")
    sink = small.cluster.sink(f"{small.name}-copy", f"{small.name}.t", url, table="copy")
    sink.run(until="latest")
    small.after("DELETE FROM t WHERE id = 1; UPDATE t SET v = 5; INSERT INTO t VALUES (3, NULL)")
    sink.run(until="latest")
    with sqlalchemy.create_engine(url, poolclass=sqlalchemy.NullPool).connect() as db:
        assert db.exec_driver_sql("SELECT * FROM copy ORDER BY id").all() == [(2, 5), (3, None)]
