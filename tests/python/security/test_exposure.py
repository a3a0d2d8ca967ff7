"""No service exposes more than the Kafka listeners do, and a deleted user loses access immediately."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import httpx
import pytest

import strandline as sl
from strandline.errors import KafkaError, SaslAuthenticationFailedError
from support.brokers import free_port
from support.peers import NOT_PERMITTED

OUTSIDE = "192.0.2.10"
# Runs in its own network namespace, where `OUTSIDE` is a local address. Prints each URL's HTTP status.
IN_NAMESPACE = f"""
import subprocess, sys, httpx
subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
subprocess.run(["ip", "address", "add", "{OUTSIDE}/32", "dev", "lo"], check=True)
serve = [sys.executable, "-m", "strandline", "serve", "--http", "0.0.0.0:9644", *sys.argv[1:]]
with subprocess.Popen(serve, stdout=subprocess.PIPE) as broker:
    try:
        broker.stdout.readline()
        with httpx.Client(trust_env=False, timeout=30) as client:
            paths = ["9644/metrics", "9644/api/topics", "8081/subjects"]
            for host in ("127.0.0.1", "{OUTSIDE}"):
                print([client.get(f"http://{{host}}:{{path}}").status_code for path in paths])
    finally:
        broker.terminate()
"""


def has_network_namespaces() -> bool:
    command = "unshare --net ip link set lo up"
    return sys.platform == "linux" and subprocess.run(command, shell=True, capture_output=True).returncode == 0


@pytest.mark.peer
@pytest.mark.parametrize(
    ("kafka_host", "registry_scheme", "remote"),
    [
        ("127.0.0.1", "http", [200, 403, 401]),
        ("127.0.0.1", "PLAINTEXT", [200, 403, 200]),
        ("0.0.0.0", "http", [200, 200, 200]),
    ],
)
def test_remote_http_clients_need_a_kafka_listener_on_the_same_address(
    tmp_path: Path, kafka_host: str, registry_scheme: str, remote: list[int]
) -> None:
    if not has_network_namespaces():
        pytest.skip(f"{NOT_PERMITTED} to create network namespaces")
    options = [
        f"--data-dir={tmp_path}",
        f"--listen={kafka_host}:9092",
        "--override=advertised.listeners=PLAINTEXT://127.0.0.1:9092",
        f"--override=schema.registry.listener={registry_scheme}://0.0.0.0:8081",
    ]
    output = subprocess.check_output(["unshare", "--net", sys.executable, "-c", IN_NAMESPACE, *options], timeout=100)
    assert [json.loads(line) for line in output.splitlines()] == [[200, 200, 200], remote]


def test_a_deleted_user_loses_open_connections_and_tokens() -> None:
    config = {"delegation.token.secret.key": "fake"}
    with sl.Cluster(users={"admin": "secret"}, schema_registry=True, config=config) as cluster:
        cluster.admin().set_password("leaver", "secret")
        login: dict[str, Any] = {**cluster.client_config(), "sasl_mechanism": "SCRAM-SHA-512"}
        url = f"{cluster.schema_registry_url}/subjects"

        with (
            sl.connect(**login | {"sasl_username": "leaver"}) as leaver,
            httpx.Client(trust_env=False, auth=("leaver", "secret")) as http,
        ):
            token = leaver.admin().create_delegation_token()
            assert http.get(url).status_code == 200

            cluster.admin().delete_users(["leaver"])
            assert http.get(url).status_code == 401
            with pytest.raises(SaslAuthenticationFailedError):
                leaver.admin().list_topics()

        as_token = {"sasl_username": token.token_id, "sasl_password": token.hmac, "sasl_tokenauth": True}
        with sl.connect(**login | as_token) as delegate, pytest.raises(SaslAuthenticationFailedError):
            delegate.admin().list_topics()


def test_a_fetch_that_is_waiting_ends_when_its_user_is_deleted() -> None:
    with sl.Cluster(users={"admin": "secret"}) as cluster, cluster.producer() as producer:
        cluster.admin().set_password("leaver", "secret")
        producer.send("wages", "before").result()
        login: dict[str, Any] = {"sasl_mechanism": "SCRAM-SHA-512", "sasl_username": "leaver"}

        with sl.connect(**cluster.client_config() | login) as leaver:
            consumer = leaver.consumer("wages", start="earliest", fetch_max_wait_ms=20_000)
            assert [message.value for message in consumer.poll(timeout=60)] == [b"before"]

            cluster.admin().delete_users(["leaver"])
            producer.send("wages", "after").result()
            with pytest.raises(SaslAuthenticationFailedError):
                consumer.poll(timeout=60)


@pytest.mark.parametrize(
    ("settings", "missing"),
    [
        ({"expected.issuer": "https://login.example"}, "audience"),
        ({"expected.audience": "kafka"}, "issuer"),
        ({"allow.unverified.audience": True}, "issuer"),
        ({"expected.audience": "kafka", "expected.issuer": "https://login.example"}, None),
        ({"allow.unverified.audience": True, "allow.unverified.issuer": True}, None),
    ],
)
def test_oauth_requires_an_expected_audience_and_issuer(settings: dict[str, object], missing: str | None) -> None:
    config = {
        "listeners": "PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "OAUTHBEARER",
        "sasl.oauthbearer.jwks.endpoint.url": f"http://127.0.0.1:{free_port()}/keys",
        **{f"sasl.oauthbearer.{name}": value for name, value in settings.items()},
    }
    if missing is None:
        sl.Cluster(config=config).close()
    else:
        with pytest.raises(KafkaError, match=f"expected.{missing} is not set"):
            sl.Cluster(config=config)
