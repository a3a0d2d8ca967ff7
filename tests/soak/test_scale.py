"""Three brokers serve skewed traffic on many replicated partitions, through a kill and a rolling restart."""

import random
import resource
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import strandline as sl
from support.waiting import until

TOPIC = "meters"
#: The configuration recommended by the manual's sizing advice.
CONFIG = {"queued.max.request.bytes": 128 << 20, "min.insync.replicas": 2}
MAX_ANONYMOUS_MIB = 512
#: One consumer group for each rebalance protocol.
GROUPS = ("classic", "consumer")
MEMBERS_PER_GROUP = 2
RECORDS_PER_SECOND = 2_000
RECORD_BYTES = 500
TIMEOUT = 240

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")


class Workload:
    """Writes numbered records to every partition in rounds, and reads them in consumer groups."""

    def __init__(self, cluster: sl.Cluster, partitions: int) -> None:
        self.cluster = cluster
        self.partitions = partitions
        self.acknowledged = 0
        self.received: dict[str, list[int]] = {group: [] for group in GROUPS}
        self.assigned_members: set[tuple[str, int]] = set()
        self.stop_writing = threading.Event()
        self.stop_reading = threading.Event()

    def write(self) -> None:
        """In each round, send one record per partition, plus the same number again in a Zipf distribution."""
        generator = random.Random(1)
        partitions = range(self.partitions)
        weights = [1 / (partition + 1) for partition in partitions]
        with self.cluster.producer() as producer:
            while not self.stop_writing.is_set():
                targets = [*partitions, *generator.choices(partitions, weights, k=self.partitions)]
                next_round = time.monotonic() + len(targets) / RECORDS_PER_SECOND
                deliveries = [
                    producer.send(TOPIC, generator.randbytes(RECORD_BYTES), key=str(number), partition=partition)
                    for number, partition in enumerate(targets, self.acknowledged)
                ]
                for delivery in deliveries:
                    delivery.result()
                self.acknowledged += len(deliveries)
                self.stop_writing.wait(next_round - time.monotonic())

    def read(self, group: str, member: int) -> None:
        with self.cluster.consumer(TOPIC, group_id=group, group_protocol=group, start="earliest") as consumer:
            while not self.stop_reading.is_set():
                self.received[group].extend([int(message.key) for message in consumer.poll(5_000)])
                if not self.acknowledged and len(consumer.assignment()) == self.partitions // MEMBERS_PER_GROUP:
                    self.assigned_members.add((group, member))


def anonymous_mib(pid: int) -> float:
    status = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    return int(status["RssAnon"].split()[0]) / 1024


@pytest.mark.parametrize(
    ("partitions", "seconds", "file_limit"),
    [
        # Half of this file limit is less than the partition count.
        pytest.param(140, 0, 256, id="short"),
        pytest.param(5_000, 600, None, id="full", marks=[pytest.mark.long, pytest.mark.alone]),
    ],
)
def test_every_acknowledged_record_is_read_once(
    tmp_path: Path, partitions: int, seconds: int, file_limit: int | None
) -> None:
    members = [(group, member) for group in GROUPS for member in range(MEMBERS_PER_GROUP)]
    memory_samples = []
    tasks = []

    def run_phase() -> None:
        """Run the workload for a sixth of the test's duration, and for at least one round."""
        end = time.monotonic() + seconds / 6
        acknowledged_before = workload.acknowledged
        pids = [broker.pid for broker in cluster.brokers if broker.pid is not None]
        if file_limit is not None:
            for pid in pids:
                resource.prlimit(pid, resource.RLIMIT_NOFILE, (file_limit, file_limit))

        def is_over() -> bool:
            for task in tasks:
                assert not task.done(), task.exception()
            memory_samples.extend(map(anonymous_mib, pids))
            return workload.acknowledged > acknowledged_before and time.monotonic() >= end

        until("a round is acknowledged", is_over, seconds + TIMEOUT)

    with (
        sl.Cluster(tmp_path, brokers=3, isolation="process", config=CONFIG) as cluster,
        ThreadPoolExecutor(len(members) + 1) as pool,
    ):
        cluster.create_topic(TOPIC, partitions, 3)
        workload = Workload(cluster, partitions)
        try:
            tasks.extend(pool.submit(workload.read, group, member) for group, member in members)
            until("the groups are stable", lambda: len(workload.assigned_members) == len(members), TIMEOUT)
            writer = pool.submit(workload.write)
            tasks.append(writer)
            run_phase()

            cluster.brokers[0].kill()
            run_phase()
            cluster.brokers[0].start()
            cluster.wait_in_sync(TOPIC, TIMEOUT)
            run_phase()

            for broker in cluster.brokers:
                cluster.wait_healthy(TIMEOUT)
                broker.stop()
                broker.start()
                cluster.wait_in_sync(TOPIC, TIMEOUT)
                run_phase()

            workload.stop_writing.set()
            writer.result()
            received = workload.received.values()
            until("the groups have caught up", lambda: min(map(len, received)) >= workload.acknowledged, TIMEOUT)
            cluster.wait_in_sync(TOPIC, TIMEOUT)
        finally:
            workload.stop_writing.set()
            workload.stop_reading.set()
        for task in tasks:
            task.result()

    print(f"{workload.acknowledged:,} records; peak anonymous memory per broker: {max(memory_samples):.0f} MiB")
    for group, numbers in workload.received.items():
        counts = Counter(numbers)
        wrong = [(number, counts[number]) for number in range(workload.acknowledged) if counts[number] != 1]
        assert wrong[:10] == [], f"group {group}"
    assert max(memory_samples) < MAX_ANONYMOUS_MIB
