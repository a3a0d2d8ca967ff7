"""Tests of tiered storage and Iceberg tables in SeaweedFS, behind a proxy that injects faults and expires keys."""

import json
import random
import warnings
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pyarrow as pa
import pytest
from confluent_kafka import Consumer, TopicPartition
from pyiceberg.catalog import load_catalog

import strandline as sl
from support.seaweed import FIRST_KEY, SECOND_KEY, Seaweed, as_config
from support.store_proxy import Fault, StoreProxy, store_proxy
from support.topics import at
from support.waiting import until

TOPIC = "flights"
#: Makes each record about 64 KiB, so a segment holds 16 records.
PADDING = "x" * (1 << 16)
CONFIGS = {
    "remote.storage.enable": "true",
    "segment.bytes": 1 << 20,
    "local.retention.bytes": 1,
    "retention.ms": -1,
    "iceberg.mode": "json",
    "iceberg.target.lag.ms": 100,
}


@pytest.fixture
def proxy(s3: Seaweed) -> Iterator[StoreProxy]:
    with store_proxy(s3.endpoint) as proxy:
        yield proxy


def options(proxy: StoreProxy, s3: Seaweed, key: str) -> str:
    return as_config({**s3.options(key), "aws_endpoint": proxy.url})


@pytest.fixture
def cluster(proxy: StoreProxy, s3: Seaweed, tmp_path: Path) -> Iterator[sl.Cluster]:
    """A broker with a topic that is both tiered and an Iceberg table. Table readers bypass the proxy."""
    with sl.Cluster(
        tmp_path,
        iceberg=True,
        remote_log_storage_system_enable=True,
        object_store_url=f"s3://bucket/{tmp_path.name}",
        object_store_options=options(proxy, s3, FIRST_KEY),
        iceberg_catalog_client_options=as_config(s3.reader_options()),
        remote_log_manager_task_interval_ms=100,
        log_retention_check_interval_ms=100,
    ) as cluster:
        cluster.create_topic(TOPIC, config=CONFIGS)
        yield cluster
        proxy.recover()


def send(cluster: sl.Cluster, numbers: range) -> None:
    with cluster.producer(linger_ms=0, batch_size=0) as producer:
        for number in numbers:
            producer.send(TOPIC, json.dumps({"number": number, "padding": PADDING}), key=str(number))


def local_segments(cluster: sl.Cluster) -> int:
    return len(list(Path(cluster.data_dir).glob(f"**/{TOPIC}-0/*.log")))


def consumed(cluster: sl.Cluster, count: int) -> list[int]:
    """Read the first `count` records with librdkafka, and return their keys."""
    consumer = Consumer({**at(cluster.bootstrap_servers), "group.id": "c"})
    consumer.assign([TopicPartition(TOPIC, 0, 0)])
    messages = consumer.consume(count, 60)
    consumer.close()
    return [int(message.key()) for message in messages]


def table(cluster: sl.Cluster) -> pa.Table:
    catalog = load_catalog("topics", type="rest", uri=cluster.iceberg_catalog_url)
    return catalog.load_table(f"topics.{TOPIC}").scan().to_arrow()


def check_all_records(cluster: sl.Cluster, count: int) -> None:
    """Wait for the uploads, then check that a consumer, a scan and the table each return every record once."""
    until("all closed segments have left the disk", lambda: local_segments(cluster) == 1)
    until("the table has all records", lambda: table(cluster).num_rows >= count)
    with warnings.catch_warnings():
        # A scan warns if it cannot read the store.
        warnings.simplefilter("error", UserWarning)
        scanned = cluster.topic(TOPIC).scan(value_format="json", columns=["number"]).to_pyarrow()
    assert consumed(cluster, count) == scanned["number"].to_pylist() == list(range(count))
    assert sorted(table(cluster)["number"].to_pylist()) == list(range(count))


