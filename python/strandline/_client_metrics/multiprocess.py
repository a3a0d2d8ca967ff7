"""Publishes client metrics in the multiprocess mode of `prometheus_client`.

In that mode, a scrape reads files that all worker processes write, and calls no custom collector in the other
processes. So a thread copies the metrics into ordinary counters and gauges, which write those files.
"""

from __future__ import annotations

import logging
import math
import os
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Literal
from weakref import WeakKeyDictionary

from prometheus_client import Counter, Gauge

from strandline._base import exit_hooks
from strandline._client_metrics.liveness import ProcessLock
from strandline._client_metrics.samples import ClientMetric, samples_of

if TYPE_CHECKING:
    from strandline._client_metrics.samples import Client, Sample

LOG = logging.getLogger("strandline")
# The time between two updates, in seconds.
INTERVAL = 1.0

# A metric and its label values.
type _Series = tuple[ClientMetric, tuple[str, ...]]


def _gauge_mode(metric: ClientMetric) -> Literal["liveall", "livemax", "livesum"]:
    """Return how a scrape combines the values of the live processes."""
    # Averages cannot be combined without their weights, so each process keeps its own series.
    if metric.name.endswith("-avg"):
        return "liveall"
    if metric.name.endswith(("-max", "-seconds", "-seconds-ago", "-lag")):
        return "livemax"
    return "livesum"


class Publisher:
    """The clients that this process publishes, whichever collectors report them."""

    def __init__(self) -> None:
        """Create a publisher without clients."""
        self._lock = threading.RLock()
        self._thread: threading.Thread | None = None
        self._process_lock: ProcessLock | None = None
        self._counters: dict[ClientMetric, Counter] = {}
        self._gauges: dict[ClientMetric, Gauge] = {}
        # The clients to publish, and the gauge series that each has set.
        self._series_by_client: dict[Client, set[_Series]] = {}
        # The counter values published so far. They outlast `remove`, so that a re-added client is not counted twice.
        self._published_totals: WeakKeyDictionary[Client, dict[ClientMetric, float]] = WeakKeyDictionary()

    def add(self, client: Client) -> None:
        """Publish a client now, and then periodically."""
        with self._lock:
            self._series_by_client.setdefault(client, set())
            self._publish(client)
            # The thread tries again, and logs the error.
            with suppress(OSError, KeyError):
                self._lock_process()
            if self._thread is None:
                self._thread = threading.Thread(target=self._run, name="strandline-metrics", daemon=True)
                self._thread.start()

    def remove(self, client: Client) -> None:
        """Publish a client's final counters, and clear its gauges."""
        with self._lock:
            if client in self._series_by_client:
                self._publish(client)
                self._reset_gauges(self._series_by_client.pop(client))

    def remove_all(self) -> None:
        """Remove every client, at exit."""
        with self._lock:
            for client in list(self._series_by_client):
                self.remove(client)

    def before_fork(self) -> None:
        """Wait for an update to end, so that the child does not inherit `prometheus_client`'s lock while it is held."""
        self._lock.acquire()

    def after_fork_in_parent(self) -> None:
        """Let updates continue."""
        self._lock.release()

    def after_fork_in_child(self) -> None:
        """Forget the parent's clients, thread and lock file."""
        self._lock = threading.RLock()
        self._thread = None
        self._process_lock = None
        self._series_by_client = {}

    def _run(self) -> None:
        """Publish all clients' metrics periodically, until no client is left. A series of failures is logged once."""
        is_failing = False
        while True:
            time.sleep(INTERVAL)
            with self._lock:
                if not self._series_by_client:
                    self._thread = None
                    return
                try:
                    for client in list(self._series_by_client):
                        self._publish(client)
                    self._lock_process().remove_dead_gauges()
                except Exception:
                    if not is_failing:
                        LOG.exception("could not write client metrics to PROMETHEUS_MULTIPROC_DIR, trying again")
                    is_failing = True
                else:
                    is_failing = False

    def _lock_process(self) -> ProcessLock:
        """Mark this process as alive, unless it already is."""
        if self._process_lock is None:
            self._process_lock = ProcessLock(Path(os.environ["PROMETHEUS_MULTIPROC_DIR"]).absolute())
        return self._process_lock

    def _publish(self, client: Client) -> None:
        """Write a client's metrics to the multiprocess files, and reset the gauges of series that have disappeared."""
        totals = self._published_totals.setdefault(client, {})
        current = set()
        for sample in samples_of(client):
            metric = sample.metric
            if metric.is_counter:
                # The client reports totals, but a Prometheus counter accepts only increments.
                self._counter(sample).inc(sample.value - totals.get(metric, 0.0))
                totals[metric] = sample.value
            # The maximum across processes would be NaN if one of them wrote NaN.
            elif not math.isnan(sample.value):
                self._gauge(sample).set(sample.value)
                current.add((metric, tuple(sample.labels.values())))

        self._reset_gauges(self._series_by_client[client] - current)
        self._series_by_client[client] = current

    def _reset_gauges(self, series: set[_Series]) -> None:
        """Reset gauges that have no value anymore, such as a revoked partition's lag. Files cannot drop a series."""
        for metric, label_values in series:
            self._gauges[metric].labels(*label_values).set(math.nan if _gauge_mode(metric) == "liveall" else 0.0)

    def _counter(self, sample: Sample) -> Counter:
        metric = sample.metric
        if metric not in self._counters:
            self._counters[metric] = Counter(metric.prometheus_name, metric.description, sample.labels, registry=None)
        return self._counters[metric].labels(**sample.labels)

    def _gauge(self, sample: Sample) -> Gauge:
        metric = sample.metric
        if metric not in self._gauges:
            self._gauges[metric] = Gauge(
                metric.prometheus_name,
                metric.description,
                sample.labels,
                registry=None,
                multiprocess_mode=_gauge_mode(metric),
            )
        return self._gauges[metric].labels(**sample.labels)


PUBLISHER = Publisher()
exit_hooks.register(PUBLISHER.remove_all)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=PUBLISHER.before_fork,
        after_in_parent=PUBLISHER.after_fork_in_parent,
        after_in_child=PUBLISHER.after_fork_in_child,
    )
