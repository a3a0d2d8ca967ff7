"""Implicit acknowledgement in loops.

A job is accepted on the next iteration, and released if its loop ends early.
"""

import asyncio
import contextlib
import gc
import subprocess
import sys
import threading
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import islice, takewhile
from typing import Any

import pytest

import strandline as sl

from .helpers import WAIT, fail, fill, queue_of


def bar(items: Iterable[Any]) -> Iterator[Any]:
    """A pass-through generator, like tqdm's."""
    for item in items:  # noqa: UP028
        yield item


def work(job: sl.QueueMessage) -> int:
    if job.offset == 1:
        raise LookupError
    return 1


def stops(job: sl.QueueMessage) -> int:
    return next(iter([1][job.offset :]))


def is_first(job: sl.QueueMessage) -> bool:
    return job.offset == 0


class Wrapper:
    """An iterator that wraps another iterator.

    With `is_cycle`, it references itself, so only the garbage collector can free it.
    """

    def __init__(self, items: Iterable[Any], *, is_cycle: bool) -> None:
        self.items, self.cycle = iter(items), is_cycle and self

    def __iter__(self) -> Wrapper:
        return self

    def __next__(self) -> Any:
        return next(self.items)


def loop(code: str, queue: Any, **names: object) -> None:
    """Run `code` as a function body, suppressing the `LookupError` that `work` raises."""
    body = "".join(f"        {line}\n" for line in code.splitlines())
    scope = {**globals(), "contextlib": contextlib, "islice": islice, "takewhile": takewhile, **names}
    exec(f"def main(queue):\n    with contextlib.suppress(LookupError):\n{body}", scope)
    scope["main"](queue)


@pytest.mark.parametrize(
    "code",
    [
        "sum(work(job) for job in queue)",
        "sum(map(work, bar(queue)))",
        "jobs = enumerate(queue)\nfor _, job in jobs: work(job)",
        "jobs = iter(queue)\nwhile True: work(next(jobs))",
        "for job in bar(queue): work(job)",
        "for job in takewhile(is_first, queue): pass",
        "for _ in map(stops, queue): pass",
        "for job in Wrapper(queue, is_cycle=True): work(job)",
        "list(islice(queue, 2))",
    ],
)
def test_failed_job_is_redelivered_with_a_higher_delivery_count(
    cluster: sl.Cluster, topic: sl.Topic, code: str
) -> None:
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
        "for job in bar(queue): break",
        "jobs = iter(queue)\nfor job in jobs: break",
        "for job in islice(queue, 1): pass",
    ],
)
def test_loop_that_ends_early_releases_its_last_job_with_a_warning(
    cluster: sl.Cluster, topic: sl.Topic, code: str, caplog: pytest.LogCaptureFixture
) -> None:
    with queue_of(cluster, topic, 1) as queue:
        loop(code, queue)
    assert queue.counts[:2] == (0, 1)
    assert "offset 0 is not accepted" in caplog.text


