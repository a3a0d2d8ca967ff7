"""A queue discards a message only on `reject()` or `reject_on`."""

import subprocess
import sys
import time

import pytest

import strandline as sl

from .helpers import WAIT, fail, fill, queue_of, work

CRASH = """
import os, sys, strandline as sl
sl.connect(sys.argv[1]).queue(sys.argv[2], group_id=sys.argv[2]).process(lambda message: os._exit(3))
"""


def given_up(cluster: sl.Cluster, topic: sl.Topic) -> list[int | None]:
    return [counts.given_up for counts in cluster.group(topic.name).jobs().values()]


def limit_deliveries(cluster: sl.Cluster, topic: sl.Topic) -> None:
    cluster.admin().alter_configs(group_id=topic.name, set={"share.delivery.count.limit": "2"})


@pytest.mark.parametrize("kind", ["queue", "async queue"])
def test_process_without_dead_letters_raises_and_keeps_the_message(
    cluster: sl.Cluster, topic: sl.Topic, kind: str
) -> None:
    fill(cluster, topic, 1)
    with pytest.raises(LookupError):
        work(cluster, topic, kind, fail, 1, retries=1, backoff=0)
    with queue_of(cluster, topic, 0) as queue:
        assert queue.next(WAIT).deliveries == 1


def test_reject_on_discards_a_message(cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic, 1)
    assert work(cluster, topic, "queue", fail, 1, reject_on=LookupError) == (0, 1)
    assert given_up(cluster, topic) == [1]


def test_released_message_backs_off_and_outlives_the_delivery_limit(cluster: sl.Cluster, topic: sl.Topic) -> None:
    limit_deliveries(cluster, topic)
    with queue_of(cluster, topic, 1) as queue:
        message = queue.next(WAIT)
        for deliveries, backoff in [(2, 0.5), (3, 1.0)]:
            released_at = time.monotonic()
            message.release()
            message = queue.next(WAIT)
            assert time.monotonic() - released_at >= backoff
            assert message.deliveries == deliveries
        message.release()

    assert queue.counts.released == 3
    assert work(cluster, topic, "queue", print, 1) == (1, 0)


def test_message_that_crashes_workers_is_named_and_kept(cluster: sl.Cluster, topic: sl.Topic) -> None:
    limit_deliveries(cluster, topic)
    fill(cluster, topic, 1)
    crashed = subprocess.run([sys.executable, "-c", CRASH, cluster.bootstrap_servers, topic.name], check=False)
    assert crashed.returncode == 3

    named = f"{topic.name}-0 at offset 0.*dead_letter="
    with pytest.raises(sl.errors.InvalidRecordStateError, match=named):
        work(cluster, topic, "queue", print, 1)
    with pytest.raises(sl.errors.InvalidRecordStateError, match=named), queue_of(cluster, topic, 0) as queue:
        queue.next(WAIT)
    assert given_up(cluster, topic) == [0]

    letters = cluster.create_topic(f"{topic.name}.dead")
    assert work(cluster, topic, "queue", print, 1, dead_letter=letters) == (0, 1)
    assert letters.record_count == 1
