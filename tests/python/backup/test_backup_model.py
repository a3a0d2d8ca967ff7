"""Model-based test of random forks, snapshots, restores, mirrors and failures.

After each step, every reader must return the model's records, unless Strandline warned about the difference. A failing
run prints its steps.
"""

from __future__ import annotations

import copy
import itertools
import os
import shutil
import time
import warnings
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import pytest
from pyiceberg.exceptions import ServiceUnavailableError

import strandline as sl
from strandline.types import Acl
from support.backups import cluster_id, iso, run, segments, table, work
from support.product_model import (
    CONFIGS,
    MONTH,
    TABLES,
    UNORDERED,
    WEEK,
    ClusterInstance,
    Record,
    Topic,
    World,
    rows_of,
    scanned,
)
from support.soak import IS_SOAK, TIMES

MAX_CLUSTERS = 3
# Outside soak runs, there are just enough steps to run each entry of `kinds` in `Steps.play` once.
SEEDS, STEPS = (10 * TIMES, 60) if IS_SOAK else (1, 22)


class Backup(NamedTuple):
    path: Path
    origin: ClusterInstance
    topics: dict[str, Topic]
    moments: list[int]


def capture_warnings(action: Callable[[], object]) -> str:
    """Run `action` and return the warnings it emits, one per line."""
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", UserWarning)
        action()
    return "\n".join(str(warning.message) for warning in caught)


