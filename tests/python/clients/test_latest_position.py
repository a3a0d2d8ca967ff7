"""For a consumer without a group, "latest" means the moment of the call, however slow the lookup is."""

import asyncio
from collections.abc import Iterator

import pytest

import strandline as sl
from support.waiting import until


@pytest.fixture(scope="module")
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster() as running:
        running.brokers[0].delay_requests("ListOffsets", 0.2)
        yield running


@pytest.mark.parametrize("how", ["open", "subscribe", "assign", "seek_to_end"])
def test_a_record_that_is_sent_after_the_call_arrives(cluster: sl.Cluster, topic: sl.Topic, how: str) -> None:
    with cluster.producer() as producer:
        producer.send(topic.name, "before").result()
        topics = [topic.name] if how in ("open", "seek_to_end") else []

        with cluster.consumer(*topics, start="earliest" if how == "seek_to_end" else None) as consumer:
            if how == "subscribe":
                consumer.subscribe([topic.name])
            elif how == "assign":
                consumer.assign([(topic.name, 0)])
            elif how == "seek_to_end":
                consumer.seek_to_end()

            producer.send(topic.name, "after").result()
            assert [message.value for message in consumer.poll(timeout=30)] == [b"after"]


def test_a_record_that_is_sent_inside_async_with_arrives(cluster: sl.Cluster, topic: sl.Topic) -> None:
    async def main() -> None:
        async with cluster.async_producer() as producer:
            await producer.send(topic.name, "before")
            async with cluster.async_consumer(topic.name) as consumer:
                await producer.send(topic.name, "after")
                assert [message.value for message in await consumer.poll(timeout=30)] == [b"after"]

    asyncio.run(main())


def test_an_async_consumer_looks_up_its_position_before_the_first_await(cluster: sl.Cluster, topic: sl.Topic) -> None:
    async def main() -> None:
        broker = cluster.brokers[0]
        broker.record_requests()
        consumer = cluster.async_consumer(topic.name)
        until("the lookup has started", lambda: any(request.api == "ListOffsets" for request in broker.requests()))
        await consumer.close()

    asyncio.run(main())
