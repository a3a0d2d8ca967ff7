"""Tests that displays label estimated record counts, and refresh counts after compaction."""

import json
import urllib.request
from urllib.parse import urljoin

import pyarrow as pa

import strandline as sl


def test_an_estimate_is_labeled() -> None:
    with sl.Cluster() as cluster, cluster.producer() as producer:
        topic = cluster.create_topic("large")
        producer.send_table(topic, pa.table({"n": pa.repeat(1, 100_001)}))
        cluster.admin().alter_offsets("billing", {("large", 0): 0})
        assert "about 100,001 records" in repr(topic)
        assert "<td>about 100,001</td>" in topic._repr_html_()
        assert "<td>about 100,001</td>" in cluster._repr_html_()
        assert "about 100,001 records behind" in repr(cluster.group("billing"))

        with cluster.console() as console, urllib.request.urlopen(urljoin(console.url, "api/topics")) as response:
            assert json.load(response)["rows"][0]["is_estimate"]


def test_compaction_updates_a_count() -> None:
    with sl.Cluster(clock="manual") as cluster, cluster.producer() as producer:
        topic = cluster.create_topic("prices", cleanup_policy="compact", segment_ms=60_000)
        producer.send_table(topic, [{"item": "tea", "price": price} for price in range(9)], key="item")
        assert topic.record_count == 9
        cluster.clock.advance("2m")
        producer.send(topic, "1", key="jam").result()
        cluster.clock.advance("2m")
        assert topic.record_count == 2
        assert ", 2 records" in repr(topic)
