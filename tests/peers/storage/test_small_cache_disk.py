"""A data directory in an object store, with a cache disk that is smaller than its active segments."""

import os
from pathlib import Path

import strandline as sl
from support.apart import Disk, apart, run

MIB = 1 << 20


@apart
def test_data_larger_than_the_cache_disk_is_written_and_scanned(tmp_path: Path) -> None:
    run("ip", "link", "set", "lo", "up")
    disk = Disk(tmp_path / "disk")
    url = (tmp_path / "store").as_uri()
    values = [os.urandom(MIB) for _ in range(48)]
    with disk.full(32 * MIB), sl.Cluster(url, bucket_cache_dir=str(disk.at)) as cluster:
        topic = cluster.create_topic("scans", num_partitions=12, max_message_bytes=2 * MIB)
        producer = cluster.producer(max_request_size=2 * MIB)
        for number, value in enumerate(values):
            producer.send(topic, value, partition=number % 12).result(60)
        scanned = topic.scan(binary="view").to_pyarrow()["value"]
        assert sorted(scanned.to_pylist()) == sorted(values)
