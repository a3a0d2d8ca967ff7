"""Tests for reading topics as tables, both in-process and over a socket, with each supported library."""

import datetime as dt
import gc
import re
from collections.abc import Callable
from pathlib import Path

import duckdb
import polars as pl
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest

import strandline as sl
from strandline.scan._bounds import narrow, of_polars, of_pyarrow

T0 = 1_357_000_000_000
LONG = "a value that is longer than a view holds by itself"


@pytest.fixture(scope="module")
def numbers(cluster: sl.Cluster) -> sl.Topic:
    """Return a topic with three partitions of 100 records each, with timestamps one second apart."""
    topic = cluster.create_topic("scan-numbers", num_partitions=3)
    with cluster.producer(compression_type="lz4", linger_ms=1) as producer:
        for n in range(300):
            headers = {"n": str(n).encode()} if n % 2 else None
            value = f"{LONG} {n}" if n % 7 else None
            producer.send(
                "scan-numbers", value, key=f"k{n}", partition=n % 3, timestamp=T0 + n // 3 * 1000, headers=headers
            )
    return topic


@pytest.fixture(params=["in this process", "over a socket"])
def either(request: pytest.FixtureRequest, cluster: sl.Cluster, numbers: sl.Topic) -> sl.Topic:
    """Return the `numbers` topic, accessed either in-process or over a socket."""
    if request.param == "in this process":
        return numbers
    return sl.connect(cluster.bootstrap_servers).topic(numbers.name)


def test_scan_returns_every_record_with_all_columns(either: sl.Topic) -> None:
    scan = either.scan(key_format="text")
    table = scan.to_pyarrow()
    assert table.schema == scan.schema
    assert [(field.name, str(field.type)) for field in table.schema] == [
        ("partition", "int32"),
        ("offset", "int64"),
        ("timestamp", "timestamp[ms, tz=UTC]"),
        ("key", "large_string"),
        ("value", "large_binary"),
        ("headers", "list<item: struct<key: string not null, value: binary> not null>"),
    ]
    rows = table.to_pylist()
    assert len(rows) == scan.count() == 300
    for row in rows:
        n = row["offset"] * 3 + row["partition"]
        assert row["key"] == f"k{n}"
        assert row["value"] == (f"{LONG} {n}".encode() if n % 7 else None)
        assert row["headers"] == ([{"key": "n", "value": str(n).encode()}] if n % 2 else [])
        assert row["timestamp"].timestamp() * 1000 == T0 + row["offset"] * 1000


def test_all_libraries_read_the_same_rows(either: sl.Topic) -> None:
    scan = either.scan(value_format="text", columns=["offset", "value"], partitions=[1])
    expected = scan.to_pyarrow().to_pydict()
    assert len(expected["offset"]) == 100
    assert scan.to_polars().to_dict(as_series=False) == expected
    assert pl.DataFrame(scan).to_dict(as_series=False) == expected
    assert scan.to_pandas().astype(object).where(lambda f: f.notna(), None).to_dict("list") == expected
    assert pa.table(scan).to_pydict() == expected
    assert scan.to_duckdb().fetchall() == list(zip(*expected.values(), strict=True))
    assert duckdb.sql("select count(*) from scan where value is not null").fetchall() == [(86,)]
    assert pa.Table.from_batches(scan.to_batches()).to_pydict() == expected


def test_binary_columns_have_the_requested_layout(numbers: sl.Topic) -> None:
    types = {"auto": pa.binary_view(), "view": pa.binary_view(), "large": pa.large_binary(), "small": pa.binary()}
    for binary, expected in types.items():
        scan = numbers.scan(binary=binary)
        assert pa.RecordBatchReader.from_stream(scan).schema.field("value").type == expected
        plain = pa.large_binary() if binary == "auto" else expected
        assert scan.to_pyarrow().schema.field("value").type == scan.schema.field("value").type == plain
    wanted = pa.schema([("value", pa.large_string())])
    reader = pa.RecordBatchReader.from_stream(numbers.scan(columns=["value"]), schema=wanted)
    assert reader.schema == wanted
    assert reader.read_all().num_rows == 300
    with pytest.raises(ValueError, match="cannot be read as"):
        numbers.scan(columns=["value"]).__arrow_c_stream__(
            pa.schema([("value", pa.list_(pa.int8()))]).__arrow_c_schema__()
        )


