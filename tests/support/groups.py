"""Waits for the members of a group of librdkafka's consumers."""

import time
from collections.abc import Callable

from confluent_kafka import Consumer


def until(ready: Callable[[], bool], *members: Consumer, seconds: float = 30) -> None:
    """Poll all members until `ready` returns true, and drop the messages."""
    deadline = time.monotonic() + seconds
    while not ready():
        assert time.monotonic() < deadline, "the group did not settle in time"
        for consumer in members:
            consumer.poll(0.05)


def shares(*members: Consumer) -> list[int]:
    """Return the number of partitions of each member."""
    return [len(consumer.assignment()) for consumer in members]
