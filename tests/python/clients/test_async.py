"""Tests of the async producer and admin client under asyncio and uvloop, including cancellation."""

import asyncio
import contextlib
import gc
import inspect
import threading
import warnings
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

import polars as pl
import pytest
import uvloop

import strandline as sl
from support.waiting import async_until

T = TypeVar("T")
Run = Callable[[Coroutine[Any, Any, T]], T]


def values(cluster: sl.Cluster, topic: sl.Topic) -> list[bytes | None]:
    """Return all values of a topic."""
    with cluster.consumer(topic.name, auto_offset_reset="earliest", stop_at_end=True) as consumer:
        return [message.value for message in consumer]


def test_an_awaited_send_returns_the_records_offset(cluster: sl.Cluster, topic: sl.Topic, run: Run[Any]) -> None:
    async def main() -> list[sl.RecordMetadata]:
        async with cluster.async_producer() as producer:
            first = await producer.send(topic.name, b"v", key="k", timestamp=1_357_034_400_123, headers={"a": b"1"})
            return [first, await producer.send(topic.name, b"w")]

    first, second = run(main())
    assert first == sl.RecordMetadata(topic.name, 0, 0, 1_357_034_400_123)
    assert (second.topic, second.offset) == (topic.name, 1)
    assert values(cluster, topic) == [b"v", b"w"]


