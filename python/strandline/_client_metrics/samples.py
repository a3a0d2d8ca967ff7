"""The definitions of the client metrics, and their current samples."""

from __future__ import annotations

import os
import threading
from typing import TYPE_CHECKING, NamedTuple

from strandline._strandline import AsyncConsumer, AsyncProducer, Consumer, Producer, _client_metric_table
from strandline.errors import ForkedError
from strandline.queue import AsyncQueue, Queue

if TYPE_CHECKING:
    from collections.abc import Iterator

type Client = Producer | AsyncProducer | Consumer | AsyncConsumer | Queue | AsyncQueue


class ClientMetric(NamedTuple):
    """A metric of one kind of client."""

    kind: str
    # The Java client's metric group, or an empty string if the Java client has no such metric.
    group: str
    name: str
    description: str

    @property
    def is_counter(self) -> bool:
        """Whether the value only grows."""
        return self.name.endswith("-total")

    @property
    def prometheus_name(self) -> str:
        """The name in Prometheus, which for a Java client's metric is the one that the JMX exporter gives it."""
        domain = self.group.partition("-")[0]
        prefix = f"kafka_{domain}_{self.group}" if self.group else f"strandline_{self.kind}"
        return f"{prefix}_{self.name}".replace("-", "_")

    @property
    def opentelemetry_name(self) -> str:
        """The name of the OpenTelemetry instrument."""
        namespace = "kafka" if self.group else "strandline"
        return f"{namespace}.{self.kind}.{self.name}".replace("-", "_")


METRICS = [ClientMetric(*row) for row in _client_metric_table()]


class Sample(NamedTuple):
    """One value of a metric."""

    metric: ClientMetric
    labels: dict[str, str]
    value: float


def samples_of(client: Client) -> Iterator[Sample]:
    """Yield a client's current samples."""
    try:
        kind, client_id = identify(client)
        values = client.metrics()
    except ForkedError:
        # A client that a forked child has inherited belongs to the parent, and must not fail the child's scrape.
        return

    for metric in METRICS:
        if metric.kind != kind:
            continue
        value = values[metric.name]
        if isinstance(value, dict):
            for (topic, partition), number in value.items():
                labels = {"client_id": client_id, "topic": topic, "partition": str(partition)}
                yield Sample(metric, labels, float(number))
        else:
            yield Sample(metric, {"client_id": client_id}, float(value))


class ClientLabels(NamedTuple):
    """The labels that identify a client's samples."""

    kind: str
    client_id: str


def identify(client: object) -> ClientLabels:
    """Return whether a client is a producer, a consumer or a queue, and its client ID."""
    if isinstance(client, Producer | AsyncProducer):
        return ClientLabels("producer", client._client_id())
    if isinstance(client, Consumer | AsyncConsumer):
        return ClientLabels("consumer", client._client_id())
    if isinstance(client, Queue | AsyncQueue):
        return ClientLabels("queue", client._native._client_id())
    error_message = (
        f"client is {type(client).__name__}: "
        "expected a Producer, AsyncProducer, Consumer, AsyncConsumer, Queue or AsyncQueue"
    )
    raise TypeError(error_message)


class _ClientKey(NamedTuple):
    pid: int
    kind: str
    client_id: str


class ClientSet:
    """Clients whose samples have distinct labels. Thread-safe."""

    def __init__(self) -> None:
        """Create an empty set."""
        self._lock = threading.Lock()
        # The key includes the process ID, so that a forked child can reuse the client IDs of its parent.
        self._clients: dict[_ClientKey, Client] = {}

    def add(self, client: Client) -> None:
        """Add a client, or raise a `ValueError` if another one has the same kind and client ID."""
        kind, client_id = identify(client)
        with self._lock:
            known = self._clients.setdefault(_ClientKey(os.getpid(), kind, client_id), client)
        if known is not client:
            error_message = (
                f"the collector already reports a {kind} with client_id {client_id!r}: "
                f"create each {kind} with its own client_id, or remove() the other {kind} first"
            )
            raise ValueError(error_message)

    def remove(self, client: Client) -> bool:
        """Remove a client, and return whether it was in the set."""
        key = _ClientKey(os.getpid(), *identify(client))
        with self._lock:
            is_known = self._clients.get(key) is client
            if is_known:
                del self._clients[key]
        return is_known

    def samples(self) -> dict[ClientMetric, list[Sample]]:
        """Return the current samples of every metric."""
        with self._lock:
            clients = list(self._clients.values())

        samples: dict[ClientMetric, list[Sample]] = {metric: [] for metric in METRICS}
        for client in clients:
            for sample in samples_of(client):
                samples[sample.metric].append(sample)
        return samples
