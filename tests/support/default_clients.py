"""Runs a producer and a group consumer with default settings until it is killed.

    python -m support.default_clients CLIENT BOOTSTRAP TOPIC

It prints a line for each record: `producer VALUE` when acknowledged, `consumer VALUE` when read, or `failed ERROR`.
`DefaultClients.java` and `default_clients.go` do the same. Strandline also prints `queue VALUE` and `scan ROWS`.
"""

import asyncio
import functools
import itertools
import os
import sys
import threading
import time

import aiokafka
import confluent_kafka

import strandline as sl

# The pause between two records, in seconds.
PACE = 0.2


def report(role: str, value: object) -> None:
    """Print an event with a single write, so that lines from different threads do not interleave."""
    text = value.decode() if isinstance(value, bytes) else repr(value)
    os.write(sys.stdout.fileno(), f"{role} {text}\n".encode())


def run_strandline(bootstrap: str, topic: str) -> None:
    """Run Strandline's clients, each with its own connections."""

    def consume() -> None:
        for message in sl.connect(bootstrap).consumer(topic, group_id="strandline"):
            report("consumer", message.value)

    def work() -> None:
        for job in sl.connect(bootstrap).queue(topic, group_id="workers"):
            report("queue", job.value)

    def scan() -> None:
        client = sl.connect(bootstrap)
        max_rows = 0
        while True:
            rows = client.topic(topic).scan().to_pyarrow().num_rows
            if rows > max_rows:
                max_rows = rows
                report("scan", rows)
            time.sleep(2 * PACE)

    for reader in (consume, work, scan):
        threading.Thread(target=reader, daemon=True).start()
    producer = sl.connect(bootstrap).producer()
    for number in itertools.count():
        value = b"strandline-%d" % number
        producer.send(topic, value).result()
        report("producer", value)
        time.sleep(PACE)


def run_librdkafka(bootstrap: str, topic: str) -> None:
    """Run confluent-kafka's clients."""

    def delivered(error: object, message: confluent_kafka.Message) -> None:
        report("failed" if error else "producer", error or message.value())

    producer = confluent_kafka.Producer({"bootstrap.servers": bootstrap})
    consumer = confluent_kafka.Consumer({"bootstrap.servers": bootstrap, "group.id": "librdkafka"})
    consumer.subscribe([topic])
    for number in itertools.count():
        producer.produce(topic, b"librdkafka-%d" % number, on_delivery=delivered)
        producer.poll(0)
        for message in consumer.consume(1000, PACE):
            report("failed" if message.error() else "consumer", message.error() or message.value())


async def run_aiokafka(bootstrap: str, topic: str) -> None:
    """Run aiokafka's clients."""

    def delivered(value: bytes, delivery: asyncio.Future[object]) -> None:
        report("failed" if delivery.exception() else "producer", delivery.exception() or value)

    async def produce() -> None:
        async with aiokafka.AIOKafkaProducer(bootstrap_servers=bootstrap) as producer:
            for number in itertools.count():
                value = b"aiokafka-%d" % number
                try:
                    delivery = await producer.send(topic, value)
                    delivery.add_done_callback(functools.partial(delivered, value))
                except aiokafka.errors.KafkaError as error:
                    report("failed", error)
                await asyncio.sleep(PACE)

    async def consume() -> None:
        async with aiokafka.AIOKafkaConsumer(topic, bootstrap_servers=bootstrap, group_id="aiokafka") as consumer:
            async for message in consumer:
                report("consumer", message.value)

    await asyncio.gather(produce(), consume())


if __name__ == "__main__":
    name, *arguments = sys.argv[1:]
    if name == "aiokafka":
        asyncio.run(run_aiokafka(*arguments))
    else:
        {"strandline": run_strandline, "librdkafka": run_librdkafka}[name](*arguments)
