"""The metrics of producers, consumers and queues, and their exporters."""

import asyncio
import math
import os
import threading
import time

import pytest
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from prometheus_client import CollectorRegistry, generate_latest

import strandline as sl
from strandline.opentelemetry import ClientInstruments
from strandline.prometheus import ClientCollector
from support.waiting import until


def fill(cluster: sl.Cluster, topic: sl.Topic, count: int) -> None:
    now = int(time.time() * 1000)
    with cluster.producer() as producer:
        for number in range(count):
            producer.send(topic, str(number), partition=0, timestamp=now)


def test_producer_counts_records_and_buffer_use(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.producer(linger_ms=60_000, buffer_memory=1 << 20, enable_idempotence=False) as producer:
        for _ in range(3):
            producer.send(topic, b"x" * 100)
        waiting = producer.metrics()
        producer.flush()
        sent = producer.metrics()

    assert waiting["record-send-total"] == 0
    assert waiting["buffer-available-bytes"] < waiting["buffer-total-bytes"] == 1 << 20
    assert math.isnan(waiting["request-latency-avg"])
    assert sent["record-send-total"] == 3
    assert sent["request-total"] == waiting["request-total"] + 1
    assert sent["requests-in-flight"] == 0
    assert sent["buffer-available-bytes"] == 1 << 20
    assert sent["batch-size-avg"] == topic.size
    assert sent["outgoing-byte-total"] - waiting["outgoing-byte-total"] > topic.size
    assert sent["connection-count"] == 1
    assert producer.metrics()["connection-count"] == 0
    assert sent["request-latency-max"] == sent["request-latency-avg"] > 0


def test_producer_counts_retries_and_errors(cluster: sl.Cluster, topic: sl.Topic) -> None:
    broker = cluster.brokers[0]
    with cluster.producer(retry_backoff_ms=1) as producer:
        broker.fail_requests("Produce", "NOT_ENOUGH_REPLICAS", times=2, topic=topic)
        producer.send(topic, "retried").result()
        broker.fail_requests("Produce", "MESSAGE_TOO_LARGE", times=1, topic=topic)
        with pytest.raises(sl.errors.MessageTooLargeError):
            producer.send(topic, "rejected by the broker").result()
        with pytest.raises(sl.errors.MessageTooLargeError):
            producer.send(topic, bytes(2 << 20))
    metrics = producer.metrics()
    assert metrics["record-send-total"] == 4
    assert metrics["record-retry-total"] == 2
    assert metrics["record-error-total"] == 2


def test_throttle_time_is_reported(cluster: sl.Cluster, topic: sl.Topic) -> None:
    cluster.admin().alter_quotas(client_id=topic.name, set={"producer_byte_rate": 1000, "consumer_byte_rate": 1000})
    # The broker always serves the first batch, and throttles the fetch of the second.
    with cluster.producer() as unthrottled:
        unthrottled.send(topic, bytes(100_000)).result()
    with cluster.producer(client_id=topic.name) as producer:
        producer.send(topic, bytes(100_000)).result()
        assert producer.metrics()["produce-throttle-time-max"] > 0
    with cluster.consumer(topic, client_id=topic.name, start="earliest") as consumer:
        next(consumer)
        until("a fetch is throttled", lambda: consumer.metrics()["fetch-throttle-time-max"] > 0)


def test_lag_counts_records_that_the_application_has_not_received(cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic, 10)
    with cluster.consumer(topic, group_id=topic.name, start="earliest", enable_auto_commit=False) as consumer:
        assert consumer.metrics()["records-lag"] == {}
        for _ in range(3):
            next(consumer)
        consumer.commit()
        metrics = consumer.metrics()

    assert metrics["records-lag"] == {(topic.name, 0): 7}
    assert metrics["records-lag-max"] == 7
    assert metrics["records-consumed-total"] == 3
    # A record has seven bytes of framing around its one-byte value.
    assert metrics["bytes-consumed-total"] == 3 * 8
    assert metrics["assigned-partitions"] == 1
    assert metrics["rebalance-total"] == 1
    assert metrics["commit-total"] == 1


def test_maximum_lag_outlasts_the_backlog(cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic, 10)
    with cluster.consumer(topic, start="earliest") as consumer:
        for _ in range(10):
            assert len(consumer.poll(max_records=1, timeout=60)) == 1
        metrics = consumer.metrics()

    assert metrics["records-lag"] == {(topic.name, 0): 0}
    assert metrics["records-lag-max"] == 9


@pytest.mark.parametrize("isolation_level", ["read_uncommitted", "read_committed"])
def test_lag_grows_in_a_paused_partition(cluster: sl.Cluster, topic: sl.Topic, isolation_level: str) -> None:
    fill(cluster, topic, 1)
    with cluster.consumer(topic, start="earliest", isolation_level=isolation_level) as consumer:
        next(consumer)
        consumer.pause(consumer.assignment())
        # The fetch that is still in flight can report at most the first of these writes.
        for lag in (5, 10):
            fill(cluster, topic, 5)
            until("the lag has grown", lambda lag=lag: consumer.metrics()["records-lag"] == {(topic.name, 0): lag})


def test_consumer_and_queue_report_their_polls_and_connections(topic: sl.Topic) -> None:
    with sl.Cluster() as cluster:
        fill(cluster, cluster.create_topic(topic.name), 1)
        consumer = cluster.consumer(topic.name, start="earliest")
        queue = cluster.queue(topic.name, group_id="senders")
        for client in (consumer, queue):
            assert client.metrics()["last-poll-seconds-ago"] == -1
        next(consumer)
        assert queue.next(timeout=60) is not None

        for client in (consumer, queue):
            assert client.metrics()["connection-count"] > 0
            until("the poll is a second old", lambda client=client: client.metrics()["last-poll-seconds-ago"] >= 1)
        queue.close()
        cluster.brokers[0].kill()
        until("the connections are gone", lambda: consumer.metrics()["connection-count"] == 0)


def test_metrics_can_be_read_while_another_thread_polls(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.consumer(topic, start="earliest", fetch_max_wait_ms=10) as consumer:
        polling = threading.Thread(target=next, args=(consumer,))
        polling.start()
        until("a fetch has completed", lambda: consumer.metrics()["fetch-total"])
        fill(cluster, topic, 1)
        polling.join()
        assert consumer.metrics()["records-consumed-total"] == 1


def test_reading_metrics_makes_no_request() -> None:
    with sl.Cluster() as cluster, cluster.producer() as producer, cluster.consumer() as consumer:
        cluster.brokers[0].record_requests()
        producer.metrics()
        consumer.metrics()
        assert len(cluster.brokers[0].requests()) == 0


def test_collector_reports_async_clients(cluster: sl.Cluster, topic: sl.Topic) -> None:
    registry = CollectorRegistry(auto_describe=True)
    collector = ClientCollector()
    registry.register(collector)

    async def main() -> str:
        async with cluster.async_producer() as producer, cluster.async_consumer(topic, start="earliest") as consumer:
            collector.add(producer)
            collector.add(consumer)
            await asyncio.gather(producer.send(topic, "tea"), producer.send(topic, "cake"))
            await anext(consumer)
            return generate_latest(registry).decode()

    lines = asyncio.run(main()).splitlines()
    assert "# TYPE kafka_producer_producer_metrics_record_send_total counter" in lines
    assert 'kafka_producer_producer_metrics_record_send_total{client_id="strandline"} 2.0' in lines
    labels = f'client_id="strandline",partition="0",topic="{topic.name}"'
    assert f"kafka_consumer_consumer_fetch_manager_metrics_records_lag{{{labels}}} 1.0" in lines


def test_instruments_report_the_collectors_values(cluster: sl.Cluster, topic: sl.Topic) -> None:
    reader = InMemoryMetricReader()
    provider = MeterProvider(metric_readers=[reader])
    fill(cluster, topic, 3)
    with cluster.consumer(topic, start="earliest") as consumer, cluster.queue(topic, group_id=topic.name) as queue:
        ClientInstruments(consumer, meter_provider=provider)
        ClientInstruments(queue, meter_provider=provider)
        next(consumer)
        [scope] = reader.get_metrics_data().resource_metrics[0].scope_metrics
    provider.shutdown()

    data = {metric.name: metric.data for metric in scope.metrics}
    [lag] = data["kafka.consumer.records_lag"].data_points
    assert lag.value == 2
    assert lag.attributes == {"client_id": "strandline", "topic": topic.name, "partition": "0"}
    assert data["kafka.consumer.records_consumed_total"].is_monotonic
    assert data["kafka.consumer.records_consumed_total"].data_points[0].value == 1
    assert data["strandline.queue.handler_call_total"].data_points[0].value == 0
    assert "strandline.queue.handler_latency_avg" not in data


def test_collector_rejects_duplicate_client_ids(cluster: sl.Cluster) -> None:
    with cluster.producer() as first, cluster.producer() as second:
        collector = ClientCollector(first)
        with pytest.raises(ValueError, match="its own client_id"):
            collector.add(second)
        collector.remove(first)
        collector.add(second)


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
@pytest.mark.filterwarnings("ignore:This process:DeprecationWarning")
def test_inherited_client_does_not_fail_a_forked_childs_scrape(cluster: sl.Cluster) -> None:
    with cluster.producer() as producer:
        collector = ClientCollector(producer)
        pid = os.fork()
        if pid == 0:
            exit_code = 1
            try:
                exit_code = sum(len(family.samples) for family in collector.collect())
            finally:
                os._exit(exit_code)
    assert os.waitpid(pid, 0)[1] == 0
