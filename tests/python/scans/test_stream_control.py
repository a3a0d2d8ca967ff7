"""Tests for stream control (pause, seek and callbacks), exactly-once processing, tombstones and strict starts."""

import json
import math
import pickle
from contextlib import suppress
from typing import Any

import pyarrow as pa
import pytest

import strandline as sl
from strandline import errors
from support.pipelines import CrashError, send, settle, written
from support.waiting import until

OPTIONS: dict[str, Any] = {"value_format": "json", "columns": ["ts"], "max_wait": 0}


def take(stream: sl.Stream, count: int) -> list[int]:
    times: list[int] = []
    while len(times) < count:
        batch = stream.poll(60)
        assert batch is not None, times
        times += batch["ts"].to_pylist()
    return times


def test_a_transaction_commits_the_offsets_of_a_stream(cluster: sl.Cluster) -> None:
    send(cluster, range(6), topic="once-in")
    options = {**OPTIONS, "group_id": "once", "commit": False, "batch_rows": 2}
    for fails in (False, True, False, False):
        with (
            cluster.producer(transactional_id="once") as producer,
            cluster.topic("once-in").stream("earliest", **options) as stream,
            suppress(CrashError),
            producer.transaction() as transaction,
        ):
            producer.send_table("once-out", next(stream))
            transaction.send_offsets(stream)
            if fails:
                raise CrashError
        settle(cluster, "once")
    assert written(cluster, "once-out") == list(range(6))


@pytest.mark.parametrize(("options", "message"), [({}, "has no group"), ({"group_id": "own"}, "commit=False")])
def test_send_offsets_rejects_groupless_or_auto_commit_stream(cluster: sl.Cluster, options: Any, message: str) -> None:
    send(cluster, [1], topic="refused")
    with (
        cluster.producer(transactional_id="refused") as producer,
        cluster.topic("refused").stream(**options) as stream,
        producer.transaction() as transaction,
        pytest.raises(errors.InvalidRequestError, match=message),
    ):
        transaction.send_offsets(stream)


def test_pause_and_seek_lose_no_row(cluster: sl.Cluster) -> None:
    topic = cluster.create_topic("steered", num_partitions=2)
    send(cluster, [0, 1, 2], 0, topic.name)
    send(cluster, [10, 11], 1, topic.name)
    with topic.stream("earliest", **OPTIONS) as stream:
        stream.pause([0])
        assert (take(stream, 2), stream.poll(0.05), stream.paused()) == ([10, 11], None, [0])
        assert (stream.positions, stream.latest_offsets()) == ({0: 0, 1: 2}, {0: 3, 1: 2})
        stream.resume()
        assert take(stream, 3) == [0, 1, 2]
        stream.seek(json.loads(json.dumps({0: 1})))
        assert (stream.positions, take(stream, 2)) == ({0: 1, 1: 2}, [1, 2])
        with pytest.raises(errors.InvalidRequestError, match="not assigned"):
            stream.seek({7: 0})


def test_callbacks_can_seek_and_commit(cluster: sl.Cluster) -> None:
    topic, seen = cluster.create_topic("called", num_partitions=2), []
    for partition in range(2):
        send(cluster, [0, 1], partition, topic.name)

    def on_assign(partitions: list[sl.TopicPartition]) -> None:
        if not seen:
            first.seek({partition.partition: 1 for partition in partitions})
        seen.append("assigned")

    def on_revoke(_: list[sl.TopicPartition]) -> None:
        first.commit()
        seen.append("revoked")

    options = {**OPTIONS, "group_id": "called", "commit": False}
    with topic.stream("earliest", **options, on_assign=on_assign, on_revoke=on_revoke) as first:
        assert take(first, 2) == [1, 1]
        with topic.stream("earliest", **options) as second:

            def is_shared() -> bool:
                assert (first.poll(0.02), second.poll(0.02)) == (None, None)
                return bool(second.assignment())

            until("the second stream has a partition", is_shared)
            assert second.poll(0.2) is None
    assert seen[:2] == ["assigned", "revoked"]


def test_merged_streams_take_turns_until_all_are_closed(cluster: sl.Cluster) -> None:
    send(cluster, range(500), topic="busy")
    send(cluster, [7], topic="calm")
    streams = [cluster.topic(name).stream("earliest", **OPTIONS, batch_rows=1) for name in ("busy", "calm")]
    found: dict[str, list[int]] = {"busy": [], "calm": []}
    for stream, batch in sl.merge(*streams):
        found[stream.topic] += batch["ts"].to_pylist()
        if stream.positions == stream.latest_offsets():
            stream.close()
    assert found == {"busy": list(range(500)), "calm": [7]}


def test_tombstones_and_nan_are_written_and_read(cluster: sl.Cluster) -> None:
    rows = pa.table(
        {"id": ["a", "b", "c", "d"], "x": [math.inf, 1.0, None, math.nan], "gone": [False, True, None, False]}
    )
    with cluster.producer() as producer:
        assert not producer.send_table("marked", rows, key="id", tombstones="gone", allow_nan=True, keep=False).failed
        with pytest.raises(ValueError, match="must contain booleans"):
            producer.send_table("marked", rows, tombstones="x")
    topic = cluster.topic("marked")
    assert topic.to_pyarrow()["value"].to_pylist() == [b'{"x":Infinity}', None, b'{"x":null}', b'{"x":NaN}']
    scan = pickle.loads(pickle.dumps(topic.scan(value_format="json", columns=["x"], tombstones="gone")))
    expected = "{'x': [inf, None, None, nan], 'gone': [False, True, False, False]}"
    assert str(scan.to_pyarrow().to_pydict()) == expected
    with topic.stream("earliest", value_format="json", columns=["x"], tombstones="gone", batch_rows=4) as stream:
        assert str(next(stream).to_pydict()) == expected


@pytest.mark.parametrize("start", [1, 6, {0: 1}, [6]])
def test_a_strict_start_outside_the_log_is_an_error(cluster: sl.Cluster, start: Any) -> None:
    topic = cluster.topic("strict")
    if topic.name not in cluster.admin().list_topics():
        send(cluster, range(5), topic=topic.name)
        cluster.admin().delete_records({sl.TopicPartition(topic.name, 0): 2})
    for read in (topic.scan, topic.stream):
        with pytest.raises(errors.OffsetOutOfRangeError):
            read(start, strict=True)
    assert [topic.scan(offset, strict=True).count() for offset in (2, 5)] == [3, 0]
