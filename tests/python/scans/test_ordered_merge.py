"""`sl.merge(time=...)`. The oracle sorts the whole input, after dropping the rows that are late in their partition."""

import datetime as dt
import random
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import islice
from typing import Any

import polars as pl
import pyarrow as pa
import pytest

import strandline as sl
from strandline._merging import reader
from support.waiting import until

Merged = Iterable[tuple[sl.Stream, pa.RecordBatch]]


@pytest.fixture
def own() -> Iterator[sl.Cluster]:
    with sl.Cluster() as cluster:
        yield cluster


def send(cluster: sl.Cluster, topic: str, times: Iterable[Any], partition: int = 0) -> None:
    with cluster.producer(linger_ms=0) as producer:
        producer.send_table(topic, [{"ts": time} for time in times], partition=partition)


def live(cluster: sl.Cluster, topic: str, **options: Any) -> sl.Stream:
    return cluster.topic(topic).stream("earliest", value_format="json", max_wait=0, **options)


def bounded(cluster: sl.Cluster, topic: str, **options: Any) -> sl.Stream:
    return live(cluster, topic, stop_at_end=True, **options)


def values(merged: Merged, column: str = "ts") -> Iterator[Any]:
    return (value for _, batch in merged for value in batch[column].to_pylist())


def committed(cluster: sl.Cluster, topic: str) -> dict[int, int]:
    ranges = cluster.topic(topic).scan(sl.committed("g")).ranges
    return {partition: start for partition, (start, _) in ranges.items()}


