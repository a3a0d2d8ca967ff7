"""Growing and shrinking clusters: balancing, draining, cordoning, and adding and removing brokers."""

import asyncio
import json
import os
import random
import signal
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import strandline as sl
from strandline import errors
from strandline.types import Acl, MoveProgress
from support.soak import TIMES
from support.waiting import until

BINARY = os.environ.get("STRANDLINE_BIN") or str(Path(sys.executable).parent / "strandline")
# A throttle so low (in bytes per second) that reassignments in these tests never finish.
CRAWL = 1


@pytest.fixture
def trio() -> Iterator[sl.Cluster]:
    with sl.Cluster(brokers=3, replica_fetch_max_bytes=4096) as cluster:
        yield cluster


def filled(cluster: sl.Cluster, partitions: int = 12, factor: int = 2, name: str = "flights") -> sl.Topic:
    """Create a topic with five batches of 2 kB in each partition."""
    topic = cluster.create_topic(name, num_partitions=partitions, replication_factor=factor)
    with cluster.producer() as producer:
        for _ in range(5):
            for partition in range(partitions):
                producer.send(name, bytes(2000), partition=partition)
            producer.flush()
    return topic


def replicas(topic: sl.Topic) -> Counter[int]:
    return Counter(node for partition in topic.describe().partitions for node in partition.replicas)


def command(cluster: sl.Cluster, *args: str) -> list[str]:
    return [BINARY, "cluster", *args, "-b", cluster.bootstrap_servers]


def run(cluster: sl.Cluster, *args: str, fails: int = 0) -> str:
    """Run a command, and return its stdout, or its stderr if it should fail."""
    done = subprocess.run(command(cluster, *args), capture_output=True, text=True, timeout=200, check=False)
    assert done.returncode == fails, f"{args}: {done.returncode}\n{done.stdout}\n{done.stderr}"
    return done.stderr if fails else done.stdout


def quorum(cluster: sl.Cluster) -> tuple[list[int], list[int]]:
    """Return the voters and the observers."""
    nodes = json.loads(run(cluster, "status", "--json"))["quorum"]
    observers = sorted(node["node"] for node in nodes if node["part"] == "observer")
    return sorted(node["node"] for node in nodes if node["node"] not in observers), observers


def is_throttled(cluster: sl.Cluster) -> bool:
    admin = cluster.admin()
    configs = [admin.describe_configs(topic=name) for name in admin.list_topics(internal=True)]
    configs += [admin.describe_configs(broker=broker.id) for broker in cluster.brokers if broker.is_running]
    return any(
        "replication.throttled" in key and "DYNAMIC" in entry.source
        for entries in configs
        for key, entry in entries.items()
    )


def test_balance_moves_replicas_to_new_broker_and_is_idempotent(trio: sl.Cluster) -> None:
    topic, admin, seen = filled(trio), trio.admin(), list[MoveProgress]()
    assert admin.balance().moves == []
    assert trio.add_broker().id == 3
    planned = admin.balance(dry_run=True)
    assert (planned.before[3], replicas(topic)[3]) == ((0, 0, 0), 0)
    done = admin.balance(throttle=10_000_000, progress=seen.append)
    assert done == planned
    assert {load[1:] for load in done.after.values()} == {(6, 3)}
    copied = sum(move.bytes for move in done.moves)
    assert copied == done.after[3].bytes > 6 * 10_000
    assert seen[-1] == (len(done.moves), len(done.moves), copied, copied, [])
    leaders = {0: 3, 1: 3, 2: 3, 3: 3}
    until(
        "preferred replicas lead",
        lambda: Counter(partition.leader for partition in topic.describe().partitions) == leaders,
    )
    until("the throttle is gone", lambda: not is_throttled(trio))
    assert admin.balance() == ([], done.after, done.after, [])
    assert topic.scan().count() == 60


