"""A model-based test of scheduled runs: every row is committed by exactly one run, or reported as deleted."""

import os
import pickle
import random
import re
from collections.abc import Callable, Iterable
from contextlib import suppress

import pyarrow as pa
import pytest

import strandline as sl
from strandline.errors import IllegalGenerationError, OffsetOutOfRangeError
from support.soak import IS_SOAK, TIMES

FIRST_SEED = int(os.environ.get("STRANDLINE_FIRST_SEED", "0"))
SEEDS = range(FIRST_SEED, FIRST_SEED + (20 * TIMES if IS_SOAK else 3))
STEPS = 60

# A partition and an offset.
Row = tuple[int, int]


class TaskFailedError(Exception):
    """The user's code failed."""


def rows_of(batches: Iterable[pa.RecordBatch]) -> list[Row]:
    return [(row["partition"], row["offset"]) for batch in batches for row in batch.to_pylist()]


class Schedule:
    """Runs tasks against one topic, and tracks what they have received."""

    def __init__(self, cluster: sl.Cluster, topic: sl.Topic, producer: sl.Producer, seed: int) -> None:
        self.cluster = cluster
        self.topic = topic
        self.producer = producer
        self.random = random.Random(seed)
        self.written: set[Row] = set()
        self.deleted: set[Row] = set()
        self.reported: set[Row] = set()
        # The rows of runs that succeeded. No later run may return them.
        self.delivered: set[Row] = set()

    def scan(self, limit: int | None = None) -> sl.Scan:
        batch_rows = self.random.randint(1, 5)
        columns = ["partition", "offset"]
        return self.topic.scan(sl.committed(self.topic.name), columns=columns, batch_rows=batch_rows, limit=limit)

    def step(self, action: Callable[[], None]) -> None:
        try:
            action()
        except OffsetOutOfRangeError:
            assert self.deleted - self.delivered - self.reported
            self.skip_deleted_rows()

    def skip_deleted_rows(self) -> None:
        """Follow the advice of each error, until the group can start a scan again."""
        admin, group = self.cluster.admin(), self.topic.name
        while True:
            try:
                self.scan()
            except OffsetOutOfRangeError as error:
                lost = re.search(
                    r"start offset (\d+) is out of range for \S+-(\d+), which starts at offset (\d+)", str(error)
                )
            else:
                return
            assert lost
            first, partition, end = map(int, lost.groups())
            rows = {(partition, offset) for offset in range(first, end)}
            assert rows <= self.deleted
            assert rows.isdisjoint(self.delivered)
            self.reported |= rows
            admin.alter_offsets(group, {(self.topic.name, partition): end})

    def succeed(self, rows: list[Row]) -> None:
        assert len(set(rows)) == len(rows)
        assert self.delivered.isdisjoint(rows)
        self.delivered.update(rows)

    def produce(self) -> None:
        partitions = self.topic.num_partitions
        count = self.random.randint(1, 12)
        sent = [
            self.producer.send(self.topic, "row", partition=self.random.randrange(partitions)) for _ in range(count)
        ]
        self.producer.flush()
        self.written.update((delivery.result().partition, delivery.result().offset) for delivery in sent)

    def expire(self) -> None:
        partition = self.random.randrange(self.topic.num_partitions)
        first = self.topic.earliest_offsets()[partition]
        offset = self.random.randint(first, self.topic.latest_offsets()[partition])
        self.cluster.admin().delete_records({(self.topic.name, partition): offset})
        self.deleted.update((partition, deleted) for deleted in range(offset))

    def add_partition(self) -> None:
        self.cluster.admin().create_partitions(self.topic.name, self.topic.num_partitions + 1)

    def finish(self) -> None:
        with self.scan() as new:
            rows = rows_of(new.to_batches())
        self.succeed(rows)

    def finish_during_retention(self) -> None:
        with self.scan() as new:
            self.expire()
            rows = rows_of(new.to_batches())
        self.succeed(rows)

    def leave_early(self) -> None:
        with self.scan() as new:
            wanted = range(self.random.randint(1, 3))
            rows = rows_of(batch for _, batch in zip(wanted, new.to_batches(), strict=False))
        self.succeed(rows)

    def cap(self) -> None:
        limit = self.random.randint(0, 7)
        waiting = len(self.written - self.deleted - self.delivered)
        with pickle.loads(pickle.dumps(self.scan(limit))) as new:
            rows = rows_of(new.to_batches())
        assert len(rows) == min(limit, waiting)
        self.succeed(rows)

    def fail(self) -> None:
        with suppress(TaskFailedError), self.scan() as new:
            new.to_pyarrow()
            raise TaskFailedError

    def kill(self) -> None:
        """Simulate a killed process, which never exits its `with` block."""
        next(self.scan().__enter__().to_batches(), None)

    def overlap(self) -> None:
        slow = self.scan()
        rows = rows_of(slow.to_batches())
        self.random.choice([self.finish, self.cap, self.leave_early, self.fail])()
        try:
            slow.commit()
        except IllegalGenerationError:
            # Nothing was committed, so the next run receives the rows that the other run has left.
            pass
        else:
            self.succeed(rows)


@pytest.mark.soak
@pytest.mark.parametrize("seed", SEEDS)
def test_every_row_is_delivered_or_reported(
    cluster: sl.Cluster, new_topic: Callable[..., sl.Topic], producer: sl.Producer, seed: int
) -> None:
    with sl.connect(cluster.bootstrap_servers) as client:
        topic = new_topic(2)
        schedule = Schedule(cluster, client.topic(topic.name) if seed % 2 else topic, producer, seed)
        changes = [*[schedule.produce] * 6, schedule.expire, schedule.expire, schedule.add_partition]
        runs = [schedule.finish, schedule.finish_during_retention, schedule.leave_early, schedule.cap]
        faults = [schedule.fail, schedule.kill, schedule.overlap]

        # A group only tracks records from its first commit onward, so commit once before starting.
        schedule.step(schedule.finish)
        for _ in range(STEPS):
            schedule.step(schedule.random.choice(changes + runs + faults))
        schedule.skip_deleted_rows()
        schedule.finish()
    assert schedule.delivered | schedule.reported == schedule.written