@pytest.mark.filterwarnings("ignore:ranges may include rows")
def test_start_and_end_accept_offsets_times_and_keywords(either: sl.Topic, cluster: sl.Cluster) -> None:
    def ranges(**bounds: object) -> list[tuple[int, int]]:
        return list(either.scan(**bounds).ranges.values())

    assert ranges() == [(0, 100)] * 3
    assert ranges(start=90, end=95) == [(90, 95)] * 3
    assert ranges(start={0: 7, 2: 9}) == [(7, 100), (0, 100), (9, 100)]
    assert ranges(end=[1, 2, 3]) == [(0, 1), (0, 2), (0, 3)]
    moment = dt.datetime.fromtimestamp(T0 / 1000 + 10, dt.UTC)
    assert ranges(start=moment, end=moment + dt.timedelta(seconds=5)) == [(10, 15)] * 3
    assert ranges(start=moment.isoformat()) == [(10, 100)] * 3
    assert ranges(start="2013-01-02") == [(100, 100)] * 3
    assert ranges(start=dt.date(2012, 12, 31), end="latest") == [(0, 100)] * 3
    assert ranges(start=dt.timedelta(days=1)) == ranges(start="24h") == [(100, 100)] * 3
    assert ranges(start="earliest", end="36500d") == [(0, 0)] * 3
    cluster.admin().alter_offsets("scan-group", {(either.name, 0): 40})
    assert ranges(start=sl.committed("scan-group")) == [(40, 100), (0, 100), (0, 100)]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"start": "soon"}, "start is 'soon': it must be an offset"),
        ({"columns": ["offset", "size"]}, 'there is no column "size": the columns are partition, offset'),
        ({"columns": ["offset", "offset"]}, 'two columns are named "offset"'),
        ({"key_format": "words"}, 'key_format is "words": it must be one of binary, text'),
        ({"binary": "huge"}, "binary is \"huge\": it must be 'auto'"),
        ({"partitions": [7]}, "has no partition 7: it has 3"),
        ({"batch_rows": 0}, "batch_rows is 0"),
        ({"isolation_level": "serializable"}, 'isolation_level is "serializable"'),
        ({"errors": "ignore"}, 'errors is "ignore"'),
    ],
)
def test_invalid_scan_arguments_are_rejected(numbers: sl.Topic, options: dict[str, object], message: str) -> None:
    with pytest.raises(ValueError, match=re.escape(message)):
        numbers.scan(**options)


def test_scanning_a_missing_topic_is_an_error(cluster: sl.Cluster) -> None:
    for client in (cluster, sl.connect(cluster.bootstrap_servers)):
        with pytest.raises(sl.errors.UnknownTopicOrPartitionError):
            client.topic("scan-nowhere").scan()


def test_an_undecodable_key_is_an_error_or_null(either: sl.Topic) -> None:
    with pytest.raises(
        sl.errors.InvalidRecordError, match="the key of the record at offset 0 of scan-numbers-0 is not int64"
    ):
        either.scan(key_format="int64").to_pyarrow()
    assert either.scan(key_format="int64", errors="null", columns=["key"]).to_pyarrow().column(0).null_count == 300


def test_columns_can_be_renamed(numbers: sl.Topic) -> None:
    scan = numbers.scan(columns={"at": "timestamp", "id": "key"}, key_format="text", limit=2)
    assert scan.columns == ["at", "id"]
    assert scan.to_polars().get_column("id").to_list() == ["k0", "k3"]
    assert scan.select(["id"]).columns == ["id"]
    with pytest.raises(ValueError, match='there is no column "key"'):
        scan.select(["key"])