def test_replicas_stay_in_different_racks() -> None:
    with sl.Cluster(brokers=2, broker_rack="old") as cluster:
        new = cluster.add_broker(broker_rack="new").id
        topic = filled(cluster)
        cluster.add_broker()
        plan = cluster.admin().balance()
        assert {node: load.replicas for node, load in plan.after.items()} == {0: 4, 1: 4, new: 12, 3: 4}
        assert plan.notes == [
            "disk usage remains more than 10% out of balance because of rack placement or partition sizes"
        ]
        assert replicas(topic)[new] == 12
        assert cluster.admin().drain(new, dry_run=True).notes[0].startswith("12 partitions will span fewer racks")


def test_drain_and_unregister_commands_remove_a_voter(trio: sl.Cluster) -> None:
    topic = filled(trio)
    planned = run(trio, "drain", "2", "--dry-run")
    assert planned.split()[:5] == ["TOPIC", "PARTITION", "BEFORE", "AFTER", "BYTES"]
    assert "DRY RUN of moving 8 partitions" in planned
    assert (replicas(topic)[2], quorum(trio)) == (8, ([0, 1, 2], []))
    assert "it has 8 replicas, so drain it first" in run(trio, "unregister", "2", fails=1)
    drained = json.loads(run(trio, "drain", "2", "--keep-vote", "--json"))
    assert (len(drained["moves"]), drained["brokers"][2]["after"]["replicas"]) == (8, 0)
    assert "it is a voter" in run(trio, "unregister", "2", fails=1)
    assert "Note: broker 2 is cordoned" in run(trio, "balance")
    with pytest.raises(errors.InvalidReplicaAssignmentError, match="broker 2 is cordoned"):
        trio.admin().reassign({("flights", 0): [2]}, dry_run=True)
    assert "stop it" not in run(trio, "drain", "2", "--keep-vote")
    run(trio, "uncordon", "2")
    until("it gets replicas", lambda: "Moved" in run(trio, "balance"))
    assert "Note: node 2 leaves the metadata quorum: the remaining voters are [0, 1]" in run(trio, "drain", "2")
    assert "it is running, so stop it first" in run(trio, "unregister", "2", fails=1)
    trio.brokers[2].stop()
    until("it is fenced", lambda: len(trio.admin().describe_cluster().brokers) == 2)
    run(trio, "unregister", "2")
    assert quorum(trio) == ([0, 1], [])
    assert "BROKER_ID_NOT_REGISTERED" in run(trio, "unregister", "2", fails=1)
    assert (replicas(topic), topic.scan().count()) == ({0: 12, 1: 12}, 60)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(2 * TIMES))
def test_drain_matches_its_dry_run_while_other_nodes_are_down(seed: int) -> None:
    rng = random.Random(seed)
    with sl.Cluster(brokers=6, config={"controller.quorum.auto.join.enable": True}) as cluster:
        topic, admin = filled(cluster, partitions=6, factor=3), cluster.admin()
        until("all nodes vote", lambda: len(quorum(cluster)[0]) == 6)
        # Stop one of the two nodes being drained, and one of the nodes that stay.
        *leaving, other = rng.sample(range(6), 3)
        for node in (leaving[1], other):
            cluster.broker(node).stop()
        planned = admin.drain(leaving, dry_run=True)
        done = admin.drain(leaving)
        assert (done.moves, done.after) == (planned.moves, planned.after)
        assert [note for note in done.notes if "vote" in note] == planned.notes
        assert replicas(topic) == {node: load.replicas for node, load in planned.after.items() if load.replicas}
        first = cluster.broker(leaving[0])
        first.stop()
        first.start()
        first.stop()
        assert planned.notes[-1].endswith(f"the remaining voters are {quorum(cluster)[0]}")
        admin.unregister(first.id)
        first.start()
        assert first.id in replicas(cluster.create_topic("new", num_partitions=12, replication_factor=1))


