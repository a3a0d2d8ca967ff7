"""A blocked client logs why it is waiting, and reports the same cause in its final error."""

import asyncio
import logging
import re
import socket
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import pyarrow as pa
import pytest

import strandline as sl
from support.brokers import free_port
from support.waiting import until

# A call that waited for this timeout would exceed the test's own timeout.
HOUR_MS = 3_600_000


class Log(logging.Handler):
    """A handler that captures Strandline's log, so that a test can wait for a line."""

    def __init__(self) -> None:
        super().__init__()
        self._changed = threading.Condition()
        self._lines: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        with self._changed:
            self._lines.append(record.getMessage())
            self._changed.notify_all()

    def wait_for(self, pattern: str) -> str:
        """Wait for a line that matches `pattern`, and return the first such line."""

        def found() -> str | None:
            return next((line for line in self._lines if re.search(pattern, line)), None)

        with self._changed:
            line = self._changed.wait_for(found, 60)
            assert line, f"nothing like {pattern!r} in {self._lines}"
            return line

    @property
    def lines(self) -> list[str]:
        with self._changed:
            return list(self._lines)


@pytest.fixture
def log(caplog: pytest.LogCaptureFixture) -> Iterator[Log]:
    """Capture Strandline's log, starting after `caplog` has drained lines left by earlier tests."""
    handler = Log()
    logging.getLogger("strandline").addHandler(handler)
    yield handler
    logging.getLogger("strandline").removeHandler(handler)


@pytest.fixture
def unreachable() -> Iterator[str]:
    """An address without a listener."""
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{closed.getsockname()[1]}"


@pytest.fixture(scope="module")
def strict() -> Iterator[sl.Cluster]:
    """A broker that does not create missing topics automatically."""
    with sl.Cluster(auto_create_topics_enable=False, group_initial_rebalance_delay_ms=0) as cluster:
        yield cluster


def test_a_consumer_of_a_missing_topic_logs_a_warning(strict: sl.Cluster, log: Log) -> None:
    with strict.consumer("late") as consumer:
        assert log.wait_for("topic late does not exist")
        assert consumer.poll(timeout=0.1) == []
        strict.create_topic("late", num_partitions=2)
        with strict.producer() as producer:
            producer.send("late", "first", partition=1).result()
        # The consumer existed before the record, so it reads the record.
        assert [message.value for message in consumer.poll(timeout=60)] == [b"first"]


def test_with_stop_at_end_a_missing_topic_is_an_error(strict: sl.Cluster) -> None:
    with pytest.raises(sl.errors.UnknownTopicOrPartitionError, match="topic misspelt"):
        strict.consumer("misspelt", stop_at_end=True)


@pytest.mark.parametrize(
    ("group_id", "is_recreated"), [(None, False), (None, True), ("first", False), ("second", True)]
)
def test_with_stop_at_end_a_topic_deleted_during_the_loop_is_an_error(
    strict: sl.Cluster, group_id: str | None, is_recreated: bool
) -> None:
    topic = f"deleted-{group_id}-{is_recreated}"
    strict.create_topic(topic)
    with strict.producer() as producer:
        for _ in range(20):
            producer.send(topic, bytes(900_000))

    with strict.consumer(topic, group_id=group_id, start="earliest", stop_at_end=True) as consumer:
        # Unlike `iter(consumer)`, this does not begin a new loop when it is iterated again.
        messages = (message for message in consumer)
        next(messages)
        strict.admin().delete_topics([topic])
        if is_recreated:
            strict.create_topic(topic)

        with pytest.raises(sl.errors.UnknownTopicOrPartitionError, match=rf"topic {topic}.* was deleted before"):
            list(messages)
        if is_recreated:
            assert list(consumer) == []


def test_a_group_member_logs_a_missing_topic(strict: sl.Cluster, log: Log) -> None:
    with strict.consumer("misspelt", group_id="readers") as consumer:
        warning = "topic misspelt: UNKNOWN_TOPIC_OR_PARTITION"
        until("the topic is named", lambda: consumer.poll(timeout=0.1) == [] and warning in "".join(log.lines))


def test_a_producer_logs_a_misspelt_topic_before_its_timeout(strict: sl.Cluster, log: Log) -> None:
    with strict.producer(max_block_ms=2500) as producer:
        with pytest.raises(sl.errors.UnknownTopicOrPartitionError, match="topic misspelt"):
            producer.send("misspelt", "x")
        log.wait_for("topic misspelt: UNKNOWN_TOPIC_OR_PARTITION")


def test_unreachable_address_is_logged_once(unreachable: str, log: Log) -> None:
    match = re.escape(unreachable)
    with sl.Producer(unreachable, max_block_ms=2500) as producer, pytest.raises(sl.errors.KafkaError, match=match):
        producer.send("t", "x")
    log.wait_for(f"no connection to {re.escape(unreachable)}")
    assert sum(unreachable in line for line in log.lines) == 1, "once is enough"


