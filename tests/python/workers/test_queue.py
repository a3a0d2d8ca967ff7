"""Tests of queues: loops, workers, retries and dead letters, with threads and with asyncio."""

import asyncio
import pickle
import signal
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator
from itertools import islice
from typing import Any

import pytest

import strandline as sl
from strandline._workers.control import CURRENT
from strandline.errors import InvalidRequestError
from support.waiting import async_until, until

Run = Callable[[Coroutine[Any, Any, Any]], Any]


@pytest.fixture
def jobs(cluster: sl.Cluster, topic: sl.Topic) -> Iterator[sl.Topic]:
    """A topic with ten numbered messages."""
    with cluster.producer() as producer:
        for number in range(10):
            producer.send(topic.name, str(number), key=str(number % 3))
    return topic


def numbers(messages: Any) -> list[int]:
    return [int(message.value) for message in messages]


def left(cluster: sl.Cluster, jobs: sl.Topic, group: str) -> int:
    """Return the number of jobs that the group has neither accepted nor discarded."""
    return cluster.group(group).jobs()[jobs.name, 0].lag


async def take(queue: sl.AsyncQueue, count: int) -> list[int]:
    """Return the numbers of the next jobs, in ascending order."""
    found = []
    async for job in queue:
        found.append(int(job.value))
        if len(found) == count:
            break
    return sorted(found)


def test_loop_accepts_each_job_on_the_next_iteration(cluster: sl.Cluster, jobs: sl.Topic) -> None:
    with cluster.queue(jobs.name, group_id="loop") as queue:
        assert numbers(islice(queue, 10)) == list(range(10))
    assert (queue.counts.accepted, left(cluster, jobs, "loop")) == (9, 1)


def test_idle_timeout_ends_iteration_and_run(cluster: sl.Cluster, topic: sl.Topic) -> None:
    async def main() -> list[sl.QueueMessage]:
        async with cluster.async_queue(topic.name, group_id=topic.name, idle_timeout=0.1) as queue:
            assert await queue.next(0.1) is None
            return [job async for job in queue]

    with cluster.queue(topic.name, group_id=topic.name, idle_timeout=0.1) as queue:
        assert list(queue) == []
        assert queue.process(print) == (0, 0)
    assert asyncio.run(main()) == []


def test_first_job_arrives_without_waiting_for_a_heartbeat_interval() -> None:
    hour = 3_600_000
    config = {
        "heartbeat.interval": hour,
        "max.heartbeat.interval": hour,
        "session.timeout": 2 * hour,
        "max.session.timeout": 2 * hour,
    }
    with sl.Cluster(config={f"group.share.{key}.ms": value for key, value in config.items()}) as cluster:
        with cluster.producer() as producer:
            producer.send("jobs", "0")
        with cluster.queue("jobs", group_id="at-once") as queue:
            assert queue.next(60) is not None


def test_exception_in_loop_body_releases_the_job(cluster: sl.Cluster, jobs: sl.Topic) -> None:
    def work(limit: int) -> list[int]:
        seen = []
        for job in islice(cluster.queue(jobs.name, group_id="raises"), 8):
            seen.append(int(job.value))
            if len(seen) == limit:
                raise LookupError
        return seen

    with pytest.raises(LookupError):
        work(3)
    assert sorted(work(100)) == list(range(2, 10))


def test_break_releases_the_last_job(cluster: sl.Cluster, jobs: sl.Topic) -> None:
    for job in cluster.queue(jobs.name, group_id="breaks"):
        if job.value == b"4":
            break
    # The first queue is still open, but releases its prefetched jobs after one second.
    assert sorted(numbers(islice(cluster.queue(jobs.name, group_id="breaks"), 6))) == list(range(4, 10))


def test_loop_body_can_release_or_reject_a_job_explicitly(cluster: sl.Cluster, jobs: sl.Topic) -> None:
    deliveries: Counter[int] = Counter()
    with cluster.queue(jobs.name, group_id="decides") as queue:
        for job in islice(queue, 12):
            number = int(job.value)
            deliveries[number] += 1
            assert job.deliveries == deliveries[number]
            job.renew()
            if number == 1 and job.deliveries < 3:
                assert job.release()
            elif number == 2:
                assert job.reject()
                with pytest.raises(InvalidRequestError, match="rejected already"):
                    job.accept()
            assert job.decided == (number in {1, 2} and deliveries[1] != 3)
        job.accept()
    assert deliveries == Counter({number: 3 if number == 1 else 1 for number in range(10)})
    assert queue.counts == (9, 2, 1, 0)


