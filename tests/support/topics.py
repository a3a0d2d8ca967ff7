"""Helpers that set up topics and records for a scenario."""

import uuid
from typing import Any

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic, OffsetSpec

from .polling import until_accepted
from .tools import Tools, result


def at(bootstrap: str) -> dict[str, Any]:
    """Return librdkafka settings that connect to `bootstrap` with logging disabled."""
    return {"bootstrap.servers": bootstrap, "log_level": 0}


def create(bootstrap: str, name: str, partitions: int = 1, *, replicas: int = 1, **config: str) -> str:
    """Create a topic, wait for its leaders, and return its name. Underscores in config keys become dots."""
    admin = AdminClient(at(bootstrap))
    settings = {key.replace("_", "."): value for key, value in config.items()}
    for future in admin.create_topics([NewTopic(name, partitions, replicas, config=settings)]).values():
        future.result(60)
    # Apache Kafka responds before the brokers know that they lead the new topic's partitions.
    wait_for_leaders(admin, [TopicPartition(name, index) for index in range(partitions)])
    return name


def wait_for_leaders(admin: AdminClient, partitions: list[TopicPartition]) -> None:
    """Wait until each partition's leader responds to a ListOffsets request."""

    def list_offsets() -> None:
        for future in admin.list_offsets({partition: OffsetSpec.latest() for partition in partitions}).values():
            future.result(60)

    until_accepted("the partitions have leaders", list_offsets, KafkaException)


def until_applied(bootstrap: str) -> None:
    """Wait until a single-broker cluster has applied all earlier metadata changes.

    Apache Kafka responds once a change is committed, but applies it slightly later. Changes are applied in order, so
    creating a topic and waiting for its leader acts as a barrier.
    """
    create(bootstrap, f"applied-{uuid.uuid4()}")


def fill(bootstrap: str, topic: str, count: int, partition: int = 0, first_timestamp: int = 1_600_000_000_000) -> None:
    """Produce records `k0`/`v0`, `k1`/`v1` ..., with timestamps a second apart."""
    producer = Producer({**at(bootstrap), "linger.ms": 5})
    for n in range(count):
        timestamp = first_timestamp + 1000 * n
        producer.produce(topic, key=f"k{n}", value=f"v{n}", partition=partition, timestamp=timestamp)
    assert producer.flush(60) == 0


def wake_groups(bootstrap: str) -> None:
    """Make the broker create `__consumer_offsets`, and wait until the group coordinator is loaded."""
    consumer = Consumer({**at(bootstrap), "group.id": "nobody"})
    partition = TopicPartition("nothing", 0)
    until_accepted("the coordinator is loaded", lambda: consumer.committed([partition], timeout=60), KafkaException)
    consumer.close()


def applied(bootstrap: str, tools: Tools, tool: str, *args: str) -> tuple[int, list[str]]:
    """Run one of Kafka's tools, wait until the broker has applied its changes, and return the normalized result."""
    ran = tools.java(tool, "--bootstrap-server", bootstrap, *args)
    if ran.code == 0 and {"--create", "--alter", "--delete"}.intersection(args):
        until_applied(bootstrap)
    return result(ran)
