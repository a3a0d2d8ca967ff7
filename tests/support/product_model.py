"""A reference model of clusters that share one object store, and checks that every read path agrees with it.

- `orders`: tiered, with an Iceberg table.
- `accounts`: compacted.
- `jobs`: read by a share group.
- `sales`: has an Iceberg table and a one-week retention, and also receives month-old records.
- `events`: each record has a new schema, whose only field is named by the key. Timestamps are old or current.
- `clicks`: the input of two chained pipelines. Timestamps are old, current or in the future.

All clusters' clocks advance together.
"""

from __future__ import annotations

import contextlib
import copy
import itertools
import json
import random
import warnings
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple
from urllib.request import Request, urlopen

import strandline as sl
from support.backups import TIERED, cluster_id, settings, table

MINUTE, WEEK, MONTH = 60_000, 7 * 86_400_000, 30 * 86_400_000
TABLE = {"iceberg.mode": "key_value"}
CONFIGS: dict[str, dict[str, Any]] = {
    "orders": {**TIERED, **TABLE},
    "accounts": {"cleanup.policy": "compact", "segment.ms": MINUTE, "min.cleanable.dirty.ratio": 0.01},
    "jobs": {"retention.ms": -1},
    "sales": {"retention.ms": WEEK, **TABLE},
    "events": {"retention.ms": -1},
    "clicks": {"retention.ms": -1},
}
PARTITIONS = dict.fromkeys(CONFIGS, 1) | {"orders": 2}
TABLES = ("orders", "sales")
#: Topics whose records are timestamped with their send time, and may be written in transactions.
ORDERED = ("orders", "accounts", "jobs")
#: The remaining topics, each with the possible offsets of a record's timestamp from the clock, in milliseconds.
UNORDERED = {"sales": (-MONTH, -MONTH, -MONTH, 0), "events": (-MONTH, -MONTH, 0), "clicks": (-MONTH, 0, 0, 50 * MINUTE)}
#: The input and the output of each pipeline.
CHAIN = (("clicks", "copied"), ("copied", "copied-again"))


class Record(NamedTuple):
    partition: int
    offset: int
    timestamp: int
    key: bytes
    value: bytes


@dataclass
class Topic:
    """The model of a topic."""

    #: The committed records, excluding those that were explicitly deleted.
    records: list[Record] = field(default_factory=list)
    #: The rows of the topic's Iceberg table.
    rows: list[Record] = field(default_factory=list)
    #: The consumer group's committed offsets, by partition.
    committed: dict[int, int] = field(default_factory=dict)
    #: The share group's progress, as (time, number of records finished) pairs.
    finished: list[tuple[int, int]] = field(default_factory=list)
    #: Whether the share group is listed. A group created after the restore point keeps its position, but is listed only
    #: once a member joins.
    is_listed: bool = True
    max_message_bytes: int = 1_000_000


@dataclass
class ClusterInstance:
    """A running cluster and its model."""

    cluster: sl.Cluster
    topics: dict[str, Topic]
    #: The timestamps between the steps applied to this cluster.
    moments: list[int] = field(default_factory=list)
    is_temporary: bool = False
    is_closed: bool = False


def rows_of(found: Any) -> list[Record]:
    """Convert a `pyarrow.Table` to a sorted list of records."""
    found = found.select(Record._fields)
    found = found.set_column(2, "timestamp", found["timestamp"].cast("timestamp[ms]").cast("int64"))
    return sorted(Record(**row) for row in found.to_pylist())


def scanned(source: Any, name: str) -> list[Record]:
    """Return the records of a topic in a cluster, a snapshot or a store."""
    return rows_of(source.topic(name).scan().to_pyarrow())


def registry(cluster: sl.Cluster, path: str, body: object = None, method: str | None = None) -> Any:
    """Send a request to the schema registry."""
    content = None if body is None else json.dumps(body).encode()
    request = Request(cluster.schema_registry_url + path, content, {"content-type": "application/json"}, method=method)
    with urlopen(request) as response:
        return json.load(response)


