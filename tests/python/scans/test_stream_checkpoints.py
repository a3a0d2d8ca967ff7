"""Tests for streams in scheduled tasks: `stop_at_end`, checkpointing positions, and lost commits."""

from collections.abc import Callable

import pytest

import strandline as sl
from strandline.errors import OffsetOutOfRangeError
from support.waiting import until


@pytest.mark.parametrize("has_group", [False, True])
def test_stop_at_end_returns_the_existing_records(twenty: sl.Topic, producer: sl.Producer, has_group: bool) -> None:
    group_id = twenty.name if has_group else None
    options = {"columns": ["n"], "batch_rows": 3, "max_wait": 600, "group_id": group_id, "stop_at_end": True}
    with twenty.stream("earliest", **options) as stream:
        producer.send(twenty, {"n": 20}, partition=0).result()
        received = [number for batch in stream for number in batch["n"].to_pylist()]
        assert stream.poll(None) is None
        start = "earliest" if has_group else stream.positions
    assert sorted(received) == list(range(20))
    with twenty.stream(start, **options) as stream:
        assert [batch["n"].to_pylist() for batch in stream] == [[20]]


def test_merge_ends_with_its_last_stream(twenty: sl.Topic, topic: sl.Topic) -> None:
    with topic.stream("earliest", stop_at_end=True) as empty, twenty.stream("earliest", stop_at_end=True) as full:
        assert sum(batch.num_rows for _, batch in sl.merge(empty, full)) == 20


def test_stop_at_end_rejects_the_default_start(twenty: sl.Topic) -> None:
    with pytest.raises(ValueError, match='pass start="earliest"'):
        twenty.stream(stop_at_end=True)
    with twenty.stream("latest", stop_at_end=True) as stream:
        assert list(stream) == []


def test_stop_at_end_warns_that_a_committed_start_is_not_committed(
    twenty: sl.Topic, caplog: pytest.LogCaptureFixture
) -> None:
    with twenty.stream(sl.committed(twenty.name), stop_at_end=True) as stream:
        assert sum(batch.num_rows for batch in stream) == 20
    assert "pass group_id=" in caplog.text


def test_group_positions_include_quiet_partitions(twenty: sl.Topic, producer: sl.Producer) -> None:
    twenty.scan(sl.committed(twenty.name)).commit()
    with twenty.stream("earliest", group_id=twenty.name, max_wait=0) as stream:
        assert twenty.scan(stream.positions).count() == 0
        producer.send(twenty, "new", partition=0).result()
        assert next(stream).num_rows == 1
        assert twenty.scan(stream.positions).count() == 0


def test_a_group_stream_reports_deleted_records(cluster: sl.Cluster, twenty: sl.Topic) -> None:
    with twenty.stream("earliest", group_id=f"{twenty.name}-new", strict=True, stop_at_end=True) as stream:
        assert sum(batch.num_rows for batch in stream) == 20

    twenty.scan(sl.committed(twenty.name), limit=2).commit()
    with twenty.stream(group_id=twenty.name) as stream:
        cluster.admin().delete_records({(twenty.name, 0): 4})
        with pytest.raises(OffsetOutOfRangeError, match="deleted records 1 to 4"):
            list(stream)
    with pytest.raises(OffsetOutOfRangeError, match="starts at offset 4"):
        twenty.stream(group_id=twenty.name)


def test_a_slow_batch_reports_its_lost_commit(
    cluster: sl.Cluster, topic: sl.Topic, put: Callable[..., None], caplog: pytest.LogCaptureFixture
) -> None:
    put("row")
    with (
        sl.connect(cluster.bootstrap_servers, max_poll_interval_ms=300, heartbeat_interval_ms=50) as client,
        client.topic(topic.name).stream("earliest", group_id=topic.name, max_wait=0) as stream,
    ):
        next(stream)
        until("the member has left", lambda: not cluster.group(topic.name).describe().members)
        assert next(stream)["offset"].to_pylist() == [0]
    until("the warning is logged", lambda: "lower batch_rows" in caplog.text)
