"""Iceberg tables in an external catalog that enforces the REST specification and grants minimal permissions."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
from pydantic import TypeAdapter
from pyiceberg.catalog import Catalog, MetastoreCatalog, load_catalog
from pyiceberg.catalog.rest import CreateTableRequest
from pyiceberg.table.metadata import TableMetadata, new_table_metadata
from pyiceberg.table.sorting import UNSORTED_SORT_ORDER
from pyiceberg.table.update import TableUpdate, update_table_metadata

import strandline as sl
from support.backups import cluster_id, run, settings

NAMESPACE = "/v1/namespaces/topics"


class StrictCatalog(ThreadingHTTPServer):
    """A REST catalog with one namespace.

    It accepts commits only to existing or staged tables, and rejects any change to a table's UUID.
    """

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.tables: dict[str, TableMetadata] = {}
        self.staged: dict[str, TableMetadata] = {}
        self.refused: list[tuple[str, str]] = []
        #: The client port of each request.
        self.ports: list[int] = []

    def answer(self, method: str, path: str, body: Any) -> tuple[int, Any]:
        name = path.removeprefix(f"{NAMESPACE}/tables/")
        if method == "GET" and path in ("/v1/config", NAMESPACE):
            return 200, {"defaults": {}, "overrides": {}, "namespace": ["topics"]}
        if method == "GET" and name != path:
            return (200, _loaded(self.tables[name])) if name in self.tables else (404, {})
        if method == "DELETE" and self.tables.pop(name, None):
            return 200, {}
        if method == "POST" and path == f"{NAMESPACE}/tables" and body["stage-create"]:
            new = CreateTableRequest.model_validate({"write-order": None, **body})
            staged = new_table_metadata(new.table_schema, new.partition_spec, UNSORTED_SORT_ORDER, new.location)
            self.staged[new.name] = staged
            return 200, _loaded(staged)
        if method == "POST" and (known := self.tables.get(name) or self.staged.pop(name, None)):
            updates = TypeAdapter(tuple[TableUpdate, ...]).validate_python(body["updates"])
            base = self.tables.get(name) or MetastoreCatalog._empty_table_metadata()
            table = update_table_metadata(base, updates, enforce_validation=name not in self.tables)
            if table.table_uuid == known.table_uuid:
                self.tables[name] = table
                return 200, _loaded(table)
        self.refused.append((method, path))
        return 403, {}

    def client(self) -> Catalog:
        return load_catalog("other", type="rest", uri=self.url)


def _loaded(table: TableMetadata) -> dict[str, Any]:
    return {"metadata-location": f"{table.location}/metadata.json", "metadata": json.loads(table.model_dump_json())}


class _Handler(BaseHTTPRequestHandler):
    server: StrictCatalog

    def log_message(self, *_: Any) -> None:
        pass

    def do_GET(self) -> None:
        self.server.ports.append(self.client_address[1])
        content = self.rfile.read(int(self.headers.get("content-length", 0)))
        status, body = self.server.answer(self.command, self.path.partition("?")[0], json.loads(content or "null"))
        text = json.dumps(body or {"error": {"message": "", "type": "Error", "code": status}}).encode()
        self.send_response(status)
        self.send_header("content-length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)

    do_POST = do_DELETE = do_GET  # noqa: N815


@pytest.fixture
def other() -> Iterator[StrictCatalog]:
    with StrictCatalog() as catalog:
        thread = threading.Thread(target=catalog.serve_forever, args=(0.01,))
        thread.start()
        yield catalog
        catalog.shutdown()
        thread.join()
    assert not catalog.refused


def test_pyiceberg_can_use_the_strict_catalog(other: StrictCatalog, tmp_path: Path) -> None:
    rows = pa.table({"n": [1, 2]})
    with other.client().create_table_transaction("topics.own", rows.schema, tmp_path.as_uri()) as transaction:
        transaction.append(rows)
    assert other.client().load_table("topics.own").scan().to_arrow()["n"] == rows["n"]


def test_requests_share_a_connection(other: StrictCatalog, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_Handler, "protocol_version", "HTTP/1.1")
    with sl.Cluster(**settings(tmp_path / "store"), iceberg_rest_catalog_url=other.url) as cluster:
        cluster.create_topic("orders", config={"iceberg.mode": "json"})
        with cluster.producer() as producer:
            producer.send("orders", {"n": 1})
        cluster.clock.advance("2m")
    assert "orders" in other.tables
    assert len(set(other.ports)) <= len(other.ports) / 2


def test_restored_cluster_takes_over_tables_with_replaces_option(other: StrictCatalog, tmp_path: Path) -> None:
    def send(cluster: sl.Cluster, value: str) -> list[str]:
        with cluster.producer() as producer:
            producer.send("orders", {"by": value})
        cluster.clock.advance("2m")
        return sorted(other.client().load_table("topics.orders").scan().to_arrow()["by"].to_pylist())

    options = settings(tmp_path / "store") | {"iceberg_rest_catalog_url": other.url}
    with sl.Cluster(**options) as origin:
        origin.create_topic("orders", config={"iceberg.mode": "json"})
        assert send(origin, "both") == ["both"]
        origin.snapshot(tmp_path / "backup")
        option = f"replaces={cluster_id(origin)}"
        assert option in run("restore", tmp_path / "backup", tmp_path / "data").stderr
        with sl.Cluster(tmp_path / "data", **options) as restored:
            assert send(restored, "restored") == ["both"]
            assert send(origin, "origin") == ["both", "origin"]
            restored.admin().alter_configs(all_brokers=True, set={"iceberg.rest.catalog.options": option})
            assert send(restored, "restored") == send(origin, "origin") == ["both", "restored", "restored"]
