"""Helpers that wait for librdkafka consumer group members to rebalance."""

from collections.abc import Callable

from confluent_kafka import Consumer

from .waiting import until


def poll_until(what: str, condition: Callable[[], object], *members: Consumer) -> None:
    """Poll all members until a condition holds, discarding their messages."""

    def holds() -> object:
        for consumer in members:
            consumer.poll(0)
        return condition()

    until(what, holds)


def shares(*members: Consumer) -> list[int]:
    """Return the number of partitions assigned to each member."""
    return [len(consumer.assignment()) for consumer in members]


def until_shared(count: int, *members: Consumer) -> None:
    """Poll all members until each is assigned `count` partitions."""
    poll_until(f"each member has {count} partitions", lambda: set(shares(*members)) == {count}, *members)
