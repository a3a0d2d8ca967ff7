"""What a notebook does between two cells must not give wrong rows without a sign."""

import datetime as dt
from collections.abc import Iterator
from typing import Any

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import strandline as sl
from strandline.testing import KafkaTopic

START = 1_600_000_000_000


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster(clock="manual") as cluster:
        cluster.create_topic("t", retention_ms=-1)
        yield cluster


@pytest.fixture
def producer(cluster: sl.Cluster) -> sl.Producer:
    return cluster.producer(linger_ms=0)


def test_offsets_are_not_committed_for_a_topic_that_was_created_again(
    cluster: sl.Cluster, producer: sl.Producer
) -> None:
    producer.send("t", "a").result()
    scan = cluster.topic("t").scan(sl.committed("nightly"))
    cluster.admin().delete_topics(["t"])
    cluster.create_topic("t")
    with pytest.raises(sl.KafkaError, match="created again"):
        scan.commit()


def test_the_warning_about_retention_follows_the_topic(cluster: sl.Cluster, producer: sl.Producer) -> None:
    producer.send("t", "a", timestamp=START).result()
    cluster.admin().alter_configs(topic="t", set={"retention.ms": 1_000})
    cluster.clock.advance("3s")
    with pytest.warns(UserWarning, match="retention may delete it"):
        producer.send("t", "b", timestamp=START)


@pytest.mark.parametrize(("usual", "rare"), [(None, 5), ([], [1]), ({"a": None}, {"a": True})])
def test_a_value_that_becomes_text_is_reported(
    cluster: sl.Cluster, producer: sl.Producer, usual: Any, rare: Any
) -> None:
    producer.send_table("t", [{"id": n, "x": rare if n == 777 else usual} for n in range(3_000)])
    with pytest.warns(UserWarning, match="column x had no value"):
        list(cluster.topic("t").scan(value="json").to_batches())
    with pytest.warns(UserWarning, match="column x had no value"):
        pa.table(cluster.topic("t").scan(value="json"))
    with (
        cluster.topic("t").stream(777, value="json", max_wait=0) as stream,
        pytest.warns(UserWarning, match="column x"),
    ):
        next(stream)


@pytest.mark.parametrize("group_id", [None, "later"])
def test_a_stream_waits_for_its_start_time(cluster: sl.Cluster, producer: sl.Producer, group_id: str | None) -> None:
    start = np.datetime64(START + 5, "ms")
    with cluster.topic("t").stream(start, value="json", headers=False, max_wait=0, group_id=group_id) as stream:
        producer.send_table("t", [{"n": n, "at": START + n} for n in (0, 9, 1)], timestamp="at")
        batch = next(stream)
        assert (batch["n"].to_pylist(), "headers" in batch.schema.names) == ([9, 1], False)


def test_float_keys_from_a_null_are_refused_in_each_form(producer: sl.Producer) -> None:
    frame = pd.DataFrame({"id": [1, None], "v": [1, 2]})
    for data in (frame.set_index("id"), frame.to_dict("records"), frame.astype({"id": "category"})):
        with pytest.raises(ValueError, match="made floats of integers"):
            producer.send_table("t", data, key="id")


