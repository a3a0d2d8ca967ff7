"""A capture works with source databases as administrators configure them: roles, publications and partitions."""

from pathlib import Path

import pytest

import strandline as sl
from strandline._jobs import service
from support.captures import Case
from support.postgres import PASSWORD

PARTITION = "CREATE TABLE {0} PARTITION OF t FOR VALUES {1}; ALTER TABLE {0} REPLICA IDENTITY FULL"


def test_existing_publication_needs_only_replication_and_select(case: Case) -> None:
    role = f"{case.name}_reader"
    case.db.server.admin(f"CREATE ROLE {role} LOGIN REPLICATION PASSWORD '{PASSWORD}'")
    case.url = case.url.replace("app:", f"{role}:")
    case.db.table("t", "id int PRIMARY KEY, v int")
    case.db.table("other", "id int PRIMARY KEY")
    case.refuses("belongs to another role.*publication=")
    case.publication = "It's ours"
    case.refuses(f'GRANT SELECT ON "public"."t" TO "{role}"')
    case.db(f"GRANT SELECT ON t TO {role}; ALTER TABLE t ENABLE ROW LEVEL SECURITY")
    case.refuses("BYPASSRLS")
    case.db("ALTER TABLE t DISABLE ROW LEVEL SECURITY")
    case.refuses('run CREATE PUBLICATION "It\'s ours" FOR TABLE')
    alter = 'ALTER PUBLICATION "It\'s ours"'
    case.db("CREATE PUBLICATION \"It's ours\" FOR TABLE other WITH (publish = 'insert')")
    case.refuses(r"SET \(publish = 'insert, update")
    case.db(f"{alter} SET (publish = 'insert, update, delete, truncate')")
    case.refuses(f"{alter} ADD TABLE")
    if case.db.version >= 15:
        case.db(f"{alter} ADD TABLE t WHERE (id > 0)")
        case.refuses("only some rows or columns")
    assert case.after(f"{alter} SET TABLE t, other; INSERT INTO t VALUES (1, 1), (2, 2)") == "rr"
    assert case.after("INSERT INTO other VALUES (1); UPDATE t SET v = 3 WHERE id = 1") == "u"
    case.db(f"{alter} DROP TABLE t")
    case.db("DELETE FROM t WHERE id = 2")
    assert case.after(f"{alter} ADD TABLE t") == "d-"
    case.publication = "other"
    case.db("CREATE PUBLICATION other FOR TABLE t")
    case.refuses(r"its publication changed from It's ours.*reset\(\)")
    case.capture().reset()
    assert case.db("SELECT count(*) FROM pg_publication") == [(2,)]


def test_all_tables_publication_may_share_the_captures_name(case: Case) -> None:
    case.db.table("t", "id int PRIMARY KEY, v int")
    case.db.server.admin(f"CREATE PUBLICATION {case.name} FOR ALL TABLES", database=case.name)
    case.refuses(f"pass publication='{case.name}'")
    case.publication = case.name
    assert case.after("INSERT INTO t VALUES (1, 1)") + case.after("DELETE FROM t") == "rd-"


