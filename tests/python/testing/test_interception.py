"""A broker holds, delays and lists requests, loses responses, ends sessions, and advertises older API versions."""

import time
from collections.abc import Iterator
from contextlib import closing

import confluent_kafka
import pytest
from kafka import KafkaAdminClient
from kafka.protocol.broker_version_data import BROKER_API_VERSIONS

import strandline as sl
from support.waiting import until


@pytest.fixture
def cluster() -> Iterator[sl.Cluster]:
    with sl.Cluster() as cluster:
        cluster.create_topic("t", num_partitions=2)
        yield cluster


def values(cluster: sl.Cluster) -> list[bytes | None]:
    with cluster.consumer("t", auto_offset_reset="earliest", stop_at_end=True) as consumer:
        return [message.value for message in consumer]


def test_held_request_runs_when_fault_ends_and_is_not_overtaken(isolation: str) -> None:
    with sl.Cluster(isolation=isolation) as cluster:
        topic, [broker] = cluster.create_topic("t"), cluster.brokers
        producer = confluent_kafka.Producer({"bootstrap.servers": cluster.bootstrap_servers, "batch.num.messages": 1})
        broker.record_requests()
        fault = broker.hold_requests("Produce", times=1, skip=1)
        later = broker.delay_requests("Produce", 0, times=1, skip=2)
        for value in "abc":
            producer.produce("t", value)
        fault.wait()
        later.wait()
        rows = [(row.fault, row.done) for row in broker.requests() if row.api == "Produce"]
        assert rows[1:] == [("held", False), ("delayed", False)]
        assert topic.record_count <= 1
        assert repr(fault) == f"<RequestFault: broker {broker.id} holds Produce>"
        cluster.heal()
        assert producer.flush(60) == 0
        assert values(cluster) == [b"a", b"b", b"c"]


def test_delayed_request_waits_for_the_given_duration(cluster: sl.Cluster) -> None:
    with cluster.producer(client_id="slow") as slow, cluster.producer() as other:
        fault = cluster.brokers[0].delay_requests("Produce", 0.2, times=1, client_id="slow")
        other.send("t", "a").result()
        assert fault.remaining == 1
        began = time.monotonic()
        slow.send("t", "b").result()
        assert time.monotonic() - began >= 0.2


def test_held_response_does_not_delay_the_write(cluster: sl.Cluster) -> None:
    with cluster.producer() as producer:
        fault = cluster.brokers[0].hold_responses("Produce", times=1, topic="t", partition=1)
        producer.send("t", "a", partition=0).result()
        delivery = producer.send("t", "b", partition=1)
        fault.wait()
        assert (cluster.topic("t").record_count, delivery.done()) == (2, False)
        fault.end()
        assert delivery.result().offset == 0


@pytest.mark.parametrize(("idempotence", "written"), [(False, 2), (True, 1)])
def test_lost_response_duplicates_a_record_without_idempotence(
    cluster: sl.Cluster, idempotence: bool, written: int
) -> None:
    cluster.brokers[0].lose_responses("Produce", times=1)
    with cluster.producer(enable_idempotence=idempotence) as producer:
        producer.send("t", "a").result()
    assert values(cluster) == [b"a"] * written


def test_librdkafka_retries_a_lost_commit_during_a_long_poll(cluster: sl.Cluster) -> None:
    [broker] = cluster.brokers
    broker.record_requests()
    config = {"bootstrap.servers": cluster.bootstrap_servers, "group.id": "g"}
    # The fetch outlasts the test's deadline, so the coordinator lookup must not wait for it.
    timeouts = {"fetch.wait.max.ms": 120_000, "socket.timeout.ms": 180_000}

    def count(api: str) -> int:
        return sum(row.api == api for row in broker.requests())

    with closing(confluent_kafka.Consumer(config | timeouts)) as consumer:
        position = [confluent_kafka.TopicPartition("t", 0, 0)]
        consumer.committed(position, timeout=60)
        consumer.assign(position)
        until("the consumer fetches", lambda: count("Fetch"))

        broker.lose_responses("OffsetCommit", times=1)
        consumer.commit(offsets=position)
        until("the consumer retries the commit", lambda: count("OffsetCommit") >= 2)


