"""Tests that a consumer group's scan commits only the rows that the application received, and only once."""

import io
import multiprocessing
import pickle
from collections.abc import Callable
from pathlib import Path
from typing import Any

import duckdb
import polars as pl
import pyarrow as pa
import pytest

import strandline as sl
from strandline.errors import IllegalGenerationError, InvalidRecordError


@pytest.fixture
def trips(new_topic: Callable[..., sl.Topic], producer: sl.Producer) -> sl.Topic:
    """Return a topic with three partitions of ten rows each."""
    topic = new_topic(3)
    producer.send_table(topic, [{"id": number, "p": number // 10} for number in range(30)], partition="p")
    return topic


def new_rows(topic: sl.Topic, **options: Any) -> sl.Scan:
    return topic.scan(sl.committed(topic.name), **{"value_format": "json", "batch_rows": 4, **options})


def ids(scan: sl.Scan) -> list[int]:
    return [row["id"] for row in scan.to_pyarrow().to_pylist()]


@pytest.mark.parametrize("batches", [1, 3, 8])
@pytest.mark.parametrize("is_remote", [False, True])
def test_stopping_iteration_early_commits_yielded_batches(
    cluster: sl.Cluster, trips: sl.Topic, batches: int, is_remote: bool
) -> None:
    with sl.connect(cluster.bootstrap_servers) as client:
        topic = client.topic(trips.name) if is_remote else trips
        with new_rows(topic) as new:
            reader = new.select("id").to_batches()
            received = [number for _ in range(batches) for number in next(reader)["id"].to_pylist()]
        assert received + ids(new_rows(topic)) == list(range(30))


PARTIAL_READS: dict[str, Callable[[sl.Scan], object]] = {
    "limit": lambda scan: scan.limit(5).to_pandas(),
    "limit zero": lambda scan: scan.limit(0).to_pyarrow(),
    "limited batches": lambda scan: list(scan.limit(5).to_batches()),
    "head": lambda scan: repr(scan.head()),
    "tail": lambda scan: scan.tail().to_pyarrow(),
    "within": lambda scan: scan.within({1: (0, 10)}).to_polars(),
    "no batch": lambda scan: scan.to_batches(),
    "arrow stream": lambda scan: pa.RecordBatchReader.from_stream(scan).read_next_batch(),
    "polars": lambda scan: scan.scan_polars().head(5).collect(),
    "dataset": lambda scan: scan.dataset().head(5),
    "duckdb": lambda scan: scan.to_duckdb().limit(2).fetchall(),
    "dask": lambda scan: scan.to_dask().head(),
    "first split": lambda scan: scan.splits(2)[0].to_pyarrow(),
    "unfinished split": lambda scan: next(scan.splits(2)[0].to_batches()),
}


@pytest.mark.parametrize("read", PARTIAL_READS)
def test_a_partial_read_commits_nothing(trips: sl.Topic, read: str) -> None:
    with pytest.warns(UserWarning, match="nothing was committed") as caught, new_rows(trips, columns=["id"]) as new:
        PARTIAL_READS[read](new)
    assert caught[0].filename == __file__
    assert new_rows(trips).count() == 30


COMPLETE_READS: dict[str, Callable[[sl.Scan], object]] = {
    "preview first": lambda scan: (repr(scan.head()), scan.drop("key").to_pandas()),
    "batches": lambda scan: list(scan.to_batches()),
    "exact limit": lambda scan: scan.limit(30).to_pyarrow(),
    "each partition": lambda scan: [scan.within({index: (0, 10)}).to_polars() for index in range(3)],
    "arrow stream": pa.table,
    "polars filter": lambda scan: scan.scan_polars().filter(pl.col("offset") > 7).collect(),
    "duckdb": lambda scan: scan.to_duckdb().filter("partition = 1").sum("id").fetchall(),
    "duckdb count": lambda scan: scan.to_duckdb().count("*").fetchall(),
    "polars count": lambda scan: scan.scan_polars().select(pl.len()).collect(),
    "duckdb stream": lambda scan: duckdb.sql("SELECT sum(id) FROM scan").fetchall(),
    "splits": lambda scan: (repr(scan.head()), scan.splits(2)),
    "dask": lambda scan: scan.to_dask().compute(),
    "all splits": lambda scan: [part.to_pyarrow() for part in scan.splits(4)],
    "shared splits": lambda scan: [
        read(part) for read, part in zip((pa.table, pickle.dumps), scan.splits(2), strict=True)
    ],
    "pickled scan": pickle.dumps,
    "explicit commit": lambda scan: (next(scan.to_batches()), scan.commit()),
    "explicit skip": lambda scan: scan.commit(),
}


@pytest.mark.parametrize("read", COMPLETE_READS)
def test_a_complete_read_commits_everything(trips: sl.Topic, read: str) -> None:
    with new_rows(trips, strict=True) as new:
        COMPLETE_READS[read](new)
    assert new_rows(trips).count() == 0


NO_READS: dict[str, Callable[[sl.Scan], object]] = {
    "count": lambda scan: scan.count(),
    "description": lambda scan: (scan.schema, repr(scan), scan._repr_html_()),
    "polars": lambda scan: scan.scan_polars().filter(pl.col("id") > 3),
    "duckdb": lambda scan: scan.to_duckdb().filter("id > 3"),
    "dask": lambda scan: scan.to_dask(),
}


@pytest.mark.parametrize("use", NO_READS)
def test_unread_rows_are_not_committed_silently(trips: sl.Topic, use: str) -> None:
    with pytest.raises(ValueError, match=r"read none of the rows.*commit\(\)"), new_rows(trips) as new:
        NO_READS[use](new)
    assert new_rows(trips).count() == 30

    with new_rows(trips) as new:
        NO_READS[use](new)
        new.commit()
    assert new_rows(trips).count() == 0

    with new_rows(trips) as new:
        NO_READS[use](new)


class FullDisk(io.BytesIO):
    def write(self, data: Any) -> int:
        raise OSError("the disk is full")


FAILED_READS: dict[str, Callable[[sl.Scan, Path], object]] = {
    "before reading": lambda scan, directory: scan.write_parquet(directory / "missing" / "trips.parquet"),
    "after reading": lambda scan, _: scan.write_parquet(FullDisk()),
    "after another read": lambda scan, _: (scan.to_pyarrow(), scan.write_parquet(FullDisk())),
    "conversion": lambda scan, _: scan.to_pandas(types_mapper=lambda kind: int(str(kind))),
    "numpy": lambda scan, _: scan.to_numpy("float64"),
}


@pytest.mark.parametrize("read", FAILED_READS)
def test_a_failed_read_commits_nothing(trips: sl.Topic, tmp_path: Path, read: str) -> None:
    with pytest.warns(UserWarning, match="nothing was committed.*failed"), new_rows(trips) as new:  # noqa: SIM117
        with pytest.raises((OSError, ValueError)):
            FAILED_READS[read](new, tmp_path)
    assert new_rows(trips).count() == 30

    with new_rows(trips, strict=True) as new:
        with pytest.raises((OSError, ValueError)):
            FAILED_READS[read](new, tmp_path)
        new.write_parquet(tmp_path / "second-attempt.parquet")
    assert new_rows(trips).count() == 0


def test_batches_before_an_undecodable_record_are_not_committed(trips: sl.Topic, producer: sl.Producer) -> None:
    producer.send(trips, "not JSON", partition=2).result()
    with pytest.warns(UserWarning, match="nothing was committed.*failed"), new_rows(trips) as new:  # noqa: SIM117
        with pytest.raises(InvalidRecordError):
            list(new.to_batches())
    assert new_rows(trips).count() == 31


def test_sql_and_write_parquet_count_as_reads(cluster: sl.Cluster, trips: sl.Topic, tmp_path: Path) -> None:
    for query in ("SELECT id FROM fresh LIMIT 3", "SELECT id FROM fresh WHERE id > 1 LIMIT 3"):
        with pytest.warns(UserWarning, match="nothing was committed"), new_rows(trips) as new:
            cluster.sql(query, fresh=new).fetchall()
    with new_rows(trips, limit=10) as new:
        repr(new.head())
        assert len(cluster.sql("SELECT id FROM fresh", fresh=new).fetchall()) == 10
    with new_rows(trips) as new:
        repr(new.head())
        assert new.write_parquet(tmp_path / "trips.parquet") == 20
    assert new_rows(trips).count() == 0


@pytest.mark.parametrize("schema", [None, {"id": pa.int64()}], ids=["inferred", "declared"])
def test_counting_in_sql_is_a_read_once_the_query_runs(cluster: sl.Cluster, trips: sl.Topic, schema: Any) -> None:
    query = "SELECT count(*) FROM fresh"
    with pytest.raises(ValueError, match="read none of the rows"), new_rows(trips, schema=schema, strict=True) as new:
        cluster.sql(query, fresh=new)
    with pytest.warns(UserWarning, match="read only part"), new_rows(trips, schema=schema) as new:
        assert cluster.sql(query, fresh=new.head(3)).fetchall() == [(3,)]

    for expected in (30, 0):
        with new_rows(trips, schema=schema, strict=True) as new:
            assert cluster.sql(query, fresh=new).fetchall() == [(expected,)]


def test_a_join_that_stops_early_is_told_to_commit(new_topic: Callable[..., sl.Topic], producer: sl.Producer) -> None:
    def join_empty_table(new: sl.Scan) -> None:
        with duckdb.connect(config={"threads": 1}) as connection:
            connection.execute("CREATE TABLE watched (id BIGINT)")
            assert connection.sql("SELECT * FROM new JOIN watched USING (id)").fetchall() == []

    topic = new_topic(1)
    producer.send_table(topic, pa.table({"id": range(1000)}))
    with pytest.warns(UserWarning, match=r"call commit\(\).*joins an empty table"), new_rows(topic) as new:
        join_empty_table(new)
    assert new_rows(topic).count() == 1000

    with new_rows(topic, strict=True) as new:
        join_empty_table(new)
        new.commit()
    assert new_rows(topic).count() == 0


def test_a_retry_does_not_inherit_the_reads_of_a_failed_block(trips: sl.Topic) -> None:
    def fail_after_reading(scan: sl.Scan) -> None:
        with scan:
            scan.to_pyarrow()
            raise OSError

    scan = new_rows(trips)
    with pytest.raises(OSError, match=r"^$"):
        fail_after_reading(scan)
    with scan:
        received = next(scan.to_batches()).num_rows
    assert new_rows(trips).count() == 30 - received


def test_a_limit_is_shared_by_the_partitions(trips: sl.Topic) -> None:
    runs = []
    for _ in range(4):
        with new_rows(trips, limit=9) as new:
            runs.append(ids(new))
    assert runs[0] == [0, 1, 2, 10, 11, 12, 20, 21, 22]
    assert [len(run) for run in runs] == [9, 9, 9, 3]
    assert sorted(number for run in runs for number in run) == list(range(30))


def test_small_limit_reads_partitions_round_robin(twenty: sl.Topic) -> None:
    """Check that the limit counts rows rather than offsets, which include transaction markers."""
    received = []
    for _ in range(21):
        with new_rows(twenty, limit=1) as new:
            received.append(new.to_pyarrow().to_pylist())
    assert [[row["n"] for row in rows] for rows in received] == [*([n] for n in range(20)), []]


def test_an_overlapping_run_raises_and_commits_nothing(trips: sl.Topic) -> None:
    slow = new_rows(trips)
    new_rows(trips, limit=3).commit()
    with pytest.raises(IllegalGenerationError, match="another run"):
        slow.commit()
    assert new_rows(trips).count() == 27


def test_a_rewound_group_is_not_moved_past_unread_rows(cluster: sl.Cluster, trips: sl.Topic) -> None:
    new_rows(trips, limit=6).commit()
    scan = new_rows(trips)
    cluster.admin().alter_offsets(trips.name, {(trips.name, 0): 0})
    with pytest.raises(IllegalGenerationError, match="from offset 2 to 0"):
        scan.commit()
    assert ids(new_rows(trips))[:10] == list(range(10))


def test_a_pickled_scan_commits_and_a_retry_is_not_an_overlap(trips: sl.Topic) -> None:
    pickled = pickle.dumps(new_rows(trips, limit=12, strict=True))
    for _ in range(2):
        pickle.loads(pickled).commit()
    assert new_rows(trips).count() == 18
    with pytest.raises(ValueError, match="no group"):
        pickle.loads(pickle.dumps(new_rows(trips).splits(2)[0])).commit()


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_worker_reads_and_commits(trips: sl.Topic) -> None:
    scan = new_rows(trips)
    parts = scan.splits(2)

    def work() -> None:
        assert ids(parts[0]) + ids(parts[1]) == list(range(30))
        scan.commit()

    worker = multiprocessing.get_context("fork").Process(target=work, daemon=True)
    worker.start()
    worker.join(60)
    assert worker.exitcode == 0
    assert new_rows(trips).count() == 0


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_splits_can_be_shared_with_a_forked_worker(trips: sl.Topic) -> None:
    with new_rows(trips) as new:
        own, delegated = new.splits(2)
        worker = multiprocessing.get_context("fork").Process(target=ids, args=(delegated,), daemon=True)
        worker.start()
        assert ids(own) == list(range(15))
        worker.join(60)
    assert worker.exitcode == 0
    assert new_rows(trips).count() == 0
