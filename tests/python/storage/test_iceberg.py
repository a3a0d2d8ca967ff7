"""Topics as Iceberg tables: other engines read the same rows as `scan()`."""

from urllib.request import Request, urlopen

import polars as pl
import pytest
from pyiceberg.catalog import Catalog, load_catalog
from pyiceberg.exceptions import ForbiddenError, NoSuchTableError, UnauthorizedError

import strandline as sl
from strandline.types import Acl
from support.duckdb_iceberg import duckdb
from support.waiting import until


def catalog(cluster: sl.Cluster, **properties: object) -> Catalog:
    return load_catalog("topics", type="rest", uri=cluster.iceberg_catalog_url.split(",")[0], **properties)


@pytest.fixture(scope="module")
def cluster():
    with sl.Cluster(iceberg=True, schema_registry=True, clock="manual") as cluster:
        yield cluster


def committed(cluster: sl.Cluster) -> None:
    """Advance the clock far enough for pending records to be committed to their tables."""
    cluster.clock.advance("2m")


def test_engines_read_the_same_rows_as_a_scan(cluster):
    topic = cluster.create_topic("raw", num_partitions=3, config={"iceberg.mode": "key_value"})
    with cluster.producer() as producer:
        for n in range(1000):
            producer.send("raw", key=f"k{n}", value=b"\xff" * (n % 7), headers={"n": str(n)})
    committed(cluster)
    expected = topic.scan().to_polars().sort("partition", "offset")
    table = catalog(cluster).load_table("topics.raw")
    found = pl.from_arrow(table.scan().to_arrow()).sort("partition", "offset")
    assert found["key"].to_list() == expected["key"].to_list()
    assert found["value"].to_list() == expected["value"].to_list()
    assert found["headers"].to_list() == expected["headers"].to_list()
    assert found["timestamp"].dt.epoch("ms").to_list() == expected["timestamp"].dt.epoch("ms").to_list()
    assert pl.scan_iceberg(table).select(pl.len()).collect().item() == 1000


def test_json_fields_become_columns_that_evolve_with_the_records(cluster):
    topic = cluster.create_topic("flights", config={"iceberg.mode": "json"})
    with cluster.producer() as producer:
        producer.send("flights", value='{"carrier": "UA", "delay": 2, "offset": 1}')
        producer.send("flights", value="not JSON")
    committed(cluster)
    with cluster.producer() as producer:
        producer.send("flights", value='{"carrier": "AA", "delay": 2.5, "gate": {"name": "B7"}}')
    committed(cluster)
    tables = catalog(cluster)
    rows = tables.load_table("topics.flights").scan().to_arrow().sort_by("offset").to_pylist()
    own = ["carrier", "delay", "value_offset", "delay_double", "gate"]
    assert [[row[name] for name in own] for row in rows] == [
        ["UA", 2, 1, None, None],
        ["AA", None, None, 2.5, {"name": "B7"}],
    ]
    bad = tables.load_table("topics.flights~dlq").scan().to_arrow().to_pylist()
    assert [(row["offset"], row["value"]) for row in bad] == [(1, b"not JSON")]
    assert "at byte 1" in bad[0]["error"]
    assert {("topics", "flights"), ("topics", "flights~dlq")} <= set(tables.list_tables("topics"))
    assert topic.scan().count() == 3


def test_each_value_is_read_by_its_own_schema(cluster):
    cluster.create_topic("orders", config={"iceberg.mode": "value_schema_id_prefix"})
    subject = Request(cluster.schema_registry_url + "/config/orders-value", b'{"compatibility": "NONE"}', method="PUT")
    urlopen(subject).close()
    frames = [
        pl.DataFrame({"id": [1, 2], "price": [9.5, 12.0]}),
        pl.DataFrame({"id": [3], "price": [1.0], "city": ["Paris"]}),
        pl.DataFrame({"id": ["four"]}),
    ]
    for frame in frames:
        with cluster.producer() as producer:
            producer.send_table("orders", frame, value_format="avro")
        committed(cluster)
    rows = catalog(cluster).load_table("topics.orders").scan().to_arrow().sort_by("offset")
    assert rows.select(["id", "price", "city", "id_string"]).to_pydict() == {
        "id": [1, 2, 3, None],
        "price": [9.5, 12.0, 1.0, None],
        "city": [None, None, "Paris", None],
        "id_string": [None, None, None, "four"],
    }


