"""A sink writes each record exactly once and unmodified, or reports why it cannot."""

import datetime as dt
import subprocess
import sys
import threading
import time
from decimal import Decimal
from typing import Any

import psycopg
import pyarrow as pa
import pytest

import strandline as sl
from strandline._delivery import text_reader
from strandline._delivery.target import Checkpoint
from strandline._input import declared
from strandline._jobs.run import Run
from strandline.postgres import _target as target
from strandline.postgres._sink import SinkRunner
from support.advice import failure, follow_reset, statement_in
from support.postgres import PASSWORD, Database
from support.schemas import avro, record
from support.sinks import Case
from support.waiting import until


@pytest.fixture
def case(cluster: sl.Cluster, db: Database) -> Case:
    return Case(cluster, db)


def test_plain_avro_is_written_and_its_tombstone_deletes(case: Case) -> None:
    schema = record("Row", id="int", note="string")
    key_schema = record("Key", id="int")
    for number in (1, 2):
        case.send(avro(schema, {"id": number, "note": "a"}), key=avro(key_schema, {"id": number}))
    case.send(None, key=avro(key_schema, {"id": 1}))
    case.db("CREATE TABLE t (id int PRIMARY KEY, note text)")

    case.run(key="id", schema=schema, key_schema=key_schema)
    assert case.rows() == [(2, "a")]


def test_json_is_written_as_it_was_sent(case: Case) -> None:
    case.send(
        '{"n": 1234567890123456789012.50, "note": null, "at": "2026-01-01T23:00:00+05:00", "raw": "00ff", "key": "k"}',
        '{"n": 2, "note": "a,\\"\\n\\\\.\\n", "doc": {"a": [1.10]}, "twice": 5}',
        None,
    )
    case.refuses(r'CREATE TABLE "t" \("n" <type>, "note" <type>')
    case.db("""CREATE TABLE t (n numeric, note text DEFAULT 'none', at timestamp, raw bytea, doc json, key text,
        twice numeric GENERATED ALWAYS AS (n * 0) STORED)""")
    assert case.run()[:4] == (3, 2, 0, 0)
    assert case.db("SELECT n::text, note, at::text, raw, doc::text, key FROM t ORDER BY 1") == [
        ("1234567890123456789012.50", None, "2026-01-01 18:00:00", b"\0\xff", None, "k"),
        ("2", 'a,"\n\\.\n', None, None, '{"a":[1.10]}', None),
    ]
    assert case.run().written == 0
    assert case.cluster.admin().committed_offsets(case.name)[sl.TopicPartition(case.name, 0)].offset == 3


def test_an_upsert_writes_only_the_columns_that_records_have_named(case: Case) -> None:
    case.db("CREATE TABLE t (id int PRIMARY KEY, name text, notes text, tier text NOT NULL DEFAULT 'basic')")
    case.db("INSERT INTO t VALUES (1, 'Ada', 'pays by invoice', 'gold')")

    case.send({"id": 1, "name": "Ada L."}, {"id": 2, "name": "Grace"})
    case.run(key="id")
    assert case.rows() == [(1, "Ada L.", "pays by invoice", "gold"), (2, "Grace", None, "basic")]

    # The source has `name`, so a later run treats it as null if it is omitted. An explicit null names a column too.
    case.send({"id": 1, "notes": None})
    case.run(key="id")
    assert case.rows() == [(1, None, None, "gold"), (2, "Grace", None, "basic")]


def test_a_checkpoint_without_named_columns_finds_them_in_earlier_records(case: Case) -> None:
    case.db("CREATE TABLE t (id int PRIMARY KEY, name text, tier text DEFAULT 'basic')")
    case.send({"id": 1, "name": "Ada"})
    case.run(key="id", columns=["id", "name"])

    case.send({"id": 1})
    case.run(key="id")
    assert case.rows() == [(1, None, "basic")]


