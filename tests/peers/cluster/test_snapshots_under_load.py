"""Fork and snapshot a three-process cluster under load, killing a broker during each operation.

librdkafka produces records and copies them to another topic, committing its offsets in the same transactions. Each fork
or snapshot must contain every record acknowledged before the call, no record sent after the call returned, and no
partial transaction.
"""

import random
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import strandline as sl
from support import chaos
from support.copying import COPY, Copier
from support.load import PARTITIONS, Acknowledged, Load
from support.traffic import LOAD
from support.waiting import until

SETTINGS = {**chaos.SETTINGS, "min.insync.replicas": "2", "offsets.topic.num.partitions": "3"}


class Writer:
    """A producer that writes continuously in a background thread."""

    def __init__(self, bootstrap: str, dice: random.Random) -> None:
        """Start the producer thread."""
        self.load = Load(bootstrap, LOAD, dice)
        self.ending = threading.Event()
        self.thread = threading.Thread(target=self._write)
        self.thread.start()

    def _write(self) -> None:
        while not self.ending.wait(0.005):
            self.load.turn(50)

    def acknowledged(self) -> Acknowledged:
        """Return a copy of the acknowledgements received so far."""
        return [partition.copy() for partition in self.load.acknowledged]

    def end(self) -> None:
        """Stop producing, and wait until every record is acknowledged."""
        self.ending.set()
        self.thread.join()
        self.load.end()


@contextmanager
def killed_during(broker: sl.Broker, after: float) -> Iterator[None]:
    """Kill a broker `after` seconds into the block, and restart it on exit."""
    killing = threading.Timer(after, broker.kill)
    killing.start()
    try:
        yield
    finally:
        killing.join()
        broker.start()


def check(copy: sl.Cluster, before: Acknowledged, sent: int) -> None:
    """Verify a copy, given the records acknowledged before it began and the number sent by the time it finished."""
    rows = copy.topic(LOAD).scan(value_format="text", columns=["partition", "offset", "value"]).to_pyarrow().to_pylist()
    found = {(row["partition"], int(row["value"].split()[0])): row["offset"] for row in rows}
    assert len(found) == len(rows), "a record is there twice"
    assert max((number for _, number in found), default=0) < sent
    for partition, acknowledged in enumerate(before):
        for number, offset in acknowledged.items():
            # The producer may not know the offset.
            known = found.get((partition, number))
            assert known is not None, f"record {number} of partition {partition} is missing"
            assert offset in (None, known), number
    # Offsets and copied records are committed in the same transaction, so the copy must contain both or neither.
    values = copy.topic(COPY).scan(value_format="text", columns=["value"]).to_pyarrow()["value"].to_pylist()
    copied: dict[int, list[int]] = {partition: [] for partition in range(PARTITIONS)}
    for _, partition, offset in map(str.split, values):
        copied[int(partition)].append(int(offset))
    committed = {at.partition: known.offset for at, known in copy.admin().committed_offsets("copies").items()}
    for partition, offsets in copied.items():
        before_end = [row["offset"] for row in rows if row["partition"] == partition]
        expected = [offset for offset in before_end if offset < committed.get(partition, 0)]
        assert sorted(offsets) == sorted(expected), partition


def test_fork_and_snapshot_are_consistent_when_a_broker_is_killed(tmp_path: Path) -> None:
    rng = random.Random(chaos.SEED)
    with sl.Cluster(brokers=3, isolation="process", config=SETTINGS) as cluster:
        cluster.create_topic(LOAD, num_partitions=PARTITIONS, replication_factor=3)
        writer = Writer(cluster.bootstrap_servers, rng)
        copier = Copier(cluster.bootstrap_servers, [LOAD], random.Random(chaos.SEED))

        def snapshot() -> sl.Cluster:
            cluster.snapshot(tmp_path / "snapshot")
            return sl.Cluster(from_snapshot=tmp_path / "snapshot")

        copy_methods: list[Callable[[], sl.Cluster]] = [cluster.fork, snapshot]
        try:
            for broker, make_copy in zip(cluster.brokers, copy_methods, strict=False):
                count = copier.results.count + 100
                until(
                    "more is copied",
                    lambda count=count: copier.results.count >= count or writer.load.failed + copier.failed,
                )
                assert not writer.load.failed + copier.failed
                with killed_during(broker, rng.random() / 20):
                    before = writer.acknowledged()
                    copy = make_copy()
                    sent = writer.load.sent
                with copy:
                    check(copy, before, sent)
                cluster.wait_healthy()
        finally:
            writer.end()
            copier.kill()
        assert not copier.failed, copier.failed
