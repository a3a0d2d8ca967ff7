"""Tests of `strandline cluster` and `strandline topics reassign`, with three brokers in this process."""

import json
import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import strandline as sl
from support.waiting import until

BINARY = os.environ.get("STRANDLINE_BIN") or str(Path(sys.executable).parent / "strandline")
Run = Callable[..., str]


@pytest.fixture(scope="module")
def three() -> Iterator[sl.Cluster]:
    with sl.Cluster(
        brokers=3, broker_session_timeout_ms=2000, broker_heartbeat_interval_ms=500, replica_lag_time_max_ms=2000
    ) as cluster:
        yield cluster


@pytest.fixture
def run(three: sl.Cluster) -> Run:
    def run(*args: str, fails: int = 0) -> str:
        """Run a command, and return its stdout, or its stderr if it should fail."""
        command = [BINARY, *args, "-b", three.bootstrap_servers]
        done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
        assert done.returncode == fails, f"{args}: {done.returncode}\n{done.stdout}\n{done.stderr}"
        return done.stderr if fails else done.stdout

    return run


def partition(three: sl.Cluster, topic: str) -> Any:
    [described] = three.admin().describe_topics([topic])
    return described.partitions[0]


def test_status_wait_retries_until_cluster_is_listening() -> None:
    with sl.Cluster() as cluster:
        cluster.brokers[0].stop()
        command = [BINARY, "cluster", "status", "--wait", "-b", cluster.bootstrap_servers]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as waiting:
            assert waiting.stderr is not None
            assert "refused" in waiting.stderr.readline()
            cluster.brokers[0].start()
            assert waiting.wait(60) == 0


def test_status_fails_while_full_disks_block_writes(three: sl.Cluster, run: Run) -> None:
    def status() -> subprocess.CompletedProcess[str]:
        command = [BINARY, "cluster", "status", "-b", three.bootstrap_servers]
        return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)

    three.create_topic("full", replication_factor=3, min_insync_replicas=2)
    three.disk(0).fill()
    until("others take the records", lambda: "is full" in (done := status()).stdout and done.returncode == 0)
    three.disk(1).fill()
    until("it fails", lambda: "writes to 1 partition are refused" in status().stderr)
    assert status().returncode == 1
    for node in (0, 1):
        three.disk(node).heal()
    assert "is full" not in run("cluster", "status", "--wait")
    three.admin().delete_topics(["full"])


def test_status_reports_broken_link_and_collapses_internal_topic() -> None:
    timeouts = {"broker_session_timeout_ms": 2000, "broker_heartbeat_interval_ms": 500, "replica_lag_time_max_ms": 2000}
    with sl.Cluster(brokers=3, offsets_topic_num_partitions=12, **timeouts) as cluster:

        def status(*options: str) -> str:
            command = [BINARY, "cluster", "status", *options, "-b", cluster.bootstrap_servers]
            return subprocess.run(command, capture_output=True, text=True, timeout=60, check=True).stdout

        def cut_links() -> list[str]:
            return [found.text for found in cluster.admin().doctor().findings if found.code == "link-cut"]

        cluster.admin().committed_offsets("billing")
        cluster.wait_healthy()
        controller = json.loads(status("--json"))["controller"]
        one, other = {0, 1, 2} - {controller}
        cluster.network.partition({one}, {other})
        until("both ends report it", lambda: len(cut_links()) == 2)
        assert any(f"Broker {one} has had no response from broker {other}" in text for text in cut_links())
        cluster.network.heal()
        until("the link works", lambda: not cut_links())

        cluster.brokers[one].stop()
        until("the replicas are out of sync", lambda: "12 of them" in status())
        assert status().count("__consumer_offsets") == 1
        assert len(json.loads(status("--json"))["troubles"]) == 12


def test_status_shows_brokers_quorum_and_partition_health(three: sl.Cluster, run: Run) -> None:
    three.create_topic("status", num_partitions=2, replication_factor=3, min_insync_replicas=2)
    three.wait_healthy()
    text = run("cluster", "status")
    first, head, *rest = text.splitlines()
    assert first.startswith("Cluster ")
    assert ": 3 brokers, controller " in first
    assert head.split() == ["BROKER", "ADDRESS", "RACK", "STATE", "LEADS", "REPLICAS", "IN-SYNC"]
    assert [row.split()[3] for row in rest[:3]] == ["active"] * 3
    assert re.fullmatch(r"Quorum of 3 voters and 0 observers, epoch \d+", rest[4])
    assert rest[5].split() == ["NODE", "PART", "DIRECTORY", "LOG-END-OFFSET", "LAG"]
    assert sorted(row.split()[1] for row in rest[6:9]) == ["leader", "voter", "voter"]
    assert rest[-1] == "2 partitions of 1 topic: all in sync"

    three.brokers[2].kill()
    status = json.loads(run("cluster", "status", "--json"))
    while status["counts"]["under_replicated"] < 2:
        status = json.loads(run("cluster", "status", "--json"))
    assert [broker["state"] for broker in status["brokers"]] == ["active", "active", "fenced"]
    assert status["counts"]["at_min_isr"] == 2
    assert [row["trouble"] for row in status["troubles"]] == [["under-replicated", "at min ISR"]] * 2
    assert "2 under-replicated, 2 at min ISR" in run("cluster", "status")
    three.brokers[2].start()
    three.wait_healthy()
    three.admin().delete_topics(["status"])


