"""The pods of the Kubernetes manifest survive cold starts and rolling restarts."""

import re
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import confluent_kafka
import yaml
from confluent_kafka.admin import AdminClient

import strandline as sl
from support import ROOT
from support.apart import apart
from support.pods import StatefulSet, manifest
from support.waiting import until

PARTITIONS = 3


def test_manifest_objects_are_consistent() -> None:
    objects = manifest()
    service = objects["Service"]["spec"]
    budget = objects["PodDisruptionBudget"]["spec"]
    stateful_set = objects["StatefulSet"]["spec"]
    template = stateful_set["template"]

    assert stateful_set["serviceName"] == objects["Service"]["metadata"]["name"]
    assert stateful_set["podManagementPolicy"] == "Parallel"
    assert service["clusterIP"] == "None"
    assert service["publishNotReadyAddresses"]
    assert service["selector"] == budget["selector"]["matchLabels"] == template["metadata"]["labels"]
    assert budget["maxUnavailable"] == 1
    assert f"USER {template['spec']['securityContext']['runAsUser']}\n" in (ROOT / "packaging/Dockerfile").read_text()


@contextmanager
def load(bootstrap: str) -> Iterator[list[object]]:
    """Produce records with consecutive keys, and yield a live list of delivery errors (`None` for a success)."""
    results: list[object] = []
    stopping = threading.Event()
    settings = {"enable.idempotence": True, "reconnect.backoff.max.ms": 500, "log_level": 0}
    producer = confluent_kafka.Producer({"bootstrap.servers": bootstrap, **settings})

    def produce() -> None:
        number = 0
        while not stopping.wait(0.01):
            partition = number % PARTITIONS
            producer.produce("orders", bytes(10_000), str(number), partition, lambda error, _: results.append(error))
            producer.poll(0)
            number += 1
        assert producer.flush(120) == 0

    with ThreadPoolExecutor(1) as pool:
        producing = pool.submit(produce)
        try:
            yield results
        finally:
            stopping.set()
        producing.result()


def wait_for_deliveries(results: list[object]) -> None:
    target = len(results) + 30
    until("more records are delivered", lambda: len(results) >= target)


def restart(pods: StatefulSet, ordinal: int, results: list[object], *, empties_volume: bool) -> None:
    pods.stop(ordinal)
    wait_for_deliveries(results)
    for other in pods.pods:
        assert pods.passes(other, "readinessProbe")

    if empties_volume:
        pods.format_volume(ordinal)
    pods.start(ordinal)
    pods.wait_ready(ordinal)

    admin = AdminClient({"bootstrap.servers": f"{pods.pods[ordinal].ip}:{pods.ports['kafka']}", "log_level": 0})
    for partition in admin.list_topics("orders", 30).topics["orders"].partitions.values():
        assert ordinal in partition.isrs


def cold_start(pods: StatefulSet) -> None:
    """Start one pod before the other pods' DNS names resolve, then start the rest."""
    first, *others = pods.ordinals
    pods.start(first)
    until("the first pod has started", lambda: pods.passes(first, "startupProbe"))
    assert not pods.passes(first, "readinessProbe")

    for ordinal in others:
        pods.start(ordinal)
    for ordinal in pods.ordinals:
        pods.wait_ready(ordinal)


@apart
def test_cold_starts_and_rolling_restarts_keep_every_record(tmp_path: Path) -> None:
    pods = StatefulSet(tmp_path)
    cold_start(pods)
    with sl.connect(pods.bootstrap) as client:
        client.create_topic("orders", PARTITIONS)

    with load(pods.bootstrap) as results:
        wait_for_deliveries(results)
        for empties_volume in (False, True):
            for ordinal in reversed(pods.ordinals):
                restart(pods, ordinal, results, empties_volume=empties_volume)
    assert set(results) == {None}

    pods.stop(*pods.ordinals)
    [rack_variables] = re.findall(r"(?s)```yaml\n(.*?)```", (ROOT / "docs/deployment/kubernetes.md").read_text())
    pods.container["env"] += yaml.safe_load(rack_variables)
    cold_start(pods)

    admin = AdminClient({"bootstrap.servers": pods.bootstrap})
    assert {node.rack for node in admin.describe_cluster().result().nodes} == {"zone-0", "zone-1", "zone-2"}
    with sl.connect(pods.bootstrap) as client:
        messages = list(client.consumer("orders", auto_offset_reset="earliest", stop_at_end=True))
    for partition in range(PARTITIONS):
        keys = [int(message.key) for message in messages if message.partition == partition]
        assert keys == list(range(partition, len(results), PARTITIONS))

    for ordinal in pods.ordinals:
        log = pods.log(ordinal).read_text()
        assert not re.findall(r".*(?:panicked|log-lost|has no effect|Permission denied|Read-only file).*", log)
