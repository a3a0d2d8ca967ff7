"""Checks the state of a test cluster."""

from __future__ import annotations

from strandline._strandline import Client, Cluster
from strandline.errors import ClosedError

# How long one health check may take, in seconds. A wait can be cancelled only between checks.
_HEALTH_CHECK = 1.0


def is_open(cluster: Cluster) -> bool:
    """Return whether the cluster has not been closed."""
    try:
        cluster.admin()
    except ClosedError:
        return False
    return True


def is_down(cluster: Cluster | Client) -> bool:
    """Return whether no broker runs. Only a cluster in this process can know that without waiting."""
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
