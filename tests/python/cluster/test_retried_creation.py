"""A retried topic creation recognizes the topic that its first attempt has created."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import strandline as sl


@pytest.mark.parametrize("brokers", [1, 3])
def test_creation_succeeds_although_its_response_is_lost(brokers: int) -> None:
    with sl.Cluster(brokers=brokers) as cluster, sl.connect(cluster.bootstrap_servers) as client:
        for broker in cluster.brokers:
            broker.lose_responses("CreateTopics", times=1)
        assert client.create_topic("orders", num_partitions=4).latest_offsets() == [0] * 4

        with pytest.raises(sl.errors.TopicAlreadyExistsError):
            client.create_topic("orders", num_partitions=4)


def test_a_retry_does_not_claim_the_topic_of_another_client() -> None:
    with sl.Cluster() as cluster, sl.connect(cluster.bootstrap_servers) as client, ThreadPoolExecutor() as pool:
        [broker] = cluster.brokers
        broker.fail_requests("CreateTopics", "NOT_CONTROLLER", times=1)
        held = broker.hold_requests("CreateTopics", times=1)
        creation = pool.submit(client.create_topic, "orders")
        held.wait(60)
        cluster.create_topic("orders")
        held.end()

        with pytest.raises(sl.errors.TopicAlreadyExistsError):
            creation.result()
