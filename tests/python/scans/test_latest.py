"""Tests for `Topic.latest`, which reads the last record of each key."""

import pickle
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest
from hypothesis import HealthCheck, Phase, given, settings, strategies as st

import strandline as sl
from strandline.errors import OffsetOutOfRangeError

# A key, a partition, a timestamp, and whether it is a tombstone.
RECORDS = st.tuples(
    st.sampled_from([None, b"", b"a", b"b", b"\xff"]), st.integers(0, 2), st.integers(0, 5), st.booleans()
)
DAY = 1_767_225_600_000


def rows(scan: sl.Scan) -> list[tuple[Any, ...]]:
    return scan.to_polars().rows()


@settings(
    max_examples=30, deadline=None, suppress_health_check=list(HealthCheck), derandomize=True, phases=[Phase.generate]
)
@given(
    transactions=st.lists(st.tuples(st.lists(RECORDS, min_size=1, max_size=12), st.booleans()), max_size=3),
    as_of=st.none() | st.integers(0, 6),
    compression=st.sampled_from(["none", "lz4"]),
)
def test_latest_matches_dict_model(
    cluster: sl.Cluster,
    new_topic: Callable[..., sl.Topic],
    transactions: list[tuple[list[Any], bool]],
    as_of: int | None,
    compression: str,
) -> None:
    topic, last, number = new_topic(3, retention_ms=-1), {}, 0
    with cluster.producer(transactional_id=topic.name, compression_type=compression) as producer:
        for records, commits in transactions:
            with suppress(LookupError), producer.transaction():
                for key, partition, time, is_tombstone in records:
                    number += 1
                    value = None if is_tombstone else str(number)
                    producer.send(topic, value, key=key, partition=partition, timestamp=DAY + time)
                    if commits and key is not None and (as_of is None or time < as_of):
                        last[key, partition] = (time, partition, value)
                producer.flush()
                if not commits:
                    raise LookupError
    newest = {key: value for (key, _), (_, _, value) in sorted(last.items(), key=lambda item: item[1][:2])}
    expected = sorted((key, value) for key, value in newest.items() if value is not None)
    # The model skips records without a key.
    options = {"value_format": "text", "columns": ["key", "value"], "errors": "null"}
    scan = topic.latest(None if as_of is None else DAY + as_of, **options)
    assert (sorted(rows(scan)), scan.count()) == (expected, len(expected))
    assert [row for part in scan.splits(3) for row in rows(part)] == rows(scan)


def test_latest_supports_all_scan_operations(cluster: sl.Cluster, new_topic: Callable[..., sl.Topic]) -> None:
    topic = new_topic(retention_ms=-1)
    with cluster.producer() as producer:
        for n in range(4000):
            # Superseded records are never decoded, so they can be invalid.
            producer.send(topic, {"n": n} if n >= 2000 else b"\xff", key=str(n % 2000), timestamp=DAY + n)
    scan = sl.connect(cluster.bootstrap_servers).topic(topic.name).latest(value_format="auto", columns=["n"])
    assert rows(pickle.loads(pickle.dumps(scan))) == [(n,) for n in range(2000, 4000)]
    assert (rows(scan.head(1)), rows(scan.tail(2))) == ([(2000,)], [(3998,), (3999,)])
    assert (scan.since(DAY + 3990).count(), scan.positions) == (10, {0: 4000})
    assert rows(topic.latest(limit=1, value_format="json", columns=["n"])) == [(2000,)]
    assert scan.to_duckdb().sum("n").fetchall() == [(sum(range(2000, 4000)),)]
    with pytest.raises(ValueError, match="ends at a time"):
        _ = topic.latest("2026-01-01 00:00:01").positions
    with pytest.raises(ValueError, match="as_of is 'soon'"):
        topic.latest("soon")


