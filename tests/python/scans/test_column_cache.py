"""The column cache: what it stores and removes, and that it changes no result and copies no column."""

import json
import re
import shutil
import warnings
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import polars as pl
import pyarrow as pa
import pytest

import strandline as sl
from support.compaction import EAGER, compact_away
from support.waiting import until

#: The smallest number of `orders` that is worth a chunk.
ROWS = 1_500
MAPS = Path("/proc/self/maps")
TOTALS = "SELECT city, sum(amount), max(day), max(timestamp) FROM orders GROUP BY city ORDER BY city"
FORMATS = ["json", "avro", "protobuf", "json-schema"]


def orders(first: int = 0, count: int = ROWS) -> pl.DataFrame:
    number = pl.int_range(first, first + count)
    return pl.select(
        id=pl.format("order {}", number),
        city=pl.format("the city with the number {}", number % 7),
        amount=number % 97,
        day=pl.format("2026-03-1{}", number % 9),
        address=pl.struct(street=pl.format("a street that is named after house {}", number), floor=number % 5),
        note=pl.lit("Please ring twice. " * 20),
    )


def send(cluster: sl.Cluster, rows: pl.DataFrame, topic: str = "orders", **options: Any) -> None:
    with cluster.producer() as producer:
        producer.send_table(topic, rows, key="id", **options)


def files(directory: Path | str, topic: str = "orders") -> list[Path]:
    return sorted(Path(directory).rglob(f"{topic}-*/*.index.part.deleted"))


def size(directory: Path | str, topic: str = "orders") -> int:
    return sum(path.stat().st_size for path in files(directory, topic))


def read(source: sl.Cluster | sl.Client | sl.DataDir, topic: str = "orders") -> pl.DataFrame:
    return source.topic(topic).to_polars(key_format="text", value_format="auto")


def fill(cluster: sl.Cluster, topic: str = "orders") -> pl.DataFrame:
    first = read(cluster, topic)
    assert read(cluster, topic).equals(first)
    assert files(cluster.data_dir, topic)
    return first


def is_cached(column: pa.ChunkedArray, *, buffers: slice = slice(1, None)) -> bool:
    """Return whether a column's buffers, apart from its validity bitmap, lie in mapped cache files."""
    maps = re.findall(r"(?m)^(\w+)-(\w+) .*\.index\.part\.deleted", MAPS.read_text())
    mapped = [range(int(start, 16), int(end, 16)) for start, end in maps]
    addresses = [buffer.address for chunk in column.chunks for buffer in chunk.buffers()[buffers]]
    return bool(addresses) and all(any(address in part for part in mapped) for address in addresses)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[sl.Cluster]:
    with sl.Cluster(tmp_path / "data", schema_registry=True) as cluster:
        yield cluster


@pytest.fixture
def remote(cluster: sl.Cluster) -> Iterator[sl.Client]:
    """Yield a client that reads over TCP, and so never uses the cache."""
    with sl.connect(cluster.bootstrap_servers, schema_registry=cluster.schema_registry_url) as client:
        yield client


@pytest.mark.parametrize(
    "one_off",
    [
        pytest.param(read, id="to_polars"),
        pytest.param(lambda cluster: cluster.sql(TOTALS).fetchall(), id="sql"),
        pytest.param(
            lambda cluster: cluster.topic("orders").scan(value_format="json").scan_polars().collect(), id="lazy"
        ),
    ],
)
def test_second_read_fills_the_cache(cluster: sl.Cluster, one_off: Callable[[sl.Cluster], object]) -> None:
    send(cluster, orders())
    one_off(cluster)
    assert not files(cluster.data_dir)

    one_off(cluster)
    assert files(cluster.data_dir)


def test_partial_raw_and_remote_reads_store_nothing(cluster: sl.Cluster, remote: sl.Client) -> None:
    send(cluster, orders())
    topic = cluster.topic("orders")
    for _ in range(3):
        topic.to_polars()
        topic.to_polars(value_format="json", limit=ROWS - 1)
        topic.latest(value_format="json").to_polars()
        read(remote)
    assert not files(cluster.data_dir)


