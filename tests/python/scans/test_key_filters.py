"""Tests for `scan(keys=...)`, and for the pushdown of SQL conditions on the key."""

import pickle
import struct
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import duckdb
import numpy as np
import polars as pl
import pyarrow as pa
import pytest

import strandline as sl
from strandline.scan import _reading as reading

SYMBOLS = ["AAPL", "MSFT", "NVDA", "ÄÖ", "7", "07", None]


def fill(cluster: sl.Cluster, name: str) -> sl.Topic:
    """Create a topic in which every key occurs in every partition."""
    topic = cluster.create_topic(name, 3)
    with cluster.producer(compression_type="lz4", batch_size=1000) as producer:
        for n in range(210):
            producer.send(topic, {"n": n}, key=SYMBOLS[n % 7], partition=n % 3)
    return topic


@pytest.fixture(scope="module")
def ticks(cluster: sl.Cluster) -> sl.Topic:
    return fill(cluster, "keyed-ticks")


@pytest.fixture(scope="module")
def client(cluster: sl.Cluster) -> Iterator[sl.Client]:
    with sl.connect(cluster.bootstrap_servers) as client:
        yield client


def numbers(scan: sl.Scan) -> list[int]:
    return sorted(scan.to_polars()["n"])


def numbers_of(*keys: str | None) -> list[int]:
    return [n for n in range(210) if SYMBOLS[n % 7] in keys]


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        (["AAPL"], ["AAPL"]),
        ("ÄÖ", ["ÄÖ"]),
        ([b"MSFT", "7", "7", "missing"], ["MSFT", "7"]),
        ([None], [None]),
        ([], []),
        (np.array(["NVDA"]), ["NVDA"]),
        (pa.array(["NVDA", None]), ["NVDA", None]),
        (pl.Series(["07"]), ["07"]),
    ],
)
def test_keys_select_rows_from_every_partition(
    ticks: sl.Topic, client: sl.Client, keys: Any, expected: list[str | None]
) -> None:
    for topic in (ticks, client.topic(ticks.name)):
        for key_format in ("binary", "auto"):
            scan = topic.scan(keys=keys, key_format=key_format, value_format="json")
            assert numbers(scan) == numbers_of(*expected)
            assert scan.count() == 30 * len(expected)


def test_derived_scans_keep_the_keys(ticks: sl.Topic) -> None:
    scan = ticks.scan(keys=["MSFT"], value_format="json")
    expected = numbers_of("MSFT")

    assert numbers(pickle.loads(pickle.dumps(scan))) == expected
    assert sorted(n for part in scan.splits(4) for n in numbers(part)) == expected
    assert numbers(scan.select(["n"])) == expected
    assert numbers(scan.since("2001-01-01")) == expected
    assert sorted(scan.scan_polars().collect()["n"]) == expected
    assert sorted(n for (n,) in scan.to_duckdb().select("n").fetchall()) == expected
    assert sum(batch.num_rows for batch in scan.to_batches()) == 30
    for part in (scan.head(12), scan.tail(12), scan.limit(12), ticks.head(12, keys="MSFT", value_format="json")):
        assert len(numbers(part)) == 12
        assert set(numbers(part)) <= set(expected)


def test_a_data_directory_filters_keys(tmp_path: Path) -> None:
    with sl.Cluster(tmp_path) as cluster:
        fill(cluster, "ticks")
    scan = sl.open_log(tmp_path).topic("ticks").scan(keys=["NVDA"], value_format="json")
    assert numbers(scan) == numbers(pickle.loads(pickle.dumps(scan))) == numbers_of("NVDA")


def test_a_capped_run_counts_only_the_selected_keys(ticks: sl.Topic) -> None:
    runs = []
    for _ in range(3):
        with ticks.scan(sl.committed("nvda"), keys=["NVDA"], limit=12, value_format="json") as scan:
            runs.append(numbers(scan))
    assert [len(run) for run in runs] == [12, 12, 6]
    assert sorted(n for run in runs for n in run) == numbers_of("NVDA")


def test_latest_filters_keys(topic: sl.Topic, producer: sl.Producer) -> None:
    for n in range(6):
        producer.send(topic, {"n": n}, key=struct.pack(">q", n % 3))
    producer.flush()
    assert numbers(topic.latest(keys=[0, 2], key_format="int64", value_format="json")) == [3, 5]


def test_other_keys_values_are_not_decoded(topic: sl.Topic, producer: sl.Producer) -> None:
    for key, value in [("bad", b"\xff"), ("good", {"n": 1}), ("bad", {"n": "text", "other": 1})]:
        producer.send(topic, value, key=key)
    producer.flush()

    scan = topic.scan(keys=["good"], value_format="auto", columns=["value"])
    assert scan.to_pyarrow().to_pylist() == [{"n": 1}]


def test_a_rare_key_is_found_after_more_than_a_buffer_of_others(topic: sl.Topic, cluster: sl.Cluster) -> None:
    with cluster.producer(compression_type="lz4") as producer:
        for _ in range(72):
            producer.send(topic, bytes(500_000), key="common")
        producer.send(topic, "a value that is not stored inline", key="rare")

    table = topic.scan(keys=["rare"], binary="view").to_pyarrow()
    assert table["offset"].to_pylist() == [72]
    assert table.get_total_buffer_size() < 100_000


