"""A continuous load from librdkafka's idempotent producer, and consumers that verify it."""

import random
import threading
import time
from collections.abc import Callable, Iterable, Sequence

import confluent_kafka

PARTITIONS = 4
PATIENCE = 60.0

# Per partition, maps each acknowledged record's number to its offset, or to `None` if the producer does not know it.
Acknowledged = list[dict[int, int | None]]


class Load:
    """A producer that sends numbered records continuously and tracks their delivery results."""

    def __init__(self, bootstrap: str, topic: str, dice: random.Random, **settings: object) -> None:
        self.topic = topic
        self.dice = dice
        self.sent = 0
        self.acknowledged: Acknowledged = [{} for _ in range(PARTITIONS)]
        self.failed: list[str] = []
        # Per partition, the time of the last acknowledgement and the longest gap between two since `begin_gaps`.
        self.last = [time.monotonic()] * PARTITIONS
        self.longest = [0.0] * PARTITIONS
        self.producer = confluent_kafka.Producer(
            {
                "bootstrap.servers": bootstrap,
                "enable.idempotence": True,
                "acks": "all",
                "linger.ms": 1,
                "batch.num.messages": 200,
                "message.timeout.ms": 120_000,
                "reconnect.backoff.ms": 5,
                "reconnect.backoff.max.ms": 50,
                "retry.backoff.ms": 10,
                "retry.backoff.max.ms": 50,
                "log_level": 0,
                **settings,
            }
        )

    def delivered(self, error: object, message: confluent_kafka.Message) -> None:
        """Record a delivery result. This is the producer's delivery callback."""
        if error is not None:
            self.failed.append(str(error))
            return
        partition, now = message.partition(), time.monotonic()
        self.acknowledged[partition][number_of(message)] = message.offset()
        self.longest[partition] = max(self.longest[partition], now - self.last[partition])
        self.last[partition] = now

    @property
    def count(self) -> int:
        """Return the number of acknowledged records."""
        return sum(map(len, self.acknowledged))

    def run_until(self, count: int) -> None:
        """Produce until `count` records were acknowledged, with many more in flight."""
        self.run_until_true(lambda: self.count >= count, f"{count} records are acknowledged")

    def run_until_true(self, done: Callable[[], bool], what: str) -> None:
        """Produce until a condition is true, with many records in flight."""
        deadline = time.monotonic() + PATIENCE
        while not self.failed and not done():
            assert time.monotonic() < deadline, f"not within {PATIENCE} s: {what}; {self.count} were acknowledged"
            self.turn()
        assert not self.failed, self.failed[:3]

    def begin_gaps(self) -> None:
        """Reset the measurement of gaps between acknowledgements."""
        self.longest = [0.0] * PARTITIONS

    @property
    def gap(self) -> float:
        """Return the longest gap between any partition's acknowledgements in seconds, including an ongoing gap."""
        now = time.monotonic()
        return max(self.longest + [now - last for last in self.last])

    def turn(self, max_records: int = 1000) -> None:
        """Top up the producer's queue with at most `max_records` records, and process its delivery reports."""
        for _ in range(min(max_records, 1000 - len(self.producer))):
            value = b"%d %s" % (self.sent, b"x" * self.dice.randrange(300))
            self.producer.produce(self.topic, value, partition=self.sent % PARTITIONS, on_delivery=self.delivered)
            self.sent += 1
        self.producer.poll(0.01)

    def end(self) -> None:
        """Wait until all sent records are acknowledged."""
        self.producer.flush(PATIENCE)
        assert not self.failed, self.failed[:3]
        assert self.count == self.sent