def test_no_records_are_lost_under_every_kind_of_store_fault(cluster: sl.Cluster, proxy: StoreProxy) -> None:
    faults, choices = [Fault.SLOW, Fault.REFUSED, Fault.RESPONSE_LOST, Fault.CUT], random.Random(1)
    # The first segment needs a multipart upload. Fail the first attempt at each of its steps.
    steps = {"uploads": Fault.RESPONSE_LOST, "partNumber=1": Fault.CUT, "partNumber=2": Fault.RESPONSE_LOST}
    steps["uploadId"] = Fault.RESPONSE_LOST

    def choose(method: str, path: str) -> Fault:
        query = path.partition("?")[2]
        step = next((step for step in steps if query.startswith(step) and method != "DELETE"), None)
        return steps.pop(step) if step else choices.choice(faults) if choices.random() < 0.25 else Fault.NONE

    proxy.choose, proxy.delay = choose, 0.1
    cluster.admin().alter_configs(topic=TOPIC, set={"segment.bytes": 17 << 20})
    send(cluster, range(280))
    cluster.admin().alter_configs(topic=TOPIC, set={"segment.bytes": 1 << 20})
    send(cluster, range(280, 400))
    until("all closed segments have left the disk", lambda: local_segments(cluster) == 1)
    assert consumed(cluster, 400) == list(range(400))
    assert not steps
    assert all(proxy.faults[fault] for fault in faults), proxy.faults
    proxy.recover()
    check_all_records(cluster, 400)


def test_expired_credentials_can_be_replaced_at_runtime(cluster: sl.Cluster, proxy: StoreProxy, s3: Seaweed) -> None:
    send(cluster, range(40))
    check_all_records(cluster, 40)
    proxy.expired.add(FIRST_KEY)
    send(cluster, range(40, 80))
    until("the store has refused the keys", lambda: proxy.with_expired_key > 10)
    assert local_segments(cluster) > 2
    new_keys = {
        "object.store.options": options(proxy, s3, SECOND_KEY),
        "iceberg.catalog.client.options": as_config(s3.reader_options(SECOND_KEY)),
    }
    cluster.admin().alter_configs(all_brokers=True, set=new_keys)
    check_all_records(cluster, 80)
    catalog = load_catalog("topics", type="rest", uri=cluster.iceberg_catalog_url)
    assert catalog.load_table(f"topics.{TOPIC}").io.properties["s3.access-key-id"] == SECOND_KEY

    # Restart to check that the dynamic config overrides the expired keys in the broker's static properties.
    cluster.brokers[0].stop()
    cluster.brokers[0].start()
    send(cluster, range(80, 120))
    check_all_records(cluster, 120)
    with cluster.fork() as fork:
        assert consumed(fork, 120) == list(range(120))


