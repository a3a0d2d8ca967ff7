"""Tables in an S3 store, and in another catalog: SeaweedFS is both."""

from pyiceberg.catalog import load_catalog

import strandline as sl
from support.seaweed import Seaweed, as_config


def test_the_store_and_another_catalog_have_the_same_table(s3: Seaweed) -> None:
    readers = s3.reader_options()
    with sl.Cluster(
        iceberg=True,
        clock="manual",
        object_store_url="s3://bucket/lake",
        object_store_options=as_config(s3.options()),
        iceberg_catalog_client_options=as_config(readers),
        iceberg_rest_catalog_url=s3.catalog,
        iceberg_rest_catalog_options="warehouse=s3://warehouse",
    ) as cluster:
        topic = cluster.create_topic("flights", partitions=2, config={"iceberg.mode": "json"})
        for value in ['{"delay": 1}', '{"delay": 2, "carrier": "UA"}', "?"]:
            with cluster.producer() as producer:
                for _ in range(100):
                    producer.send("flights", value=value)
            cluster.clock.advance("2m")
        own = load_catalog("own", type="rest", uri=cluster.iceberg_catalog_url)
        other = load_catalog("other", type="rest", uri=s3.catalog, warehouse="s3://warehouse", **readers)
        for catalog in (own, other):
            rows = catalog.load_table("topics.flights").scan().to_arrow()
            assert rows.num_rows == 200
            assert sum(rows["delay"].to_pylist()) == 300
            assert rows["carrier"].null_count == 100
            bad = "topics.flights~dlq" if catalog is own else "topics.flights_dlq"
            assert catalog.load_table(bad).scan().to_arrow().num_rows == 100
        assert topic.scan().count() == 300
