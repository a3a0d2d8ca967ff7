"""Tests that a read raises if requested rows are missing. A scan of whatever remains only warns."""

import datetime as dt
import pickle
import subprocess
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import polars as pl
import pyarrow as pa
import pytest

import strandline as sl
from strandline._jobs.cursor import InputCursor
from strandline.errors import OffsetOutOfRangeError
from support.brokers import strandline_binary
from support.waiting import until

DAY = dt.datetime(2026, 3, 1, tzinfo=dt.UTC)


def hour(number: int) -> dt.datetime:
    return DAY + dt.timedelta(hours=number)


@pytest.fixture(params=["local", "remote"])
def hours(request: pytest.FixtureRequest, cluster: sl.Cluster, topic: sl.Topic) -> Iterator[sl.Topic]:
    """Yield a topic with ten hourly records in two batches of five, whose keys repeat every five records."""
    with cluster.producer() as producer:
        for first in (0, 5):
            rows = [{"at": hour(number), "k": str(number % 5), "n": number} for number in range(first, first + 5)]
            producer.send_table(topic, rows, key="k", timestamp="at")
    with sl.connect(cluster.bootstrap_servers) as client:
        yield topic if request.param == "local" else client.topic(topic.name)


@pytest.fixture
def expire(cluster: sl.Cluster, topic: sl.Topic) -> Callable[[int], object]:
    return lambda offset: cluster.admin().delete_records({(topic.name, 0): offset})


@pytest.mark.parametrize(("start", "end"), [(hour(2), hour(8)), (hour(0), hour(3)), (2, "latest")])
def test_a_deleted_start_raises(hours: sl.Topic, expire: Callable[[int], object], start: Any, end: Any) -> None:
    expire(5)
    with pytest.raises(OffsetOutOfRangeError, match=r"DeleteRecords deleted.*'earliest'"):
        hours.scan(start, end)
    assert hours.scan("earliest").count() == 5


def test_since_stream_and_sql_report_deleted_time_range(
    cluster: sl.Cluster, hours: sl.Topic, expire: Callable[[int], object]
) -> None:
    earlier = hours.scan()
    expire(3)
    with pytest.raises(OffsetOutOfRangeError, match="time range"):
        earlier.since(hour(1))
    with pytest.raises(OffsetOutOfRangeError, match="time range"):
        hours.stream(hour(1))
    with pytest.raises(OffsetOutOfRangeError, match="time range"):
        cluster.sql(f'SELECT count(*) FROM "{hours.name}"', start=hour(1))


def test_deleted_records_outside_scan_are_not_reported(hours: sl.Topic, expire: Callable[[int], object]) -> None:
    latest = hours.latest()
    expire(3)
    assert latest.to_pyarrow().num_rows == 5
    assert hours.scan(hour(4)).count() == 6
    assert hours.scan(hour(3)).count() == 7
    assert hours.scan(hour(1), hour(1)).count() == 0
    assert hours.scan(1, 1).count() == 0
    assert hours.scan(6).within({0: (0, 8)}).count() == 2


def test_a_deleted_record_with_a_later_timestamp_is_reported(
    topic: sl.Topic, put: Callable[..., None], expire: Callable[[int], object]
) -> None:
    for number in (5, 0, 1, 6):
        put("row", timestamp=hour(number))
    expire(1)
    with pytest.raises(OffsetOutOfRangeError, match="time range"):
        topic.scan(hour(4), hour(7))
    assert topic.scan(hour(6)).count() == 1


def test_an_export_raises_at_a_deleted_start(
    cluster: sl.Cluster, hours: sl.Topic, expire: Callable[[int], object], tmp_path: Path
) -> None:
    expire(5)
    export = cluster.export(f"{hours.name}-files", hours.name, tmp_path, schema={"n": pa.int64()}, start=hour(1))
    with pytest.raises(sl.JobError, match="time range"):
        export.run(until="latest")


def test_deleted_records_beyond_limit_are_not_reported(cluster: sl.Cluster, twenty: sl.Topic) -> None:
    cluster.admin().delete_records({(twenty.name, 1): 3})
    assert twenty.scan(0, limit=2).count() == 2


