"""Tests of Iceberg tables in an S3 store and an external catalog, both provided by SeaweedFS."""

import datetime as dt

from pyiceberg.catalog import load_catalog

import strandline as sl
from support.duckdb_iceberg import duckdb
from support.seaweed import Seaweed, as_config
from support.store_proxy import store_proxy
from support.waiting import until


def test_query_engines_and_external_catalog_match_a_scan(s3: Seaweed) -> None:
    readers = s3.reader_options()
    with (
        store_proxy(s3.catalog) as outside,
        sl.Cluster(
            iceberg=True,
            clock="manual",
            object_store_url="s3://bucket/lake",
            object_store_options=as_config(s3.options()),
            iceberg_catalog_client_options=as_config({**readers, "s3.path-style-access": "true"}),
            iceberg_rest_catalog_url=outside.url,
            iceberg_rest_catalog_options="warehouse=s3://warehouse,token=first",
        ) as cluster,
    ):
        topic = cluster.create_topic("flights", num_partitions=2, config={"iceberg.mode": "json"})

        def send(value: str) -> None:
            with cluster.producer() as producer:
                for _ in range(100):
                    producer.send("flights", value=value)
            cluster.clock.advance(dt.timedelta(milliseconds=100))

        cluster.admin().alter_configs(topic="flights", set={"iceberg.target.lag.ms": 100})
        cluster.clock.advance("1s")
        send('{"delay": 1}')
        # This commit reaches the external catalog only after the expired token is replaced.
        outside.expired.add("first")
        send('{"delay": 2, "carrier": "UA"}')
        assert outside.with_expired_key > 0
        new_token = {"iceberg.rest.catalog.options": "warehouse=s3://warehouse,token=second"}
        cluster.admin().alter_configs(all_brokers=True, set=new_token)
        send("?")

        scanned = topic.scan(value_format="json", errors="null").to_polars()
        expected = [scanned["delay"].count(), scanned["delay"].sum()]
        assert (len(scanned), expected) == (300, [200, 300])
        own = load_catalog("own", type="rest", uri=cluster.iceberg_catalog_url)
        other = load_catalog("other", type="rest", uri=s3.catalog, warehouse="s3://warehouse", **readers)
        for catalog in (own, other):
            rows = catalog.load_table("topics.flights").scan().to_arrow()
            assert [rows.num_rows, sum(rows["delay"].to_pylist())] == expected
            assert rows["carrier"].null_count == 100
            bad = "topics.flights~dlq" if catalog is own else "topics.flights_dlq"
            assert catalog.load_table(bad).scan().to_arrow().num_rows == 100

        # DuckDB rejects a table whose commits lie in the future, and the manual clock may be ahead.
        until("the system clock passes the cluster's", lambda: dt.datetime.now(dt.UTC) > cluster.clock.now)
        assert duckdb(cluster.iceberg_catalog_url, "SELECT count(*), sum(delay) FROM kafka.topics.flights") == [
            expected
        ]


def test_similar_topic_names_get_separate_external_catalog_tables(s3: Seaweed) -> None:
    with sl.Cluster(
        iceberg=True,
        clock="manual",
        object_store_url="s3://bucket/named",
        object_store_options=as_config(s3.options()),
        iceberg_rest_catalog_url=s3.catalog,
        iceberg_rest_catalog_options="warehouse=s3://warehouse,namespace=named",
    ) as cluster:

        def create(topic: str, value: str) -> None:
            cluster.create_topic(topic, config={"iceberg.mode": "key_value"})
            with cluster.producer() as producer:
                producer.send(topic, value=value)
            cluster.clock.advance("2s")

        create("o.v1", "deleted")
        create("o-v1", "alike")
        cluster.admin().delete_topic("o.v1")
        create("o.v1", "created again")
        other = load_catalog("other", type="rest", uri=s3.catalog, warehouse="s3://warehouse", **s3.reader_options())
        tables = [other.load_table(name).scan().to_arrow() for name in sorted(other.list_tables("named"))]
        assert [table["value"].to_pylist() for table in tables] == [[b"created again"], [b"alike"]]
