"""Each `partitioner` maps keys to the same partitions as librdkafka."""

import json
import random
import urllib.request
import zlib
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path

import confluent_kafka
import pyarrow as pa
import pytest

import strandline as sl
from support.backups import run

PARTITIONS = 7


def partitions_by_key(topic: sl.Topic) -> dict[bytes | None, set[int]]:
    partitions = defaultdict(set)
    for row in topic.to_pyarrow().to_pylist():
        partitions[row["key"]].add(row["partition"])
    return partitions


@pytest.mark.parametrize(
    "partitioner", ["consistent", "consistent_random", "murmur2", "murmur2_random", "fnv1a", "fnv1a_random", "random"]
)
def test_partitioner_matches_librdkafka(cluster: sl.Cluster, partitioner: str) -> None:
    rng = random.Random(1)
    keys = [None, b"", *(rng.randbytes(length) for length in range(1, 30))] * 20
    expected, sent, table = cluster.admin().create_topics(
        {f"{partitioner}-{name}": PARTITIONS for name in ("expected", "sent", "table")}
    )
    oracle = confluent_kafka.Producer(
        {"bootstrap.servers": cluster.bootstrap_servers, "partitioner": partitioner, "sticky.partitioning.linger.ms": 0}
    )
    with cluster.producer(partitioner=partitioner, batch_size=1) as producer:
        for key in keys:
            oracle.produce(expected.name, b"", key)
            producer.send(sent.name, b"", key=key)
        producer.send_table(table.name, pa.table({"id": keys, "body": [b""] * len(keys)}), key="id", value="body")
    assert oracle.flush(30) == 0

    def placement(topic: sl.Topic) -> dict[bytes | None, object]:
        return {key: used if len(used) == 1 else "any" for key, used in partitions_by_key(topic).items()}

    assert placement(sent) == placement(expected)
    assert placement(table) == placement(expected)


def test_load_jobs_and_key_search_use_the_partitioner(
    cluster: sl.Cluster, new_topic: Callable[..., sl.Topic], tmp_path: Path
) -> None:
    keys = [f"customer-{number}" for number in range(20)]
    expected = {key.encode(): {zlib.crc32(key.encode()) % PARTITIONS} for key in keys}
    source = new_topic(PARTITIONS)
    output = new_topic(PARTITIONS)
    path = tmp_path / "orders.csv"
    path.write_text("id,customer\n" + "".join(f"{key},{key}\n" for key in keys))

    address = cluster.bootstrap_servers
    run("load", path, "--topic", source.name, "--key", "id", "-b", address, "-X", "partitioner=consistent_random")
    assert partitions_by_key(source) == expected

    with sl.connect(address, partitioner="consistent_random") as client, client.console() as console:
        query = "SELECT customer, 1 AS n FROM orders"
        job = client.pipeline("crc32", query, inputs={"orders": source.name}, output=output.name, key="customer")
        job.run(until="latest")
        assert partitions_by_key(output) == expected

        http = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        for key in keys[:5]:
            with http.open(f"{console.url}api/topics/{source.name}/records?key={key}") as response:
                assert len(json.load(response)["records"]) == 1
