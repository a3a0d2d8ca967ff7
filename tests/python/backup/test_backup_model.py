"""Clusters go through random steps, with forks, snapshots and restores among them, and must agree with a plain model.

Each cluster has three topics: `orders` is tiered and a table, `accounts` is compacted, and a share group reads `jobs`.
All clusters use one object store, and their clocks move together. A failure prints its seed and its steps.
"""

from __future__ import annotations

import contextlib
import copy
import itertools
import random
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

import pytest

import strandline as sl
from support.backups import TIERED, cluster_id, iso, run, segments, settings, table, work
from support.soak import IS_SOAK, TIMES

CONFIGS: dict[str, dict[str, Any]] = {
    "orders": {**TIERED, "iceberg.mode": "key_value"},
    "accounts": {"cleanup.policy": "compact", "segment.ms": 60_000, "min.cleanable.dirty.ratio": 0.01},
    "jobs": {"retention.ms": -1},
}
PARTITIONS = {"orders": 2, "accounts": 1, "jobs": 1}
MOST_CLUSTERS = 3


class Record(NamedTuple):
    partition: int
    offset: int
    timestamp: int
    key: bytes
    value: bytes


@dataclass
class Topic:
    """The model of a topic."""

    #: The committed records that were not deleted.
    records: list[Record] = field(default_factory=list)
    #: The rows of its table.
    rows: list[Record] = field(default_factory=list)
    #: The offsets of the consumer group.
    committed: dict[int, int] = field(default_factory=dict)
    #: How many records the share group had finished, from each time on.
    finished: list[tuple[int, int]] = field(default_factory=list)
    #: A share group that began after the time of a restore keeps its position, and is listed once a member joins.
    is_listed: bool = True
    max_message_bytes: int = 1_000_000


@dataclass
class Life:
    """A running cluster and its model."""

    cluster: sl.Cluster
    topics: dict[str, Topic]
    #: The times between its steps.
    moments: list[int] = field(default_factory=list)
    is_temporary: bool = False
    is_closed: bool = False


class Backup(NamedTuple):
    path: Path
    origin: Life
    topics: dict[str, Topic]
    moments: list[int]


def rows_of(found: Any) -> list[Record]:
    """Return the rows of a `pyarrow.Table` in order."""
    found = found.select(Record._fields)
    found = found.set_column(2, "timestamp", found["timestamp"].cast("timestamp[ms]").cast("int64"))
    return sorted(Record(**row) for row in found.to_pylist())


def check_records(name: str, found: list[Record], model: Topic) -> None:
    expected = sorted(model.records)
    if name != "accounts":
        assert found == expected, name
    else:
        assert set(found) <= set(expected)
        assert {record.key: record for record in found} == {record.key: record for record in expected}


