"""A remote scan returns the same rows, order, types and counts as a scan of the local log."""

import datetime as dt
import random
from typing import Any

import pytest

import strandline as sl
from support.waiting import until

COMPACTED = {"cleanup.policy": "compact", "segment.ms": 1000, "min.cleanable.dirty.ratio": 0.01}


def write_history(cluster: sl.Cluster, topic: sl.Topic, rng: random.Random) -> None:
    """Write plain, committed and aborted records, with rare fields, tombstones and batches larger than a fetch."""

    def send(producer: sl.Producer) -> None:
        for _ in range(rng.randrange(150)):
            value: dict[str, object] = {"n": rng.randrange(1000), "text": "x" * rng.randrange(400)}
            if rng.random() < 0.02:
                value[f"rare{rng.randrange(10)}"] = rng.choice([1, 1.5, "one"])
            if rng.random() < 0.003:
                value["text"] = "y" * 700_000
            timestamp = cluster.clock.now - dt.timedelta(milliseconds=rng.randrange(900))
            producer.send(
                topic, None if rng.random() < 0.03 else value, key=str(rng.randrange(1500)), timestamp=timestamp
            )
        producer.flush()

    with (
        cluster.producer(batch_size=rng.choice([500, 16_384]), compression_type=rng.choice(["none", "lz4"])) as plain,
        cluster.producer(batch_size=rng.choice([2000, 900_000]), transactional_id="history") as transactional,
    ):
        for _ in range(5):
            with transactional.transaction() as transaction:
                for producer in (transactional, plain, transactional):
                    send(producer)
                if rng.random() < 0.4:
                    transaction.abort()
    until("all markers are written", lambda: [*topic.scan().positions.values()] == topic.latest_offsets())


# The random `end` offset may exceed the log, or include offsets that compaction has removed.
@pytest.mark.filterwarnings("ignore:end offset .* is out of range for history", "ignore:topic history is compacted")
@pytest.mark.parametrize("seed", [*range(2), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 20))])
def test_remote_and_local_scans_agree(seed: int) -> None:
    rng = random.Random(seed)
    with sl.Cluster(clock="manual") as cluster, sl.connect(cluster.bootstrap_servers) as client:
        local = cluster.create_topic("history", rng.choice([1, 3, 12]), config=COMPACTED if seed % 2 else {})
        remote = client.topic("history")
        write_history(cluster, local, rng)
        cluster.clock.advance("2s")
        moment = cluster.clock.now - dt.timedelta(milliseconds=450)
        write_history(cluster, local, rng)
        written = local.scan().count()
        cluster.clock.advance("15s")
        assert (local.scan().count() < written) == bool(seed % 2)

        selections: list[dict[str, Any]] = [
            {},
            {"isolation_level": "read_uncommitted"},
            {"start": rng.randrange(100), "end": rng.randrange(100, 1500)},
            {rng.choice(["start", "end"]): moment},
            {"limit": rng.randrange(1, 1500)},
        ]
        for selection in selections:
            expected, scan = (
                topic.scan(key_format="auto", value_format="json", **selection) for topic in (local, remote)
            )
            assert scan.schema == expected.schema
            assert scan.to_pyarrow().equals(expected.to_pyarrow())
            assert scan.count() == expected.count()

            rows = rng.randrange(40)
            positions = ["partition", "offset"]
            assert (
                scan.select(positions)
                .tail(rows)
                .to_pyarrow()
                .equals(expected.select(positions).tail(rows).to_pyarrow())
            )
            first_partition = remote.scan(partitions=0, columns=["offset"], **selection)
            offsets = first_partition.to_pyarrow()["offset"].to_pylist()
            assert first_partition.tail(rows).to_pyarrow()["offset"].to_pylist() == (offsets[-rows:] if rows else [])

        assert remote.latest(value_format="json").to_pyarrow().equals(local.latest(value_format="json").to_pyarrow())
        assert client.find('"n":7', end=100).to_pyarrow().equals(cluster.find('"n":7', end=100).to_pyarrow())
        assert client.sql("SELECT count(*) FROM history").fetchall() == [(len(local.to_pyarrow()),)]


def test_scan_does_not_hang_when_metadata_changes_while_it_connects() -> None:
    """The scan abandons its lookup at the cached leaders, which must not block the lookup that replaces it."""
    with sl.Cluster(brokers=2) as cluster:
        orders = cluster.create_topic("orders", 1, 1)
        orders_leader = cluster.broker(cluster.wait_leader(orders))
        addresses = dict(zip(cluster.brokers, cluster.bootstrap_servers.split(","), strict=True))
        [other_address] = [address for broker, address in addresses.items() if broker.id != orders_leader.id]
        with cluster.producer() as producer:
            producer.send(orders, b"tea")

        with sl.connect(other_address, config={"default.api.timeout.ms": 20_000}) as client:
            topic = client.topic("orders")
            assert topic.num_partitions == 1
            cluster.admin().create_partitions("orders", 2)
            cluster.wait_leader(orders, 1)

            orders_leader.delay_requests("ApiVersions", 0.5)
            assert topic.scan().to_pyarrow()["value"].to_pylist() == [b"tea"]
