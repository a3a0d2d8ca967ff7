"""Tests that record keys and timestamps are either sent as the user intended, or cause an error or a warning."""

import asyncio
import datetime as dt
import json
import struct
import uuid
import warnings
from collections.abc import Callable
from typing import Any

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import strandline as sl
from support.waiting import until

# Other tests ignore the warning about old timestamps.
pytestmark = pytest.mark.filterwarnings("error::UserWarning")
START = dt.datetime(2024, 1, 1, tzinfo=dt.UTC)
MILLIS = 1_600_000_000_000


@pytest.fixture
def topic(new_topic: Callable[..., sl.Topic]) -> sl.Topic:
    """Return a topic that accepts old timestamps without a warning."""
    return new_topic(retention_ms=-1)


def values(topic: sl.Topic) -> list[Any]:
    return [json.loads(value) for value in topic.to_pyarrow()["value"].to_pylist()]


@pytest.mark.parametrize(
    ("options", "key", "value"),
    [
        ({}, struct.pack(">q", 7), {"id": 7, "a": 1}),
        ({"keep": False}, struct.pack(">q", 7), {"a": 1}),
        ({"key_format": "text"}, b"7", {"id": 7, "a": 1}),
        ({"key_format": "text", "keep": False}, b"7", {"a": 1}),
        ({"key_format": "text", "value": ["id"]}, b"7", {"id": 7}),
        ({"key": ["id"]}, b'{"id":7}', {"id": 7, "a": 1}),
    ],
)
def test_a_key_is_binary_or_text_and_may_stay_in_the_value(
    cluster: sl.Cluster, topic: sl.Topic, options: dict[str, Any], key: bytes, value: object
) -> None:
    with cluster.producer() as producer:
        producer.send_table(topic.name, pd.DataFrame({"id": [7], "a": [1]}), **{"key": "id", **options})
    assert (topic.to_pyarrow()["key"].to_pylist(), values(topic)) == ([key], [value])


def test_uuid_key_can_be_sent_as_text(topic: sl.Topic, producer: sl.Producer) -> None:
    key = uuid.UUID("01234567-89ab-cdef-0123-456789abcdef")
    producer.send_table(topic.name, [{"id": key, "v": 1}, {"id": None, "v": 2}], key="id", key_format="text")
    assert topic.to_pyarrow()["key"].to_pylist() == [str(key).encode(), None]


def test_integer_key_coerced_to_float_by_null_is_rejected(cluster: sl.Cluster, topic: sl.Topic) -> None:
    frame = pd.DataFrame({"id": [7, None], "a": [1, 2]})
    with cluster.producer() as producer:
        with pytest.raises(ValueError, match=r"astype\(\{'id': 'Int64'\}\)"):
            producer.send_table(topic.name, frame, key="id")
        with pytest.raises(ValueError, match="no exact text"), pytest.warns(UserWarning, match="integers to floats"):
            producer.send_table(topic.name, frame.dropna(), key="id", key_format="text")
        producer.send_table(topic.name, frame.astype({"id": "Int64"}), key="id", key_format="text")
    assert topic.to_pyarrow()["key"].to_pylist() == [b"7", None]


def test_coerced_float_key_is_rejected_in_index_dicts_and_category(topic: sl.Topic, producer: sl.Producer) -> None:
    frame = pd.DataFrame({"id": [1, None], "v": [1, 2]})
    for data in (frame.set_index("id"), frame.to_dict("records"), frame.astype({"id": "category"})):
        with pytest.raises(ValueError, match="converted integers to floats"):
            producer.send_table(topic.name, data, key="id")


def test_whole_floats_as_keys_warn(topic: sl.Topic, producer: sl.Producer) -> None:
    frame = pd.DataFrame({"id": [1, None], "v": 1}).dropna()
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", UserWarning)
        producer.send_table(topic.name, frame, key="id")
    assert [("'Int64'" in str(warning.message), warning.filename) for warning in caught] == [(True, __file__)]
    producer.send_table(topic.name, frame.astype({"id": "Float64"}), key="id")


def test_whole_float_keys_in_object_columns_warn(topic: sl.Topic, producer: sl.Producer) -> None:
    frame = pd.DataFrame({"id": [7, None], "n": [1, 2]}).replace({np.nan: None})
    for data in (frame, frame.to_dict("records")):
        with pytest.warns(UserWarning, match="integers to floats"):
            producer.send_table(topic.name, data, key="id")


