"""A very slow handler neither costs its worker the group membership, nor stalls a queue unnoticed."""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import strandline as sl
from support.waiting import until

from .helpers import WAIT, fill, reader

# A rebalance waits half of the poll interval for a handler.
TIMEOUTS: dict[str, Any] = {"max_poll_interval_ms": 3000, "heartbeat_interval_ms": 50}


def member_ids(cluster: sl.Cluster, topic: sl.Topic) -> set[str]:
    return {member.member_id for member in cluster.group(topic.name).describe().members}


def join(consumer: sl.Consumer, other_topic: sl.Topic) -> None:
    """Cause a rebalance by joining for another topic, and wait until it is complete."""
    until("the rebalance is complete", lambda: consumer.poll(timeout=0.05) or consumer.assignment())
    assert consumer.assignment() == [(other_topic.name, 0)]


@pytest.mark.parametrize(("kind", "is_batched"), [("process", False), ("async process", True)])
def test_handler_that_outlasts_a_rebalance_keeps_its_membership_and_its_result(
    cluster: sl.Cluster, new_topic: Callable[..., sl.Topic], kind: str, is_batched: bool
) -> None:
    topic = new_topic()
    other_topic = new_topic()
    fill(cluster, topic, 4, key="same")
    started: list[int] = []
    may_finish = threading.Event()

    def handle(received: Any) -> None:
        started.extend(message.offset for message in (received if is_batched else [received]))
        assert may_finish.wait(WAIT)

    async def work_async() -> Any:
        async with reader(cluster, topic, "async_", **TIMEOUTS) as consumer:
            return await consumer.process_batches(lambda batch: asyncio.to_thread(handle, batch), max_records=2)

    def work() -> Any:
        if kind == "async process":
            return asyncio.run(work_async())
        with reader(cluster, topic, **TIMEOUTS) as consumer:
            return consumer.process(handle)

    with ThreadPoolExecutor() as executor:
        working = executor.submit(work)
        until("the handler runs", lambda: started)
        before = member_ids(cluster, topic)
        with cluster.consumer(other_topic, group_id=topic.name, **TIMEOUTS) as other:
            join(other, other_topic)
            after = member_ids(cluster, topic)
            may_finish.set()
            result = working.result(WAIT)

    assert before < after
    assert result == (4, 0)
    assert started == [0, 1, 2, 3]
    assert cluster.group(topic.name).lag()[topic.name, 0].committed == 4


def test_transaction_fails_if_its_partition_moved_during_the_handler(
    cluster: sl.Cluster, topic: sl.Topic, caplog: pytest.LogCaptureFixture
) -> None:
    fill(cluster, topic, 1)
    is_running = threading.Event()
    has_moved = threading.Event()

    def handle(_message: sl.Message) -> None:
        is_running.set()
        assert has_moved.wait(WAIT)
        with producer.transaction() as transaction:
            transaction.send_offsets(consumer)

    # The range assignor gives the only partition to the member with the lower instance ID.
    with (
        ThreadPoolExecutor() as executor,
        cluster.producer(transactional_id=topic.name) as producer,
        reader(cluster, topic, group_instance_id="b", **TIMEOUTS) as consumer,
    ):
        working = executor.submit(consumer.process, handle, retries=0)
        assert is_running.wait(WAIT)
        with reader(cluster, topic, group_instance_id="a", enable_auto_commit=False, **TIMEOUTS) as other:
            assert [message.offset for message in other.poll(timeout=WAIT)] == [0]
            has_moved.set()
            assert working.result(WAIT) == (0, 0)

    assert "the rebalance continues after 1.5 s without 1 running handler(s)" in caplog.text
    assert f"the partition of {topic.name}-0 at offset 0 was revoked while its handler ran" in caplog.text


def test_job_that_stalls_its_partition_is_logged_and_diagnosed(
    cluster: sl.Cluster, topic: sl.Topic, caplog: pytest.LogCaptureFixture
) -> None:
    cluster.admin().alter_configs(group_id=topic.name, set={"share.partition.max.record.locks": 100})
    fill(cluster, topic, 150)
    expected = f"{topic.name}-0 at offset 0 is unfinished and holds back its partition"

    def stalls() -> list[str]:
        findings = cluster.doctor(group_id=topic.name).findings
        return [finding.text for finding in findings if finding.code == "queue-stalled"]

    # The worker that holds the job is not the one that reaches the limit.
    with cluster.queue(topic, group_id=topic.name) as slow, cluster.queue(topic, group_id=topic.name) as fast:
        slow_job = slow.next(WAIT)
        assert slow_job is not None
        assert stalls() == []

        for _ in range(99):
            job = fast.next(WAIT)
            assert job is not None
            job.accept()
        until("the stall is logged", lambda: expected in caplog.text)
        [finding] = stalls()

    assert expected in finding
    assert "only 100 offsets ahead (share.partition.max.record.locks)" in finding
    assert caplog.text.count(expected) == 1
