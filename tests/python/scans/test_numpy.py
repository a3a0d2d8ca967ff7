"""Tests for sending and reading NumPy arrays as records."""

import array
import asyncio
from collections.abc import Callable
from typing import Any

import numpy as np
import pytest

import strandline as sl

CUBE = np.arange(60).reshape(3, 4, 5)


def values(topic: sl.Topic) -> list[bytes]:
    return topic.to_pyarrow()["value"].to_pylist()


@pytest.mark.parametrize(
    "data", [CUBE.astype("f4"), CUBE.T, CUBE.astype(">i2")[:, ::2, 0], CUBE > 7, CUBE * 1j, CUBE[:0], CUBE[:, :0]]
)
def test_rows_round_trip(
    cluster: sl.Cluster, producer: sl.Producer, topic: sl.Topic, put: Callable[..., None], data: Any
) -> None:
    assert producer.send_table(topic, data).rows == len(data)
    with sl.connect(cluster.bootstrap_servers) as client:
        for source in (topic, client.topic(topic.name)):
            found = source.scan(batch_rows=2).to_numpy(data.dtype, data.shape[1:])
            np.testing.assert_array_equal(found, data, strict=True)
            assert found.flags.writeable
    put(*data)
    assert values(topic)[: len(data)] == values(topic)[len(data) :]


def test_async_send_table_snapshots_array_at_call_time(cluster: sl.Cluster, topic: sl.Topic) -> None:
    async def send() -> None:
        data = np.arange(3.0)
        async with cluster.async_producer() as producer:
            sending = producer.send_table(topic, data)
            data[:] = 9
            await sending

    asyncio.run(send())
    assert topic.scan().to_numpy(float, ()).tolist() == [0, 1, 2]
    assert topic.scan().to_numpy("u1", (2, -1)).shape == (3, 2, 4)


@pytest.mark.parametrize(("value", "problem"), [(b"1234", "has 4 bytes, expected 8"), (None, "is a tombstone")])
def test_to_numpy_error_names_the_invalid_record(
    topic: sl.Topic, put: Callable[..., None], value: bytes | None, problem: str
) -> None:
    put(bytes(8), value)
    with pytest.raises(ValueError, match=f"offset 1 of {topic.name}-0 {problem}"):
        topic.scan().to_numpy("f4")


def test_unsupported_arguments_are_rejected(producer: sl.Producer, topic: sl.Topic) -> None:
    with pytest.raises(TypeError, match="expected rows of numbers"):
        producer.send_table(topic, CUBE.astype(object))
    with pytest.raises(ValueError, match="send a DataFrame"):
        producer.send_table(topic, CUBE, key="id")
    with pytest.raises(TypeError, match="expected a numeric type"):
        topic.scan().to_numpy(object)
    with pytest.raises(ValueError, match="reads raw record values"):
        topic.scan(value_format="text").to_numpy("u1")


def test_json_applies_to_arrays_but_not_to_bytes(
    producer: sl.Producer, topic: sl.Topic, put: Callable[..., None]
) -> None:
    put(np.array([1, 2], "i1"), array.array("i", [1, 2]), value_format="json")
    put(bytearray(b"[1,2]"), memoryview(b"[1,2]"), np.frombuffer(b"[1,2]", "u1"), value_format="json")
    producer.send_table(topic, np.array([[1, 2]]), value_format="json")
    assert values(topic) == [b"[1,2]"] * 6


def test_to_numpy_rejects_avro_but_accepts_similar_raw_vectors() -> None:
    with sl.Cluster(schema_registry=True) as cluster, cluster.producer() as producer:
        producer.send_table("labeled", [{"id": 1, "vector": [1.0, 2.0]}], value_format="avro")
        labeled = cluster.topic("labeled")
        with pytest.raises(ValueError, match=r"registered schema: use numpy\.stack"):
            labeled.scan().to_numpy("u1")
        assert np.stack(labeled.to_pandas(value_format="schema")["vector"]).tolist() == [[1, 2]]
        encoded = labeled.scan(value_format="binary").to_numpy("u1").tobytes()

        # The second row of the identity matrix starts with the Avro record's header.
        for index, row in enumerate([np.zeros(16, "<i4"), np.eye(16, dtype="<i4")[1], np.arange(16, dtype="<i4")]):
            assert index == 0 or row.tobytes()[:5] == encoded[:5]
            producer.send(f"raw-{index}", row).result()
            assert cluster.topic(f"raw-{index}").scan().to_numpy("<i4").tolist() == [row.tolist()]