def test_an_idle_partition_is_not_missing_recent_rows() -> None:
    with sl.Cluster(clock="manual") as cluster, cluster.producer() as producer:
        topic = cluster.create_topic("quiet", retention_ms="1h")
        producer.send(topic, "old").result()
        cluster.clock.advance("2h")
        assert topic.earliest_offsets() == [1]
        assert topic.scan("10m").count() == 0
        with pytest.raises(OffsetOutOfRangeError):
            topic.scan("3h")


@pytest.mark.parametrize("cause", ["age", "size limit", "DeleteRecords"])
def test_only_expiry_by_age_leaves_a_recent_time_range_complete(cause: str) -> None:
    with sl.Cluster(clock="manual", log_retention_hours=168) as cluster, cluster.producer() as producer:
        topic = cluster.create_topic("quiet", retention_bytes="1GiB" if cause == "size limit" else -1)
        producer.send(topic, "old").result()
        cluster.clock.advance("8d")
        for value in ("new", "newer"):
            producer.send(topic, value).result()
        if cause == "DeleteRecords":
            cluster.admin().delete_records({(topic.name, 0): 2})

        if cause == "age":
            assert topic.scan("1h").count() == 2
        else:
            with pytest.raises(OffsetOutOfRangeError, match="time range"):
                topic.scan("1h")


@pytest.mark.parametrize("stop_at_end", [False, True])
def test_a_stream_commits_past_a_trailing_aborted_transaction(
    cluster: sl.Cluster, topic: sl.Topic, put: Callable[..., None], stop_at_end: bool
) -> None:
    put("committed")
    with cluster.producer(transactional_id=topic.name) as producer, suppress(InterruptedError), producer.transaction():
        producer.send(topic, "aborted").result()
        raise InterruptedError
    until("the marker is written", lambda: topic.scan().ranges == {0: (0, 3)})

    def has_committed_everything() -> bool:
        stream.poll(timeout=0.05)
        return topic.scan(sl.committed(topic.name)).ranges == {0: (3, 3)}

    with topic.stream("earliest", group_id=topic.name, stop_at_end=stop_at_end, max_wait=0) as stream:
        assert next(stream).num_rows == 1
        if stop_at_end:
            assert list(stream) == []
        else:
            until("the marker is committed", has_committed_everything)
    cluster.admin().delete_records({(topic.name, 0): 3})
    assert topic.scan(sl.committed(topic.name)).count() == 0


def test_latest_raises_if_compaction_may_have_replaced_records_before_its_end() -> None:
    with sl.Cluster(clock="manual") as cluster, cluster.producer() as producer:
        topic = cluster.create_topic("prices", cleanup_policy="compact", segment_ms="1m", min_cleanable_dirty_ratio=0)
        for key in ("tea", "rum", "tea", "oil"):
            producer.send(topic, "price", key=key).result()
            cluster.clock.advance("2m")
        end = dt.datetime.fromtimestamp(cluster.clock.timestamp / 1000 - 300, dt.UTC)

        with pytest.raises(sl.errors.OffsetOutOfRangeError, match="updated after end may be missing"):
            topic.latest(end=end)
        assert topic.latest(start="earliest", end=end).to_pyarrow()["key"].to_pylist() == [b"rum"]


def test_a_kept_scan_reads_the_log_of_a_stopped_broker(tmp_path: Path) -> None:
    with sl.Cluster(tmp_path) as cluster:
        with cluster.producer() as producer:
            producer.send("orders", "kept")
        kept = cluster.topic("orders").scan()
        cluster.brokers[0].stop()
        assert kept.since(1).count() == 1
        with pytest.raises(sl.errors.LeaderNotAvailableError):
            cluster.topic("orders").scan()
    assert kept.to_pyarrow()["value"].to_pylist() == [b"kept"]


READS: dict[str, Callable[[sl.Scan], int]] = {
    "table": lambda scan: scan.to_pyarrow().num_rows,
    "batches": lambda scan: sum(batch.num_rows for batch in scan.to_batches()),
    "count": lambda scan: scan.count(),
    "stream": lambda scan: pa.table(scan).num_rows,
    "pickled": lambda scan: pickle.loads(pickle.dumps(scan)).count(),
}


@pytest.mark.parametrize("read", READS)
def test_retention_during_a_read_is_reported(hours: sl.Topic, expire: Callable[[int], object], read: str) -> None:
    remaining = hours.scan(value_format="json")
    pinned = [hours.scan(1, 8, value_format="json"), hours.scan(value_format="json", strict=True)]
    expire(6)
    with pytest.warns(UserWarning, match="deleted records 0 to 6"):
        assert READS[read](remaining) == 4
    for scan in pinned:
        with pytest.raises((OffsetOutOfRangeError, pa.ArrowInvalid), match=r"deleted records . to 6"):
            READS[read](scan)


