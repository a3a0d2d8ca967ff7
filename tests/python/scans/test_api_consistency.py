"""Tests that all send and read APIs produce the same names, times and values, or report any difference once."""

import datetime as dt
import itertools
import json
import random
from collections.abc import Callable
from decimal import Decimal
from pathlib import Path
from typing import Any

import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import strandline as sl
from strandline.scan import _reading as reading
from support.schemas import seeds

pytestmark = pytest.mark.filterwarnings("ignore:column . has mixed types")

#: Functions that read column `a` of a whole scan as a list, one for each read API.
READERS: dict[str, Callable[[sl.Scan], list[Any]]] = {
    "pyarrow": lambda scan: scan.to_pyarrow()["a"].to_pylist(),
    "pandas": lambda scan: scan.to_pandas()["a"].tolist(),
    "polars": lambda scan: scan.to_polars()["a"].to_list(),
    "lazy": lambda scan: scan.scan_polars().collect()["a"].to_list(),
    "duckdb": lambda scan: [cell for (cell,) in scan.to_duckdb().select("a").fetchall()],
    "splits": lambda scan: [cell for part in scan.splits(2) for cell in part.to_pyarrow()["a"].to_pylist()],
}
NUMBERS = ["7", "2.5", "-1", "9007199254740993", "18446744073709551615", "1234.123456789012345678", "1e400", "0.1"]


@pytest.mark.parametrize("seed", seeds(6))
@pytest.mark.soak
def test_every_reader_returns_outlier_numbers_exactly(topic: sl.Topic, producer: sl.Producer, seed: int) -> None:
    rng = random.Random(seed)
    texts = [rng.choice(NUMBERS[:3])] * 1_300
    texts[rng.randrange(340, 480)] = NUMBERS[(seed + 1) % len(NUMBERS)]
    producer.send_table(topic.name, pa.table({"v": [f'{{"a":{text}}}' for text in texts]}), value="v")
    for name, read in READERS.items():
        cells = read(topic.scan(value_format="json", errors=rng.choice(["raise", "null"])))
        assert [Decimal(str(cell)) for cell in cells] == [Decimal(text) for text in texts], name


def test_value_outside_sample_is_not_silently_nulled(
    topic: sl.Topic, producer: sl.Producer, monkeypatch: pytest.MonkeyPatch
) -> None:
    producer.send_table(topic.name, [{"a": 2.5 if row == 400 else 1} for row in range(1_300)])
    with pytest.warns(UserWarning, match="values of a are read as null.*pass a schema"):
        pa.table(topic.scan(value_format="json", errors="null"))
    monkeypatch.setattr(reading, "_CHECKED_BYTES", 1_000)
    for errors in ("raise", "null"):
        for name in ("lazy", "duckdb"):
            with pytest.raises(Exception, match="pass a schema"):
                READERS[name](topic.scan(value_format="json", errors=errors))


@pytest.mark.parametrize(
    "make",
    [lambda n: {f"id{n % 900}": 1}, lambda n: [{f"id{n % 900}": 1}], lambda n: {f"a{n % 29}": {f"b{n % 31}": 1}}],
    ids=["object", "list", "nested"],
)
def test_map_like_objects_do_not_inflate_table_size(topic: sl.Topic, producer: sl.Producer, make: Any) -> None:
    rows = [{"a": make(number)} for number in range(6_000)]
    producer.send_table(topic.name, rows)
    table = topic.to_pyarrow(value_format="json", columns=["a"])
    assert table.nbytes < 32 * len(json.dumps(rows))
    cell = table["a"][0].as_py()
    assert (json.loads(cell) if isinstance(cell, str) else [*map(json.loads, cell)]) == make(0)


@pytest.mark.parametrize("holder", [list, pd.DataFrame, pl.DataFrame])
def test_send_table_writes_or_reports_every_row(topic: sl.Topic, producer: sl.Producer, holder: Any) -> None:
    rows = [{"v": "x" * (2_000_000 if row == 3 else row), "p": 7 if row % 4 == 1 else 0} for row in range(10)]
    with pytest.raises(sl.KafkaError) as raised:
        producer.send_table(topic.name, holder(rows), partition="p")
    sent = raised.value.result
    assert sent is not None
    producer.flush()
    written = topic.to_pyarrow(value_format="json")["v"].to_pylist()
    assert written == [row["v"] for at, row in enumerate(rows) if at not in dict(sent.failed)]
    assert f"{len(rows) - len(written)} records were not written" in str(raised.value)