@pytest.mark.parametrize("value_format", FORMATS)
def test_readers_get_the_same_results_as_without_the_cache(
    cluster: sl.Cluster, remote: sl.Client, value_format: str
) -> None:
    cluster.create_topic("orders", num_partitions=2)
    send(cluster, orders(count=3 * ROWS), value_format=value_format)

    def results(source: sl.Cluster | sl.Client) -> list[object]:
        topic = source.topic("orders")
        scan = topic.scan(key_format="text", value_format="auto")
        return [
            source.sql(TOTALS).fetchall(),
            source.sql("SELECT key, amount FROM latest.orders ORDER BY key").to_arrow_table(),
            scan.to_pyarrow(),
            scan.to_polars().to_arrow(),
            pa.table(scan.to_pandas()),
            scan.scan_polars().filter(pl.col("amount") > 90).select("city").collect().to_arrow(),
            topic.to_pyarrow(start=ROWS // 3, value_format="auto", columns=["offset", "address.street"]),
            topic.to_pyarrow(value_format="auto", schema={"amount": pa.float64(), "city": pa.string()}),
        ]

    expected = results(remote)
    assert results(cluster) == expected
    assert results(cluster) == expected
    stored = files(cluster.data_dir)
    assert stored
    cluster.sql(TOTALS).fetchall()
    read(cluster)
    assert files(cluster.data_dir) == stored


@pytest.mark.parametrize(
    "oddity",
    [
        '{"amount": 2.5}',
        '{"amount": "many"}',
        '{"rare": 1}',
        '{"timestamp": "noon"}',
        '{"address": {"rare": 1}}',
        '{"day": "soon"}',
        "not JSON",
    ],
)
def test_record_outside_the_sample_has_the_same_effect(cluster: sl.Cluster, remote: sl.Client, oddity: str) -> None:
    send(cluster, orders(count=ROWS))
    cached = fill(cluster)
    with cluster.producer() as producer:
        producer.send("orders", oddity, key="odd")
    send(cluster, orders(ROWS, 3 * ROWS))
    assert len(cached) == ROWS

    def outcome(call: Callable[[], object]) -> object:
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            try:
                result = call()
            except Exception as error:
                result = repr(error)
        return result, [str(warning.message) for warning in caught]

    def outcomes(source: sl.Cluster | sl.Client) -> list[object]:
        scan = source.topic("orders").scan
        return [
            outcome(lambda: scan(value_format="json").to_polars().to_arrow()),
            outcome(lambda: scan(value_format="json", errors="column").to_pyarrow()),
            outcome(lambda: pa.Table.from_batches(scan(value_format="json", columns=["city"]).to_batches())),
            outcome(lambda: source.sql(TOTALS, value_format="json").fetchall()),
        ]

    expected = outcomes(remote)
    assert outcomes(cluster) == expected
    assert outcomes(cluster) == expected


@pytest.mark.skipif(not MAPS.exists(), reason="needs Linux's list of memory maps")
@pytest.mark.parametrize("value_format", ["json", "avro"])
def test_columns_are_zero_copy_and_outlive_the_cache(cluster: sl.Cluster, value_format: str) -> None:
    send(cluster, orders(), value_format=value_format)
    expected = fill(cluster)
    scan = cluster.topic("orders").scan(key_format="text", value_format="auto")

    frame = scan.to_polars()
    in_polars = frame.to_arrow(compat_level=pl.CompatLevel.newest())
    assert is_cached(in_polars["amount"])
    assert is_cached(in_polars["city"])

    table = scan.to_pyarrow()
    # DuckDB reads these batches in place.
    for_duckdb = pa.Table.from_batches(scan.dataset().to_batches(["amount", "city"]))
    for rows in (table, for_duckdb):
        assert is_cached(rows["amount"])
        assert is_cached(rows["city"], buffers=slice(2, None))

    cluster.admin().alter_configs(all_brokers=True, set={"log.column.cache.bytes": 0})
    until("the cache is empty", lambda: not files(cluster.data_dir))
    cluster.close()
    assert frame.equals(expected)
    assert pl.DataFrame(table).equals(expected)


def test_only_new_records_are_decoded(cluster: sl.Cluster) -> None:
    send(cluster, orders())
    fill(cluster)
    [first] = files(cluster.data_dir)
    written = first.stat().st_mtime_ns

    send(cluster, orders(ROWS))
    assert fill(cluster)["key"].to_list() == orders(count=2 * ROWS)["id"].to_list()
    assert len(files(cluster.data_dir)) == 2
    assert first.stat().st_mtime_ns == written


@pytest.mark.skipif(not MAPS.exists(), reason="needs Linux's list of memory maps")
def test_cache_survives_a_restart_and_open_log_only_reads_it(cluster: sl.Cluster, tmp_path: Path) -> None:
    send(cluster, orders())
    send(cluster, orders(), "uncached")
    expected = fill(cluster)
    stored = files(tmp_path)
    cluster.close()

    directory = sl.open_log(tmp_path / "data")
    assert is_cached(directory.topic("orders").to_pyarrow(value_format="json")["amount"])
    assert read(directory).equals(expected)
    assert read(directory, "uncached").equals(read(directory, "uncached"))
    assert not files(tmp_path, "uncached")

    with sl.Cluster(tmp_path / "data") as restarted:
        assert is_cached(restarted.topic("orders").to_pyarrow(value_format="json")["amount"])
    assert files(tmp_path) == stored

    with sl.Cluster(tmp_path / "data", log_column_cache_bytes=0):
        until("the unopened log's columns are gone", lambda: not files(tmp_path))


def test_deleting_records_or_a_topic_removes_their_columns(cluster: sl.Cluster) -> None:
    send(cluster, orders())
    fill(cluster)
    cluster.admin().delete_records({("orders", 0): 1})
    assert not files(cluster.data_dir)

    assert fill(cluster)["offset"][0] == 1
    cluster.topic("orders").delete()
    until("the columns are gone", lambda: not files(cluster.data_dir))

    send(cluster, orders(ROWS))
    assert fill(cluster)["key"].equals(orders(ROWS)["id"])


def test_compaction_removes_the_cached_copy_of_a_deleted_record() -> None:
    with sl.Cluster(clock="manual") as cluster:
        topic = cluster.create_topic("orders", config=EAGER)
        send(cluster, orders())
        fill(cluster)

        def has_copy() -> bool:
            return any(b"house 711" in path.read_bytes() for path in files(cluster.data_dir))

        assert has_copy()
        compact_away(cluster, topic, "order 711")
        assert not has_copy()
        assert "order 711" not in fill(cluster)["key"]


def test_snapshots_and_forks_omit_the_cache(cluster: sl.Cluster, tmp_path: Path) -> None:
    send(cluster, orders())
    expected = fill(cluster)

    cluster.snapshot(tmp_path / "snapshot")
    assert not files(tmp_path / "snapshot")
    with cluster.fork(tmp_path / "fork") as fork:
        assert not files(tmp_path / "fork")
        assert read(fork).equals(expected)


def test_files_of_a_copy_with_other_records_are_not_used(tmp_path: Path) -> None:
    with sl.Cluster(tmp_path / "one") as cluster:
        send(cluster, orders(count=1))
    shutil.copytree(tmp_path / "one", tmp_path / "two")

    with sl.Cluster(tmp_path / "one") as one, sl.Cluster(tmp_path / "two") as two:
        send(one, orders())
        fill(one)
        send(two, orders().with_columns(pl.col("amount").reverse()))
        expected = read(two)
    for path in files(tmp_path / "one"):
        shutil.copy(path, tmp_path / "two" / path.relative_to(tmp_path / "one"))

    with sl.Cluster(tmp_path / "two") as two:
        assert files(tmp_path / "two")
        assert read(two).equals(expected)


def test_another_registry_gives_its_own_result(cluster: sl.Cluster, tmp_path: Path) -> None:
    def register(registry: sl.Cluster, first: str, second: str) -> None:
        fields = [{"name": first, "type": "string"}, {"name": second, "type": "string"}]
        rows = orders().select("id", a="city", b="note")
        schema = json.dumps({"type": "record", "name": "Order", "fields": fields})
        send(registry, rows, value=[first, second], schema=schema)

    register(cluster, "a", "b")
    cached = fill(cluster)
    cluster.close()

    with sl.Cluster(tmp_path / "other", schema_registry=True) as other:
        register(other, "b", "a")
    shutil.rmtree(tmp_path / "data" / "_schemas-0")
    shutil.copytree(tmp_path / "other" / "_schemas-0", tmp_path / "data" / "_schemas-0")

    assert read(sl.open_log(tmp_path / "data"))["b"].equals(cached["a"])


def test_limit_evicts_other_topics_and_then_stops_filling(cluster: sl.Cluster) -> None:
    send(cluster, orders(), "other")
    fill(cluster, "other")
    limit = size(cluster.data_dir, "other") * 3 // 2
    cluster.close()

    with sl.Cluster(cluster.data_dir, log_column_cache_bytes=limit) as limited:
        limited.create_topic("orders", num_partitions=3)
        send(limited, orders(count=3 * ROWS))
        expected = fill(limited)
        assert not files(limited.data_dir, "other")

        [kept] = files(limited.data_dir)
        assert read(limited).equals(expected)
        assert files(limited.data_dir) == [kept]
        assert kept.stat().st_size <= limit


def test_cache_gives_way_before_the_disk_is_full(cluster: sl.Cluster) -> None:
    send(cluster, orders())
    expected = fill(cluster)

    cluster.admin().alter_configs(all_brokers=True, set={"log.dir.reserve.bytes": 1 << 60})
    until("the cache is empty", lambda: not files(cluster.data_dir))
    assert read(cluster).equals(expected)
    assert read(cluster).equals(expected)
    assert not files(cluster.data_dir)


def test_topic_and_doctor_show_the_size(cluster: sl.Cluster) -> None:
    send(cluster, orders())
    assert "cached" not in repr(cluster.topic("orders"))
    fill(cluster)

    [shown] = re.findall(r"and ([\d.]+ kB) of cached columns", repr(cluster.topic("orders")))
    assert float(shown.split()[0]) == pytest.approx(size(cluster.data_dir) / 1000, abs=0.1)
    [finding] = [finding for finding in cluster.doctor().findings if finding.code == "column-cache"]
    assert shown in finding.text
