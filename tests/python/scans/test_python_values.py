"""Tests that dicts and their Python values are sent as JSON that preserves types, time zones and precision."""

import datetime as dt
import json
from collections.abc import Callable
from typing import Any

import numpy as np
import pandas as pd
import pytest

import strandline as sl
from strandline.testing import KafkaTopic

ZONE = dt.timezone(dt.timedelta(hours=2))
NANOS = "2020-01-01T00:00:00.123456789"


def test_dicts_are_sent_and_read_as_json(cluster: sl.Cluster, topic: sl.Topic) -> None:
    rows = [{"a": 1, "b": {"x": 1}}, {"a": 2.5, "b": {"y": 2**70}, "c": "late"}]
    with cluster.producer() as producer:
        producer.send(topic.name, {"a": 1}, key={"k": 1})
        assert producer.send_table(topic.name, rows).rows == 2
        assert producer.send_table(topic.name, [], key="a").rows == 0
        with pytest.raises(TypeError, match=r"write \[data\] for one row"):
            producer.send_table(topic.name, rows[0])
    messages = KafkaTopic(topic.name, cluster).messages()
    assert [message.json() for message in messages] == [{"a": 1}, {**rows[0], "c": None}, rows[1]]
    assert [message.json("key") for message in messages] == [{"k": 1}, None, None]
    with pytest.raises(ValueError, match="the value at offset 3 of t-0 is not JSON: it is b'no'"):
        sl.Message("t", 0, 3, value="no").json()


def test_empty_dicts_are_records(topic: sl.Topic, producer: sl.Producer) -> None:
    producer.send_table(topic.name, [{}, {}])
    assert topic.to_pyarrow()["value"].to_pylist() == [b"{}", b"{}"]


@pytest.mark.parametrize(
    ("cell", "text"),
    [
        (pd.Timestamp(NANOS), NANOS),
        (pd.Timestamp(NANOS, tz="UTC"), NANOS + "+00:00"),
        (pd.Timedelta(-5), "-PT0.000000005S"),
        (np.datetime64(NANOS), NANOS),
        (np.array([NANOS], "datetime64[ns]"), [NANOS]),
        (np.timedelta64(5, "ns"), "PT0.000000005S"),
        (dt.time(1, tzinfo=ZONE), "01:00:00+02:00"),
    ],
)
def test_times_keep_nanoseconds_and_zones(
    topic: sl.Topic, producer: sl.Producer, put: Callable[..., None], cell: object, text: object
) -> None:
    put({"a": cell})
    producer.send_table(topic.name, [{"a": cell}])
    assert [json.loads(value) for value in topic.to_pyarrow()["value"].to_pylist()] == [{"a": text}] * 2


def test_naive_and_aware_datetimes_remain_distinct(topic: sl.Topic, producer: sl.Producer) -> None:
    rows = [{"a": dt.datetime(2020, 1, 1)}, {"a": dt.datetime(2020, 1, 1, 3, tzinfo=ZONE)}]
    producer.send_table(topic.name, rows)
    producer.send_table(topic.name, pd.DataFrame(rows))
    assert [json.loads(value)["a"] for value in topic.to_pyarrow()["value"].to_pylist()] == [
        "2020-01-01T00:00:00",
        "2020-01-01T01:00:00+00:00",
    ] * 2


def test_numpy_object_arrays_are_rejected(topic: sl.Topic, put: Callable[..., None]) -> None:
    for kind in (object, [("name", object)]):
        with pytest.raises(TypeError, match="array of Python objects"):
            put(np.zeros(1, kind))
    put(np.zeros(1, [("Open", "u1")]))
    assert topic.to_pyarrow()["value"].to_pylist() == [b"\0"]
    with pytest.warns(UserWarning, match="without its unit"):
        put(np.datetime64(NANOS))


def test_a_masked_value_is_null(topic: sl.Topic, producer: sl.Producer) -> None:
    row = {"a": np.ma.array([1, 2], mask=[0, 1])}
    for data in ([row], pd.DataFrame([row])):
        producer.send_table(topic.name, data)
    assert topic.to_pyarrow()["value"].to_pylist() == [b'{"a":[1,null]}'] * 2


def test_dicts_keep_nan_and_infinity(cluster: sl.Cluster, topic: sl.Topic, producer: sl.Producer) -> None:
    producer.send_table(topic.name, [{"a": float("nan")}, {"a": float("inf")}, {"a": 1}], allow_nan=True)
    assert [message.value for message in KafkaTopic(topic.name, cluster).messages()] == [
        b'{"a":NaN}',
        b'{"a":Infinity}',
        b'{"a":1}',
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
    cluster: sl.Cluster, topic: sl.Topic, producer: sl.Producer, first: Any, second: Any, texts: list[Any]
) -> None:
    producer.send_table(topic.name, pd.DataFrame({"a": [{"x": [first]}, {"x": [second]}]}))
    found = [message.json()["a"]["x"][0] for message in KafkaTopic(topic.name, cluster).messages()]
    assert repr(found) == repr(texts)
