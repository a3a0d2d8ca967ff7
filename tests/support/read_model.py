"""A model of what each reader of a topic must return, and the faults that it must survive."""

from __future__ import annotations

import itertools
import random
import re
import warnings
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import strandline as sl

PARTITIONS = 2
KEYS = 12
HOUR = 3_600_000
CONFIGS: dict[str, dict[str, Any]] = {
    "expiring": {"retention_ms": 3 * HOUR},
    "compacted": {"cleanup_policy": "compact", "min_cleanable_dirty_ratio": 0},
    "tiered": {"remote_storage_enable": True, "local_retention_ms": HOUR, "retention_ms": 24 * HOUR},
}
LOST_RANGE = re.compile(r"deleted records (\d+) to (\d+) of \w+-(\d+) before they were read")


class Row(NamedTuple):
    partition: int
    offset: int
    key: bytes
    value: bytes


@dataclass
class TopicModel:
    """The committed records of a topic, including those that were deleted since."""

    name: str
    timestamps: dict[Row, int] = field(default_factory=dict)
    log_starts: list[int] = field(default_factory=lambda: [0] * PARTITIONS)

    def rows(self, since: int = 0) -> list[Row]:
        """Return the rows that have not been deleted, in order."""
        retained = [row for row in self.timestamps if row.offset >= self.log_starts[row.partition]]
        return sorted(row for row in retained if self.timestamps[row] >= since)

    def latest(self) -> set[Row]:
        return set({row.key: row for row in self.rows()}.values())

    def may_be_compacted(self, row: Row) -> bool:
        return self.name == "compacted" and row not in self.latest()

    def check(self, rows: Iterable[Row], expected: list[Row], warned: Iterable[str] = ()) -> None:
        """Check that a read has returned the expected rows, except for those that it has reported as deleted."""
        lost: set[tuple[int, int]] = set()
        for warning in warned:
            reported = LOST_RANGE.search(warning)
            assert reported, warning
            start, end, partition = map(int, reported.groups())
            assert end <= self.log_starts[partition], warning
            lost.update((partition, offset) for offset in range(start, end))

        received = sorted(rows)
        required = [row for row in expected if row in received or not self.may_be_compacted(row)]
        required = [row for row in required if (row.partition, row.offset) not in lost]
        assert received == required, f"{self.name} differs in {set(received) ^ set(required)}"


@contextmanager
def recorded_warnings(messages: list[str]) -> Iterator[None]:
    """Add the block's user warnings to `messages`."""
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", UserWarning)
        yield
    messages.extend(str(warning.message) for warning in caught if warning.category is UserWarning)


class Faults:
    """Changes a three-broker cluster with a manual clock, and keeps the models of its topics current."""

    def __init__(self, cluster: sl.Cluster, producer: sl.Producer, seed: int) -> None:
        self.cluster = cluster
        self.producer = producer
        self.random = random.Random(seed)
        self.models = {name: TopicModel(name) for name in CONFIGS}
        self.stopped: int | None = None
        self.delayed_fetches: list[sl.RequestFault] = []
        self._sequence = 0
        for name, configs in CONFIGS.items():
            cluster.create_topic(name, PARTITIONS, 3, min_insync_replicas=2, segment_ms=60_000, **configs)

    def write(self, keys: Iterable[int], topics: Iterable[str] = CONFIGS) -> None:
        """Write these keys to every topic, or to the given ones."""
        models = [self.models[name] for name in topics]
        sent = []
        for key in keys:
            for model in models:
                self._sequence += 1
                record = {"key": b"%d" % key, "value": b"%d" % self._sequence, "partition": key % PARTITIONS}
                timestamp = self.cluster.clock.timestamp + self._sequence
                sent.append((model, record, timestamp, self.producer.send(model.name, timestamp=timestamp, **record)))

        for model, record, timestamp, delivery in sent:
            model.timestamps[Row(offset=delivery.result().offset, **record)] = timestamp

    def write_some(self) -> None:
        """Write half of the keys, in both partitions."""
        first = self.random.randrange(KEYS)
        self.write((first + step) % KEYS for step in range(KEYS // 2))

    def failover(self) -> None:
        """Kill a leader before its followers know that the last records are committed. The election may be running."""
        name = self.random.choice(list(CONFIGS))
        self.stopped = self.cluster.wait_leader(name)
        # Readers visit the topics in this order, so the first read races this topic's election.
        self.models = {name: self.models[name]} | self.models

        self.cluster.network.delay(0.04)
        self.write_some()
        self.write([0], topics=[name])
        self.cluster.broker(self.stopped).kill()

        # The new leader learns the high watermark from its follower's first fetch.
        survivors = [broker for broker in self.cluster.brokers if broker.id != self.stopped]
        for leader, follower in itertools.permutations(survivors):
            client_id = f"broker-{follower.id}-fetcher-{leader.id}"
            self.delayed_fetches.append(leader.delay_requests("Fetch", 0.3, times=3, topic=name, client_id=client_id))

    def compaction(self) -> None:
        self.write_some()
        self.advance("2m")
        # Only a write closes the active segment, which compaction does not touch.
        self.write(range(PARTITIONS))
        self.advance("1m")

    def retention(self) -> None:
        self.advance("4h")

    def tiering(self) -> None:
        self.advance("2m")
        self.write_some()
        self.advance("1m")
        self.advance("2h")

    def delete_records(self) -> None:
        for model in (self.models["expiring"], self.models["tiered"]):
            rows = model.rows()
            first = rows[self.random.randint(1, 2)]
            self.cluster.admin().delete_records({(model.name, first.partition): first.offset})
            model.log_starts[first.partition] = first.offset

    def aborted_transaction(self) -> None:
        with self.cluster.producer(transactional_id="aborting") as producer:
            with suppress(InterruptedError), producer.transaction():
                for name, key in itertools.product(CONFIGS, range(KEYS)):
                    producer.send(name, b"aborted", key=b"%d" % key, partition=key % PARTITIONS)
                producer.flush()
                raise InterruptedError

            # The next transaction cannot write until the markers of the previous one are in the logs.
            with producer.transaction():
                producer.send("barrier", b"")

    def advance(self, duration: str) -> None:
        """Advance the clock. When retention runs is up to the brokers, but it may delete only expired records."""
        self.cluster.clock.advance(duration)
        for model in self.models.values():
            retained = model.rows()
            model.log_starts = self.cluster.topic(model.name).earliest_offsets()
            oldest_allowed = self.cluster.clock.timestamp - CONFIGS[model.name].get("retention_ms", 2**62)
            for row in set(retained) - set(model.rows()):
                assert model.timestamps[row] < oldest_allowed, row

    def recover(self) -> None:
        """Undo a failover."""
        if self.stopped is not None:
            while self.delayed_fetches:
                self.delayed_fetches.pop().end()
            self.cluster.network.heal()
            self.cluster.broker(self.stopped).start()
            for name in CONFIGS:
                self.cluster.wait_in_sync(name)
            self.stopped = None
