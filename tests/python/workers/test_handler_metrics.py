"""The metrics of consumers and queues while `process` runs handlers."""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

import strandline as sl
from support.waiting import until


def fill(cluster: sl.Cluster, topic: sl.Topic, count: int) -> None:
    with cluster.producer() as producer:
        for number in range(count):
            producer.send(topic, str(number))


def test_lag_keeps_growing_while_handlers_are_stuck(cluster: sl.Cluster, topic: sl.Topic) -> None:
    database = threading.Event()
    consumer = cluster.consumer(topic, group_id=topic.name, start="earliest")

    def wait_for_lag(lag: int) -> None:
        until(f"the lag is {lag}", lambda: consumer.metrics()["records-lag"] == {(topic.name, 0): lag})

    with ThreadPoolExecutor() as threads, consumer:
        processing = threads.submit(consumer.process, lambda _: database.wait(), workers=2)
        try:
            # These writes fill the pool and then the prefetch buffer, after which no fetch reports the end offset.
            for sent in range(800, 5600, 800):
                fill(cluster, topic, 800)
                wait_for_lag(sent - 2)
            stuck = consumer.metrics()
        finally:
            database.set()
        until("all are handled", lambda: consumer.metrics()["handler-call-total"] == 4800)
        wait_for_lag(0)
    processing.result()

    assert stuck["records-consumed-total"] == 2
    assert stuck["handlers-running"] == 2
    assert stuck["handler-running-seconds"] > 0
    assert stuck["handler-call-total"] == 0
    finished = consumer.metrics()
    assert finished["records-consumed-total"] == 4800
    assert finished["handlers-running"] == 0
    assert finished["handler-running-seconds"] == 0
    assert finished["handler-seconds-total"] >= stuck["handler-running-seconds"]
    assert finished["handler-latency-max"] >= 1000 * stuck["handler-running-seconds"]


@pytest.mark.parametrize("kind", ["consumer", "async_consumer", "queue", "async_queue"])
def test_calls_retries_and_dead_letters_are_counted(
    cluster: sl.Cluster, new_topic: Callable[..., sl.Topic], kind: str
) -> None:
    topic = new_topic()
    fill(cluster, topic, 3)
    end = {"idle_timeout": 0.5} if kind.endswith("queue") else {"start": "earliest", "stop_at_end": True}
    client = getattr(cluster, kind)(topic, group_id=topic.name, **end)

    def handle(message: sl.Message) -> None:
        if message.value == b"1":
            raise ValueError("poison")

    async def process_later() -> None:
        async with client:
            await client.process(handle, retries=2, backoff=0, dead_letter=new_topic())

    if kind.startswith("async"):
        asyncio.run(process_later())
    else:
        with client:
            client.process(handle, retries=2, backoff=0, dead_letter=new_topic())

    metrics = client.metrics()
    assert metrics["handler-call-total"] == 5
    assert metrics["handler-error-total"] == 3
    assert metrics["handler-retry-total"] == 2
    assert metrics["dead-letter-total"] == 1
    assert metrics["handlers-running"] == 0


def test_a_split_batch_consumes_each_record_once(cluster: sl.Cluster, new_topic: Callable[..., sl.Topic]) -> None:
    topic = new_topic()
    fill(cluster, topic, 8)
    calls = []

    def handle(batch: list[sl.Message]) -> None:
        calls.append(batch)
        if any(message.value == b"1" for message in batch):
            raise ValueError("poison")

    with cluster.consumer(topic, start="earliest", stop_at_end=True) as consumer:
        consumer.process_batches(handle, order="partition", retries=0, dead_letter=new_topic())
    with cluster.consumer(topic, start="earliest", stop_at_end=True) as looping:
        assert len(list(looping)) == 8

    metrics = consumer.metrics()
    assert metrics["records-consumed-total"] == 8
    assert metrics["bytes-consumed-total"] == looping.metrics()["bytes-consumed-total"]
    assert metrics["handler-call-total"] == len(calls)
