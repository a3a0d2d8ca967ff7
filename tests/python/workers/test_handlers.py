"""Handlers for `run` and `process`: unsupported types are rejected, futures are awaited, failures are retried."""

import asyncio
import functools
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import strandline as sl
from strandline._workers.rules import MAX_BACKOFF, Rules
from support.waiting import until

from .helpers import KINDS, WAIT, fill, queue_of, reader, work


async def awaited(_message: object) -> None:
    pass


def yields(_message: object) -> Iterator[None]:
    yield


class Awaited:
    async def __call__(self, _message: object) -> None:
        pass


@pytest.mark.parametrize("kind", ["process", "run"])
def test_threaded_workers_reject_handlers_whose_body_would_not_run(
    cluster: sl.Cluster, topic: sl.Topic, kind: str
) -> None:
    fill(cluster, topic, 3)
    hidden = [lambda message: awaited(message), lambda message: yields(message)]
    for handler in [awaited, functools.partial(awaited), Awaited(), yields, lambda: None, None, *hidden]:
        with pytest.raises(TypeError, match="handler"):
            work(cluster, topic, kind, handler, 3, retries=0)
    seen: list[Any] = []
    assert work(cluster, topic, kind, seen.append, 3) == (3, 0)
    assert [getattr(message, "deliveries", 1) for message in seen] == [1, 1, 1]


@pytest.mark.parametrize("kind", ["async process", "async run"])
def test_async_workers_call_a_sync_handler_once_per_message(cluster: sl.Cluster, topic: sl.Topic, kind: str) -> None:
    fill(cluster, topic, 3)
    seen: list[int] = []
    assert work(cluster, topic, kind, lambda message: seen.append(message.offset), 3) == (3, 0)
    assert seen == [0, 1, 2]


@pytest.mark.parametrize("kind", KINDS)
def test_future_returned_by_a_handler_determines_its_outcome(cluster: sl.Cluster, topic: sl.Topic, kind: str) -> None:
    fill(cluster, topic, 2)
    with ThreadPoolExecutor() as pool:
        options = {"retries": 0, "dead_letter": f"{topic.name}.dead"}
        assert work(cluster, topic, kind, lambda m: pool.submit(divmod, 1, m.offset), 2, **options) == (1, 1)


def test_future_that_resolves_to_a_coroutine_is_rejected(cluster: sl.Cluster, topic: sl.Topic) -> None:
    async def work(_: sl.QueueMessage) -> None: ...

    with ThreadPoolExecutor() as pool, pytest.raises(TypeError, match="threads cannot await"):
        queue_of(cluster, topic, 1).run(lambda job: pool.submit(work, job))


def test_future_returned_by_an_async_handler_is_awaited(cluster: sl.Cluster, topic: sl.Topic) -> None:
    async def main() -> Any:
        async def work(_: sl.QueueMessage) -> Any:
            return pool.submit(int, "no number")

        queue = queue_of(cluster, topic, 1, "async_")
        return await queue.process(work, retries=0, dead_letter=f"{topic.name}.dead", progress=lambda *_: queue.stop())

    with ThreadPoolExecutor() as pool:
        assert asyncio.run(main()) == (0, 1)


def test_future_raising_stop_iteration_counts_as_a_failed_attempt(cluster: sl.Cluster, topic: sl.Topic) -> None:
    async def main() -> Any:
        queue = queue_of(cluster, topic, 1, "async_")
        options: dict[str, Any] = {"retries": 0, "dead_letter": f"{topic.name}.dead"}
        return await queue.process(lambda _: pool.submit(next, iter(())), progress=lambda *_: queue.stop(), **options)

    with ThreadPoolExecutor() as pool:
        assert asyncio.run(main()) == (0, 1)


def test_handler_returning_unstarted_awaitable_or_generator_is_rejected(cluster: sl.Cluster, topic: sl.Topic) -> None:
    class Query:
        def __await__(self) -> Any:
            yield

    async def wrapped(_: sl.QueueMessage) -> Any:
        return (step for step in "abc")

    async def main() -> None:
        await queue_of(cluster, topic, 0, "async_").run(wrapped)

    with pytest.raises(TypeError, match="threads cannot await"):
        queue_of(cluster, topic, 1).run(lambda _: Query())
    with pytest.raises(TypeError, match="its body would never run"):
        asyncio.run(main())