class World:
    """The clusters and their models."""

    def __init__(self, directory: Path, seed: int) -> None:
        self.chance, self.directory, self.numbers = random.Random(seed), directory, itertools.count()
        self.store = directory / "store"
        self.settings = settings(self.store) | {
            "schema_registry": True,
            "authorizer_class_name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "allow_everyone_if_no_acl_found": True,
            "offsets_retention_minutes": 100_000_000,
            "offsets_topic_num_partitions": 2,
            "transaction_state_log_num_partitions": 2,
            "share_coordinator_state_topic_num_partitions": 2,
        }
        self.instances: list[ClusterInstance] = []
        #: The time at which each value was sent.
        self.sent_at: dict[bytes, int] = {}
        self.now = 0

    def path(self, suffix: str = "") -> Path:
        return self.directory / f"{next(self.numbers)}{suffix}"

    def tick(self, times: int = 1, length: int = 6 * MINUTE) -> None:
        """Advance all clocks. The default step is long enough for every background task to run."""
        for _ in range(times):
            self.now = max(self.now, *(instance.cluster.clock.timestamp for instance in self.instances)) + length
            for instance in self.instances:
                instance.cluster.clock.advance((self.now - instance.cluster.clock.timestamp) / 1000)

    def add(
        self, cluster: sl.Cluster, topics: dict[str, Topic], required_rows: dict[str, list[Record]] | None = None
    ) -> ClusterInstance:
        """Add a new cluster, check it against the model, and produce more records to it.

        Each table named in `required_rows` must contain the listed rows, but may be missing the model's other rows.
        """
        instance = ClusterInstance(cluster, copy.deepcopy(topics))
        self.instances.append(instance)
        for name in CONFIGS:
            if name not in topics:
                self.create(instance, name)
        for _, output in CHAIN:
            cluster.create_topic(output, retention_ms=-1, exist_ok=True)
        for topic in instance.topics.values():
            topic.finished = [(0, count) for _, count in topic.finished[-1:]]
        self.tick()
        for name, rows in (required_rows or {}).items():
            found = rows_of(table(cluster, name))
            assert set(rows) <= set(found) <= set(instance.topics[name].rows), f"the table of {name}"
            instance.topics[name].rows = sorted(set(found))
        self.check(instance)
        self.produce(instance)
        return instance

    def create(self, instance: ClusterInstance, name: str) -> None:
        instance.topics[name] = Topic()
        config = {**CONFIGS[name], "max.message.bytes": Topic.max_message_bytes}
        instance.cluster.create_topic(name, num_partitions=PARTITIONS[name], config=config)

    def content(self, instance: ClusterInstance, name: str) -> tuple[bytes, bytes]:
        """Return the key and the value of a new record. No two records have the same value."""
        number = next(self.numbers)
        if name != "events":
            return b"%d" % self.chance.randrange(4), b"%d" % number
        schema = {"type": "record", "name": "Event", "fields": [{"name": f"f{number}", "type": "string"}]}
        known = registry(instance.cluster, f"/subjects/s{number}/versions", {"schema": json.dumps(schema)})
        text = b"%d" % number
        return b"f" + text, known["id"].to_bytes(5, "big") + bytes([2 * len(text)]) + text

    def send(
        self, instance: ClusterInstance, producer: sl.Producer, names: tuple[str, ...] = ORDERED
    ) -> list[tuple[str, Record]]:
        """Send a few records to each topic, and return them."""
        sent, now = [], instance.cluster.clock.timestamp
        for name in names:
            timestamp = now + self.chance.choice(UNORDERED.get(name, (0,)))
            for _ in range(1 if name == "events" else self.chance.randrange(1, 5)):
                (key, value), partition = self.content(instance, name), self.chance.randrange(PARTITIONS[name])
                self.sent_at[value] = now
                with warnings.catch_warnings(record=True) as caught:
                    warnings.filterwarnings("always", "a record for topic sales .* retention may delete it")
                    delivery = producer.send(name, value, key=key, partition=partition, timestamp=timestamp)
                # A producer warns only about its first expired record.
                assert timestamp < now - WEEK or not any(warning.category is UserWarning for warning in caught)
                sent.append((name, delivery, timestamp, key, value))
        done = [(name, delivery.result(), rest) for name, delivery, *rest in sent]
        return [(name, Record(metadata.partition, metadata.offset, *rest)) for name, metadata, rest in done]

    @staticmethod
    def keep(instance: ClusterInstance, records: list[tuple[str, Record]]) -> None:
        for name, record in records:
            instance.topics[name].records.append(record)
            instance.topics[name].rows.append(record)

    def produce(self, instance: ClusterInstance, names: tuple[str, ...] = tuple(CONFIGS)) -> None:
        with instance.cluster.producer() as producer:
            self.keep(instance, self.send(instance, producer, names))

    def produce_everywhere(self, instance: ClusterInstance) -> None:
        """Produce until no partition is empty.

        Call this before swapping in a wrong object store: an empty tiered partition waits until the right one is back.
        """
        self.produce(instance)
        while empty := tuple(name for name in CONFIGS if 0 in instance.cluster.topic(name).latest_offsets()):
            self.produce(instance, empty)

    @contextlib.contextmanager
    def open_transaction(self, instance: ClusterInstance) -> Iterator[dict[str, Topic]]:
        """Hold open a transaction that overlaps a committed one, then randomly commit or abort it on exit.

        Yields the expected model for a copy made during the block, in which the open transaction is aborted.
        """
        with instance.cluster.producer(transactional_id="open") as producer, producer.transaction() as transaction:
            with instance.cluster.producer(transactional_id="whole") as other, other.transaction():
                records = self.send(instance, other)
                undecided = self.send(instance, producer)
            self.keep(instance, records)
            yield copy.deepcopy(instance.topics)
            if self.chance.random() < 0.7:
                self.keep(instance, undecided)
            else:
                transaction.abort()

    def close(self, instance: ClusterInstance) -> None:
        instance.cluster.close()
        instance.is_closed = True
        self.instances.remove(instance)

    def retire(self, instance: ClusterInstance) -> None:
        """Close a cluster, and make sure that none of its segments remain in the store."""
        self.check(instance)
        if not instance.is_temporary:
            instance.cluster.topic("orders").delete()
            self.tick(2)
        self.close(instance)

    def check_records(self, name: str, found: list[Record], model: Topic) -> None:
        """Check that the only missing records are those that compaction or retention may have removed."""
        expected = sorted(model.records)
        if name == "accounts":
            assert set(found) <= set(expected)
            assert {record.key: record for record in found} == {record.key: record for record in expected}, (
                "the last values of accounts"
            )
            return
        if name == "sales":
            expired = itertools.takewhile(lambda record: self.now - record.timestamp > WEEK, expected)
            expected = expected[min(len(list(expired)), max(len(expected) - len(found), 0)) :]
        assert found == expected, f"the records of {name}"

    def check(self, instance: ClusterInstance) -> None:
        """Compare a cluster, its groups, its schemas, its tables and its part of the store with the model."""
        cluster, orders = instance.cluster, instance.topics["orders"]
        for name, topic in instance.topics.items():
            self.check_records(name, scanned(cluster, name), topic)
        name = self.chance.choice(list(CONFIGS))
        options = {"auto_offset_reset": "earliest", "isolation_level": "read_committed", "stop_at_end": True}
        with cluster.consumer(name, **options) as consumer:
            consumed = sorted(
                Record(message.partition, message.offset, message.timestamp, message.key, message.value)
                for message in consumer
            )
        self.check_records(name, consumed, instance.topics[name])
        expected = {
            (name, index): at for name, topic in instance.topics.items() for index, at in topic.committed.items()
        }
        assert {tuple(key): at.offset for key, at in cluster.admin().committed_offsets("readers").items()} == expected
        jobs = instance.topics["jobs"]
        if jobs.finished and (count := jobs.finished[-1][1]) and jobs.is_listed:
            start = cluster.group("workers").jobs()["jobs", 0].start
            assert [record for record in jobs.records if record.offset < start] == jobs.records[:count]
        assert cluster.topic("orders").configs()["max.message.bytes"].value == str(orders.max_message_bytes)
        for record in instance.topics["events"].records[-8:]:
            schema = registry(cluster, f"/schemas/ids/{int.from_bytes(record.value[:5], 'big')}")["schema"]
            assert json.loads(schema)["fields"][0]["name"] == record.key.decode(), "the schema of an event"
        for name in TABLES:
            assert rows_of(table(cluster, name)) == sorted(instance.topics[name].rows), f"the table of {name}"
        try:
            stored = sl.open_log(self.store, cluster_id(cluster)).topic("orders")
        except ValueError, sl.errors.UnknownTopicOrPartitionError:
            assert not cluster.topic("orders").remote_size
        else:
            ends = {index: end for index, (_, end) in stored.ranges.items()}
            copied = [record for record in orders.records if record.offset < ends.get(record.partition, 0)]
            assert rows_of(stored.scan().to_pyarrow()) == sorted(copied), "the records in the store"

    def run_pipelines(self, instance: ClusterInstance) -> None:
        """Run the pipeline chain, and check that each input record appears exactly once in each output."""
        expected = {record.value.decode() for record in instance.topics["clicks"].records}
        for source, output in CHAIN:
            is_first = source == "clicks"
            query = f"SELECT {'value' if is_first else 'click'} AS click FROM records"
            inputs = {"records": sl.rows(source, value_format="text" if is_first else "json")}
            instance.cluster.pipeline(f"to-{output}", query, inputs=inputs, output=output).run(until="latest")
            found = Counter(json.loads(record.value)["click"] for record in scanned(instance.cluster, output))
            assert expected <= set(found), f"the records of {output}"
            assert set(found.values()) <= {1}, f"duplicates in {output}"