def test_unreachable_advertised_address_is_logged_and_raised(unreachable: str, log: Log) -> None:
    address = f"127.0.0.1:{free_port()}"
    config = {"listeners": f"PLAINTEXT://{address}", "advertised.listeners": f"PLAINTEXT://{unreachable}"}
    expected = f"{re.escape(unreachable)}.*advertises this address"
    with sl.Cluster(config=config), sl.Producer(address, delivery_timeout_ms=2000, request_timeout_ms=1000) as producer:
        sent = producer.send("t", "x")
        log.wait_for(expected)
        with pytest.raises(sl.errors.RequestTimedOutError, match=expected):
            sent.result()


def test_stalled_rebalance_logs_missing_members(strict: sl.Cluster, log: Log) -> None:
    strict.create_topic("shared", num_partitions=2)
    with strict.consumer("shared", group_id="g", client_id="sleeper") as first:
        while not first.assignment():
            first.poll(timeout=0.1)
        with strict.consumer("shared", group_id="g") as second:
            joins = ("the second member has a partition", lambda: second.poll(timeout=0.1) or second.assignment())
            waiting = threading.Thread(target=until, args=joins)
            waiting.start()
            assert "sleeper at 127.0.0.1" in log.wait_for("group g is rebalancing and waits")
            until("the rebalance has ended", lambda: first.poll(timeout=0.1) or not waiting.is_alive())


def test_commit_and_close_return_promptly_after_topic_deletion(strict: sl.Cluster) -> None:
    strict.create_topic("gone")
    with strict.producer() as producer:
        producer.send("gone", "1").result()
    consumer = strict.consumer(
        "gone", group_id="readers of what is gone", auto_offset_reset="earliest", default_api_timeout_ms=HOUR_MS
    )
    assert next(consumer).value == b"1"
    strict.topic("gone").delete()
    with pytest.raises(sl.errors.UnknownTopicOrPartitionError):
        consumer.commit()
    consumer.close(timeout=HOUR_MS / 1000)


def test_rebalance_after_topic_deletion_does_not_block_poll(strict: sl.Cluster) -> None:
    strict.create_topic("kept", num_partitions=2)
    strict.create_topic("dropped")
    with strict.producer() as producer:
        producer.send("kept", "1").result()
        producer.send("dropped", "1").result()
    options: dict[str, Any] = {"group_id": "two topics", "auto_offset_reset": "earliest", "heartbeat_interval_ms": 300}
    options |= {"default_api_timeout_ms": HOUR_MS, "max_poll_interval_ms": HOUR_MS}
    with strict.consumer("kept", "dropped", **options) as first, strict.consumer("kept", **options) as second:
        assert {next(first).topic, next(first).topic} == {"kept", "dropped"}
        strict.topic("dropped").delete()

        def has_rebalanced() -> bool:
            first.poll(timeout=0.1)
            second.poll(timeout=0.1)
            return bool(second.assignment())

        until("the second member has a partition", has_rebalanced)


@pytest.fixture
def small(new_topic: Callable[..., sl.Topic]) -> sl.Topic:
    """A topic that rejects record batches larger than 100 bytes."""
    return new_topic(max_message_bytes=100)


def test_a_running_producer_logs_the_failures_that_were_not_observed(
    cluster: sl.Cluster, new_topic: Callable[..., sl.Topic], log: Log, caplog: pytest.LogCaptureFixture
) -> None:
    topic = new_topic(cleanup_policy="compact")
    with cluster.producer(linger_ms=500) as producer:
        deliveries = [producer.send(topic, "no key") for _ in range(5)]
        with pytest.raises(sl.errors.InvalidRecordError):
            deliveries[0].result()
        repr(deliveries[1])
        assert re.search(f"{topic.name}.*4 records were not written.*without key", log.wait_for(topic.name))
        with pytest.raises(sl.errors.InvalidRecordError):
            producer.flush()
    until("the line is captured", lambda: topic.name in caplog.text)
    assert [record.levelname for record in caplog.records if topic.name in record.getMessage()] == ["ERROR"]


def test_a_failure_is_logged_after_a_cancelled_await(cluster: sl.Cluster, small: sl.Topic, log: Log) -> None:
    async def main() -> None:
        async with cluster.async_producer(linger_ms=500) as producer:
            await producer.partitions_for(small.name)
            task = asyncio.create_task(producer.send(small.name, b"x" * 1000))
            await asyncio.sleep(0)
            task.cancel()
            await asyncio.to_thread(log.wait_for, "1 record was not written.*MESSAGE_TOO_LARGE")

    with pytest.raises(sl.errors.MessageTooLargeError):
        asyncio.run(main())


