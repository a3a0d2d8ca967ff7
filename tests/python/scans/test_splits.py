"""Tests for scans that are split, pickled and read by other processes."""

import copy
import multiprocessing
import operator
import pickle
import pickletools
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import pyarrow as pa
import pytest

import strandline as sl
from support.workers import read_by_workers, three_workers


@pytest.fixture(scope="module")
def flights(cluster: sl.Cluster) -> sl.Topic:
    """Return a topic of JSON values, with three partitions of unequal length."""
    topic = cluster.create_topic("splits-flights", num_partitions=3)
    with cluster.producer(compression_type="zstd", linger_ms=1) as producer:
        for n in range(600):
            partition = 0 if n < 30 else 1 + n % 2
            value = f'{{"carrier": "c{n % 7}", "delay": {n / 2}}}'
            producer.send("splits-flights", value, key=f"k{n}", partition=partition)
    return topic


@pytest.fixture(scope="module")
def elsewhere() -> Iterator[ProcessPoolExecutor]:
    """Yield a pool with one spawned process, which shares no state with this process."""
    with ProcessPoolExecutor(1, mp_context=multiprocessing.get_context("spawn")) as pool:
        yield pool


def rows(parts: list[sl.Scan], pool: ProcessPoolExecutor) -> list[dict[str, object]]:
    """Read scans in another process, and return their rows."""
    tables = pool.map(operator.methodcaller("to_pyarrow"), parts)
    return [row for table in tables for row in table.to_pylist()]


SCHEMA = pa.schema([("delay", pa.decimal128(10, 1)), ("carrier", pa.string())])


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"start": {0: 7, 2: 9}, "end": 250, "columns": {"at": "timestamp", "id": "key"}, "key_format": "text"},
        {
            "value_format": "json",
            "columns": ["offset", "value"],
            "isolation_level": "read_committed",
            "partitions": [2, 1],
        },
        {"value_format": "json", "schema": SCHEMA, "errors": "column", "binary": "small", "batch_rows": 10},
        {"limit": 11, "binary": "view", "errors": "null"},
    ],
)
@pytest.mark.parametrize("kind", ["in this process", "over a socket"])
@pytest.mark.filterwarnings("ignore:ranges may include rows")
def test_a_pickled_scan_returns_the_same_rows(
    cluster: sl.Cluster, flights: sl.Topic, elsewhere: ProcessPoolExecutor, kind: str, options: dict[str, object]
) -> None:
    if kind == "over a socket":
        flights = sl.connect(cluster.bootstrap_servers, client_id="split").topic(flights.name)
    scan = flights.scan(**options)
    expected = scan.to_pyarrow()
    assert rows([scan], elsewhere) == expected.to_pylist()
    again = pickle.loads(pickle.dumps(scan))
    assert (repr(again), again.ranges, again.schema) == (repr(scan), scan.ranges, scan.schema)
    assert [batch.num_rows for batch in again.to_batches()] == [batch.num_rows for batch in scan.to_batches()]
    assert pa.RecordBatchReader.from_stream(again).schema == pa.RecordBatchReader.from_stream(scan).schema
    # Pickling a restored scan produces identical bytes.
    assert pickle.dumps(again) == pickle.dumps(scan)


def test_splits_are_balanced_and_readable_in_another_process(flights: sl.Topic, elsewhere: ProcessPoolExecutor) -> None:
    scan = flights.scan(value_format="text")
    expected = scan.to_pyarrow().to_pylist()
    for count in (1, 2, 4, 7):
        parts = scan.splits(count)
        sizes = [part.count() for part in parts]
        assert (len(sizes), sum(sizes)) == (count, 600)
        assert max(sizes) - min(sizes) <= 1
        assert rows(parts, elsewhere) == expected
    few = flights.scan(end=1).splits(5)
    assert [part.count() for part in few] == [1, 1, 1]
    assert [part.count() for part in flights.scan(end=0).splits(5)] == [0]
    with pytest.raises(ValueError, match="a scan with a limit cannot be split"):
        flights.scan(limit=3).splits(2)
    with pytest.raises(ValueError, match="the number of parts is 0: it must be at least 1"):
        scan.splits(0)