def test_partitioned_table_is_captured_under_its_root_name(case: Case) -> None:
    case.db("CREATE TABLE t (id int PRIMARY KEY, v int) PARTITION BY RANGE (id)")
    case.db("CREATE TABLE low PARTITION OF t FOR VALUES FROM (0) TO (10)")
    if case.db.version < 15:
        case.refuses("name its partitions")
        assert case.db("SELECT pubname FROM pg_publication") == []
        return
    case.refuses("ALTER TABLE t REPLICA IDENTITY FULL; ALTER TABLE low REPLICA IDENTITY FULL")
    case.db("ALTER TABLE t REPLICA IDENTITY FULL; ALTER TABLE low REPLICA IDENTITY FULL")
    case.db(PARTITION.format("high", "FROM (10) TO (20)"))
    case.refuses("is a partition of the other", ["t", "low"])
    assert case.after("INSERT INTO t VALUES (1, 1), (2, 2), (11, 11)") == "rrr"
    assert case.after("UPDATE t SET id = 12 WHERE id = 2; UPDATE low SET v = 0") == "d-cu"
    assert case.after("ALTER TABLE t ADD tier int DEFAULT 7") == "uuu"
    assert case.after("TRUNCATE low") == "d-"
    # This partition declares its columns in a different order.
    case.db.table("late", "tier int, v int, id int PRIMARY KEY")
    attach = "ALTER TABLE t ATTACH PARTITION late FOR VALUES FROM (20) TO (30)"
    detach = "ALTER TABLE t DETACH PARTITION late"
    case.db("INSERT INTO late VALUES (7, 21, 21)")
    for statement in (attach, "UPDATE t SET v = 22 WHERE id = 21", detach):
        case.db(statement)
    assert case.after() == "rd-"
    assert case.after(attach) == "r"
    assert case.after(f"{detach}; UPDATE late SET v = 23; {attach}") == "u"
    assert case.after("ALTER TABLE t DETACH PARTITION high") == "d-d-"
    assert case.rows == {21: {"v": 23, "tier": 7}}


def test_rows_of_child_tables_are_never_omitted_silently(small: Case) -> None:
    small.db("CREATE TABLE child (PRIMARY KEY (id)) INHERITS (t); INSERT INTO child VALUES (3)")
    small.db("ALTER TABLE child REPLICA IDENTITY FULL")
    small.refuses("includes the rows of its child tables child: add them to tables=")

    small.after(tables=["t", "child"])
    assert small.cluster.sql(f'SELECT id FROM "{small.name}".child').fetchall() == [(3,)]
    with pytest.raises(sl.JobError, match="would lack the rows of its child tables child"):
        small.cluster.sql(f'FROM "{small.name}".t')
    own_rows = small.cluster.sql(f'SELECT id FROM latest."{small.topic}"', value_format="debezium").fetchall()
    assert sorted(own_rows) == sorted(small.db("SELECT id FROM ONLY t"))


def test_a_renamed_enum_value_updates_its_rows(case: Case) -> None:
    case.db("CREATE TYPE mood AS ENUM ('glad', 'sad'); CREATE DOMAIN moods AS mood[]")
    case.db.table("t", "id int PRIMARY KEY, v moods")
    assert case.after("INSERT INTO t VALUES (1, '{glad}'), (2, '{sad}')") == "rr"
    assert case.after("ALTER TYPE mood ADD VALUE 'calm'") == ""
    assert case.after("ALTER TYPE mood RENAME VALUE 'glad' TO 'happy'") == "u"
    assert case.rows == {1: {"v": "{happy}"}, 2: {"v": "{sad}"}}


def test_capture_reports_missing_selected_columns(small: Case) -> None:
    assert small.after(tables={"t": ["id", "v"]}) == ""
    small.db("ALTER TABLE t RENAME v TO w; UPDATE t SET w = 5")
    small.refuses("has no column 'v'", {"t": ["id", "v"]})
    assert small.new() == ""


def test_job_file_warns_about_the_slot_when_its_sink_fails(
    small: Case, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "jobs.py").write_text(
        f"import strandline as sl\nclient = sl.connect({small.cluster.bootstrap_servers!r})\n"
        f"shop = client.capture({small.name!r}, {small.url!r}, tables=['t'])\n"
        f"copy = client.sink('copy', {small.topic!r}, {small.url!r}, table='missing')"
    )
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(service.signal, "signal", lambda *_: None)
        assert service.main([str(tmp_path / "jobs.py")]) == 1
    printed = capsys.readouterr().err
    assert f"its replication slot {small.name} retains all new WAL" in printed
    assert "table missing of sink 'copy' does not exist" in printed


def test_job_overrides_database_level_timeouts(case: Case) -> None:
    timeouts = ["statement_timeout", "idle_session_timeout", *["transaction_timeout"] * (case.db.version >= 17)]
    for name in timeouts:
        case.db(f"ALTER DATABASE {case.name} SET {name} = '1min'")
    with case.capture()._new_runner(None).connect() as db:
        assert {db.execute(f"SHOW {name}").fetchone() for name in timeouts} == {("0",)}
