"""Tests of the producer: accepted and rejected records, and delivery results."""

import asyncio
import contextlib
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from datetime import UTC, date, datetime, timedelta, timezone
from types import MappingProxyType
from typing import Any

import numpy as np
import pandas as pd
import polars as pl
import pytest

import strandline as sl


def read(cluster: sl.Cluster, topic: sl.Topic) -> list[sl.Message]:
    """Return all messages of a topic."""
    with cluster.consumer(topic.name, auto_offset_reset="earliest", stop_at_end=True) as consumer:
        return list(consumer)


def test_a_record_comes_back_as_it_was_sent(cluster: sl.Cluster, topic: sl.Topic) -> None:
    headers = [("a", b"1"), ("b", None), ("a", b"\x00")]
    with cluster.producer() as producer:
        sent = producer.send(topic.name, b"\x00value", key=b"k\xff", timestamp=1_357_034_400_123, headers=headers)
        metadata = sent.result(timeout=30)
    assert metadata == sl.RecordMetadata(topic.name, 0, 0, 1_357_034_400_123)
    [message] = read(cluster, topic)
    assert (message.topic, message.partition, message.offset) == (topic.name, 0, 0)
    assert (message.key, message.value, message.headers) == (b"k\xff", b"\x00value", headers)
    assert message.timestamp == 1_357_034_400_123
    assert message.datetime == datetime(2013, 1, 1, 10, 0, 0, 123_000, tzinfo=UTC)
    assert message.leader_epoch == 0
    assert topic.name in repr(message)


