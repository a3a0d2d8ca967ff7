"""Run the Docker image's command with Compose environment variables, substituting free local ports."""

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest
import yaml

import strandline as sl
from support import ROOT
from support.brokers import free_port
from support.waiting import until

PACKAGING = ROOT / "packaging"
BINARY = os.environ.get("STRANDLINE_BIN") or str(Path(sys.executable).parent / "strandline")
# Typical Compose variables for a single `apache/kafka` node, plus the variable that Kubernetes injects.
USUAL = {
    "KAFKA_NODE_ID": 1,
    "KAFKA_PROCESS_ROLES": "broker,controller",
    "KAFKA_LISTENERS": "PLAINTEXT://0.0.0.0:9092,CONTROLLER://0.0.0.0:9093",
    "KAFKA_ADVERTISED_LISTENERS": "PLAINTEXT://localhost:9092",
    "KAFKA_CONTROLLER_QUORUM_VOTERS": "1@node-1:9093",
    "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
    "KAFKA_INTER_BROKER_LISTENER_NAME": "PLAINTEXT",
    "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT",
    "KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR": 1,
    "KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR": 1,
    "KAFKA_TRANSACTION_STATE_LOG_MIN_ISR": 1,
    "KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS": 0,
    "KAFKA_HEAP_OPTS": "-Xmx256M",
    "KAFKA_PORT": "tcp://10.0.0.1:9092",
    "CLUSTER_ID": "4L6g3nShT-eMCtK--X86sw",
}


def command() -> list[str]:
    """Return the Dockerfile's `CMD`, with the HTTP server bound to a free local port."""
    [line] = re.findall(r"^CMD (.*)", (PACKAGING / "Dockerfile").read_text(), re.MULTILINE)
    return [BINARY, *(part.replace("0.0.0.0:9404", "127.0.0.1:0") for part in json.loads(line))]


@contextmanager
def running(nodes: list[dict[str, Any]], directory: Path, **login: str) -> Iterator[sl.Client]:
    """Run a node for each set of variables, and connect to the first."""
    ports = {(node, port): free_port() for node in "123" for port in "234"}

    def local(node: int, value: object) -> str:
        address = r"(?<=[/@])(?:node-(\d)|localhost|0\.0\.0\.0)?:\d?909(\d)"
        return re.sub(address, lambda found: f"127.0.0.1:{ports[found[1] or str(node), found[2]]}", str(value))

    with ExitStack() as stack:
        processes = []
        for node, variables in enumerate(nodes, 1):
            environment = {name: local(node, value) for name, value in variables.items()}
            environment["KAFKA_LOG_DIR"] = str(directory / f"data-{node}")
            log = stack.enter_context((directory / f"log-{node}").open("w"))
            process = subprocess.Popen(command(), env=os.environ | environment, stdout=subprocess.PIPE, stderr=log)
            processes.append(stack.enter_context(process))
            stack.callback(process.kill)
        for node, process in enumerate(processes, 1):
            assert process.stdout
            ready = process.stdout.readline().decode()
            assert "is ready" in ready, (directory / f"log-{node}").read_text()
            advertised = local(node, nodes[node - 1].get("KAFKA_ADVERTISED_LISTENERS", ""))
            assert set(re.findall(r"//([^,]+)", advertised)) <= set(ready.split()[-1].split(","))
        with sl.connect(f"127.0.0.1:{ports['1', '2']}", **login) as client:
            yield client


def test_typical_kafka_variables_start_a_persistent_node(tmp_path: Path) -> None:
    for count in (1, 2):
        with running([USUAL], tmp_path) as client, client.producer() as producer:
            assert producer.send("t", "a").result().offset == count - 1
    assert f"cluster.id={USUAL['CLUSTER_ID']}" in (tmp_path / "data-1" / "meta.properties").read_text()
    log = (tmp_path / "log-1").read_text()
    assert ("KAFKA_PORT has no effect" in log, "HEAP" in log) == (True, False)


def test_compose_file_starts_a_replicated_cluster(tmp_path: Path) -> None:
    services = yaml.safe_load((PACKAGING / "compose.yaml").read_text())["services"]
    with running([service["environment"] for service in services.values()], tmp_path) as client:
        with client.producer() as producer:
            producer.send("t", "a").result()
        assert client.topic("t").replication_factor == 3


