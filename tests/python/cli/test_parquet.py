"""The CLI reads and writes the same Parquet rows as pyarrow."""

import datetime as dt
import decimal
import json
import subprocess
import sys
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any

import duckdb
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import strandline as sl

MOMENT = dt.datetime(2026, 7, 1, 12, 30, 5)
VALUES: list[tuple[Any, pa.DataType]] = [
    *((7, kind) for kind in (pa.int8(), pa.uint32(), pa.uint64(), pa.float32(), pa.duration("s"), pa.duration("ns"))),
    *(("é", kind) for kind in (pa.large_string(), pa.string_view(), pa.dictionary(pa.int8(), pa.string()))),
    *((MOMENT, pa.timestamp(unit, zone)) for unit in ("s", "us", "ns") for zone in (None, "Europe/Berlin")),
    *((MOMENT.date(), kind) for kind in (pa.date32(), pa.date64())),
    *((MOMENT.time(), kind) for kind in (pa.time32("s"), pa.time64("ns"))),
    *((decimal.Decimal("1.50"), kind) for kind in (pa.decimal128(5, 2), pa.decimal256(50, 2))),
    *(([1, 2], kind) for kind in (pa.list_(pa.int32()), pa.large_list(pa.int32()), pa.list_(pa.int32(), 2))),
    (b"\xff\x00", pa.binary()),
    (None, pa.null()),
    (uuid.UUID(int=5).bytes, pa.uuid()),
    ('{"a":1}', pa.json_()),
    ([("k", 1)], pa.map_(pa.string(), pa.int64())),
    ({"a": [{"b": True}]}, pa.struct({"a": pa.list_(pa.struct({"b": pa.bool_()}))})),
]
TABLE = pa.table({f"c{at}": pa.array([value, value], kind) for at, (value, kind) in enumerate(VALUES)})
SQL = """SELECT 1 AS c0, u, [u] AS us, {'j': '[1]'::JSON, 'u': u} AS nested,
    'a'::ENUM('a') AS kind, 5::HUGEINT AS huge, MAP {'k': u} AS map FROM (SELECT uuid() AS u)"""
WRITERS: dict[str, Callable[[Path], object]] = {
    **{
        codec: lambda path, codec=codec: pq.write_table(TABLE, path, compression=codec, row_group_size=1)  # type: ignore[misc]
        for codec in ("snappy", "zstd", "gzip", "lz4", "brotli")
    },
    "bare": lambda path: pq.write_table(TABLE, path, store_schema=False, compression="none"),
    "spark": lambda path: pq.write_table(TABLE, path, flavor="spark"),
    "duckdb": lambda path: duckdb.sql(SQL).write_parquet(str(path)),
    "polars": lambda path: pl.DataFrame({"c0": ["a"]}, {"c0": pl.Categorical}).write_parquet(path),
    "pandas": lambda path: pd.DataFrame({"c0": [1, 2, 3]}, [5, 3, 4]).to_parquet(path),
}


def run(cluster: sl.Cluster, *arguments: object) -> subprocess.CompletedProcess[bytes]:
    line = [str(Path(sys.executable).with_name("strandline")), *map(str, arguments), "-b", cluster.bootstrap_servers]
    return subprocess.run(line, capture_output=True, timeout=60, check=False)


