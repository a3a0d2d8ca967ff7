"""The rows, columns and partition directories that an export writes."""

import datetime as dt
import json
import os
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from typing import Any

import duckdb
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.dataset
import pytest

import strandline as sl
from strandline.export import _files as export_files
from support.lakes import Lake
from support.pipelines import CrashError, settle
from support.waiting import until

TEXTS = ["a/b", "..", ".", "a=b%20c+", "NULL", "null", "Grüße 東京", " x\n", "*?[]", "C:\\x", "'\"", "A", "a", None]


@dataclass
class Sale:
    n: int
    day: dt.date
    tip: float | None = None


def test_partitioned_export_is_readable_by_duckdb_polars_and_pyarrow(files: Lake) -> None:
    files.send([{"n": n, "day": f"2026-01-0{1 + n % 2}", "tip": 2, "other": "x"} for n in range(4)] + [None])
    assert files.run(schema=Sale, partition_by="day")[:3] == (5, 4, 0)
    assert [path.parent.name for path in files.paths()] == ["day=2026-01-01", "day=2026-01-02"]
    expected = [(n, 2.0, dt.date(2026, 1, 1 + n % 2)) for n in range(4)]
    assert duckdb.sql(f"FROM '{files.target}/*/*.parquet' ORDER BY n").fetchall() == expected
    assert pl.read_parquet(files.target).sort("n").rows() == expected
    assert pyarrow.dataset.dataset(files.target).schema == pa.schema({"n": pa.int64(), "tip": pa.float64()})
    assert sorted(pd.read_parquet(files.target)["n"]) == [0, 1, 2, 3]


def test_only_committed_records_are_exported(lake: Lake) -> None:
    with lake.cluster.producer(transactional_id=f"{lake.name}-shop") as producer:
        with pytest.raises(CrashError), producer.transaction():  # noqa: PT012
            producer.send(lake.topic, {"n": -1}).result()
            raise CrashError
        settle(lake.cluster, f"{lake.name}-shop")
    assert lake.run().written == 0
    lake.send(range(3))
    assert lake.run().written == 3
    assert lake.run().written == 0
    assert lake.column() == [0, 1, 2]
    assert lake.export().status().lag == 0


def test_special_characters_in_partition_values_round_trip(lake: Lake) -> None:
    texts = [*TEXTS, "5 €", "दिल्ली"]
    lake.send({"n": n, "shop": text} for n, text in enumerate(texts))
    lake.run(schema={"n": pa.int64(), "shop": pa.string()}, partition_by="shop")
    assert lake.rows().sort_by("n")["shop"].to_pylist() == texts
    assert {path.parent.parent for path in lake.paths()} == {lake.target}
    if lake.format == "parquet":
        assert pl.read_parquet(lake.target).sort("n")["shop"].to_list() == texts
        by_pyarrow = pyarrow.dataset.dataset(lake.target, partitioning="hive").to_table()
        assert by_pyarrow.sort_by("n")["shop"].to_pylist() == texts


def test_partition_value_unusable_as_directory_name_is_rejected(lake: Lake) -> None:
    invalid_values = ["x" * 300, "__HIVE_DEFAULT_PARTITION__"] + [""] * (lake.format == "delta")
    lake.send({"n": 1, "shop": text} for text in ["fine", *invalid_values])
    status = lake.run(schema={"n": pa.int64(), "shop": pa.string()}, partition_by="shop", errors="reject")
    assert (status.written, status.rejected) == (1, len(invalid_values))


def test_day_and_hour_partitions_use_utc(lake: Lake) -> None:
    lake.send([{"n": 1, "at": "2026-03-01T00:30:00+02:00"}, {"n": 2}], timestamp=dt.datetime.now(dt.UTC))
    schema = {"n": pa.int64(), "at": pa.timestamp("ms", "Europe/Berlin")}
    lake.run(schema=schema, partition_by=[sl.day("at"), sl.hour("at"), sl.day("timestamp")])
    directories = [path.relative_to(lake.target).parts[:3] for path in lake.paths()]
    assert directories[0][:2] == ("at_day=2026-02-28", "at_hour=2026-02-28-22")
    assert directories[1][:2] == ("at_day=__HIVE_DEFAULT_PARTITION__", "at_hour=__HIVE_DEFAULT_PARTITION__")
    assert directories[0][2].startswith("timestamp_day=20")


