"""Exposes the metrics of producers, consumers and queues through `prometheus_client`."""

from __future__ import annotations

import logging
import os
from typing import TYPE_CHECKING

from strandline._base.optional import needs
from strandline._client_metrics.samples import ClientSet

if TYPE_CHECKING:
    from collections.abc import Iterator

    from prometheus_client import Metric

    from strandline._client_metrics.multiprocess import Publisher
    from strandline._strandline import AsyncConsumer, AsyncProducer, Consumer, Producer
    from strandline.queue import AsyncQueue, Queue

__all__ = ["ClientCollector"]

LOG = logging.getLogger("strandline")


class ClientCollector:
    """A `prometheus_client` collector for the metrics of producers, consumers and queues.

    Register one collector per registry. Samples are labeled with each client's `client_id`.

    If `PROMETHEUS_MULTIPROC_DIR` is set, the collector also writes the metrics to that directory every
    second, so that `MultiProcessCollector` reports the totals of all worker processes. It also removes the
    gauges of workers that have died.

    Parameters
    ----------
    *clients : Producer, AsyncProducer, Consumer, AsyncConsumer, Queue or AsyncQueue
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

    def __init__(self, *clients: Producer | AsyncProducer | Consumer | AsyncConsumer | Queue | AsyncQueue) -> None:
        """Create a collector for these clients."""
        self._core = needs("prometheus_client.core", "ClientCollector")
        self._clients = ClientSet()
        self._publisher = _multiprocess_publisher()
        for client in clients:
            self.add(client)

    def add(self, client: Producer | AsyncProducer | Consumer | AsyncConsumer | Queue | AsyncQueue) -> None:
        """Start reporting a client.

        Parameters
        ----------
        client : Producer, AsyncProducer, Consumer, AsyncConsumer, Queue or AsyncQueue
            Client to report.

        Raises
        ------
        ValueError
            If the collector reports another client of the same kind with the same `client_id`.
        """
        self._clients.add(client)
        if self._publisher is not None:
            self._publisher.add(client)

    def remove(self, client: Producer | AsyncProducer | Consumer | AsyncConsumer | Queue | AsyncQueue) -> None:
        """Stop reporting a client. Has no effect if the collector does not report it.

        Parameters
        ----------
        client : Producer, AsyncProducer, Consumer, AsyncConsumer, Queue or AsyncQueue
            Client to remove.
        """
        if self._clients.remove(client) and self._publisher is not None:
            self._publisher.remove(client)

    def collect(self) -> Iterator[Metric]:
        """Yield the current metrics. The registry calls this method for each scrape."""
        for metric, samples in self._clients.samples().items():
            name = metric.prometheus_name
            metric_type = "counter" if metric.is_counter else "gauge"
            family = self._core.Metric(name.removesuffix("_total"), metric.description, metric_type)
            for sample in samples:
                family.add_sample(name, sample.labels, sample.value)
            yield family


def _multiprocess_publisher() -> Publisher | None:
    """Return this process's publisher if `prometheus_client` is in multiprocess mode."""
    values = needs("prometheus_client.values", "ClientCollector")
    if values.ValueClass is not values.MutexValue:
        from strandline._client_metrics.multiprocess import PUBLISHER

        return PUBLISHER

    if "PROMETHEUS_MULTIPROC_DIR" in os.environ:
        LOG.warning(
            "client metrics are not shared between processes, because PROMETHEUS_MULTIPROC_DIR was set after "
            "prometheus_client was imported: set it before the server starts"
        )
    return None
