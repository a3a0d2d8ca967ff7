"""Waits for the members of a group of librdkafka's consumers."""

from collections.abc import Callable

from confluent_kafka import Consumer

from .waiting import until


def poll_until(what: str, condition: Callable[[], object], *members: Consumer) -> None:
    """Poll all members until a condition holds, and drop their messages."""

    def holds() -> object:
        for consumer in members:
            consumer.poll(0)
        return condition()

    until(what, holds)


def shares(*members: Consumer) -> list[int]:
    """Return the number of partitions of each member."""
    return [len(consumer.assignment()) for consumer in members]


def until_shared(count: int, *members: Consumer) -> None:
    """Poll all members until each of them has this number of partitions."""
    poll_until(f"each member has {count} partitions", lambda: set(shares(*members)) == {count}, *members)