def test_columns_option_selects_value_fields_and_record_metadata(lake: Lake) -> None:
    lake.send([{"n": 5, "offset": "own"}], key="k")
    schema = {"n": pa.int64(), "offset": pa.string()}
    lake.run(schema=schema, columns={"id": "key", "at": "offset", "own": "value.offset"})
    assert lake.rows().to_pylist() == [{"id": "k", "at": 0, "own": "own"}]


def test_value_fields_may_be_named_like_record_columns(lake: Lake) -> None:
    lake.send([{"timestamp": 1, "key": 2, "error": 3, "value": 4}])
    lake.run(schema=dict.fromkeys(["timestamp", "key", "error", "value"], pa.int64()))
    assert lake.rows().to_pylist() == [{"timestamp": 1, "key": 2, "error": 3, "value": 4}]


def test_export_never_infers_a_schema(lake: Lake) -> None:
    assert lake.run(schema=None).written == 0
    lake.send([1])
    for value_format in ("auto", "json", "debezium"):
        with pytest.raises(sl.JobError, match="exports do not infer schemas: pass schema="):
            lake.run(schema=None, value_format=value_format)
    lake.run(schema=None, value_format="text")
    assert lake.column("value") == ['{"n":1}']


@pytest.mark.matrix
@pytest.mark.parametrize("value_format", ["avro", "protobuf"])
def test_a_new_optional_field_in_the_registry_is_a_new_column(lake: Lake, value_format: str) -> None:
    first = pa.schema({"n": pa.int64()})
    second = pa.schema({"n": pa.int64(), "tip": pa.float64()})
    lake.send([1], value_format=value_format, schema=first)
    lake.run(schema=None)
    lake.send([{"n": 2, "tip": 0.5}], value_format=value_format, schema=second)
    lake.run(schema=None)
    lake.send([None, "junk"], key="k")
    assert lake.run(schema=None, errors="reject").rejected == 1
    lake.send([3], value_format=value_format, schema=first)
    lake.run(schema=None)
    assert lake.rows().sort_by("n").to_pydict() == {"n": [1, 2, 3], "tip": [None, 0.5, None]}


def test_declared_schema_allows_new_avro_fields_but_not_type_changes(lake: Lake) -> None:
    written = pa.schema({"n": pa.int64(), "at": pa.struct({"x": pa.int64(), "y": pa.int64()})})
    lake.send([{"n": 1, "at": {"x": 1, "y": 2}}], value_format="avro", schema=written)
    lake.run(schema={"n": pa.int64(), "at": pa.struct({"x": pa.int64()})})
    lake.send([{"n": 2, "at": {"x": 3, "y": 4}}], value_format="avro", schema=written)
    with pytest.raises(sl.JobError, match="column 'n' was written as int64, but the new rows have the type double"):
        lake.run(schema={"n": pa.float64()})
    lake.run(schema=written)
    assert lake.rows().sort_by("n")["at"].to_pylist() == [{"x": 1, "y": None}, {"x": 3, "y": 4}]


def test_record_not_matching_schema_fails_export_or_is_rejected(lake: Lake) -> None:
    lake.send([1, {"n": "two"}, b"\xff"], partition=0, key="k")
    with pytest.raises(sl.JobError, match=rf'the record at offset 1 of {lake.topic.name}-0, .* errors="reject"'):
        lake.run()
    assert lake.column() == []
    assert lake.run(errors="reject")[:3] == (3, 1, 2)
    rejected = lake.cluster.topic(f"{lake.name}-rejected").to_pyarrow(columns=["value"])["value"].to_pylist()
    found = [(record["offset"], record["key"], record["value"]) for record in map(json.loads, rejected)]
    assert found == [(1, "k", '{"n":"two"}'), (2, "k", "\\xff")]


