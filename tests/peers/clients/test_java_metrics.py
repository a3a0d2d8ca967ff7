"""Every client metric that has the name of a Java client metric has its meaning too.

`java/ClientMetrics.java` and the functions here run the same traffic against identical clusters, and read their
metrics after the same stages. Values that depend on timing or on a client's own requests are compared with the
injected delay or with the broker's request log.
"""

from collections.abc import Callable
from typing import Any

import pytest

import strandline as sl
from strandline._client_metrics.samples import METRICS, identify
from support.tools import Tools
from support.waiting import until

TIMESTAMP = 1_700_000_000_000
DELAY_MS = 100
BUFFER_BYTES = 32 << 20
JAVA_METRICS = {(metric.kind, metric.name): metric.group for metric in METRICS if metric.group}
# Java files this metric under the consumer's group, where it would collide with a consumer's own in Prometheus.
JAVA_METRICS["queue", "connection-count"] = "consumer-metrics"


class Readings:
    """The metrics of one client library after each stage, and the requests that the broker received."""

    def __init__(self) -> None:
        self.values: dict[tuple[str, str, str], float] = {}
        self.requests: list[Any] = []
        self.compared: set[tuple[str, str]] = set()

    def take(self, stage: str, client: Any) -> None:
        kind, _ = identify(client)
        for name, value in client.metrics().items():
            if group := JAVA_METRICS.get((kind, name)):
                self.values[stage, group, name] = sum(value.values()) if isinstance(value, dict) else value

    def get(self, kind: str, stage: str, name: str) -> float:
        self.compared.add((kind, name))
        return self.values[stage, JAVA_METRICS[kind, name], name]

    def growth(self, name: str) -> float:
        """Return how much one produce request has increased a counter."""
        return self.get("producer", "sent", name) - self.get("producer", "buffered", name)

    def count(self, client_id: str, field: str, api: str | None = None) -> int:
        """Return how many distinct requests or connections of a client the broker has seen."""
        rows = [row for row in self.requests if row.client_id == client_id and api in (None, row.api)]
        return len({getattr(row, field) for row in rows})


def measure(traffic: Callable[[sl.Cluster, Readings], None]) -> Readings:
    readings = Readings()
    with sl.Cluster(log_retention_ms=-1) as cluster:
        cluster.create_topic("pages", config={"compression.type": "gzip"})
        for topic in ("retried", "rejected", "held", "large"):
            cluster.create_topic(topic)
        cluster.producer().send("large", bytes(100_000)).result()
        cluster.admin().alter_quotas(client_id="greedy", set={"producer_byte_rate": 1000})
        cluster.admin().alter_quotas(client_id="hungry", set={"consumer_byte_rate": 1000})

        [broker] = cluster.brokers
        broker.delay_requests("Produce", DELAY_MS / 1000, topic="pages")
        broker.delay_requests("Fetch", DELAY_MS / 1000, client_id="index")
        broker.fail_requests("Produce", "NOT_ENOUGH_REPLICAS", times=2, topic="retried")
        broker.fail_requests("Produce", "MESSAGE_TOO_LARGE", times=1, topic="rejected")
        broker.fail_requests("OffsetCommit", "OFFSET_METADATA_TOO_LARGE", times=1)
        broker.delay_requests("OffsetCommit", DELAY_MS / 1000)
        broker.hold_requests("Produce", topic="held")
        broker.record_requests()

        traffic(cluster, readings)
        readings.requests = list(broker.requests())
    return readings


def new_producer(cluster: sl.Cluster, client_id: str, linger_ms: int) -> sl.Producer:
    return cluster.producer(client_id=client_id, linger_ms=linger_ms, batch_size=1_000_000, enable_idempotence=False)


def new_consumer(cluster: sl.Cluster, client_id: str, topic: str) -> sl.Consumer:
    configs = {"client_id": client_id, "enable_auto_commit": False, "max_poll_records": 100}
    return cluster.consumer(topic, group_id=client_id, start="earliest", **configs)


def send(producer: sl.Producer, topic: str, size: int) -> sl.Delivery:
    return producer.send(topic, bytes(size), partition=0, timestamp=TIMESTAMP)


def produce(cluster: sl.Cluster, readings: Readings) -> None:
    with new_producer(cluster, "shop", 60_000) as producer:
        send(producer, "pages", 500)
        producer.flush()
        for _ in range(999):
            send(producer, "pages", 500)
        readings.take("buffered", producer)
        producer.flush()
        readings.take("sent", producer)

        send(producer, "retried", 500)
        producer.flush()
        send(producer, "rejected", 500)
        with pytest.raises(sl.KafkaError):
            producer.flush()
        readings.take("failed", producer)


def produce_without_response(cluster: sl.Cluster, readings: Readings) -> None:
    producer = new_producer(cluster, "waiting", 0)
    send(producer, "held", 500)
    until("it is sent", lambda: producer.metrics()["record-send-total"] and producer.metrics()["requests-in-flight"])
    readings.take("held", producer)
    with pytest.raises(sl.errors.ClosedError):
        producer.close(timeout=0)