class Reader:
    """A consumer group member that reads every record in the background while the test runs.

    It must stay in the group and receive each record once, in order. After a reassignment it may re-read records, but
    not from before its last confirmed commit.
    """

    def __init__(self, bootstrap: str, topics: Sequence[str], **settings: object) -> None:
        # For each partition of each topic, the record number at each offset.
        self.found = {(topic, partition): dict[int, int]() for topic in topics for partition in range(PARTITIONS)}
        self.expected = dict.fromkeys(self.found, 0)
        self.committed = dict.fromkeys(self.found, 0)
        self.reassigned: set[tuple[str, int]] = set()
        self.read_again = 0
        self.failed: list[str] = []
        self.wanted: int | None = None
        self.closed = False
        self.is_committing = False
        self.consumer = confluent_kafka.Consumer(
            {
                "bootstrap.servers": bootstrap,
                "group.id": "reads-along",
                "auto.offset.reset": "earliest",
                "enable.auto.commit": False,
                "reconnect.backoff.ms": 5,
                "reconnect.backoff.max.ms": 50,
                "on_commit": self._on_commit,
                "log_level": 0,
                **settings,
            }
        )
        self.consumer.subscribe(list(topics), on_assign=self._on_assign, on_lost=self._on_lost)
        self.thread = threading.Thread(target=self._read, daemon=True)
        self.thread.start()

    def _on_assign(self, _: object, assigned: list[confluent_kafka.TopicPartition]) -> None:
        self.reassigned.update((partition.topic, partition.partition) for partition in assigned)

    def _on_lost(self, _: object, __: object) -> None:
        self.failed.append("the group has removed the reader")

    def _on_commit(self, error: object, committed: list[confluent_kafka.TopicPartition]) -> None:
        self.is_committing = False
        for partition in committed if error is None else []:
            if partition.error is None and partition.offset >= 0:
                self.committed[partition.topic, partition.partition] = partition.offset

    def _read(self) -> None:
        while not self.failed and (self.wanted is None or self.count < self.wanted):
            messages = self.consumer.consume(1000, timeout=0.1)
            for message in messages:
                if message.error() is not None:
                    self.failed.append(f"the reader was told: {message.error()}")
                else:
                    self._take((message.topic(), message.partition()), message.offset(), number_of(message))
            # Keep at most one commit in flight. On slow brokers, a backlog of commits would delay the heartbeats.
            if messages and not self.is_committing:
                self.is_committing = True
                self.consumer.commit(asynchronous=True)

    def _take(self, partition: tuple[str, int], offset: int, number: int) -> None:
        expected = self.expected[partition]
        min_offset = self.committed[partition] if partition in self.reassigned else expected
        self.reassigned.discard(partition)
        if not min_offset <= offset <= expected:
            self.failed.append(
                f"{partition}: the reader was given {offset}, and has read until {expected}, from {min_offset}"
            )
        if self.found[partition].setdefault(offset, number) != number:
            self.failed.append(
                f"{partition}: record {number} lies where {self.found[partition][offset]} was read: at {offset}"
            )
        self.read_again += max(0, expected - offset)
        self.expected[partition] = offset + 1

    @property
    def count(self) -> int:
        """Return the number of distinct records received."""
        return sum(map(len, self.found.values()))

    def place(self) -> str:
        """Describe the consumer's positions, for use in a timeout message."""
        positions = self.consumer.position(self.consumer.assignment())
        return (
            ", ".join(f"{position.topic}-{position.partition} at {position.offset}" for position in positions)
            or "it has no partitions"
        )

    def end(self, acknowledged: dict[str, Acknowledged]) -> None:
        """Wait until all acknowledged records have been read, and verify that no others were."""
        self.wanted = sum(len(partition) for topic in acknowledged.values() for partition in topic)
        self.thread.join(PATIENCE)
        assert not self.failed, self.failed[:3]
        assert not self.thread.is_alive(), f"the reader did not come to the end: {self.count} of {self.wanted}"
        self.consumer.close()
        self.closed = True
        for (topic, partition), found in self.found.items():
            assert_same(f"{topic}-{partition}", acknowledged[topic][partition], found.items())

    def kill(self) -> None:
        """Close the consumer after a failed test, while the cluster is still running.

        Otherwise the garbage collector would close it later on an arbitrary thread, possibly during the next test, and
        block until the session expires.
        """
        self.wanted = 0
        self.thread.join(PATIENCE)
        if not self.closed:
            self.consumer.close()


def number_of(message: confluent_kafka.Message) -> int:
    """Return the number in a record."""
    return int(message.value().split()[0])


def assert_same(partition: str, acknowledged: dict[int, int | None], found: Iterable[tuple[int, int]]) -> None:
    """Assert that a partition's acknowledged records match the (offset, number) pairs read from it.

    A record's offset may be unknown: if a leader fails before responding, librdkafka treats its last batch as
    acknowledged once the new leader accepts the next batch. Such a record must still appear exactly once.
    """
    read = set(found)
    offsets = {number: offset for offset, number in read}
    acknowledged_at = {
        (offsets.get(number) if offset is None else offset, number) for number, offset in acknowledged.items()
    }
    missed, unexpected = sorted(acknowledged_at - read, key=str), sorted(read - acknowledged_at)
    counts = f"{len(missed)} acknowledged that were not found so, {len(unexpected)} found that were not acknowledged so"
    assert missed == unexpected == [], f"{partition}: {counts}: {missed[:5]}, {unexpected[:5]}"


def read_all(bootstrap: str, topic: str) -> list[list[tuple[int, int]]]:
    """Return, for each partition, the offsets and numbers of all its records."""
    consumer = confluent_kafka.Consumer(
        {
            "bootstrap.servers": bootstrap,
            "group.id": "reader",
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "log_level": 0,
        }
    )
    partitions = [confluent_kafka.TopicPartition(topic, partition, 0) for partition in range(PARTITIONS)]
    consumer.assign(partitions)
    found: list[list[tuple[int, int]]] = [[] for _ in partitions]
    ended = 0
    while ended < PARTITIONS:
        first = consumer.poll(PATIENCE)
        assert first is not None, "the reader did not reach the end"
        for message in [first, *consumer.consume(1000, timeout=0)]:
            if message.error() is None:
                found[message.partition()].append((message.offset(), number_of(message)))
            else:
                assert message.error().code() == confluent_kafka.KafkaError._PARTITION_EOF, message.error()
                ended += 1
    consumer.close()
    return found
