"""Workers together with other features: redrive, transactions, seeks, closed clients, compacted topics."""

import asyncio
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import strandline as sl
from strandline._control import CURRENT

WAIT = 60


def fill(cluster: sl.Cluster, topic: sl.Topic, count: int, key: str | None = None) -> None:
    with cluster.producer() as producer:
        for number in range(count):
            producer.send(topic.name, str(number), key=key)


def reader(cluster: sl.Cluster, topic: sl.Topic, prefix: str = "", **configs: Any) -> Any:
    options = {"group_id": topic.name, "auto_offset_reset": "earliest", "stop_at_end": True, **configs}
    return getattr(cluster, f"{prefix}consumer")(topic.name, **options)


def work(cluster: sl.Cluster, topic: sl.Topic, kind: str, handler: Any, count: int, **options: Any) -> Any:
    """Process `count` messages in the group that has the name of the topic."""
    prefix, method = "async_" * kind.startswith("async"), kind.split()[-1]
    if method == "run":
        client = getattr(cluster, f"{prefix}queue")(topic.name, group_id=topic.name, idle_timeout=WAIT)
        options["progress"] = lambda done, failed: done + failed == count and client.stop()
    else:
        client = reader(cluster, topic, prefix)

    async def main() -> Any:
        async with client:
            return await getattr(client, method)(handler, **options)

    if prefix:
        return asyncio.run(main())
    with client:
        return getattr(client, method)(handler, **options)


def letters(cluster: sl.Cluster, topic: str) -> list[sl.Message]:
    with cluster.consumer(topic, auto_offset_reset="earliest", stop_at_end=True) as consumer:
        return list(consumer)


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT
    while not condition():
        assert time.monotonic() < deadline
        threading.Event().wait(0.01)


def fail(_message: object) -> None:
    raise LookupError


def give_up(cluster: sl.Cluster, topic: sl.Topic, count: int) -> str:
    dead = f"{topic.name}.dead"
    assert work(cluster, topic, "run", fail, count, retries=0, dead_letter=dead) == (0, count)
    return dead


def values(cluster: sl.Cluster, topic: sl.Topic) -> list[bytes | None]:
    return [message.value for message in letters(cluster, topic.name)]


def test_redrive_passes_records_that_fit_only_compressed_or_not_at_all(cluster: sl.Cluster, topic: sl.Topic) -> None:
    sent = [b"first", b"x" * 20_000, os.urandom(20_000), b"last"]
    with cluster.producer() as producer:
        for value in sent:
            producer.send(topic.name, value)
    dead = give_up(cluster, topic, 4)
    cluster.admin().alter_configs(topic=topic.name, set={"max.message.bytes": "2000"})
    assert [cluster.group(topic.name).redrive(dead) for _ in range(2)] == [(3, 1), (0, 0)]
    assert values(cluster, topic)[4:] == [sent[0], sent[1], sent[3]]


def test_redrive_sends_no_record_of_a_later_topic(cluster: sl.Cluster, topic: sl.Topic) -> None:
    cluster.create_topic(f"{topic.name}.dead", max_message_bytes=2000)
    with cluster.producer() as producer:
        producer.send(topic.name, b"x" * 5000)
    dead = give_up(cluster, topic, 1)
    topic.delete()
    again = cluster.create_topic(topic.name)
    fill(cluster, again, 1)
    assert cluster.group(again.name).redrive(dead) == (0, 1)


def test_redrives_at_once_share_the_letters(cluster: sl.Cluster, topic: sl.Topic) -> None:
    cluster.create_topic(f"{topic.name}.dead", partitions=3)
    fill(cluster, topic, 20)
    dead = give_up(cluster, topic, 20)
    with ThreadPoolExecutor(4) as pool:
        assert sum(done.sent for done in pool.map(cluster.group(topic.name).redrive, [dead] * 4)) == 20
    assert len(values(cluster, topic)) == 40


def test_the_letter_of_a_letter_is_sent_back_with_its_origin(cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic, 1)
    dead = cluster.topic(give_up(cluster, topic, 1))
    assert cluster.group(dead.name).redrive(give_up(cluster, dead, 1)) == (1, 0)
    first, second = letters(cluster, dead.name)
    assert second.headers == first.headers


def test_a_compacted_topic_takes_letters_without_a_key(cluster: sl.Cluster, topic: sl.Topic) -> None:
    cluster.create_topic(f"{topic.name}.dead", cleanup_policy="compact")
    fill(cluster, topic, 2)
    dead = give_up(cluster, topic, 2)
    assert len({letter.key for letter in letters(cluster, dead)}) == 2
    assert cluster.group(topic.name).redrive(dead) == (2, 0)
    assert [(m.key, m.value, list(m.headers)) for m in letters(cluster, topic.name)[2:]] == [
        (None, b"0", []),
        (None, b"1", []),
    ]


def test_a_transaction_commits_the_message_of_its_handler(cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic, 3)
    committed = []

    def handle(_message: sl.Message) -> None:
        with producer.transaction() as tx:
            tx.send_offsets(consumer)
        committed.append(consumer.committed()[topic.name, 0].offset)

    with (
        reader(cluster, topic, enable_auto_commit=False) as consumer,
        cluster.producer(transactional_id=topic.name) as producer,
    ):
        consumer.process(handle, retries=0)
    assert committed == [1, 2, 3]