def test_latest_raises_after_retention(cluster: sl.Cluster, topic: sl.Topic, put: Callable[..., None]) -> None:
    cluster.admin().alter_configs(topic=topic.name, set={"retention.ms": 604_800_000})
    put("1", "2", key="a")
    cluster.admin().delete_records({(topic.name, 0): 1})
    query = f'SELECT count(*) FROM latest."{topic.name}"'
    for read in (topic.latest, lambda: cluster.sql(query), lambda: cluster.sql(query, start="1h")):
        with pytest.raises(OffsetOutOfRangeError, match='offset 1, so keys may be missing: pass start="earliest"'):
            read()

    assert cluster.sql(query, start="earliest").fetchall() == [(1,)]
    assert topic.latest(start="earliest").count() == 1
    assert topic.latest(start=1).count() == 1


def test_latest_does_not_raise_after_pipeline_reset(
    cluster: sl.Cluster, topic: sl.Topic, put: Callable[..., None]
) -> None:
    put({"id": "a"})
    output = f"{topic.name}-out"
    cluster.create_topic(output, retention_ms="7d")
    pipeline = cluster.pipeline(topic.name, "SELECT id FROM t", inputs={"t": topic}, output=output, key="id")
    pipeline.run(until="latest")
    pipeline.reset(clear=True)
    pipeline.run(until="latest")
    assert cluster.topic(output).earliest_offsets() != [0]
    assert cluster.topic(output).latest().count() == 1
    cluster.admin().delete_records({(output, 0): -1})
    with pytest.raises(OffsetOutOfRangeError, match="keys may be missing"):
        cluster.topic(output).latest()


def test_latest_reports_keys_removed_by_compaction() -> None:
    with sl.Cluster(clock="manual") as cluster, cluster.producer() as producer:
        compact = {"cleanup.policy": "compact", "segment.ms": 1000, "min.cleanable.dirty.ratio": 0.01}
        topic = cluster.create_topic("prices", config=compact)
        for key in ("a", "b"):
            producer.send(topic, "1", key=key).result()
        earlier = topic.latest(value_format="text")
        cluster.clock.advance("1s")
        moment = cluster.clock.now
        producer.send(topic, "2", key="a").result()
        assert topic.latest(moment).count() == 2
        cluster.clock.advance("2s")
        producer.send(topic, "1", key="c").result()
        cluster.clock.advance("15s")
        assert (topic.scan().count(), topic.latest().count(), topic.latest(cluster.clock.now).count()) == (3, 3, 3)
        with pytest.raises(OffsetOutOfRangeError, match="compaction has removed records of topic prices"):
            topic.latest(moment)
        assert topic.latest(moment, start="earliest").count() == 1
        with pytest.raises(OffsetOutOfRangeError, match="compaction replaced 1 of the selected records"):
            earlier.to_pyarrow()


def test_latest_does_not_raise_with_infinite_retention(cluster: sl.Cluster, new_topic: Callable[..., sl.Topic]) -> None:
    topic = new_topic(retention_ms=-1)
    with cluster.producer() as producer:
        producer.send_table(topic, [{"id": "a", "n": 1}, {"id": "a", "n": 2}], key="id")
    cluster.admin().delete_records({(topic.name, 0): 1})
    assert topic.latest().count() == 1


def test_a_record_without_a_key_raises_unless_errors_are_tolerated() -> None:
    with sl.Cluster() as cluster:
        with cluster.producer() as producer:
            producer.send("stock", {"left": 5}, key="tea")
            producer.send("stock", {"left": 4})
        topic = cluster.topic("stock")
        query = 'SELECT count(*) AS n FROM latest.stock WHERE "left" > 0'

        for read in (topic.latest, lambda: cluster.sql(query), lambda: cluster.view("v", query).run(until="latest")):
            with pytest.raises((ValueError, sl.JobError), match="offset 1 of stock-0 has no key"):
                read()

        assert topic.latest(errors="null").count() == topic.latest(keys=["tea"]).count() == 1
        assert cluster.sql(query, errors="null").fetchall() == [(1,)]
        cluster.view("v", query, errors="null").run(until="latest")
        assert cluster.sql("FROM views.v").fetchall() == [(1,)]
