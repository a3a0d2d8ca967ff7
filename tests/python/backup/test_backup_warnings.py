"""Snapshot and restore warnings about what the new cluster will be missing, and how to start it."""

from __future__ import annotations

import contextlib
import json
import re
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import strandline as sl
from strandline.types import Acl
from support import wire
from support.backups import BINARY, TIERED, iso, run, settings, tier
from support.brokers import free_port
from support.product_model import registry
from support.waiting import until

DAY = 86_400_000


@pytest.mark.parametrize(
    ("change", "note"),
    [
        (lambda admin: admin.alter_configs(all_brokers=True, set={"log.retention.ms": 5}), None),
        (lambda admin: admin.alter_configs(all_brokers=True, set={"min.insync.replicas": 2}), None),
        (lambda admin: admin.alter_configs(all_brokers=True, set={"message.max.bytes": 9999}), "message.max.bytes"),
        (lambda admin: admin.alter_configs(broker=1, set={"log.retention.ms": 5}), "log.retention.ms"),
        (lambda admin: admin.set_password("alice", "secret"), "passwords of alice"),
        (lambda admin: admin.create_topic("_schemas"), None),
    ],
)
def test_verify_warns_about_what_snapshot_omits(
    change: Callable[[sl.Admin], object], note: str | None, tmp_path: Path
) -> None:
    with sl.Cluster() as cluster:
        cluster.create_topic("orders")
        change(cluster.admin())
        run("snapshot", tmp_path / "backup", "--topics", "orders", "-b", cluster.bootstrap_servers)
    verified = run("verify", tmp_path / "backup")
    assert [note in line for line in verified.stderr.splitlines()] == [True] * bool(note)
    assert ("is complete" in verified.stdout) == (note is None)


@pytest.mark.parametrize("config", [{}, {"min.insync.replicas": 1}], ids=["used", "unused"])
def test_restored_cluster_keeps_a_dynamic_min_insync_replicas(config: dict[str, int], tmp_path: Path) -> None:
    with sl.Cluster(brokers=2) as cluster, sl.connect(cluster.bootstrap_servers) as client:
        cluster.admin().alter_configs(all_brokers=True, set={"min.insync.replicas": 2})
        cluster.create_topic("orders", config=config)
        client.snapshot(tmp_path / "backup")
    with sl.Cluster(from_snapshot=tmp_path / "backup") as restored, restored.producer() as producer:
        restored.create_topic("new")
        assert restored.admin().describe_configs(topic="new")["min.insync.replicas"].value == "2"
        assert producer.send("new", "one replica is enough if there is only one").result().offset == 0


@pytest.mark.parametrize("api", ["ListTransactions", "ListGroups"])
def test_snapshot_completes_when_a_broker_dies(api: str, tmp_path: Path) -> None:
    with (
        sl.Cluster(brokers=3) as cluster,
        sl.connect(cluster.bootstrap_servers, client_id="backup") as client,
        ThreadPoolExecutor(1) as thread,
    ):
        held = cluster.brokers[-1].hold_requests(api, times=1, client_id="backup")
        future = thread.submit(client.snapshot, tmp_path / "backup")
        held.wait()
        cluster.brokers[-1].kill()
        future.result()
    assert "is complete" in run("verify", tmp_path / "backup").stdout


def test_snapshot_with_sufficient_acls_is_complete_without_warnings(tmp_path: Path) -> None:
    resources = [("CLUSTER", "kafka-cluster"), ("TOPIC", "*"), ("GROUP", "*")]
    acls = [
        Acl("User:backup", allowed, *resource) for resource in resources for allowed in ("DESCRIBE", "DESCRIBE_CONFIGS")
    ]
    with sl.Cluster(users={"backup": "secret"}, acls=[*acls, Acl("User:backup", "READ", "TOPIC", "*")]) as cluster:
        cluster.admin().alter_configs(group_id="unused", set={"share.isolation.level": "read_committed"})
        with sl.connect(**cluster.client_config("backup")) as client:
            client.snapshot(tmp_path / "backup")
    assert not run("verify", tmp_path / "backup").stderr
    with sl.Cluster(from_snapshot=tmp_path / "backup") as restored:
        assert restored.admin().describe_configs(group_id="unused")["share.isolation.level"].value == "read_committed"


