"""A pipeline keeps the keys of its outputs stable, and its tables equal to their topics."""

from collections.abc import Iterator
from typing import Any

import pandas as pd
import pyarrow as pa
import pytest

import strandline as sl
from support.compaction import EAGER, compact_away
from support.pipelines import pipeline, send, written
from support.waiting import until

COUNT_USERS = "SELECT (SELECT count(*) FROM users) AS ts FROM events"


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster() as cluster:
        yield cluster


def write_keys(cluster: sl.Cluster, keys: pa.Array, key: str | list[str]) -> None:
    send(cluster, [1])

    def query(events: pa.Table) -> pa.Table:
        return pa.table({"id": keys})

    pipeline(cluster, query, window=None, key=key).run(until="latest", check=False)


@pytest.mark.filterwarnings("ignore:.*whole-number floats")
@pytest.mark.parametrize("key", ["id", ["id"]], ids=str)
@pytest.mark.parametrize(
    ("first", "later"),
    [
        (pa.array([7]), pa.array([7.0])),
        (pa.array([7.0]), pa.array([7])),
        (pa.array([7], pa.int32()), pa.array([7])),
    ],
    ids=lambda keys: str(keys.type),
)
def test_a_key_keeps_its_first_type(cluster: sl.Cluster, first: pa.Array, later: pa.Array, key: Any) -> None:
    write_keys(cluster, first, key)
    write_keys(cluster, later, key)
    assert (cluster.topic("out").scan().count(), cluster.topic("out").latest().count()) == (2, 1)


def test_a_nested_key_field_keeps_its_first_type(cluster: sl.Cluster) -> None:
    for number in (7, 7.0):
        write_keys(cluster, pa.array([{"n": number}]), ["id"])
    assert cluster.topic("out").to_pyarrow()["key"].to_pylist() == [b'{"id":{"n":7}}'] * 2


@pytest.mark.parametrize("key", ["id", ["id"]], ids=str)
@pytest.mark.parametrize("later", [7.5, 2.0**53, "7"])
def test_a_key_that_cannot_keep_its_type_stops_the_pipeline(cluster: sl.Cluster, later: Any, key: Any) -> None:
    write_keys(cluster, pa.array([7]), key)
    with pytest.raises(sl.PipelineError, match="key 'id' of topic out changed from the type int64"):
        write_keys(cluster, pa.array([later]), key)
    assert written(cluster, column="id") == [7]


@pytest.mark.filterwarnings("ignore:key. column .id. is float64")
def test_a_pandas_left_join_does_not_change_an_integer_key(cluster: sl.Cluster) -> None:
    def query(events: pd.DataFrame) -> pd.DataFrame:
        return events[["ts"]].merge(pd.DataFrame({"ts": [1], "id": [7]}), how="left").dropna()

    for times in ([1], [1, 2]):
        send(cluster, times)
        pipeline(cluster, query, window=None, key="id").run(until="latest")
    assert cluster.topic("out").latest(key_format="int64").to_pyarrow()["key"].to_pylist() == [7]


def with_users(cluster: sl.Cluster, **options: Any) -> sl.Pipeline:
    inputs = {"events": "in", "users": sl.table("users", **options)}
    return pipeline(cluster, COUNT_USERS, inputs=inputs, window=None)


def add_users(cluster: sl.Cluster, *keys: str | None) -> None:
    with cluster.producer() as producer:
        for key in keys:
            producer.send("users", {"n": 1}, key=key)


def next_count(cluster: sl.Cluster) -> int:
    """Make the running pipeline count its table's rows."""
    earlier = len(written(cluster))
    send(cluster, [1])
    until("the row is written", lambda: len(written(cluster)) > earlier)
    return written(cluster)[-1]


def test_a_table_stops_at_a_record_without_a_key(cluster: sl.Cluster) -> None:
    add_users(cluster, "ada", None)
    send(cluster, [1])
    with pytest.raises(sl.PipelineError, match="offset 1 of users-0, which has no key"):
        with_users(cluster).run(until="latest")

    with_users(cluster, errors="null").run(until="latest")
    assert written(cluster) == [1]


def test_a_running_table_drops_deleted_records(cluster: sl.Cluster) -> None:
    add_users(cluster, "ada", "bob")
    cluster.create_topic("in")
    with with_users(cluster).start():
        assert next_count(cluster) == 2
        cluster.admin().delete_records({("users", 0): 1})
        assert next_count(cluster) == 1


def test_a_running_table_stops_if_retention_may_have_deleted_a_row(cluster: sl.Cluster) -> None:
    cluster.create_topic("users", retention_ms=86_400_000)
    add_users(cluster, "ada", "bob")
    cluster.create_topic("in")
    live = with_users(cluster).start()
    assert next_count(cluster) == 2

    cluster.admin().delete_records({("users", 0): 1})
    send(cluster, [1])
    with pytest.raises(sl.PipelineError, match="has lost the keys that did not change"):
        live.wait(60)


def test_an_idle_table_does_not_miss_a_compacted_tombstone() -> None:
    with sl.Cluster(clock="manual") as cluster:
        users = cluster.create_topic("users", config=EAGER)
        add_users(cluster, "ada", "filler")
        cluster.create_topic("in")
        with with_users(cluster).start():
            assert next_count(cluster) == 2
            compact_away(cluster, users, "ada")
            assert next_count(cluster) == 1