def test_forked_cluster_has_its_own_tables(cluster):
    cluster.create_topic("copied", config={"iceberg.mode": "key_value"})
    with cluster.producer() as producer:
        producer.send("copied", value="first")
    committed(cluster)
    with cluster.fork() as copy:
        with copy.producer() as producer:
            producer.send("copied", value="second")
        committed(copy)
        values = [
            catalog(source).load_table("topics.copied").scan().to_arrow()["value"].to_pylist()
            for source in (cluster, copy)
        ]
        assert values == [[b"first"], [b"first", b"second"]]


def test_table_is_visible_only_with_read_permission_on_its_topic(monkeypatch, tmp_path):
    acls = [Acl("User:reader", "READ", "TOPIC", "orders"), Acl("User:other", "READ", "TOPIC", "x")]
    users = {"reader": "r", "other": "o"}
    with sl.Cluster(iceberg=True, tls=True, users=users, acls=acls, clock="manual") as cluster:
        cluster.create_topic("orders", config={"iceberg.mode": "key_value"})
        committed(cluster)
        login = {user: {"type": "basic", "basic": {"username": user, "password": users[user]}} for user in users}
        assert cluster.iceberg_catalog_url.startswith("https://")
        (tmp_path / "ca.pem").write_text(cluster.client_config("reader")["ssl_truststore_certificates"])
        monkeypatch.setenv("REQUESTS_CA_BUNDLE", str(tmp_path / "ca.pem"))
        reader, other = (catalog(cluster, auth=login[user]) for user in users)
        assert reader.load_table("topics.orders").scan().to_arrow().num_rows == 0
        assert reader.list_tables("topics") == [("topics", "orders")]
        assert other.list_tables("topics") == []
        with pytest.raises(ForbiddenError, match="denied operation Read on topic orders"):
            other.load_table("topics.orders")
        with pytest.raises(NoSuchTableError, match="the topic has had no invalid records"):
            reader.load_table("topics.orders~dlq")
        with pytest.raises(UnauthorizedError):
            catalog(cluster)


def test_records_reach_the_table_exactly_once_despite_broker_kills():
    config = {"iceberg.mode": "json", "iceberg.target.lag.ms": "100", "min.insync.replicas": "2"}
    with sl.Cluster(brokers=3, iceberg=True, broker_session_timeout_ms=2000) as cluster:
        cluster.create_topic("sent", num_partitions=3, replication_factor=3, config=config)
        with cluster.producer() as producer:
            for broker in cluster.brokers:
                for number in range(1000):
                    producer.send("sent", f'{{"n": {number}}}')
                producer.flush()
                broker.kill()
                for number in range(1000):
                    producer.send("sent", f'{{"n": {number}}}')
                producer.flush()
                broker.start()
                cluster.wait_healthy()
        until("the table has all rows", lambda: catalog(cluster).load_table("topics.sent").scan().count() >= 6000)
        rows = catalog(cluster).load_table("topics.sent").scan().to_arrow()
        assert rows.num_rows == 6000
        assert len(set(zip(rows["partition"].to_pylist(), rows["offset"].to_pylist(), strict=True))) == 6000
        assert sum(rows["n"].to_pylist()) == 6 * sum(range(1000))
        query = 'SELECT count(*), count(DISTINCT (partition, "offset")), sum(n) FROM kafka.topics.sent'
        assert duckdb(cluster.iceberg_catalog_url.split(",")[0], query) == [[6000, 6000, 6 * sum(range(1000))]]
