"""Auto-commit does not skip the messages of a loop that an exception has left, even if the program reads on."""

import asyncio
from collections.abc import Iterable, Iterator
from contextlib import suppress

import pytest

import strandline as sl


@pytest.fixture
def consumer(cluster: sl.Cluster, topic: sl.Topic) -> Iterator[sl.Consumer]:
    with cluster.producer() as producer:
        producer.send_table(topic.name, [{"n": n} for n in range(6)], partition=0)
    with cluster.consumer(topic.name, group_id=topic.name) as opened:
        yield opened


def fail_at(offset: int, messages: Iterable[sl.Message]) -> None:
    with suppress(LookupError):
        for message in messages:
            if message.offset == offset:
                raise LookupError


def test_iteration_resumes_at_the_failed_message(consumer: sl.Consumer, caplog: pytest.LogCaptureFixture) -> None:
    fail_at(2, consumer)
    assert [next(consumer).offset, next(consumer).offset] == [2, 3]
    assert "an exception left the loop" in caplog.text


def test_the_next_poll_repeats_the_interrupted_one(consumer: sl.Consumer) -> None:
    fail_at(1, consumer.poll(3, timeout=30))
    assert [message.offset for message in consumer.poll(3, timeout=30)] == [0, 1, 2]


@pytest.mark.parametrize("how", ["retry", "commit"])
def test_a_retry_or_a_commit_finishes_the_interrupted_poll(consumer: sl.Consumer, how: str) -> None:
    messages = consumer.poll(3, timeout=30)
    fail_at(1, messages)
    if how == "retry":
        for _ in messages:
            pass
    else:
        consumer.commit()
    assert next(consumer).offset == 3


@pytest.mark.usefixtures("consumer")
def test_asyncio_iteration_resumes_at_the_failed_message(cluster: sl.Cluster, topic: sl.Topic) -> None:
    async def main() -> None:
        async with cluster.async_consumer(topic.name, group_id=f"{topic.name}-async") as consumer:
            with suppress(LookupError):
                async for message in consumer:
                    if message.offset == 2:
                        raise LookupError
            assert (await anext(consumer)).offset == 2

    asyncio.run(main())


@pytest.mark.usefixtures("consumer")
def test_a_stream_resumes_at_the_failed_batch(topic: sl.Topic) -> None:
    with topic.stream(group_id=f"{topic.name}-stream", start="earliest", batch_rows=2, columns=["offset"]) as stream:
        with suppress(LookupError):
            for batch in stream:
                if batch["offset"][0].as_py() == 2:
                    raise LookupError
        assert next(stream)["offset"].to_pylist() == [2, 3]
