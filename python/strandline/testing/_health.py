"""Checks the state of a test cluster."""

from __future__ import annotations

from strandline._strandline import Client, Cluster
from strandline.errors import ClosedError

# Timeout for one health check, in seconds. A wait can be cancelled only between checks.
_HEALTH_CHECK = 1.0


def is_open(cluster: Cluster) -> bool:
    """Return whether the cluster has not been closed."""
    try:
        cluster.admin()
    except ClosedError:
        return False
    return True


def is_down(cluster: Cluster | Client) -> bool:
    """Return whether all brokers are down. This is known without blocking only for an in-process cluster."""
    return isinstance(cluster, Cluster) and all(broker.state != "running" for broker in cluster.brokers)


def is_healthy(cluster: Cluster) -> bool:
    """Return whether the cluster passes one health check."""
    if is_down(cluster):
        return False
    try:
        cluster.wait_healthy(_HEALTH_CHECK)
    except TimeoutError:
        return False
    return True
