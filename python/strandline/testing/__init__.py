"""Test helpers for creating clusters and topics and reporting their contents.

These helpers back the fixtures of the `pytest_strandline` plugin. They do not depend on pytest, so
you can also use them with other test runners.

Examples
--------
>>> from strandline.testing import ClusterSpec, Clusters, TopicFactory
>>> with Clusters() as clusters:
...     cluster = clusters.get(ClusterSpec())
...     topic = TopicFactory(cluster, "test_prices[UA]")()
...     with cluster.producer() as producer:
...         _ = producer.send(topic, key="UA", value="119.00")
...     print(topic, [message.value for message in topic.messages()])
test_prices-UA [b'119.00']
"""

from strandline.testing._clusters import Clusters, ClusterSpec
from strandline.testing._container import KafkaContainer, RedpandaContainer
from strandline.testing._report import report
from strandline.testing._topics import KafkaTopic, TopicFactory

__all__ = ["ClusterSpec", "Clusters", "KafkaContainer", "KafkaTopic", "RedpandaContainer", "TopicFactory", "report"]