@pytest.mark.parametrize("value_format", ["json", "avro"])
def test_an_insert_leaves_unnamed_columns_to_their_defaults(case: Case, value_format: Any) -> None:
    case.db("CREATE TABLE t (id serial, n int)")
    with case.cluster.producer() as producer:
        producer.send_table(case.name, pa.table({"n": [5, 6]}), value_format=value_format)
    case.run()
    assert case.rows() == [(1, 5), (2, 6)]


def test_a_record_without_fields_inserts_the_defaults(case: Case) -> None:
    case.db("CREATE TABLE t (id serial, n int)")
    case.send({}, {"n": 5})
    case.run(batch_rows=1)
    assert case.rows() == [(1, None), (2, 5)]


def test_columns_option_maps_value_fields_and_record_metadata(case: Case) -> None:
    case.db("CREATE TABLE t (id serial, user_id int, at timestamptz, k text, place bigint, tier text DEFAULT 'basic')")
    case.cluster.create_topic(case.name, retention_ms=-1)
    with case.cluster.producer() as producer:
        producer.send(case.name, {"userId": 7, "other": 1}, key="é", timestamp=1_500)
    case.refuses("'nope' is not among its writable columns", columns=["nope"])
    case.run(columns={"user_id": "userId", "at": "timestamp", "k": "key", "place": "offset"})
    assert case.rows() == [(1, 7, dt.datetime.fromtimestamp(1.5, dt.UTC), "é", 0, "basic")]


def test_schema_encoded_keys_are_decoded_without_key_format(case: Case) -> None:
    case.db("CREATE TABLE t (id bigint PRIMARY KEY, n bigint)")
    rows = pa.table({"id": [1, 2, 1], "n": [5, 6, None], "gone": [False, False, True]})
    formats: dict[str, Any] = {"key_format": "avro", "key_schema": {"id": pa.int64()}, "value_format": "avro"}
    with case.cluster.producer() as producer:
        producer.send_table(case.name, rows, key=["id"], tombstones="gone", **formats)
    case.run(key="id")
    assert case.rows() == [(2, 6)]


@pytest.mark.parametrize("value_format", ["avro", "protobuf", "json-schema"])
def test_typed_fields_keep_their_values(case: Case, value_format: Any) -> None:
    at = dt.datetime(2026, 3, 1, 1, 2, 3, 4, dt.UTC)
    row = {"id": 2**53 + 1, "x": 0.1 + 0.2, "ok": True, "note": '"5"', "raw": b"\0\xff", "at": at, "doc": {"a": [1]}}
    row |= {"day": at.date(), "owed": Decimal("12345678901234567.89")}
    sent = row | {name: str(row[name]) for name in ("day", "owed") if value_format == "protobuf"}
    with case.cluster.producer() as producer:
        producer.send_table(case.name, pa.Table.from_pylist([sent]), value_format=value_format)
    case.db("CREATE TABLE t (id bigint, x float8, ok bool, note text, raw bytea, at timestamptz, doc jsonb, day date)")
    case.refuses(r"\(owed\).*ADD COLUMN", value_format="schema")
    case.db("ALTER TABLE t ADD owed numeric")
    case.run()
    assert case.rows() == [tuple(row.values())]


def test_upsert_keeps_the_last_record_per_key(case: Case) -> None:
    case.db("CREATE DOMAIN named AS text NOT NULL; CREATE TABLE t (id int GENERATED ALWAYS AS IDENTITY, v named)")
    case.send({"id": 1, "v": "a"}, {"id": 2, "v": "a"}, {"id": 3, "v": "a"})
    case.db(statement_in(failure(case.sink(key="id"), "CREATE UNIQUE INDEX")))
    case.run(key="id")
    case.send({"id": 1, "v": "b"}, None, {"id": "01", "v": "c"}, key="1")
    case.send({"id": 2, "v": "b"}, None, key={"id": 2})
    case.run(key="id")
    assert case.rows() == [(1, "c"), (3, "a")]
    case.send(None, key=(3).to_bytes(8, "big"))
    case.run(key="id", key_format="int64")
    assert case.rows() == [(1, "c")]
    case.send({"v": "d"})
    case.refuses("key column id", key="id")


