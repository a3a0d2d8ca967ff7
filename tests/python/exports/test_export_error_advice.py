"""The fixes suggested by a topic export's errors and warnings produce the expected rows."""

import datetime as dt
import re
import sys
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

import strandline as sl
from support.advice import failure, follow_reset, options_in
from support.lakes import Lake

WITH_CITY = {"n": pa.int64(), "city": pa.string()}
BY_CITY = {"schema": WITH_CITY, "partition_by": "city"}
REQUIRED_CITY = pa.schema([("n", pa.int64()), pa.field("city", pa.string(), nullable=False)])


@pytest.mark.matrix
@pytest.mark.parametrize("rejects", [False, True])
@pytest.mark.parametrize(
    ("record", "options", "advice", "corrected"),
    [
        ({"n": 2.5}, {}, "Change the schema", {"schema": {"n": pa.float64()}}),
        ({"n": 2}, {"schema": REQUIRED_CITY}, "Change the schema", {"schema": WITH_CITY}),
        ({"n": 2, "city": ""}, BY_CITY, "Remove the column from partition_by", {"schema": WITH_CITY}),
        ({"n": 2, "city": "x" * 300}, BY_CITY, "Remove the column from partition_by", {"schema": WITH_CITY}),
    ],
)
def test_advice_fixes_invalid_record(
    table: Lake, record: dict[str, Any], options: dict[str, Any], advice: str, corrected: dict[str, Any], rejects: bool
) -> None:
    table.send([{"n": 1, "city": "a"}, record])
    message = failure(table.export(**options), advice)
    table.run(**(options | options_in(message, "errors") if rejects else corrected))
    assert table.column() == ([1] if rejects else [1, record["n"]])


def test_advice_fixes_wrong_value_format(files: Lake) -> None:
    files.send([1], value_format="avro", schema={"n": pa.int64()})
    failure(files.export(value_format="json"), "value_format to match the record")
    files.run(value_format="avro")
    assert files.column() == [1]


def test_advice_fixes_values_without_fields(files: Lake) -> None:
    files.send(["plain"])
    failure(files.export(schema=None), 'pass a value_format such as "text"')
    files.run(schema=None, value_format="text")
    assert files.column("value") == ["plain"]


def test_advice_fixes_misspelled_field(table: Lake, caplog: pytest.LogCaptureFixture) -> None:
    table.send([{"n": 1, "city": "a"}])
    table.run(schema={"n": pa.int64(), "ctiy": pa.string()}, key="n")
    assert "only the fields n, city. Check the name" in caplog.text
    table.run(schema=WITH_CITY, key="n")
    assert table.column("city") == ["a"]


@pytest.mark.parametrize(
    ("alternative", "value", "expected"),
    [
        (0, "2026-01-01T02:00:00+02:00", dt.datetime(2026, 1, 1, tzinfo=dt.UTC)),
        (1, "2026-01-01T00:00:00.000000001Z", "2026-01-01T00:00:00.000000001Z"),
    ],
)
def test_advice_fixes_nanosecond_timestamps_in_delta(
    table: Lake, alternative: int, value: str, expected: object
) -> None:
    table.send([{"at": value}])
    message = failure(table.export(schema={"at": pa.timestamp("ns", "UTC")}), "declare it as")
    declaration = re.findall(r"pa\.\w+\([^)]*\)", message)[alternative]
    table.run(schema={"at": eval(declaration, {"pa": pa})})
    assert table.column("at") == [expected]


@pytest.mark.parametrize("setting", ["key", "topic"])
def test_advice_fixes_changed_key_or_topic(table: Lake, setting: str) -> None:
    table.send([1, 1])
    original = table.export()
    original.run(until="latest")
    if setting == "topic":
        table.topic = table.cluster.create_topic(f"{table.name}-other")
        table.send([1])
    changed = table.export(key="n" if setting == "key" else None)
    message = failure(changed, f"its {setting} changed .* change it back")
    original.run(until="latest")
    assert table.column() == [1, 1]
    follow_reset(changed, message, "clear")
    assert table.column() == [1]