@pytest.mark.parametrize("unit", ["us", "ns"])
def test_send_table_warns_when_timestamp_precision_is_lost(topic: sl.Topic, producer: sl.Producer, unit: Any) -> None:
    whole = pd.Timestamp.now("UTC").floor("ms").as_unit(unit)
    frame = pd.DataFrame({"at": [whole, whole + pd.Timedelta(1, unit)], "n": 1})
    producer.send_table(topic.name, frame[:1], timestamp="at", keep=False)
    producer.send_table(topic.name, frame, timestamp="at")
    producer.send_table(topic.name, frame, timestamp="at", value=["at", "n"])
    for holder in (frame, frame.to_dict("records"), pl.from_pandas(frame)):
        with pytest.warns(UserWarning, match='"at" has fractions of a millisecond') as warned:
            producer.send_table(topic.name, holder, timestamp="at", keep=False)
        assert len(warned) == 1


@pytest.mark.parametrize("name", ["partition", "offset", "timestamp", "key", "headers"])
def test_copying_a_scan_preserves_field_names(
    new_topic: Callable[..., sl.Topic], producer: sl.Producer, name: str
) -> None:
    topic, copy = new_topic(), new_topic()
    producer.send(topic.name, {name: 1, "a": 2}).result()
    scan = topic.scan(value_format="json")
    for holder in (scan, scan.to_pandas(), scan.to_polars(), scan.to_duckdb(), scan.to_pyarrow().to_pylist()):
        producer.send_table(copy.name, holder, value=[name, "a"])
    producer.send_table(copy.name, scan, value=[f"value.{name}", "a"])
    producer.send_table(copy.name, scan)
    assert copy.to_pyarrow()["value"].to_pylist() == topic.to_pyarrow()["value"].to_pylist() * 7


@pytest.mark.parametrize("value_format", ["json", "binary"])
def test_copying_a_scan_preserves_its_records(
    new_topic: Callable[..., sl.Topic], producer: sl.Producer, value_format: Any
) -> None:
    topic, copy = new_topic(), new_topic()
    producer.send(topic, {"timestamp": 1_700_000_000, "key": 2}, key="a", headers={"trace": "1"}).result()
    scan = topic.scan(value_format=value_format)
    producer.send_table(copy, scan, key="key", timestamp="timestamp", headers="headers")
    assert copy.to_pyarrow() == topic.to_pyarrow()


def test_send_table_warns_about_metadata_only_range_index(topic: sl.Topic, producer: sl.Producer) -> None:
    table = pa.table(pd.DataFrame({"v": [1, 2]}, pd.RangeIndex(101, 103, name="id")))
    producer.send_table(topic, table.to_pandas())
    producer.send_table(topic, table, value=["v"])
    for holder in (table, table.to_reader(), *table.to_batches()):
        with pytest.warns(UserWarning, match="the pandas index 'id' is not sent"):
            producer.send_table(topic, holder)


def test_copying_a_scan_includes_fields_missing_from_sample(
    new_topic: Callable[..., sl.Topic], producer: sl.Producer
) -> None:
    topic, copy = new_topic(), new_topic()
    for number in range(9_000):
        producer.send(topic, {"a": 2.5, "late": True} if number == 2_500 else {"a": number})
    producer.flush()
    scan = topic.scan(value_format="json", columns=["value"])
    assert scan.columns == ["a"]
    producer.send_table(copy, scan)
    assert copy.to_pyarrow(value_format="json", columns=["value"]) == scan.to_pyarrow()


@pytest.mark.parametrize("cells", [(5, "n/a"), ([1], [{}]), ({"b": True}, {"b": 1}), (1, 2**70)], ids=str)
def test_copying_mixed_type_column_read_as_text_warns(
    new_topic: Callable[..., sl.Topic], producer: sl.Producer, cells: tuple[object, ...]
) -> None:
    topic, copy = new_topic(), new_topic()
    producer.send_table(topic, [{"text": "5", "a": cell} for cell in cells])
    scan = topic.scan(value_format="json", columns=["value"])
    for holder in (scan, scan.to_pyarrow()):
        with pytest.warns(UserWarning, match='"a" has values of several types as text'):
            producer.send_table(copy, holder)


@pytest.mark.parametrize(("unit", "zone"), [("s", None), ("ms", "UTC"), ("us", None), ("ns", "Asia/Tokyo")])
def test_every_reader_rejects_a_wrong_timestamp_unit(
    topic: sl.Topic, put: Callable[..., None], unit: str, zone: Any
) -> None:
    put({"a": 1_700_000_000_000})
    options: dict[str, Any] = {"value_format": "json", "schema": pa.schema({"a": pa.timestamp(unit, zone)})}

    def follow(_: sl.Scan) -> object:
        with topic.stream(0, max_wait=0, **options) as stream:
            return next(stream)

    for read in (sl.Scan.to_pyarrow, sl.Scan.to_polars, sl.Scan.to_pandas, pa.table, follow):
        if unit == "ms":
            read(topic.scan(**options))
            continue
        with pytest.raises((sl.errors.InvalidRecordError, pa.ArrowInvalid), match="look like milliseconds"):
            read(topic.scan(**options))