@pytest.mark.parametrize("method", ["run", "process"])
def test_closing_the_client_lets_the_handlers_end(cluster: sl.Cluster, topic: sl.Topic, method: str) -> None:
    fill(cluster, topic, 3)
    client: Any = sl.connect(cluster.bootstrap_servers)
    closing = threading.Thread(target=client.close)

    def handle(_message: object) -> None:
        closing.start()
        control: Any = CURRENT.get()
        until(lambda: control.is_stopping)

    worker = client.queue(topic.name, group_id=topic.name) if method == "run" else reader(client, topic)
    assert getattr(worker, method)(handle) == (1, 0)
    closing.join()
    assert [lag.committed for lag in cluster.group(topic.name).lag().values()] == [1]
    if method == "run":
        with cluster.queue(topic.name, group_id=topic.name) as queue:
            job = next(iter(queue))
            assert (job.offset, job.deliveries) == (1, 1)


def test_a_kept_iterator_releases_the_job_of_a_body_that_raises(cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic, 1)
    with cluster.queue(topic.name, group_id=topic.name, idle_timeout=10) as queue:
        jobs = iter(queue)
        with pytest.raises(LookupError):  # noqa: PT012
            for job in jobs:
                fail(job)
        for job in jobs:  # noqa: B007
            break
        assert (job.deliveries, job.decided) == (2, False)
        del jobs
    assert queue.counts[:2] == (1, 1)


def test_a_kept_async_iterator_releases_it_too(cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic, 1)

    async def main() -> int:
        async with cluster.async_queue(topic.name, group_id=topic.name, idle_timeout=10) as queue:
            jobs = aiter(queue)
            with pytest.raises(LookupError):  # noqa: PT012
                async for job in jobs:
                    fail(job)
            return (await anext(jobs)).deliveries

    assert asyncio.run(main()) == 2


@pytest.mark.parametrize("has_begun", [False, True])
def test_a_loop_may_cancel_a_task_with_its_job(cluster: sl.Cluster, topic: sl.Topic, has_begun: bool) -> None:
    fill(cluster, topic, 3)

    async def beat(_job: sl.Job) -> None:
        await asyncio.Event().wait()

    async def main() -> int:
        async with cluster.async_queue(topic.name, group_id=topic.name) as queue:
            async for job in queue:
                task = asyncio.create_task(beat(job))
                if has_begun:
                    await asyncio.sleep(0)
                task.cancel()
                if job.offset == 2:
                    break
        return queue.counts.accepted

    assert asyncio.run(main()) == 3


TERMINATED = """
import os, signal, sys, threading, strandline as sl
from strandline._control import CURRENT
client = sl.connect(sys.argv[1])
def handle(job):
    producer.send(sys.argv[2] + ".out", job.value)
    os.kill(os.getpid(), signal.SIGTERM)
    while not CURRENT.get().is_stopping:
        threading.Event().wait(0.01)
with client.producer(linger_ms=60_000) as producer:
    client.queue(sys.argv[2], group_id=sys.argv[2]).run(handle)
"""


def test_sigterm_sends_the_records_of_finished_jobs(cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic, 2)
    out = cluster.create_topic(f"{topic.name}.out")
    command = [sys.executable, "-c", TERMINATED, cluster.bootstrap_servers, topic.name]
    assert subprocess.run(command, timeout=WAIT, check=False).returncode == -signal.SIGTERM
    assert values(cluster, out) == [b"0"]


@pytest.mark.parametrize("kind", ["run", "async run"])
def test_a_job_that_runs_alone_does_so_until_its_last_retry(cluster: sl.Cluster, topic: sl.Topic, kind: str) -> None:
    fill(cluster, topic, 2)
    for _ in range(2):
        with cluster.queue(topic.name, group_id=topic.name) as queue:
            jobs: list[Any] = [queue.next(WAIT) for _ in range(2)]
            queue.stop()
            for job in jobs:
                job.release()
    tries: list[int] = []

    def handle(job: sl.Job) -> None:
        tries.append(job.offset)
        if len(tries) == 1:
            raise LookupError

    assert work(cluster, topic, kind, handle, 2, workers=2, backoff=0.5) == (2, 0)
    assert tries == [0, 0, 1]


@pytest.mark.parametrize("when", ["before", "on_assign"])
def test_a_seek_repeats_what_was_done_out_of_order(cluster: sl.Cluster, topic: sl.Topic, when: str) -> None:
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


@pytest.mark.parametrize("kind", ["renews", "stopped"])
def test_a_loop_may_have_a_heartbeat_thread(cluster: sl.Cluster, topic: sl.Topic, kind: str) -> None:
    fill(cluster, topic, 3)
    release, stop = threading.Semaphore(0), threading.Event()

    def renews(job: sl.Job) -> None:
        while not release.acquire(timeout=WAIT):
            job.renew()

    def stopped(_job: sl.Job) -> None:
        stop.wait()
        release.acquire()

    done = []
    with cluster.queue(topic.name, group_id=topic.name) as queue:
        for job in queue:
            threading.Thread(target={"renews": renews, "stopped": stopped}[kind], args=(job,), daemon=True).start()
            done.append(job.value)
            stop.set()
            if len(done) == 3:
                break
    release.release(3)
    assert sorted(done) == [b"0", b"1", b"2"]