def test_job_of_a_broken_loop_is_released_although_it_is_still_referenced(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with queue_of(cluster, topic, 1) as queue, queue_of(cluster, topic, 0) as other:
        for job in queue:  # noqa: B007
            break
        queue.stop()
        assert other.next(WAIT).offset == job.offset


def test_with_block_keeps_a_job_after_its_loop(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with queue_of(cluster, topic, 1) as queue, next(iter(queue)):
        assert queue.next(0) is None
    assert queue.counts[:2] == (1, 0)


def test_interrupt_through_a_generator_does_not_count_as_a_delivery(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with pytest.raises(KeyboardInterrupt), queue_of(cluster, topic, 1) as queue:
        loop("for job in bar(queue): raise KeyboardInterrupt", queue)
    with queue_of(cluster, topic, 0) as queue:
        assert queue.next().deliveries == 1


@pytest.mark.parametrize("code", ["next(iter(queue))", "list(islice(queue, 1))[0]", "next(job for job in queue)"])
def test_job_taken_without_a_loop_stays_undecided(cluster: sl.Cluster, topic: sl.Topic, code: str) -> None:
    with queue_of(cluster, topic, 1) as queue:
        job = eval(code, {"queue": queue, "islice": islice})
        assert not job.decided
        is_in_time = job.accept()
    assert queue.counts.accepted == is_in_time


def test_failed_job_is_redelivered_with_gc_disabled(cluster: sl.Cluster, topic: sl.Topic) -> None:
    gc.disable()
    try:
        with queue_of(cluster, topic, 2) as queue:
            loop("for number, job in enumerate(queue): work(job)", queue)
            job = queue.next(WAIT)
    finally:
        gc.enable()
    assert (job.offset, job.deliveries) == (1, 2)


def test_the_first_implicit_acceptance_logs_how_to_be_explicit(
    cluster: sl.Cluster, topic: sl.Topic, caplog: pytest.LogCaptureFixture
) -> None:
    for code, lines in [("job.accept()", 0), ("pass", 1), ("pass", 1)]:
        with queue_of(cluster, topic, 2) as queue:
            loop(f"for job in islice(queue, 2): {code}", queue)
        assert caplog.text.count('acknowledgement="explicit"') == lines


def test_handing_jobs_to_a_pool_is_allowed_and_installs_no_excepthook(cluster: sl.Cluster, topic: sl.Topic) -> None:
    hook = threading.excepthook
    with ThreadPoolExecutor(1) as pool, queue_of(cluster, topic, 3) as queue:
        loop("for job in islice(queue, 3): pool.submit(str, job)", queue, pool=pool)
    assert (queue.counts.accepted, threading.excepthook) == (2, hook)


def test_break_releases_the_last_job_of_an_async_loop(cluster: sl.Cluster, topic: sl.Topic) -> None:
    async def main() -> None:
        async with queue:
            async for job in queue:
                if job.offset == 1:
                    break

    queue = queue_of(cluster, topic, 2, "async_")
    asyncio.run(main())
    assert queue.counts[:2] == (1, 1)


@pytest.mark.parametrize("prefix", ["", "async_"])
@pytest.mark.parametrize(("decision", "worked"), [("accept", (2, 0)), ("reject", (1, 1)), ("release", (2, 0))])
def test_run_counts_reflect_the_handlers_explicit_decisions(
    cluster: sl.Cluster, topic: sl.Topic, prefix: str, decision: str, worked: tuple[int, int]
) -> None:
    queue, calls = queue_of(cluster, topic, 2, prefix), []

    def handler(job: sl.QueueMessage) -> None:
        calls.append(job.offset)
        if len(calls) == 1:
            getattr(job, decision)()
        if len(calls) == 2 + (decision == "release"):
            queue.stop()

    async def main() -> Any:
        return await queue.process(handler)

    assert (asyncio.run(main()) if prefix else queue.process(handler)) == worked


def test_job_is_dead_lettered_despite_lost_fetch_responses(cluster: sl.Cluster, topic: sl.Topic) -> None:
    letters = cluster.create_topic(f"{topic.name}.dead")
    cluster.admin().alter_configs(group_id=topic.name, set={"share.delivery.count.limit": "2"})
    with queue_of(cluster, topic, 1) as queue:
        queue.next()
    queue = cluster.queue(topic.name, group_id=topic.name, idle_timeout=WAIT, client_id=topic.name, retry_backoff_ms=1)
    cluster.brokers[0].lose_responses("ShareFetch", times=6, client_id=topic.name)
    assert queue.process(work, dead_letter=letters.name, progress=lambda *_: queue.stop()) == (0, 1)
    assert letters.record_count == 1


def test_commit_after_process_preserves_completed_messages(cluster: sl.Cluster, topic: sl.Topic) -> None:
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


def test_stored_iterator_releases_the_job_when_the_body_raises(cluster: sl.Cluster, topic: sl.Topic) -> None:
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
    assert queue.counts[:2] == (0, 2)


def test_stored_async_iterator_releases_the_job_when_the_body_raises(cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic, 1)

    async def main() -> int:
        async with cluster.async_queue(topic.name, group_id=topic.name, idle_timeout=WAIT) as queue:
            jobs = aiter(queue)
            with pytest.raises(LookupError):  # noqa: PT012
                async for job in jobs:
                    fail(job)
            return (await anext(jobs)).deliveries

    assert asyncio.run(main()) == 2


ITERATOR_IN_A_GLOBAL = """
import sys, strandline as sl
messages = iter(sl.connect(sys.argv[1]).queue(sys.argv[2], group_id=sys.argv[2]))
next(messages)
"""


def test_iterator_in_a_global_is_dropped_quietly_at_exit(cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic, 1)
    command = [sys.executable, "-c", ITERATOR_IN_A_GLOBAL, cluster.bootstrap_servers, topic.name]
    program = subprocess.run(command, capture_output=True, text=True, timeout=WAIT, check=True)
    assert "Traceback" not in program.stderr
    with cluster.queue(topic, group_id=topic.name) as queue, queue.next(WAIT) as redelivered:
        assert redelivered.offset == 0
