"""Exposes the metrics of producers and consumers through `prometheus_client`."""

from __future__ import annotations

import threading
from contextlib import suppress
from typing import TYPE_CHECKING

from strandline._base.optional import needs
from strandline._strandline import AsyncConsumer, AsyncProducer, Consumer, Producer, _client_metric_table
from strandline.errors import ForkedError

if TYPE_CHECKING:
    from collections.abc import Iterator

    from prometheus_client import Metric

__all__ = ["ClientCollector"]


def _prometheus_name(group: str, name: str) -> str:
    """Return the name that the JMX exporter gives a metric of the Java client."""
    domain = group.partition("-")[0]
    return f"kafka_{domain}_{group}_{name}".replace("-", "_")


class ClientCollector:
    """A `prometheus_client` collector for the metrics of producers and consumers.

    Register one collector per registry. Samples are labeled with each client's `client_id`.

    Parameters
    ----------
    *clients : Producer, AsyncProducer, Consumer or AsyncConsumer
        Clients to report. The collector keeps them alive until you remove them.

    Examples
    --------
    >>> import strandline as sl
    >>> from prometheus_client import CollectorRegistry
    >>> from strandline.prometheus import ClientCollector
    >>> registry = CollectorRegistry()
    >>> with sl.Cluster() as cluster, cluster.producer(client_id="shop") as producer:
    ...     registry.register(ClientCollector(producer))
    ...     _ = producer.send("orders", "tea").result()
    ...     registry.get_sample_value("kafka_producer_producer_metrics_record_send_total", {"client_id": "shop"})
    1.0
    """

    def __init__(self, *clients: Producer | AsyncProducer | Consumer | AsyncConsumer) -> None:
        """Create a collector for these clients."""
        self._core = needs("prometheus_client.core", "ClientCollector")
        self._lock = threading.Lock()
        self._clients: dict[tuple[str, str], Producer | AsyncProducer | Consumer | AsyncConsumer] = {}
        for client in clients:
            self.add(client)

    def add(self, client: Producer | AsyncProducer | Consumer | AsyncConsumer) -> None:
        """Start reporting a client.

        Parameters
        ----------
        client : Producer, AsyncProducer, Consumer or AsyncConsumer
            Client to report.

        Raises
        ------
        ValueError
            If the collector reports another producer, or another consumer, with the same `client_id`.
        """
        kind, client_id = _identify(client)
        with self._lock:
            if self._clients.setdefault((kind, client_id), client) is not client:
                error_message = (
                    f"the collector already reports a {kind} with client_id {client_id!r}: "
                    f"create each {kind} with its own client_id, or remove() the other {kind} first"
                )
                raise ValueError(error_message)

    def remove(self, client: Producer | AsyncProducer | Consumer | AsyncConsumer) -> None:
        """Stop reporting a client. Has no effect if the collector does not report it.

        Parameters
        ----------
        client : Producer, AsyncProducer, Consumer or AsyncConsumer
            Client to remove.
        """
        key = _identify(client)
        with self._lock:
            if self._clients.get(key) is client:
                del self._clients[key]

    def collect(self) -> Iterator[Metric]:
        """Yield the current metrics. The registry calls this method for each scrape."""
        with self._lock:
            clients = list(self._clients.values())
        snapshots = []
        for client in clients:
            # A client that a forked child has inherited belongs to the parent, and must not fail the child's scrape.
            with suppress(ForkedError):
                snapshots.append((client._client_id(), client.metrics()))

        for group, name, description in _client_metric_table():
            sample_name = _prometheus_name(group, name)
            kind = "counter" if name.endswith("-total") else "gauge"
            family = self._core.Metric(sample_name.removesuffix("_total"), description, kind)
            for client_id, values in snapshots:
                value = values.get(name)
                if isinstance(value, dict):
                    for (topic, partition), number in value.items():
                        labels = {"client_id": client_id, "topic": topic, "partition": str(partition)}
                        family.add_sample(sample_name, labels, float(number))
                elif value is not None:
                    family.add_sample(sample_name, {"client_id": client_id}, float(value))
            yield family


def _identify(client: object) -> tuple[str, str]:
    """Return whether a client is a producer or a consumer, and its client ID."""
    if isinstance(client, Producer | AsyncProducer):
        return "producer", client._client_id()
    if isinstance(client, Consumer | AsyncConsumer):
        return "consumer", client._client_id()
    error_message = f"client is {type(client).__name__}: expected a Producer, AsyncProducer, Consumer or AsyncConsumer"
    raise TypeError(error_message)
