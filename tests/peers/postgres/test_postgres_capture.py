"""A capture writes each change exactly once, never disrupts the application, and fails rather than skip changes."""

import math
import threading
from typing import Any

import pytest

import strandline as sl
from strandline._jobs import monitoring
from strandline._jobs.run import Run
from strandline.postgres import _capture as capture, _events as events, _replication as replication, _session as session
from strandline.postgres._micro_batch import CaptureWriter
from support.captures import Case
from support.waiting import until

TEXT = '\ufeffé🙂,"\n\\.\r\n\\N\x01\t'
TYPES = [
    ("text", TEXT, TEXT),
    ("text", "", ""),
    ("bigint", "9007199254740993", 9007199254740993),
    ("numeric", "12345678901234567890.10", "12345678901234567890.10"),
    ("float8", "0.30000000000000004", 0.1 + 0.2),
    ("real", "-Infinity", "-Infinity"),
    ("bool", "f", False),
    ("timestamptz", "2026-03-01 01:02:03.000004+05", "2026-02-28T20:02:03.000004Z"),
    ("timestamp", "2026-03-01 01:02:03", "2026-03-01T01:02:03"),
    ("timestamptz", "infinity", "infinity"),
    ("timestamptz", "0044-03-15 00:00+00 BC", "0044-03-15 00:00:00+00 BC"),
    ("date", "1500-02-03", "1500-02-03"),
    ("interval", "1 mon 2 s", "P1MT2S"),
    ("bytea", "\\x00ff", "00ff"),
    ("jsonb", '{"a": 1.10}', '{"a": 1.10}'),
    ("int[]", "{1,NULL}", "{1,NULL}"),
    ("char(3)", "(", "(  "),
    ("text", '},"op":"r","source":{"table":,"after":{', '},"op":"r","source":{"table":,"after":{'),
    ("blob", "\\x00ff", "\\x00ff"),
]


def test_types_match_in_read_and_stream_and_round_trip_through_sink(case: Case) -> None:
    case.db("CREATE DOMAIN blob AS bytea")
    case.db.table("t", ", ".join(f"c{index} {spec[0]}" for index, spec in enumerate(TYPES)) + ", id int PRIMARY KEY")
    values = ", ".join(f"'{spec[1]}'" for spec in TYPES)
    assert case.after(f"INSERT INTO t VALUES ({values}, 1); INSERT INTO t (id) VALUES (2)") == "rr"
    assert case.after(f"INSERT INTO t VALUES ({values}, 3); INSERT INTO t (id) VALUES (4)") == "cc"
    assert case.after("CLUSTER t USING t_pkey") == ""
    row = {f"c{index}": spec[2] for index, spec in enumerate(TYPES)}
    assert case.rows == {1: row, 2: dict.fromkeys(row), 3: row, 4: dict.fromkeys(row)}
    case.db("CREATE TABLE copy (LIKE t INCLUDING ALL)")
    options: dict[str, Any] = {"table": "copy", "key": "id", "value_format": "debezium"}
    case.cluster.sink(f"{case.name}-out", f"{case.name}.public.t", case.db.url, **options).run(until="latest")
    assert case.db("SELECT copy::text FROM copy ORDER BY id") == case.db("SELECT t::text FROM t ORDER BY id")


def test_update_event_includes_unchanged_toasted_value(case: Case) -> None:
    case.db.table("t", "id int PRIMARY KEY, v int, big text")
    case.after("ALTER TABLE t ALTER big SET STORAGE EXTERNAL; INSERT INTO t VALUES (1, 1, repeat('ab', 9000))")
    assert case.after("UPDATE t SET v = 2; UPDATE t SET id = 2") == "ud-c"
    assert case.rows == {2: {"v": 2, "big": "ab" * 9000}}
    case.db("INSERT INTO t VALUES (5, 1, 'x'), (777, 1, repeat('x', 3000000)), (8, 1, 'x')")
    case.refuses(r'key {"id":777} of table public.t .*max_request_size.*max.message.bytes')
    assert case.new() == ""