def test_a_dropped_job_is_released(cluster: sl.Cluster, jobs: sl.Topic) -> None:
    with cluster.queue(jobs.name, group_id="drops") as queue:
        job = queue.next()
        assert isinstance(job, sl.Message)
        assert repr(job).startswith(f"QueueMessage(deliveries=1, topic='{jobs.name}'")
        copy = pickle.loads(pickle.dumps(job))
        assert type(copy) is sl.Message
        assert copy == job
        del job
        again = [queue.next(60) for _ in range(10)]
        assert sorted(numbers(again)) == list(range(10))


def test_members_share_the_jobs_of_one_partition(cluster: sl.Cluster, jobs: sl.Topic) -> None:
    seen: list[int] = []
    together = threading.Barrier(3, timeout=30)

    def work(queue: sl.Queue) -> None:
        with queue:
            for count, job in enumerate(queue):
                seen.append(int(job.value))
                if count == 0:
                    # Each member holds a job from the same partition at the same time.
                    together.wait()

    queues = [cluster.queue(jobs.name, group_id="shares") for _ in range(3)]
    workers = [threading.Thread(target=work, args=(queue,), daemon=True) for queue in queues]
    for worker in workers:
        worker.start()
    until("all jobs are done", lambda: len(seen) >= 10)
    for queue in queues:
        queue.stop()
    for worker in workers:
        worker.join()
    assert sorted(seen) == list(range(10))


def test_workers_run_concurrently_and_dead_letter_failed_jobs(cluster: sl.Cluster, jobs: sl.Topic) -> None:
    tries: Counter[int] = Counter()
    together = threading.Barrier(4, timeout=30)
    reports: list[tuple[int, int]] = []

    def handle(job: sl.QueueMessage) -> None:
        number = int(job.value)
        tries[number] += 1
        if number < 4:
            together.wait()
        if number == 7 or (number == 8 and tries[8] < 3):
            raise ValueError(number)

    def progress(done: int, failed: int) -> None:
        reports.append((done, failed))
        if done + failed == 10:
            queue.stop()

    queue = cluster.queue(jobs.name, group_id="pool")
    dead = f"{jobs.name}.dead"
    worked = queue.process(handle, workers=4, retries=2, backoff=0.05, dead_letter=dead, progress=progress)
    assert worked == (9, 1)
    assert reports[-1] == worked
    assert tries == Counter({number: 3 if number in {7, 8} else 1 for number in range(10)})
    [letter] = cluster.consumer(dead, auto_offset_reset="earliest", stop_at_end=True)
    headers = dict(letter.headers)
    assert (letter.key, letter.value) == (b"1", b"7")
    assert headers["__dlq.errors.message"] == b"ValueError(7)"
    assert headers["__dlq.errors.topic"] == jobs.name.encode()
    assert headers["__dlq.errors.offset"] == b"7"
    assert left(cluster, jobs, "pool") == 0


def test_stop_lets_in_flight_jobs_finish(cluster: sl.Cluster, jobs: sl.Topic) -> None:
    queue = cluster.queue(jobs.name, group_id="stops")
    done: list[int] = []

    def handle(job: sl.QueueMessage) -> None:
        queue.stop()
        control: Any = CURRENT.get()
        until("the loop stops", lambda: control.is_stopping)
        done.append(int(job.value))

    assert queue.process(handle, workers=2) == (len(done), 0)
    assert 1 <= len(done) <= 2
    assert left(cluster, jobs, "stops") == 10 - len(done)
    rest = numbers(islice(cluster.queue(jobs.name, group_id="stops"), 10 - len(done)))
    assert sorted(rest + done) == list(range(10))


def test_queue_rejects_invalid_options(cluster: sl.Cluster, jobs: sl.Topic) -> None:
    with pytest.raises(ValueError, match="workers is 0: it must be at least 1"):
        cluster.queue(jobs.name, group_id="options").run(print, workers=0)
    with pytest.raises(ValueError, match="needs a topic and a group_id"):
        cluster.queue(group_id="options")
    with pytest.raises(sl.KafkaError, match=r"share\.auto\.offset\.reset"):
        next(iter(cluster.queue(jobs.name, group_id="options", auto_offset_reset="sometimes")))


