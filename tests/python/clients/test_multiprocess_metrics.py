"""Client metrics in the multiprocess mode of `prometheus_client`, under a server without a hook for dead workers."""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from prometheus_client import CollectorRegistry, multiprocess

import strandline as sl
from support.waiting import until

WORKER = """
import os, sys
import strandline as sl
from strandline._client_metrics import multiprocess
from strandline.prometheus import ClientCollector

address, topic, buffer_memory = sys.argv[1:]
multiprocess.INTERVAL = 0.05
producer = sl.Producer(address, client_id="shop", buffer_memory=int(buffer_memory))
producer.send(topic, "tea").result()
collector = ClientCollector(producer)

# A child that outlives its worker must not keep the worker's gauges alive.
if hasattr(os, "fork") and os.fork() == 0:
    sys.stdin.read()
    os._exit(0)
print("ready", flush=True)
sys.stdin.read()
"""
MIB = 1 << 20

StartWorker = Callable[[int], "subprocess.Popen[str]"]


@pytest.fixture
def start_worker(cluster: sl.Cluster, topic: sl.Topic, tmp_path: Path) -> Iterator[StartWorker]:
    """Return a function that starts a worker with a given `buffer_memory`."""

    def start(buffer_memory: int) -> subprocess.Popen[str]:
        command = [sys.executable, "-c", WORKER, cluster.bootstrap_servers, topic.name, str(buffer_memory)]
        environment = os.environ | {"PROMETHEUS_MULTIPROC_DIR": str(tmp_path)}
        worker = subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        workers.enter_context(worker)
        assert worker.stdout is not None
        assert worker.stdout.readline() == "ready\n"
        return worker

    with ExitStack() as workers:
        yield start


def test_gauges_cover_only_live_workers(start_worker: StartWorker, tmp_path: Path) -> None:
    registry = CollectorRegistry()
    multiprocess.MultiProcessCollector(registry, str(tmp_path))  # type: ignore[no-untyped-call]

    def scrape(name: str) -> float | None:
        return registry.get_sample_value(f"kafka_producer_producer_metrics_{name}", {"client_id": "shop"})

    first = start_worker(MIB)
    first.kill()
    second = start_worker(2 * MIB)
    until("a successor removes the gauges", lambda: scrape("buffer_total_bytes") == 2 * MIB)

    start_worker(4 * MIB)
    start_worker(8 * MIB)
    assert scrape("buffer_total_bytes") == 14 * MIB

    second.kill()
    until("a running worker removes the gauges", lambda: scrape("buffer_total_bytes") == 12 * MIB)
    assert scrape("record_send_total") == 4