@pytest.mark.parametrize("size", [1000, 2_000_000], ids=["by the broker", "by the client"])
def test_send_table_logs_rejected_rows_while_it_runs(cluster: sl.Cluster, small: sl.Topic, log: Log, size: int) -> None:
    now = time.time_ns() // 1_000_000
    table = pa.table({"value": [b"x" * size, b""], "at": [now, now + HOUR_MS]})

    async def main() -> None:
        async with cluster.async_producer() as producer:
            task = asyncio.create_task(producer.send_table(small, table, value="value", timestamp="at", pace=1))
            await asyncio.to_thread(log.wait_for, "1 record was not written.*MESSAGE_TOO_LARGE")
            assert task.cancel()
            await asyncio.to_thread(log.wait_for, f"{small.name} stopped after 1 row: 0 acknowledged, 1 failed")

    with pytest.raises(sl.errors.MessageTooLargeError):
        asyncio.run(main())


def test_send_table_names_each_reason(cluster: sl.Cluster, new_topic: Callable[..., sl.Topic]) -> None:
    topic = new_topic(cleanup_policy="compact", max_message_bytes=200)
    table = pa.table({"key": [None, "a"], "value": ["", "x" * 1000]})
    reasons = "2 records .*without key.*row 0.*1 of them.*MESSAGE_TOO_LARGE.*row 1"
    with cluster.producer() as producer, pytest.raises(sl.errors.InvalidRecordError, match=reasons):
        producer.send_table(topic, table, key="key", value="value")


def test_closing_client_raises_failed_delivery_that_is_still_referenced(cluster: sl.Cluster, small: sl.Topic) -> None:
    client = sl.connect(cluster.bootstrap_servers)
    producer = client.producer()
    delivery = producer.send(small.name, b"x" * 1000)
    with pytest.raises(sl.errors.MessageTooLargeError, match="1 record was not written"):
        client.close()
    assert delivery.done()


def test_a_slow_close_logs_what_it_waits_for_and_drops_nothing(log: Log) -> None:
    with sl.Cluster() as cluster:
        producer = cluster.producer()
        producer.send("orders", "first").result()
        consumer = cluster.consumer("orders", group_id="billing", start="earliest")
        next(consumer)
        queue = cluster.queue("orders", group_id="shipping")
        job = queue.next(60)
        assert job is not None
        cluster.brokers[0].pause()
        job.accept()
        delivery = producer.send("orders", "second")
        threads = [threading.Thread(target=client.close) for client in (producer, consumer, queue)]
        for thread in threads:
            thread.start()
        log.wait_for('closing the producer .* up to 121 s: waiting for 1 record to be written to "orders"')
        log.wait_for('closing the consumer .* up to 25 s: waiting for the coordinator.*"billing"')
        log.wait_for("closing the queue .* waiting for the brokers")
        log.wait_for("waiting 5 s for broker 1")
        cluster.brokers[0].resume()
        for thread in threads:
            thread.join()
        assert delivery.result().offset == 1


@pytest.mark.parametrize(
    ("api", "error"),
    [
        ("InitProducerId", "COORDINATOR_LOAD_IN_PROGRESS"),
        ("Fetch", "KAFKA_STORAGE_ERROR"),
        ("OffsetCommit", "GROUP_AUTHORIZATION_FAILED"),
    ],
)
def test_background_retries_are_logged(log: Log, api: str, error: str) -> None:
    with sl.Cluster() as cluster, cluster.producer() as producer:
        fault = cluster.brokers[0].fail_requests(api, error)
        producer.send("orders", "tea")
        with cluster.consumer("orders", group_id="billing", start="earliest", auto_commit_interval_ms=100) as consumer:

            def is_logged() -> bool:
                consumer.poll(timeout=0.1)
                return any(error in line and "trying again" in line for line in log.lines)

            until("the retry is logged", is_logged)
            fault.end()


def test_offset_lookup_for_missing_topic_fails_fast(strict: sl.Cluster) -> None:
    with (
        sl.connect(strict.bootstrap_servers, default_api_timeout_ms=HOUR_MS) as client,
        pytest.raises(sl.errors.UnknownTopicOrPartitionError, match="misspelt"),
    ):
        client.admin().latest_offsets([sl.TopicPartition("misspelt", 0)])


def test_consumer_logs_records_lost_in_unclean_election(three: sl.Cluster, log: Log) -> None:
    three.create_topic("t", replication_factor=2, unclean_leader_election_enable=True, min_insync_replicas=1)
    [topic] = three.admin().describe_topics(["t"])
    leader = topic.partitions[0].leader
    [follower] = set(topic.partitions[0].replicas) - {leader}
    assert leader is not None
    with (
        three.producer(acks=1, linger_ms=0) as producer,
        three.consumer("t", auto_offset_reset="earliest") as consumer,
    ):

        def send_and_read(*values: str) -> list[bytes | None]:
            for value in values:
                producer.send("t", value).result()
            return [next(consumer).value for _ in values]

        assert send_and_read("kept") == [b"kept"]
        three.brokers[follower].kill()
        assert send_and_read("lost", "lost too") == [b"lost", b"lost too"]
        three.brokers[leader].kill()
        three.brokers[follower].start()
        assert send_and_read("new", "newer", "newest") == [b"new", b"newer", b"newest"]
    log.wait_for("t-0 lost records that this consumer has read, from offset 1 to 2")
