"""The rules of `run` and `process`, one situation each: wrong handlers, crashes, dead letters, rebalances."""

import asyncio
import functools
import multiprocessing.pool
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import strandline as sl
from strandline._schedule import LONGEST, Schedule
from support.soak import TIMES

KINDS = ["process", "async process", "run", "async run"]
WAIT = 60
ROUNDS = 30 * TIMES**2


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


async def awaited(_message: object) -> None:
    pass


def yields(_message: object) -> Iterator[None]:
    yield


class Awaited:
    async def __call__(self, _message: object) -> None:
        pass


@pytest.mark.parametrize("kind", ["process", "run"])
def test_threads_refuse_handlers_whose_body_would_not_run(cluster: sl.Cluster, topic: sl.Topic, kind: str) -> None:
    fill(cluster, topic, 3)
    hidden = [lambda message: awaited(message), lambda message: yields(message)]
    for handler in [awaited, functools.partial(awaited), Awaited(), yields, lambda: None, None, *hidden]:
        with pytest.raises(TypeError, match="handler"):
            work(cluster, topic, kind, handler, 3, retries=0)
    seen: list[Any] = []
    assert work(cluster, topic, kind, seen.append, 3) == (3, 0)
    assert [getattr(message, "deliveries", 1) for message in seen] == [1, 1, 1]


@pytest.mark.parametrize("kind", ["async process", "async run"])
def test_an_event_loop_calls_a_plain_handler_once(cluster: sl.Cluster, topic: sl.Topic, kind: str) -> None:
    fill(cluster, topic, 3)
    seen: list[int] = []
    assert work(cluster, topic, kind, lambda message: seen.append(message.offset), 3) == (3, 0)
    assert seen == [0, 1, 2]


@pytest.mark.parametrize("kind", KINDS)
def test_a_returned_future_is_part_of_the_handler(cluster: sl.Cluster, topic: sl.Topic, kind: str) -> None:
    fill(cluster, topic, 2)
    with ThreadPoolExecutor() as pool:
        options = {"retries": 0, "dead_letter": f"{topic.name}.dead"}
        assert work(cluster, topic, kind, lambda m: pool.submit(divmod, 1, m.offset), 2, **options) == (1, 1)


def test_loops_that_would_accept_jobs_early_are_refused(cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic, 3)
    go = threading.Event()

    def slow(_job: sl.Job) -> None:
        go.wait(WAIT)

    def submits(queue: sl.Queue) -> None:
        for job in queue:
            pool.submit(slow, job)

    def starts(queue: sl.Queue) -> None:
        for job in queue:
            threading.Thread(target=slow, args=(job,)).start()

    async def gathers() -> None:
        async def wait(_job: sl.Job) -> None:
            await asyncio.Event().wait()

        async with cluster.async_queue(topic.name, group_id=topic.name, idle_timeout=1) as queue:
            await asyncio.gather(*[asyncio.create_task(wait(job)) async for job in queue])

    loops: list[Callable[[sl.Queue], object]] = [
        lambda queue: pool.map(slow, queue),
        lambda queue: pool.map(slow, (job for job in queue)),
        lambda queue: threads.map(slow, queue),
        lambda queue: list(threads.imap(slow, queue)),
        lambda _: asyncio.run(gathers()),
        submits,
        starts,
    ]
    with ThreadPoolExecutor(4) as pool, multiprocessing.pool.ThreadPool(1) as threads:
        try:
            for loop in loops:
                queue = cluster.queue(topic.name, group_id=topic.name, idle_timeout=1)
                with pytest.raises(TypeError, match=r"before it is done: use queue\.run"), queue:
                    loop(queue)
        finally:
            go.set()
        with cluster.queue(topic.name, group_id=topic.name) as queue:
            kept = []
            for job in queue:
                kept.append(job)
                pool.submit(slow, job).result()
                if len(kept) == 3:
                    break
    assert [(job.offset, job.deliveries) for job in kept] == [(0, 1), (1, 1), (2, 1)]


