"""Helpers that create transactional librdkafka producers and read their records at each isolation level."""

from typing import Any

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

import strandline as sl

from .polling import settled
from .topics import at


def transactional(bootstrap: str, name: str, **settings: object) -> Producer:
    """Return an initialized producer, which has fenced earlier producers with the same transactional id."""
    producer = Producer({**at(bootstrap), "transactional.id": name, "linger.ms": 0, **settings})
    producer.init_transactions(60)
    return producer


def until_complete(bootstrap: str, *names: str) -> None:
    """Wait for these transactional ids' markers, which the broker writes after responding to a commit or abort."""
    with sl.connect(bootstrap) as client:
        settled(
            "the transactions are complete",
            lambda: [described.state for described in client.admin().describe_transactions(list(names))],
            lambda states: not any(state.startswith("Prepare") for state in states),
        )


def values(bootstrap: str, topic: str, isolation: str, partition: int = 0) -> list[Any]:
    """Return a partition's [offset, value] pairs at an isolation level, followed by `["end", position]`."""
    settings = {"group.id": "nobody", "auto.offset.reset": "earliest", "enable.partition.eof": True}
    consumer = Consumer({**at(bootstrap), **settings, "isolation.level": isolation})
    consumer.assign([TopicPartition(topic, partition, 0)])
    found: list[Any] = []
    while (message := consumer.poll(60)) is not None and message.error() is None:
        value = message.value()
        found.append([message.offset(), None if value is None else value.decode()])
    consumer.close()
    assert message is not None, f"the reader did not reach the end of {topic} after {found}"
    assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
    return [*found, ["end", message.offset()]]