@pytest.mark.filterwarnings("ignore:ranges may include rows")
def test_filter_pushdown_narrows_ranges_and_keeps_results_exact(either: sl.Topic) -> None:
    scan = either.scan(key_format="text")
    table = scan.to_pyarrow()
    moment = dt.datetime.fromtimestamp(T0 / 1000 + 50, dt.UTC)
    stamp = pa.scalar(moment, pa.timestamp("ms", "UTC"))
    both = [
        (pl.col("offset") > 90, pc.field("offset") > 90, [(91, 100)] * 3),
        (pl.col("timestamp") >= moment, pc.field("timestamp") >= stamp, [(50, 100)] * 3),
        (
            (pl.col("partition") == 1) & (pl.lit(5) >= pl.col("offset")),
            (pc.field("partition") == 1) & (pc.field("offset") <= 5),
            [(0, 6)],
        ),
        (
            (pl.col("offset") > 90) | (pl.col("offset") < 3),
            (pc.field("offset") > 90) | (pc.field("offset") < 3),
            [(0, 100)] * 3,
        ),
        (pl.col("key") == "k4", pc.field("key") == "k4", [(0, 100)] * 3),
        (
            (pl.col("offset") == 7) & (pl.col("key") != "k22"),
            (pc.field("offset") == 7) & (pc.field("key") != "k22"),
            None,
        ),
    ]
    for expression, filter, ranges in both:
        expected = table.filter(filter).to_pylist()
        assert (
            scan.scan_polars().filter(expression).collect().to_dicts() == pl.from_arrow(table.filter(filter)).to_dicts()
        )
        dataset = scan.dataset()
        assert dataset.to_table(filter=filter).to_pylist() == expected
        assert dataset.to_table(columns=["key"], filter=filter).to_pylist() == [{"key": row["key"]} for row in expected]
        assert dataset.count_rows(filter=filter) == len(expected)
        if ranges is not None:
            assert list(sl.Scan(narrow(scan._native, of_polars(expression))).ranges.values()) == ranges
            assert list(sl.Scan(narrow(scan._native, of_pyarrow(filter, scan._native))).ranges.values()) == ranges
    assert scan.scan_polars().select("key").head(2).collect().to_series().to_list() == ["k0", "k3"]
    relation = scan.to_duckdb()
    assert relation.filter('"offset" > 97 and partition = 2').project("key").fetchall() == [("k296",), ("k299",)]


HALFWAY = dt.datetime.fromtimestamp(T0 / 1000 + 50, dt.UTC)


@pytest.mark.filterwarnings("ignore:ranges may include rows")
@pytest.mark.parametrize(
    ("filter", "ranges"),
    [
        ((pc.field("offset") == 7) & (pc.field("key") != "(a) and (offset > 50)"), [(7, 8)] * 3),
        ((pc.field("offset") == 3) | (pc.field("offset") == 5), [(3, 6)] * 3),
        (pc.field("partition").isin([1]) & (pc.scalar(98) < pc.field("offset")), [(99, 100)]),
        (pc.field("offset") > 1000, []),
        (pc.field("offset") < 0, []),
        (pc.field("offset") != 0, [(0, 100)] * 3),
        (~(pc.field("offset") > 90), [(0, 91)] * 3),
        (pc.field("offset").cast(pa.string()) < "2", [(0, 100)] * 3),
        ((pc.field("offset") > 90) | (pc.field("key") == "k4"), [(0, 100)] * 3),
        ((pc.field("timestamp") >= HALFWAY) & (pc.field("key") != "k4"), [(50, 100)] * 3),
        ((pc.field("timestamp") >= HALFWAY) | pc.field("timestamp").is_null(), [(0, 100)] * 3),
    ],
    ids=str,
)
def test_a_pyarrow_filter_narrows_to_the_offsets_that_can_match(
    numbers: sl.Topic, filter: pc.Expression, ranges: list[tuple[int, int]]
) -> None:
    scan = numbers.scan(key_format="text")
    narrowed = sl.Scan(narrow(scan._native, of_pyarrow(filter, scan._native)))

    assert list(narrowed.ranges.values()) == ranges
    assert scan.dataset().to_table(filter=filter).to_pylist() == scan.to_pyarrow().filter(filter).to_pylist()


