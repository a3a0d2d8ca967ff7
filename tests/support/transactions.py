"""Transactional producers of librdkafka, and what readers get of their records."""

import time
from typing import Any

from confluent_kafka import Consumer, Producer, TopicPartition

from .topics import at


def transactional(bootstrap: str, name: str, **settings: object) -> Producer:
    """Return a producer that has fenced the earlier ones of its transactional id."""
    producer = Producer({**at(bootstrap), "transactional.id": name, "linger.ms": 0, **settings})
    producer.init_transactions(30)
    return producer


def values(bootstrap: str, topic: str, isolation: str, partition: int = 0) -> list[Any]:
    """Return the values of a partition, up to its end for this isolation level, and the position after them."""
    settings = {"group.id": "nobody", "auto.offset.reset": "earliest", "enable.partition.eof": True}
    consumer = Consumer({**at(bootstrap), **settings, "isolation.level": isolation})
    consumer.assign([TopicPartition(topic, partition, 0)])
    found: list[Any] = []
    deadline = time.monotonic() + 20
    while time.monotonic() < deadline:
        message = consumer.poll(0.2)
        if message is None:
            continue
        if message.error() is not None:
            found.append(["end", message.offset()])
            break
        value = message.value()
        found.append([message.offset(), None if value is None else value.decode()])
    consumer.close()
    return found
