"""Tests for decoding JSON values into columns: each value is either preserved exactly, or named in an error."""

import datetime as dt
import io
import json
import math
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any

import duckdb
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.fs
import pyarrow.parquet as pq
import pytest

import strandline as sl

# More records than are used to infer the types.
MANY = 1500


@pytest.fixture
def sent(cluster: sl.Cluster, topic: sl.Topic) -> Callable[..., sl.Topic]:
    """Return a function that sends values to the test's topic and returns that topic."""

    def send(*values: str | bytes) -> sl.Topic:
        with cluster.producer() as producer:
            for value in values:
                producer.send(topic.name, value)
        return topic

    return send


def column(topic: sl.Topic, name: str = "a", **options: object) -> list[object]:
    values: list[object] = topic.scan(value_format="json", **options).to_pyarrow()[name].to_pylist()
    return values


@pytest.mark.parametrize(
    ("early", "late", "first", "last"),
    [
        ("7", "1.5", 7.0, 1.5),
        ("7", '"007"', "7", "007"),
        ("7", "18446744073709551615", 7, 2**64 - 1),
        ("0.5", "9007199254740993", "0.5", "9007199254740993"),
        ("[7]", "[1.5]", [7.0], [1.5]),
        ('{"b":7}', '{"b":1.5,"c":true}', {"b": 7.0, "c": None}, {"b": 1.5, "c": True}),
        ("null", "7", None, 7),
        ("true", '"no"', "true", "no"),
        ("7", "[7, 8]", "7", "[7,8]"),
        ('"x"', '{"b": 1.50}', "x", '{"b":1.50}'),
        ("1", "NaN", 1.0, math.nan),
    ],
)
@pytest.mark.filterwarnings("ignore:column .* has mixed types")
def test_values_outside_sample_are_read_exactly(
    sent: Callable[..., sl.Topic], early: str, late: str, first: object, last: object
) -> None:
    # Place the odd value outside the sample, which is taken from the start, middle and end of the topic.
    values = [f'{{"a":{early}}}'] * MANY
    topic = sent(*values[:500], f'{{"a":{late}}}', *values[500:])
    for read in (column(topic), topic.scan(value_format="json").to_polars()["a"].to_list()):
        assert repr((read[0], read[500])) == repr((first, last))
    frame = topic.scan(value_format="json").to_pandas()
    assert len(frame) == MANY + 1