@pytest.mark.parametrize("stop", [KeyboardInterrupt, SystemExit])
def test_an_interrupted_loop_uses_up_no_delivery(cluster: sl.Cluster, topic: sl.Topic, stop: type[Exception]) -> None:
    fill(cluster, topic, 2)
    seen = []

    def loop() -> None:
        with cluster.queue(topic.name, group_id=topic.name, idle_timeout=WAIT) as queue:
            for job in queue:
                seen.append((job.offset, job.deliveries))
                raise stop

    for _ in range(7):
        with pytest.raises(stop):
            loop()
    assert seen == [(0, 1)] * 7


@pytest.mark.soak
def test_a_job_that_is_accepted_before_close_stays_done(cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic, ROUNDS)
    for offset in range(ROUNDS):
        with cluster.queue(topic.name, group_id=topic.name) as queue:
            job = queue.next(WAIT)
            assert job is not None
            assert (job.offset, job.deliveries, job.accept()) == (offset, 1, True)
        assert queue.counts == (1, 0, 0, 0)


KILLED = """
import os, sys, threading, strandline as sl
has_begun = threading.Semaphore(0)
def handle(job):
    if job.offset == 1:
        os._exit(9)
    if job.deliveries < 3:
        # These are in work at each crash, until they run alone.
        threading.Event().wait()
    os.write(1, b"%d\\n" % job.offset)
queue = sl.connect(sys.argv[1]).queue(sys.argv[2], group_id=sys.argv[2])
queue.run(handle, workers=4, dead_letter=sys.argv[2] + ".dead", progress=lambda done, failed: failed and queue.stop())
"""


def test_a_job_that_kills_its_worker_takes_no_other_with_it(cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic, 6)
    done: list[int] = []
    codes = []
    for _ in range(5):
        command = [sys.executable, "-c", KILLED, cluster.bootstrap_servers, topic.name]
        worker = subprocess.run(command, capture_output=True, timeout=WAIT, check=False)
        done += map(int, worker.stdout.split())
        codes.append(worker.returncode)
        until(lambda: not cluster.group(topic.name).jobs()[sl.TopicPartition(topic.name, 0)].locked)
    assert codes == [9, 9, 9, 9, 0]
    work(cluster, topic, "run", lambda job: done.append(job.offset), 5 - len(done))
    assert sorted(done) == [0, 2, 3, 4, 5]
    [letter] = letters(cluster, f"{topic.name}.dead")
    assert (letter.value, dict(letter.headers)["__dlq.errors.delivery.count"]) == (b"1", b"5")


@pytest.mark.parametrize("kind", ["run", "async run"])
def test_jobs_that_their_handler_gives_up_are_dead_letters(cluster: sl.Cluster, topic: sl.Topic, kind: str) -> None:
    fill(cluster, topic, 2)
    dead = f"{topic.name}.dead"
    # The first is rejected once, and the second released four times.
    worked = work(cluster, topic, kind, lambda job: job.release() if job.offset else job.reject(), 2, dead_letter=dead)
    assert worked == (0, 2)
    assert sorted(letter.value or b"" for letter in letters(cluster, dead)) == [b"0", b"1"]
    assert cluster.group(topic.name).jobs() == {(topic.name, 0): (2, 0, 0, 0, 2)}


@pytest.mark.parametrize("kind", KINDS)
def test_a_large_dead_letter_is_cut_and_sent_back_whole(cluster: sl.Cluster, topic: sl.Topic, kind: str) -> None:
    dead = cluster.create_topic(f"{topic.name}.dead", max_message_bytes=2000).name
    large = b"x" * 3000
    sent = [(b"k", large, [("h", b"v")]), (b"k", b"v", [("h", large)]), (large, b"v", []), (b"k", b"v", [("h", b"v")])]
    with cluster.producer() as producer:
        for key, value, headers in sent:
            producer.send(topic.name, value, key=key, headers=headers)

    def fail(_message: object) -> None:
        raise ValueError("\udc80")

    assert work(cluster, topic, kind, fail, 4, retries=0, dead_letter=dead) == (0, 4)
    found = sorted(letters(cluster, dead), key=lambda letter: dict(letter.headers)["__dlq.errors.offset"] or b"")
    omitted = [dict(letter.headers).get("__dlq.errors.omitted") for letter in found]
    assert omitted == [b"value", b"value,headers", b"value,headers,key,message", None]
    assert cluster.group(topic.name).redrive(dead) == (4, 0)
    again = [(message.key, message.value, list(message.headers)) for message in letters(cluster, topic.name)[4:]]
    assert sorted(again) == sorted(sent)


