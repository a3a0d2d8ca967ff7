"""Loops accept no job that they have not finished, and a job is not lost with the responses of its fetches."""

import asyncio
import contextlib
import gc
import multiprocessing
import multiprocessing.pool
import threading
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from functools import partial
from itertools import islice, takewhile
from typing import Any

import pytest

import strandline as sl

from .helpers import WAIT, fail, fill, queue_of


def lag(cluster: sl.Cluster, topic: sl.Topic) -> int:
    return cluster.group(topic.name).jobs()[topic.name, 0].lag


def bar(items: Iterable[Any]) -> Iterator[Any]:
    """A generator like that of tqdm."""
    for item in items:  # noqa: UP028
        yield item


def work(job: sl.Job) -> int:
    if job.offset == 1:
        raise LookupError
    return 1


def stops(job: sl.Job) -> int:
    return next(iter([1][job.offset :]))


def is_first(job: sl.Job) -> bool:
    return job.offset == 0


class Worker:
    async def later(self, _: object = None) -> None:
        pass

    def lazy(self, job: object) -> Iterator[object]:
        yield job

    __call__ = later


def loop(code: str, queue: Any, **names: object) -> None:
    """Run the code as the body of a function, which catches the exception of its work."""
    body = "".join(f"        {line}\n" for line in code.splitlines())
    scope = {**globals(), "contextlib": contextlib, "islice": islice, "wait": wait, **names}
    scope |= {"partial": partial, "takewhile": takewhile, "self": Worker(), "later": Worker().later}
    exec(f"def main(queue):\n    with contextlib.suppress(LookupError):\n{body}", scope)
    scope["main"](queue)


@pytest.mark.parametrize(
    "code",
    [
        "sum(work(job) for job in queue)",
        "[work(job) for job in queue]",
        "for job in (job for job in queue if job.value): work(job)",
        "sum(work(job) for job in bar(queue))",
        "sum(map(work, bar(queue)))",
        "sum(map(work, (job for job in queue)))",
        "results = map(work, queue)\nsum(results)",
        "jobs = enumerate(queue)\nfor _, job in jobs: work(job)",
        "jobs = iter(queue)\nwhile True: work(next(jobs))",
        "for job in bar(queue): work(job)",
        "for _ in map(work, bar(queue)): pass",
        "with pytest.raises(LookupError):\n    for _ in (work(job) for job in queue): pass",
        "for job in takewhile(is_first, queue): pass",
        "for job in takewhile(is_first, islice(queue, 5)): pass",
        "[job for job in islice(takewhile(is_first, queue), 5)]",
        "list(takewhile(is_first, queue))",
        "for job, _ in zip(queue, range(1)): pass",
        "for _ in map(stops, queue): pass",
        "for _ in map(stops, islice(queue, 5)): pass",
        "list(map(stops, queue))",
    ],
)
def test_a_failed_job_comes_again_and_loses_a_delivery(cluster: sl.Cluster, topic: sl.Topic, code: str) -> None:
    with queue_of(cluster, topic, 2) as queue:
        loop(code, queue)
        gc.collect()
        job = queue.next(WAIT)
        assert (job.offset, job.deliveries) == (1, 2)


@pytest.mark.parametrize(
    "code",
    [
        "for job in queue: break",
        "for job in queue: return job",
        "for job in queue:\n    try: 1 / 0\n    except ZeroDivisionError: break",
        "for job in queue:\n    with contextlib.nullcontext(): break",
        "for _, job in enumerate(queue): break",
        "jobs = iter(queue)\nfor job in jobs: break",
        "for job in bar(bar(queue)): break",
        "for job in (job for job in queue): break",
        "for _ in zip(range(1), queue): pass",
        "jobs = islice(queue, 1)\nfor job in jobs: pass",
        "[work(job) for job in islice(queue, 1)]",
        "[work(job) for _, job in zip(range(1), queue)]",
        "sum(work(job) for job in islice(queue, 1))",
        "any(work(job) for job in queue)",
        "next((job for job in queue), None)",
        "next(iter(queue))",
        "list(islice(queue, 1))",
        "for _ in map(work, islice(queue, 1)): pass",
        "list(map(work, islice(queue, 1)))",
        "list(zip(range(1), queue))",
        "next(map(work, queue))",
        "for job in takewhile(is_first, queue): break",
        "for job in islice(takewhile(is_first, queue), 1): pass",
    ],
)
def test_a_loop_that_ends_in_order_accepts_its_last_job(
    cluster: sl.Cluster, topic: sl.Topic, code: str, caplog: pytest.LogCaptureFixture
) -> None:
    with queue_of(cluster, topic, 1) as queue:
        loop(code, queue)
    assert (queue.counts.accepted, "is not accepted" in caplog.text) == (1, False)