def test_a_table_may_have_only_key_columns(case: Case) -> None:
    case.db("CREATE TABLE t (a int, b text, PRIMARY KEY (a, b))")
    case.send({"a": 1, "b": "x"}, {"a": 1, "b": "y"}, {"a": 1, "b": "x"}, None, key={"b": "y", "a": 1})
    case.run(key=["b", "a"], batch_rows=2)
    assert case.rows() == [(1, "x")]


def test_rows_can_swap_a_unique_value_through_a_temporary_value(case: Case) -> None:
    case.db("CREATE TABLE t (id int PRIMARY KEY, seat int UNIQUE); INSERT INTO t VALUES (1, 1), (2, 2)")
    case.send({"id": 1, "seat": 0}, {"id": 2, "seat": 1}, {"id": 1, "seat": 2})
    assert case.run(key="id").rejected == 0
    assert case.rows() == [(1, 2), (2, 1)]


def test_debezium_op_is_written_unless_the_row_has_an_op_field(case: Case) -> None:
    case.db("CREATE TABLE t (id int, op text, source_time timestamptz)")
    case.send({"before": {"id": 1}, "after": None, "op": "d", "source": {"ts_ms": 0}}, None)
    case.refuses('value_format="debezium"')
    case.run(value_format="debezium")
    case.send({"after": {"id": 2, "op": "own"}, "op": "c"}, {"after": {"id": 3, "op": None}, "op": "c"})
    case.run(value_format="debezium")
    assert case.rows() == [(1, "d", dt.datetime.fromtimestamp(0, dt.UTC)), (2, "own", None), (3, None, None)]
    case.send({"after": {"id": 4, "new": 1}, "op": "c"})
    case.refuses('ADD COLUMN "new"', value_format="debezium")


def test_errors_reject_skips_only_the_invalid_records(case: Case) -> None:
    case.db("CREATE TABLE t (id int UNIQUE DEFERRABLE INITIALLY DEFERRED, v varchar(3), at timestamp, list int[])")
    bad = [
        '{"v": "a\\u0000"}',
        '{"v": "long"}',
        '{"id": 0}',
        '{"id": 2.0}',
        '{"at": 1700000101}',
        '{"list": [1]}',
        "\0",
    ]
    case.send(*(value for index, bad_value in enumerate(bad) for value in ({"id": index}, bad_value)))
    case.refuses(f"offset 1 of {case.name}-0 to table t: .*0x00")
    assert case.run(errors="reject")[:3] == (14, 7, 7)
    rejected = case.db('SELECT "offset", value, reason FROM strandline_rejected ORDER BY 1')
    assert [entry[:2] for entry in rejected] == [(2 * index + 1, entry.encode()) for index, entry in enumerate(bad)]
    assert "jsonb" in rejected[5][2]
    assert [row[0] for row in case.rows()] == list(range(7))


def test_unknown_field_in_a_single_record_stops_the_sink(case: Case) -> None:
    case.db("CREATE TABLE t (id int)")
    case.send(*({"id": number} | ({"coupon": "x"} if number == 3456 else {}) for number in range(9000)))
    case.refuses('ADD COLUMN "coupon".*columns=', errors="reject")
    assert case.rows() == []


