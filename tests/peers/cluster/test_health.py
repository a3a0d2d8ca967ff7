"""Every cluster fault must be reported by /readyz, the metrics, `cluster status`, the console and the doctor.

The nodes are processes configured by `strandline init`. Faults are injected by dropping packets in the kernel and by
filling disks.
"""

import json
import os
import re
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest

import strandline as sl
from support import ROOT
from support.apart import Disk, Network, apart
from support.brokers import Missing, properties, read_line, strandline_binary, tail
from support.waiting import until

IDS = (1, 2, 3)
SETTINGS = {
    "broker.session.timeout.ms": "4000",
    "broker.heartbeat.interval.ms": "500",
    "offsets.topic.num.partitions": "3",
    # Fix the reserve: these disks are filled by shrinking them, and the default reserve scales with the disk size.
    "log.dir.reserve.bytes": str(8 << 20),
}


def get(host: str, port: int, path: str) -> tuple[int, str]:
    connection = HTTPConnection(host, port, timeout=60)
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()
    finally:
        connection.close()


class Site:
    """Three nodes, each with its own network and disk, and a console."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.network = directory / "secure", Network(3)
        self.places = dict(zip(IDS, self.network.places, strict=True))
        self.admin = ["--command-config", str(self.directory / "admin.properties")]
        self.processes: dict[int | str, subprocess.Popen[bytes]] = {}
        self.run("init", str(self.directory), *(place.host for place in self.places.values()))
        self.disks = {}
        for node in IDS:
            home = self.directory / f"node-{node}"
            (home / "data").rename(home / "formatted")
            self.disks[node] = Disk(home / "data")
            shutil.copytree(home / "formatted", home / "data", dirs_exist_ok=True)
            with (home / "server.properties").open("a") as settings:
                settings.write(properties(SETTINGS))

    def run(self, *arguments: str) -> str:
        command = [str(strandline_binary()), *arguments]
        return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False).stdout

    def start(self, *nodes: int) -> None:
        for node in nodes:
            place, settings = self.places[node], self.directory / f"node-{node}/server.properties"
            command = [*place.enter, str(strandline_binary()), "serve", str(settings), "--http", f"{place.host}:9644"]
            with (self.directory / "log").open("ab") as log:
                self.processes[node] = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log)
        for node in nodes:
            assert b"ready" in read_line(self.processes[node], 120), tail(self.directory / "log")

    def kill(self, name: int | str) -> None:
        with self.processes.pop(name) as process:
            process.kill()

    def ask(self, node: int, path: str) -> tuple[int, str]:
        return get(self.places[node].host, 9644, path)

    def causes(self, node: int) -> set[str]:
        return set(re.findall(r'(?m)^strandline_node_problem\{cause="(.*)"\} 1$', self.ask(node, "/metrics")[1]))

    def status(self) -> dict[str, Any]:
        return dict(json.loads(self.run("cluster", "status", "--json", *self.admin) or "{}"))

    def console(self) -> dict[str, Any]:
        return dict(json.loads(get("127.0.0.1", 9308, "/api/cluster")[1]))

    def until_healthy(self) -> int:
        """Wait until no node has a problem, and return the active controller."""
        until("all nodes are ready", lambda: all(self.ask(node, "/readyz") == (200, "ready\n") for node in IDS))
        until("the status has no problem", lambda: self.status().get("problems") == [])
        return int(self.status()["controller"])

    def until_reported_everywhere(self, node: int, cause: str, code: int, words: str) -> None:
        """Wait until all five health reports show the given problem for a node."""

        def has(answer: dict[str, Any]) -> bool:
            return any((problem["node"], problem["cause"]) == (node, cause) for problem in answer.get("problems", []))

        until(f"the metrics of {node} have {cause}", lambda: cause in self.causes(node))
        until(f"/readyz says {words}", lambda: (got := self.ask(node, "/readyz"))[0] == code and words in got[1])
        until(f"the status has {cause}", lambda: has(self.status()))
        until(f"the console has {cause}", lambda: has(self.console()))
        until(f"the doctor says {words}", lambda: words in self.run("doctor", "--json", *self.admin))


@contextmanager
def running(directory: Path) -> Iterator[Site]:
    site = Site(directory)
    try:
        site.start(*IDS)
        command = [str(strandline_binary()), "console", *site.admin, "--http", "127.0.0.1:9308"]
        site.processes["console"] = subprocess.Popen(command, stdout=subprocess.PIPE)
        assert b"console at" in read_line(site.processes["console"], 120)
        yield site
    finally:
        for name in list(site.processes):
            site.kill(name)


def links(one: int, *others: int) -> list[tuple[int, int]]:
    return [link for other in others for link in ((one - 1, other - 1), (other - 1, one - 1))]


@pytest.mark.parametrize("fault", ["link", "node", "majority", "disk", "voter", "certificate"])
@apart
def test_every_health_report_names_each_fault(tmp_path: Path, fault: str) -> None:
    with running(tmp_path) as site:
        controller = site.until_healthy()
        one, other = (node for node in IDS if node != controller)
        if fault == "link":
            with site.network.cut(links(one, controller)):
                site.until_reported_everywhere(controller, "voter-silent", 200, f"no response from voter {one}")
                site.until_reported_everywhere(one, "no-quorum", 503, "contact")
        elif fault == "node":
            with site.network.cut(links(controller, one, other)):
                site.until_reported_everywhere(controller, "no-quorum", 503, "contact")
                assert "kafka_topic_partition_leader{" not in site.ask(controller, "/metrics")[1]
        elif fault == "majority":
            # The console is connected to the first node, but has not fetched metadata yet.
            for node in (1, 2):
                site.processes[node].send_signal(signal.SIGSTOP)
            site.until_reported_everywhere(3, "no-quorum", 503, "contact")
            assert site.console()["outdated_seconds"] is not None
            assert site.status().keys() == {"health", "problems"}
            for node in (1, 2):
                site.processes[node].send_signal(signal.SIGCONT)
        elif fault == "disk":
            with site.disks[one].full(1 << 16):
                site.until_reported_everywhere(one, "disk-full", 503, "is full")
        elif fault == "voter":
            site.kill(one)
            site.until_reported_everywhere(controller, "voter-silent", 200, f"no response from voter {one}")
            assert f'strandline_quorum_voter_silence_seconds{{voter="{one}"}}' in site.ask(controller, "/metrics")[1]
            site.start(one)
        else:
            site.run("init", str(site.directory), "--renew", "--days", "2")
            site.until_reported_everywhere(one, "certificate-expires", 200, "expires in")
            assert "strandline_certificate_expiry_days{" in site.ask(one, "/metrics")[1]
            site.run("init", str(site.directory), "--renew")
        site.until_healthy()


def reaches_leader(client: sl.Client, topic: str, value: str) -> bool:
    """Send a record without retries. Return false if the leader has moved, and raise on any other error."""
    with client.producer(retries=0, enable_idempotence=False) as producer:
        try:
            producer.send(topic, value).result()
        except sl.errors.NotLeaderOrFollowerError:
            return False
    return True


@apart
def test_cluster_recovers_from_full_disks(tmp_path: Path) -> None:
    with running(tmp_path) as site, sl.connect(config=site.directory / "admin.properties") as client:
        site.until_healthy()
        for topic in ("big", "small"):
            client.create_topic(topic, replication_factor=3, min_insync_replicas=2)
        with client.producer() as producer:
            for delivery in [producer.send("big", os.urandom(500_000)) for _ in range(24)]:
                delivery.result()
            producer.send("small", "0").result()
            leader = client.topic("small").describe().partitions[0].leader
            with site.disks[leader].full(0):
                until("another one leads", lambda: client.topic("small").describe().partitions[0].leader != leader)
                producer.send("small", "1").result()
                site.kill(leader)
                site.start(leader)
        site.until_healthy()
        site.run("cluster", "status", "--wait", *site.admin)
        with site.disks[1].full(1 << 20), site.disks[2].full(1 << 20), site.disks[3].full(1 << 20):
            until("all disks are full", lambda: all("disk-full" in site.causes(node) for node in IDS))
            # The first broker to detect its full disk may still be transferring leadership.
            with pytest.raises(sl.errors.KafkaStorageError, match="is full"):
                until("the record reaches the leader", lambda: reaches_leader(client, "small", "refused"))
            with client.consumer("small", group_id="g", auto_offset_reset="earliest", stop_at_end=True) as consumer:
                assert [message.value for message in consumer] == [b"0", b"1"]
                consumer.commit()
            site.run("topics", "delete", "big", *site.admin)
            # Other files still occupy most of each disk.
            until("all nodes are ready", lambda: all(site.ask(node, "/readyz")[0] == 200 for node in IDS))
            until("only a warning remains", lambda: all(set(site.causes(node)) <= {"disk-filling"} for node in IDS))
            with client.producer() as producer:
                producer.send("small", "2").result()
        site.until_healthy()


@pytest.mark.parametrize("is_limited_late", [False, True])
@apart
def test_retention_below_segment_size_keeps_small_disk_writable(tmp_path: Path, is_limited_late: bool) -> None:
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    disk = Disk(tmp_path / "data")
    value = os.urandom(250_000)
    # A full disk can only copy data up to half the size of its reserve, that is, 4 MiB.
    limit = 1_000_000 if is_limited_late else 4_000_000
    with disk.full(64 << 20), sl.Cluster(disk.at) as cluster:
        topic = cluster.create_topic("readings", retention_bytes=-1 if is_limited_late else limit)
        with cluster.producer(retries=0, enable_idempotence=False, linger_ms=0) as producer:

            def is_written() -> bool:
                try:
                    producer.send(topic, value).result()
                except sl.errors.KafkaStorageError:
                    return False
                return True

            until("the disk is full", lambda: not all(is_written() for _ in range(50)))
            cluster.admin().alter_configs(topic="readings", set={"retention.bytes": limit})
            until("retention has freed it", lambda: topic.earliest_offsets() != [0] and is_written())
        assert limit <= topic.scan().count() * (len(value) + 100) < 32 << 20


@pytest.mark.peer
def test_alert_rules_pass_promtool_and_are_documented() -> None:
    promtool = shutil.which("promtool", path=f"{ROOT / '.venv/.prometheus/bin'}:{os.environ['PATH']}")
    if promtool is None:
        raise Missing("promtool is not installed: run `packaging/install.sh peers`")
    rules = ROOT / "packaging/alerts.yml"
    subprocess.run([promtool, "check", "rules", "--lint-fatal", str(rules)], check=True, capture_output=True)
    page = (ROOT / "docs/reference/metrics.md").read_text().replace("\\|", "|")
    for expression in re.findall(r"expr: (.*)", rules.read_text()):
        assert f"| `{expression}` |" in page
        assert all(f"| `{name}" in page for name in re.findall(r"\b(?:kafka|strandline)_\w+", expression))
