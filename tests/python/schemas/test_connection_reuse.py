"""The registry client reuses HTTP connections, replaces closed connections, and runs lookups concurrently."""

import json
import multiprocessing
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

import strandline as sl

SCHEMA = {"type": "record", "name": "Row", "fields": [{"name": "n", "type": "long"}]}


@contextmanager
def registry(on_request: Callable[[BaseHTTPRequestHandler], object], *, closes_silently: bool = False) -> Iterator[str]:
    """Serve one schema under every ID, and yield the URL."""

    class Registry(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self) -> None:
            on_request(self)
            is_known = self.path.startswith("/schemas/ids/")
            body = json.dumps({"schema": json.dumps(SCHEMA)} if is_known else {"error_code": 40401}).encode()
            self.send_response_only(200 if is_known else 404)
            self.send_header("content-length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)
            self.close_connection = closes_silently

    with ThreadingHTTPServer(("127.0.0.1", 0), Registry) as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def round_trip(cluster: sl.Cluster, name: str, url: str, schema_ids: list[int]) -> None:
    """Write one record per schema ID, and check that a scan decodes them all."""
    topic = cluster.create_topic(name)
    with cluster.producer() as producer:
        for schema_id in schema_ids:
            producer.send(topic, bytes([0, 0, 0, 0, schema_id, 2 * schema_id]))
    with sl.connect(cluster.bootstrap_servers, schema_registry=url) as client:
        assert client.topic(name).to_pyarrow(value_format="schema")["n"].to_pylist() == schema_ids


@pytest.mark.parametrize("is_sampled", [True, False])
def test_many_schemas_are_fetched_concurrently(cluster: sl.Cluster, is_sampled: bool) -> None:
    pair = threading.Barrier(2, timeout=20)

    def wait_for_another(request: BaseHTTPRequestHandler) -> None:
        if request.path.startswith(("/schemas/ids/1?", "/schemas/ids/2?")):
            pair.wait()

    padding = [] if is_sampled else [30, 31] * 250
    with registry(wait_for_another) as url:
        round_trip(cluster, f"many-schemas-{is_sampled}", url, [*padding, *range(1, 16), *padding * 4])
    assert not pair.broken


@pytest.mark.parametrize("closes_silently", [False, True])
def test_schemas_are_fetched_over_reused_connections(cluster: sl.Cluster, closes_silently: bool) -> None:
    ports = []
    with registry(lambda request: ports.append(request.client_address[1]), closes_silently=closes_silently) as url:
        round_trip(cluster, f"connection-reuse-{closes_silently}", url, [1, 2, 3, 4, 5])
    assert len(ports) >= 5
    # A connection returns to the pool in the background, so an immediate request can open another.
    assert len(set(ports)) > 1 if closes_silently else len(set(ports)) < len(ports)


def test_requests_name_the_client(cluster: sl.Cluster) -> None:
    agents = set()
    with registry(lambda request: agents.add(request.headers["user-agent"])) as url:
        round_trip(cluster, "named-client", url, [1])
    assert agents == {f"strandline/{sl.__version__}"}


@pytest.mark.skipif(sys.platform != "linux", reason="forks")
def test_a_forked_worker_does_not_wait_for_its_parents_connection(cluster: sl.Cluster) -> None:
    with registry(lambda _: None) as url, sl.connect(cluster.bootstrap_servers, schema_registry=url) as client:
        with client.producer() as producer:
            for schema_id in (1, 2):
                producer.send("forked", bytes([0, 0, 0, 0, schema_id, 2 * schema_id]))
        with client.consumer("forked", start="earliest", stop_at_end=True) as consumer:
            first, second = consumer

        # This leaves an idle connection in the pool.
        assert first.decode() == {"n": 1}
        with multiprocessing.get_context("fork").Pool(1) as pool:
            assert pool.apply_async(sl.Message.decode, [second]).get(20) == {"n": 2}