def test_auto_offset_reset_latest_skips_existing_jobs(cluster: sl.Cluster, jobs: sl.Topic) -> None:
    def starts(group: sl.Group) -> list[int]:
        return [lag.committed for lag in group.lag().values()]

    with cluster.queue(jobs.name, group_id="new", auto_offset_reset="latest") as queue, cluster.producer() as producer:
        until("it has its start offset", lambda: queue.next(0.1) or starts(cluster.group("new")) == [10])
        producer.send(jobs.name, "10")
        job = queue.next(60)
        assert job is not None
        assert job.value == b"10"


INTERRUPTED = """
import sys, threading, strandline as sl
from strandline._workers.control import CURRENT
def handle(job):
    print("began", flush=True)
    while not CURRENT.get().is_stopping:
        threading.Event().wait(0.01)
    print("ended", flush=True)
with sl.connect(sys.argv[1]) as client:
    print(client.queue(sys.argv[2], group_id="interrupted").run(handle), flush=True)
"""


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_signal_shuts_down_workers_gracefully(cluster: sl.Cluster, jobs: sl.Topic, number: signal.Signals) -> None:
    command = [sys.executable, "-c", INTERRUPTED, cluster.bootstrap_servers, jobs.name]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "began\n"
        process.send_signal(number)
        rest, errors = process.communicate(timeout=60)
    if number == signal.SIGINT:
        assert (rest, errors, process.returncode) == ("ended\nProcessResult(done=1, failed=0)\n", "", 0)
    else:
        assert (rest, errors, process.returncode) == ("ended\n", "", -signal.SIGTERM)
    assert left(cluster, jobs, "interrupted") == 9


async def fail(queue: sl.AsyncQueue) -> None:
    async for _job in queue:
        raise LookupError


def test_async_loop_accepts_on_break_and_releases_on_exception(run: Run, cluster: sl.Cluster, jobs: sl.Topic) -> None:
    async def main() -> None:
        group = f"async-{asyncio.get_running_loop().__class__.__module__}"
        async for job in cluster.async_queue(jobs.name, group_id=group):
            if job.value == b"4":
                break
        with pytest.raises(LookupError):
            await fail(cluster.async_queue(jobs.name, group_id=group))
        async with cluster.async_queue(jobs.name, group_id=group) as queue:
            assert await take(queue, 5) == list(range(5, 10))
            assert await queue.next(0.1) is None

    run(main())


def test_async_workers_run_concurrently_and_retry_failed_jobs(run: Run, cluster: sl.Cluster, jobs: sl.Topic) -> None:
    async def main() -> None:
        group = f"tasks-{asyncio.get_running_loop().__class__.__module__}"
        tries: Counter[int] = Counter()
        waiting = 0

        async def handle(job: sl.QueueMessage) -> None:
            nonlocal waiting
            waiting += 1
            await async_until("five jobs are in work", lambda: waiting >= 5)
            tries[int(job.value)] += 1
            if job.value == b"7":
                raise ValueError

        queue = cluster.async_queue(jobs.name, group_id=group)
        worked = await queue.process(
            handle,
            workers=5,
            retries=1,
            backoff=0.05,
            dead_letter=f"{jobs.name}.dead",
            progress=lambda *counts: sum(counts) == 10 and queue.stop(),
        )
        assert worked == (9, 1)
        assert tries == Counter({number: 2 if number == 7 else 1 for number in range(10)})

    run(main())


def test_a_cancelled_run_releases_its_jobs(run: Run, cluster: sl.Cluster, jobs: sl.Topic) -> None:
    async def main() -> None:
        group = f"cancelled-{asyncio.get_running_loop().__class__.__module__}"
        began = asyncio.Event()

        async def handle(_job: sl.QueueMessage) -> None:
            began.set()
            await asyncio.Event().wait()

        working = asyncio.create_task(cluster.async_queue(jobs.name, group_id=group).run(handle, workers=3))
        await began.wait()
        working.cancel()
        with pytest.raises(asyncio.CancelledError):
            await working
        async with cluster.async_queue(jobs.name, group_id=group) as queue:
            assert await take(queue, 10) == list(range(10))

    run(main())