class Steps(World):
    """The operations that the test chooses from, and the backups taken so far."""

    def __init__(self, directory: Path, seed: int) -> None:
        super().__init__(directory, seed)
        self.backups: list[Backup] = []

    def transact(self, incarnation: ClusterInstance) -> None:
        with self.open_transaction(incarnation):
            pass

    def commit(self, incarnation: ClusterInstance) -> None:
        name = self.chance.choice(list(CONFIGS))
        ends = dict(enumerate(incarnation.cluster.topic(name).latest_offsets()))
        incarnation.cluster.admin().alter_offsets("readers", {(name, index): end for index, end in ends.items()})
        incarnation.topics[name].committed = ends

    def accept(self, incarnation: ClusterInstance) -> None:
        self.produce(incarnation)
        jobs = incarnation.topics["jobs"]
        waiting = jobs.records[jobs.finished[-1][1] if jobs.finished else 0 :]
        incarnation.cluster.admin().alter_configs(group_id="workers", set={"share.isolation.level": "read_committed"})
        assert work(incarnation.cluster, "jobs", len(waiting)) == [(record.offset, record.value) for record in waiting]
        jobs.is_listed = True
        jobs.finished.append((incarnation.cluster.clock.timestamp, len(jobs.records)))

    def process(self, incarnation: ClusterInstance) -> None:
        self.produce(incarnation)
        self.run_pipelines(incarnation)

    def tier(self, _incarnation: ClusterInstance) -> None:
        """Tier all records in `orders` to the object store, and compact `accounts`."""
        self.tick(3)

    def wait_a_month(self, incarnation: ClusterInstance) -> None:
        self.produce(incarnation)
        self.tick(length=MONTH)

    def delete_records(self, incarnation: ClusterInstance) -> None:
        orders = incarnation.topics["orders"]
        if orders.records:
            first = self.chance.choice(orders.records)
            incarnation.cluster.admin().delete_records({("orders", first.partition): first.offset})
            orders.records = [r for r in orders.records if r.partition != first.partition or r.offset >= first.offset]

    def configure(self, incarnation: ClusterInstance) -> None:
        incarnation.topics["orders"].max_message_bytes = size = 1_000_000 + next(self.numbers)
        incarnation.cluster.admin().alter_configs(topic="orders", set={"max.message.bytes": size})

    def recreate(self, incarnation: ClusterInstance) -> None:
        # A pipeline stops if its input topic is recreated.
        name = self.chance.choice([name for name in CONFIGS if name != "clicks"])
        incarnation.cluster.topic(name).delete()
        self.tick()
        self.create(incarnation, name)
        self.produce(incarnation)

    def kill(self, incarnation: ClusterInstance) -> None:
        self.produce(incarnation)
        incarnation.cluster.brokers[0].kill()
        incarnation.cluster.brokers[0].start()

    def lose_store(self, incarnation: ClusterInstance) -> None:
        """Restart the clusters with an empty or outdated store, or temporarily unmount the store while they run."""
        kind, wrong, right = self.chance.choice(["empty", "older", "unmounted"]), self.path(), self.path()
        print(" ", kind)
        shutil.copytree(self.store, wrong, copy_function=os.link) if kind == "older" else wrong.mkdir()
        for other in self.instances:
            self.produce_everywhere(other)
        self.tick(3)
        brokers = [other.cluster.brokers[0] for other in self.instances if kind != "unmounted"]
        for broker in brokers:
            self.chance.choice([broker.stop, broker.kill])()
        self.store.rename(right)
        wrong.rename(self.store)
        for broker in brokers:
            broker.start()
        self.produce(incarnation)
        self.tick(3)
        try:
            found = rows_of(table(incarnation.cluster, "orders"))
        except ServiceUnavailableError:
            found = None
        shutil.rmtree(self.store)
        right.rename(self.store)
        self.tick(2)
        self.check(incarnation)
        assert found in (None, sorted(incarnation.topics["orders"].rows)), "the table in the wrong store"

    def fork(self, incarnation: ClusterInstance) -> None:
        is_temporary = self.chance.random() < 0.5
        with self.open_transaction(incarnation) as topics:
            fork = incarnation.cluster.fork(None if is_temporary else self.path())
        self.add(fork, topics).is_temporary = is_temporary

    def fetch_snapshot(self, incarnation: ClusterInstance, path: Path) -> str:
        """Take a snapshot over the Kafka protocol, and return its warnings."""
        with sl.connect(incarnation.cluster.bootstrap_servers) as client:
            return capture_warnings(lambda: client.snapshot(path))

    def add_backup(self, incarnation: ClusterInstance, path: Path, topics: dict[str, Topic], is_fetched: bool) -> None:
        stored = sl.open_log(path)
        for name, topic in topics.items():
            self.check_records(name, found := scanned(stored, name), topic)
            if name == "sales":
                topic.records = found
            if is_fetched:
                topic.finished = [(0, count) for _, count in topic.finished[-1:]]
        self.backups.append(Backup(path, incarnation, topics, list(incarnation.moments)))

    def snapshot(self, incarnation: ClusterInstance) -> None:
        path, is_fetched = self.path(self.chance.choice(["", ".tar.zst"])), self.chance.random() < 0.3
        self.produce(incarnation)
        # Write these records to the origin's Iceberg table, because retention may delete them from the log.
        self.tick()
        with self.open_transaction(incarnation) as topics:
            notes = (
                self.fetch_snapshot(incarnation, path)
                if is_fetched
                else capture_warnings(lambda: incarnation.cluster.snapshot(path))
            )
        assert not notes, notes
        self.add_backup(incarnation, path, topics, is_fetched)

    def snapshot_during_compaction(self, incarnation: ClusterInstance) -> None:
        """Take a snapshot while keys are overwritten and compacted.

        The snapshot must reflect a single point in time.
        """
        path, before = self.path(), copy.deepcopy(incarnation.topics)
        slow = incarnation.cluster.brokers[0].hold_requests("Fetch", times=1, topic="accounts")
        with ThreadPoolExecutor(1) as thread:
            future = thread.submit(self.fetch_snapshot, incarnation, path)
            slow.wait()
            for _ in range(3):
                self.produce(incarnation, ("accounts",))
                self.tick()
            slow.end()
            assert "accounts" not in future.result()
        has_later = not set(scanned(sl.open_log(path), "accounts")) <= set(before["accounts"].records)
        self.add_backup(incarnation, path, copy.deepcopy(incarnation.topics) if has_later else before, is_fetched=True)

    def snapshot_with_few_permissions(self, incarnation: ClusterInstance) -> None:
        """Take a snapshot as a user who is denied some resources. The warnings must list everything that is omitted."""
        resources = [("CLUSTER", "kafka-cluster"), ("GROUP", "readers"), ("TOPIC", "jobs")]
        hidden, admin, path = (
            self.chance.sample(resources, self.chance.randrange(1, 3)),
            incarnation.cluster.admin(),
            self.path(),
        )
        acls = [Acl("User:*", "ALL", *resource) for resource in hidden]
        acls += [Acl("User:*", "DESCRIBE", *resource, permission="DENY") for resource in hidden]
        admin.create_acls(acls)
        notes = self.fetch_snapshot(incarnation, path)
        admin.delete_acls(principal="User:*")
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            restored = sl.Cluster(
                from_snapshot=path,
                super_users="User:ANONYMOUS",
                **self.settings | {"object_store_url": str(self.path())},
            )
        with restored:
            included = {
                "ACLs": set(restored.admin().describe_acls()) == set(acls),
                "topic": "jobs" in sl.open_log(path).topics(),
                "group": all(
                    (name, index) in restored.admin().committed_offsets("readers")
                    for name, topic in incarnation.topics.items()
                    for index in topic.committed
                    if name != "jobs"
                ),
            }
        assert all(is_included or name in notes for name, is_included in included.items()), (included, notes)

    def restore(self, incarnation: ClusterInstance, is_point_in_time: bool = False) -> None:
        """Restore a random backup alongside the running clusters, in full or to a point in time."""
        if not self.backups:
            self.snapshot(incarnation)
            self.tick()
        backup, data, started_at = self.chance.choice(self.backups), self.path(), time.time() * 1000
        topics, moment = copy.deepcopy(backup.topics), self.chance.choice(backup.moments) if is_point_in_time else None
        notes = run("restore", backup.path, data, *(["--as-of", iso(moment)] if moment else [])).stderr
        cluster = sl.Cluster(data, **self.settings)
        required_rows = {"sales": self.cut(cluster, topics, moment, notes)} if moment else {}
        if backup.origin.is_temporary and backup.origin.is_closed:
            # A temporary cluster's tables are deleted when it closes.
            required_rows = {name: topics[name].records for name in TABLES}
        if (sales := topics["sales"].records) and all(started_at - record.timestamp > WEEK for record in sales):
            assert any("sales" in note and "retention.ms" in note for note in notes.splitlines()), notes
        restored = self.add(cluster, topics, required_rows)
        self.run_pipelines(restored)
        if not topics["jobs"].is_listed:
            self.accept(restored)

    def restore_as_of(self, incarnation: ClusterInstance) -> None:
        self.restore(incarnation, is_point_in_time=True)

    def cut(self, cluster: sl.Cluster, topics: dict[str, Topic], moment: int, notes: str) -> list[Record]:
        """Truncate the model to the restore point, and return the rows that the `sales` table must contain."""
        offsets = cluster.admin().committed_offsets("readers")
        for name, topic in topics.items():
            topic.rows = [record for record in topic.rows if record.timestamp < moment]
            older = [record for record in topic.records if record.timestamp < moment]
            topic.records = list(itertools.takewhile(older.__contains__, topic.records)) if name in UNORDERED else older
            if any(self.sent_at[record.value] < moment for record in set(older) - set(topic.records)):
                assert f"topic {name}" in notes
            earlier = [count for time, count in topic.finished if time < moment]
            topic.is_listed &= bool(earlier) or not topic.finished
            topic.finished = [
                (0, min(count, len(topic.records))) for count in earlier or [n for _, n in topic.finished]
            ]
            # The group's offsets may date from any time, but must not exceed the log end offsets.
            ends = cluster.topic(name).latest_offsets()
            found = {index: offsets[name, index].offset for index in topic.committed if (name, index) in offsets}
            assert all(offset <= ends[index] for index, offset in found.items())
            assert found.keys() == topic.committed.keys()
            topic.committed = {
                key.partition: committed.offset for key, committed in offsets.items() if key.topic == name
            }
        if "topic accounts" in notes:
            left = scanned(cluster, "accounts")
            assert set(left) <= set(topics["accounts"].records)
            topics["accounts"].records = left
        return [*topics["sales"].records, *(row for row in topics["sales"].rows if self.sent_at[row.value] < moment)]

    def restore_from_store(self, incarnation: ClusterInstance) -> None:
        """Restore `orders` from the store, either alongside its cluster or as a replacement after losing every disk."""
        self.tick(3)
        origin, data = cluster_id(incarnation.cluster), self.path()
        if not incarnation.is_temporary and self.chance.random() < 0.5:
            self.close(incarnation)
            run("format", "--data-dir", data, f"--cluster-id={origin}")
        cluster = sl.Cluster(data, **self.settings)
        run("topics", "restore", "--store", self.store, f"--cluster-id={origin}", "-b", cluster.bootstrap_servers)
        orders = copy.deepcopy(incarnation.topics["orders"])
        orders.committed = {}
        self.add(cluster, {"orders": orders})

    def mirror(self, incarnation: ClusterInstance) -> None:
        """Migrate to another cluster with a transaction open, killing the mirror and both brokers along the way."""
        with sl.Cluster(schema_registry=True, offsets_topic_num_partitions=2) as new:
            mirror = new.mirror(incarnation.cluster)
            with mirror.start(), self.open_transaction(incarnation):
                new.brokers[0].kill()
                new.brokers[0].start()
            with mirror.start():
                self.kill(incarnation)
            mirror.promote(timeout=120)
            assert not (differences := new.diff(incarnation.cluster)), differences
            for name, topic in incarnation.topics.items():
                self.check_records(name, scanned(new, name), topic)

    def play(self, steps: int) -> None:
        # Each round runs all entries in random order. A step that is listed twice runs twice per round.
        kinds = [
            *(self.produce, self.transact, self.commit, self.accept, self.process, self.tier, self.wait_a_month),
            *(self.delete_records, self.configure, self.recreate, self.kill, self.lose_store, self.fork),
            *(self.snapshot, self.snapshot, self.snapshot_during_compaction, self.snapshot_with_few_permissions),
            *(self.restore, self.restore_as_of, self.restore_as_of, self.restore_from_store, self.mirror),
        ]
        order = itertools.chain.from_iterable(self.chance.sample(kinds, len(kinds)) for _ in itertools.count())
        first = self.add(sl.Cluster(self.path(), **self.settings), {})
        # Make sure that every backup contains both a consumer group and a share group.
        self.commit(first)
        self.accept(first)
        self.tick()
        for step in itertools.islice(order, steps):
            incarnation = self.chance.choice(self.instances)
            print(step.__name__, incarnation.cluster.data_dir)
            incarnation.moments.append(self.now - 1_000)
            step(incarnation)
            self.tick()
            if len(self.instances) > MAX_CLUSTERS:
                self.retire(self.chance.choice(self.instances))
            # Check only a sample, because reads dominate the run time. Corruption persists, so a later check still
            # finds it.
            others = [other for other in self.instances if other is not incarnation]
            for other in [incarnation] * (not incarnation.is_closed) + self.chance.sample(others, min(len(others), 1)):
                self.check(other)
        for incarnation in self.instances:
            self.accept(incarnation)
            self.run_pipelines(incarnation)
        self.tick()
        while self.instances:
            self.retire(self.instances[0])
        assert not segments(self.store)


@pytest.mark.soak
@pytest.mark.timeout(1800 if IS_SOAK else 300)
@pytest.mark.parametrize("seed", range(1, SEEDS + 1))
def test_forked_and_restored_clusters_match_model(seed: int, tmp_path: Path) -> None:
    world = Steps(tmp_path, seed)
    try:
        world.play(STEPS)
    finally:
        for incarnation in world.instances:
            incarnation.cluster.close()
    shutil.rmtree(tmp_path)