@pytest.mark.parametrize("read", [lambda consumer: consumer.poll(timeout=0), iter])
def test_handler_cannot_poll_the_consumer_during_process(cluster: sl.Cluster, topic: sl.Topic, read: Any) -> None:
    queue_of(cluster, topic, 1).close()
    with (
        cluster.consumer(topic.name, auto_offset_reset="earliest", stop_at_end=True) as consumer,
        pytest.raises(sl.errors.InvalidRequestError, match="process is running on this consumer"),
    ):
        consumer.process(lambda _: read(consumer), retries=0)


@pytest.mark.parametrize("kind", KINDS)
def test_thousands_of_retries_are_supported(cluster: sl.Cluster, topic: sl.Topic, kind: str) -> None:
    fill(cluster, topic, 1)
    tries = iter(range(1100))

    def handle(_message: object) -> None:
        if next(tries, None) is not None:
            raise LookupError

    assert work(cluster, topic, kind, handle, 1, retries=2000, backoff=0.0) == (1, 0)


def test_backoff_is_capped_at_its_maximum() -> None:
    rules = Rules(print, workers=1, retries=2000, backoff=1.0)
    assert [rules.retry_delay(failures) for failures in (1, 2, 3, 2000)] == [1, 2, 4, MAX_BACKOFF]


@pytest.mark.parametrize("kind", ["run", "async run"])
def test_redelivered_job_runs_in_isolation_through_all_its_retries(
    cluster: sl.Cluster, topic: sl.Topic, kind: str
) -> None:
    fill(cluster, topic, 2)
    for _ in range(2):
        with cluster.queue(topic.name, group_id=topic.name) as queue:
            jobs: list[Any] = [queue.next(WAIT) for _ in range(2)]
            queue.stop()
            for job in jobs:
                job.release()
    tries: list[int] = []

    def handle(job: sl.QueueMessage) -> None:
        tries.append(job.offset)
        if len(tries) == 1:
            raise LookupError

    assert work(cluster, topic, kind, handle, 2, workers=2, backoff=0.5) == (2, 0)
    assert tries == [0, 0, 1]


def test_send_offsets_in_a_handler_commits_the_current_message(cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic, 3)
    committed = []

    def handle(_message: sl.Message) -> None:
        with producer.transaction() as tx:
            tx.send_offsets(consumer)
        committed.append(consumer.committed_offsets()[topic.name, 0].offset)

    with (
        reader(cluster, topic, enable_auto_commit=False) as consumer,
        cluster.producer(transactional_id=topic.name) as producer,
    ):
        consumer.process(handle, retries=0)
    assert committed == [1, 2, 3]


@pytest.mark.parametrize("end", ["cancelled", "raises", "aborts"])
def test_message_committed_by_a_transaction_is_not_reprocessed(cluster: sl.Cluster, topic: sl.Topic, end: str) -> None:
    queue_of(cluster, topic, 3).close()
    output, failures = cluster.create_topic(f"{topic.name}-out"), [ValueError()]

    async def main() -> None:
        options: dict[str, Any] = {"group_id": output.name, "auto_offset_reset": "earliest", "stop_at_end": True}
        async with (
            cluster.async_consumer(topic.name, **options) as consumer,
            cluster.async_producer(transactional_id=output.name) as producer,
        ):

            async def handle(message: sl.Message) -> None:
                fails = message.offset == 1 and failures and failures.pop()
                async with producer.transaction() as transaction:
                    await producer.send(output.name, message.value)
                    await transaction.send_offsets(consumer)
                    if fails and end == "aborts":
                        raise fails
                if fails and end == "raises":
                    raise fails
                if fails:
                    processing.cancel()
                    await asyncio.Event().wait()

            processing = asyncio.ensure_future(consumer.process(handle, order="partition", retries=1, backoff=0))
            await asyncio.gather(processing, return_exceptions=end == "cancelled")

    for _ in range(2):
        asyncio.run(main())
    until("all are there", lambda: output.scan().count() >= 3)
    assert output.scan().to_pyarrow()["value"].to_pylist() == [b"0", b"1", b"2"]