def test_requests_are_listed_with_their_partitions_offsets_and_errors(cluster: sl.Cluster) -> None:
    [broker] = cluster.brokers
    with pytest.raises(RuntimeError, match="call record_requests"):
        broker.requests()
    broker.record_requests()
    broker.fail_requests("Produce", "NOT_ENOUGH_REPLICAS", times=1)
    with cluster.producer(client_id="loader") as producer:
        for value in "ab":
            producer.send("t", value, partition=1).result()
    assert len(values(cluster)) == 2
    fault = broker.delay_requests("OffsetCommit", 0, min_offset=2)
    for offset in (1, 2):
        cluster.admin().alter_offsets("g", {("t", 1): offset})
    fault.end()
    broker.record_requests(False)
    cluster.admin().alter_offsets("g", {("t", 1): 0})
    table = broker.requests()
    produced = [
        (row.client_id, row.partition, row.offset, row.records, row.error) for row in table if row.api == "Produce"
    ]
    assert produced == [
        ("loader", 1, None, 1, "NOT_ENOUGH_REPLICAS"),
        ("loader", 1, 0, 1, None),
        ("loader", 1, 1, 1, None),
    ]
    fetched = {(row.topic, row.partition, row.offset, row.records) for row in table if row.api == "Fetch"}
    assert ("t", 1, 0, 2) in fetched
    commits = [(row.group_id, row.offset, row.fault) for row in table if row.api == "OffsetCommit" and not row.error]
    assert commits == [("g", 1, None), ("g", 2, "delayed")]
    assert {row.number for row in broker.requests(table[-1].number)} == {table[-1].number}
    rows = [row._asdict() for row in table]
    assert table.to_pyarrow().to_pylist() == table.to_polars().to_dicts() == rows
    assert table.to_pandas()["records"].sum() == sum(row.records or 0 for row in table)
    assert "OffsetCommit" in repr(table)


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_end_session_removes_the_member(cluster: sl.Cluster, protocol: str) -> None:
    with cluster.producer() as producer:
        producer.send("t", "a")
    with cluster.consumer("t", group_id="g", group_protocol=protocol, auto_offset_reset="earliest") as consumer:
        assert consumer.poll(timeout=60)
        [member] = cluster.group("g").describe().members
        with pytest.raises(sl.errors.UnknownMemberIdError, match='member "other" of group "g"'):
            cluster.end_session("g", "other")
        # Hold these requests, because the member would otherwise rejoin.
        for api in ("Heartbeat", "JoinGroup", "ConsumerGroupHeartbeat"):
            cluster.brokers[0].hold_requests(api)
        cluster.end_session("g", member.member_id)
        assert cluster.group("g").describe().members == []
        cluster.heal()


def test_end_session_redelivers_queue_job_to_another_member() -> None:
    with sl.Cluster(brokers=3) as cluster:
        with cluster.producer() as producer:
            producer.send("t", "a")
        with cluster.queue("t", group_id="g", client_id="first") as first:
            assert first.next(timeout=60)
            [member] = cluster.group("g").describe().members
            # Hold heartbeats, because the member would otherwise rejoin.
            for broker in cluster.brokers:
                broker.hold_requests("ShareGroupHeartbeat", client_id="first")
            cluster.end_session("g", member.member_id)
            assert cluster.group("g").describe().members == []
            with cluster.queue("t", group_id="g") as second:
                job = second.next(timeout=90)
                assert job
                assert job.deliveries > 1
            cluster.heal()


@pytest.mark.parametrize("release", ["2.1", "2.8", "3.9", "4.1"])
def test_clients_work_with_api_versions_of_an_older_kafka_release(cluster: sl.Cluster, release: str) -> None:
    [broker] = cluster.brokers
    broker.advertise_versions(release)
    known = BROKER_API_VERSIONS[tuple(map(int, release.split(".")))]
    admin = KafkaAdminClient(bootstrap_servers=cluster.bootstrap_servers)
    advertised = {int(key): versions[1] for key, versions in admin.api_versions().items()}
    admin.close()
    assert len(advertised) > 35
    assert advertised == {key: known[key][1] for key in advertised}
    broker.record_requests()
    with sl.connect(cluster.bootstrap_servers) as client, client.producer() as producer:
        producer.send("t", "a").result()
    cluster.heal()
    with cluster.producer() as producer:
        producer.send("t", "b").result()
    assert [row.version for row in broker.requests() if row.api == "Produce"] == [known[0][1], 13]


def test_interception_methods_reject_invalid_arguments(cluster: sl.Cluster) -> None:
    [broker] = cluster.brokers
    with pytest.raises(ValueError, match=r"it must be one of 2\.1, 2\.2"):
        broker.advertise_versions("0.8")
    with pytest.raises(ValueError, match="seconds is -1"):
        broker.delay_requests("Produce", -1)
    with pytest.raises(ValueError, match="times is 0"):
        broker.lose_responses("Produce", times=0)
    with pytest.raises(ValueError, match='api is "produce"'):
        broker.hold_requests("produce")