def test_unsampled_field_becomes_a_column_or_is_reported(
    sent: Callable[..., sl.Topic], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    values = ['{"id":1,"at":{"x":1}}'] * MANY
    topic = sent(*values[:500], '{"id":2,"at":{"x":1,"y":2},"timestamp":"new"}', *values[500:])
    scan = topic.scan(value_format="json", columns=["offset", "value"])
    assert scan.columns == ["offset", "id", "at"]
    assert scan.to_pyarrow().slice(500, 1).to_pylist() == [
        {"offset": 500, "id": 2, "at": {"x": 1, "y": 2}, "timestamp": "new"}
    ]
    assert scan.write_parquet(tmp_path / "all.parquet") == MANY + 1
    assert pq.read_schema(tmp_path / "all.parquet").names == ["offset", "id", "at", "timestamp"]
    # The columns of a reader that returns batches are fixed when it starts.
    with pytest.raises(ValueError, match=r"missing from the inferred schema: at\.y, timestamp; pass a schema"):
        list(scan.to_batches())
    with monkeypatch.context() as patch:
        patch.setattr("strandline.scan._reading._CHECKED_BYTES", 0)
        with pytest.raises(duckdb.Error, match="missing from the inferred schema"):
            scan.to_duckdb().fetchall()
    for read in (lambda: pa.table(scan), lambda: pl.DataFrame(scan)):
        with pytest.raises(Exception, match=r"missing from the inferred schema: at\.y, timestamp"):
            read()
    # If columns are selected, other fields are not missing.
    assert sum(batch.num_rows for batch in topic.scan(value_format="json", columns=["id"]).to_batches()) == MANY + 1
    # A stream cannot take a name away from a record column that it has already returned.
    stream = topic.stream(490, "latest", value_format="json", max_wait=0)
    with pytest.raises(ValueError, match=r'"timestamp" .* has come from the record so far'), stream:
        list(stream)
    with topic.stream(490, "latest", value_format="json", columns=["record:timestamp", "value"], max_wait=0) as stream:
        rows = [row for batch in stream for row in batch.to_pylist()]
    assert (rows[10]["at"], rows[10]["value.timestamp"]) == ({"x": 1, "y": 2}, "new")


def test_valid_records_are_returned_before_decode_error(sent: Callable[..., sl.Topic]) -> None:
    topic = sent(*['{"a":1}'] * 3, '{"a":', '{"a":5}')
    assert column(topic, limit=3) == [1, 1, 1]
    with pytest.raises(sl.errors.InvalidRecordError, match=r"offset 3 of .* is not json: it is incomplete"):
        column(topic)
    batches = topic.scan(value_format="json").to_batches()
    assert next(batches)["a"].to_pylist() == [1, 1, 1]
    with pytest.raises(sl.errors.InvalidRecordError):
        next(batches)
    with topic.stream(start=0, value_format="json", max_wait=0) as stream:
        assert next(stream)["a"].to_pylist() == [1, 1, 1]
        for _ in range(2):
            with pytest.raises(sl.errors.InvalidRecordError, match="offset 3"):
                next(stream)


def test_mistyped_field_raises_or_nulls_only_that_field(sent: Callable[..., sl.Topic]) -> None:
    topic = sent('{"id":1,"a":{"b":1.5}}', '{"id":2,"a":{"b":2}}')
    schema = pa.schema([("id", pa.int64()), ("a", pa.struct([("b", pa.int8())]))])
    with pytest.raises(sl.errors.InvalidRecordError, match=r"offset 0 of .*-0 has a\.b = 1\.5, which is not int8"):
        column(topic, schema=schema)
    rows = topic.scan(value_format="json", schema=schema, errors="column", columns=["value"]).to_pyarrow().to_pylist()
    assert [(row["id"], row["a"]) for row in rows] == [(1, {"b": None}), (2, {"b": 2})]
    assert rows[0]["error"]["reason"] == "a.b = 1.5, which is not int8"
    assert rows[0]["error"]["bytes"] == b'{"id":1,"a":{"b":1.5}}'


def framed(data: bytes) -> bytes:
    """Prepend a schema ID header, as schema registry serializers do."""
    return b"\0" + (7).to_bytes(4, "big") + data


@pytest.mark.parametrize("errors", ["raise", "null"])
def test_nonstandard_json_from_common_producers_is_read(sent: Callable[..., sl.Topic], errors: str) -> None:
    emoji = "Well done \N{THUMBS UP SIGN}"
    cut = emoji.encode("utf-16-le")[:-2].decode("utf-16-le", "surrogatepass")
    values = [emoji, cut, "K\u00f6ln", math.nan]
    topic = sent(
        *(json.dumps({"id": number, "a": value}) for number, value in enumerate(values)),
        json.dumps(None),
        framed(b'{"id":5,"a":"framed"}'),
        '{"id":0,"id":6,"a":"twice"}',
    )
    assert column(topic, "id", errors=errors) == [0, 1, 2, 3, None, 5, 6]
    assert column(topic, errors=errors) == [emoji, "Well done \ufffd", "K\u00f6ln", None, None, "framed", "twice"]


def test_non_utf8_field_raises_or_nulls_only_that_field(sent: Callable[..., sl.Topic]) -> None:
    topic = sent('{"id":1,"city":"Oslo"}', '{"id":2,"city":"K\u00f6ln"}'.encode("latin-1"), '{"id":3,"city":"Rome"}')
    with pytest.raises(sl.errors.InvalidRecordError, match=r'offset 1 of .* has city = "K.ln", which is not UTF-8'):
        column(topic, "city")
    rows = topic.scan(value_format="json", columns=["value"], errors="column").to_pyarrow().to_pylist()
    assert [(row["id"], row["city"]) for row in rows] == [(1, "Oslo"), (2, None), (3, "Rome")]
    assert rows[1]["error"]["bytes"] == '{"id":2,"city":"K\u00f6ln"}'.encode("latin-1")


@pytest.mark.parametrize("part", ['{"n":"M\u00fcller"}', '["\u00fc"]', '{"\u00fc":1}'])
def test_non_utf8_nested_in_text_column_raises(sent: Callable[..., sl.Topic], part: str) -> None:
    topic = sent('{"a":"guest"}', f'{{"a":{part}}}'.encode("latin-1"))
    with pytest.raises(sl.errors.InvalidRecordError, match=r"offset 1 of .* which is not UTF-8"):
        column(topic)


def test_non_utf8_field_name_warns(sent: Callable[..., sl.Topic]) -> None:
    topic = sent('{"a":{"\u00e4":1,"\u00f6":2}}'.encode("latin-1"))
    with pytest.warns(UserWarning, match="the name of field a.\ufffd is not UTF-8"):
        assert column(topic) == [{"\ufffd": 2}]


@pytest.mark.parametrize(
    ("data", "expected"),
    [(b"\x06Ann\x54", r"it is Avro .* \(schema id 7"), (b"\0\x0a\x03Ann\x10\x2a", "it is Protobuf")],
)
def test_error_identifies_schema_registry_values(sent: Callable[..., sl.Topic], data: bytes, expected: str) -> None:
    topic = sent(framed(data))
    with pytest.raises(ValueError, match=expected):
        column(topic)
    sent('{"a":1}')
    with pytest.raises(sl.errors.InvalidRecordError, match=expected):
        column(topic)
    assert column(topic, errors="null") == [None, 1]


def test_empty_time_range_keeps_topic_columns(cluster: sl.Cluster, topic: sl.Topic) -> None:
    scan = topic.scan(value_format="json", columns=["offset", "km"])
    for empty in (topic.scan(value_format="json"), scan):
        assert (empty.to_pyarrow().num_rows, len(empty.to_pandas()), empty.to_polars().height) == (0, 0, 0)
    assert scan.columns == ["offset", "km"]
    with cluster.producer() as producer:
        for hour in ("08", "11"):
            producer.send(topic.name, '{"km":2.5}', timestamp=f"2026-01-01T{hour}:30")
    for options in ({}, {"limit": 0}, {"columns": ["km"]}):
        hour = topic.scan("2026-01-01 09:00", "2026-01-01T10:00Z", value_format="json", **options)
        for table in (hour.to_pyarrow(), hour.to_polars(), hour.to_pandas()):
            assert len(table["km"]) == 0
        assert hour.schema.field("km").type == pa.float64()
        assert hour.to_duckdb().fetchall() == []


@pytest.mark.parametrize(
    "text", ["2026-01-01 12:00", "2026-01-01T12:00Z", "2026-01-01 13:00+0100", "2026-01-01 12:00:00,000"]
)
def test_timestamp_strings_may_omit_seconds(sent: Callable[..., sl.Topic], text: str) -> None:
    noon = dt.datetime(2026, 1, 1, 12, tzinfo=dt.UTC)
    topic = sent(f'{{"a":"{text}","b":"12:00"}}')
    schema = pa.schema([("a", pa.timestamp("us", "UTC")), ("b", pa.time32("s"))])
    assert topic.scan(value_format="json", schema=schema, columns=["value"]).to_pyarrow().to_pylist() == [
        {"a": noon, "b": dt.time(12)}
    ]


@pytest.mark.parametrize(
    "values",
    [
        pa.array(["UA", None, "AA"]).dictionary_encode(),
        pa.array([dt.timedelta(days=2, microseconds=5), None, dt.timedelta(seconds=-1.5)]),
        pa.array([dt.datetime(2024, 7, 1, 12, tzinfo=dt.UTC), None], pa.timestamp("us", "Europe/Amsterdam")),
        pa.array([dt.date(2024, 7, 1), None]),
        pa.array([dt.time(12, 30, 0, 5), None]),
        pa.array([b"\x00\xff", None]),
        pa.array([uuid.UUID(int=7).bytes, None], pa.binary(16)),
        pa.array([None, None]),
        pa.array([[], [1.5]]),
        pa.array([2**64 - 1, 0], pa.uint64()),
    ],
    ids=lambda values: str(values.type),
)
def test_a_table_is_read_back_with_its_own_schema(cluster: sl.Cluster, topic: sl.Topic, values: pa.Array) -> None:
    table = pa.table({"a": values})
    with cluster.producer() as producer:
        producer.send_table(topic.name, table)
    assert column(topic, schema=table.schema) == values.to_pylist()


def test_frames_without_values_or_columns_are_sent(cluster: sl.Cluster, topic: sl.Topic) -> None:
    frames = [
        pl.DataFrame({"id": [1, 2], "note": [None, None], "tags": [[], []]}),
        pl.DataFrame({"id": []}),
        pl.DataFrame(),
        pd.DataFrame({"id": [1], "note": [None]}),
        pd.DataFrame(),
    ]
    with cluster.producer() as producer:
        assert [producer.send_table(topic.name, frame).rows for frame in frames] == [2, 0, 0, 1, 0]
    assert column(topic, "note") == [None] * 3


def test_uuids_with_dashes_and_byte_order_marks_are_read(sent: Callable[..., sl.Topic]) -> None:
    number = uuid.uuid4()
    topic = sent(f'{{"a":"{number}"}}'.encode("utf-8-sig"))
    assert column(topic, schema=pa.schema([("a", pa.binary(16))])) == [number.bytes]


def test_write_parquet_replaces_file_atomically(sent: Callable[..., sl.Topic], tmp_path: Path) -> None:
    topic = sent('{"a":1}')
    file = tmp_path / "a.parquet"
    topic.scan(value_format="json").write_parquet(file)
    sent('{"a":')
    with pytest.raises(sl.errors.InvalidRecordError):
        topic.scan(value_format="json").write_parquet(file)
    assert pq.read_table(file)["a"].to_pylist() == [1]
    assert [path.name for path in tmp_path.iterdir()] == ["a.parquet"]
    buffer = io.BytesIO()
    assert topic.scan(limit=1).write_parquet(buffer) == 1
    assert pq.read_metadata(io.BytesIO(buffer.getvalue())).num_rows == 1
    assert (
        topic.scan(limit=1).write_parquet(
            "b.parquet", filesystem=pa.fs.SubTreeFileSystem(str(tmp_path), pa.fs.LocalFileSystem())
        )
        == 1
    )
    assert pq.read_metadata(tmp_path / "b.parquet").num_rows == 1


def test_field_named_value_can_be_selected(topic: sl.Topic, put: Callable[..., None]) -> None:
    row = {"sensor": "a", "value": 3}
    with topic.stream(value_format="json", columns=list(row), max_wait=0) as stream:
        put({**row, "timestamp": 1})
        assert stream.poll(60).to_pylist() == [row]
    assert topic.to_pyarrow(value_format="json", columns=list(row)).to_pylist() == [row]
    assert topic.scan(value_format="json", columns=["value"]).columns == ["sensor", "value", "timestamp"]
    every = topic.scan(value_format="json").columns
    assert topic.scan(value_format="json", columns=every).columns == every


def test_value_prefix_is_kept_only_on_name_clash(topic: sl.Topic, put: Callable[..., None]) -> None:
    put({"timestamp": 1})
    assert topic.scan(value_format="json", columns=["value.timestamp"]).columns == ["timestamp"]
    both = ["timestamp", "value.timestamp"]
    assert topic.scan(value_format="json", columns=both).columns == both


def test_colliding_field_names_are_reported(topic: sl.Topic, producer: sl.Producer) -> None:
    with pytest.raises(ValueError, match="two fields are named '1'"):
        producer.send_table(topic.name, [{1: "a", "1": "b"}])
    producer.send(topic.name, {"Key": 1}).result()
    with pytest.raises(ValueError, match="Key would refer to the column key"):
        topic.scan(value_format="json").to_duckdb()
    assert topic.scan(value_format="json").drop("key").to_duckdb().select("Key").fetchall() == [(1,)]


@pytest.mark.parametrize(("usual", "rare"), [(None, 5), ([], [1]), ({"a": None}, {"a": True})])
def test_an_untyped_column_never_becomes_text(topic: sl.Topic, producer: sl.Producer, usual: Any, rare: Any) -> None:
    producer.send_table(topic.name, [{"id": n, "x": rare if n == 777 else usual} for n in range(3_000)])
    scan = topic.scan(value_format="json")
    with pytest.raises(ValueError, match=r"column x .* had no values"):
        list(scan.to_batches())
    with pytest.raises(pa.ArrowInvalid, match=r"column x .* had no values"):
        pa.table(scan)
    assert scan.to_pyarrow()["x"][777].as_py() == rare
    with topic.stream(777, value_format="json", max_wait=0) as stream:
        assert next(stream)["x"][0].as_py() == rare


def test_rare_field_can_be_selected_and_is_not_silently_dropped(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.producer() as producer:
        for n in range(4000):
            producer.send(topic.name, '{"a":1,"rare":5}' if n == 1000 else '{"a":1}')
    scan = topic.scan(value_format="json")
    assert "rare" not in scan.columns
    for named in (
        topic.scan(value_format="json", columns=["rare"]),
        scan.select(["rare"]),
        scan.drop("a"),
        scan.drop("key"),
    ):
        assert named.to_polars()["rare"].drop_nulls().to_list() == [5]
    assert topic.scan(2000, value_format="json", columns=["rare"]).to_polars()["rare"].null_count() == 2000
    with pytest.raises(ValueError, match=r'no column "other".*rare'):
        topic.scan(value_format="json", columns=["other"])
    assert scan.to_duckdb().sum("rare").fetchall() == [(5,)]


@pytest.mark.parametrize("place", ["%s", "[%s]", '{"net":%s}'])
@pytest.mark.parametrize("method", ["to_pandas", "to_polars"])
def test_numbers_that_become_text_are_reported(topic: sl.Topic, producer: sl.Producer, place: str, method: str) -> None:
    for number in ("19.99", "33.33333333333333333333333333"):
        producer.send(topic.name, f'{{"x":{place % number}}}').result()
    with pytest.warns(UserWarning, match="column x has mixed types"):
        getattr(topic.scan(value_format="json"), method)()
