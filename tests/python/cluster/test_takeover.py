"""When the process hosting a shared directory's broker exits, the next client that needs the broker restarts it."""

import asyncio
import os
import pickle
import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import pyarrow as pa
import pytest

import strandline as sl
from strandline import errors
from support.sharing import Sharer

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="the other processes fork")


@dataclass
class Bird:
    name: str


@pytest.fixture
def owner(tmp_path: Path) -> Iterator[Sharer]:
    with closing(Sharer(tmp_path)) as process:
        process.run("send('gull'), flush()")
        yield process


def lock_holder(directory: Path) -> int:
    return int((directory / ".lock").read_text())


@pytest.mark.parametrize("end", [Sharer.exit, Sharer.kill])
def test_clients_continue_at_the_same_address(tmp_path: Path, owner: Sharer, end: Callable[[Sharer], None]) -> None:
    with sl.open_cluster(tmp_path) as client:
        address = client.bootstrap_servers
        consumer = client.consumer("events", group_id="watchers", start="earliest")
        stream = client.topic("events").stream()
        scan = client.topic("events").scan()
        producer = client.producer()
        assert next(consumer).value == b"gull"
        # The idle forked child must not keep the lock, the port or any connection open.
        owner.run("fork()")
        end(owner)

        assert producer.send("events", "tern").result().offset == 1
        assert next(consumer).value == b"tern"
        assert next(iter(stream))["value"].to_pylist() == [b"tern"]
        assert scan.to_pyarrow()["value"].to_pylist() == [b"gull"]
        assert client.bootstrap_servers == address
    assert sl.open_log(tmp_path).topic("events").record_count == 2


def test_schema_registry_lookup_triggers_takeover(tmp_path: Path, owner: Sharer) -> None:
    with sl.open_cluster(tmp_path) as client, client.producer() as producer:
        owner.kill()
        producer.send("birds", Bird("gull"), value_format="avro", schema=Bird).result()
        assert client.topic("birds").to_pyarrow(value_format="schema")["name"].to_pylist() == ["gull"]


def test_clients_follow_the_broker_if_its_port_is_taken(tmp_path: Path, owner: Sharer) -> None:
    async def send(client: sl.Client) -> int:
        async with client.async_producer() as producer:
            return (await producer.send("events", "tern")).offset

    with sl.open_cluster(tmp_path) as client:
        address = client.bootstrap_servers
        pickled = pickle.dumps(client.topic("events").scan())
        owner.kill()
        with socket.create_server(("127.0.0.1", int(address.rpartition(":")[2]))):
            assert asyncio.run(send(client)) == 1
            assert client.bootstrap_servers != address
            assert pickle.loads(pickled).to_pyarrow().num_rows == 1


def test_a_directory_with_several_brokers_is_taken_over(tmp_path: Path) -> None:
    with sl.Cluster(tmp_path, brokers=3) as cluster:
        cluster.create_topic("events", 3, replication_factor=3)
    with closing(Sharer(tmp_path)) as owner, sl.open_cluster(tmp_path) as client, client.producer() as producer:
        producer.send("events", "gull").result()
        owner.exit()
        for partition in range(3):
            producer.send("events", "tern", partition=partition).result()
        assert client.topic("events").record_count == 4


def test_idle_and_closed_clients_do_not_trigger_takeover(tmp_path: Path, owner: Sharer) -> None:
    with sl.open_cluster(tmp_path) as client, client.producer() as producer:
        producer.send("events", "tern").result()
        owner.exit()
    with pytest.raises(errors.ClosedError):
        client.topics()
    assert lock_holder(tmp_path) == owner.process.pid


def test_flush_at_exit_triggers_takeover(tmp_path: Path, owner: Sharer) -> None:
    with closing(Sharer(tmp_path)) as guest:
        guest.run("(producer := client.producer(linger_ms=60_000)).partitions_for('events')")
        guest.run("send('tern')")
        owner.exit()
        guest.exit()
    assert sl.open_log(tmp_path).topic("events").record_count == 2


@pytest.mark.parametrize("call", ["flush", "close", "close the client"])
def test_a_failed_takeover_raises_for_unsent_records(tmp_path: Path, owner: Sharer, call: str) -> None:
    with sl.open_cluster(tmp_path) as client:
        producer = client.producer(linger_ms=60_000)
        producer.partitions_for("events")
        owner.kill()
        (tmp_path / "meta.properties").write_text("damaged")

        producer.send("events", "tern")
        calls = {"flush": producer.flush, "close": producer.close, "close the client": client.close}
        for failing in (calls[call], client.topics):
            with pytest.raises(errors.ClusterFailedError, match=r"could not take over .*meta\.properties"):
                failing()


def test_every_process_finds_all_rows_of_a_time_range(tmp_path: Path, owner: Sharer) -> None:
    # The two matching rows are further apart than a remote client's timestamp search would scan.
    times = [1_000, *[9_000] * 60, 1_000]
    table = pa.table({"at": pa.array(times, pa.timestamp("ms")), "value": [os.urandom(500_000)] * len(times)})
    with sl.open_cluster(tmp_path) as client, client.producer() as producer:
        producer.send_table("meters", table, value="value", timestamp="at")
        assert client.topic("meters").scan(end="1970-01-01T00:00:05Z").count() == 2
    assert owner.run("client.topic('meters').scan(end='1970-01-01T00:00:05Z').count()") == 2


def test_a_forked_child_neither_keeps_nor_releases_the_lock(tmp_path: Path, owner: Sharer) -> None:
    owner.run("fork('tern')")
    with pytest.raises(errors.KafkaStorageError, match=str(owner.process.pid)):
        sl.open_log(tmp_path)

    address = owner.run("client.bootstrap_servers")
    owner.run("client.close()")
    with sl.Cluster(tmp_path, listen=address) as cluster:
        assert cluster.topic("events").record_count == 2
