"""With `acks=0`, a record counts as sent once it is written to the socket, and uses buffer memory until then."""

import asyncio
from collections.abc import Iterator

import pytest

import strandline as sl

#: In total, these records far exceed the sender's and receiver's socket buffers.
VALUE, COUNT = bytes(100_000), 300
WITHOUT_ACKS = {"acks": 0, "enable.idempotence": False}


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster(isolation="process") as cluster:
        cluster.create_topic("t")
        yield cluster


def read(cluster: sl.Cluster, count: int) -> list[int]:
    with cluster.consumer("t", start="earliest") as consumer:
        keys: list[int] = []
        while len(keys) < count and (messages := consumer.poll(timeout=30)):
            keys += [int(message.key or b"") for message in messages]
    return keys


def test_flush_waits_for_a_paused_broker_and_close_loses_nothing(cluster: sl.Cluster) -> None:
    with cluster.producer(WITHOUT_ACKS) as producer:
        producer.send("t", VALUE, key="0").result(30)
        cluster.brokers[0].pause()
        try:
            sent = [producer.send("t", VALUE, key=str(number)) for number in range(1, COUNT)]
            with pytest.raises(sl.errors.RequestTimedOutError):
                producer.flush(timeout=0.3)
            assert not sent[-1].done()
        finally:
            cluster.brokers[0].resume()
    assert read(cluster, COUNT) == list(range(COUNT))


def test_buffer_memory_is_enforced_while_broker_is_paused(cluster: sl.Cluster) -> None:
    with cluster.producer(WITHOUT_ACKS, buffer_memory=1 << 20, max_block_ms=2000) as producer:
        producer.send("t", VALUE).result(30)
        cluster.brokers[0].pause()
        try:
            with pytest.raises(sl.errors.BufferExhaustedError):
                _ = [producer.send("t", VALUE) for _ in range(COUNT)]
        finally:
            cluster.brokers[0].resume()


def test_send_table_and_async_producer_lose_nothing_on_immediate_close(cluster: sl.Cluster) -> None:
    async def send() -> None:
        async with cluster.async_producer(WITHOUT_ACKS) as producer:
            await asyncio.gather(*(producer.send("t", VALUE, key=str(number)) for number in range(COUNT)))

    asyncio.run(send())
    rows = [{"key": str(number), "value": VALUE} for number in range(COUNT, 2 * COUNT)]
    with cluster.producer(WITHOUT_ACKS) as producer:
        producer.send_table("t", rows, key="key", value="value")
    assert sorted(read(cluster, 2 * COUNT)) == list(range(2 * COUNT))