@pytest.mark.parametrize(
    ("table", "advice"),
    [
        ("TABLE t (id int PRIMARY KEY)", "REPLICA IDENTITY FULL"),
        ("TABLE t (id int)", "ADD PRIMARY KEY"),
        ("UNLOGGED TABLE t (id int PRIMARY KEY)", "SET LOGGED"),
        ("VIEW t AS SELECT 1 AS id; CREATE RULE r AS ON UPDATE TO t DO INSTEAD NOTHING", "not a regular table"),
    ],
)
def test_rejected_table_leaves_no_publication_slot_or_topic(case: Case, table: str, advice: str) -> None:
    case.db(f"CREATE {table}")
    case.refuses(advice)
    case.db("UPDATE t SET id = 1")
    assert case.db("SELECT pubname FROM pg_publication") == []
    assert case.db("SELECT 1 FROM pg_replication_slots WHERE database = current_database()") == []
    assert [topic for topic in case.cluster.topics() if topic.startswith((f"{case.name}.", f"{case.name}-"))] == []


def test_generated_column_never_blocks_application_writes(case: Case) -> None:
    case.db.table("t", "id int PRIMARY KEY, v int, twice int GENERATED ALWAYS AS (2 * v) STORED")
    is_published = int(case.db("SHOW server_version_num")[0][0]) >= 180000
    if not is_published:
        case.refuses(r"would be missing \(twice\).*tables=\{'t': \['id', 'v'\]\}", ["t"])
        case.refuses(r"would be missing \(twice\)", {"t": ["id", "twice"]})
    tables = ["t"] if is_published else {"t": ["id", "v"]}
    case.after("INSERT INTO t VALUES (1, 1)", tables)
    assert case.after("UPDATE t SET v = 2", tables) == "u"
    assert case.rows == {1: {"v": 2, "twice": 4} if is_published else {"v": 2}}
    if is_published:
        case.db.table("u", "id int PRIMARY KEY, twice int GENERATED ALWAYS AS (2 * id) VIRTUAL")
        case.refuses("virtual column", ["t", "u"])
        case.db("INSERT INTO u VALUES (1); UPDATE u SET id = 2")


def test_tables_and_columns_can_be_selected_and_added_later(case: Case) -> None:
    case.db.table("t", "id int PRIMARY KEY, v int, secret text")
    case.db.table('"Odd name"', "id int PRIMARY KEY")
    case.capture(["Odd name"]).run(until="latest")
    assert f"{case.name}.public.Odd_name" in case.cluster.topics()
    case.refuses("must be among its captured columns", {"t": ["v"]})
    case.refuses("no column 'w'", {"t": ["id", "w"]})
    assert case.after("INSERT INTO t VALUES (1, 1, 's')", {"t": ["id", "v"], "Odd name": None}) == "r"
    assert case.after("UPDATE t SET v = 2", {"t": ["id", "v"]}) == "u"
    assert (case.rows, case.db("SELECT tablename FROM pg_publication_tables")) == ({1: {"v": 2}}, [("t",)])
    assert case.after(f"ALTER PUBLICATION {case.name} DROP TABLE t; DELETE FROM t", {"t": ["id", "v"]}) == "d-"


def test_dropped_or_recreated_slot_is_an_error(small: Case) -> None:
    small.drop_slot()
    small.db("DELETE FROM t WHERE id = 1")
    small.refuses(r"has no replication slot.*reset\(\)")
    small.db(f"SELECT pg_create_logical_replication_slot('{small.name}', 'pgoutput')")
    small.refuses(r"is ahead of the capture's checkpoint.*reset\(\)")
    small.capture().reset()
    assert (small.after(), [*small.rows]) == ("d-", [2])


