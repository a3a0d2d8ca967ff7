"""With `acknowledgement="explicit"`, only `job.accept()` or the end of `with job:` finishes a job."""

import asyncio
from itertools import islice
from typing import Any

import pytest

import strandline as sl
from strandline.errors import InvalidRequestError

from .helpers import WAIT, fill


def explicit(cluster: sl.Cluster, topic: sl.Topic, count: int, prefix: str = "") -> Any:
    """Send `count` jobs, and return a queue with explicit acknowledgement whose group is named after the topic."""
    fill(cluster, topic, count)
    create = getattr(cluster, f"{prefix}queue")
    return create(topic.name, group_id=topic.name, acknowledgement="explicit", idle_timeout=WAIT)


def test_leaving_a_with_block_accepts_an_undecided_job(
    cluster: sl.Cluster, topic: sl.Topic, caplog: pytest.LogCaptureFixture
) -> None:
    with explicit(cluster, topic, 3) as queue:
        for job in islice(queue, 3):
            with job as same:
                assert (same is job, job.decided) == (True, False)
                if job.offset == 1:
                    job.reject()
    assert (queue.counts, "acknowledgement" in caplog.text) == ((2, 0, 1, 0), False)


@pytest.mark.parametrize(
    ("error", "deliveries"),
    [(LookupError(), 2), (GeneratorExit(), 2), (SystemExit(1), 2), (KeyboardInterrupt(), 1), (SystemExit(0), 1)],
    ids=repr,
)
def test_exception_in_a_with_block_releases_the_job(
    cluster: sl.Cluster, topic: sl.Topic, error: BaseException, deliveries: int
) -> None:
    with explicit(cluster, topic, 1) as queue, pytest.raises(type(error)), queue.next(WAIT):
        raise error
    with explicit(cluster, topic, 0) as queue:
        assert queue.next(WAIT).deliveries == deliveries


def test_loop_continues_after_catching_a_with_block_exception(cluster: sl.Cluster, topic: sl.Topic) -> None:
    seen = []
    with explicit(cluster, topic, 1) as queue:
        for job in islice(queue, 2):
            seen.append(job.deliveries)
            with pytest.raises(LookupError), job:
                raise LookupError
    assert (seen, queue.counts[:2]) == ([1, 2], (0, 2))


def test_advancing_the_loop_raises_until_the_job_is_decided(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with explicit(cluster, topic, 2) as queue:
        jobs = iter(queue)
        job = next(jobs)
        for _ in range(2):
            with pytest.raises(
                InvalidRequestError, match=r"offset=0.* is undecided: do the work inside `with message:`"
            ):
                next(jobs)
        assert job.accept()
        assert next(jobs).offset == 1
    assert queue.counts.accepted == 1


@pytest.mark.parametrize("count", [1, 2])
def test_ending_a_loop_does_not_accept_the_last_job(cluster: sl.Cluster, topic: sl.Topic, count: int) -> None:
    with explicit(cluster, topic, 1) as queue:
        for job in islice(queue, count):  # noqa: B007
            if count == 2:
                break
        again = queue.next(WAIT)
        assert (again.deliveries, job.accept(), again.decided) == (2, False, False)
    assert queue.counts.accepted == 0


def test_a_job_may_be_accepted_after_its_loop(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with explicit(cluster, topic, 1) as queue, next(iter(queue)):
        pass
    assert queue.counts == (1, 0, 0, 0)


def test_a_job_that_is_dropped_after_its_loop_goes_to_another_member(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with explicit(cluster, topic, 1) as queue:
        next(iter(queue))
        queue.stop()
        with explicit(cluster, topic, 0) as other:
            assert other.next(WAIT).deliveries == 2


def test_next_can_hold_several_jobs_and_run_accepts_automatically(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with explicit(cluster, topic, 3) as queue:
        batch = [queue.next(WAIT) for _ in range(2)]
        assert all(job.accept() for job in batch)
        assert queue.process(lambda _: queue.stop()) == (1, 0)
    assert queue.counts.accepted == 3


def test_async_loop_also_requires_explicit_acknowledgement(cluster: sl.Cluster, topic: sl.Topic) -> None:
    async def main() -> None:
        async with queue:
            async for job in queue:
                if job.offset == 0:
                    with job:
                        await asyncio.sleep(0)

    queue = explicit(cluster, topic, 2, "async_")
    with pytest.raises(InvalidRequestError, match=r"offset=1.* is undecided"):
        asyncio.run(main())
    assert queue.counts[:2] == (1, 1)


def test_unknown_acknowledgement_mode_is_rejected(cluster: sl.Cluster) -> None:
    with pytest.raises(ValueError, match='acknowledgement is "manual": it must be "explicit" or "implicit"'):
        cluster.queue("jobs", group_id="workers", acknowledgement="manual")  # type: ignore[arg-type]
