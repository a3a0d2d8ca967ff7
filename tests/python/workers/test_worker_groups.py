"""Workers as group members: rebalances, slow jobs, seeks, and jobs deleted by retention."""

import threading
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import strandline as sl

from .helpers import WAIT, fail, fill, queue_of, reader


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_member_finishing_its_last_messages_still_joins_rebalances(
    cluster: sl.Cluster, new_topic: Callable[..., sl.Topic], protocol: str
) -> None:
    topic = new_topic(partitions=2)
    with cluster.producer() as producer:
        for number in range(20):
            producer.send(topic.name, str(number), partition=number % 2)
    configs: dict[str, Any] = {"group_protocol": protocol}
    if protocol == "classic":
        configs.update(heartbeat_interval_ms=50, partition_assignment_strategy="range")
    done: Counter[int] = Counter()
    waits, revoked = threading.Event(), []

    def handle(message: sl.Message) -> None:
        # The first message of each partition keeps failing until the rebalance. All other messages succeed.
        if message.offset == 0 and not revoked:
            raise LookupError
        done[int(message.value or 0)] += 1
        if len(done) == 18:
            waits.set()

    def on_revoke(_partitions: object) -> None:
        first.commit()
        revoked.append(threading.current_thread())

    def second() -> None:
        waits.wait(WAIT)
        with reader(cluster, topic, **configs) as consumer:
            consumer.process(handle, order="none")

    with ThreadPoolExecutor() as pool, reader(cluster, topic, **configs) as first:
        other = pool.submit(second)
        first.subscribe([topic.name], on_revoke=on_revoke)
        first.process(handle, order="none", retries=10_000, backoff=0.001)
        other.result(WAIT)
    assert done == Counter(range(20))
    assert set(revoked) == {threading.current_thread()}


def test_slow_last_messages_keep_the_member_in_its_group(cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic, 25)
    with reader(cluster, topic, max_poll_interval_ms=2000) as consumer:
        # In total the handlers take longer than `max.poll.interval.ms`, but each call takes far less.
        assert consumer.process(lambda _: threading.Event().wait(0.1)) == (25, 0)


def test_long_running_job_keeps_its_group_membership_and_lock(
    cluster: sl.Cluster, new_topic: Callable[..., sl.Topic]
) -> None:
    # With so many partitions, each of two members reads only some.
    name = new_topic(partitions=101).name
    with cluster.producer() as producer:
        for partition in range(101):
            producer.send(name, "job", partition=partition)
    with cluster.queue(name, group_id=name) as slow, cluster.queue(name, group_id=name) as fast:
        job = slow.next(WAIT)
        assert job is not None
        others = [fast.next(WAIT) for _ in range(100)]
        assert all(other is not None and other.accept() for other in others)
        assert len(cluster.group(name).describe().members) == 2
        assert job.accept()
    assert slow.counts == (1, 0, 0, 0)


@pytest.mark.parametrize("when", ["before", "on_assign"])
def test_seek_reprocesses_messages_completed_out_of_order(cluster: sl.Cluster, topic: sl.Topic, when: str) -> None:
    fill(cluster, topic, 4)
    cluster.admin().alter_offsets(topic.name, {(topic.name, 0): sl.types.CommittedOffset(0, "done:1-3", None)})
    seen: list[int] = []
    with reader(cluster, topic) as consumer:
        if when == "before":
            with pytest.raises(LookupError):
                consumer.process(fail, retries=0)
            consumer.seek_to_beginning()
        else:
            consumer.subscribe([topic.name], on_assign=consumer.seek_to_beginning)
        consumer.process(lambda message: seen.append(message.offset))
    assert seen == [0, 1, 2, 3]


def test_deleted_jobs_do_not_count_as_lag(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with queue_of(cluster, topic, 5) as queue:
        queue.next().accept()
    cluster.admin().delete_records({sl.TopicPartition(topic.name, 0): 3})
    assert cluster.group(topic.name).jobs()[topic.name, 0].lag == 2


def test_a_slow_job_does_not_make_a_full_queue_seem_idle(cluster: sl.Cluster, topic: sl.Topic) -> None:
    queue_of(cluster, topic, 2100).close()
    idle_timeout = 3
    is_full = threading.Event()

    def handle(job: sl.QueueMessage) -> None:
        # A broker delivers at most 2,000 jobs, counting from the oldest unfinished job.
        if job.offset == 1999:
            is_full.set()
        elif job.offset == 0:
            assert is_full.wait(WAIT)
            threading.Event().wait(idle_timeout + 0.5)

    queue = cluster.queue(topic.name, group_id=topic.name, idle_timeout=idle_timeout)
    assert queue.process(handle, workers=4).done == 2100