@pytest.mark.parametrize("factor", [1, 10**6, 10**9])
def test_timestamp_arguments_in_wrong_unit_raise(
    new_topic: Callable[..., sl.Topic], producer: sl.Producer, factor: int
) -> None:
    topic, number = new_topic(retention_ms=-1, message_timestamp_type="LogAppendTime"), 1_700_000_000 * factor
    paths: list[Callable[[], object]] = [
        lambda: producer.send(topic.name, "v", timestamp=number),
        lambda: producer.send_table(topic.name, [{"at": number, "v": 1}], timestamp="at"),
        lambda: topic.scan().since(number),
    ]
    for path in paths:
        with pytest.raises(ValueError, match="must be in milliseconds"):
            path()


@pytest.mark.parametrize("codec", ["none", "lz4"])
def test_small_table_does_not_retain_whole_fetch_response(cluster: sl.Cluster, topic: sl.Topic, codec: str) -> None:
    rows = [{"key": f"{n:020}" if n % 7 else None, "value": f"{n:01000}"} for n in range(2_000)]
    parts: list[dict[str, Any]] = [{"start": 5, "end": 15}, {"limit": 3}, {"columns": ["key"]}]
    with sl.connect(cluster.bootstrap_servers) as client, client.producer(compression_type=codec) as producer:
        producer.send_table(topic.name, rows, key="key", value="value")
        for part in parts:
            own, fetched = (
                pa.table(source.scan(key_format="text", **part)) for source in (topic, client.topic(topic.name))
            )
            assert fetched == own
            assert fetched.get_total_buffer_size() < 100_000, part


#: Arrow types for a declared schema, each with two sample JSON values.
TYPES = [
    (pa.int64(), [1, 2]),
    (pa.int8(), [1, None]),
    (pa.float64(), [0.5, 1.5]),
    (pa.bool_(), [True, False]),
    (pa.string_view(), ["a", "b"]),
    (pa.timestamp("ms", "UTC"), ["2026-01-01", "2026-01-02"]),
    (pa.duration("s"), ["PT1S", "PT2S"]),
    (pa.decimal128(9, 2), [1, 2.5]),
    (pa.dictionary(pa.uint32(), pa.string_view()), ["a", "b"]),
    (pa.large_list(pa.string_view()), [["a"], None]),
    (pa.map_(pa.string(), pa.list_(pa.struct([]))), [{"a": [{}]}, None]),
    (pa.struct({"none": pa.struct([]), "at": pa.list_(pa.timestamp("ms"))}), [{"none": {}, "at": [0]}, None]),
]


@pytest.fixture(scope="module")
def typed(cluster: sl.Cluster) -> sl.Scan:
    """Return a scan with an `id` column and one column for each of `TYPES`."""
    with cluster.producer() as producer:
        rows = [
            {"id": row % 50} | {f"c{index}": values[row % 2] for index, (_, values) in enumerate(TYPES)}
            for row in range(1_100)
        ]
        producer.send_table("typed", rows)
    schema = pa.schema({"id": pa.int64()} | {f"c{at}": kind for at, (kind, _) in enumerate(TYPES)})
    return cluster.topic("typed").scan(value_format="json", key_format="text", schema=schema, batch_rows=500)


@pytest.mark.parametrize(
    "options", [{}, {"types_mapper": pd.ArrowDtype}, {"self_destruct": True}], ids=["numpy", "arrow", "destruct"]
)
def test_pandas_dataframe_is_writable_and_comparable(typed: sl.Scan, options: dict[str, Any]) -> None:
    frame = typed.to_pandas(**options)
    for name in ["offset", "timestamp", *(f"c{at}" for at in range(8))]:
        frame.loc[1, name] = frame[name][0]
        assert (frame[name] == frame[name][0])[1], name
    assert len(frame.sort_values(["c4", "key"]).query("c4 == 'b'")) == 549


def test_nested_arrays_in_dataframe_are_writable(topic: sl.Topic, producer: sl.Producer) -> None:
    producer.send(topic, {"own": [1.5], "model": {"layers": [[1.5]]}}).result()
    frame = topic.to_pandas(value_format="json")
    frame["own"][0][0] = frame["model"][0]["layers"][0][0] = 3
    assert frame["own"][0].tolist() == frame["model"][0]["layers"][0].tolist() == [3]


