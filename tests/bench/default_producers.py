"""Measures the records per second that third-party producers reach with their default settings, for `durability.py`."""

import asyncio
import os
import re
import subprocess
import time
from collections.abc import Callable
from functools import partial

from aiokafka import AIOKafkaProducer
from clusters import running
from confluent_kafka import Producer
from report import RUNS

from support.brokers import SERVER_JVM, java_command
from support.topics import at, create

VALUE = os.urandom(500)
WINDOW_SECONDS = 1.5
JAVA_RECORDS = 200_000
#: librdkafka's queue holds 100,000 records.
MAX_QUEUED_RECORDS = 90_000
RECORDS_PER_POLL = 1_000
#: Bounds the disk usage of a topic.
SEGMENT_BYTES = str(256 << 20)


def java(bootstrap: str, topic: str) -> float:
    """Run Kafka's own performance test."""
    command = java_command("org.apache.kafka.tools.ProducerPerformance", jvm=SERVER_JVM)
    command += ["--bootstrap-server", bootstrap, "--topic", topic, "--throughput=-1"]
    command += [f"--num-records={JAVA_RECORDS}", f"--record-size={len(VALUE)}"]
    return float(re.findall(r"([\d.]+) records/sec", subprocess.check_output(command, text=True))[-1])


def confluent(bootstrap: str, topic: str, *, is_idempotent: bool) -> float:
    """Send as fast as librdkafka's queue allows."""
    producer = Producer({**at(bootstrap), "enable.idempotence": is_idempotent})
    producer.produce(topic, VALUE)
    producer.flush()

    count = 0
    started_at = time.perf_counter()
    while time.perf_counter() - started_at < WINDOW_SECONDS:
        while len(producer) > MAX_QUEUED_RECORDS:
            producer.poll(0.001)
        for _ in range(RECORDS_PER_POLL):
            producer.produce(topic, VALUE)
        producer.poll(0)
        count += RECORDS_PER_POLL
    producer.flush()
    return count / (time.perf_counter() - started_at)


def confluent_transactions(bootstrap: str, topic: str) -> float:
    """Commit transactions of one record."""
    producer = Producer({**at(bootstrap), "transactional.id": topic})
    producer.init_transactions()
    producer.list_topics(topic)

    count = 0
    started_at = time.perf_counter()
    while time.perf_counter() - started_at < WINDOW_SECONDS:
        producer.begin_transaction()
        producer.produce(topic, VALUE)
        producer.commit_transaction()
        count += 1
    return count / (time.perf_counter() - started_at)


async def aiokafka(bootstrap: str, topic: str) -> float:
    """Send without awaiting the acknowledgement of each record."""
    async with AIOKafkaProducer(bootstrap_servers=bootstrap) as producer:
        count = 0
        started_at = time.perf_counter()
        while time.perf_counter() - started_at < WINDOW_SECONDS:
            await producer.send(topic, VALUE)
            count += 1
        await producer.flush()
        return count / (time.perf_counter() - started_at)


PRODUCERS: dict[str, Callable[[str, str], float]] = {
    "Java": java,
    "confluent-kafka, not idempotent": partial(confluent, is_idempotent=False),
    "confluent-kafka, idempotent": partial(confluent, is_idempotent=True),
    "confluent-kafka, one record per transaction": confluent_transactions,
    "aiokafka": lambda bootstrap, topic: asyncio.run(aiokafka(bootstrap, topic)),
}


def measure_producers(system: str, settings: dict[str, str], only: str) -> dict[str, list[float]]:
    """Return the rate of each run, for the producers whose names match `only`. Each writes to one partition."""
    rates = {}
    with running(system, replicated=False, overrides=settings) as cluster:
        for number, (name, produce) in enumerate(PRODUCERS.items()):
            if not re.search(only, name):
                continue
            topic = create(
                cluster.bootstrap, f"producer{number}", 1, retention_bytes=SEGMENT_BYTES, segment_bytes=SEGMENT_BYTES
            )

            runs = []
            for _ in range(1 + RUNS):
                os.sync()
                runs.append(produce(cluster.bootstrap, topic))
            # The first run warms up the broker.
            rates[name] = runs[1:]
    return rates