@pytest.mark.parametrize("writer", WRITERS)
def test_parquet_load_matches_pyarrow(cluster: sl.Cluster, topic: sl.Topic, tmp_path: Path, writer: str) -> None:
    WRITERS[writer](tmp_path / "t.parquet")
    with (
        pq.ParquetFile(tmp_path / "t.parquet") as file,
        pa.ipc.new_stream(tmp_path / "t.arrows", file.schema_arrow) as out,
    ):
        out.write_table(file.read())
    for name in ("t.parquet", "t.arrows"):
        done = run(cluster, "load", topic.name, tmp_path / name, "--key", "c0")
        assert done.returncode == 0, done.stderr.decode()
    records = topic.to_pyarrow(columns=["key", "value"], value_format="text").to_pylist()
    assert records[: len(records) // 2] == records[len(records) // 2 :] != []


@pytest.mark.parametrize("is_plain", [False, True])
def test_spark_timestamps_keep_full_range_and_precision(
    cluster: sl.Cluster, topic: sl.Topic, tmp_path: Path, is_plain: bool
) -> None:
    far = ["9999-12-31T23:59:59.999999", "2262-04-12T00:00:00", None, "2026-01-01T00:00:00.500"]
    rows = [
        {"at": timestamp, "deep": [{"at": timestamp}], "fine": "2026-01-01T00:00:00.000000001"} for timestamp in far
    ]
    kinds = {"at": pa.timestamp("us"), "deep": pa.list_(pa.struct({"at": pa.timestamp("us")}))}
    table = pa.Table.from_pylist(rows).cast(pa.schema(kinds | {"fine": pa.timestamp("ns")}))
    pq.write_table(table, tmp_path / "t.parquet", flavor="spark", use_dictionary=not is_plain, store_schema=is_plain)
    assert run(cluster, "load", topic.name, tmp_path / "t.parquet", "--key", "at").stderr == b""
    loaded = topic.to_polars(key_format="text")
    assert (loaded["key"].to_list(), [json.loads(value) for value in loaded["value"]]) == (far, rows)


def test_loaded_intervals_match_send_table_from_duckdb(cluster: sl.Cluster, topic: sl.Topic, tmp_path: Path) -> None:
    spans = "('1 month 2 days 3.5 seconds'), (NULL), ('0 days'), ('1000 hours')"
    relation = duckdb.sql(f"SELECT s::INTERVAL AS span, MAP {{'k': [span]}} AS deep FROM (VALUES {spans}) t(s)")
    relation.write_parquet(str(tmp_path / "t.parquet"))
    assert run(cluster, "load", topic.name, tmp_path / "t.parquet").stderr == b""
    with cluster.producer() as producer:
        producer.send_table(topic, relation)
    values = topic.to_polars()["value"].to_list()
    assert values[:4] == values[4:]


@pytest.mark.parametrize("name", ["t.parquet", "t.feather"])
def test_dataframe_index_is_loaded_as_pandas_reads_it(
    cluster: sl.Cluster, topic: sl.Topic, tmp_path: Path, name: str
) -> None:
    def table(labels: range, name: str | None) -> pa.Table:
        return pa.table(pd.DataFrame({"n": labels}, pd.RangeIndex(labels, name=name)))

    # The first table spans several batches. The last is a slice, so its index range does not match its rows.
    tables = [table(range(1001, 10_000), "id"), table(range(9, 1, -3), "id"), table(range(5, 7), None)]
    tables += [table(range(2), "n"), table(range(5), "id")[2:]]
    for source in tables:
        with (pq.ParquetWriter if name == "t.parquet" else pa.ipc.new_file)(tmp_path / name, source.schema) as file:
            file.write_table(source)
        assert run(cluster, "load", topic.name, tmp_path / name).returncode == 0
    frames = [frame.reset_index(drop=frame.index.name != "id") for frame in map(pa.Table.to_pandas, tables)]
    loaded = [json.loads(value) for value in topic.to_polars()["value"]]
    assert loaded == [row for frame in frames for row in frame.to_dict("records")]


@pytest.mark.parametrize(
    "kind", [pa.binary(16), pa.binary_view(), pa.dictionary(pa.int8(), pa.binary()), pa.uuid()], ids=str
)
def test_a_key_keeps_its_bytes_unless_it_is_a_uuid(
    cluster: sl.Cluster, topic: sl.Topic, tmp_path: Path, kind: pa.DataType
) -> None:
    key = uuid.UUID(int=255)
    pq.write_table(pa.table({"id": pa.array([key.bytes], kind)}), tmp_path / "t.parquet")
    assert run(cluster, "load", topic.name, tmp_path / "t.parquet", "--key", "id").returncode == 0
    assert topic.to_polars()["key"].to_list() == [str(key).encode() if kind == pa.uuid() else key.bytes]


@pytest.mark.parametrize("codec", ["lz4", "zstd"])
def test_a_compressed_feather_file_is_loaded(cluster: sl.Cluster, topic: sl.Topic, tmp_path: Path, codec: str) -> None:
    pd.DataFrame({"n": range(1_000)}).to_feather(tmp_path / "t.feather", compression=codec)
    assert run(cluster, "load", topic.name, tmp_path / "t.feather").stderr == b""
    assert topic.to_polars(value_format="json")["n"].to_list() == [*range(1_000)]


def test_load_sends_nothing_if_a_row_group_is_corrupt(cluster: sl.Cluster, topic: sl.Topic, tmp_path: Path) -> None:
    path = tmp_path / "t.parquet"
    pq.write_table(pa.table({"n": range(20_000)}), path, row_group_size=10_000, use_dictionary=False)
    content, position = path.read_bytes(), pq.read_metadata(path).row_group(1).column(0).data_page_offset
    path.write_bytes(content[:position] + bytes(8) + content[position + 8 :])
    done = run(cluster, "load", topic.name, path)
    assert (done.returncode, topic.record_count) == (1, 0)
    assert done.stderr.decode().startswith(f"strandline: {path}: ")


@pytest.mark.parametrize("end", ["earliest", "latest"])
def test_scan_parquet_output_matches_write_parquet(
    cluster: sl.Cluster, topic: sl.Topic, tmp_path: Path, end: str
) -> None:
    with cluster.producer() as producer:
        producer.send(topic, {"n": 1.5, "none": None, "empty": {}, "deep": [{"e": {}, "n": 1}]}, headers={"h": "v"})
        producer.send(topic, {"empty": None, "deep": [{"e": None}, None]}, key="k")
    topic.write_parquet(tmp_path / "t.parquet", value_format="json", end=end)
    done = run(cluster, "scan", topic.name, "--value-format", "json", "--end", end, "--format", "parquet")
    assert done.returncode == 0, done.stderr.decode()
    written, expected = pq.read_table(pa.BufferReader(done.stdout)), pq.read_table(tmp_path / "t.parquet")
    assert written.to_pylist() == expected.to_pylist()
    assert end == "earliest" or written.schema.types == expected.schema.types


def test_wide_rows_are_combined_into_large_row_groups(
    cluster: sl.Cluster, topic: sl.Topic, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    table = pa.table({"n": range(700), "text": ["x" * 10_000] * 700})
    with cluster.producer() as producer:
        producer.send_table(topic, table)
    scan = topic.scan(value_format="json", columns=table.column_names, batch_rows=200)
    assert len(list(scan.to_batches())) > 2

    path = tmp_path / "t.parquet"
    scan.write_parquet(path)
    assert pq.read_metadata(path).num_row_groups == 1
    done = run(cluster, "scan", topic.name, "--value-format", "json", "--format", "parquet")
    assert pq.read_metadata(pa.BufferReader(done.stdout)).num_row_groups == 1

    monkeypatch.setattr("strandline.scan._parquet._GROUP_BYTES", 4 << 20)
    assert scan.write_parquet(path) == 700
    assert pq.read_metadata(path).num_row_groups == 2
    assert pq.read_table(path).to_pylist() == table.to_pylist()