def test_capture_does_not_touch_another_clusters_slot(small: Case) -> None:
    with sl.Cluster() as other:
        with pytest.raises(sl.PipelineError, match="belong to another cluster"):
            other.capture(small.name, small.db.url, tables=["t"]).run()
        assert other.topics() == []
    assert small.after("DELETE FROM t WHERE id = 1") == "d-"


def test_the_slot_advances_while_only_other_tables_are_written(small: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(session, "CHORES", 0.3)
    with small.capture().start() as live:
        small.db("CREATE TABLE other AS SELECT generate_series(1, 1000)")
        [(end,)] = small.db("SELECT pg_current_wal_lsn()")
        until("the slot has advanced", lambda: small.slot(f"confirmed_flush_lsn >= '{end}'"))
        until("it has measured the slot", lambda: live.status().wal_bytes)
        assert f'strandline_pipeline_wal_bytes{{pipeline="{small.name}"}} ' in monitoring.metrics({small.name: live})
        assert "bytes of WAL" in repr(live)
        small.db("ALTER TABLE t ADD tier text DEFAULT 'a'")
        until("it has read the table again", lambda: live.status().written == 2)


def test_transaction_may_outlast_the_wal_sender_timeout(
    small: Case, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(replication, "SENDER_TIMEOUT", "3s")
    monkeypatch.setattr(events, "BATCH_BYTES", 100_000)
    send, sizes = CaptureWriter.send, []

    def slowly(self: CaptureWriter, table: Any, records: Any) -> None:
        if records is not None:
            sizes.append(records.num_rows)
            threading.Event().wait(0.15)
        send(self, table, records)

    monkeypatch.setattr(CaptureWriter, "send", slowly)
    assert small.after("INSERT INTO t SELECT generate_series(3, 20002)") == "c" * 20_000
    assert (len(sizes) > 25, max(sizes) < 1000, caplog.messages) == (True, True, [])


def test_expired_micro_batch_suggests_raising_transaction_timeout(
    case: Case, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    send = CaptureWriter.send

    def expiring(self: CaptureWriter, *arguments: Any) -> None:
        send(self, *arguments)
        monkeypatch.undo()
        monkeypatch.setattr(capture, "monotonic", lambda: math.inf)
        raise sl.errors.InvalidProducerEpochError("the coordinator has aborted the transaction")

    case.db.table("t", "id int PRIMARY KEY, v int")
    monkeypatch.setattr(CaptureWriter, "send", expiring)
    assert case.after("INSERT INTO t VALUES (1, 1)") == "r"
    assert "increase their transaction.max.timeout.ms" in caplog.text


def test_frozen_capture_stops_after_being_replaced(small: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    frozen, thawed, send = threading.Event(), threading.Event(), CaptureWriter.send

    def freezing(*arguments: Any) -> None:
        monkeypatch.setattr(CaptureWriter, "send", send)
        send(*arguments)
        frozen.set()
        thawed.wait(60)

    monkeypatch.setattr(CaptureWriter, "send", freezing)
    first = small.capture().start()
    small.db("INSERT INTO t VALUES (3)")
    assert frozen.wait(60)
    with Run(small.capture()._new_runner(None)) as second:
        until("the second one has written", lambda: second.status().written)
        backend = small.slot("active_pid")
        thawed.set()
        with pytest.raises(sl.PipelineError, match="started or reset elsewhere"):
            first.wait(60)
        small.db("UPDATE t SET v = 3 WHERE id = 3")
        until("it has gone on", lambda: second.status().written == 2)
        assert small.slot("active_pid") == backend
    assert small.after() == "cu"


def test_running_capture_does_not_block_server_shutdown(small: Case) -> None:
    with small.capture().start() as live:
        until("it streams", lambda: small.slot("active"))
        small.db.server.control("restart", "-m", "fast")
        small.db("INSERT INTO t VALUES (3)")
        until("it has gone on", lambda: live.status().written)
    assert small.after() == "c"