def test_a_pickled_scan_keeps_its_offsets(
    cluster: sl.Cluster, new_topic: Callable[..., sl.Topic], elsewhere: ProcessPoolExecutor
) -> None:
    topic = new_topic()
    with cluster.producer() as producer:
        for n in range(10):
            producer.send(topic.name, str(n))
        producer.flush()
        scan = topic.scan(columns=["value"], value_format="text", strict=True)
        producer.send(topic.name, "later").result()
    assert rows([scan], elsewhere) == [{"value": str(n)} for n in range(10)]
    cluster.admin().delete_records({(topic.name, 0): 4})
    with pytest.raises(sl.errors.OffsetOutOfRangeError, match=r"deleted records 0 to 4 of "):
        rows([scan], elsewhere)


def test_scan_fails_after_topic_is_recreated(cluster: sl.Cluster) -> None:
    def fill() -> sl.Topic:
        topic = cluster.create_topic("splits-anew")
        with cluster.producer() as producer:
            producer.send(topic.name, "v").result()
        return topic

    here = fill().scan()
    client = sl.connect(cluster.bootstrap_servers)
    scans = [client.topic("splits-anew").scan(), pickle.loads(pickle.dumps(here)), pickle.loads(pickle.dumps(here))]
    assert [scan.count() for scan in scans[:2]] == [1, 1]
    cluster.topic("splits-anew").delete()
    fill()
    for scan in scans:
        with pytest.raises(sl.errors.OffsetOutOfRangeError, match="the log of splits-anew-0 no longer exists"):
            scan.count()


def test_pickled_data_dir_scan_reopens_by_path(tmp_path: Path, elsewhere: ProcessPoolExecutor) -> None:
    with sl.Cluster(tmp_path) as cluster, cluster.producer() as producer:
        for n in range(6):
            producer.send("kept", str(n))
    scan = sl.open_log(tmp_path).topic("kept").scan(value_format="text", columns=["value"])
    assert rows(scan.splits(3), elsewhere) == [{"value": str(n)} for n in range(6)]


def test_pickle_contains_client_options_but_no_rows(flights: sl.Topic, cluster: sl.Cluster) -> None:
    client = sl.connect(cluster.bootstrap_servers, client_id="told", request_timeout_ms=7_000)
    pickled = pickle.dumps(client.topic(flights.name).scan())
    arguments = {argument for _, argument, _ in pickletools.genops(pickled)}
    assert {cluster.bootstrap_servers, "client.id", "told", "request.timeout.ms", "7000", flights.name} <= arguments
    # The pickle does not contain rows.
    assert len(pickled) < 1_000


def test_scan_pickled_by_another_version_is_rejected(flights: sl.Topic) -> None:
    restore, (pickled,) = flights.scan().__reduce__()
    with pytest.raises(ValueError, match="pickled by another version of strandline"):
        restore(type(pickled)({**pickled.state, "format": 99}))
    del pickled.state["ranges"]
    with pytest.raises(ValueError, match="this is not a pickled scan: ranges is missing"):
        restore(pickled)


def test_copy_and_deepcopy_return_the_same_scan(flights: sl.Topic) -> None:
    scan = flights.scan()
    assert copy.copy(scan) is scan
    assert copy.deepcopy([scan])[0] is scan


def test_three_dask_workers_read_same_rows_as_one_process(flights: sl.Topic) -> None:
    scan = flights.scan(value_format="json")
    with three_workers() as client:
        processes, tables = read_by_workers(client, scan.splits(7))
        mean = client.submit(lambda whole: whole.to_polars()["delay"].mean(), scan).result()
    assert len(processes) == 3
    assert pa.concat_tables(tables).to_pylist() == scan.to_pyarrow().to_pylist()
    assert mean == 149.75