def test_timestamps_of_a_table(cluster: sl.Cluster, producer: sl.Producer) -> None:
    with pytest.warns(UserWarning, match="multiply seconds"):
        producer.send_table("t", [{"at": START // 1_000, "a": 1}], timestamp="at")
    producer.send_table("t", [{"at": np.datetime64("2020-01-01"), "a": 1}], timestamp="at")
    assert cluster.topic("t").to_polars(progress=False)["timestamp"].dt.year().to_list() == [1970, 2020]


def test_a_masked_value_is_null(cluster: sl.Cluster, producer: sl.Producer) -> None:
    row = {"a": np.ma.array([1, 2], mask=[0, 1])}
    for data in ([row], pd.DataFrame([row])):
        producer.send_table("t", data)
    assert cluster.topic("t").to_pyarrow()["value"].to_pylist() == [b'{"a":[1,null]}'] * 2


def test_the_positions_of_a_tail_have_all_partitions(cluster: sl.Cluster, producer: sl.Producer) -> None:
    topic = cluster.create_topic("parts", partitions=3)
    producer.send_table("parts", [{"p": n % 2, "n": n} for n in range(6)], partition="p")
    assert topic.tail(1).positions == {0: 3, 1: 3, 2: 0}


def test_positions_never_go_back(cluster: sl.Cluster, producer: sl.Producer) -> None:
    topic, nightly = cluster.topic("t"), sl.committed("nightly")
    producer.send("t", "a").result()
    older = topic.scan(nightly)
    with cluster.producer(transactional_id="open") as other, other.transaction():
        other.send("t", "b").result()
        producer.send("t", "c").result()
        assert topic.scan([3]).positions == topic.stream([3]).positions == {0: 3}
        topic.scan(nightly, isolation="read_uncommitted").commit()
        for scan in (topic.scan(nightly), older):
            scan.commit()
            assert cluster.admin().list_offsets("nightly")["t", 0].offset == 3


def test_names_that_would_become_one_are_reported(cluster: sl.Cluster, producer: sl.Producer) -> None:
    with pytest.raises(ValueError, match="two fields are named '1'"):
        producer.send_table("t", [{1: "a", "1": "b"}])
    producer.send("t", {"Key": 1}).result()
    with pytest.warns(UserWarning, match="Key means the column key"):
        cluster.topic("t").scan(value="json").to_duckdb()


def test_old_records_warn_if_the_retention_cannot_be_read(cluster: sl.Cluster, producer: sl.Producer) -> None:
    cluster.brokers[0].fail_requests("DescribeConfigs", error="TOPIC_AUTHORIZATION_FAILED", times=1)
    with pytest.warns(UserWarning, match="retention.ms of the topic could not be read"):
        producer.send("t", "v", timestamp=START).result()


@pytest.mark.parametrize("position", [{0: START}, [START]])
def test_a_time_is_no_offset_of_a_partition(cluster: sl.Cluster, position: Any) -> None:
    for side in ("start", "end"):
        with pytest.raises(ValueError, match="looks like a time"):
            cluster.topic("t").scan(**{side: position})


def test_a_float_key_that_has_passed_through_another_library_warns(producer: sl.Producer) -> None:
    frame = pd.DataFrame({"id": [7, None], "n": [1, 2]})
    for converted in (pa.Table.from_pandas(frame), pl.from_pandas(frame)):
        with pytest.warns(UserWarning, match="floats of integers"):
            producer.send_table("t", converted, key="id")


@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_waiting_for_messages_ends_if_no_broker_runs(cluster: sl.Cluster, fault: str) -> None:
    getattr(cluster.brokers[0], fault)()
    with pytest.raises(AssertionError, match="no broker ran"):
        KafkaTopic("t", cluster).messages(1, timeout=0.1)


class TestOutage:
    @pytest.fixture(scope="class")
    @staticmethod
    def _down(kafka_cluster: sl.Cluster) -> None:
        kafka_cluster.brokers[0].kill()

    @pytest.mark.usefixtures("_down")
    @pytest.mark.parametrize("_turn", [1, 2])
    def test_a_fixture_of_a_class_keeps_a_broker_down(self, kafka_cluster: sl.Cluster, _turn: int) -> None:
        assert not kafka_cluster.brokers[0].is_running


def test_the_broker_runs_after_that_class(kafka_cluster: sl.Cluster) -> None:
    assert kafka_cluster.brokers[0].is_running


def test_dicts_keep_nan_and_infinity(cluster: sl.Cluster, producer: sl.Producer) -> None:
    producer.send_table("t", [{"a": float("nan")}, {"a": float("inf")}, {"a": 1}], allow_nan=True)
    assert [message.value for message in KafkaTopic("t", cluster).messages()] == [
        b'{"a":NaN}',
        b'{"a":Infinity}',
        b'{"a":1.0}',
    ]


@pytest.mark.parametrize(
    ("first", "second", "texts"),
    [
        (dt.date(2020, 1, 1), dt.datetime(2020, 1, 1, 5), ["2020-01-01", "2020-01-01T05:00:00"]),
        (1.5, True, [1.5, True]),
        ("abc", b"a", ["abc", "61"]),
    ],
)
def test_nested_values_keep_their_types(
    cluster: sl.Cluster, producer: sl.Producer, first: Any, second: Any, texts: list[Any]
) -> None:
    producer.send_table("t", pd.DataFrame({"a": [{"x": [first]}, {"x": [second]}]}))
    found = [message.json()["a"]["x"][0] for message in KafkaTopic("t", cluster).messages()]
    assert repr(found) == repr(texts)


def test_whole_floats_as_keys_of_objects_warn(producer: sl.Producer) -> None:
    frame = pd.DataFrame({"id": [7, None], "n": [1, 2]}).replace({np.nan: None})
    for data in (frame, frame.to_dict("records")):
        with pytest.warns(UserWarning, match="floats of integers"):
            producer.send_table("t", data, key="id")


def test_the_zone_of_a_date_is_no_time_of_day(cluster: sl.Cluster) -> None:
    with pytest.raises(ValueError, match="ISO 8601"):
        cluster.topic("t").scan(start="2013-01-01+09:00")
