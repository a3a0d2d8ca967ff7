"""The schema registry client against servers that fail, redirect, require tokens or are behind a proxy."""

from __future__ import annotations

import asyncio
import base64
import json
import socket
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from multiprocessing.connection import wait
from typing import Any

import pyarrow as pa
import pytest

import strandline as sl
from support.schemas import record

ROW = {"schema": json.dumps(record("my-shop.Row", n=("long", None)))}
MISSING = (404, {"error_code": 40401, "message": "no such subject"})
Answer = Callable[[BaseHTTPRequestHandler], tuple[Any, ...]]
Serve = Callable[[Answer], str]


@pytest.fixture(scope="module")
def cluster() -> Iterator[sl.Cluster]:
    """A broker whose topic `rows` contains one value with schema ID 1."""
    with sl.Cluster() as cluster:
        with cluster.producer() as producer:
            producer.send("rows", b"\0\0\0\0\1\x0e")
        yield cluster


@pytest.fixture
def serve() -> Iterator[Serve]:
    """Yield a function that starts an HTTP server with a given request handler.

    The handler returns `(status, content, *headers)`, or an empty tuple if it wrote the response itself.
    """
    servers = []

    def start(answer: Answer) -> str:
        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.rfile.read(int(self.headers.get("content-length", 0)))
                if response := answer(self):
                    status, content, *headers = response
                    body = content if isinstance(content, bytes) else json.dumps(content).encode()
                    self.send_response(status)
                    for header in [*headers, ("content-length", len(body))]:
                        self.send_header(*header)
                    self.end_headers()
                    self.wfile.write(body)

            do_POST = do_CONNECT = do_GET  # noqa: N815

            def log_message(self, *_: Any) -> None:
                pass

        servers.append(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        threading.Thread(target=servers[-1].serve_forever, args=(0.01,), daemon=True).start()
        return f"http://127.0.0.1:{servers[-1].server_port}"

    yield start
    for server in servers:
        server.shutdown()
        server.server_close()


def registry(request: BaseHTTPRequestHandler) -> tuple[Any, ...]:
    """Serve schema ID 1, whose name and default would be invalid in a newly registered schema."""
    return (200, ROW) if "/schemas/ids/1" in request.path else MISSING


def read(cluster: sl.Cluster, url: str, **settings: Any) -> list[Any]:
    """Return the values of the topic; records that cannot be read are null."""
    settings = {"url": url, "retries.wait.ms": 1, **{key.replace("_", "."): value for key, value in settings.items()}}
    with sl.connect(cluster.bootstrap_servers, schema_registry=settings) as client:
        return list(client.topic("rows").scan(value_format="schema", errors="null").to_pyarrow()["n"].to_pylist())


@pytest.mark.parametrize(
    ("response", "reason"),
    [
        ((500, {"error_code": 50001, "message": "the store is not initialized"}), "not initialized"),
        ((401, b""), "requires authentication"),
        ((404, b"<html>"), "address of a registry"),
    ],
)
def test_registry_error_while_fetching_a_reference_fails_the_scan(
    cluster: sl.Cluster, serve: Serve, response: Any, reason: str
) -> None:
    order = {
        "schema": json.dumps(record("Order", n="Money")),
        "references": [{"name": "Money", "subject": "money", "version": 1}],
    }
    url = serve(lambda request: (200, order) if "/schemas/ids/1" in request.path else response)
    with pytest.raises(sl.KafkaError, match=reason):
        read(cluster, url)


def test_client_skips_1xx_and_follows_redirects_without_credentials(cluster: sl.Cluster, serve: Serve) -> None:
    def other(request: BaseHTTPRequestHandler) -> tuple[Any, ...]:
        request.wfile.write(b"HTTP/1.1 103 Early Hints\r\n\r\n")
        return (403, b"") if "authorization" in request.headers else registry(request)

    target = serve(other)
    url = serve(lambda request: (307, b"", ("location", target + request.path)))
    assert read(cluster, url, basic_auth_user_info="only:for the first server") == [7]


def test_requests_are_retried_up_to_max_retries(cluster: sl.Cluster, serve: Serve) -> None:
    busy = [(429, b"", ("retry-after", 3600))] * 8
    url = serve(lambda request: busy.pop() if busy else registry(request))
    with pytest.raises(sl.KafkaError, match="429"):
        read(cluster, url, max_retries=1, retries_max_wait_ms=1)
    assert len(busy) == 6
    assert read(cluster, url, max_retries=6, retries_max_wait_ms=1) == [7]


def test_tokens_come_from_an_oauth_server(cluster: sl.Cluster, serve: Serve) -> None:
    clients = []

    def issue(request: BaseHTTPRequestHandler) -> tuple[Any, ...]:
        clients.append(base64.b64decode(request.headers["authorization"].split()[1]))
        return 200, {"access_token": "issued", "expires_in": 3600}

    url = serve(
        lambda request: registry(request) if request.headers["authorization"] == "Bearer issued" else (401, b"")
    )
    oauth = {
        "credentials_source": "OAUTHBEARER",
        "issuer_endpoint_url": serve(issue),
        "client_id": "me",
        "client_secret": "s",
    }
    assert read(cluster, url, **{f"bearer_auth_{key}": value for key, value in oauth.items()}) == [7]
    assert clients == [b"me:s"]


def test_requests_go_through_the_proxy(cluster: sl.Cluster, serve: Serve) -> None:
    url, seen = serve(lambda _: (403, b"")), set()

    def proxy(request: BaseHTTPRequestHandler) -> tuple[Any, ...]:
        seen.add((request.path.startswith(url), request.headers["proxy-authorization"]))
        return registry(request)

    assert read(cluster, url, proxy=serve(proxy).replace("//", "//u:p@")) == [7]
    assert seen == {(True, "Basic dTpw")}


def test_tls_is_tunneled_through_the_proxy(serve: Serve) -> None:
    tunnels = []

    def proxy(request: BaseHTTPRequestHandler) -> tuple[Any, ...]:
        tunnels.append(request.command)
        host, port = request.path.rsplit(":", 1)
        with socket.create_connection((host, int(port))) as far:
            request.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
            ends = {far: request.connection, request.connection: far}
            while data := (ready := wait(list(ends))[0]).recv(65536):
                ends[ready].sendall(data)
        return ()

    with sl.Cluster(schema_registry=True, tls=True) as cluster, cluster.producer() as producer:
        producer.send_table("rows", pa.table({"n": [7]}), value_format="avro")
        settings = {"url": cluster.schema_registry_url, "proxy": serve(proxy)}
        with sl.connect(config=cluster.client_config(), schema_registry=settings) as client:
            assert client.topic("rows").scan(value_format="schema").to_pyarrow()["n"].to_pylist() == [7]
    assert set(tunnels) == {"CONNECT"}


def test_unknown_setting_warns_with_a_suggestion(cluster: sl.Cluster, serve: Serve) -> None:
    with pytest.warns(UserWarning, match=r"unknown schema registry setting max\.retry.*max\.retries"):
        assert read(cluster, serve(registry), max_retry=1) == [7]


def test_async_sends_keep_order_and_values_while_the_registry_stalls(cluster: sl.Cluster, serve: Serve) -> None:
    released = threading.Event()
    url = serve(lambda _: (200, {"id": 1}) if released.wait(20) else (403, {}))
    schema = json.dumps(record("Row", n="long"))

    async def main() -> None:
        async with client.async_producer(transactional_id="deferred") as producer, producer.transaction():
            row = {"n": 1}
            producer.send("deferred", row, schema=schema)
            producer.send("deferred", b"plain")
            row["n"] = 2
            producer.send("deferred", row, schema=schema)
            with pytest.raises(ValueError, match="does not match its schema"):
                producer.send("deferred", {"n": "text"}, schema=schema)
            released.set()

    with sl.connect(cluster.bootstrap_servers, schema_registry=url) as client:
        asyncio.run(main())
    values = cluster.topic("deferred").to_pyarrow(isolation_level="read_uncommitted")["value"].to_pylist()
    assert values == [b"\0\0\0\0\1\2", b"plain", b"\0\0\0\0\1\4"]


def test_async_delivery_raises_the_registry_error(cluster: sl.Cluster, serve: Serve) -> None:
    async def main() -> None:
        async with client.async_producer() as producer:
            denied = producer.send("denied", {"n": 1}, value_format="avro")
            following = producer.send("denied", b"plain")
            with pytest.raises(sl.errors.SchemaRegistryError, match="permission denied"):
                await denied
            assert (await following).offset == 0

    with sl.connect(cluster.bootstrap_servers, schema_registry=serve(lambda _: (403, {}))) as client:
        asyncio.run(main())


def test_only_an_unhandled_registry_error_aborts_an_async_transaction(cluster: sl.Cluster, serve: Serve) -> None:
    async def main(*, is_handled: bool) -> None:
        async with client.async_producer(transactional_id="handled") as producer, producer.transaction():
            denied = producer.send("handled", {"n": 1}, value_format="avro")
            await producer.send("handled", str(is_handled))
            assert denied.done()
            if is_handled:
                with pytest.raises(sl.errors.SchemaRegistryError):
                    await denied

    with sl.connect(cluster.bootstrap_servers, schema_registry=serve(lambda _: (403, {}))) as client:
        with pytest.raises(sl.KafkaError, match="permission denied"):
            asyncio.run(main(is_handled=False))
        asyncio.run(main(is_handled=True))
    with cluster.consumer("handled", start="earliest", isolation_level="read_committed") as consumer:
        assert next(consumer).value == b"True"


def test_async_send_rejects_mismatch_before_the_format_is_resolved(cluster: sl.Cluster, serve: Serve) -> None:
    async def main() -> None:
        async with client.async_producer() as producer:
            with pytest.raises(ValueError, match="does not match its schema"):
                producer.send("mismatch", {"n": "text"}, schema=pa.schema({"n": pa.int64()}))

    with sl.connect(cluster.bootstrap_servers, schema_registry=serve(lambda _: (403, {}))) as client:
        asyncio.run(main())


def test_another_registrys_compatibility_error_names_the_subject_name_strategy(
    cluster: sl.Cluster, serve: Serve
) -> None:
    def answer(request: BaseHTTPRequestHandler) -> tuple[Any, ...]:
        if request.command == "POST":
            return 409, {"error_code": 409, "message": "Schema being registered is incompatible"}
        return 200, {**ROW, "id": 1}

    advice = r"incompatible\. If Refund and my-shop\.Row .* key\.subject\.name\.strategy"
    with (
        sl.connect(cluster.bootstrap_servers, schema_registry=serve(answer)) as client,
        client.producer() as producer,
        pytest.raises(sl.KafkaError, match=advice),
    ):
        producer.send("rows", key={"n": 1}, key_schema=record("Refund", n="long"))
