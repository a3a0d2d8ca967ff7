"""`serve --from-env` must derive the same settings from the environment as the apache/kafka Docker image."""

import os
import subprocess
from pathlib import Path

import pytest

import strandline as sl
from support.brokers import free_port, java_command, read_line, strandline_binary

pytestmark = pytest.mark.peer


def settings(*arguments: str | Path, variables: dict[str, str]) -> dict[str, str | None]:
    """Start a broker, and return its static configs."""
    command = [strandline_binary(), "serve", *arguments]
    with subprocess.Popen(command, env=os.environ | variables, stdout=subprocess.PIPE) as broker:
        try:
            with sl.connect(read_line(broker, 60).decode().split()[-1]) as client:
                configs = client.admin().describe_configs(broker=1)
        finally:
            broker.terminate()
    return {key: config.value for key, config in configs.items() if config.source == "STATIC_BROKER_CONFIG"}


def test_from_env_matches_kafka_docker_wrapper(tmp_path: Path) -> None:
    clients, controllers = free_port(), free_port()
    variables = {
        "CLUSTER_ID": "4L6g3nShT-eMCtK--X86sw",
        "KAFKA_NODE_ID": "1",
        "KAFKA_PROCESS_ROLES": "broker,controller",
        "KAFKA_LOG_DIRS": str(tmp_path / "data"),
        "KAFKA_LISTENERS": f"MY_CLIENTS://127.0.0.1:{clients},CONTROLLER://127.0.0.1:{controllers}",
        "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "MY_CLIENTS:PLAINTEXT,CONTROLLER:PLAINTEXT",
        "KAFKA_INTER_BROKER_LISTENER_NAME": "MY_CLIENTS",
        "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
        "KAFKA_CONTROLLER_QUORUM_VOTERS": f"1@127.0.0.1:{controllers}",
        "KAFKA_LISTENER_NAME_MY__CLIENTS_SSL_CLIENT_AUTH": "requested",
        "KAFKA_SSL_ENDPOINT_IDENTIFICATION_ALGORITHM": "",
        "KAFKA_SUPER_USERS": "",
        "KAFKA_NUM_PARTITIONS": "  7",
        "KAFKA_BROKER_RACK": "a\\u00e9\\\\b=c#d\\\n   e",
        "KAFKA_SSL_PRINCIPAL_MAPPING_RULES": "RULE:^CN=(\\\\w+)$/$1/,DEFAULT",
        "KAFKA_HEAP_OPTS": "-Xmx256M",
        "KAFKA_OPTS": "-Dnothing=1",
    }
    image = tmp_path / "image"
    image.mkdir()
    wrapper = [*java_command("kafka.docker.KafkaDockerWrapper"), "setup", "-D", image, "-M", tmp_path, "-F", image]
    subprocess.run(wrapper, env=os.environ | variables, check=True, timeout=200)
    theirs = settings(image / "server.properties", variables={})
    assert (theirs["broker.rack"], theirs["ssl.endpoint.identification.algorithm"]) == ("aé\\b=c#de", "")
    assert settings("--from-env", variables=variables) == theirs
