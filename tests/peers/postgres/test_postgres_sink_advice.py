"""Every fix suggested by a topic sink's errors and warnings must produce the expected rows."""

from typing import Any

import pyarrow as pa
import pytest

import strandline as sl
from support.advice import failure, follow_reset, options_in, statement_in
from support.jobs import listed
from support.postgres import PASSWORD, Database
from support.sinks import Case


@pytest.fixture
def case(cluster: sl.Cluster, db: Database) -> Case:
    """An empty table, and a topic with one record."""
    db("CREATE TABLE t (id int PRIMARY KEY)")
    case = Case(cluster, db)
    case.send({"id": 1})
    return case


def test_advice_for_invalid_arguments(case: Case) -> None:
    valid: dict[str, Any] = {"name": case.name, "topic": case.name, "url": case.db.url, "table": "t", "key": "id"}
    for option, invalid, advice, corrected in [
        ("name", "a b", "must be a valid topic name", case.name),
        ("table", "", "needs table=", "t"),
        ("value_format", "text", 'must be "auto", "json"', "json"),
        ("key_format", "csv", "must be one of auto, text", "text"),
        ("errors", "null", 'must be "raise" or "reject"', "reject"),
        ("batch_rows", 0, "must be at least 1", 1),
        ("columns", [], "at least one column", ["id"]),
        ("columns", ["v"], "must include every key column", ["id"]),
    ]:
        with pytest.raises((TypeError, ValueError), match=advice):
            case.cluster.sink(**valid | {option: invalid})
        valid[option] = corrected
    with pytest.raises(ValueError, match='must be "latest"'):
        case.cluster.sink(**valid).run(until="now")  # type: ignore[arg-type]
    case.cluster.sink(**valid).run(until="latest")
    assert case.rows() == [(1,)]


@pytest.mark.parametrize(
    ("value", "key", "option", "expected"),
    [
        (None, (1).to_bytes(8, "big"), "key_format", []),
        (None, (1).to_bytes(8, "big"), "errors", [(1,)]),
        ({"id": None}, None, "errors", [(1,)]),
        ("not JSON", None, "errors", [(1,)]),
    ],
)
def test_advice_for_a_record_that_no_table_could_accept(
    case: Case, value: Any, key: Any, option: str, expected: list[Any]
) -> None:
    case.run(key="id")
    case.send(value, key=key)
    message = failure(case.sink(key="id"), "offset 1")
    assert "Change the table" not in message
    case.run(key="id", **options_in(message, option))
    assert case.rows() == expected


def test_advice_for_a_wrong_value_format(case: Case) -> None:
    case.run()
    with case.cluster.producer() as producer:
        producer.send(case.name, {"id": 2}, value_format="avro", schema={"id": pa.int32()})
    failure(case.sink(value_format="json"), "Pass the value_format")
    case.run(value_format="avro")
    assert case.rows() == [(1,), (2,)]


@pytest.mark.parametrize(
    ("column", "advice", "remedy"),
    [
        ("smallint", "Change the table", "ALTER TABLE t ALTER v TYPE int"),
        ("timestamp", "ISO 8601. Change the table", "ALTER TABLE t ALTER v TYPE int USING NULL"),
        ("int REFERENCES parent", "insert the referenced row", "INSERT INTO parent VALUES (1700000101)"),
    ],
)
def test_advice_for_a_record_rejected_by_the_table(case: Case, column: str, advice: str, remedy: str) -> None:
    case.db(f"CREATE TABLE parent (id int PRIMARY KEY); ALTER TABLE t ADD v {column}")
    case.send({"id": 2, "v": 1700000101})
    failure(case.sink(), advice)
    case.db(remedy)
    case.run()
    assert case.rows() == [(1, None), (2, 1700000101)]


def test_advice_for_a_field_without_a_column(case: Case) -> None:
    case.send({"id": 2, "v": 2})
    failure(case.sink(), "choose fields with columns=")
    case.run(columns=["id"])
    case.send({"id": 3, "v": 3})
    statement = statement_in(failure(case.sink(), "ADD COLUMN")).partition(", or choose")[0]
    case.db(statement.replace("<type>", "int"))
    case.run()
    assert case.rows() == [(1, None), (2, None), (3, 3)]


def test_advice_for_unescaped_password_missing_schema_and_grants(case: Case) -> None:
    def sink(password: str) -> sl.Sink:
        url = case.db.url.replace(f"app:{PASSWORD}", f"{case.name}:{password}")
        return case.cluster.sink(case.name, case.name, url, table="bi.t", key="id")

    case.db.server.admin(f"CREATE ROLE {case.name} LOGIN PASSWORD 'a@b/c'")
    case.db(f"REVOKE TEMPORARY ON DATABASE {case.name} FROM PUBLIC")
    failure(sink("a@b%2Fc"), "%40 for @ and %2F for /")
    escaped = sink("a%40b%2Fc")
    case.db(statement_in(failure(escaped, "CREATE SCHEMA")).replace("<type>", "int"))
    case.db(f"GRANT USAGE ON SCHEMA bi TO {case.name}")
    case.db(statement_in(failure(escaped, "GRANT CREATE ON SCHEMA.*GRANT TEMPORARY")))
    escaped.run(until="latest")
    assert case.db("TABLE bi.t") == [(1,)]


@pytest.mark.parametrize(("argument", "kept"), [("", [(0,)]), ("clear", [])])
def test_advice_for_a_table_recreated_during_a_run(case: Case, argument: str, kept: list[Any]) -> None:
    run = case.sink().start()
    run.catch_up(timeout=60)
    case.db("DROP TABLE t; CREATE TABLE t AS SELECT 0 AS id")
    case.send({"id": 2})
    with pytest.raises(sl.JobError, match="table t was recreated") as raised:
        run.wait(60)
    follow_reset(case.sink(), str(raised.value), argument)
    assert case.rows() == [*kept, (1,), (2,)]


def test_advice_for_a_table_recreated_between_runs(case: Case) -> None:
    case.run()
    case.db("DROP TABLE t; CREATE TABLE t (id int)")
    follow_reset(case.sink(), failure(case.sink(), "is not the one"), "")
    assert case.rows() == [(1,)]


@pytest.mark.parametrize(("argument", "expected"), [("start", [(1,), (2,), (3,)]), ("clear", [(1,), (3,)])])
def test_advice_for_a_table_that_is_ahead_of_a_forked_cluster(case: Case, argument: str, expected: list[Any]) -> None:
    with sl.Cluster() as case.cluster:
        case.send({"id": 1})
        with case.cluster.fork() as fork:
            case.send({"id": 2})
            case.run()
            case.cluster = fork
            follow_reset(case.sink(), failure(case.sink(), "that log ends at"), argument)
            case.send({"id": 3})
            case.run()
    assert case.rows() == expected


@pytest.mark.parametrize("obstacle", ["group", "topic"])
def test_advice_for_a_job_name_already_in_use(case: Case, caplog: pytest.LogCaptureFixture, obstacle: str) -> None:
    admin = case.cluster.admin()
    if obstacle == "group":
        admin.alter_offsets(case.name, {(case.name, 0): 0})
    else:
        case.cluster.create_topic(f"{case.name}-state")
    case.run()
    assert "A renamed job starts over, so use an empty output" in caplog.text
    case.db("TRUNCATE t")
    name = f"{case.name}-renamed"
    case.cluster.sink(name, case.name, case.db.url, table="t").run(until="latest")
    assert case.rows() == [(1,)]
    assert name in listed(case.cluster)
    assert [commit.offset for commit in admin.committed_offsets(name).values()] == [1]
