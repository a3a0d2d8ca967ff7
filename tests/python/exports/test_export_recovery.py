"""A topic export validates its target and columns, and the fixes suggested in its errors work."""

import re
import shutil
import time
from pathlib import Path
from typing import Any

import deltalake
import pyarrow as pa
import pytest

import strandline as sl
from strandline._jobs.log import StateLog
from strandline.export._delta import DeltaTarget
from strandline.export._parquet import ParquetTarget
from support.advice import failure, follow_reset
from support.lakes import Lake
from support.pipelines import CrashError
from support.schemas import record
from support.waiting import until

KEYED: dict[str, Any] = {"schema": {"id": pa.int64(), "n": pa.int64()}, "key": "id"}
WITH_CITY = {"n": pa.int64(), "city": pa.string()}
each_reset = pytest.mark.parametrize("argument", ["start", "clear"])


@pytest.fixture
def tiny_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("strandline.export._reader.Reader.batch_rows", 1)
    monkeypatch.setattr("strandline._input.declared.MICRO_BATCH_BYTES", 1)


@pytest.mark.matrix
@each_reset
def test_a_new_cluster_does_not_duplicate_rows(lake: Lake, argument: str) -> None:
    lake.send([1])
    lake.run()
    with sl.Cluster() as lake.cluster:
        lake.topic = lake.cluster.create_topic(lake.topic.name)
        lake.send([1])
        failure(lake.export(), "could be duplicated")
        follow_reset(lake.export(), failure(lake.export(), "could be duplicated"), argument)
    assert lake.column() == ([1, 1] if argument == "start" else [1])


def test_a_new_cluster_with_additional_records_does_not_duplicate_rows(lake: Lake) -> None:
    lake.send([1])
    lake.run()
    with sl.Cluster() as lake.cluster:
        lake.topic = lake.cluster.create_topic(lake.topic.name, num_partitions=2)
        lake.send([1, 2, 3])
        failure(lake.export(), "could be duplicated")
    assert lake.column() == [1]


@pytest.mark.matrix
@pytest.mark.parametrize(
    "change", [{"schema": {"n": pa.float64()}}, {"partition_by": sl.day("timestamp")}], ids=["type", "partitioning"]
)
def test_switching_target_leaves_expired_rows_in_old_target(
    lake: Lake, tmp_path_factory: pytest.TempPathFactory, change: dict[str, Any]
) -> None:
    lake.send([1])
    lake.run()
    lake.cluster.admin().delete_records({(lake.topic.name, 0): 1})
    lake.send([2])
    message = failure(lake.export(**change), "choose an empty target .*only rows that the topic still contains")
    previous_target = lake.target
    lake.target = tmp_path_factory.mktemp("relocated")
    follow_reset(lake.export(**change), message, "")
    assert lake.column() == [2]
    lake.target = previous_target
    assert lake.column() == [1]


def test_a_new_cluster_appends_other_records_with_a_warning(table: Lake, caplog: pytest.LogCaptureFixture) -> None:
    table.send([1])
    table.run()
    with sl.Cluster() as table.cluster:
        table.topic = table.cluster.create_topic(table.topic.name)
        table.send([2])
        table.run()
    assert "that are not covered by its checkpoint" in caplog.text
    assert table.column() == [1, 2]


@pytest.mark.matrix
@each_reset
def test_recovery_from_expired_records(lake: Lake, argument: str) -> None:
    lake.send([0, 1])
    lake.run()
    lake.send([2, 3, 4])
    lake.cluster.admin().delete_records({(lake.topic.name, 0): 2})
    follow_reset(lake.export(), failure(lake.export(), "has deleted offsets 1 to 1"), argument)
    assert lake.run().written == 0
    assert lake.column() == ([0, 1, 3, 4] if argument == "start" else [1, 3, 4])


@pytest.mark.matrix
@each_reset
def test_recovery_from_a_recreated_topic(lake: Lake, argument: str) -> None:
    lake.send([1])
    lake.run()
    lake.topic.delete()
    lake.topic = lake.cluster.create_topic(lake.topic.name)
    lake.send([2])
    follow_reset(lake.export(), failure(lake.export(), "was deleted and"), argument)
    assert lake.column() == ([1, 2] if argument == "start" else [2])