def test_a_scan_is_written_to_parquet(numbers: sl.Topic, tmp_path: Path) -> None:
    scan = numbers.scan()
    assert scan.write_parquet(tmp_path / "numbers.parquet", compression="zstd") == 300
    assert pq.read_table(tmp_path / "numbers.parquet").to_pylist() == scan.to_pyarrow().to_pylist()


def test_splits_together_return_all_rows_in_order(either: sl.Topic) -> None:
    scan = either.scan(columns=["partition", "offset"])
    parts = scan.splits(7)
    assert len(parts) == 7
    assert [row for part in parts for row in part.to_pyarrow().to_pylist()] == scan.to_pyarrow().to_pylist()


def test_scan_ignores_later_writes_and_reports_deleted_records(
    cluster: sl.Cluster, new_topic: Callable[..., sl.Topic]
) -> None:
    topic = new_topic()
    with cluster.producer() as producer:
        for n in range(10):
            producer.send(topic.name, f"{LONG} {n}")
        producer.flush()
        scan = topic.scan(columns=["value"], value_format="text", strict=True)
        producer.send(topic.name, "later").result()
    assert scan.to_pyarrow().num_rows == scan.count() == 10
    kept = scan.to_polars()
    cluster.admin().delete_records({(topic.name, 0): 4})
    with pytest.raises(sl.errors.OffsetOutOfRangeError, match=r"deleted records 0 to 4 of "):
        scan.to_pyarrow()
    with pytest.raises(sl.errors.OffsetOutOfRangeError):
        scan.count()
    assert kept.to_series().to_list() == [f"{LONG} {n}" for n in range(10)]


def test_a_table_outlives_its_topic_and_its_cluster() -> None:
    with sl.Cluster() as cluster:
        with cluster.producer(batch_size=1_000_000) as producer:
            for n in range(5_000):
                producer.send("short-lived", f"{LONG} {n}")
        scan = cluster.topic("short-lived").scan(columns=["value"])
        reader = pa.RecordBatchReader.from_stream(scan)
        first = pl.DataFrame(scan)
        cluster.topic("short-lived").delete()
    gc.collect()
    assert first.to_series().to_list()[4_999] == f"{LONG} 4999".encode()
    with pytest.raises(pa.ArrowInvalid, match="the log of short-lived-0 no longer exists"):
        reader.read_all()


def test_batch_rows_limits_batch_size(numbers: sl.Topic) -> None:
    batches = [batch.num_rows for batch in numbers.scan(batch_rows=64).to_batches()]
    assert sum(batches) == 300
    assert max(batches) == 64


def test_a_scan_shows_its_bounds_and_columns(numbers: sl.Topic) -> None:
    expected = "<Scan of 'scan-numbers': 300 offsets in 3 partitions; offset, key>"
    assert repr(numbers.scan(columns=["offset", "key"])) == expected


@pytest.fixture(scope="module")
def flights(cluster: sl.Cluster) -> sl.Topic:
    """Return a topic of JSON values, including one invalid value and one null."""
    topic = cluster.create_topic("scan-flights")
    values = ['{"carrier": "UA", "delay": 2.5, "tags": ["a"]}', '{"carrier": ', None, '{"carrier": "AA", "key": 1}']
    with cluster.producer() as producer:
        for value in values:
            producer.send("scan-flights", value, key="k")
    return topic