def test_nodes_form_cluster_without_cluster_id_and_create_listed_topics(tmp_path: Path) -> None:
    services = yaml.safe_load((PACKAGING / "compose.yaml").read_text())["services"].values()
    extra_variables = {"CLUSTER_ID": "", "KAFKA_CREATE_TOPICS": "orders:4:3, prices:1:1:compact,odd:x"}
    with running([service["environment"] | extra_variables for service in services], tmp_path) as client:
        admin = client.admin()
        until("the topics exist", lambda: admin.list_topics() == ["orders", "prices"])
        assert [len(partition.replicas) for partition in client.topic("orders").describe().partitions] == [3] * 4
        assert admin.describe_configs(topic="prices")["cleanup.policy"].value == "compact"
    assert "skipping invalid KAFKA_CREATE_TOPICS entry odd:x" in (tmp_path / "log-1").read_text()


def test_docker_guide_service_creates_topics_and_serves_registry(tmp_path: Path) -> None:
    guide = (PACKAGING.parent / "docs/deployment/docker.md").read_text()
    [text] = re.findall(r"```yaml\n(services:.*?)```", guide, re.DOTALL)
    port = free_port()
    text = text.replace("kafka:909", "node-1:909").replace("0.0.0.0:8081", f"127.0.0.1:{port}")
    with running([yaml.safe_load(text)["services"]["kafka"]["environment"]], tmp_path) as client:
        until("the topics exist", lambda: {"orders", "prices"} <= set(client.admin().list_topics()))
        with urlopen(f"http://127.0.0.1:{port}/subjects", timeout=60) as response:
            assert json.load(response) == []


def test_jaas_file_defines_users_per_listener(tmp_path: Path) -> None:
    module = (
        'org.apache.kafka.common.security.plain.PlainLoginModule required username="{0}" password="{0}" user_{0}="{0}";'
    )
    sections = {"KafkaServer": module.format("node"), "clients.KafkaServer": module.format("app")}
    (tmp_path / "jaas").write_text("".join(f"// {name}\n{name} {{\n{text}\n}};\n" for name, text in sections.items()))
    variables = {
        **USUAL,
        "KAFKA_LISTENERS": "CLIENTS://:9092,CONTROLLER://:9093,PLAINTEXT://:9094",
        "KAFKA_ADVERTISED_LISTENERS": "CLIENTS://localhost:9092,PLAINTEXT://localhost:9094",
        "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "CLIENTS:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT,PLAINTEXT:PLAINTEXT",
        "KAFKA_SASL_ENABLED_MECHANISMS": "PLAIN",
        "KAFKA_SASL_MECHANISM_CONTROLLER_PROTOCOL": "PLAIN",
        "KAFKA_OPTS": f"-Xmx1G -Djava.security.auth.login.config={tmp_path / 'jaas'}",
    }
    login = {"security_protocol": "SASL_PLAINTEXT", "sasl_mechanism": "PLAIN"}
    with running([variables], tmp_path, **login, sasl_username="app", sasl_password="app") as client:
        assert client.admin().list_topics() == []
        with pytest.raises(sl.errors.SaslAuthenticationFailedError):
            sl.connect(
                client.bootstrap_servers, **login, sasl_username="node", sasl_password="node"
            ).admin().list_topics()


def test_config_providers_resolve_env_file_and_directory_values(tmp_path: Path) -> None:
    (tmp_path / "values").write_text("first = 1\n")
    (tmp_path / "last").write_text("3")
    partitions = f"${{file:{tmp_path}/values:first}}${{env:DIGIT}}${{directory:{tmp_path}:last}}"
    variables = {**USUAL, "KAFKA_CONFIG_PROVIDERS": "env,file,directory", "KAFKA_NUM_PARTITIONS": partitions}
    with running([{**variables, "DIGIT": 0}], tmp_path) as client, client.producer() as producer:
        assert len(producer.partitions_for("t")) == 103
    environment = os.environ | {name: str(value) for name, value in variables.items()}
    ended = subprocess.run(command(), env=environment, capture_output=True, text=True, timeout=60, check=False)
    assert (ended.returncode, "num.partitions: the variable DIGIT is not set" in ended.stderr) == (1, True)