@pytest.mark.matrix
@each_reset
@pytest.mark.parametrize("later", [[], [3, 4]])
def test_recovery_when_the_target_is_ahead_of_a_fork(lake: Lake, later: list[int], argument: str) -> None:
    with sl.Cluster() as cluster:
        lake = Lake(cluster, lake.target, lake.format)
        lake.send([1])
        lake.run()
        with cluster.fork() as fork:
            lake.send([2])
            lake.run()
            lake.cluster = fork
            lake.send(later, partition=0)
            message = failure(
                lake.export(), "duplicated or skipped|that log ends at|truncated to offset 1 and rewritten"
            )
            follow_reset(lake.export(), message, argument)
    assert lake.column() == ([1, 2, *later] if argument == "start" else [1, *later])


def test_clearing_allows_other_types_and_partitioning(lake: Lake) -> None:
    lake.send([{"n": 1, "city": "a"}])
    lake.run(schema={"n": pa.int32()})
    lake.send([{"n": 2**40, "city": "b"}])
    failure(lake.export(schema={"n": pa.int32()}), "Change the schema")
    follow_reset(lake.export(), failure(lake.export(), "was written as int32"), "clear")
    partitioned = lake.export(schema=WITH_CITY, partition_by="city")
    follow_reset(partitioned, failure(partitioned, "its partition_by changed"), "clear")
    assert lake.rows().sort_by("n").to_pydict() == {"n": [1, 2**40], "city": ["a", "b"]}


def test_an_existing_table_is_reported_and_kept(table: Lake, caplog: pytest.LogCaptureFixture) -> None:
    deltalake.write_deltalake(table.target, pa.table({"n": [0], "city": ["a"]}), partition_by="city")
    table.send([{"n": 1, "city": "a"}])
    failure(table.export(schema=WITH_CITY), r"pass partition_by=\['city'\]")
    failure(table.export(schema=WITH_CITY, partition_by=["city"]), "already contains rows")
    table.run(schema=WITH_CITY, partition_by=["city"], start="earliest")
    assert "that are not covered by its checkpoint" in caplog.text
    assert table.column() == [0, 1]


def test_missing_output_is_reported(lake: Lake, caplog: pytest.LogCaptureFixture) -> None:
    for number in (1, 2):
        lake.send([number])
        lake.run()
    assert caplog.messages == []
    if lake.format == "delta":
        deltalake.DeltaTable(lake.target).restore(0)
    else:
        lake.paths()[0].unlink()
    lake.run()
    follow_reset(lake.export(), caplog.text, "clear")
    assert lake.column() == [1, 2]


def test_a_deleted_table_is_written_again(table: Lake, caplog: pytest.LogCaptureFixture) -> None:
    table.send([1])
    with table.export(every="10ms").start() as run:
        until("the row is written", lambda: run.status().written == 1)
        shutil.rmtree(table.target)
        table.send([2])
        until("both rows are written", lambda: run.status().written == 3)
    assert "is re-exporting rows that are missing" in caplog.text
    assert table.column() == [1, 2]


@pytest.mark.parametrize("argument", ["start", ""], ids=["start", "empty-target"])
def test_a_table_that_lost_its_offsets_is_not_duplicated(table: Lake, argument: str, tmp_path: Path) -> None:
    table.send([1])
    table.run()
    rows = table.rows()
    shutil.rmtree(table.target)
    deltalake.write_deltalake(table.target, rows)
    table.send([2])
    message = failure(table.export(), "the export's offsets are missing")
    assert "clear=True" not in message, "another writer added these rows"
    if not argument:
        table.target = tmp_path / "empty"
    follow_reset(table.export(), message, argument)
    assert table.column() == [1, 2]