def fill(cluster: sl.Cluster, rng: random.Random) -> pl.DataFrame:
    """Send shuffled rows with many ties to two topics, whose last partitions stay empty. Return them in log order."""
    rows = pl.DataFrame(
        {
            "id": range(600),
            "ts": [index // 4 + rng.randrange(8) for index in range(600)],
            "topic": rng.choices("ab", [3, 1], k=600),
            "part": [rng.randrange(2) for _ in range(600)],
        }
    )
    # Transactions leave a marker at the end of each partition.
    with cluster.producer(transactional_id="fill") as producer:
        for topic in "ab":
            cluster.create_topic(topic, num_partitions=3)
            with producer.transaction():
                producer.send_table(topic, rows.filter(topic=topic), partition="part")
    until("the rows are visible", lambda: sum(cluster.topic(name).scan().count() for name in "ab") == 600)
    return rows


@pytest.mark.filterwarnings("ignore:merge .* late rows")
@pytest.mark.parametrize(("batch_rows", "lateness"), [(5, 7), (17, 3), (1000, 3), (40, 0), (50, None)])
def test_order_equals_a_sort_of_the_whole_input(
    own: sl.Cluster, monkeypatch: pytest.MonkeyPatch, batch_rows: int, lateness: int | None
) -> None:
    monkeypatch.setattr(reader, "READ_AHEAD_BYTES", 8000)
    rows = fill(own, random.Random(batch_rows))
    if lateness is not None:
        rows = rows.filter(pl.col("ts") >= pl.col("ts").cum_max().over("topic", "part") - lateness)
    expected = rows.sort("ts", "topic", "part", "id").select("topic", "id").rows()

    streams = [bounded(own, topic, batch_rows=batch_rows) for topic in "ab"]
    merged = sl.merge(*streams, time="ts", lateness=None if lateness is None else f"{lateness}ms")
    assert [(stream.topic, id) for stream, batch in merged for id in batch["id"].to_pylist()] == expected


@pytest.mark.parametrize("commits_explicitly", [False, True])
def test_commits_cover_only_yielded_rows(own: sl.Cluster, commits_explicitly: bool) -> None:
    rng = random.Random(3)
    ids = fill(own, rng).partition_by("topic", "part", as_dict=True)
    received: set[int] = set()
    for batch_count in (1, 30, 60, None):
        with bounded(own, "a", group_id="g", batch_rows=20) as a, bounded(own, "b", group_id="g", batch_rows=20) as b:
            merged = sl.merge(a, b, time="ts", lateness="7ms")
            received |= {*values(islice(merged, batch_count), "id")}
            for stream in (a, b) if commits_explicitly else ():
                stream.commit()
                assert committed(own, stream.topic) == stream.positions

        for (topic, partition), rows in ids.items():
            assert {*rows["id"][: committed(own, topic)[partition]]} <= received
    assert len(received) == 600
    assert [own.topic(topic).scan(sl.committed("g")).count() for topic in "ab"] == [0, 0]


@pytest.mark.parametrize("ending", ["break", "close", "exception"])
def test_ending_a_merge_commits_all_but_its_last_batch(own: sl.Cluster, ending: str) -> None:
    send(own, "a", [1, 3, 5, 7])
    send(own, "b", [2, 4, 6])
    with suppress(ZeroDivisionError), bounded(own, "a", group_id="g") as a, bounded(own, "b", group_id="g") as b:
        merged = sl.merge(a, b, time="ts")
        assert [*islice(values(merged), 5)] == [1, 2, 3, 4, 5]
        if ending == "break":
            del merged
        elif ending == "exception":
            raise ZeroDivisionError
    assert (committed(own, "a"), committed(own, "b")) == ({0: 2}, {0: 2})


@pytest.mark.parametrize("commit", [True, False])
def test_merge_commits_while_it_yields_a_backlog(
    own: sl.Cluster, monkeypatch: pytest.MonkeyPatch, commit: bool
) -> None:
    now = [0.0]
    monkeypatch.setattr(reader, "monotonic", lambda: now[0])
    send(own, "a", [1, 3, 5, 7])
    send(own, "b", [2, 4, 6])
    with bounded(own, "a", group_id="g", commit=commit) as a:
        times = values(sl.merge(a, bounded(own, "b"), time="ts"))
        assert [*islice(times, 3)] == [1, 2, 3]
        now[0] += reader.COMMIT_INTERVAL
        assert next(times) == 4
        assert committed(own, "a") == {0: 2 if commit else 0}
    assert committed(own, "a") == {0: 2 if commit else 0}


def test_transaction_commits_only_yielded_rows(own: sl.Cluster) -> None:
    send(own, "a", [1, 3, 5])
    send(own, "b", [2, 4])
    a = bounded(own, "a", group_id="g", commit=False)
    merged = sl.merge(a, bounded(own, "b"), time="ts")
    assert [*islice(values(merged), 3)] == [1, 2, 3]
    with own.producer(transactional_id="t") as producer, producer.transaction() as transaction:
        transaction.send_offsets(a)
    until("the yielded rows are committed", lambda: committed(own, "a") == {0: 2})


@pytest.mark.parametrize("retries", [False, True])
def test_an_abort_never_skips_merged_rows(own: sl.Cluster, retries: bool) -> None:
    send(own, "a", [1, 3, 5])
    send(own, "b", [2, 4])
    streams = [bounded(own, topic, group_id=topic, commit=False) for topic in "ab"]
    producer = own.producer(transactional_id="t")
    failures = [2]

    def copy(batch: pa.RecordBatch) -> None:
        with producer.transaction() as transaction:
            producer.send_table("copy", batch.select(["ts"]))
            if batch["ts"].to_pylist() == failures:
                raise LookupError(failures.pop())
            for stream in streams:
                transaction.send_offsets(stream)

    def run() -> None:
        for _, batch in sl.merge(*streams, time="ts"):
            try:
                copy(batch)
            except LookupError:
                if retries:
                    copy(batch)

    if not retries:
        with pytest.raises(sl.errors.TransactionAbortableError):
            run()
    run()
    assert own.topic("copy").to_polars(value_format="json")["ts"].to_list() == [1, 2, 3, 4, 5]


@pytest.mark.parametrize("time", [None, "ts"])
def test_a_merge_repeats_the_batch_whose_loop_raised(own: sl.Cluster, time: str | None) -> None:
    send(own, "a", range(6))
    failures = [2]
    seen = []
    with bounded(own, "a", group_id="g", batch_rows=2) as stream:
        for _ in range(2):
            with suppress(LookupError):
                for _, batch in sl.merge(stream, time=time):
                    if failures and failures[0] in batch["ts"].to_pylist():
                        raise LookupError(failures.pop())
                    seen += batch["ts"].to_pylist()
    assert seen == [*range(6)]


def test_abandoned_merge_returns_its_buffered_rows_to_the_streams(own: sl.Cluster) -> None:
    send(own, "a", [1, 3, 5])
    send(own, "b", [2, 4])
    a, b = bounded(own, "a"), bounded(own, "b")
    assert next(values(sl.merge(a, b, time="ts"))) == 1

    merged = sl.merge(a, b, time="ts")
    assert next(merged)[1]["ts"].to_pylist() == [2]
    assert next(a)["ts"].to_pylist() == [3, 5]
    with pytest.raises(sl.errors.InvalidRequestError, match="one of its streams was read"):
        next(merged)
    assert next(b)["ts"].to_pylist() == [4]


def test_a_stream_that_was_moved_back_is_no_longer_at_its_end(own: sl.Cluster) -> None:
    send(own, "a", [1])
    stream = bounded(own, "a")
    assert len(list(stream)) == 1
    stream._native.seek({0: 0})
    assert not stream._native.is_at_end


def test_closing_a_stream_ends_its_rows_and_keeps_its_positions(own: sl.Cluster) -> None:
    send(own, "a", [1, 3, 5])
    send(own, "b", [2, 4])
    a, b = bounded(own, "a"), bounded(own, "b")
    times = values(sl.merge(a, b, time="ts"))
    assert next(times) == 1
    a.close()
    assert [*times] == [2, 4]
    assert a.positions == {0: 1}


def test_partitions_that_are_far_ahead_are_paused(own: sl.Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reader, "READ_AHEAD_BYTES", 10_000)
    monkeypatch.setattr(reader, "MEMORY_LIMIT", 40_000)
    own.create_topic("a", num_partitions=2)
    send(own, "a", range(3000, 6000), partition=0)
    send(own, "a", range(3000), partition=1)
    send(own, "b", range(6000, 9000))

    def merged(**options: Any) -> list[int]:
        return [*values(sl.merge(*(bounded(own, topic, batch_rows=100) for topic in "ab"), time="ts", **options))]

    assert merged(lateness=0) == [*range(9000)]
    with pytest.raises(MemoryError, match="set lateness="):
        merged()


def test_live_merge_continues_without_an_idle_partition_whose_old_rows_are_then_late(own: sl.Cluster) -> None:
    own.create_topic("a", num_partitions=2)
    with own.producer(transactional_id="t") as producer, producer.transaction():
        producer.send_table("a", [{"ts": 10}, {"ts": 30}], partition=0)
    send(own, "b", [20])
    times = values(sl.merge(live(own, "a"), live(own, "b"), time="ts", lateness="5ms", idle="100ms"))
    assert [*islice(times, 3)] == [10, 20, 30]

    send(own, "a", [25, 40], partition=1)
    with pytest.warns(UserWarning, match="skips late rows, starting with the record at offset 0 of a-1"):
        assert next(times) == 40


def test_live_merge_waits_for_a_silent_partition_and_ends_when_closed(own: sl.Cluster) -> None:
    send(own, "a", [10, 30])
    own.create_topic("b")
    a, b = live(own, "a"), live(own, "b")
    times = values(sl.merge(a, b, time="ts", lateness=0))
    with ThreadPoolExecutor(1) as pool, a, b:
        first = pool.submit(lambda: [*islice(times, 2)])
        until("the first topic has been read", lambda: a._handle.positions == {0: 2})
        send(own, "b", [5, 20])
        assert first.result(30) == [5, 10]
        rest = pool.submit(lambda: [*times])
        a.close()
        b.close()
        assert rest.result(30) == []


def test_pace_uses_one_clock_for_all_streams(own: sl.Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    slept = [0.0]
    monkeypatch.setattr(reader, "monotonic", lambda: sum(slept))
    monkeypatch.setattr(reader, "sleep", lambda seconds: slept.append(max(seconds, 1e-6)))
    send(own, "a", [60_000, 60_000, 120_000, 300_000])
    send(own, "b", [180_000])

    merged = sl.merge(bounded(own, "a"), bounded(own, "b"), time="ts", pace=60)
    arrivals = [(round(sum(slept), 3), batch.num_rows) for _, batch in merged]
    assert arrivals == [(0, 2), (1, 1), (2, 1), (4, 1)]


def test_times_of_different_types_are_compared_at_full_precision(own: sl.Cluster) -> None:
    send(own, "text", ["2026-03-02T12:00:00.000000003Z", "2026-03-02T13:00:00.000000001+01:00"])
    noon = int(dt.datetime(2026, 3, 2, 12, tzinfo=dt.UTC).timestamp())
    send(own, "numbers", [noon * 10**9 + 2])
    merged = sl.merge(bounded(own, "text"), bounded(own, "numbers"), time="ts", unit="ns")
    assert [(stream.topic, batch["offset"][0].as_py()) for stream, batch in merged] == [
        ("text", 1),
        ("numbers", 0),
        ("text", 0),
    ]


def test_batches_of_one_stream_may_differ_in_schema(own: sl.Cluster) -> None:
    send(own, "a", [1, 3])
    stream = live(own, "a", batch_rows=2)
    with own.producer() as producer:
        producer.send("a", {"ts": 2, "note": "new"})
        producer.send("a", {"ts": 100})
    rows = (row for _, batch in sl.merge(stream, time="ts", lateness="5ms") for row in batch.to_pylist())
    assert [(row["ts"], row.get("note")) for row in islice(rows, 3)] == [(1, None), (2, "new"), (3, None)]


def test_group_that_moves_partitions_raises(own: sl.Cluster) -> None:
    own.create_topic("a", num_partitions=2)
    send(own, "a", [1, 5], partition=0)
    send(own, "a", [2, 6], partition=1)
    with ThreadPoolExecutor(1) as pool, live(own, "a", group_id="g") as first:
        times = values(sl.merge(first, time="ts", lateness=0, idle=None))
        assert [*islice(times, 2)] == [1, 2]
        with live(own, "a", group_id="g", commit=False) as second:
            reading = pool.submit(lambda: [*second])
            with pytest.raises(sl.errors.InvalidRequestError, match="give each merge its own group"):
                next(times)
        reading.result(30)
    assert committed(own, "a") == {0: 1, 1: 1}


def test_invalid_arguments_and_times_raise(own: sl.Cluster) -> None:
    send(own, "a", [1, None])
    send(own, "seconds", [1_700_000_000])
    with pytest.raises(ValueError, match=r"has no end, .* set lateness="):
        sl.merge(live(own, "a"), time="ts")
    with pytest.raises(ValueError, match='add "partition" and "offset"'):
        sl.merge(bounded(own, "a", columns=["ts"]), time="ts")
    with pytest.raises(ValueError, match="require time"):
        sl.merge(bounded(own, "a"), pace=2)
    with pytest.raises(ValueError, match="pace is 0"):
        sl.merge(bounded(own, "a"), time="ts", pace=0)
    with pytest.raises(ValueError, match="time is 'at', but the stream of 'a' has the columns"):
        next(sl.merge(bounded(own, "a"), time="at"))
    with pytest.raises(ValueError, match='pass unit="s"'):
        next(sl.merge(bounded(own, "seconds"), time="ts"))

    stream = bounded(own, "a")
    with pytest.raises(ValueError, match="offset 1 of a-0 has no valid event time"):
        next(sl.merge(stream, time="ts"))
    assert [*values(sl.merge(stream, time="record:timestamp"))] == [1, None]
