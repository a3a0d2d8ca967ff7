"""Work that a handler only starts, topics that are deleted under a worker, and the broker's dead letters."""

import asyncio
import contextlib
import multiprocessing
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import pytest

import strandline as sl
from support.waiting import until


def queue_of(cluster: sl.Cluster, topic: sl.Topic, count: int, prefix: str = "") -> Any:
    with cluster.producer() as producer:
        for number in range(count):
            producer.send(topic.name, str(number), headers=[("tenant", b"acme")])
    return getattr(cluster, f"{prefix}queue")(topic.name, group_id=topic.name, idle_timeout=60)


def test_a_future_of_a_coroutine_is_refused(cluster: sl.Cluster, topic: sl.Topic) -> None:
    async def work(_: sl.Job) -> None: ...

    with ThreadPoolExecutor() as pool, pytest.raises(TypeError, match="threads cannot await"):
        queue_of(cluster, topic, 1).run(lambda job: pool.submit(work, job))


def test_the_future_of_an_async_handler_is_awaited(cluster: sl.Cluster, topic: sl.Topic) -> None:
    async def main() -> Any:
        async def work(_: sl.Job) -> Any:
            return pool.submit(int, "no number")

        queue = queue_of(cluster, topic, 1, "async_")
        return await queue.run(work, retries=0, progress=lambda *_: queue.stop())

    with ThreadPoolExecutor() as pool:
        assert asyncio.run(main()) == (0, 1)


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


@pytest.mark.parametrize("reset", ["earliest", "none"])
def test_a_position_is_not_used_in_a_topic_that_was_created_again(
    cluster: sl.Cluster, topic: sl.Topic, reset: str
) -> None:
    def fill(values: str) -> None:
        with cluster.producer() as producer:
            for value in values:
                producer.send(topic.name, value)

    def read(count: int) -> str:
        values: list[bytes] = []
        until(
            "they arrive", lambda: values.extend(it.value for it in consumer.poll(timeout=0.1)) or len(values) >= count
        )
        return b"".join(values).decode()

    fill("abc")
    name = sl.TopicPartition(topic.name, 0)
    with cluster.consumer(auto_offset_reset=reset, allow_auto_create_topics=False) as consumer:
        consumer.assign([name])
        consumer.seek(name, 0)
        assert read(3) == "abc"
        consumer.pause([name])
        cluster.admin().delete_topics([topic.name])
        cluster.create_topic(topic.name)
        fill("vwxyz")
        consumer.resume([name])
        if reset == "none":
            with pytest.raises(sl.KafkaError, match=topic.name):
                read(1)
            consumer.seek(name, 0)
        assert read(5) == "vwxyz"


def test_deleted_jobs_are_not_waiting(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with queue_of(cluster, topic, 5) as queue:
        queue.next().accept()
    cluster.admin().delete_records({sl.TopicPartition(topic.name, 0): 3})
    assert cluster.group(topic.name).jobs()[topic.name, 0].lag == 2


def test_a_letter_of_the_broker_goes_back_with_its_headers(cluster: sl.Cluster, topic: sl.Topic) -> None:
    letters = cluster.create_topic(f"dlq.{topic.name}", config={"errors.deadletterqueue.group.enable": "true"})
    configs = {"errors.deadletterqueue.topic.name": letters.name, "errors.deadletterqueue.copy.record.enable": "true"}
    cluster.admin().alter_configs(group=topic.name, set=configs)
    with queue_of(cluster, topic, 1) as queue:
        queue.next().reject()
    until("the letter is written", lambda: letters.record_count)
    assert cluster.group(topic.name).redrive(letters.name).sent == 1
    first, again = topic.to_pyarrow(columns=["key", "value", "headers"]).to_pylist()
    assert again == first


def test_a_failed_job_is_not_accepted_through_a_generator_expression(cluster: sl.Cluster, topic: sl.Topic) -> None:
    def work() -> None:
        for job in (job for job in queue if job.value):
            raise LookupError(job.offset)

    with queue_of(cluster, topic, 1) as queue, pytest.raises(LookupError):
        work()
    assert cluster.group(topic.name).jobs()[topic.name, 0].lag == 1


def test_lazy_work_that_a_handler_returns_is_refused(cluster: sl.Cluster, topic: sl.Topic) -> None:
    class Query:
        def __await__(self) -> Any:
            yield

    async def wrapped(_: sl.Job) -> Any:
        return (step for step in "abc")

    async def main() -> None:
        await queue_of(cluster, topic, 0, "async_").run(wrapped)

    with pytest.raises(TypeError, match="threads cannot await"):
        queue_of(cluster, topic, 1).run(lambda _: Query())
    with pytest.raises(TypeError, match="its body would never run"):
        asyncio.run(main())


@pytest.mark.parametrize("read", [lambda consumer: consumer.poll(timeout=0), iter])
def test_a_handler_cannot_take_messages_that_process_would_commit(
    cluster: sl.Cluster, topic: sl.Topic, read: Any
) -> None:
    queue_of(cluster, topic, 1).close()
    with (
        cluster.consumer(topic.name, auto_offset_reset="earliest", stop_at_end=True) as consumer,
        pytest.raises(sl.errors.InvalidRequestError, match="process is running on this consumer"),
    ):
        consumer.process(lambda _: read(consumer), retries=0)


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_sigterm_ends_a_child_of_a_handler(cluster: sl.Cluster, topic: sl.Topic) -> None:
    forking, codes = multiprocessing.get_context("fork"), []
    has_begun = forking.Event()

    def handle(_: sl.Job) -> None:
        child = forking.Process(target=lambda: (has_begun.set(), threading.Event().wait(20)))
        child.start()
        has_begun.wait(60)
        child.terminate()
        child.join()
        codes.append(child.exitcode)
        queue.stop()

    queue = queue_of(cluster, topic, 1)
    queue.run(handle)
    assert codes == [-signal.SIGTERM]


def test_a_slow_job_does_not_make_a_full_queue_seem_idle(cluster: sl.Cluster, topic: sl.Topic) -> None:
    queue_of(cluster, topic, 2100).close()
    queue = cluster.queue(topic.name, group_id=topic.name, idle_timeout=1)
    assert queue.run(lambda job: job.offset == 0 and threading.Event().wait(4), workers=4).done == 2100


@pytest.mark.parametrize("end", ["cancelled", "raises", "aborts"])
def test_a_message_that_its_transaction_has_committed_is_done(cluster: sl.Cluster, topic: sl.Topic, end: str) -> None:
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


def test_a_comprehension_keeps_the_job_that_fails(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with queue_of(cluster, topic, 2) as queue:
        with contextlib.suppress(ZeroDivisionError):
            _ = [1 / (1 - job.offset) for job in queue]
        assert queue.next(60).offset == 1


def test_a_future_that_stops_an_iteration_is_a_failed_try(cluster: sl.Cluster, topic: sl.Topic) -> None:
    async def main() -> Any:
        queue = queue_of(cluster, topic, 1, "async_")
        return await queue.run(lambda _: pool.submit(next, iter(())), retries=0, progress=lambda *_: queue.stop())

    with ThreadPoolExecutor() as pool:
        assert asyncio.run(main()) == (0, 1)