def test_snapshot_keeps_transaction_committed_between_offset_lookups(tmp_path: Path) -> None:
    with sl.Cluster(brokers=2) as cluster, sl.connect(cluster.bootstrap_servers, client_id="backup") as client:
        topic = cluster.create_topic("orders", num_partitions=2, replication_factor=1)
        quick, slow = cluster.brokers
        quick.record_requests()
        # Skip the first ListOffsets request, which is sent before the snapshot waits for commits.
        held = slow.hold_requests("ListOffsets", times=1, client_id="backup", skip=1)
        with cluster.producer(transactional_id="t") as producer, ThreadPoolExecutor(1) as thread:
            with producer.transaction():
                for partition in (0, 1):
                    producer.send("orders", "whole", partition=partition).result()
                future = thread.submit(client.snapshot, tmp_path / "backup")
                held.wait()
                until(
                    "one broker has answered",
                    lambda: [request.api for request in quick.requests()].count("ListOffsets") > 1,
                )
            until("the markers are written", lambda: topic.latest_offsets() == [2, 2])
            held.end()
            future.result()
    assert sl.open_log(tmp_path / "backup").topic("orders").scan().to_pyarrow().num_rows == 2


def test_restore_warns_about_records_past_retention(tmp_path: Path) -> None:
    old = int(time.time() * 1000) - 2 * DAY
    configs = {"short": {}, "long": {"retention.ms": 3 * DAY}, "compacted": {"cleanup.policy": "compact"}}
    with sl.Cluster(log_retention_hours=24, clock="manual") as cluster, cluster.producer() as producer:
        for name, config in configs.items():
            cluster.create_topic(name, config=config)
        with pytest.warns(UserWarning, match="retention may delete it"):
            producer.send("short", "old", key="k", timestamp=old).result()
        for name in ("long", "compacted"):
            producer.send(name, "old", key="k", timestamp=old).result()
        cluster.snapshot(tmp_path / "backup")
    notes = run("restore", tmp_path / "backup", tmp_path / "data").stderr
    assert re.findall(r"topic (\w+) has records older", notes) == ["short"]
    with sl.Cluster(**settings(tmp_path / "store")) as cluster:
        cluster.create_topic("tiered", config=TIERED)
        with cluster.producer() as producer:
            producer.send("tiered", "old", timestamp=old)
        cluster.admin().alter_configs(topic="tiered", set={"retention.ms": 3 * DAY})
        tier(cluster)
    # Shorten the stored retention, to simulate a store that was written two days ago.
    newest = max((tmp_path / "store").glob("*/*/0/state/*"))
    newest.write_text(newest.read_text().replace(str(3 * DAY), str(DAY)))
    with sl.Cluster(**settings(tmp_path / "store")) as cluster:
        notes = run("topics", "restore", "--store", tmp_path / "store", "-b", cluster.bootstrap_servers).stderr
    assert "topic tiered has records older" in notes


def test_restore_warns_about_groups_with_expired_offsets(tmp_path: Path) -> None:
    with sl.Cluster(clock="manual") as cluster:
        cluster.create_topic("orders")
        for group in ("recent", "old"):
            cluster.admin().alter_offsets(group, {("orders", 0): 0})
        # OffsetCommit v2 carries its own retention time. Setting it to zero simulates a month-old backup.
        offsets = wire.array([wire.string("orders") + wire.array([wire.i32(0) + wire.i64(0) + wire.string("")])])
        commit = wire.string("old") + wire.i32(-1) + wire.string("") + wire.i64(0) + offsets
        wire.ask(cluster.bootstrap_servers, wire.request(8, 2, commit))
        cluster.snapshot(tmp_path / "backup")
    with pytest.warns(UserWarning, match=r"offsets\.retention\.minutes.*: old$"):
        sl.Cluster(from_snapshot=tmp_path / "backup").close()