def test_coerced_float_key_warns_after_arrow_or_polars_conversion(topic: sl.Topic, producer: sl.Producer) -> None:
    frame = pd.DataFrame({"id": [7, None], "n": [1, 2]})
    for converted in (pa.Table.from_pandas(frame), pl.from_pandas(frame)):
        with pytest.warns(UserWarning, match="integers to floats"):
            producer.send_table(topic.name, converted, key="id")


def test_send_table_accepts_datetime64_and_rejects_epoch_seconds(topic: sl.Topic, producer: sl.Producer) -> None:
    with pytest.raises(ValueError, match="multiply it by 1000"):
        producer.send_table(topic.name, [{"at": MILLIS // 1_000, "a": 1}], timestamp="at")
    producer.send_table(topic.name, [{"at": np.datetime64("2020-01-01"), "a": 1}], timestamp="at")
    assert topic.to_polars(progress=False)["timestamp"].dt.year().to_list() == [2020]


@pytest.mark.parametrize("timestamp", ["20231114", 1_700_000_000, "1700000000", np.int64(1_700_000_000)])
def test_ambiguous_numeric_timestamps_raise(topic: sl.Topic, put: Callable[..., None], timestamp: Any) -> None:
    with pytest.raises(ValueError, match="milliseconds"):
        put("x", timestamp=timestamp)
    with pytest.raises(ValueError, match="milliseconds"):
        topic.scan().since(timestamp)


def test_records_older_than_retention_warn_once(cluster: sl.Cluster, new_topic: Callable[..., sl.Topic]) -> None:
    async def send_later(name: str) -> None:
        async with cluster.async_producer() as producer:
            await producer.send_table(name, [{"when": START, "n": 1}], timestamp="when")

    sends: list[Callable[[sl.Producer, str], object]] = [
        lambda producer, name: [producer.send(name, "v", timestamp=START) for _ in range(2)],
        lambda producer, name: producer.send_table(name, [{"when": START, "n": 1}], timestamp="when"),
        lambda _, name: asyncio.run(send_later(name)),
    ]
    keeping = [{"retention_ms": -1}, {"cleanup_policy": "compact"}, {"message_timestamp_type": "LogAppendTime"}]
    with cluster.producer() as producer:
        for send in sends:
            with pytest.warns(UserWarning, match="days old.*retention_ms=-1") as warned:
                send(producer, new_topic(retention_ms="7d").name)
            assert len(warned) == 1
        for configs in keeping:
            producer.send(new_topic(**{"retention_ms": "7d", **configs}).name, "v", key="k", timestamp=START)
        name, now = new_topic(retention_ms="7d").name, dt.datetime.now(dt.UTC)
        producer.send(name, "v", timestamp=now - dt.timedelta(days=6))
        with pytest.warns(UserWarning, match="8 days old"):
            producer.send(name, "v", timestamp=now - dt.timedelta(days=8))


def test_retention_warning_tracks_topic_config_changes() -> None:
    with sl.Cluster(clock="manual") as cluster, cluster.producer(linger_ms=0) as producer:
        cluster.create_topic("t", retention_ms=-1)
        producer.send("t", "a", timestamp=MILLIS).result()
        cluster.admin().alter_configs(topic="t", set={"retention.ms": 1_000})
        cluster.clock.advance("3s")
        with pytest.warns(UserWarning, match="retention may delete it"):
            producer.send("t", "b", timestamp=MILLIS)


@pytest.mark.filterwarnings("error")
def test_old_records_are_sent_without_a_warning_if_the_retention_cannot_be_read() -> None:
    with sl.Cluster() as cluster, cluster.producer(linger_ms=0) as producer:
        cluster.create_topic("t")
        cluster.brokers[0].fail_requests("DescribeConfigs", error="TOPIC_AUTHORIZATION_FAILED", times=1)
        assert producer.send("t", "v", timestamp=MILLIS).result().offset == 0


def test_a_slow_retention_lookup_is_finished_in_the_background(caplog: pytest.LogCaptureFixture) -> None:
    with sl.Cluster() as cluster, cluster.producer(linger_ms=0) as producer:
        cluster.create_topic("t", retention_ms=3_600_000)
        cluster.brokers[0].delay_requests("DescribeConfigs", 7, times=1)
        producer.send("t", "v", timestamp=MILLIS).result()
        until("the real retention is logged", lambda: "retention.ms of the topic is 3600000" in caplog.text)
