"""Tests of our clients against three Apache Kafka brokers, using topics with six partitions and two replicas."""

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from threading import Barrier
from typing import Any

import polars as pl
import pyarrow as pa
import pytest

import strandline as sl
from support import wire
from support.three import KafkaCluster
from support.topics import create
from support.waiting import until
from support.workers import read_by_workers, three_workers

PARTITIONS = 6
# Timeout for the barriers that synchronize the clients, in seconds.
BARRIER_TIMEOUT = 300


@pytest.fixture
def client(three: KafkaCluster) -> Iterator[sl.Client]:
    with sl.connect(three.bootstrap) as client:
        yield client


def send(client: sl.Client, three: KafkaCluster, name: str, rows: int, width: int = 20) -> sl.Topic:
    """Create a topic, and send it `rows` rows, distributed round-robin across the partitions."""
    topic = client.topic(create(three.bootstrap, name, PARTITIONS, replicas=2))
    table = pl.DataFrame({"n": range(rows)}).with_columns(
        p=pl.col("n") % PARTITIONS, v=pl.col("n").cast(pl.String).str.pad_start(width, ".")
    )
    with client.producer() as producer:
        sent = producer.send_table(name, table, key="n", value="v", partition="p")
    assert (sent.rows, len(sent.failed), sent.partitions.keys()) == (rows, 0, set(range(PARTITIONS)))
    return topic


def numbers(*tables: pa.Table | pa.RecordBatch) -> list[int]:
    return sorted(n for table in tables for n in table["key"].to_pylist())


def test_partition_leaders_are_spread_across_all_brokers(client: sl.Client, three: KafkaCluster) -> None:
    topic = client.topic(create(three.bootstrap, "three-leaders", PARTITIONS, replicas=2))
    described = topic.describe()
    assert {partition.leader for partition in described.partitions} == {1, 2, 3}
    assert {len(partition.replicas) for partition in described.partitions} == {2}
    assert "6 partitions, 0 records, 0 bytes, replication 2, in sync" in repr(topic)


def test_new_topic_accepts_records_immediately(client: sl.Client, three: KafkaCluster) -> None:
    addresses = {broker.id: f"{broker.host}:{broker.port}" for broker in client.admin().describe_cluster().brokers}
    records = wire.batch([wire.record(0, None, b"first")])
    for number in range(3):
        topic = client.create_topic(f"three-new-{number}", PARTITIONS, 2)
        # Build the requests by hand, because a client's retries would hide a rejection.
        for index, partition in enumerate(topic.describe().partitions):
            request = wire.request(wire.PRODUCE, 7, wire.produce(topic.name, records, partition=index, acks=1))
            assert wire.produced(wire.ask(addresses[partition.leader], request)) == [[index, 0, 0, False, 0]]


def test_table_round_trips_through_scan_splits_and_stream(client: sl.Client, three: KafkaCluster) -> None:
    topic = send(client, three, "three-tables", 30_000)
    scan = topic.scan(key_format="int64", value_format="text")
    table = scan.to_pyarrow()
    assert numbers(table) == list(range(30_000))
    assert [value.lstrip(".") for value in table["value"].to_pylist()] == [str(n) for n in table["key"].to_pylist()]
    assert scan.count() == sum(span.records for span in topic.records_over_time()) == 30_000
    with three_workers() as workers:
        processes, tables = read_by_workers(workers, scan.splits(9))
    assert len(processes) == 3
    assert pa.concat_tables(tables).to_pylist() == table.to_pylist()
    with topic.stream("earliest", key_format="int64", group_id="three", max_wait=0) as stream:
        batches = []
        while sum(batch.num_rows for batch in batches) < 30_000:
            batches.append(next(stream))
        stream.commit()
    assert numbers(*batches) == list(range(30_000))
    group = client.group("three")
    lags = {name.partition: (*lag, lag.records) for name, lag in group.lag().items()}
    assert lags == dict.fromkeys(range(PARTITIONS), (5_000, 5_000, 0))


class Restart:
    """A clean stop and restart of one broker, each triggered once all clients have reached its barrier."""

    def __init__(self, three: KafkaCluster, node: int, clients: int) -> None:
        self.node = node
        self.stop = Barrier(clients, lambda: three.stop_cleanly(node), BARRIER_TIMEOUT)
        self.start = Barrier(clients, lambda: three.start(node), BARRIER_TIMEOUT)

    async def wait_for_other_clients(self) -> None:
        """Wait until all other clients are waiting at the stop barrier."""
        barrier = self.stop
        await asyncio.to_thread(
            until, "the others wait", lambda: barrier.n_waiting >= barrier.parties - 1 or barrier.broken
        )

    def run(self, client: Callable[[Restart], None]) -> None:
        """Run a client, and abort the barriers if it fails so that the other clients do not block."""
        try:
            client(self)
        except BaseException:
            self.stop.abort()
            self.start.abort()
            raise