def test_point_in_time_restore_rewinds_subjects_and_keeps_schema_ids(tmp_path: Path) -> None:
    def register(cluster: sl.Cluster, subject: str, field: str) -> int:
        schema = {"type": "record", "name": "R", "fields": [{"name": field, "type": "int", "default": 0}]}
        return int(registry(cluster, f"/subjects/{subject}/versions", {"schema": json.dumps(schema)})["id"])

    with sl.Cluster(schema_registry=True, clock="manual") as cluster:
        ids = {"early": register(cluster, "orders", "early")}
        cluster.clock.advance("1m")
        moment = cluster.clock.timestamp
        ids["late"] = register(cluster, "orders", "late")
        for query in ("", "?permanent=true"):
            registry(cluster, f"/subjects/orders{query}", method="DELETE")
        ids["again"] = register(cluster, "orders", "again")
        cluster.snapshot(tmp_path / "backup")
    run("restore", tmp_path / "backup", tmp_path / "data", "--as-of", iso(moment))
    with sl.Cluster(tmp_path / "data", schema_registry=True) as cluster:
        assert registry(cluster, "/subjects/orders/versions/latest")["id"] == ids["early"]
        ids["new"] = register(cluster, "orders", "new")
        for field, number in ids.items():
            assert f'"{field}"' in registry(cluster, f"/schemas/ids/{number}")["schema"]


def test_snapshot_restores_to_secured_three_node_cluster(tmp_path: Path) -> None:
    def serve(stack: contextlib.ExitStack) -> None:
        nodes = []
        for node in (1, 2, 3):
            properties, data_dir = (
                config_dir / f"node-{node}" / "server.properties",
                tmp_path / "new" / f"broker-{node}",
            )
            command = [
                BINARY,
                "serve",
                properties,
                "--data-dir",
                data_dir,
                "--override",
                "broker.session.timeout.ms=3000",
            ]
            nodes.append(stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE)))
            stack.callback(nodes[-1].kill)
        assert all(node.stdout and node.stdout.readline() for node in nodes)

    def credential(user: str, file: str) -> str:
        (password,) = set(re.findall(r'password="(\w+)"', (config_dir / file).read_text()))
        return f"--add-scram=SCRAM-SHA-512=[name={user},password={password}]"

    config_dir = tmp_path / "secure"
    # The six ports starting at 7000 are replaced with free ports below.
    run("init", config_dir, "--port", 7000)
    ports = [str(free_port()) for _ in range(6)]
    for file in config_dir.glob("**/*.properties"):
        file.write_text(re.sub(r"(?<=:)700([0-5])\b", lambda found: ports[int(found[1])], file.read_text()))
    with sl.Cluster(brokers=3) as origin, origin.producer() as producer:
        origin.create_topic("orders", replication_factor=3)
        producer.send("orders", "saved").result()
        origin.admin().set_password("admin", "lost")
        with sl.connect(origin.bootstrap_servers) as client, pytest.warns(UserWarning, match="--add-scram"):
            client.snapshot(tmp_path / "backup")
    users = credential("admin", "admin.properties"), credential("broker", "node-1/server.properties")
    run("restore", tmp_path / "backup", tmp_path / "new", "--node-ids", "1,2,3", *users)
    # Start twice, because on the second startup the addresses are already in the cluster metadata.
    for _ in range(2):
        with contextlib.ExitStack() as stack:
            serve(stack)
            with sl.connect(config=config_dir / "admin.properties") as client:
                assert client.topic("orders").scan().to_pyarrow()["value"].to_pylist() == [b"saved"]