def test_gathered_sends_keep_call_order(cluster: sl.Cluster, new_topic: Callable[..., sl.Topic], run: Run[Any]) -> None:
    topic = new_topic(partitions=3)

    async def main() -> list[sl.RecordMetadata]:
        async with cluster.async_producer(linger_ms=1) as producer:
            return await asyncio.gather(*[producer.send(topic.name, str(n), partition=n % 3) for n in range(9000)])

    results = run(main())
    assert [(metadata.partition, metadata.offset) for metadata in results] == [(n % 3, n // 3) for n in range(9000)]


def test_records_keep_order_while_topic_metadata_is_pending(cluster: sl.Cluster, run: Run[Any]) -> None:
    async def main() -> list[int | None]:
        async with cluster.async_producer(max_in_flight_requests_per_connection=1) as producer:
            # These topics do not exist: their records wait in a queue until the broker has created them.
            sent = [producer.send(f"async-new-{n % 2}", str(n)) for n in range(2000)]
            return [metadata.offset for metadata in await asyncio.gather(*sent)]

    for name in ("async-new-0", "async-new-1"):
        with contextlib.suppress(sl.errors.UnknownTopicOrPartitionError):
            cluster.topic(name).delete()
    assert run(main()) == [n // 2 for n in range(2000)]
    assert values(cluster, cluster.topic("async-new-1")) == [str(n).encode() for n in range(1, 2000, 2)]


def test_send_queue_is_bounded_by_buffer_memory(run: Run[Any]) -> None:
    async def main() -> None:
        with sl.connect("127.0.0.1:1") as client:
            producer = client.async_producer(buffer_memory=100_000, max_block_ms=200)
            sent: list[sl.AsyncDelivery] = []

            def send_for_ever() -> None:
                while True:
                    sent.append(producer.send("t", bytes(1000)))

            with pytest.raises(sl.errors.BufferExhaustedError, match=r"buffer\.memory"):
                send_for_ever()
            assert 50 < len(sent) < 110
            assert "waits for room" in repr(sent[-1])
            results = await asyncio.gather(*sent, return_exceptions=True)
            assert all(isinstance(error, sl.KafkaError) for error in results)
            await producer.close()
            with pytest.raises(sl.errors.ClosedError):
                producer.send("t", b"v")

    run(main())


def test_invalid_record_raises_from_send_without_await(cluster: sl.Cluster, topic: sl.Topic, run: Run[Any]) -> None:
    async def main() -> None:
        async with cluster.async_producer() as producer:
            await producer.send(topic.name, b"v")
            with pytest.raises(TypeError, match="it must be bytes"):
                producer.send(topic.name, 5)  # type: ignore[arg-type]
            with pytest.raises(sl.errors.MessageTooLargeError):
                producer.send(topic.name, bytes(2_000_000))

    run(main())


def test_send_outside_event_loop_raises(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with pytest.raises(RuntimeError, match="no running event loop"):
        cluster.async_producer().send(topic.name, b"v")


def test_async_delivery_implements_future_protocol(cluster: sl.Cluster, topic: sl.Topic, run: Run[Any]) -> None:
    called: list[object] = []

    async def main() -> None:
        async with cluster.async_producer(linger_ms=60_000) as producer:
            sent = producer.send(topic.name, b"v")
            await async_until("the record has room", lambda: "waits for room" not in repr(sent))
            assert asyncio.isfuture(sent)
            assert sent.get_loop() is asyncio.get_running_loop()
            assert not sent.done()
            with pytest.raises(asyncio.InvalidStateError):
                sent.result()
            sent.add_done_callback(called.append)
            sent.add_done_callback(print)
            assert sent.remove_done_callback(print) == 1
            waiting = asyncio.ensure_future(asyncio.shield(sent))
            assert await asyncio.wait([waiting], timeout=0.001) == (set(), {waiting})
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(asyncio.shield(sent), 0.001)
            await producer.flush()
            done = await asyncio.wait_for(sent, 30)
            assert await waiting == done == sent.result() == await sent
            assert sent.done()
            assert sent.exception() is None
            assert not sent.cancel()
            await async_until("the callback is called", lambda: called)
            late = asyncio.Event()
            sent.add_done_callback(lambda _: late.set())
            await late.wait()

    run(main())
    assert [type(argument) for argument in called] == [sl.AsyncDelivery]


def test_async_delivery_can_be_wrapped_in_a_task(cluster: sl.Cluster, topic: sl.Topic, run: Run[Any]) -> None:
    async def main() -> list[int | None]:
        async with cluster.async_producer() as producer:
            tasks = [asyncio.create_task(producer.send(topic.name, b"v")) for _ in range(10)]
            return [(await task).offset for task in tasks]

    assert run(main()) == list(range(10))


def test_a_record_is_sent_even_if_its_wait_is_cancelled(cluster: sl.Cluster, topic: sl.Topic, run: Run[Any]) -> None:
    async def main() -> None:
        async with cluster.async_producer(linger_ms=60_000) as producer:
            sent = [producer.send(topic.name, str(number)) for number in range(3)]

            async def wait() -> None:
                await sent[1]

            task = asyncio.create_task(wait())
            await asyncio.sleep(0)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            assert sent[1].cancelled()
            assert sent[1].done()
            with pytest.raises(asyncio.CancelledError):
                sent[1].exception()
            await producer.flush()
            assert [(await sent[0]).offset, (await sent[2]).offset] == [0, 2]

    run(main())
    assert values(cluster, topic) == [b"0", b"1", b"2"]


@pytest.mark.parametrize("together", ["gather", "gather with exceptions", "wait", "tasks"])
def test_records_are_sent_even_if_a_combined_wait_is_cancelled(
    cluster: sl.Cluster, topic: sl.Topic, run: Run[Any], together: str
) -> None:
    async def wait(sent: list[sl.AsyncDelivery]) -> object:
        if together == "wait":
            return await asyncio.wait([asyncio.create_task(delivery) for delivery in sent])
        if together == "tasks":
            return await asyncio.gather(*map(asyncio.create_task, sent))
        return await asyncio.gather(*sent, return_exceptions=together == "gather with exceptions")

    async def main() -> None:
        async with cluster.async_producer(linger_ms=60_000) as producer:
            await producer.partitions_for(topic.name)
            sent = [producer.send(topic.name, b"v") for _ in range(10)]
            task = asyncio.create_task(wait(sent))
            await asyncio.sleep(0)
            await asyncio.sleep(0)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            last = producer.send(topic.name, b"v")
            await producer.flush()
            assert (await last).offset == 10

    run(main())


def test_delivery_failure_is_raised_when_awaited(cluster: sl.Cluster, topic: sl.Topic, run: Run[Any]) -> None:
    async def main() -> None:
        producer = cluster.async_producer(linger_ms=60_000)
        await producer.partitions_for(topic.name)
        sent = producer.send(topic.name, b"v")
        waiting = asyncio.gather(sent, return_exceptions=True)
        await producer.close(timeout=0)
        # `close()` flushes the pending record, but may time out first. The test accepts either outcome.
        [result] = await waiting
        assert isinstance(result, (sl.RecordMetadata, sl.errors.ClosedError))
        assert isinstance(sent.exception(), (sl.errors.ClosedError, type(None)))
        with pytest.raises(sl.KafkaError, match="no partition 7"):
            async with cluster.async_producer() as other:
                await other.send(topic.name, b"v", partition=7)

    run(main())


def test_a_sync_delivery_can_be_awaited_in_any_loop(cluster: sl.Cluster, topic: sl.Topic, run: Run[Any]) -> None:
    async def main() -> int | None:
        with cluster.producer(linger_ms=1) as producer:
            sent = producer.send(topic.name, b"v")
            return (await sent).offset

    assert run(main()) == 0


def test_flush_raises_on_timeout(topic: sl.Topic, run: Run[Any]) -> None:
    async def main() -> None:
        with sl.connect("127.0.0.1:1") as client:
            producer = client.async_producer(max_block_ms=60_000)
            sent = producer.send(topic.name, b"v")
            with pytest.raises(TimeoutError, match="were not sent yet"):
                await producer.flush(timeout=0.01)
            with pytest.raises(sl.errors.ClosedError, match="1 record was not written"):
                await producer.close(timeout=0)
            with pytest.raises(sl.KafkaError):
                await sent

    run(main())


def test_a_table_is_sent_in_a_thread(cluster: sl.Cluster, topic: sl.Topic, run: Run[Any]) -> None:
    frame = pl.DataFrame({"key": ["a", "b"], "delay": [1, None]})

    async def main() -> sl.types.SentTable:
        async with cluster.async_producer() as producer:
            with pytest.raises(ValueError, match="missing"):
                producer.send_table(topic.name, frame, key="missing")
            return await producer.send_table(topic.name, frame, key="key", keep=False)

    sent = run(main())
    assert (sent.rows, sent.failed) == (2, [])
    assert values(cluster, topic) == [b'{"delay":1}', b'{"delay":null}']


def test_async_admin_operations_are_awaitable(cluster: sl.Cluster, run: Run[Any]) -> None:
    async def main() -> None:
        async with cluster.async_admin() as admin:
            topic = await admin.create_topic("async-admin", num_partitions=2, retention_ms=60_000)
            assert (type(topic), topic.name) == (sl.Topic, "async-admin")
            made = await admin.create_topics({"async-b": 1, "async-a": 1})
            assert sorted(topic.name for topic in made) == ["async-a", "async-b"]
            with pytest.raises(sl.errors.TopicAlreadyExistsError):
                await admin.create_topic("async-admin")
            assert {"async-admin", "async-a"} <= set(await admin.list_topics())
            await admin.create_partitions("async-admin", 3)
            [described] = await admin.describe_topics(["async-admin"])
            assert len(described.partitions) == 3
            await admin.alter_configs(topic="async-admin", set={"retention.ms": 1000})
            assert (await admin.describe_configs(topic="async-admin"))["retention.ms"].value == "1000"
            partition = sl.TopicPartition("async-admin", 0)
            assert await admin.latest_offsets([partition]) == await admin.earliest_offsets([partition])
            await admin.alter_offsets("async-group", {partition: 7})
            assert (await admin.committed_offsets("async-group"))[partition].offset == 7
            assert "async-group" in [group.group_id for group in await admin.list_groups()]
            await admin.delete_offsets("async-group", [partition])
            await admin.delete_groups(["async-group"])
            assert len((await admin.describe_cluster()).brokers) == 1
            assert len(await admin.describe_log_dirs()) == 1
            assert await admin.delete_records({partition: -1}) == {partition: 0}
            await admin.delete_topics(["async-admin", "async-a"])
            await admin.delete_topic("async-b")

    run(main())


def test_blocking_and_async_classes_have_the_same_methods() -> None:
    # These methods only raise an error that suggests the equivalent of a confluent-kafka or aiokafka call.
    advice = {sl.Producer: {"poll", "produce", "init_transactions"}, sl.AsyncConsumer: {"consume", "getmany"}}
    for sync_class, async_class in (
        (sl.Producer, sl.AsyncProducer),
        (sl.Consumer, sl.AsyncConsumer),
        (sl.Admin, sl.AsyncAdmin),
    ):
        names = {name for name in vars(sync_class) if not name.startswith("_")} - advice.get(sync_class, set())
        async_names = {name for name in vars(async_class) if not name.startswith("_")} - advice.get(async_class, set())
        assert names == async_names
        for name in names:
            options = [
                inspect.signature(getattr(client_class, name)).parameters for client_class in (sync_class, async_class)
            ]
            assert list(map(str, options[0].values())) == list(map(str, options[1].values())), (async_class, name)
    for factory_class in (sl.Cluster, sl.Client):
        for kind in ("producer", "consumer", "admin"):
            signatures = [inspect.signature(getattr(factory_class, name)) for name in (kind, f"async_{kind}")]
            assert signatures[0] == signatures[1]


def test_async_with_closes_cluster_and_client(run: Run[Any]) -> None:
    async def main() -> None:
        async with sl.Cluster() as cluster:
            async with sl.connect(cluster.bootstrap_servers) as client:
                producer = client.async_producer()
                consumer = client.async_consumer("t", auto_offset_reset="earliest")
                waiting = asyncio.create_task(anext(consumer))  # type: ignore[arg-type]
                await producer.send("t", b"v")
                assert (await waiting).value == b"v"
                waiting = asyncio.create_task(anext(consumer))  # type: ignore[arg-type]
                await asyncio.sleep(0)
            with pytest.raises(sl.errors.ClosedError):
                await waiting
            with pytest.raises(sl.errors.ClosedError):
                producer.send("t", b"v")
        with pytest.raises(sl.errors.ClosedError):
            cluster.async_admin()

    run(main())


def test_several_loops_in_several_threads_share_a_client(cluster: sl.Cluster, topic: sl.Topic) -> None:
    producer = cluster.async_producer()
    admin = cluster.async_admin()
    found: list[int | None] = []

    async def main() -> None:
        sent = [producer.send(topic.name, b"v") for _ in range(500)]
        assert topic.name in await admin.list_topics()
        found.extend(metadata.offset for metadata in await asyncio.gather(*sent))

    threads = [threading.Thread(target=runs, args=(main(),)) for runs in (asyncio.run, uvloop.run, asyncio.run)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    assert sorted(offset for offset in found if offset is not None) == list(range(1500))
    asyncio.run(producer.close())  # type: ignore[arg-type]


def test_awaiting_a_delivery_in_another_loop_is_an_error(cluster: sl.Cluster, topic: sl.Topic) -> None:
    producer = cluster.async_producer(linger_ms=60_000)

    async def send() -> sl.AsyncDelivery:
        return producer.send(topic.name, b"v")

    sent = asyncio.run(send())

    async def wait() -> None:
        await sent

    with pytest.raises(RuntimeError, match="attached to a different loop"):
        asyncio.run(wait())


def test_a_closed_loop_gets_no_callbacks(cluster: sl.Cluster, topic: sl.Topic, run: Run[Any]) -> None:
    producer = cluster.async_producer(linger_ms=60_000)

    async def main() -> list[sl.AsyncDelivery]:
        sent = [producer.send(topic.name, b"v") for _ in range(10)]
        for delivery in sent:
            delivery.add_done_callback(lambda _: pytest.fail("its loop is closed"))
        return sent

    sent = run(main())

    async def close() -> None:
        await producer.close()

    run(close())
    assert all(delivery.done() for delivery in sent)
    assert [delivery.result().offset for delivery in sent] == list(range(10))


def test_a_coroutine_that_is_not_awaited_causes_a_warning(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        cluster.async_admin().delete_topic(topic.name)
        gc.collect()
    # Garbage collection may also warn about sockets left by earlier tests.
    found = [str(warning.message) for warning in caught if warning.category is RuntimeWarning]
    assert found == ["coroutine 'AsyncAdmin.delete_topic' was never awaited"]
    assert topic.record_count == 0


def test_coroutine_can_be_awaited_only_once(cluster: sl.Cluster, run: Run[Any]) -> None:
    async def main() -> None:
        coroutine = cluster.async_admin().list_topics()
        assert asyncio.iscoroutine(coroutine)
        await asyncio.create_task(coroutine)
        with pytest.raises(RuntimeError, match="already awaited"):
            await coroutine
        closed = cluster.async_admin().list_topics()
        closed.close()
        with pytest.raises(RuntimeError, match="already awaited"):
            await closed

    run(main())


def test_admin_call_is_cancelled_immediately(run: Run[Any]) -> None:
    async def main() -> None:
        with sl.connect("127.0.0.1:1") as client:
            task = asyncio.create_task(client.async_admin().list_topics())
            await asyncio.sleep(0)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(client.async_consumer("t").poll(timeout=None), 0.01)

    run(main())


def test_a_cancelled_close_still_sends_accepted_records(cluster: sl.Cluster, topic: sl.Topic, run: Run[Any]) -> None:
    async def main() -> None:
        producer = cluster.async_producer(linger_ms=60_000)
        sent = producer.send(topic.name, b"v")
        closing = asyncio.create_task(producer.close())
        await asyncio.sleep(0)
        closing.cancel()
        await asyncio.gather(closing, return_exceptions=True)
        await producer.close()
        assert (await sent).offset == 0

    run(main())
