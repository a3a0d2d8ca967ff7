"""A group commits a position for every assigned partition, so a restart skips no records in an idle partition."""

import subprocess
import sys
import threading
from collections.abc import Callable

import pytest

import strandline as sl
from support.waiting import until


def committed(cluster: sl.Cluster, topic: sl.Topic) -> dict[int, int]:
    return {
        topic_partition.partition: committed_offset.offset
        for topic_partition, committed_offset in cluster.admin().committed_offsets(topic.name).items()
    }


@pytest.mark.parametrize("kind", ["stream", "stream without commits", "process"])
def test_a_partition_without_new_records_gets_a_commit(
    cluster: sl.Cluster, new_topic: Callable[..., sl.Topic], kind: str
) -> None:
    topic = new_topic(2)
    with cluster.producer() as producer:
        producer.send(topic, "before the group", partition=1)
    if kind == "process":
        with cluster.consumer(topic, group_id=topic.name) as consumer:
            (thread := threading.Thread(target=consumer.process, args=[print])).start()
            until("both are committed, before any stop", lambda: committed(cluster, topic) == {0: 0, 1: 1})
        thread.join()
        return
    with topic.stream(group_id=topic.name, commit=kind == "stream") as stream:
        until("it has its partitions", lambda: stream.poll(0.05) is None and stream.assignment())
        stream.poll(0)
        if kind != "stream":
            assert committed(cluster, topic) == {}
            stream.commit()
        assert committed(cluster, topic) == {0: 0, 1: 1}


def test_close_in_signal_handler_that_deletes_args_commits_no_extra_work(cluster: sl.Cluster, topic: sl.Topic) -> None:
    program = """
import signal, sys, strandline as sl
consumer = sl.connect(sys.argv[1]).consumer(sys.argv[2], group_id=sys.argv[2], start="earliest")
def stop(number, frame):
    del number, frame
    consumer.close()
    sys.exit(0)
signal.signal(signal.SIGTERM, stop)
for job in consumer:
    if job.value == b"b":
        signal.raise_signal(signal.SIGTERM)
"""
    with cluster.producer() as producer:
        for job in "abc":
            producer.send(topic, job)
    subprocess.run([sys.executable, "-c", program, cluster.bootstrap_servers, topic.name], check=True)
    assert committed(cluster, topic).get(0, 0) <= 1


def test_max_request_size_error_does_not_mention_topic_limit(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.producer(max_request_size=1000) as producer, pytest.raises(sl.errors.MessageTooLargeError) as error:
        producer.send(topic, bytes(2000)).result()
    assert ("max.request.size" in str(error.value), "max.message.bytes" in str(error.value)) == (True, False)