def test_micro_batch_cut_short_by_byte_limit_skips_no_records(case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(declared, "MICRO_BATCH_BYTES", 1)
    monkeypatch.setattr(text_reader.Reader, "batch_rows", 7)
    case.db("CREATE TABLE t (id int)")
    case.cluster.create_topic(case.name, num_partitions=3)
    with case.cluster.producer() as producer:
        producer.send_table(case.name, pa.table({"id": range(40)}), key="id")
    case.run()
    assert case.rows() == [(number,) for number in range(40)]


def test_backlog_of_large_records_is_written_within_the_byte_limit(case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(declared, "MICRO_BATCH_BYTES", 4 << 20)
    case.db("CREATE TABLE t (id int, image text)")
    case.send(*({"id": number, "image": "x" * 1_000_000} for number in range(42)))

    case.run()

    assert case.db("SELECT id FROM t ORDER BY id") == [(number,) for number in range(42)]
    rows_per_transaction = case.db("SELECT count(*) FROM t GROUP BY xmin::text")
    # A micro-batch ends with the decoded batch that crosses the limit.
    assert max(rows_per_transaction) <= (7,)


def test_large_rejected_records_keep_their_values(case: Case) -> None:
    case.db("CREATE TABLE t (id int CHECK (id % 2 = 0))")
    case.send(*({"id": number, "image": "x" * 1_000_000} for number in range(42)))

    case.run(columns=["id"], errors="reject")

    rejected = case.db("""SELECT "offset", convert_from(value, 'utf8')::json->>'id' FROM strandline_rejected""")
    assert sorted(rejected) == [(number, str(number)) for number in range(1, 42, 2)]


def test_unresumable_checkpoint_error_suggests_a_reset(case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    create = "DROP TABLE IF EXISTS t; CREATE TABLE t (id int PRIMARY KEY)"
    case.db(create)
    case.send({"id": 1})
    case.run()
    case.db(create)
    case.refuses(r"table t is not the one.*reset\(\)")
    case.sink().reset()
    case.run()
    case.send({"id": 2})
    case.cluster.admin().delete_records({sl.TopicPartition(case.name, 0): 2})
    case.refuses(r"has deleted offsets 1 to 1 of .*reset\(start=")
    case.cluster.admin().delete_topics([case.name])
    with pytest.raises(sl.errors.UnknownTopicOrPartitionError):
        case.run()
    case.cluster.create_topic(case.name, cleanup_policy="compact")
    case.refuses(r"recreated.*reset\(start=")
    case.sink().reset()
    case.run(key="id")
    # After two idle days, a recent record proves that no tombstone was compacted away, but an old record does not.
    case.db("UPDATE strandline_state SET unread_since = unread_since - 2 * 86400")
    case.send({"id": 3}, key="3")
    assert case.run(key="id").written == 1
    case.db("UPDATE strandline_state SET unread_since = unread_since - 2 * 86400")
    with case.cluster.producer() as producer:
        producer.send(case.name, {"id": 4}, key="4", timestamp=int(time.time() - 2 * 86400) * 1000)
    keyed = case.sink(key="id")
    follow_reset(keyed, failure(keyed, "removed tombstones"), "clear")
    assert case.rows() == [(3,), (4,)]


@pytest.mark.parametrize("argument", ["start", "clear"])
@pytest.mark.parametrize("event", ["expired", "recreated"])
def test_the_recommended_reset_recovers_lost_offsets(case: Case, event: str, argument: str) -> None:
    case.db("CREATE TABLE t (id int)")
    case.send({"id": 1})
    case.run()
    case.send({"id": 2})
    if event == "expired":
        case.cluster.admin().delete_records({sl.TopicPartition(case.name, 0): 2})
    else:
        case.cluster.topic(case.name).delete()
    case.send({"id": 3})
    follow_reset(case.sink(), failure(case.sink(), "deleted"), argument)
    assert case.rows() == ([(1,), (3,)] if argument == "start" else [(3,)])


@pytest.mark.parametrize("argument", ["", "clear"])
def test_the_recommended_reset_switches_to_another_topic(case: Case, argument: str) -> None:
    case.send({"id": 1, "tags": [1]})
    case.db(statement_in(failure(case.sink(), "CREATE TABLE")).replace("<type>", "int", 1).replace("<type>", "int[]"))
    case.refuses("make column tags jsonb")
    case.db("ALTER TABLE t ALTER tags TYPE jsonb USING to_jsonb(tags)")
    case.run()
    other = case.cluster.sink(case.name, case.cluster.create_topic(f"{case.name}-2"), case.db.url, table="t")
    follow_reset(other, failure(other, "its topic changed"), argument)
    assert case.rows() == ([] if argument else [(1, [1])])


def test_frozen_sink_stops_after_being_replaced(case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    case.db("CREATE TABLE t (id int)")
    case.send({"id": 1})
    frozen, thawed, write = threading.Event(), threading.Event(), target.try_to_write

    def freezing(*arguments: Any, **options: Any) -> None:
        monkeypatch.setattr(target, "try_to_write", write)
        write(*arguments, **options)
        frozen.set()
        thawed.wait(60)

    monkeypatch.setattr(target, "try_to_write", freezing)
    first = case.sink().start()
    assert frozen.wait(60)
    with Run(case.sink()._new_runner(None)) as second:
        until("the second one has written", lambda: second.status().written)
        thawed.set()
        with pytest.raises(sl.PipelineError, match="started or reset elsewhere"):
            first.wait(60)
        case.send({"id": 2})
        until("it has gone on", lambda: second.status().written == 2)
        assert repr(second).startswith(f"Sink '{case.name}'")
        assert "<th>id</th></tr><tr><td>2</td>" in second._repr_html_()
    assert case.rows() == [(1,), (2,)]


def test_commit_with_a_lost_response_is_counted_once(case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    case.db("CREATE TABLE t (id int)")
    case.send({"id": 1})
    count = SinkRunner.note_committed

    def losing(runner: SinkRunner, _checkpoint: Checkpoint) -> None:
        if runner._pending_commit is not None:
            monkeypatch.setattr(SinkRunner, "note_committed", count)
            raise psycopg.OperationalError("the connection is lost")

    monkeypatch.setattr(SinkRunner, "note_committed", losing)
    assert (case.run().written, case.rows()) == (1, [(1,)])


def test_a_sink_that_waits_for_a_lock_can_be_stopped(case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("strandline._jobs.run.INTERRUPT_DELAY", 0.05)
    case.db("CREATE TABLE t (id int)")
    with case.db.connect() as other, case.sink(start="latest").start() as live:
        other.execute("LOCK t IN SHARE MODE")
        case.send({"id": 1})
        until("it waits", lambda: case.db("SELECT 1 FROM pg_locks WHERE NOT granted"))
        case.send({"id": 2})
        until("its lag is measured meanwhile", lambda: live.status().lag == 2)
        assert live.stop().written == 0


@pytest.mark.parametrize("url", ["postgresql://app:{}x@HOST/x", "postgresql://app:x@{}@HOST/x", "postgres:/app:{}@x"])
def test_initial_connection_error_omits_the_password(case: Case, url: str) -> None:
    url = url.format(PASSWORD).replace("HOST", f"127.0.0.1:{case.db.server.port}")
    with pytest.raises(sl.PipelineError, match=r"authentication failed|malformed") as raised:
        case.cluster.sink("out", case.name, url, table="t").run()
    assert PASSWORD not in f"{raised.value} {raised.value.__cause__} {raised.value.__context__}"


def test_sink_resumes_after_a_dump_and_restore(case: Case) -> None:
    case.db("CREATE TABLE t (id int)")
    case.send({"id": 1})
    case.run()
    case.send({"id": 2})
    dumped = case.db
    case.db = dumped.restored()
    case.run()
    assert case.rows() == [(1,), (2,)]
    case.db = dumped.restored()
    case.db("DROP TABLE t; CREATE TABLE t (id int)")
    case.refuses("is not the one")


def test_legacy_checkpoint_resumes_and_suggests_a_fix_after_restore(case: Case) -> None:
    case.db("CREATE TABLE t (id int)")
    case.send({"id": 1})
    case.run()
    # Earlier releases stored only the run id in this column.
    case.db("UPDATE strandline_state SET run = split_part(run, '@', 1)")
    restored = case.db.restored()
    case.send({"id": 2})
    assert case.run().written == 1
    case.db = restored
    with pytest.raises(sl.PipelineError) as raised:
        case.run()
    case.db(str(raised.value).partition(" run ")[2].removesuffix(" instead"))
    case.run()
    assert case.rows() == [(1,), (2,)]


def test_sink_warns_at_startup_about_foreign_keys_and_child_tables(
    case: Case, caplog: pytest.LogCaptureFixture
) -> None:
    case.db("CREATE TABLE parent (id int PRIMARY KEY); CREATE TABLE t (id int PRIMARY KEY, of int REFERENCES parent)")
    case.cluster.create_topic(case.name)
    case.run(key="id")
    assert [message for message in caplog.messages if case.name in message] == []
    case.cluster.sink(f"{case.name}-parents", case.name, case.db.url, table="parent").run(until="latest")
    assert 'run ALTER TABLE t DROP CONSTRAINT "t_of_fkey"' in caplog.text
    case.db("CREATE TABLE child () INHERITS (t)")
    case.send({"id": 1, "of": 1})
    case.refuses("Drop the foreign key", key="id")
    assert "run ALTER TABLE child NO INHERIT" in caplog.text
    case.db("; ".join({statement_in(message) for message in caplog.messages if "run ALTER" in message}))
    assert case.run(key="id").written == 1
    assert case.rows() == [(1, 1)]


def test_missing_permission_error_includes_the_grant_statement(case: Case, caplog: pytest.LogCaptureFixture) -> None:
    role = f"{case.name}_writer"
    case.db.server.admin(f"CREATE ROLE {role} LOGIN PASSWORD '{PASSWORD}'")
    case.db("CREATE TABLE t (id int PRIMARY KEY)")
    case.cluster.create_topic(case.name)
    case.run()
    url = case.db.url.replace("app:", f"{role}:")
    other = case.cluster.sink(role, case.name, url, table="t", key="id", errors="reject")
    with pytest.raises(sl.PipelineError, match=r"strandline_state.*strandline_rejected") as raised:
        other.run(until="latest")
    case.db(str(raised.value).partition(": run ")[2])
    case.send({"id": 1}, {"id": "x"})
    assert other.run(until="latest")[:3] == (2, 1, 1)
    case.db(f"REVOKE INSERT ON strandline_rejected FROM {role}")
    other.run(until="latest")
    assert 'run GRANT INSERT ON "public"."strandline_rejected"' in caplog.text
    case.db(statement_in(next(message for message in caplog.messages if "run GRANT" in message)))
    case.send({"id": 2}, {"id": "y"})
    assert other.run(until="latest").rejected == 1
    assert case.rows() == [(1,), (2,)]


def test_sink_warns_about_a_misspelled_field(case: Case, caplog: pytest.LogCaptureFixture) -> None:
    case.db("CREATE TABLE t (id int, email text)")
    case.send({"id": 1, "email": "a"})
    case.run(columns={"id": "id", "email": "emial"})
    assert "no value for the field 'emial' of columns=, but the records have email" in caplog.text
    case.send({"id": 2, "email": "b"})
    case.run(columns={"id": "id", "email": "email"})
    assert case.rows() == [(1, None), (2, "b")]


def test_sink_tracks_the_captured_tables_current_columns(case: Case) -> None:
    case.db.table("source", "id int PRIMARY KEY, email text, old int")
    capture = case.cluster.capture(case.name, case.db.url, tables=["source"])
    for statement in ("INSERT INTO source VALUES (1, 'a', 1)", "ALTER TABLE source DROP old"):
        case.db(statement)
        capture.run(until="latest")
    case.name += ".public.source"
    copy: dict[str, Any] = {"key": "id", "value_format": "debezium"}
    case.refuses(r'\("id" <type>, "email" <type>, PRIMARY', **copy)
    case.db("CREATE TABLE t (id int PRIMARY KEY)")
    case.refuses(r"lacks \(email\)", **copy)
    case.db("ALTER TABLE t ADD email text")
    case.refuses(r"lacks \(old\)", value_format="debezium")
    case.run(**copy)
    live = case.sink(columns=["id", "email"], **copy).start()
    case.db("ALTER TABLE source RENAME email TO contact")
    capture.run(until="latest")
    with pytest.raises(sl.PipelineError, match="has no column 'email'"):
        live.wait(60)
    assert case.rows() == [(1, "a")]
    assert case.run(columns={"id": "id", "email": "contact"}, **copy).written == 1
    assert case.rows() == [(1, "a")]
    capture.reset()


def test_isolating_rejected_rows_needs_few_write_attempts(case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    case.db("CREATE TABLE t (id int PRIMARY KEY, v int CHECK (v > 0))")
    case.send(*({"id": number, "v": number % 16} for number in range(1, 641)))
    write, sizes = target.try_to_write, []

    def counted(db: Any, table: Any, part: pa.Table, **options: Any) -> Any:
        sizes.append(part.num_rows)
        return write(db, table, part, **options)

    monkeypatch.setattr(target, "try_to_write", counted)
    assert case.run(key="id", errors="reject")[:3] == (640, 600, 40)
    assert case.db("SELECT count(*) FROM t") == [(600,)]
    assert len(sizes) < 7 * 40


def test_sink_imports_only_the_libraries_it_uses(case: Case) -> None:
    case.db("CREATE TABLE t (id int PRIMARY KEY, at timestamptz)")
    case.send({"id": 1, "at": "2026-01-01T00:00Z"})
    program = f"""
import sys, strandline as sl
with sl.connect({case.cluster.bootstrap_servers!r}) as client:
    client.sink({case.name!r}, {case.name!r}, {case.db.url!r}, table="t", key="id").run(until="latest")
print(*sorted({{"duckdb", "pandas", "polars", "psycopg", "pyarrow"}} & sys.modules.keys()))
"""
    assert subprocess.check_output([sys.executable, "-c", program], text=True).split() == ["psycopg", "pyarrow"]
    assert len(case.rows()) == 1


@pytest.mark.parametrize("batch_rows", [2, 100])
@pytest.mark.parametrize("is_one_run", [False, True])
def test_an_older_record_of_another_partition_never_wins(case: Case, batch_rows: int, is_one_run: bool) -> None:
    case.cluster.create_topic(case.name, num_partitions=2)
    case.db("CREATE TABLE t (id int PRIMARY KEY, note text)")
    now = time.time_ns() // 1_000_000
    # The partition, age, key and note of each record. A record without a note is a tombstone.
    records = [(0, 1, 1, "new"), (0, 1, 2, None), (0, 9, 3, "old"), (0, 1, 4, "new")]
    records += [(1, 5, 1, "old"), (1, 5, 2, "old"), (1, 5, 3, "new"), (1, 5000, 4, None)]
    with case.cluster.producer() as producer:
        for partition, age, key, note in records:
            value = note and {"id": key, "note": note}
            producer.send(case.name, value, key=str(key), partition=partition, timestamp=now - age).result()
            if not is_one_run and key == 4:
                case.run(key="id", batch_rows=batch_rows)

    case.run(key="id", batch_rows=batch_rows)
    assert case.rows() == [(1, "new"), (3, "new"), (4, "new")]


def test_a_record_before_the_start_does_not_outdate_later_ones(case: Case) -> None:
    case.cluster.create_topic(case.name, num_partitions=2)
    case.db("CREATE TABLE t (id int PRIMARY KEY, note text)")
    case.send({"id": 1, "note": "skipped"})
    case.run(key="id", start="latest")

    with case.cluster.producer() as producer:
        producer.send(case.name, {"id": 1, "note": "written"}, partition=1, timestamp=time.time_ns() // 10**6 - 60_000)
    case.run(key="id", start="latest")
    assert case.rows() == [(1, "written")]


@pytest.mark.parametrize("column", ["int DEFAULT 1", "int GENERATED BY DEFAULT AS IDENTITY", "one"])
def test_a_default_applies_before_a_record_names_its_column(case: Case, column: str) -> None:
    case.db("CREATE DOMAIN one AS int DEFAULT 1")
    case.db(f"CREATE TABLE t (id int, n {column})")
    case.send({"id": 1}, {"id": 2, "n": 5})
    case.run()
    assert case.rows() == [(1, 1), (2, 5)]