@pytest.mark.parametrize("kind", KINDS)
def test_any_number_of_retries_works(cluster: sl.Cluster, topic: sl.Topic, kind: str) -> None:
    fill(cluster, topic, 1)
    tries = iter(range(1100))

    def handle(_message: object) -> None:
        if next(tries, None) is not None:
            raise LookupError

    assert work(cluster, topic, kind, handle, 1, retries=2000, backoff=0.0) == (1, 0)


def test_the_backoff_stays_at_its_longest() -> None:
    schedule: Schedule[Any] = Schedule(1.0)
    schedule.add(None)
    for number in range(2000):
        task = schedule.next(number * LONGEST)
        assert task is not None
        schedule.again(task, number * LONGEST)
    assert schedule.rest(1999 * LONGEST) == LONGEST


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_member_with_its_last_messages_takes_part_in_rebalances(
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
        # The first message of each partition fails until the rebalance, and the others are done.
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
    fill(cluster, topic, 2)
    with reader(cluster, topic, max_poll_interval_ms=1000) as consumer:
        # Together the handlers take longer than the interval.
        assert consumer.process(lambda _: threading.Event().wait(0.8)) == (2, 0)


def test_a_long_job_keeps_its_member_and_its_lock(cluster: sl.Cluster, new_topic: Callable[..., sl.Topic]) -> None:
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


def test_a_consumer_keeps_what_is_done_if_it_stops_before_a_message(cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic, 5)
    partition = sl.TopicPartition(topic.name, 0)
    cluster.admin().alter_offsets(topic.name, {partition: sl.types.CommittedOffset(1, "done:1-2")})

    def stop(_partitions: object) -> None:
        consumer.position(partition)
        consumer.pause([partition])
        consumer.close()

    with reader(cluster, topic) as consumer:
        consumer.subscribe([topic.name], on_assign=stop)
        assert consumer.process(print) == (0, 0)
    seen: list[int] = []
    work(cluster, topic, "process", lambda message: seen.append(message.offset), 2)
    assert seen == [1, 4]


SIGNALLED = """
import asyncio, sys, strandline as sl
client, topic, kind = sl.connect(sys.argv[1]), sys.argv[2], sys.argv[3]
def handle(message):
    print(message.offset, flush=True)
    sys.stdin.readline()
async def later(message):
    await asyncio.to_thread(handle, message)
options = {"group_id": topic, "auto_offset_reset": "earliest"}
if kind == "process":
    client.consumer(topic, **options).process(handle)
elif kind == "async process":
    asyncio.run(client.async_consumer(topic, **options).process(later))
else:
    asyncio.run(client.async_queue(topic, **options).run(later))
"""


@pytest.mark.parametrize("kind", ["process", "async process", "async run"])
def test_sigterm_commits_what_is_done(cluster: sl.Cluster, topic: sl.Topic, kind: str) -> None:
    fill(cluster, topic, 3)
    command = [sys.executable, "-c", SIGNALLED, cluster.bootstrap_servers, topic.name, kind]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "0\n"
        process.send_signal(signal.SIGTERM)
        rest, _ = process.communicate("", timeout=WAIT)
    assert process.returncode == -signal.SIGTERM
    assert cluster.group(topic.name).lag()[sl.TopicPartition(topic.name, 0)].committed == 1 + len(rest.split())