def test_a_job_that_may_be_done_is_repeated_with_a_warning(
    cluster: sl.Cluster, topic: sl.Topic, caplog: pytest.LogCaptureFixture
) -> None:
    with queue_of(cluster, topic, 1) as queue:
        loop("jobs = enumerate(queue)\nfor _ in jobs: break", queue)
    assert (queue.counts.released, "offset 0 is not accepted" in caplog.text) == (1, True)


def test_an_interrupt_through_a_generator_uses_up_no_delivery(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with pytest.raises(KeyboardInterrupt), queue_of(cluster, topic, 1) as queue:
        loop("for job in bar(queue): raise KeyboardInterrupt", queue)
    with queue_of(cluster, topic, 0) as queue:
        assert queue.next().deliveries == 1


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
@pytest.mark.parametrize(
    "body",
    [
        "pool.submit(work, job); wait([pool.submit(int)])",
        "kept.append(pool.submit(work, job)); wait(kept)",
        "future = pool.submit(lambda: work(job)); wait([future])",
        "thread = threading.Thread(target=work, args=(job,)); thread.start(); thread.join()",
    ],
)
def test_a_loop_whose_work_has_failed_elsewhere_is_refused(cluster: sl.Cluster, topic: sl.Topic, body: str) -> None:
    with ThreadPoolExecutor(1) as pool, queue_of(cluster, topic, 3) as queue:
        code = f"for job in queue:\n    assert job.offset < 2\n    {body}"
        with pytest.raises(TypeError, match="before it is done"):
            loop(code, queue, pool=pool, kept=[])
    assert lag(cluster, topic) >= 2


@pytest.mark.parametrize(
    "body",
    [
        "with contextlib.suppress(LookupError): (future := pool.submit(work, job)).result()",
        "future = pool.submit(work, job); future.exception()",
        "pool.submit(work, job); job.accept()",
        "pool.submit(str, job.offset)",
        "pool.submit(str, job.value).result()",
        "future = pool.submit(str, job.value); print(); future.result()",
        "kept = [pool.submit(str, job.value)]; wait(kept)",
        "[it.result() for it in [pool.submit(str, part) for part in job.value]]",
        "done = threading.Event(); pool.submit(lambda _: done.set(), job.value); done.wait()",
        "if job.offset: pool.submit(str, job.value); job.accept()",
        "asyncio.run(later(job))",
        "list(self.lazy(job))",
        "asyncio.run(later(job)) if job else later(job)",
        "if not job: later(job)\n    else: asyncio.run(later(job))",
        "with ThreadPoolExecutor() as own: own.submit(str, job)",
    ],
)
def test_a_loop_may_handle_the_failures_of_its_pool(cluster: sl.Cluster, topic: sl.Topic, body: str) -> None:
    with ThreadPoolExecutor(1) as pool, queue_of(cluster, topic, 3) as queue:
        loop(f"for job in islice(queue, 3):\n    {body}", queue, pool=pool)
    assert queue.counts.accepted == 3


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize(
    "code",
    [
        "[pool.submit(str, job.value) for job in jobs]",
        "{pool.submit(str, job.value.decode()): job.offset for job in jobs}",
        "[pool.submit(str, job.value if job.value else job.key) for job in jobs]",
        "for job in jobs: later(job.key if job.key else job.value)",
        "for job in jobs: number = int(job.value); kept.append(pool.submit(str, number)); print(number)",
        "for job in jobs: later(job)",
        "for job in jobs: later(job.value)",
        "for job in jobs: self(job)",
        "for job in jobs: self.later(job)",
        "for job in jobs: self.lazy(job=job)",
        "own = partial(later)\nfor job in jobs:\n    if job.value: own(job)",
    ],
)
def test_a_loop_that_does_not_wait_for_its_work_is_refused(cluster: sl.Cluster, topic: sl.Topic, code: str) -> None:
    queue = queue_of(cluster, topic, 2)
    with ThreadPoolExecutor(1) as pool, queue, pytest.raises(TypeError, match="the loop "):
        loop(code, queue, jobs=islice(queue, 2), pool=pool, kept=[])
    assert queue.counts.accepted == 0


@pytest.mark.parametrize("then", ["", ".add_done_callback(id)"])
def test_a_loop_that_may_only_notify_a_pool_gets_a_warning(
    cluster: sl.Cluster, topic: sl.Topic, caplog: pytest.LogCaptureFixture, then: str
) -> None:
    with ThreadPoolExecutor(1) as pool, queue_of(cluster, topic, 3) as queue:
        loop(f"for job in islice(queue, 3): pool.submit(str, job.value){then}", queue, pool=pool)
    assert queue.counts.accepted == 3
    assert caplog.text.count("accepts the job without waiting") == 1


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_an_async_loop_without_await_is_refused(cluster: sl.Cluster, topic: sl.Topic) -> None:
    async def main(worker: Any) -> None:
        async with queue_of(cluster, topic, 2, "async_") as queue:
            async for job in queue:
                assert job.offset == 0
                worker.later(job)

    with pytest.raises(TypeError, match="an async def or a generator"):
        asyncio.run(main(Worker()))
    assert lag(cluster, topic) == 2


@pytest.mark.parametrize("prefix", ["", "async_"])
@pytest.mark.parametrize(("decision", "worked"), [("accept", (2, 0)), ("reject", (1, 1)), ("release", (2, 0))])
def test_run_counts_what_the_handler_has_decided(
    cluster: sl.Cluster, topic: sl.Topic, prefix: str, decision: str, worked: tuple[int, int]
) -> None:
    queue, calls = queue_of(cluster, topic, 2, prefix), []

    def handler(job: sl.Job) -> None:
        calls.append(job.offset)
        if len(calls) == 1:
            getattr(job, decision)()
        if len(calls) == 2 + (decision == "release"):
            queue.stop()

    async def main() -> Any:
        return await queue.run(handler)

    assert (asyncio.run(main()) if prefix else queue.run(handler)) == worked


@pytest.mark.parametrize("keeps", [False, True])
def test_a_loop_whose_task_has_failed_is_refused(cluster: sl.Cluster, topic: sl.Topic, keeps: bool) -> None:
    async def later(job: sl.Job) -> None:
        work(job)

    async def main() -> None:
        tasks = []
        async with queue_of(cluster, topic, 3, "async_") as queue:
            async for job in queue:
                assert job.offset < 2
                tasks.append(asyncio.create_task(later(job)))
                if not keeps:
                    tasks.clear()
                await asyncio.sleep(0)

    with pytest.raises(TypeError, match="that has failed"):
        asyncio.run(main())
    # Otherwise asyncio reports the task during another test.
    gc.collect()
    assert lag(cluster, topic) == 2


def test_a_job_whose_fetches_are_lost_reaches_the_dead_letters(cluster: sl.Cluster, topic: sl.Topic) -> None:
    letters = cluster.create_topic(f"{topic.name}.dead")
    cluster.admin().alter_configs(group=topic.name, set={"share.delivery.count.limit": "2"})
    with queue_of(cluster, topic, 1) as queue:
        queue.next()
    queue = cluster.queue(topic.name, group_id=topic.name, idle_timeout=WAIT, client_id=topic.name, retry_backoff_ms=1)
    cluster.brokers[0].lose_responses("ShareFetch", times=6, client_id=topic.name)
    assert queue.run(work, dead_letter=letters.name, progress=lambda *_: queue.stop()) == (0, 1)
    assert letters.record_count == 1


def test_a_commit_after_process_keeps_the_done_messages(cluster: sl.Cluster, topic: sl.Topic) -> None:
    queue_of(cluster, topic, 3).close()
    options: dict[str, Any] = {"group_id": topic.name, "auto_offset_reset": "earliest", "stop_at_end": True}
    has_begun, again = threading.Barrier(3, timeout=WAIT), []
    with cluster.consumer(topic.name, **options) as consumer:
        with pytest.raises(LookupError):
            consumer.process(lambda message: (has_begun.wait(), work(message)), workers=3, retries=0)
        consumer.commit()
    with cluster.consumer(topic.name, **options) as consumer:
        consumer.process(lambda message: again.append(message.offset))
    assert again == [1]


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

        async with cluster.async_queue(topic.name, group_id=topic.name, idle_timeout=WAIT) as queue:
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
                queue = cluster.queue(topic.name, group_id=topic.name, idle_timeout=WAIT)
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


@pytest.mark.parametrize("way", ["timer", "list", "partial", "thread", "to_thread"])
def test_a_loop_that_passes_its_job_on_is_refused(cluster: sl.Cluster, topic: sl.Topic, way: str) -> None:
    ended = threading.Lock()

    def work(_: sl.Job) -> None:
        with ended:
            pass

    async def main() -> None:
        tasks = []
        with ThreadPoolExecutor() as pool, ended:
            async with queue_of(cluster, topic, 2, "async_") as queue:
                async for job in queue:
                    assert job.offset == 0
                    if way == "timer":
                        threading.Timer(0, work, args=(job,)).start()
                    elif way == "list":
                        threading.Thread(target=work, args=[job]).start()
                    elif way == "partial":
                        pool.submit(partial(work, job))
                    elif way == "thread":
                        threading.Thread(target=partial(work, job)).start()
                    else:
                        tasks.append(asyncio.create_task(asyncio.to_thread(work, job)))

    with pytest.raises(TypeError, match="before it is done"):
        asyncio.run(main())


def test_a_kept_iterator_releases_the_job_of_a_body_that_raises(cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic, 1)
    with cluster.queue(topic.name, group_id=topic.name, idle_timeout=WAIT) as queue:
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
        async with cluster.async_queue(topic.name, group_id=topic.name, idle_timeout=WAIT) as queue:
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
