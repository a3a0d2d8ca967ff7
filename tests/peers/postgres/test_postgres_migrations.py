"""Schema migrations must not disrupt the application or corrupt the topics.

Each race test covers one safeguard of the table read, which copies a table in chunks called pieces.
"""

import json
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import psycopg
import pytest

import strandline as sl
from strandline.postgres import (
    _events as events,
    _pieces as pieces,
    _reads as reads,
    _replication as replication,
    _rowfile as rowfile,
    _session as session,
    _source as source,
)
from strandline.postgres._reads import Read
from support.captures import Case
from support.postgres import Invisible
from support.waiting import until

REWRITE = "ALTER TABLE t ALTER v TYPE int USING v + 10"


def once(monkeypatch: pytest.MonkeyPatch, owner: Any, name: str, action: Callable[[], object], call: int = 1) -> None:
    """Patch `owner.name` to run `action` just before its `call`-th invocation."""
    function = getattr(owner, name)
    calls = []

    def counted(*arguments: Any, **options: Any) -> Any:
        calls.append(None)
        if len(calls) == call:
            action()
        return function(*arguments, **options)

    monkeypatch.setattr(owner, name, counted)


@pytest.fixture
def lag(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the replication stream lag: it delivers messages only while no table read can make progress."""
    messages = replication.Stream.messages

    def lagging(stream: replication.Stream, wait: float) -> Iterator[bytes]:
        return messages(stream, wait) if wait else iter(())

    monkeypatch.setattr(replication.Stream, "messages", lagging)


def test_migration_emits_events_only_for_rows_that_differ(small: Case) -> None:
    assert small.after("ALTER TABLE t ADD tier text DEFAULT 'a'; ALTER TABLE t ALTER tier DROP DEFAULT") == "uu"
    assert small.after("UPDATE t SET tier = NULL WHERE id = 1; ALTER TABLE t RENAME tier TO level") == "uu"
    assert small.after("ALTER TABLE t ALTER v TYPE bigint, ALTER id TYPE bigint") == ""
    assert small.after("ALTER TABLE t DROP level; ALTER TABLE t ALTER v TYPE text") == "uu"
    assert small.after("ALTER TABLE t RENAME v TO w; UPDATE t SET w = '7'; ALTER TABLE t RENAME w TO v") == "uuuu"
    assert small.rows == {1: {"v": "7"}, 2: {"v": "7"}}
    assert small.after("INSERT INTO t VALUES (3); TRUNCATE t; INSERT INTO t VALUES (2)") == "cd-d-d-c"
    small.db("ALTER TABLE t DROP CONSTRAINT t_pkey; UPDATE t SET v = ''; ALTER TABLE t ADD PRIMARY KEY (v)")
    small.refuses(r"primary key .* has changed.*reset\(\)")
    small.db("ALTER TABLE t RENAME TO u")
    small.refuses("table t does not exist")


def test_wider_type_or_null_column_does_not_trigger_a_table_read(case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    case.db.table("t", "id varchar(5) PRIMARY KEY, v numeric(4, 2)")
    case.after("INSERT INTO t VALUES ('a', 1)")
    monkeypatch.setattr(session, "Read", None)
    migration = "ALTER TABLE t ALTER id TYPE varchar(9), ALTER v TYPE numeric(8, 2), ADD empty int"
    assert case.after(f"UPDATE t SET v = v; {migration}; UPDATE t SET empty = 1") == "uu"


def test_key_type_change_deletes_old_keys_before_rereading_rows(small: Case) -> None:
    statements = "UPDATE t SET v = 5 WHERE id = 1; ALTER TABLE t ALTER id TYPE text; UPDATE t SET v = 6 WHERE id = '2'"
    assert small.after(statements) == "ud-d-rr"
    assert small.rows == {"1": {"v": 5}, "2": {"v": 6}}
    small.db("ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (v, id)")
    small.capture().reset()
    assert small.after() == "d-d-rr"


def test_same_type_rewrite_is_detected_before_the_next_change(small: Case) -> None:
    with small.capture().start() as live:
        small.db(f"{REWRITE}; UPDATE t SET v = v + 1 WHERE id = 1")
        until("both rows are written", lambda: live.status().written == 2)
    assert (small.new(), small.rows) == ("uu", {1: {"v": 12}, 2: {"v": 12}})


def test_capture_waits_for_a_migration_to_become_visible(small: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reads, "SLOW", 0)
    with small.capture().start() as live:
        with Invisible(small.db, f"{REWRITE}; UPDATE t SET v = v + 1 WHERE id = 1"):
            until("it waits", lambda: "a lock" in (live.status().waits_for or ""))
        until("both rows are written", lambda: live.status().written == 2)
    assert (small.new(), small.rows) == ("uu", {1: {"v": 12}, 2: {"v": 12}})


def test_table_read_does_not_undo_a_commit_that_is_not_yet_visible(
    small: Case, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reads, "SLOW", 0)
    small.db(REWRITE)
    with Invisible(small.db, "UPDATE t SET v = 7 WHERE id = 1") as commit, small.capture().start() as live:
        until("it waits", lambda: f"backend {commit.pid}" in (live.status().waits_for or ""))
        commit.close()
        until("the read has ended", lambda: not small.saved()["reading"])
    assert (small.new(), small.rows) == ("uu", {1: {"v": 7}, 2: {"v": 12}})


def test_new_table_waits_for_its_writers_without_blocking_other_tables(
    small: Case, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reads, "SLOW", 0)
    small.db.table("u", "id int PRIMARY KEY")
    with small.db.connect() as writer:
        writer.execute("INSERT INTO u VALUES (1)")
        with small.capture(["t", "u"]).start() as live:
            until("it waits", lambda: "to read table public.u" in (live.status().waits_for or ""))
            small.db("DELETE FROM t WHERE id = 1")
            until("the other table goes on", lambda: live.status().written == 2)
            writer.execute(f"PREPARE TRANSACTION '{small.name}'")
            until("it still waits", lambda: "a prepared transaction" in (live.status().waits_for or ""))
            small.db(f"COMMIT PREPARED '{small.name}'")
            until("the row is read", lambda: live.status().written == 3)


@pytest.mark.usefixtures("lag")
def test_older_change_does_not_overwrite_a_row_from_the_table_read(small: Case) -> None:
    small.after(f"UPDATE t SET v = 5 WHERE id = 1; {REWRITE}")
    assert small.rows == {1: {"v": 15}, 2: {"v": 12}}


@pytest.mark.usefixtures("lag")
def test_rows_changed_during_a_table_read_come_from_the_stream(case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    case.db.table("t", "id int PRIMARY KEY, v int, filler char(1000) DEFAULT ''")
    case.after("INSERT INTO t SELECT generate_series(1, 21), 0")
    monkeypatch.setattr(pieces, "FIRST_PAGES", 1)
    # Row 20 moves past the last piece without changing its value. Row 19 changes twice.
    changes = (
        "UPDATE t SET v = v WHERE id = 20; UPDATE t SET v = 1 WHERE id IN (1, 19); UPDATE t SET v = 2 WHERE id = 19"
    )
    once(monkeypatch, pieces.Pieces, "read", lambda: case.db(f"{changes}; DELETE FROM t WHERE id IN (2, 18)"), call=2)
    assert case.after("CLUSTER t USING t_pkey") == "uuuud-d-"
    assert {key: row["v"] for key, row in case.rows.items()} == dict(case.db("SELECT id, v FROM t"))


@pytest.mark.usefixtures("lag")
def test_table_read_finishes_only_after_the_stream_catches_up(small: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    once(monkeypatch, pieces.Pieces, "read", lambda: small.db("UPDATE t SET v = 7 WHERE id = 1"))
    assert small.after("CLUSTER t USING t_pkey") + small.after() == "u"


def test_table_read_restarts_when_the_table_is_rewritten(case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    case.db.table("t", "id int PRIMARY KEY, v int, filler char(1000) DEFAULT ''")
    monkeypatch.setattr(pieces, "FIRST_PAGES", 1)
    once(monkeypatch, pieces.Pieces, "read", lambda: case.db(REWRITE), call=2)
    once(monkeypatch, pieces.Pieces, "read", lambda: case.db("ALTER TABLE t RENAME v TO w"), call=4)
    assert case.after("INSERT INTO t SELECT generate_series(1, 21), 0") == "r" * 21
    assert {row["w"] for row in case.rows.values()} == {10}


def test_row_inserted_and_deleted_during_a_load_emits_both_events(small: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    # Loading one record per turn makes the load span several micro-batches, while the other table keeps streaming.
    small.db.table("u", "id int PRIMARY KEY")
    small.after(tables=["t", "u"])
    monkeypatch.setattr(session, "MICRO_BATCH_SECONDS", 0.0)
    monkeypatch.setattr(reads, "_LOADED_ROWS", 1)
    outbox = "INSERT INTO t VALUES (3); DELETE FROM t WHERE id = 3; INSERT INTO u VALUES (1)"
    advance = Read.advance

    def after_the_other_table(read: Read) -> bool:
        return advance(read) if small.saved("u")["ends"] else False

    monkeypatch.setattr(Read, "advance", after_the_other_table)
    assert small.after(f"CLUSTER t USING t_pkey; {outbox}; UPDATE t SET v = 5 WHERE id = 2", ["t", "u"]) == "cd-u"
    assert len(small.cluster.topic(f"{small.name}.public.u").scan().to_pyarrow()) == 1


def test_crash_while_emitting_differences_duplicates_no_event(case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    case.db.table("t", "id int PRIMARY KEY, v int")
    monkeypatch.setattr(events, "BATCH_VALUES", 4)
    once(monkeypatch, rowfile.RowFile, "take_part", lambda: 1 / 0, call=2)
    with pytest.raises(ZeroDivisionError):
        case.after("INSERT INTO t SELECT generate_series(1, 5), 0")
    assert case.after("UPDATE t SET v = 1 WHERE id IN (1, 5); DELETE FROM t WHERE id IN (2, 4)") == "rrurd-r"
    assert case.rows == {1: {"v": 1}, 3: {"v": 0}, 5: {"v": 1}}


def test_changes_without_replica_identity_full_are_repaired(small: Case, caplog: pytest.LogCaptureFixture) -> None:
    changes = "UPDATE t SET v = 5 WHERE id = 1; DELETE FROM t WHERE id = 2"
    statements = f"ALTER TABLE t REPLICA IDENTITY DEFAULT; {changes}; ALTER TABLE t REPLICA IDENTITY FULL"
    assert (small.after(statements), small.rows) == ("d-u", {1: {"v": 5}})
    assert "without REPLICA IDENTITY FULL" in caplog.text


def test_frozen_table_read_does_not_block_migrations(case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    # The piece must be larger than the connection's buffers, so that the server blocks while sending it.
    case.db.table("t", "id int PRIMARY KEY, v text")
    case.db("INSERT INTO t SELECT generate_series(1, 20), repeat('x', 500000)")
    monkeypatch.setattr(pieces, "TIMEOUT", "1min")
    wait, is_armed = psycopg.Connection.wait, []

    def frozen_after_sending(db: Any, steps: Any, *more: Any, **options: Any) -> Any:
        def sent_first() -> Any:
            ready = yield next(steps)
            until("the server waits", lambda: case.db(f"{backend} AND query ~ 'LOCK' AND wait_event_type = 'Client'"))
            case.db("SET lock_timeout = '30s'; ALTER TABLE t ADD empty int")
            while True:
                try:
                    ready = yield steps.send(ready)
                except StopIteration as end:
                    return end.value

        if not is_armed or db is not is_armed[0]:
            return wait(db, steps, *more, **options)
        backend = f"SELECT 1 FROM pg_stat_activity WHERE pid = {is_armed.pop().info.backend_pid}"
        return wait(db, sent_first(), *more, **options)

    statements = pieces.Pieces._statements

    def arming(self: pieces.Pieces, table: Any) -> list[str]:
        monkeypatch.setattr(pieces.Pieces, "_statements", statements)
        is_armed.append(self._db)
        return statements(self, table)

    monkeypatch.setattr(psycopg.Connection, "wait", frozen_after_sending)
    monkeypatch.setattr(pieces.Pieces, "_statements", arming)
    assert case.after() == "r" * 20
    assert case.db("SELECT count(empty) FROM t") == [(0,)]


def test_table_read_shrinks_chunks_below_a_page_for_toasted_values(case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    case.db.table("t", "id int PRIMARY KEY, v text")
    case.db("INSERT INTO t SELECT generate_series(1, 8), repeat('x', 900000)")
    monkeypatch.setattr(pieces, "TIMEOUT", "1ms")
    of_piece, counts = events.of_piece, []

    def counted(table: Any, rows: bytes) -> Any:
        counts.append(rows.count(b"\n") + 1)
        monkeypatch.setattr(pieces, "TIMEOUT", "1min")
        return of_piece(table, rows)

    monkeypatch.setattr(events, "of_piece", counted)
    assert case.after() == "r" * 8
    assert counts[0] < 8


def test_table_read_is_produced_in_full_batches(case: Case) -> None:
    case.db.table("t", "id int PRIMARY KEY, v text")
    case.db("INSERT INTO t SELECT generate_series(1, 2000), repeat('x', 1000)")
    with sl.Cluster() as cluster:
        cluster.brokers[0].record_requests()
        cluster.capture(case.name, case.url, tables=["t"]).run(until="latest")
        requests = cluster.brokers[0].requests().to_pyarrow().to_pylist()
    assert sum(request["api"] == "Produce" and request["topic"] == case.topic for request in requests) < 30


def test_table_read_repairs_a_compacted_topic_with_foreign_records(case: Case) -> None:
    case.db.table("t", "id int PRIMARY KEY, v int")
    with sl.Cluster(clock="manual") as cluster:
        compact = {"cleanup.policy": "compact", "segment.ms": 1000, "min.cleanable.dirty.ratio": 0.01}
        topic = cluster.create_topic(case.topic, config=compact)
        other = Case(cluster, case.db)
        other.after("INSERT INTO t VALUES (1, 1), (2, 2), (3, 3)")
        other.after("UPDATE t SET v = 4 WHERE id = 1; DELETE FROM t WHERE id = 2")
        cluster.clock.advance("2s")
        with cluster.producer() as producer:
            producer.send(topic, '{"before":null,"after":{"id":3},"source":{},"op":"c"}', key='{"id":3}')
            producer.send(topic, "other", key=b"\xff")
        cluster.clock.advance("15s")
        assert topic.scan().count() < 8
        end = topic.latest_offsets()[0]
        case.db("CLUSTER t USING t_pkey")
        other.capture().run(until="latest")
        records = topic.scan(end).to_pyarrow().to_pylist()
    found = [(record["key"], record["value"] and json.loads(record["value"])["op"]) for record in records]
    assert found == [(b"\xff", None), (b'{"id":3}', "r")]


def test_capture_resumes_from_a_capture_1_format_checkpoint(small: Case) -> None:
    saved = small.saved()
    columns = {"id": [1, 23, -1], "v": [2, 23, -1], "vanished": None}
    table = {"oid": saved["oid"], "entry": 1, "key": ["id"], "columns": columns, "topic_id": saved["topic_id"]}
    state = {"run": "0", "lsn": saved["lsn"], "tables": {"public.t": table}, "format": "capture-1"}
    with small.cluster.producer() as producer:
        producer.send(f"{small.name}-state", state, key=small.name)
    assert (
        small.after("UPDATE t SET v = 5 WHERE id = 1; INSERT INTO t VALUES (3); DELETE FROM t WHERE id = 3") == "ucd-"
    )
    assert not small.saved()["reading"]


@pytest.mark.parametrize(
    ("move", "ahead", "expected"),
    [
        ("promote", "", "u"),
        ("failover", "", "ud-r"),
        ("failover", ".public.t", "u"),
        ("failover", "-state", "ud-r"),
    ],
)
def test_capture_resumes_after_mirror_promotion_or_failover(
    case: Case, move: str, ahead: str, expected: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    case.db.table("t", "id int PRIMARY KEY, v int")
    with sl.Cluster() as old, sl.Cluster() as new, ExitStack() as stack:
        first, second = Case(old, case.db), Case(new, case.db)
        first.after("INSERT INTO t VALUES (1, 1), (2, 2)")
        new.mirror(old).run(until="latest")
        first.after("DELETE FROM t WHERE id = 1; UPDATE t SET v = 3; INSERT INTO t VALUES (4, 4)")
        confirmed = f"confirmed_flush_lsn - '0/0' >= {first.saved()['lsn']}"
        until("only a read can make up for these changes", lambda: case.slot(confirmed))
        if ahead:
            new.mirror(old, topics=case.name + ahead).run(until="latest")
        getattr(new.mirror(old), move)()
        second.new()
        if move == "promote":
            monkeypatch.setattr(session, "Read", None)
        else:
            stack.enter_context(pytest.warns(UserWarning, match="after a failover"))
        assert second.after("UPDATE t SET v = 5 WHERE id = 2") == expected
        stack.close()
        assert second.rows == {2: {"v": 5}, 4: {"v": 4}}
        monkeypatch.setattr(session, "Read", None)
        assert second.after("DELETE FROM t WHERE id = 2") == "d-"
        assert new.sql(f"FROM {case.name}.t").fetchall() == [(4, 4)]


def test_lag_is_updated_while_a_micro_batch_is_stuck(small: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    thawed = threading.Event()
    once(monkeypatch, source, "free_slot", lambda: thawed.wait(60), call=2)
    with small.capture().start() as live:
        small.db("CREATE TABLE other AS SELECT generate_series(1, 30000)")
        until("the status shows the WAL", lambda: min(live.status().lag, live.status().wal_bytes or 0) > 1_000_000)
        thawed.set()