def test_reset_fills_a_new_directory(files: Lake, tmp_path: Path) -> None:
    files.send([1])
    files.run()
    files.target = tmp_path / "other"
    follow_reset(files.export(), failure(files.export(), "has none of its files"), "")
    assert files.column() == [1]


def test_a_running_export_tolerates_maintenance(table: Lake, caplog: pytest.LogCaptureFixture) -> None:
    with table.export(**KEYED, every="10ms").start() as run:
        for count, id in enumerate([1, 2, 1], 1):
            table.send([{"id": id, "n": count}])
            until("the row is written", lambda count=count: run.status().written == count)
            other = deltalake.DeltaTable(table.target)
            other.optimize.compact()
            other.vacuum(0, dry_run=False, enforce_retention_duration=False)
            other.create_checkpoint()
    assert table.column() == [2, 3]
    assert caplog.messages == []


def test_a_violated_constraint_is_not_retried_indefinitely(table: Lake) -> None:
    table.send([1])
    table.run()
    deltalake.DeltaTable(table.target).alter.add_constraint({"positive": "n > 0"})
    table.send([-1])
    failure(table.export(), "cannot use")


def test_the_suggested_schema_can_be_pasted(lake: Lake) -> None:
    row = {"n": 1, 'a "b"': [0.5], "key": {"ok": True}, "note": None, "error": "x"}
    lake.send([row])
    [declaration] = re.findall(r"schema=(\{.*\})", failure(lake.export(schema=None), "do not infer schemas"))
    lake.run(schema=eval(declaration, {"pa": pa}))
    assert lake.rows().to_pylist() == [row]


def test_the_suggested_types_work(table: Lake) -> None:
    table.send([{"at": "2026-01-01T01:02:03", "time": "01:02:03"}])
    failure(table.export(schema={"at": pa.timestamp("ns")}), r'declare it as pa.timestamp\("us"\)')
    failure(table.export(schema={"time": pa.time64("us")}), r"declare it as pa.string\(\)")
    failure(table.export(schema={"at": pa.string()}, partition_by=sl.day("at")), "declare it as a timestamp")
    assert table.run(schema={"at": pa.timestamp("us"), "time": pa.string()}, partition_by=sl.day("at")).written == 1
    [row] = table.rows().select(["at", "time", "at_day"]).to_pylist()
    assert list(map(str, row.values())) == ["2026-01-01 01:02:03", "01:02:03", "2026-01-01"]


@pytest.mark.parametrize("keep", [False, True])
def test_declared_field_missing_from_source_logs_warning(
    lake: Lake, caplog: pytest.LogCaptureFixture, keep: bool
) -> None:
    with lake.cluster.producer() as producer:
        producer.send_table(lake.topic, [{"city": "a", "n": 1}], key="city", keep=keep)
    lake.send([{"n": 2, "tip": None}])
    lake.run(schema=WITH_CITY | {"tip": pa.int64()})
    assert re.findall(r"writes nulls for the field '(\w+)'", caplog.text) == ([] if keep else ["city"])
    assert lake.column("city") == ["a" if keep else None, None]


@pytest.mark.usefixtures("tiny_batches")
def test_a_new_column_is_backfilled_without_showing_old_rows(table: Lake, monkeypatch: pytest.MonkeyPatch) -> None:
    table.send([{"id": id, "n": n, "tip": 10 * n} for id, n in [(1, 1), (2, 2), (3, 3), (1, 4)]])
    table.send([None], key="3")
    table.run(**KEYED)
    write = DeltaTarget.write
    writes = []

    def checked(*arguments: Any) -> None:
        write(*arguments)
        writes.append(table.column())
        if len(writes) in (1, 3):
            raise CrashError

    monkeypatch.setattr(DeltaTarget, "write", checked)
    wider = table.export(schema=KEYED["schema"] | {"tip": pa.int64()}, key="id")
    for _ in range(2):
        with pytest.raises(CrashError):
            wider.run(until="latest")
    wider.run(until="latest")
    assert table.column("tip") == [20, 40]
    assert all(numbers == [2, 4] for numbers in writes)
    assert wider.run(until="latest").read == 0


