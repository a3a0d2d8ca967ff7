"""The metrics of producers and consumers, and their Prometheus collector."""

import asyncio
import math
import os
import threading

import pytest
from prometheus_client import CollectorRegistry, generate_latest

import strandline as sl
from strandline.prometheus import ClientCollector
from support.waiting import until


def fill(cluster: sl.Cluster, topic: sl.Topic, count: int) -> None:
    with cluster.producer() as producer:
        for number in range(count):
            producer.send(topic, str(number), partition=0)


def test_producer_counts_records_and_buffer_use(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.producer(linger_ms=60_000, buffer_memory=1 << 20) as producer:
        for _ in range(3):
            producer.send(topic, b"x" * 100)
        waiting = producer.metrics()
        producer.flush()
        sent = producer.metrics()

    assert waiting["record-send-total"] == 0
    assert waiting["buffer-available-bytes"] < waiting["buffer-total-bytes"] == 1 << 20
    assert math.isnan(waiting["request-latency-avg"])
    assert sent["record-send-total"] == 3
    assert sent["request-total"] == 1
    assert sent["requests-in-flight"] == 0
    assert sent["buffer-available-bytes"] == 1 << 20
    assert sent["outgoing-byte-total"] == sent["batch-size-avg"] == topic.size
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
    assert metrics["bytes-consumed-total"] == topic.size
    assert metrics["assigned-partitions"] == 1
    assert metrics["rebalance-total"] == 1
    assert metrics["commit-total"] == 1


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
