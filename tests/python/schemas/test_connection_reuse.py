"""The registry client reuses its HTTP connection, and replaces one that the server has closed."""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

import strandline as sl

SCHEMA = {"type": "record", "name": "Row", "fields": [{"name": "n", "type": "long"}]}


@pytest.mark.parametrize("closes_silently", [False, True])
def test_schemas_are_fetched_over_one_connection(cluster: sl.Cluster, closes_silently: bool) -> None:
    topic = cluster.create_topic(f"connection-reuse-{closes_silently}")
    ports = []

    class Registry(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self) -> None:
            ports.append(self.client_address[1])
            is_known = self.path.startswith("/schemas/ids/")
            body = json.dumps({"schema": json.dumps(SCHEMA)} if is_known else {"error_code": 40401}).encode()
            self.send_response_only(200 if is_known else 404)
            self.send_header("content-length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)
            self.close_connection = closes_silently

    with cluster.producer() as producer:
        for schema_id in range(1, 6):
            producer.send(topic, bytes([0, 0, 0, 0, schema_id, 2 * schema_id]))
    with ThreadingHTTPServer(("127.0.0.1", 0), Registry) as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        try:
            url = f"http://127.0.0.1:{server.server_port}"
            with sl.connect(cluster.bootstrap_servers, schema_registry=url) as client:
                assert client.topic(topic.name).to_pyarrow(value_format="schema")["n"].to_pylist() == [1, 2, 3, 4, 5]
        finally:
            server.shutdown()
    assert len(ports) >= 5
    assert (len(set(ports)) > 1) == closes_silently