@pytest.mark.parametrize("misfit", [{"day": "2026-01-01"}, {"n": None, "day": "2026-01-01"}])
def test_record_missing_required_field_fails_export_or_is_rejected(lake: Lake, misfit: dict[str, Any]) -> None:
    lake.send([misfit], partition=0)
    with pytest.raises(sl.JobError, match=r"offset 0 of .* no value for the field n, which the schema requires"):
        lake.run(schema=Sale)
    lake.send([{"n": 1, "day": "2026-01-01"}, None], key="k")
    assert lake.run(schema=Sale, errors="reject")[:3] == (3, 1, 1)
    assert lake.rows().to_pylist() == [{"n": 1, "day": dt.date(2026, 1, 1), "tip": None}]


@pytest.mark.parametrize("columns", [None, ["offset", "value"], ["value.offset"], {"own": "value.offset"}])
def test_non_nullable_arrow_field_is_required(files: Lake, columns: Any) -> None:
    files.send([{"offset": 1}, {"n": 2}])
    schema = pa.schema([pa.field("offset", pa.int64(), nullable=False), pa.field("n", pa.int64())])
    assert files.run(schema=schema, columns=columns, errors="reject")[:3] == (2, 1, 1)


@pytest.mark.parametrize("key", [None, "n"])
def test_delete_event_may_omit_required_fields(table: Lake, key: str | None) -> None:
    created = {"before": None, "after": {"n": 1, "day": "2026-01-01"}, "op": "c", "source": {}}
    deleted = {"before": {"n": 1}, "after": None, "op": "d", "source": {}}
    incomplete = {**created, "after": {"n": 2}}
    table.send([created, deleted, None, incomplete], partition=0, key="1")
    assert table.run(schema=Sale, key=key, value_format="debezium", errors="reject").rejected == 1
    assert table.column() == ([] if key else [1, 1])


def test_export_fails_if_records_are_deleted_before_export(lake: Lake) -> None:
    lake.send([1, 2], partition=0)
    lake.run()
    lake.cluster.admin().delete_records({(lake.topic.name, 0): 2})
    lake.send([3, 4], partition=0)
    lake.cluster.admin().delete_records({(lake.topic.name, 0): 3})
    with pytest.raises(
        sl.JobError, match=f"has deleted offsets 2 to 2 of {lake.topic.name}-0 before they were processed"
    ):
        lake.run()


def test_partition_added_later_is_exported_from_earliest_offset(lake: Lake) -> None:
    lake.send([1])
    lake.run(start="latest")
    lake.send([2])
    lake.cluster.admin().create_partitions(lake.topic, 3)
    lake.send([3], partition=2)
    lake.run(start="latest")
    assert lake.column() == [2, 3]


def test_micro_batch_is_written_after_interval_or_when_full(lake: Lake, monkeypatch: pytest.MonkeyPatch) -> None:
    lake.send(range(4))
    with lake.export(every="1h").start() as live:
        until("it has seen the records", lambda: live.status().lag == 4)
        assert lake.paths() == []
        # The second record exceeds this size.
        monkeypatch.setattr("strandline._input.declared.MICRO_BATCH_BYTES", 100)
        monkeypatch.setattr("strandline.export._topic_target.MICRO_BATCH_BYTES", 1)
        until("it has written them", lambda: live.status().written == 4)
    assert len(lake.paths()) == 2
    monkeypatch.undo()
    with lake.export(every="30ms").start() as live:
        lake.send([4])
        until("it has written the record", lambda: live.status().written == 1)
    assert lake.column() == [0, 1, 2, 3, 4]