@pytest.mark.parametrize(
    ("key", "value", "reason"),
    [
        ("object.store.options", "aws_regoin=x", "has no option aws_regoin"),
        ("object.store.options", "aws_region=x", "needs keys"),
        ("object.store.options", "aws_access_key_id=a,secret", "option 2 has no '='"),
        ("iceberg.catalog.client.options", "s3.access-key-id=a,secret", "option 2 has no '='"),
        ("iceberg.rest.catalog.options", "tokn=secret", "has no option tokn"),
    ],
)
def test_invalid_options_are_rejected_without_leaking_secrets(
    key: str, value: str, reason: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("AWS_ACCESS_KEY_ID", raising=False)
    # No topic uses the store, so this endpoint is never contacted.
    keys = "aws_access_key_id=a,aws_secret_access_key=b,aws_endpoint=http://127.0.0.1:1"
    with sl.Cluster(object_store_url="s3://bucket", object_store_options=keys) as cluster:
        for resource in ({"all_brokers": True}, {"broker": cluster.brokers[0].id}):
            with pytest.raises(sl.errors.InvalidRequestError, match=f"{key}: .*{reason}") as refused:
                cluster.admin().alter_configs(**resource, set={key: value})
            assert "secret" not in str(refused.value).replace("aws_secret_access_key", "")


def test_queue_delivers_local_records_while_remote_reads_hang(cluster: sl.Cluster, proxy: StoreProxy) -> None:
    # Disable the table, because a lagging table would load the old records into the cache.
    cluster.admin().alter_configs(topic=TOPIC, delete=["iceberg.mode"])
    send(cluster, range(40))
    until("all closed segments have left the disk", lambda: local_segments(cluster) == 1)
    proxy.fail(Fault.HANGS)
    cluster.admin().alter_configs(all_brokers=True, set={"remote.fetch.max.wait.ms": 3_600_000})
    cluster.create_topic("live")
    with cluster.producer() as producer:
        producer.send("live", "new")
    # The store hangs until the test ends, so a job arrives only if the fetch does not wait for the old records.
    with cluster.queue(TOPIC, "live", group_id="workers") as queue:
        job = queue.next(timeout=60)
        assert job is not None
        assert job.topic == "live"
        job.accept()
        until("the store holds up a request", lambda: proxy.faults[Fault.HANGS])


@pytest.mark.parametrize("end", ["stop", "kill"])
def test_broker_stops_while_a_table_waits_for_remote_records(cluster: sl.Cluster, proxy: StoreProxy, end: str) -> None:
    cluster.admin().alter_configs(topic=TOPIC, delete=["iceberg.mode"])
    send(cluster, range(40))
    until("all closed segments have left the disk", lambda: local_segments(cluster) == 1)
    proxy.choose = lambda _method, path: Fault.HANGS if "/0/00000000" in path else Fault.NONE
    cluster.admin().alter_configs(topic=TOPIC, set={"iceberg.mode": "json"})
    until("the table needs remote records", lambda: proxy.faults[Fault.HANGS])
    # The store keeps hanging until the broker has stopped.
    with ThreadPoolExecutor(1) as pool:
        ending = pool.submit(getattr(cluster.brokers[0], end))
        try:
            until("the broker has ended", ending.done)
        finally:
            proxy.recover()
        ending.result()


def test_readers_do_not_mistake_an_empty_remote_fetch_for_end_of_log(cluster: sl.Cluster, proxy: StoreProxy) -> None:
    cluster.admin().alter_configs(topic=TOPIC, delete=["iceberg.mode"])
    cluster.admin().alter_configs(all_brokers=True, set={"remote.fetch.max.wait.ms": 1})
    send(cluster, range(40))
    until("all closed segments have left the disk", lambda: local_segments(cluster) == 1)
    proxy.choose, proxy.delay = lambda _method, path: Fault.SLOW if "/0/00000000" in path else Fault.NONE, 0.05

    def from_console(client: sl.Client, path: str) -> dict[str, Any]:
        with client.console() as console, urlopen(f"{console.url}api/topics/{TOPIC}/{path}") as response:
            return json.load(response)

    def in_table(client: sl.Client) -> int:
        client.admin().alter_configs(topic=TOPIC, set={"iceberg.mode": "json"})
        until("the table has its first rows", lambda: table(cluster).num_rows)
        return table(cluster).num_rows

    readers: dict[str, Callable[[sl.Client], int]] = {
        "scan": lambda client: client.topic(TOPIC).scan(columns=["key"]).to_pyarrow().num_rows,
        "count": lambda client: client.admin().count_records({(TOPIC, 0): (0, 40)})[TOPIC, 0],
        "consumer": lambda client: len(list(client.consumer(TOPIC, stop_at_end=True, auto_offset_reset="earliest"))),
        "search": lambda client: len(from_console(client, "records?text=number&limit=100")["records"]),
        "record": lambda client: 40 - from_console(client, "record?partition=0&offset=0")["offset"],
        "table": in_table,
    }
    found = {}
    for name, reader in readers.items():
        # Restart the broker to clear its cache.
        cluster.brokers[0].stop()
        cluster.brokers[0].start()
        with sl.connect(cluster.bootstrap_servers) as client:
            found[name] = reader(client)
    assert found == dict.fromkeys(readers, 40)
