"""Tests of the controller id that brokers report to clients.

librdkafka's admin client sends changes only to that node, and waits until it is available.
"""

import json
import subprocess
import sys
from collections.abc import Callable
from typing import Any, Literal

import pytest
from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import AdminClient, NewTopic

import strandline as sl
from support.topics import at

type Isolation = Literal["thread", "process"]


def active_controller(cluster: sl.Cluster) -> int:
    """Return the quorum leader's id, as reported by `strandline cluster status`."""
    command = [sys.executable, "-m", "strandline", "cluster", "status", "--json", "-b", cluster.bootstrap_servers]
    described = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True).stdout
    status: dict[str, Any] = json.loads(described)
    return int(status["controller"])


def other_broker_address(cluster: sl.Cluster, active: int) -> str:
    """Return the address of a broker that is not the active controller."""
    servers = cluster.bootstrap_servers.split(",")
    return servers[(active + 1) % len(servers)]


def controller_address(cluster: sl.Cluster, active: int) -> str:
    """Return the address of the active controller."""
    return cluster.bootstrap_servers.split(",")[active]


def create_topic_after_kill(admin: AdminClient, topic: str) -> None:
    """Create a topic, retrying once in case the client has not yet noticed that the killed broker is gone."""
    for _ in range(2):
        try:
            admin.create_topics([NewTopic(topic, 3, 2)])[topic].result(60)
            return
        except KafkaException as failure:
            # librdkafka sent the request to the killed broker, and does not retry it on another broker.
            if failure.args[0].code() != KafkaError._TRANSPORT:
                raise
    raise AssertionError("the second request went to the killed broker as well")


@pytest.mark.matrix
@pytest.mark.parametrize("isolation", ["thread", "process"])
@pytest.mark.parametrize("broker_to_use", [other_broker_address, controller_address])
def test_admin_client_survives_killing_the_active_controller(
    isolation: Isolation, broker_to_use: Callable[[sl.Cluster, int], str]
) -> None:
    with sl.Cluster(brokers=3, isolation=isolation) as cluster:
        cluster.wait_healthy()
        active = active_controller(cluster)
        # Keep librdkafka's default timeouts, which allow a request to take a minute.
        admin = AdminClient(at(broker_to_use(cluster, active)))
        described = admin.describe_cluster().result(60)
        ids = {broker.id for broker in cluster.brokers}
        assert {node.id for node in described.nodes} == ids
        assert described.controller.id in ids
        admin.create_topics([NewTopic("before", 3, 3)])["before"].result(60)

        cluster.brokers[active].kill()
        create_topic_after_kill(admin, "after")
        described = admin.describe_cluster().result(60)
        assert described.controller.id in ids - {active}
        assert active_controller(cluster) in ids - {active}
        admin.delete_topics(["before"])["before"].result(60)

        cluster.brokers[active].start()
        cluster.wait_healthy()
        assert {node.id for node in admin.describe_cluster().result(60).nodes} == ids