def test_export_falls_back_to_hidden_temp_file_and_cleans_it_up(files: Lake, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(export_files, "_has_linked", lambda *_: False)
    files.target.mkdir()
    (files.target / f".{files.name}-0000000001.parquet.1.part").write_text("left by a kill")
    files.send([1])
    files.run()
    assert [path.name for path in files.target.iterdir()] == [f"{files.name}-0000000001.parquet"]


@pytest.mark.parametrize(
    ("options", "message", "corrected"),
    [
        ({"format": "csv"}, 'it must be "parquet" or "delta"', {"format": "delta"}),
        ({"key": "n"}, 'key requires format="delta"', {"key": "n", "format": "delta"}),
        ({"key": "m", "format": "delta"}, "key names 'm', but the columns are n", {"key": "n", "format": "delta"}),
        ({"errors": "null"}, 'it must be "raise" or "reject"', {"errors": "reject"}),
        ({"every": 0}, "expected a positive interval", {"every": 1}),
        ({"columns": []}, "at least one column", {"columns": ["n"]}),
        ({"storage_options": {"aws_region": "x"}}, "storage_options requires a URL", {}),
        ({"partition_by": "dy"}, "partition_by names 'dy', but the columns are n", {}),
        ({"partition_by": ["n", "n"]}, "names a column twice", {}),
        ({"partition_by": "n"}, "at least one must remain", {"partition_by": "n", "columns": ["n", "offset"]}),
        ({"partition_by": sl.day("n")}, "declare it as a timestamp", {}),
    ],
)
def test_invalid_export_argument_raises_descriptive_error(
    files: Lake, options: dict[str, Any], message: str, corrected: dict[str, Any]
) -> None:
    files.send([1])
    with pytest.raises((ValueError, sl.JobError), match=message):
        files.run(**options)
    files.format = corrected.get("format", "parquet")
    files.run(**corrected)
    assert files.column() == [1]


def test_invalid_target_raises_descriptive_error(lake: Lake, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    lake.send([1])
    (tmp_path / "file").write_text("")
    for lake.target, message in [
        ("s3://bucket/lake", "needs keys"),
        ("ftp://host/lake", "is not the URL of an object store"),
        (tmp_path / "file" / "lake", "cannot use .*lake"),
    ]:
        with pytest.raises(sl.JobError, match=message):
            lake.run()


@pytest.mark.parametrize("target", ["lake/sales", "./sales", "s3://shop/sales"])
def test_sink_to_directory_suggests_export(cluster: sl.Cluster, target: Any) -> None:
    with pytest.raises(ValueError, match=r"is not a database URL: use export\("):
        cluster.sink("s", "sales", target)  # type: ignore[call-arg]


@pytest.mark.parametrize("kind", [pa.timestamp("ns"), pa.time64("us"), pa.list_(pa.timestamp("ns", "UTC"))])
def test_delta_rejects_unsupported_types(table: Lake, kind: pa.DataType) -> None:
    table.send([1])
    with pytest.raises(sl.JobError, match=r"column 'at' has the type .*, which Delta cannot store"):
        table.run(schema={"n": pa.int64(), "at": kind})


def test_delta_round_trips_supported_types(table: Lake) -> None:
    row = {
        "big": 2**64 - 1,
        "small": 255,
        "local": dt.datetime(2026, 1, 2, 3, 4, 5, 6000),
        "at": dt.datetime(2026, 1, 2, 3, 4, 5, 6, dt.UTC),
        "price": Decimal("12345678901234567890.12"),
        "bytes": b"\x00\xff",
        "tags": [("a", [1, None])],
    }
    kinds = [pa.uint64(), pa.uint8(), pa.timestamp("ms"), pa.timestamp("us", "UTC"), pa.decimal128(22, 2), pa.binary()]
    schema = pa.schema(zip(row, [*kinds, pa.map_(pa.string(), pa.list_(pa.int32()))], strict=True))
    for _ in range(2):
        with table.cluster.producer() as producer:
            producer.send_table(table.topic, pa.Table.from_pylist([row], schema))
        table.run(schema=schema)
    assert table.rows().to_pylist() == [row, row]