def test_advice_fixes_changed_format(lake: Lake, tmp_path: Path) -> None:
    lake.send([1])
    lake.run()
    other_format = "delta" if lake.format == "parquet" else "parquet"
    message = failure(lake.export(format=other_format), "change it back, or choose an empty target")
    lake.run()
    assert lake.column() == [1]
    lake.format = other_format
    lake.target = tmp_path / "empty"
    follow_reset(lake.export(), message, "")
    assert lake.column() == [1]


@pytest.mark.parametrize("clears", [False, True])
def test_advice_fixes_table_with_different_partitioning(table: Lake, clears: bool) -> None:
    schema = {"n": pa.int64(), "at": pa.timestamp("us"), "at_hour": pa.int64()}
    row = {"at": "2026-01-01T05:00:00", "at_hour": 5}
    table.send([{"n": 1, **row}])
    table.run(schema=schema, partition_by=[sl.day("at"), "at_hour", sl.hour("timestamp")])
    table.send([{"n": 2, **row}])
    export = table.export(schema=schema)
    export.reset()
    message = failure(export, "is partitioned by")
    if clears:
        follow_reset(export, message, "clear")
    else:
        table.run(schema=schema, **options_in(message, "partition_by"))
    assert table.column() == [1, 2]


def test_advice_fixes_target_with_rows_from_another_export(lake: Lake, tmp_path: Path) -> None:
    lake.send([1])
    lake.run()
    lake.name += "-renamed"
    for _ in range(2):
        failure(lake.export(), 'choose an empty target, or pass start="earliest"')
    assert lake.column() == [1]

    lake.run(start="earliest")
    assert lake.column() == [1, 1]

    lake.name += "-again"
    lake.target = tmp_path.with_name(f"{tmp_path.name}-empty")
    lake.run()
    assert lake.column() == [1]


def test_status_advice_fixes_recreated_topic(files: Lake) -> None:
    files.send([1])
    files.run()
    files.topic.delete()
    files.topic = files.cluster.create_topic(files.topic.name)
    files.send([2])
    follow_reset(files.export(), files.export().status().waits_for or "", "start")
    assert files.column() == [1, 2]


@pytest.mark.parametrize("state", [{"open": True}, {"format": "view-1"}, {"format": "export-99"}])
def test_advice_fixes_state_topic_with_foreign_records(files: Lake, state: dict[str, Any]) -> None:
    topic = files.cluster.create_topic(f"{files.name}-state", cleanup_policy="compact")
    with files.cluster.producer() as producer:
        producer.send(topic, state, key=files.name)
    files.send([1])
    failure(files.export(), "choose another name")
    files.name += "-renamed"
    files.run()
    assert files.column() == [1]


@pytest.mark.parametrize("renames", [False, True])
def test_advice_fixes_state_topic_without_compaction(files: Lake, renames: bool) -> None:
    topic = files.cluster.create_topic(f"{files.name}-state")
    files.send([1])
    failure(files.export(), "it must be compact.*rename the job")
    if renames:
        files.name += "-renamed"
    else:
        files.cluster.admin().alter_configs(topic=topic.name, set={"cleanup.policy": "compact"})
    files.run()
    assert files.column() == [1]


def test_running_export_can_be_deleted_only_after_stopping(files: Lake) -> None:
    files.send([1])
    with files.export().start() as run:
        run.catch_up(timeout=60)
        with pytest.raises(sl.JobError, match="stop it first"):
            files.export().delete()
    files.export().delete()
    assert f"{files.name}-state" not in files.cluster.topics()
    assert files.column() == [1]


def test_missing_deltalake_error_suggests_pip_install(table: Lake, monkeypatch: pytest.MonkeyPatch) -> None:
    table.send([1])
    with monkeypatch.context() as patch:
        patch.setitem(sys.modules, "deltalake", None)
        with pytest.raises(ImportError, match="pip install deltalake"):
            table.run()
    table.run()
    assert table.column() == [1]


def test_sink_to_directory_suggests_working_export_call(files: Lake) -> None:
    files.send([1], value_format="avro", schema={"n": pa.int64()})
    with pytest.raises(ValueError, match="is not a database URL") as raised:
        files.cluster.sink(files.name, files.topic, str(files.target), table="t")
    [call] = re.findall(r"use (export\(.*\))", str(raised.value))
    eval(call, {"export": files.cluster.export, "topic": files.topic}).run(until="latest")
    assert files.column() == [1]
