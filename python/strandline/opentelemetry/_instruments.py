"""Exposes the metrics of producers, consumers and queues as OpenTelemetry instruments."""

from __future__ import annotations

import math
import threading
from functools import partial
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary

from opentelemetry.metrics import Observation, get_meter_provider

from strandline._client_metrics.samples import METRICS, ClientSet
from strandline._strandline import __version__

if TYPE_CHECKING:
    from opentelemetry.metrics import CallbackOptions, MeterProvider

    from strandline._client_metrics.samples import ClientMetric
    from strandline._strandline import AsyncConsumer, AsyncProducer, Consumer, Producer
    from strandline.queue import AsyncQueue, Queue

_LOCK = threading.Lock()
# A meter ignores the callbacks of a second instrument with the same name, so each provider gets one set of instruments.
_CLIENTS: WeakKeyDictionary[MeterProvider, ClientSet] = WeakKeyDictionary()
# The clients of the global provider, whose instruments survive `set_meter_provider`.
_global_clients: ClientSet | None = None


class ClientInstruments:
    """Reports the metrics of producers, consumers and queues to OpenTelemetry.

    Each metric is an observable counter or gauge with a `client_id` attribute. All objects with the same
    meter provider share one set of clients.

    Parameters
    ----------
    *clients : Producer, AsyncProducer, Consumer, AsyncConsumer, Queue or AsyncQueue
        Clients to report. They are kept alive until you remove them.
    meter_provider : MeterProvider, optional
        Provider that creates the instruments. Defaults to the global provider.

    Examples
    --------
    >>> import strandline as sl
    >>> from strandline.opentelemetry import ClientInstruments
    >>> with sl.Cluster() as cluster, cluster.producer(client_id="shop") as producer:
    ...     instruments = ClientInstruments(producer)
    ...     _ = producer.send("orders", "tea").result()
    ...     instruments.remove(producer)
    """

    def __init__(
        self,
        *clients: Producer | AsyncProducer | Consumer | AsyncConsumer | Queue | AsyncQueue,
        meter_provider: MeterProvider | None = None,
    ) -> None:
        """Create the instruments, and report these clients."""
        with _LOCK:
            self._clients = _clients_of(meter_provider)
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
            If another client of the same kind with the same `client_id` is reported to this provider.
        """
        self._clients.add(client)

    def remove(self, client: Producer | AsyncProducer | Consumer | AsyncConsumer | Queue | AsyncQueue) -> None:
        """Stop reporting a client. Has no effect if it is not reported.

        Parameters
        ----------
        client : Producer, AsyncProducer, Consumer, AsyncConsumer, Queue or AsyncQueue
            Client to remove.
        """
        self._clients.remove(client)


def _clients_of(provider: MeterProvider | None) -> ClientSet:
    """Return the clients that a provider's instruments report, creating the instruments on first use."""
    global _global_clients
    if provider is not None and provider in _CLIENTS:
        return _CLIENTS[provider]

    global_provider = get_meter_provider()
    if provider is not None and provider is not global_provider:
        return _CLIENTS.setdefault(provider, _create_instruments(provider))

    if _global_clients is None:
        _global_clients = _CLIENTS.get(global_provider) or _create_instruments(global_provider)
    return _global_clients


def _create_instruments(provider: MeterProvider) -> ClientSet:
    clients = ClientSet()
    meter = provider.get_meter("strandline", __version__)
    for metric in METRICS:
        callbacks = [partial(_observe, clients, metric)]
        if metric.is_counter:
            meter.create_observable_counter(metric.opentelemetry_name, callbacks, description=metric.description)
        else:
            meter.create_observable_gauge(metric.opentelemetry_name, callbacks, description=metric.description)
    return clients


def _observe(clients: ClientSet, metric: ClientMetric, _options: CallbackOptions) -> list[Observation]:
    samples = clients.samples()[metric]
    return [Observation(sample.value, sample.labels) for sample in samples if not math.isnan(sample.value)]