@pytest.mark.parametrize("limit", [None, 15])
def test_scan_polars_applies_limits_and_filters_in_order(topic: sl.Topic, producer: sl.Producer, limit: Any) -> None:
    producer.send_table(topic, [{"n": n} for n in range(50)])
    scan = topic.scan(value_format="json", columns=["offset", "n"], limit=limit, batch_rows=7)
    steps = [("head", 20), ("head", 3), ("tail", 9), ("filter", pl.col("n") % 4 == 0), ("filter", pl.col("offset") > 1)]
    for chosen in itertools.permutations(steps, 3):
        lazy, eager = scan.scan_polars(), scan.to_polars()
        for name, argument in chosen:
            lazy, eager = (getattr(frame, name)(argument) for frame in (lazy, eager))
        assert lazy.collect().rows() == eager.rows(), chosen


def test_dask_query_can_select_no_source_columns(typed: sl.Scan) -> None:
    assert typed.to_dask(2).assign(z=1)[["z"]].compute().to_dict("list") == {"z": [1] * typed.count()}


def test_dask_map_preserves_nested_integer_precision(topic: sl.Topic, producer: sl.Producer) -> None:
    producer.send(topic, {"ids": [2**60 + 1, None]}).result()
    ids = topic.scan(value_format="json").to_dask()["ids"]
    assert ids.map(lambda values: str(values[0]), meta=("ids", object)).compute().tolist() == [str(2**60 + 1)]


def test_single_batch_dataframe_is_writable(topic: sl.Topic, producer: sl.Producer) -> None:
    producer.send(topic, {"number": 1, "share": 0.5}).result()
    frame = topic.to_pandas(value_format="json", columns=["offset", "timestamp", "number", "share"])
    later = frame["timestamp"][0] + pd.Timedelta("1h")
    for name, value in {"offset": 7, "timestamp": later, "number": 2, "share": 1.5}.items():
        frame.loc[0, name] = value
        assert frame[name][0] == value


@pytest.mark.parametrize("unit", ["ms", "ns"])
def test_to_pandas_preserves_nested_timestamps_and_durations(topic: sl.Topic, producer: sl.Producer, unit: Any) -> None:
    at, took = pd.Timestamp("2026-01-01", tz="UTC"), pd.Timedelta("90s")
    row = {"list": [at], "struct": {"at": at, "took": took}}
    producer.send(topic, row).result()
    moment = pa.timestamp(unit, "UTC")
    schema = pa.schema({"list": pa.list_(moment), "struct": pa.struct({"at": moment, "took": pa.duration(unit)})})
    assert topic.to_pandas(value_format="json", schema=schema, columns=[*row]).to_dict("records") == [row]


def test_write_parquet_stores_empty_structs_as_text(typed: sl.Scan, tmp_path: Path) -> None:
    assert typed.write_parquet(tmp_path / "file") == 1_100
    read, expected = pq.read_table(tmp_path / "file").to_pylist(), typed.to_pyarrow().to_pylist()
    assert repr(read).replace("'{}'", "{}") == repr(expected)


def test_dask_shuffles_and_indexes_each_type(typed: sl.Scan, tmp_path: Path) -> None:
    from distributed import Client

    from support.workers import ANY_PORT

    frame = typed.to_dask(2)
    options = {"processes": False, "n_workers": 1, "protocol": "tcp://", "host": "127.0.0.1"}
    with Client(**options, dashboard_address=ANY_PORT, local_directory=tmp_path):
        shuffled = frame.shuffle("id").compute().sort_values("offset", ignore_index=True)
        # Pass explicit divisions, because Dask fails if two of the partition bounds that it samples are equal.
        indexed = frame.set_index("c5", divisions=[shuffled["c5"].min(), shuffled["c5"].max()])
        assert indexed["id"].resample("1D").count().compute().tolist() == [550, 550]
        pd.testing.assert_frame_equal(shuffled, frame.compute().reset_index(drop=True))


def test_to_pandas_converts_unrepresentable_times_to_text(topic: sl.Topic, put: Callable[..., None]) -> None:
    put({"day": 146_097 * 100, "times": ["00:00:00.000000001"], "fine": 0})
    schema = pa.schema({"day": pa.date32(), "times": pa.list_(pa.time64("ns")), "fine": pa.date32()})
    with pytest.warns(UserWarning, match="dates or times that were converted to text"):
        [row] = topic.to_pandas(value_format="json", schema=schema).to_dict("records")
    assert (row["day"], [*row["times"]], row["fine"]) == ("41970-01-01", ["00:00:00.000000001"], dt.date(1970, 1, 1))