def test_impossible_drain_fails_without_changes(trio: sl.Cluster) -> None:
    admin = trio.admin()
    trio.create_topic("wide", replication_factor=3)
    with pytest.raises(errors.InvalidReplicationFactorError, match=r"wide-0 has 3 replicas, but only brokers \[0, 1\]"):
        admin.drain(2)
    with pytest.raises(errors.BrokerIdNotRegisteredError, match=r"drain broker 7.*the brokers are \[0, 1, 2\]"):
        admin.drain([1, 7])
    with pytest.raises(errors.InvalidRequestError, match="throttle is 0"):
        admin.drain(2, throttle=0)
    assert not admin.describe_configs(broker=2)["cordoned.log.dirs"].value
    admin.delete_topic("wide")
    trio.create_topic("single")
    admin.reassign({("single", 0): [2]})
    trio.brokers[2].stop()
    with pytest.raises(errors.LeaderNotAvailableError, match="single-0 has no leader to copy from"):
        until("it is known to be down", lambda: not admin.drain(2, dry_run=True))


def test_moves_wait_for_a_dead_broker_until_it_is_drained(trio: sl.Cluster) -> None:
    topic, admin = filled(trio), trio.admin()
    new = trio.add_broker()

    def kill(progress: MoveProgress) -> None:
        if progress.waiting_for == [new.id]:
            raise InterruptedError
        if new.is_running:
            new.kill()

    with pytest.raises(InterruptedError):
        admin.balance(throttle=CRAWL, progress=kill, timeout=200)
    assert {tuple(reassignment.adding) for reassignment in admin.list_partition_reassignments().values()} == {(new.id,)}
    with pytest.raises(errors.RequestTimedOutError, match="partitions are still moving after 200ms"):
        admin.balance(timeout=0.2)
    assert trio.remove_broker(new.id, throttle=10_000_000).after[new.id] == (0, 0, 0)
    assert admin.list_partition_reassignments() == {}
    assert sorted(replicas(topic)) == [0, 1, 2]
    assert {len(partition.replicas) for partition in topic.describe().partitions} == {2}
    until("the throttle is gone", lambda: not is_throttled(trio))


def test_reassignments_can_be_started_listed_and_cancelled(trio: sl.Cluster) -> None:
    topic, first = filled(trio, partitions=1, factor=1), ("flights", 0)

    async def main() -> None:
        async with trio.async_admin() as admin:
            await admin.reassign({first: [0, 1]})
            assert topic.describe().partitions[0].replicas == [0, 1]
            await asyncio.to_thread(trio.brokers[2].stop)
            await admin.alter_partition_reassignments({first: [2, 1]})
            assert await admin.list_partition_reassignments() == {first: ([2, 1, 0], [2], [0])}
            await admin.alter_partition_reassignments({first: None})
            assert await admin.list_partition_reassignments() == {}
            with pytest.raises(errors.InvalidReplicaAssignmentError, match=r"distinct brokers from \[0, 1, 2\]"):
                await admin.reassign({first: [0, 9]})
            with pytest.raises(errors.UnknownTopicOrPartitionError, match="flights-1"):
                await admin.reassign({("flights", 1): [0]})

    asyncio.run(main())


def test_a_cordoned_broker_gets_no_new_replicas(trio: sl.Cluster) -> None:
    admin, own = trio.admin(), str(trio.data_dir / "broker-1")
    with pytest.raises(errors.InvalidRequestError, match=f"it must be empty, \\* or the broker's data dir {own}"):
        admin.alter_configs(set={"cordoned.log.dirs": "elsewhere"}, broker=1)
    admin.alter_configs(set={"cordoned.log.dirs": own}, broker=1)
    from_start = trio.add_broker(cordoned_log_dirs="*").id
    assert sorted(replicas(trio.create_topic("flights", num_partitions=8, replication_factor=2))) == [0, 2]
    with pytest.raises(errors.InvalidReplicationFactorError, match=r"besides \[1, 3\], which are cordoned"):
        trio.create_topic("wide", replication_factor=3)
    with pytest.raises(errors.InvalidReplicaAssignmentError, match="broker 3 is cordoned"):
        admin.reassign({("flights", 0): [0, from_start]})
    run(trio, "uncordon", str(from_start))
    assert sorted(replicas(trio.create_topic("wide", replication_factor=3))) == [0, 2, from_start]