class World:
    """The clusters, their backups, and the steps."""

    def __init__(self, folder: Path, seed: int) -> None:
        self.chance, self.folder, self.numbers = random.Random(seed), folder, itertools.count()
        self.store = folder / "store"
        self.lives: list[Life] = []
        self.backups: list[Backup] = []
        self.now = 0

    def path(self, suffix: str = "") -> Path:
        return self.folder / f"{next(self.numbers)}{suffix}"

    def tick(self, times: int = 1) -> None:
        """Move all clocks by six minutes, which is enough for each background job."""
        for _ in range(times):
            self.now = max(self.now, *(life.cluster.clock.timestamp for life in self.lives)) + 360_000
            for life in self.lives:
                life.cluster.clock.advance((self.now - life.cluster.clock.timestamp) / 1000)

    def add(self, cluster: sl.Cluster, topics: dict[str, Topic], has_lost_table: bool = False) -> Life:
        """Add a new cluster, check it, and write on."""
        life = Life(cluster, copy.deepcopy(topics))
        self.lives.append(life)
        for name in CONFIGS:
            if name not in topics:
                self.create(life, name)
        for topic in life.topics.values():
            topic.finished = [(0, count) for _, count in topic.finished[-1:]]
        self.tick()
        if has_lost_table:
            # Of the rows whose records are deleted, it has those that the tables of earlier lives still have.
            orders, found = life.topics["orders"], rows_of(table(cluster, "orders"))
            assert set(orders.records) <= set(found) <= set(orders.rows)
            orders.rows = sorted(set(found))
        self.check(life)
        self.produce(life)
        return life

    def create(self, life: Life, name: str) -> None:
        life.topics[name] = Topic()
        config = {**CONFIGS[name], "max.message.bytes": Topic.max_message_bytes}
        life.cluster.create_topic(name, partitions=PARTITIONS[name], config=config)

    def send(self, life: Life, producer: sl.Producer) -> list[tuple[str, Record]]:
        """Send a few records to each topic, and return them."""
        sent = []
        for name, count in PARTITIONS.items():
            for _ in range(self.chance.randrange(1, 5)):
                key, value = b"%d" % self.chance.randrange(4), b"%d" % next(self.numbers)
                partition, now = self.chance.randrange(count), life.cluster.clock.timestamp
                sent.append(
                    (name, producer.send(name, value, key=key, partition=partition, timestamp=now), now, key, value)
                )
        done = [(name, delivery.result(), rest) for name, delivery, *rest in sent]
        return [(name, Record(at.partition, at.offset, *rest)) for name, at, rest in done]

    @staticmethod
    def keep(life: Life, records: list[tuple[str, Record]]) -> None:
        for name, record in records:
            life.topics[name].records.append(record)
            life.topics[name].rows.append(record)

    @contextlib.contextmanager
    def open_transaction(self, life: Life) -> Iterator[dict[str, Topic]]:
        """Keep a transaction open that began before the end of another one, and commit or abort it afterwards.

        Yield the model of a copy that is made meanwhile, in which it is aborted.
        """
        with life.cluster.producer(transactional_id="open") as producer, producer.transaction() as transaction:
            with life.cluster.producer(transactional_id="whole") as other, other.transaction():
                records = self.send(life, other)
                undecided = self.send(life, producer)
            self.keep(life, records)
            yield copy.deepcopy(life.topics)
            if self.chance.random() < 0.7:
                self.keep(life, undecided)
            else:
                transaction.abort()

    def close(self, life: Life) -> None:
        life.cluster.close()
        life.is_closed = True
        self.lives.remove(life)

    def retire(self, life: Life) -> None:
        """Close a cluster, and leave no segment in the store for it."""
        if not life.is_temporary:
            life.cluster.topic("orders").delete()
            self.tick(2)
        self.close(life)

    # The steps.

    def produce(self, life: Life) -> None:
        with life.cluster.producer() as producer:
            self.keep(life, self.send(life, producer))

    def transact(self, life: Life) -> None:
        with self.open_transaction(life):
            pass

    def commit(self, life: Life) -> None:
        name = self.chance.choice(list(CONFIGS))
        ends = dict(enumerate(life.cluster.topic(name).latest_offsets()))
        life.cluster.admin().alter_offsets("readers", {(name, index): end for index, end in ends.items()})
        life.topics[name].committed = ends

    def accept(self, life: Life) -> None:
        self.produce(life)
        jobs = life.topics["jobs"]
        waiting = jobs.records[jobs.finished[-1][1] if jobs.finished else 0 :]
        life.cluster.admin().alter_configs(group="workers", set={"share.isolation.level": "read_committed"})
        assert work(life.cluster, "jobs", len(waiting)) == [(record.offset, record.value) for record in waiting]
        jobs.is_listed = True
        jobs.finished.append((life.cluster.clock.timestamp, len(jobs.records)))

    def tier(self, _life: Life) -> None:
        """Copy all records of `orders` to the store, and compact `accounts`."""
        self.tick(3)

    def delete_records(self, life: Life) -> None:
        orders = life.topics["orders"]
        if orders.records:
            first = self.chance.choice(orders.records)
            life.cluster.admin().delete_records({("orders", first.partition): first.offset})
            orders.records = [r for r in orders.records if r.partition != first.partition or r.offset >= first.offset]

    def configure(self, life: Life) -> None:
        life.topics["orders"].max_message_bytes = size = 1_000_000 + next(self.numbers)
        life.cluster.admin().alter_configs(topic="orders", set={"max.message.bytes": size})

    def recreate(self, life: Life) -> None:
        name = self.chance.choice(list(CONFIGS))
        life.cluster.topic(name).delete()
        self.tick()
        self.create(life, name)
        self.produce(life)

    def fork(self, life: Life) -> None:
        is_temporary = self.chance.random() < 0.5
        with self.open_transaction(life) as topics:
            fork = life.cluster.fork(None if is_temporary else self.path())
        self.add(fork, topics).is_temporary = is_temporary

    def snapshot(self, life: Life) -> None:
        path, through_protocol = self.path(self.chance.choice(["", ".tar.zst"])), len(self.backups) % 2 == 0
        with self.open_transaction(life) as topics:
            if through_protocol:
                with sl.connect(life.cluster.bootstrap_servers) as client:
                    client.snapshot(path)
            else:
                life.cluster.snapshot(path)
        for name, topic in topics.items():
            stored = sl.open_log(path).topic(name)
            check_records(name, rows_of(stored.scan().to_pyarrow()), topic)
            if through_protocol:
                topic.finished = [(0, count) for _, count in topic.finished[-1:]]
        self.backups.append(Backup(path, life, topics, list(life.moments)))

    def restore(self, life: Life) -> None:
        """Restore any backup beside the running clusters, whole or as of a moment."""
        if not self.backups:
            self.snapshot(life)
            self.tick()
        backup, data = self.chance.choice(self.backups), self.path()
        topics = copy.deepcopy(backup.topics)
        # The table of a temporary cluster is deleted with it.
        has_lost_table = backup.origin.is_temporary and backup.origin.is_closed
        if not backup.moments or self.chance.random() < 0.5:
            self.add(sl.Cluster(data, from_snapshot=backup.path, **settings(self.store)), topics, has_lost_table)
            return
        moment = self.chance.choice(backup.moments)
        notes = run("restore", backup.path, data, "--as-of", iso(moment)).stderr
        cluster = sl.Cluster(data, **settings(self.store))
        offsets = cluster.admin().list_offsets("readers")
        for name, topic in topics.items():
            topic.records = [record for record in topic.records if record.timestamp < moment]
            topic.rows = [record for record in topic.rows if record.timestamp < moment]
            earlier = [count for time, count in topic.finished if time < moment]
            topic.is_listed &= bool(earlier) or not topic.finished
            topic.finished = [
                (0, min(count, len(topic.records))) for count in earlier or [n for _, n in topic.finished]
            ]
            # The group is where it was at any time, but not after the end.
            ends = cluster.topic(name).latest_offsets()
            found = {index: offsets[name, index].offset for index in topic.committed if (name, index) in offsets}
            assert all(offset <= ends[index] for index, offset in found.items())
            assert found.keys() == topic.committed.keys()
            topic.committed = {key.partition: at.offset for key, at in offsets.items() if key.topic == name}
        if "topic accounts" in notes:
            left = rows_of(cluster.topic("accounts").scan().to_pyarrow())
            assert set(left) <= set(topics["accounts"].records)
            topics["accounts"].records = left
        restored = self.add(cluster, topics, has_lost_table)
        if not topics["jobs"].is_listed:
            self.accept(restored)

    def restore_from_store(self, life: Life) -> None:
        """Restore `orders` from the store: beside its cluster, or in its place after the loss of all disks."""
        self.tick(3)
        origin, data = cluster_id(life.cluster), self.path()
        if not life.is_temporary and self.chance.random() < 0.5:
            self.close(life)
            run("format", "--data-dir", data, f"--cluster-id={origin}")
        cluster = sl.Cluster(data, **settings(self.store))
        run("topics", "restore", "--store", self.store, f"--cluster-id={origin}", "-b", cluster.bootstrap_servers)
        orders = copy.deepcopy(life.topics["orders"])
        orders.committed = {}
        self.add(cluster, {"orders": orders})

    def check(self, life: Life) -> None:
        """Compare a cluster, its groups, its table and its part of the store with the model."""
        cluster, orders = life.cluster, life.topics["orders"]
        for name, topic in life.topics.items():
            check_records(name, rows_of(cluster.topic(name).scan().to_pyarrow()), topic)
        expected = {(name, index): at for name, topic in life.topics.items() for index, at in topic.committed.items()}
        assert {tuple(key): at.offset for key, at in cluster.admin().list_offsets("readers").items()} == expected
        jobs = life.topics["jobs"]
        if jobs.finished and (count := jobs.finished[-1][1]) and jobs.is_listed:
            start = cluster.group("workers").jobs()["jobs", 0].start
            assert [record for record in jobs.records if record.offset < start] == jobs.records[:count]
        assert cluster.topic("orders").configs()["max.message.bytes"].value == str(orders.max_message_bytes)
        assert rows_of(table(cluster, "orders")) == sorted(orders.rows)
        try:
            stored = sl.open_log(self.store, cluster_id(cluster)).topic("orders")
        except (ValueError, sl.errors.UnknownTopicOrPartitionError):
            assert not cluster.topic("orders").remote_size
        else:
            ends = {index: end for index, (_, end) in stored.ranges.items()}
            copied = [record for record in orders.records if record.offset < ends.get(record.partition, 0)]
            assert rows_of(stored.scan().to_pyarrow()) == sorted(copied)

    def play(self, steps: int) -> None:
        # Each step is taken before any is taken again.
        kinds = [
            *(self.produce, self.transact, self.commit, self.accept, self.tier, self.tier, self.delete_records),
            *(self.configure, self.recreate, self.fork, self.snapshot, self.snapshot, self.restore, self.restore),
            self.restore_from_store,
        ]
        order = itertools.chain.from_iterable(self.chance.sample(kinds, len(kinds)) for _ in itertools.count())
        first = self.add(sl.Cluster(self.path(), **settings(self.store)), {})
        # So that each backup has both kinds of groups.
        self.commit(first)
        self.accept(first)
        self.tick()
        for step in itertools.islice(order, steps):
            life = self.chance.choice(self.lives)
            print(step.__name__, life.cluster.data_dir)
            life.moments.append(self.now - 1_000)
            step(life)
            self.tick()
            if len(self.lives) > MOST_CLUSTERS:
                self.retire(self.chance.choice(self.lives))
            for life in self.lives:
                self.check(life)
        for life in self.lives:
            self.accept(life)
        while self.lives:
            self.retire(self.lives[0])
        assert not segments(self.store)


@pytest.mark.soak
@pytest.mark.timeout(1800 if IS_SOAK else 300)
@pytest.mark.parametrize("seed", range(1, TIMES + 1))
def test_all_lives_of_a_cluster_agree_with_the_model(seed: int, tmp_path: Path) -> None:
    world = World(tmp_path, seed)
    try:
        world.play(60 if IS_SOAK else 22)
    finally:
        for life in world.lives:
            life.cluster.close()