def test_clients_keep_working_during_a_broker_restart(client: sl.Client, three: KafkaCluster) -> None:
    # Send more records than the scan prefetches, so that it is still fetching when the broker stops.
    scanned = send(client, three, "three-stopped", 60_000, width=1_000)
    last = scanned.describe().partitions[-1].leader
    assert last is not None
    clients = (
        partial(scan_and_stream, client, scanned),
        partial(awaits, three),
        partial(consume_without_duplicates, client, three),
    )
    restart = Restart(three, last, len(clients))
    try:
        with ThreadPoolExecutor(len(clients)) as pool:
            for done in [pool.submit(restart.run, client_task) for client_task in clients]:
                done.result()
    finally:
        if not three.brokers[last].is_running:
            three.start(last)


def scan_and_stream(client: sl.Client, topic: sl.Topic, restart: Restart) -> None:
    """Read a topic with a scan and a stream, both started before the broker stops."""
    batches = topic.scan(key_format="int64", batch_rows=1_000).to_batches()
    read = [next(batches)]
    with topic.stream("earliest", key_format="int64", batch_rows=1_000, max_wait=0) as stream:
        followed = [next(stream)]
        restart.stop.wait()
        read += batches
        assert numbers(*read) == list(range(60_000))
        # The stream also returns records that are sent while the broker is down.
        with client.producer() as producer:
            late = pl.DataFrame({"n": range(60_000, 60_060), "p": [n % PARTITIONS for n in range(60)], "v": "late"})
            assert producer.send_table(topic.name, late, key="n", value="v", partition="p").rows == 60
        while sum(batch.num_rows for batch in followed) < 60_060:
            followed.append(next(stream))
        assert numbers(*followed) == list(range(60_060))
        assert restart.node not in {partition.leader for partition in topic.describe().partitions}
        restart.start.wait()


def awaits(three: KafkaCluster, restart: Restart) -> None:
    """Produce and consume with the asyncio clients, with some calls in flight when the broker stops."""
    topic = create(three.bootstrap, "three-awaited", PARTITIONS, replicas=2)

    async def play() -> None:
        async with sl.connect(three.bootstrap) as client, client.async_admin() as admin:
            [described] = await admin.describe_topics([topic])
            assert {partition.leader for partition in described.partitions} == {1, 2, 3}
            async with (
                client.async_producer(acks="all", enable_idempotence=True) as producer,
                client.async_consumer(topic, group_id="awaited", auto_offset_reset="earliest") as consumer,
            ):
                sends = [producer.send(topic, str(n), partition=n % PARTITIONS) for n in range(3_000)]
                await asyncio.gather(*sends)
                await restart.wait_for_other_clients()
                stopping = asyncio.create_task(asyncio.to_thread(restart.stop.wait))
                sends = [producer.send(topic, str(n), partition=n % PARTITIONS) for n in range(3_000, 6_000)]
                await asyncio.gather(*sends)
                read: dict[int, list[int]] = {}
                while sum(map(len, read.values())) < 6_000:
                    for message in await consumer.poll(timeout=60):
                        read.setdefault(message.partition, []).append(int(message.value or b""))
                assert read == {p: list(range(p, 6_000, PARTITIONS)) for p in range(PARTITIONS)}
                await consumer.commit()
                await stopping
                await asyncio.to_thread(restart.start.wait)
            committed = await admin.committed_offsets("awaited")
            assert {name.partition: commit.offset for name, commit in committed.items()} == dict.fromkeys(
                range(PARTITIONS), 1_000
            )

    asyncio.run(play())


def consume_without_duplicates(client: sl.Client, three: KafkaCluster, restart: Restart) -> None:
    """Check that a leader change causes no duplicates: epoch validation finds that the new leaders have all records."""
    topic = create(three.bootstrap, "moving", PARTITIONS, replicas=3)
    options: dict[str, Any] = {"group_id": "moving", "auto_offset_reset": "earliest", "metadata_max_age_ms": 1000}

    def send(first: int) -> None:
        with client.producer(acks="all") as producer:
            for number in range(first, first + 600):
                producer.send(topic, str(number), partition=number % PARTITIONS)

    def read(consumer: sl.Consumer, first: int) -> None:
        values = sorted(int(next(consumer).value or b"") for _ in range(600))
        assert values == list(range(first, first + 600))

    with client.consumer(topic, **options) as consumer:
        send(0)
        read(consumer, 0)
        restart.stop.wait()
        send(600)
        read(consumer, 600)
        consumer.commit()
        restart.start.wait()
    # A committed offset includes the leader epoch.
    with client.consumer(topic, **options) as consumer:
        send(1200)
        read(consumer, 1200)
        assert consumer.poll(timeout=1) == []
