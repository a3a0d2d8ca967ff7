"""Cuts the power of every broker under load, on a real file system. Requires root.

The brokers run on an ext4 image. A cut kills them and continues with a copy of the image, which does not contain
whatever was only in the page cache. Everything is mounted in a private namespace.
"""

import itertools
import os
import subprocess
import sys
from pathlib import Path

import pytest

import strandline as sl

pytestmark = [pytest.mark.peer, pytest.mark.long]

PARTITIONS = 8
CUTS = 10


def write_forever(data_dir: str, brokers: str, cut: str) -> None:
    """Print a number once a record for each partition, a transaction and an offset commit have been acknowledged."""
    cluster = sl.Cluster(data_dir, brokers=int(brokers))
    for topic in ("orders", "ledger"):
        cluster.create_topic(topic, num_partitions=PARTITIONS, exist_ok=True)
    producer = cluster.producer(compression_type="none")
    teller = cluster.producer(transactional_id="teller")
    admin = cluster.admin()

    for step in itertools.count():
        # Every tenth record of the first partition is too large for the journal.
        sizes = [300_000 if step % 10 == 0 else 10] + [10] * (PARTITIONS - 1)
        deliveries = [
            producer.send("orders", bytes(size), key=f"{cut}.{step}.{partition}", partition=partition)
            for partition, size in enumerate(sizes)
        ]
        for delivery in deliveries:
            delivery.result()

        with teller.transaction():
            teller.send("ledger", b"paid", key=f"{cut}.{step}")
        admin.alter_offsets(f"audit-{cut}", {("orders", 0): step})
        print(step, flush=True)


def check_stored(cluster: sl.Cluster, last_steps: list[int]) -> None:
    """Check everything that was acknowledged, given the last acknowledged step before each cut."""
    steps = [f"{cut}.{step}" for cut, last_step in enumerate(last_steps) for step in range(last_step + 1)]
    orders = [f"{step}.{partition}" for step in steps for partition in range(PARTITIONS)]

    for topic, expected in [("orders", orders), ("ledger", steps)]:
        keys = cluster.topic(topic).to_pyarrow(key_format="text", columns=["key"])["key"].to_pylist()
        assert set(expected) - set(keys) == set()
        assert len(keys) == len(set(keys))
    for cut, last_step in enumerate(last_steps):
        assert cluster.admin().committed_offsets(f"audit-{cut}")["orders", 0].offset >= last_step


def cut_power_repeatedly(directory: str, brokers: str) -> None:
    """Mount an image in `directory`, and check it after each cut. This runs in a private mount namespace."""
    os.chdir(directory)
    # With this commit interval, the file system stores nothing by itself.
    mount = "mount -o loop,commit=600 image disk"
    subprocess.run(f"mkdir disk && truncate -s 2G image && mkfs.ext4 -q image && {mount}", shell=True, check=True)

    last_steps = []
    for cut in range(CUTS):
        command = [sys.executable, __file__, "write", "disk/data", brokers, str(cut)]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as writer:
            assert writer.stdout is not None
            acknowledged = [writer.stdout.readline() for _ in range(1 + 40 * cut)]
            writer.kill()
            last_steps.append(int([*acknowledged, *writer.stdout][-1]))

        replace_image = "cp --sparse=always image copy && umount disk && mv copy image"
        subprocess.run(f"{replace_image} && {mount}", shell=True, check=True)
        with sl.Cluster("disk/data", brokers=int(brokers)) as cluster:
            check_stored(cluster, last_steps)


@pytest.mark.parametrize("brokers", ["1", "3"])
def test_a_power_loss_on_every_host_loses_nothing_acknowledged(tmp_path: Path, brokers: str) -> None:
    if sys.platform != "linux" or os.geteuid() != 0:
        pytest.skip("mounting a loop device requires root on Linux")

    subprocess.run(["unshare", "--mount", sys.executable, __file__, "cut", tmp_path, brokers], check=True)


if __name__ == "__main__":
    {"write": write_forever, "cut": cut_power_repeatedly}[sys.argv[1]](*sys.argv[2:])