def consume(cluster: sl.Cluster, readings: Readings) -> None:
    with new_consumer(cluster, "index", "pages") as consumer:
        readings.take("new", consumer)
        count = len(consumer.poll(timeout=60))
        readings.take("polled", consumer)

        while count < 1000:
            count += len(consumer.poll())
        with pytest.raises(sl.errors.OffsetMetadataTooLargeError):
            consumer.commit()
        consumer.commit()
        readings.take("consumed", consumer)


def exceed_quotas(cluster: sl.Cluster, readings: Readings) -> None:
    with new_producer(cluster, "greedy", 0) as producer:
        send(producer, "large", 100_000).result()
        readings.take("throttled", producer)

    consumer = new_consumer(cluster, "hungry", "large")
    while not consumer.metrics()["fetch-throttle-time-max"] > 0:
        consumer.poll(timeout=0.1)
    readings.take("throttled", consumer)
    consumer.close(timeout=0)


def share(cluster: sl.Cluster, readings: Readings) -> None:
    with cluster.queue("pages", group_id="senders", client_id="senders") as queue:
        readings.take("new-queue", queue)
        queue.next(timeout=60)
        readings.take("polled-queue", queue)


def our_traffic(cluster: sl.Cluster, readings: Readings) -> None:
    for step in (produce, produce_without_response, consume, exceed_quotas, share):
        step(cluster, readings)


def exact_values(readings: Readings) -> dict[str, float]:
    """Return the values that the traffic alone determines."""
    stages = {
        ("producer", "buffered"): ["record-send-total", "buffer-total-bytes"],
        ("producer", "sent"): ["batch-size-avg", "requests-in-flight", "produce-throttle-time-max"],
        ("producer", "failed"): ["record-send-total", "record-retry-total", "record-error-total"],
        ("producer", "held"): ["requests-in-flight"],
        ("consumer", "new"): ["last-poll-seconds-ago", "assigned-partitions"],
        ("consumer", "polled"): ["records-lag", "assigned-partitions", "rebalance-total", "fetch-throttle-time-max"],
        ("consumer", "consumed"): [
            "records-consumed-total",
            "bytes-consumed-total",
            "records-lag",
            "records-lag-max",
            "commit-total",
        ],
        ("queue", "new-queue"): ["last-poll-seconds-ago"],
    }
    values = {f"growth of {name}": readings.growth(name) for name in ("request-total", "outgoing-byte-total")}
    for (kind, stage), names in stages.items():
        for name in names:
            values[f"{kind} {stage} {name}"] = readings.get(kind, stage, name)
    return values


def check_variable_values(readings: Readings) -> None:
    """Check the values that also depend on timing or on the client's own requests."""
    get = readings.get
    assert get("producer", "failed", "request-total") == readings.count("shop", "number")
    assert 0 < get("consumer", "consumed", "fetch-total") <= readings.count("index", "number", "Fetch")
    assert get("producer", "buffered", "buffer-available-bytes") <= BUFFER_BYTES - 999 * 500
    assert get("producer", "sent", "buffer-available-bytes") == BUFFER_BYTES

    for kind, stage, client_id in [("producer", "sent", "shop"), ("consumer", "polled", "index")]:
        assert 0 < get(kind, stage, "connection-count") <= readings.count(client_id, "connection")
    assert get("queue", "polled-queue", "connection-count") > 0
    for kind, stage in [("consumer", "polled"), ("queue", "polled-queue")]:
        assert 0 <= get(kind, stage, "last-poll-seconds-ago") < 60

    # The upper bound only catches a wrong unit.
    for kind, stage, name in [("producer", "sent", "request-latency"), ("consumer", "polled", "fetch-latency")]:
        assert DELAY_MS <= get(kind, stage, f"{name}-avg") <= get(kind, stage, f"{name}-max") < 1000 * DELAY_MS
    assert DELAY_MS / 2 <= get("consumer", "consumed", "commit-latency-avg") < 500 * DELAY_MS

    for kind, name in [("producer", "produce-throttle-time"), ("consumer", "fetch-throttle-time")]:
        assert 0 < get(kind, "throttled", f"{name}-avg") <= get(kind, "throttled", f"{name}-max")
        assert 1000 < get(kind, "throttled", f"{name}-max") < 1_000_000


@pytest.mark.peer
def test_metrics_match_the_java_client(tools: Tools) -> None:
    def java_traffic(cluster: sl.Cluster, readings: Readings) -> None:
        for line in tools.java("ClientMetrics", cluster.bootstrap_servers).ok().lines:
            stage, group, name, value = line.split()
            readings.values[stage, group, name] = float(value)

    java = measure(java_traffic)
    ours = measure(our_traffic)

    assert exact_values(ours) == exact_values(java)
    check_variable_values(java)
    check_variable_values(ours)
    assert ours.compared == set(JAVA_METRICS)