def test_a_time_filter_does_not_hide_a_gap(hours: sl.Topic, expire: Callable[[int], object]) -> None:
    lazy = hours.scan().scan_polars()
    expire(5)
    assert len(lazy.filter(pl.col("timestamp") >= hour(7)).collect()) == 3
    with pytest.warns(UserWarning, match="deleted records 0 to 5"):
        assert len(lazy.filter(pl.col("timestamp") >= hour(2)).collect()) == 5


def test_the_command_line_reports_an_expired_time_range(
    cluster: sl.Cluster, topic: sl.Topic, put: Callable[..., None], expire: Callable[[int], object]
) -> None:
    for number in range(3):
        put("row", timestamp=hour(number))
    expire(2)
    command = [strandline_binary(), "scan", topic.name, "--start", "2026-03-01", "-b", cluster.bootstrap_servers]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (1, "")
    assert "rows of the time range may be missing" in done.stderr


@pytest.mark.parametrize("hours", ["remote"], indirect=True)
def test_remote_latest_keeps_the_rows_that_it_has_downloaded(hours: sl.Topic, expire: Callable[[int], object]) -> None:
    latest = hours.latest()
    expire(7)
    assert latest.to_pyarrow()["offset"].to_pylist() == [5, 6, 7, 8, 9]


@pytest.mark.parametrize("hours", ["local"], indirect=True)
def test_latest_reports_its_deleted_rows(hours: sl.Topic, expire: Callable[[int], object]) -> None:
    latest = hours.latest()
    expire(7)
    with pytest.warns(UserWarning, match="deleted records . to 7"):
        assert latest.to_pyarrow()["offset"].to_pylist() == [7, 8, 9]


def test_a_group_reports_the_expiry_of_a_new_partition(
    cluster: sl.Cluster, topic: sl.Topic, producer: sl.Producer
) -> None:
    topic.scan(sl.committed(topic.name)).commit()
    cluster.admin().create_partitions(topic.name, 2)
    producer.send(topic, "unread", partition=1).result()
    cluster.admin().delete_records({(topic.name, 1): 1})
    with pytest.raises(OffsetOutOfRangeError, match=f"{topic.name}-1, which starts at offset 1") as raised:
        topic.scan(sl.committed(topic.name))

    _, advice = str(raised.value).split("call ")
    eval(advice.removesuffix(" (OFFSET_OUT_OF_RANGE)"), {"admin": cluster.admin})
    assert topic.scan(sl.committed(topic.name)).count() == 0


def test_job_scan_fails_when_records_are_deleted_mid_read(
    cluster: sl.Cluster, hours: sl.Topic, expire: Callable[[int], object]
) -> None:
    job: Any = None
    cursor = InputCursor(job, cluster, hours.name, lambda lost: RuntimeError(lost.problem))
    scans = [cursor.scan({0: (0, 10)}), cursor.log(), cursor.scan({0: (0, 10)})]
    expire(5)
    for scan in scans:
        with pytest.raises(OffsetOutOfRangeError):
            scan.to_pyarrow()


def test_a_time_scan_excuses_only_the_records_that_a_reset_cleared(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.producer() as producer:
        producer.send_table(topic, [{"at": hour(number)} for number in range(10)])
    output = f"{topic.name}-out"
    inputs = {"events": sl.rows(topic.name, time="at")}
    query = "SELECT window_start, count(*) AS n FROM events GROUP BY ALL"
    job = cluster.pipeline(
        topic.name + "-job", query, inputs=inputs, window="1h", output=output, timestamp="window_start"
    )
    job.run(until="end")
    job.reset(clear=True)
    job.run(until="end")

    assert cluster.topic(output).scan(hour(2), hour(4)).count() == 2
    command = [strandline_binary(), "scan", "-b", cluster.bootstrap_servers, output, "--start", hour(2).isoformat()]
    subprocess.run(command, check=True, capture_output=True, timeout=60)

    [start] = cluster.topic(output).earliest_offsets()
    cluster.admin().delete_records({(output, 0): start + 5})
    with pytest.raises(OffsetOutOfRangeError):
        cluster.topic(output).scan(hour(2), hour(4)).count()