def test_json_columns_use_inferred_or_declared_types(flights: sl.Topic) -> None:
    # A record column whose name a field has is renamed to `record:NAME`.
    names = ["partition", "offset", "timestamp", "record:key", "carrier", "delay", "tags", "key", "headers"]
    assert flights.scan(value_format="json").columns == names
    assert flights.scan(value_format="json", columns=["value"]).columns == ["carrier", "delay", "tags", "key"]
    columns = ["offset", "carrier", "delay", "tags", "value.key"]
    table = flights.scan(value_format="json", columns=columns, errors="null").to_pyarrow()
    assert table.to_pydict() == {
        "offset": [0, 1, 2, 3],
        "carrier": ["UA", None, None, "AA"],
        "delay": [2.5, None, None, None],
        "tags": [["a"], None, None, None],
        "key": [None, None, None, 1],
    }
    schema = pa.schema([("delay", pa.decimal128(10, 2)), ("when", pa.timestamp("ms")), ("carrier", pa.string())])
    with pytest.warns(UserWarning, match='field "when" was not found'):
        scan = flights.scan(value_format="json", schema=schema, columns=["value"], errors="column")
    assert scan.columns == ["delay", "when", "carrier", "error"]
    assert [str(field.type) for field in scan.schema][:3] == ["decimal128(10, 2)", "timestamp[ms]", "string"]
    rows = scan.to_pyarrow().to_pylist()
    assert [str(row["delay"]) for row in rows] == ["2.50", "None", "None", "None"]
    assert [row["error"] and row["error"]["reason"] for row in rows] == [None, "it is incomplete", None, None]
    assert rows[1]["error"]["bytes"] == b'{"carrier": '


def test_invalid_json_is_an_error(flights: sl.Topic) -> None:
    schema = pa.schema([("carrier", pa.string())])
    scan = flights.scan(value_format="json", schema=schema)
    with pytest.raises(
        sl.errors.InvalidRecordError, match=r"the value of the record at offset 1 .* is not json: it is incomplete"
    ):
        scan.to_polars()
    with pytest.raises(TypeError, match=r"schema is list: it must be a pyarrow\.Schema"):
        flights.scan(value_format="json", schema=["carrier"])
    with pytest.raises(TypeError, match="schema field carrier is str: a dict schema requires Arrow types"):
        flights.scan(value_format="json", schema={"carrier": str})
    with pytest.raises(ValueError, match='value_format is "binary"'):
        flights.scan(schema=schema)


def test_to_pandas_equals_the_result_of_pyarrow(numbers: sl.Topic, topic: sl.Topic, cluster: sl.Cluster) -> None:
    with cluster.producer() as producer:
        producer.send(topic.name, "with", headers={"h": b"1"})
        producer.send(topic.name, "without")
    for scan in (
        numbers.scan(key_format="text", value_format="text"),
        topic.scan(),
        topic.scan(columns={"h": "headers"}),
    ):
        theirs, ours = scan.to_pyarrow().to_pandas(), scan.to_pandas()
        assert list(ours.columns) == list(theirs.columns)
        assert list(ours.dtypes) == list(theirs.dtypes)
        for name in ours.columns:
            for mine, other in zip(ours[name], theirs[name], strict=True):
                assert (type(mine), repr(mine)) == (type(other), repr(other))
    # All rows share one empty array, so it must be read-only.
    assert not topic.scan(start=1).to_pandas().headers[0].flags.writeable


def test_dropping_headers_allows_csv_export_and_deduplication(twenty: sl.Topic) -> None:
    whole = twenty.scan(key_format="text", value_format="json")
    for scan in (twenty.scan(key_format="text", value_format="json", headers=False), whole.drop("headers")):
        assert scan.to_polars().write_csv().startswith("partition,offset,timestamp,key,n,to\n")
        assert len(scan.to_pandas().drop_duplicates()) == 20
    with pytest.raises(ValueError, match='no column "header"'):
        whole.drop("header")