def test_data_dir_reopens_after_all_original_brokers_are_replaced(tmp_path: Path) -> None:
    with sl.Cluster(tmp_path / "data", brokers=2, users={"app": "secret"}) as cluster:
        filled(cluster, partitions=4)
        with pytest.raises(errors.InvalidRequestError, match="at least two brokers must remain"):
            cluster.remove_broker(0)
        with pytest.raises(errors.InvalidConfigError):
            cluster.add_broker(num_partitions="many")
        for old in (0, 1):
            cluster.add_broker()
            cluster.remove_broker(old)
        assert [broker.id for broker in cluster.brokers] == [2, 3]
        with pytest.raises(errors.InvalidRequestError, match=r"there is no broker 0: the brokers are \[2, 3\]"):
            cluster.broker(0)
        with sl.connect(**cluster.client_config("app")) as client:
            assert client.topic("flights").scan().count() == 20
        with cluster.fork() as fork:
            assert (fork.add_broker().id, fork.topic("flights").scan().count()) == (4, 20)
    assert sorted(path.name for path in (tmp_path / "data").iterdir()) == ["broker-2", "broker-3", "brokers.json"]
    with pytest.raises(errors.InvalidRequestError, match=r"contains the brokers \[2, 3\]: it must be 2"):
        sl.Cluster(tmp_path / "data", brokers=3)
    with sl.Cluster(tmp_path / "data", brokers=2) as cluster:
        cluster.wait_healthy(120)
        assert (cluster.add_broker().id, cluster.topic("flights").scan().count()) == (4, 20)


@pytest.mark.parametrize(("had", "wrong"), [(3, [1, 2]), (1, [3])])
def test_data_dir_is_rejected_with_wrong_broker_count(tmp_path: Path, had: int, wrong: list[int]) -> None:
    with sl.Cluster(tmp_path, brokers=had) as cluster:
        # This topic's partition directory, `broker-0`, has the same name as a broker's directory.
        cluster.create_topic("broker")
    files = sorted(tmp_path.rglob("*"))
    for count in wrong:
        with pytest.raises(errors.InvalidRequestError, match=f"brokers is {count}, but .*: it must be {had}"):
            sl.Cluster(tmp_path, brokers=count)
    if had > 1:
        command = [BINARY, "serve", "--data-dir", str(tmp_path), "--listen", "127.0.0.1:0"]
        served = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
        assert (served.returncode, "contains the brokers [0, 1, 2]" in served.stderr) == (1, True)
    assert sorted(tmp_path.rglob("*")) == files
    with sl.Cluster(tmp_path, brokers=had) as cluster:
        assert "broker" in cluster.admin().list_topics()


@pytest.mark.parametrize("is_denied", [False, True])
def test_drain_and_unregister_fail_when_acls_hide_topics(is_denied: bool) -> None:
    acls = [Acl("User:op", "ALL", "CLUSTER", "kafka-cluster")]
    if is_denied:
        acls += [Acl("User:op", "ALL", "TOPIC", "*"), Acl("User:op", "ALL", "TOPIC", "flights", permission="DENY")]
    with sl.Cluster(brokers=2, users={"op": "secret"}, acls=acls) as cluster:
        filled(cluster, partitions=2, factor=1)
        with sl.connect(**cluster.client_config("op")) as client:
            admin = client.admin()
            with pytest.raises(errors.TopicAuthorizationFailedError, match="has replicas of topic flights"):
                admin.drain(1)
        cluster.broker(1).stop()
        with sl.connect(**cluster.client_config("op")) as client:
            admin = client.admin()
            with pytest.raises(errors.TopicAuthorizationFailedError, match="DESCRIBE on all topics"):
                admin.drain(1)
            with pytest.raises(errors.TopicAuthorizationFailedError, match="DESCRIBE on all topics"):
                admin.unregister(1)


def test_move_reports_that_its_only_source_broker_is_down() -> None:
    def interrupt(progress: MoveProgress) -> None:
        if progress.waiting_for == [1]:
            raise InterruptedError

    with sl.Cluster(brokers=2) as cluster:
        topic, admin = cluster.create_topic("flights", num_partitions=2, replication_factor=1), cluster.admin()
        index = [partition.replicas for partition in topic.describe().partitions].index([1])
        cluster.broker(1).stop()
        with pytest.raises(InterruptedError):
            admin.reassign({("flights", index): [0]}, progress=interrupt, timeout=60)
        with pytest.raises(
            errors.LeaderNotAvailableError, match=r"no leader to copy from: start one of its brokers .1."
        ):
            admin.drain(1, timeout=60)