@pytest.mark.usefixtures("tiny_batches")
def test_an_invalid_record_stops_a_keyed_export_only_until_it_is_superseded(table: Lake) -> None:
    table.send([{"id": 1, "n": "bad"}, {"id": 2, "n": 2}], partition=0, key="same")
    failure(table.export(**KEYED), "offset 0")
    table.send([{"id": 1, "n": 1}])
    table.run(**KEYED)
    assert table.column() == [1, 2]


def test_partition_directories_follow_hive(files: Lake) -> None:
    files.send({"n": n, "city": city} for n, city in enumerate(["", None, "5 €"]))
    failure(files.export(schema=WITH_CITY, partition_by="city"), "its city is '', which means null")
    assert files.run(schema=WITH_CITY, partition_by="city", errors="reject").rejected == 1
    assert [path.parent.name for path in files.paths()] == ["city=5%20€", "city=__HIVE_DEFAULT_PARTITION__"]
    assert files.column() == [1, 2]


def test_an_unfinished_batch_keeps_its_legacy_directory_names(files: Lake, monkeypatch: pytest.MonkeyPatch) -> None:
    commit = StateLog.commit

    def commit_legacy(log: Any, state: Any, *offsets: Any) -> None:
        commit(log, {name: state[name] for name in state.keys() - {"hive_paths", "files", "finished"}}, *offsets)

    def crash(*_: object) -> None:
        raise CrashError

    files.send([{"n": 1, "city": ""}, {"n": 2, "city": "€"}])
    monkeypatch.setattr(StateLog, "commit", commit_legacy)
    monkeypatch.setattr("strandline.export._partitioning.misfits", lambda *_, **__: [])
    monkeypatch.setattr(ParquetTarget, "write", crash)
    with pytest.raises(CrashError):
        files.run(schema=WITH_CITY, partition_by="city")
    monkeypatch.undo()
    files.send([{"n": 3, "city": "€"}])
    files.run(schema=WITH_CITY, partition_by="city")
    assert [path.parent.name for path in files.paths()] == ["city=", "city=%E2%82%AC", "city=€"]
    assert files.column("city") == ["", "€", "€"]


def test_the_format_is_checked_after_a_run_that_resumed_without_new_rows(table: Lake) -> None:
    table.send([1])
    table.run()
    table.export().reset()
    table.run()
    table.send([2])
    failure(table.export(format="parquet"), "its format changed")
    table.run()
    assert table.column() == [1, 2]


def test_clearing_another_exports_table_logs_how_to_undo(table: Lake, caplog: pytest.LogCaptureFixture) -> None:
    undo = rf"{re.escape(str(table.target))}.*restore\((\d+)\)"
    table.send([1])
    table.run()
    table.export().reset(clear=True)
    assert not re.search(undo, caplog.text)
    table.run()
    table.name = f"{table.name}-other"
    table.export().reset(clear=True)
    [version] = re.findall(undo, caplog.text)
    deltalake.DeltaTable(table.target).restore(int(version))
    assert table.column() == [1]


@pytest.mark.matrix
@pytest.mark.parametrize("has_empty_run", [False, True])
@pytest.mark.parametrize("start", [None, "latest"])
def test_reset_without_clear_does_not_allow_key_change(table: Lake, start: Any, has_empty_run: bool) -> None:
    table.send([1, 1])
    table.run()
    table.export().reset(start=start)
    if has_empty_run:
        table.run()
    failure(table.export(key="n"), "its key changed")
    table.export(key="n").reset(clear=True)
    table.run(key="n")
    assert table.column() == [1]


def test_a_column_renamed_within_a_micro_batch_stops_the_export(table: Lake) -> None:
    old = {"n": 1, "city": "Rome"}
    new = {"n": 1, "town": "Rome"}
    table.send([{"op": "c", "before": None, "after": old}, {"op": "u", "before": old, "after": new}], partition=0)
    failure(table.export(schema=WITH_CITY, key="n", value_format="debezium"), "lack the field 'city', but have town")

    table.run(schema=WITH_CITY | {"town": pa.string()}, key="n", value_format="debezium")
    assert table.column("town") == ["Rome"]


