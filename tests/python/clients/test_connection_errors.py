"""With wrong security settings or a non-Kafka server, a client's first call reports the cause before any timeout."""

import http.server
import re
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import strandline as sl

# A call that waited for any of these timeouts would exceed the test's own timeout.
HOUR = 3600
LONG_TIMEOUTS = dict.fromkeys(["default_api_timeout_ms", "max_block_ms", "delivery_timeout_ms"], HOUR * 1000)


def transact(client: sl.Client) -> None:
    """Send a record in a transaction."""
    with client.producer(transactional_id="t") as producer, producer.transaction():
        producer.send("t", "x")


CALLS: dict[str, Callable[[sl.Client], Any]] = {
    "list": lambda client: client.admin().list_topics(),
    "describe": lambda client: client.topic("t").num_partitions,
    "scan": lambda client: client.topic("t").scan().to_pyarrow(),
    "send": lambda client: client.producer().send("t", "x").result(),
    "transaction": transact,
    "poll": lambda client: client.consumer("t").poll(timeout=HOUR),
    "poll in a group": lambda client: client.consumer("t", group_id="g").poll(timeout=HOUR),
    "iterate": lambda client: next(iter(client.consumer("t", stop_at_end=True))),
}


class Web(http.server.BaseHTTPRequestHandler):
    """An HTTP server that responds to any input with 400 Bad Request."""

    def handle(self) -> None:
        self.rfile.read(8)
        self.wfile.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")


@pytest.fixture(scope="module")
def servers() -> Iterator[dict[str, str]]:
    """The addresses of a SASL cluster, a TLS cluster, a plaintext cluster and an HTTP server."""
    web = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Web)
    threading.Thread(target=web.serve_forever, daemon=True).start()
    with sl.Cluster(users={"app": "secret"}) as login, sl.Cluster(tls=True) as tls, sl.Cluster() as plain:
        yield {
            "login": login.bootstrap_servers,
            "tls": tls.bootstrap_servers,
            "open": plain.bootstrap_servers,
            "web": f"127.0.0.1:{web.server_port}",
        }
    web.shutdown()


WRONG = {"security_protocol": "SASL_PLAINTEXT", "sasl_mechanism": "PLAIN", "sasl_username": "app"}


@pytest.mark.parametrize(
    ("server", "config", "message"),
    [
        (
            "login",
            {},
            "requires authentication with PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512: "
            r"set security\.protocol to SASL_PLAINTEXT",
        ),
        ("login", {**WRONG, "sasl_password": "guess"}, "login at .* as app by PLAIN"),
        ("open", {**WRONG, "sasl_password": "secret"}, "this listener does not use authentication"),
        ("tls", {}, r"security\.protocol to SSL or SASL_SSL"),
        ("open", {"security_protocol": "SSL"}, r"may not use TLS|trusted certificates"),
        ("web", {}, "is an HTTP server, not a Kafka broker"),
    ],
)
def test_every_call_reports_connection_error_before_timeout(
    servers: dict[str, str], server: str, config: dict[str, str], message: str
) -> None:
    def error_of(name: str) -> str:
        with sl.connect(servers[server], **config, **LONG_TIMEOUTS) as client, pytest.raises(sl.KafkaError) as caught:
            CALLS[name](client)
        return str(caught.value)

    with ThreadPoolExecutor(len(CALLS)) as pool:
        messages = dict(zip(CALLS, pool.map(error_of, CALLS), strict=True))
    assert all(re.search(message, text) for text in messages.values()), messages
