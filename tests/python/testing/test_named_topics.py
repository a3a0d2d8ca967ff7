"""A test can wait for records in a topic whose name the application chooses."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import strandline as sl
from strandline.testing import KafkaTopic
from support.waiting import until


def test_messages_waits_until_the_topic_is_created() -> None:
    with sl.Cluster() as cluster, ThreadPoolExecutor() as pool:
        broker = cluster.brokers[0]
        broker.record_requests()
        waiting = pool.submit(KafkaTopic("orders", cluster).messages, 1, timeout=60)
        until("the topic was looked up", lambda: any(request.api == "Metadata" for request in broker.requests()))
        cluster.create_topic("orders", num_partitions=3)
        with cluster.producer() as producer:
            producer.send("orders", "tea", partition=2)
        assert [message.value for message in waiting.result()] == [b"tea"]


def test_a_topic_that_never_appears_fails_the_test(cluster: sl.Cluster) -> None:
    with pytest.raises(AssertionError, match="'never-created' was not created"):
        KafkaTopic("never-created", cluster).messages(1, timeout=0.05)
    assert "never-created" not in cluster.admin().list_topics()