def test_a_dropped_column_is_null(table: Lake, caplog: pytest.LogCaptureFixture) -> None:
    old = {"n": 1, "city": "Rome"}
    table.send([{"op": "c", "before": None, "after": old}, {"op": "u", "before": old, "after": {"n": 1}}], partition=0)
    table.run(schema=WITH_CITY, key="n", value_format="debezium")
    assert f"{table.name!r} writes nulls for the field 'city'" in caplog.text


def test_a_column_that_was_added_later_does_not_stop_a_backfill(table: Lake, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("strandline._input.declared.MICRO_BATCH_BYTES", 1)
    rows = [{"n": 1, "note": "undeclared"}, {"n": 2, "note": "undeclared", "city": "Rome"}]
    table.send([{"op": "c", "before": None, "after": row} for row in rows], partition=0)
    assert table.run(schema=WITH_CITY, key="n", value_format="debezium").written == 2


@pytest.mark.parametrize("is_one_run", [False, True])
def test_an_older_record_of_another_partition_never_wins(
    table: Lake, monkeypatch: pytest.MonkeyPatch, is_one_run: bool
) -> None:
    monkeypatch.setattr("strandline._input.declared.MICRO_BATCH_BYTES", 1)
    now = time.time_ns() // 1_000_000
    # The partition, age, key and city of each record. A record without a city is a tombstone.
    records = [(0, 1, 1, "new"), (0, 1, 2, None), (0, 9, 3, "old"), (0, 1, 4, "new")]
    records += [(1, 5, 1, "old"), (1, 5, 2, "old"), (1, 5, 3, "new"), (1, 5000, 4, None)]
    with table.cluster.producer() as producer:
        for partition, age, key, city in records:
            value = city and {"n": key, "city": city}
            producer.send(table.topic, value, key={"n": key}, partition=partition, timestamp=now - age).result()
            if not is_one_run and key == 4:
                table.run(schema=WITH_CITY, key="n")

    table.run(schema=WITH_CITY, key="n")
    assert sorted((row["n"], row["city"]) for row in table.rows().to_pylist()) == [(1, "new"), (3, "new"), (4, "new")]


def send_version(lake: Lake, value_format: str, number: int, text_fields: dict[str, int]) -> None:
    """Send a record whose schema has `n` and these text fields, which are given with their Protobuf numbers."""
    schema: Any = record("Row", n="long", **dict.fromkeys(text_fields, ("string", "")))
    if value_format == "protobuf":
        fields = "".join(f"string {name} = {tag}; " for name, tag in text_fields.items())
        schema = f'syntax = "proto3"; message Row {{ int64 n = 1; {fields}}}'
    lake.send(
        [{"n": number, **dict.fromkeys(text_fields, "Rome")}], value_format=value_format, schema=schema, partition=0
    )


@pytest.mark.parametrize("is_one_run", [False, True])
@pytest.mark.parametrize("value_format", ["avro", "protobuf"])
def test_a_renamed_registry_field_stops_the_export(files: Lake, value_format: str, is_one_run: bool) -> None:
    send_version(files, value_format, 1, {"city": 2})
    if not is_one_run:
        files.run(schema=WITH_CITY)
    send_version(files, value_format, 2, {"town": 2})
    failure(files.export(schema=WITH_CITY), "lack the field 'city', but have town: .* add its new name")
    files.run(schema=WITH_CITY | {"town": pa.string()})
    assert files.rows().sort_by("n").to_pydict() == {"n": [1, 2], "city": ["Rome", None], "town": [None, "Rome"]}


def test_adding_or_dropping_a_registry_field_does_not_stop_the_export(files: Lake) -> None:
    for number, fields in enumerate([{"city": 2}, {"city": 2, "note": 3}, {"note": 3}]):
        send_version(files, "avro", number, fields)
        files.run(schema=WITH_CITY)
    assert files.rows().sort_by("n")["city"].to_pylist() == ["Rome", "Rome", None]