def test_a_single_broker_cannot_grow(cluster: sl.Cluster) -> None:
    with pytest.raises(errors.InvalidRequestError, match="brokers=2 or more"):
        cluster.add_broker()


class Traffic:
    """A producer and a group consumer that run in the background for the duration of a `with` block."""

    def __init__(self, cluster: sl.Cluster) -> None:
        self.sent, self.read, self.errors = 0, list[tuple[int, int]](), list[Exception]()
        self._cluster, self._ends, self._has_sent_all = cluster, threading.Event(), threading.Event()
        self._threads = [threading.Thread(target=self._guarded, args=(work,)) for work in (self._write, self._read)]

    def _guarded(self, work: Any) -> None:
        try:
            work()
        except Exception as error:
            self.errors.append(error)

    def _write(self) -> None:
        with self._cluster.producer(acks="all", delivery_timeout_ms=250_000) as producer:
            while not self._ends.wait(0.01):
                numbers = range(self.sent, self.sent + 15)
                for delivery in [producer.send("flights", f"{n:100}", partition=n % 15) for n in numbers]:
                    delivery.result(250)
                self.sent += 15

    def _read(self) -> None:
        with self._cluster.consumer("flights", group_id="readers", auto_offset_reset="earliest") as consumer:
            while not (self._has_sent_all.is_set() and len(self.read) >= self.sent):
                for message in consumer.poll(timeout=0.1):
                    self.read.append((message.partition, int(message.value or b"")))

    def flows(self) -> None:
        """Wait until more records have been produced and consumed."""
        goal = self.sent + 150
        until("records flow", lambda: self.errors or len(self.read) >= goal)

    def __enter__(self) -> Traffic:
        for thread in self._threads:
            thread.daemon = True
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ends.set()
        self._threads[0].join(120)
        self._has_sent_all.set()
        self._threads[1].join(60)


def test_three_brokers_grow_to_five_and_shrink_to_three_under_load() -> None:
    settings = {"min.insync.replicas": 2, "offsets.topic.num.partitions": 5, "replica.fetch.max.bytes": 4096}
    with sl.Cluster(brokers=3, isolation="process", config=settings) as cluster:
        topic, admin = cluster.create_topic("flights", num_partitions=15, replication_factor=3), cluster.admin()
        with Traffic(cluster) as traffic:
            for _ in range(5):
                traffic.flows()
            cluster.add_broker()
            cluster.add_broker()
            slow = command(cluster, "balance", "--throttle", str(CRAWL))
            with subprocess.Popen(slow, stderr=subprocess.PIPE, text=True) as first:
                assert first.stderr is not None
                assert any(line.startswith("strandline: moved") for line in first.stderr)
                cluster.broker(1).kill()
                traffic.flows()
                first.send_signal(signal.SIGINT)
            assert first.returncode != 0
            assert admin.list_partition_reassignments()
            cluster.broker(1).start()
            assert "Moved" in run(cluster, "balance", "--throttle", "50000000")
            assert all(7 <= count <= 11 for count in replicas(topic).values()), replicas(topic)
            assert sorted(replicas(topic)) == [0, 1, 2, 3, 4]
            traffic.flows()
            cluster.remove_broker(0)
            cluster.wait_healthy(120)
            cluster.broker(2).kill()
            cluster.remove_broker(2)
            traffic.flows()
        assert traffic.errors == []
        assert sorted(traffic.read, key=lambda record: record[0]) == sorted((n % 15, n) for n in range(traffic.sent))
        assert topic.scan().count() == traffic.sent
        assert (replicas(topic), quorum(cluster)) == ({1: 15, 3: 15, 4: 15}, ([1, 3, 4], []))
        assert not is_throttled(cluster)
