"""Clients work around APIs that an older Kafka release lacks, or report the release that they require."""

from collections.abc import Iterator

import pytest

import strandline as sl
from support.backups import run


@pytest.fixture(scope="module")
def old() -> Iterator[sl.Cluster]:
    with sl.Cluster() as cluster:
        with cluster.producer() as producer:
            producer.send("orders", {"amount": 5})
        cluster.brokers[0].advertise_versions("2.7")
        yield cluster


@pytest.fixture
def client(old: sl.Cluster) -> Iterator[sl.Client]:
    with sl.connect(old.bootstrap_servers) as client:
        yield client


def test_cluster_status_omits_the_quorum(old: sl.Cluster) -> None:
    status = run("cluster", "status", "-b", old.bootstrap_servers)
    assert "all in sync" in status.stdout
    assert "Quorum" not in status.stdout
    assert "KRaft" in status.stderr


def test_errors_name_the_required_release(client: sl.Client) -> None:
    with pytest.raises(sl.KafkaError, match=r"Kafka 4\.2"), client.queue("orders", group_id="packers") as queue:
        queue.next(timeout=30)
    consumer = client.consumer("orders", group_id="billing", group_protocol="consumer")
    with pytest.raises(sl.KafkaError, match=r"Kafka 4\.0"), consumer:
        consumer.poll(timeout=30)


def test_deleting_a_job_aborts_its_transaction(client: sl.Client) -> None:
    client.pipeline("copy", "SELECT amount FROM orders", inputs="orders", output="copies").run(until="latest")
    producer = client.producer(transactional_id="copy")

    def delete_during_a_transaction() -> None:
        with producer.transaction():
            producer.send("copies", {"amount": 6}).result()
            client.delete_job("copy")

    with pytest.raises(sl.errors.ProducerFencedError):
        delete_during_a_transaction()
    assert "copy-state" not in client.topics()