@pytest.mark.parametrize(
    ("key_format", "code", "stored", "keys", "offsets"),
    [
        ("int16", ">h", [1, -2, 3], [-2, 70_000], [1]),
        ("int64", ">q", [1, 2**40, 3], [np.int64(3), 2**40], [1, 2]),
        ("float32", ">f", [0.1, -0.0, 2.0], [0.1, 0], [0, 1]),
    ],
)
def test_numeric_keys_use_the_key_format(
    topic: sl.Topic, producer: sl.Producer, key_format: Any, code: str, stored: list[Any], keys: Any, offsets: list[int]
) -> None:
    for key in stored:
        producer.send(topic, "value", key=struct.pack(code, key))
    producer.flush()

    assert topic.scan(keys=keys, key_format=key_format).to_pyarrow()["offset"].to_pylist() == offsets
    with pytest.raises(TypeError, match="keys contains '3', but key_format is"):
        topic.scan(keys=["3"], key_format=key_format)
    with pytest.raises(TypeError, match=r"key_format is 'binary'.*'int64'"):
        topic.scan(keys=[3])


def test_json_keys_match_by_value(topic: sl.Topic, producer: sl.Producer) -> None:
    keys = [
        '{"a":1,"b":"x"}',
        '{ "b": "\\u0078", "a": 1 }',
        '{"a":1}',
        '{"a":1,"b":null}',
        '{"a":1,"b":"x","c":2}',
        None,
    ]
    for key in keys:
        producer.send(topic, "value", key=key)
    producer.flush()

    def offsets(wanted: Any, **options: Any) -> list[int]:
        scan = pickle.loads(pickle.dumps(topic.scan(keys=wanted, key_format="json", **options)))
        return list(scan.to_polars()["offset"])

    assert offsets([{"a": 1, "b": "x"}]) == [0, 1]
    assert offsets([{"a": 1}, None]) == [2, 3, 5]
    assert offsets({"a": 2}) == []
    with pytest.raises(TypeError, match="pass dict keys"):
        offsets(["x"])

    producer.send(topic, "value", key="plain").result()
    with pytest.raises(ValueError, match=r'the key b"plain".*errors="null"'):
        offsets([{"a": 1}])
    assert offsets([{"a": 1}], errors="null") == [2, 3]


def test_schema_encoded_keys_match_by_value() -> None:
    with sl.Cluster(schema_registry=True) as cluster:
        with cluster.producer() as producer:
            rows = [{"symbol": symbol, "n": n} for n, symbol in enumerate(["a", "b", "a"])]
            producer.send_table("ticks", rows, key="symbol", key_format="avro", key_schema='"string"')

        scan = cluster.topic("ticks").scan(keys=["a"], key_format="avro", value_format="json")
        assert numbers(scan) == [0, 2]
        assert cluster.sql("SELECT n FROM ticks WHERE key = 'b'").fetchall() == [(1,)]


@pytest.mark.parametrize(
    ("key_format", "query", "params", "read"),
    [
        ("text", "FROM t WHERE key = 'AAPL'", None, 30),
        ("text", "FROM t WHERE 'ÄÖ' = t.key AND partition = 1", None, 10),
        ("text", "FROM t WHERE key IN ('AAPL', ?, NULL)", ["MSFT"], 60),
        ("text", "FROM t WHERE key IN ('AAPL', 'MSFT') AND key IN ('MSFT', 'NVDA')", None, 30),
        ("text", "FROM range(3) r LEFT JOIN t ON n = range WHERE t.key = 'MSFT'", None, 30),
        ("text", "FROM t WHERE key = 'AAPL' OR n = 1", None, 210),
        ("text", "FROM t WHERE key NOT IN ('AAPL')", None, 210),
        ("text", "FROM t WHERE key = 'aapl' COLLATE NOCASE", None, 210),
        ("text", "FROM t WHERE key > 'MSFT'", None, 210),
        ("text", "FROM (FROM t LIMIT 9) WHERE key = 'AAPL'", None, 9),
        ("binary", "FROM t WHERE key = 'AAPL'", None, 30),
        ("binary", "FROM t WHERE key = ?", [b"7"], 30),
        ("binary", r"FROM t WHERE key = '\x37'", None, 210),
    ],
)
def test_sql_pushes_key_conditions_down(
    cluster: sl.Cluster,
    ticks: sl.Topic,
    monkeypatch: pytest.MonkeyPatch,
    key_format: Any,
    query: str,
    params: Any,
    read: int,
) -> None:
    scan = ticks.scan(key_format=key_format, value_format="json", columns=["partition", "key", "n"])
    connection = duckdb.connect()
    connection.register("t", scan.to_pyarrow())
    counts = []
    held = reading.held_for_queries

    def counting(narrowed: Any) -> Any:
        counts.append(narrowed.count())
        return held(narrowed)

    monkeypatch.setattr(reading, "held_for_queries", counting)
    found = cluster.sql(query, params=params, t=scan).fetchall()
    assert counts == [read]
    assert found == connection.sql(query, params=params).fetchall()


def test_sql_compares_keys_as_duckdb_does(cluster: sl.Cluster, new_topic: Callable[..., sl.Topic]) -> None:
    topic = new_topic()
    with cluster.producer() as producer:
        for n, key in enumerate(["7", "07", "8", "7"]):
            producer.send(topic, {"n": n}, key=key)

    # DuckDB converts the keys to numbers.
    assert cluster.sql("SELECT n FROM t WHERE key = 7", t=topic).fetchall() == [(0,), (1,), (3,)]
    # A scan's limit applies before the condition.
    limited = topic.scan(key_format="text", value_format="json", limit=3)
    assert cluster.sql("SELECT n FROM t WHERE key = '7'", t=limited).fetchall() == [(0,)]
