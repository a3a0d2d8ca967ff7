"""Three nodes share a saturated cloud volume, which must not be mistaken for a failing disk.

Requires root and FUSE's headers, for `tests/bench/cloud_volume.sh`.
"""

import os
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import confluent_kafka
import pytest

import strandline as sl
from support import ROOT
from support.nodes import Nodes

pytestmark = [pytest.mark.peer, pytest.mark.long, pytest.mark.alone]

DURATION_SECONDS = 1800


class Load(NamedTuple):
    """A topic, and the producer that keeps `records_in_flight` of its records unacknowledged."""

    partitions: int
    record_bytes: int
    records_in_flight: int
    segment_bytes: int


LOADS = {
    "large": Load(partitions=4, record_bytes=900_000, records_in_flight=20, segment_bytes=64 << 20),
    "medium": Load(partitions=10, record_bytes=16_000, records_in_flight=200, segment_bytes=16 << 20),
    "small": Load(partitions=100, record_bytes=100, records_in_flight=500, segment_bytes=1 << 20),
}


def produce_until(bootstrap: str, topic: str, deadline: float) -> int:
    """Write as fast as the cluster allows, and return the number of acknowledged bytes."""
    load = LOADS[topic]
    value = os.urandom(load.record_bytes)
    producer = confluent_kafka.Producer({"bootstrap.servers": bootstrap})
    failures = []

    def on_delivery(error: confluent_kafka.KafkaError | None, _: confluent_kafka.Message) -> None:
        if error is not None:
            failures.append(error)

    count = 0
    while time.monotonic() < deadline:
        while len(producer) >= load.records_in_flight:
            producer.poll(1)
        producer.produce(topic, value, partition=count % load.partitions, on_delivery=on_delivery)
        count += 1

    assert producer.flush(60) == 0
    assert failures == []
    return count * load.record_bytes


def leader_epochs(client: sl.Client) -> list[int]:
    return [partition.leader_epoch for topic in LOADS for partition in client.topic(topic).describe().partitions]


def saturate() -> None:
    """Run the loads against a cluster in TMPDIR."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        # Retention must keep up with a volume that holds two minutes of writes.
        nodes = Nodes(directory, {"log.retention.check.interval.ms": "3000", "log.segment.delete.delay.ms": "1000"})
        stack.callback(nodes.kill)
        client = stack.enter_context(sl.connect(nodes.bootstrap))
        for topic, load in LOADS.items():
            config = {"segment.bytes": load.segment_bytes, "retention.bytes": load.segment_bytes}
            client.create_topic(topic, load.partitions, 3, config=config)
        epochs_before = leader_epochs(client)

        deadline = time.monotonic() + DURATION_SECONDS
        with ThreadPoolExecutor(len(LOADS)) as pool:
            written_bytes = sum(pool.map(lambda topic: produce_until(nodes.bootstrap, topic, deadline), LOADS))

        moves = [after - before for before, after in zip(epochs_before, leader_epochs(client), strict=True)]
        print(f"{3 * written_bytes / DURATION_SECONDS / 1e6:.0f} MB/s stored, {sum(moves)} leader changes")
        assert max(moves) <= 1
        assert 3 * written_bytes > 60e6 * DURATION_SECONDS, "the load must saturate the volume"


def test_a_saturated_volume_fails_no_write_and_keeps_its_leaders() -> None:
    if sys.platform != "linux" or os.geteuid() != 0:
        pytest.skip("mounting a loop device requires root on Linux")

    command = [ROOT / "tests/bench/cloud_volume.sh", "125", sys.executable, __file__]
    subprocess.run(command, env=os.environ | {"PYTHONPATH": str(ROOT / "tests")}, check=True)


if __name__ == "__main__":
    saturate()