def test_reassign_moves_partition_replicas(three: sl.Cluster, run: Run) -> None:
    three.create_topic("moved", replication_factor=1)
    with three.producer() as producer:
        for number in range(10):
            producer.send("moved", str(number))
    [first] = partition(three, "moved").replicas
    others = [broker.id for broker in three.brokers if broker.id != first]
    target = ",".join(map(str, others))
    run("topics", "reassign", "moved", "--replicas", target, "--wait")
    assert run("topics", "reassign") == ""
    # The controller has completed the reassignment, but the broker that describes the topic may not know that yet.
    until("the new replicas are described", lambda: partition(three, "moved").replicas == others)
    assert three.topic("moved").scan().count() == 10
    # Reordering the same replicas copies no data, so the reassignment completes immediately.
    run("topics", "reassign", "moved", "--partition", "0", "--replicas", ",".join(map(str, reversed(others))))
    assert run("topics", "reassign") == ""
    until("the new order is described", lambda: partition(three, "moved").replicas == others[::-1])


def test_pending_reassignment_is_listed_and_can_be_cancelled(three: sl.Cluster, run: Run) -> None:
    three.create_topic("stuck", replication_factor=1)
    original_replicas = partition(three, "stuck").replicas
    offline_broker = next(broker for broker in three.brokers if broker.id not in original_replicas)
    offline_broker.kill()
    target = [*original_replicas, offline_broker.id]
    moving = json.loads(run("topics", "reassign", "stuck", "--replicas", ",".join(map(str, target)), "--json"))
    assert moving == {
        "topic": "stuck",
        "partition": 0,
        "replicas": target,
        "adding": [offline_broker.id],
        "removing": [],
        "target": target,
    }
    assert "moving" in run("cluster", "status")
    assert run("topics", "reassign", "stuck", "--cancel") == ""
    assert partition(three, "stuck").replicas == original_replicas
    offline_broker.start()
    three.wait_healthy()


def throttled(three: sl.Cluster, topic: str) -> dict[str, str]:
    """Return the topic's throttle configs, plus the number of broker throttle configs under `rates`."""
    admin = three.admin()
    found: dict[str, str] = {}
    rates = 0
    for name, entry in admin.describe_configs(topic=topic).items():
        if "throttled" in name and entry.value:
            found[name] = entry.value
    for broker in three.brokers:
        rates += sum("throttled" in name for name in admin.describe_configs(broker=broker.id))
    if rates:
        found["rates"] = str(rates)
    return found


def test_throttled_reassignment_sets_and_clears_throttles(three: sl.Cluster, run: Run) -> None:
    three.create_topic("slow", replication_factor=1)
    [source] = partition(three, "slow").replicas
    destination = next(broker.id for broker in three.brokers if broker.id != source)
    with three.producer() as producer:
        # Write several fetch responses' worth of data.
        for _ in range(8):
            producer.send("slow", bytes(500_000))
    move = ("topics", "reassign", "slow", "--replicas", str(destination), "--throttle")
    assert len(run(*move, "1000").splitlines()) == 2
    expected_throttles = {
        "leader.replication.throttled.replicas": f"0:{source}",
        "follower.replication.throttled.replicas": f"0:{destination}",
        "rates": "4",
    }
    assert throttled(three, "slow") == expected_throttles
    assert len(run("topics", "reassign", "slow", "--verify").splitlines()) == 2
    assert throttled(three, "slow") == expected_throttles
    assert run("topics", "reassign", "slow", "--cancel") == ""
    assert throttled(three, "slow") == {}
    run(*move, "1000")
    # The higher limit lets the move finish.
    assert run(*move, "100000000", "--wait") == ""
    assert partition(three, "slow").replicas == [destination]
    assert throttled(three, "slow") == {}


def test_reassign_rejects_invalid_arguments(three: sl.Cluster, run: Run) -> None:
    three.create_topic("refused", replication_factor=1)
    output = run("topics", "reassign", "refused", "--replicas", "0,7", fails=1)
    assert "broker 7, which is not registered" in output
    assert "UNKNOWN_TOPIC_OR_PARTITION" in run("topics", "reassign", "nowhere", "--replicas", "0", fails=1)
    assert "--replicas" in run("topics", "reassign", "refused", "--replicas", "0", "--cancel", fails=2)
    assert "--replicas" in run("topics", "reassign", "refused", "--throttle", "5", fails=2)
    assert "--throttle" in run("topics", "reassign", "refused", "--replicas", "0", "--throttle=-5", fails=2)