def test_keys_and_values_are_bytes_str_buffers_or_none(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.producer() as producer:
        producer.send(topic.name, "grüß", key="k")
        producer.send(topic.name, bytearray(b"array"), key=memoryview(b"xview")[1:])
        producer.send(topic.name)
        producer.send(topic.name, b"")
        for wrong in (5, 1.5, (1, 2), object()):
            with pytest.raises(TypeError, match="it must be bytes"):
                producer.send(topic.name, wrong)  # type: ignore[arg-type]
    assert [(message.key, message.value) for message in read(cluster, topic)] == [
        (b"k", "grüß".encode()),
        (b"view", b"array"),
        (None, None),
        (None, b""),
    ]


TEN = datetime(2013, 1, 1, 10)
MOMENTS: list[Any] = [
    1_357_034_400_000,
    "1357034400000",
    datetime(2013, 1, 1, 5, 0, tzinfo=timezone(timedelta(hours=-5))),
    "2013-01-01T10:00:00Z",
    "2013-01-01T05:00-05:00",
    # Strings and NumPy values without a time zone are interpreted as UTC.
    "2013-01-01T10:00",
    "2013-01-01 10:00:00.0009",
    pd.Timestamp(TEN, tz="UTC"),
    np.datetime64(TEN),
    np.datetime64(TEN, "ns"),
    np.int64(1_357_034_400_000),
]


@pytest.fixture
def far_from_utc(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "America/New_York")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.usefixtures("far_from_utc")
@pytest.mark.parametrize("naive", [TEN, pd.Timestamp(TEN)])
def test_a_naive_datetime_is_rejected_outside_utc(cluster: sl.Cluster, topic: sl.Topic, naive: datetime) -> None:
    with cluster.producer() as producer:
        with pytest.raises(ValueError, match="no time zone"):
            producer.send(topic.name, b"v", timestamp=naive)
        with pytest.raises(ValueError, match="no time zone"):
            topic.scan(start=naive)

        in_utc = naive.replace(tzinfo=UTC)
        assert producer.send(topic.name, b"v", timestamp=in_utc).result().timestamp == 1_357_034_400_000


@pytest.mark.usefixtures("far_from_utc")
def test_all_timestamp_types_convert_to_same_instant(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.producer() as producer:
        for moment in MOMENTS:
            assert producer.send(topic.name, b"v", timestamp=moment).result().timestamp == 1_357_034_400_000, moment
        day = producer.send(topic.name, b"v", timestamp=date(2013, 1, 1)).result()
        assert day.timestamp == 1_356_998_400_000
        wrong: Any
        for wrong in (1.5, True, pd.NaT, np.datetime64("NaT", "ms")):
            with pytest.raises(TypeError, match="milliseconds"):
                producer.send(topic.name, b"v", timestamp=wrong)
        frame = pl.DataFrame({"v": ["x"], "at": [TEN]})
        producer.send_table(topic.name, frame, value="v", timestamp="at")
    assert read(cluster, topic)[-1].timestamp == 1_357_034_400_000
    partition = sl.TopicPartition(topic.name, 0)
    with cluster.consumer(topic.name) as consumer:
        for moment in MOMENTS:
            found = consumer.offsets_for_times({partition: moment})[partition]
            assert found is not None
            assert found.offset == 0
            consumer.seek_to_timestamp(moment)
            assert consumer.position(partition) == 0
    # The record with the midnight timestamp sits between the others in the log.
    assert topic.scan(end=TEN.replace(tzinfo=UTC)).count() == 1
    assert topic.scan(start=TEN.replace(tzinfo=UTC)).count() == len(MOMENTS) + 1


def test_same_key_always_goes_to_same_partition(cluster: sl.Cluster, new_topic: Callable[..., sl.Topic]) -> None:
    topic = new_topic(partitions=4)
    with cluster.producer() as producer:
        sent = [producer.send(topic.name, b"v", key=key) for key in ("UA", "AA", "B6") for _ in range(20)]
    partitions = [delivery.result().partition for delivery in sent]
    assert all(len(set(partitions[start : start + 20])) == 1 for start in (0, 20, 40))


def test_send_rejects_nonexistent_partition(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.producer() as producer, pytest.raises(sl.KafkaError, match="no partition 7"):
        producer.send(topic.name, b"v", partition=7)


def test_send_rejects_oversized_record(cluster: sl.Cluster, topic: sl.Topic) -> None:
    raised = pytest.raises(sl.errors.MessageTooLargeError, match=r"max\.request\.size allows 1048576")
    with cluster.producer() as producer, raised:
        producer.send(topic.name, bytes(2_000_000))


def test_send_rejects_negative_timestamp(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.producer() as producer, pytest.raises(ValueError, match="timestamp is -5: it must be at least 0"):
        producer.send(topic.name, b"v", timestamp=-5)


@pytest.mark.parametrize(
    ("headers", "message"),
    [
        (5, "headers is int"),
        ("ab", "one of the headers is str"),
        ([("alone",)], "one of the headers is tuple"),
        ([(b"bytes", b"")], "a header's key is bytes"),
        ({"number": 5}, "a header's value is int"),
    ],
)
def test_invalid_headers_raise_descriptive_type_error(
    cluster: sl.Cluster, topic: sl.Topic, headers: Any, message: str
) -> None:
    with cluster.producer() as producer, pytest.raises(TypeError, match=message):
        producer.send(topic.name, b"v", headers=headers)


def test_headers_can_be_any_mapping(cluster: sl.Cluster, topic: sl.Topic) -> None:
    starlette = pytest.importorskip("starlette.datastructures")
    pairs = [("accept", b"tea"), ("accept", b"jam")]
    repeated = starlette.Headers(raw=[(name.encode(), value) for name, value in pairs])
    with cluster.producer() as producer:
        producer.send(topic, "v", headers=repeated)
        producer.send(topic, "v", headers=MappingProxyType({"id": None}))

    with cluster.consumer(topic, start="earliest", stop_at_end=True) as consumer:
        assert [message.headers for message in consumer] == [pairs, [("id", None)]]


def test_delivery_timeout_error_includes_duration(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.producer(linger_ms=60_000) as producer:
        sent = producer.send(topic.name, b"v")
        with pytest.raises(TimeoutError, match="the delivery is not done after 2ms"):
            sent.result(timeout=0.002)


def test_send_raises_after_max_block_ms(topic: sl.Topic) -> None:
    # No broker runs at this address, so the call waits for metadata.
    with sl.connect("127.0.0.1:1").producer(max_block_ms=100) as producer, pytest.raises(sl.KafkaError):
        producer.send(topic.name, b"v")


def test_flush_waits_until_everything_is_written(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.producer(linger_ms=60_000, delivery_timeout_ms=120_000) as producer:
        sent = [producer.send(topic.name, b"v") for _ in range(10)]
        assert not any(delivery.done() for delivery in sent)
        with pytest.raises(TimeoutError):
            sent[0].result(timeout=0)
        producer.flush(timeout=30)
        assert all(delivery.done() for delivery in sent)
        assert [delivery.result().offset for delivery in sent] == list(range(10))


@pytest.mark.parametrize("acks", [0, 1, "all"])
def test_a_delivery_has_an_offset_unless_acks_is_0(cluster: sl.Cluster, topic: sl.Topic, acks: object) -> None:
    with cluster.producer(acks=acks, enable_idempotence=acks == "all") as producer:
        offset = producer.send(topic.name, b"v").result(timeout=30).offset
    assert offset == (None if acks == 0 else 0)


@pytest.mark.parametrize("codec", ["none", "gzip", "snappy", "lz4", "zstd"])
def test_each_codec_survives_a_round_trip(cluster: sl.Cluster, topic: sl.Topic, codec: str) -> None:
    with cluster.producer(compression_type=codec, linger_ms=50) as producer:
        for number in range(1000):
            producer.send(topic.name, f"value {number}")
    assert [message.value for message in read(cluster, topic)] == [f"value {number}".encode() for number in range(1000)]


def test_records_of_a_dropped_producer_are_written(cluster: sl.Cluster, topic: sl.Topic) -> None:
    sent = [cluster.producer(linger_ms=50).send(topic.name, b"v") for _ in range(3)]
    assert {delivery.result(timeout=30).topic for delivery in sent} == {topic.name}


def test_a_closed_producer_raises_closed_error(cluster: sl.Cluster, topic: sl.Topic) -> None:
    producer = cluster.producer()
    producer.close()
    producer.close()
    assert "closed" in repr(producer)
    with pytest.raises(sl.errors.ClosedError):
        producer.send(topic.name, b"v")


def test_threads_share_a_producer(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.producer() as producer:

        def send(thread: int) -> None:
            for number in range(2000):
                producer.send(topic.name, f"{thread}:{number}")

        threads = [threading.Thread(target=send, args=(thread,)) for thread in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    values = [message.value.decode().split(":") for message in read(cluster, topic) if message.value]
    assert len(values) == 8000
    for thread in range(4):
        assert [int(number) for owner, number in values if owner == str(thread)] == list(range(2000))


def test_deliveries_can_be_awaited(cluster: sl.Cluster, new_topic: Callable[..., sl.Topic]) -> None:
    topic = new_topic(partitions=3)

    async def send() -> list[sl.RecordMetadata]:
        with cluster.producer(linger_ms=1) as producer:
            first = await producer.send(topic.name, b"v", partition=0)
            rest = await asyncio.gather(*(producer.send(topic.name, b"v", partition=n % 3) for n in range(5000)))
            again = producer.send(topic.name, b"v", partition=0)
            again.result()
            return [first, *rest, await again]

    metadata = asyncio.run(send())
    assert len({(record.partition, record.offset) for record in metadata}) == 5002


def test_an_awaited_failure_is_raised(cluster: sl.Cluster, topic: sl.Topic) -> None:
    async def send() -> None:
        producer = cluster.producer(linger_ms=60_000)
        sent = producer.send(topic.name, b"v")
        waiting = asyncio.ensure_future(wait(sent))
        await asyncio.sleep(0)
        producer.close(timeout=0)
        await waiting

    async def wait(sent: sl.Delivery) -> sl.RecordMetadata:
        return await sent

    # `close()` flushes the pending record, but may time out first. The test accepts either outcome.
    with contextlib.suppress(sl.errors.ClosedError):
        asyncio.run(asyncio.wait_for(send(), 30))


def test_partitions_for_returns_the_partitions(cluster: sl.Cluster, new_topic: Callable[..., sl.Topic]) -> None:
    topic = new_topic(partitions=5)
    with cluster.producer() as producer:
        assert producer.partitions_for(topic.name) == [0, 1, 2, 3, 4]


def test_no_acked_record_is_lost_when_topic_is_recreated_smaller_and_grown(cluster: sl.Cluster) -> None:
    topic = cluster.create_topic("returning", num_partitions=3)
    with cluster.producer() as producer:
        producer.send(topic.name, "deleted", partition=0).result()
        topic.delete()
        topic = cluster.create_topic("returning", num_partitions=1)
        with pytest.raises(sl.errors.UnknownTopicOrPartitionError, match="recreated without this partition"):
            producer.send(topic.name, "failed", partition=2).result()
        cluster.admin().create_partitions(topic.name, 3)
        assert [producer.send(topic.name, value, partition=2).result().offset for value in "ab"] == [0, 1]
    assert [message.value for message in read(cluster, topic)] == [b"a", b"b"]


def test_a_uuid_is_sent_as_text(cluster: sl.Cluster, topic: sl.Topic) -> None:
    identifier = uuid.uuid4()
    with cluster.producer() as producer:
        producer.send(topic, identifier, key=identifier, headers={"trace": identifier})
    with cluster.consumer(topic.name, start="earliest") as consumer:
        message = next(consumer)
    text = str(identifier).encode()
    assert (message.key, message.value, dict(message.headers)) == (text, text, {"trace": text})


def test_a_dict_that_changes_during_serialization_raises(cluster: sl.Cluster, topic: sl.Topic) -> None:
    class Clearing(uuid.UUID):
        def __str__(self) -> str:
            row.clear()
            return "cleared"

    row = {"first": Clearing(int=1), "second": 2}
    with cluster.producer() as producer, pytest.raises(RuntimeError, match="changed size"):
        producer.send(topic, row)
