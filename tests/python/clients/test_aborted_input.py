"""A transaction never commits past the input of an aborted one, and a crashed loop resumes without any timeout."""

import asyncio
import subprocess
import sys
from collections.abc import Iterator

import pytest

import strandline as sl
from strandline.errors import TransactionAbortableError

ORDERS = [str(number).encode() for number in range(6)]


@pytest.fixture
def producer(cluster: sl.Cluster, topic: sl.Topic) -> Iterator[sl.Producer]:
    with cluster.producer() as shop:
        for order in ORDERS:
            shop.send(topic.name, order, partition=0)
    with cluster.producer(transactional_id=topic.name) as transactional:
        yield transactional


@pytest.fixture
def orders(cluster: sl.Cluster, topic: sl.Topic) -> Iterator[sl.Consumer]:
    with cluster.consumer(topic.name, group_id=topic.name, enable_auto_commit=False) as consumer:
        yield consumer


def abort(producer: sl.Producer) -> None:
    with pytest.raises(LookupError), producer.transaction():
        raise LookupError


def copy(producer: sl.Producer, orders: sl.Consumer, message: sl.Message) -> None:
    with producer.transaction() as transaction:
        producer.send(f"{message.topic}-copy", message.value, partition=0)
        transaction.send_offsets(orders, message)


def copied(cluster: sl.Cluster, topic: sl.Topic) -> list[bytes | None]:
    with cluster.consumer(f"{topic.name}-copy", start="earliest", stop_at_end=True) as consumer:
        return [message.value for message in consumer]


def test_reading_after_an_abort_rewinds_and_raises(
    cluster: sl.Cluster, topic: sl.Topic, producer: sl.Producer, orders: sl.Consumer
) -> None:
    copy(producer, orders, next(orders))
    next(orders)
    abort(producer)

    later = [next(orders), next(orders)]
    for message in later:
        with pytest.raises(TransactionAbortableError, match="rewound to the first uncommitted record"):
            copy(producer, orders, message)

    for _ in ORDERS[1:]:
        copy(producer, orders, next(orders))
    assert copied(cluster, topic) == ORDERS


def test_a_transaction_aborts_even_if_its_block_catches_the_rewind(producer: sl.Producer, orders: sl.Consumer) -> None:
    next(orders)
    with producer.transaction() as transaction:
        transaction.abort()
    next(orders)

    with (
        pytest.raises(TransactionAbortableError),
        producer.transaction() as transaction,
        pytest.raises(TransactionAbortableError),
    ):
        transaction.send_offsets(orders)
    assert next(orders).offset == 0


@pytest.mark.parametrize("how", ["retry", "seek", "commit"])
def test_aborted_input_can_be_retried_or_skipped(
    cluster: sl.Cluster, topic: sl.Topic, producer: sl.Producer, orders: sl.Consumer, how: str
) -> None:
    first = next(orders)
    abort(producer)
    if how == "retry":
        copy(producer, orders, first)
    elif how == "seek":
        orders.seek((topic.name, 0), 1)
    else:
        orders.commit(first)

    copy(producer, orders, next(orders))
    assert copied(cluster, topic) == (ORDERS[:2] if how == "retry" else ORDERS[1:2])


@pytest.mark.usefixtures("producer")
def test_an_asyncio_consumer_is_rewound(cluster: sl.Cluster, topic: sl.Topic) -> None:
    async def main() -> None:
        async with (
            cluster.async_producer(transactional_id=topic.name) as producer,
            cluster.async_consumer(topic.name, group_id=topic.name, enable_auto_commit=False) as orders,
        ):
            await anext(orders)
            async with producer.transaction() as transaction:
                await transaction.abort()
            await orders.poll(1, timeout=30)

            with pytest.raises(TransactionAbortableError):
                async with producer.transaction() as transaction:
                    await transaction.send_offsets(orders)
            assert (await anext(orders)).offset == 0

    asyncio.run(main())


@pytest.mark.parametrize("retries", [False, True])
def test_a_loop_over_one_poll_never_skips_an_aborted_message(
    cluster: sl.Cluster, topic: sl.Topic, producer: sl.Producer, orders: sl.Consumer, retries: bool
) -> None:
    failures = [ORDERS[2]]
    rewinds = 0
    cluster.create_topic(f"{topic.name}-copy")
    while ORDERS[-1] not in copied(cluster, topic):
        for message in orders.poll():
            if message.value in failures:
                failures.clear()
                abort(producer)
                if not retries:
                    continue
            try:
                copy(producer, orders, message)
            except TransactionAbortableError:
                rewinds += 1

    assert copied(cluster, topic) == ORDERS
    assert (rewinds == 0) == retries


def test_a_stream_is_rewound(topic: sl.Topic, producer: sl.Producer) -> None:
    with topic.stream(group_id=topic.name, start="earliest", commit=False, batch_rows=2, columns=["offset"]) as stream:
        next(stream)
        with producer.transaction() as transaction:
            transaction.send_offsets(stream)
        next(stream)
        abort(producer)
        next(stream)

        with pytest.raises(TransactionAbortableError), producer.transaction() as transaction:
            transaction.send_offsets(stream)
        assert next(stream)["offset"].to_pylist() == [2, 3]


CRASHING_LOOP = """
import os, sys, strandline as sl
address, name = sys.argv[1:]
client = sl.connect(address)
producer = client.producer(transactional_id=name)
orders = client.consumer(name, group_id=name, enable_auto_commit=False)
for order in orders:
    with producer.transaction() as transaction:
        producer.send(f"{name}-copy", order.value, partition=0)
        transaction.send_offsets(orders, order)
        if order.offset == 3:
            os._exit(9)
"""


def test_a_crashed_loop_resumes_without_waiting_for_a_timeout() -> None:
    # The clock never advances, so neither the session nor the transaction can time out.
    with sl.Cluster(clock="manual") as cluster:
        topic = cluster.create_topic("orders")
        with cluster.producer() as shop:
            for order in ORDERS:
                shop.send("orders", order)
        command = [sys.executable, "-c", CRASHING_LOOP, cluster.bootstrap_servers, "orders"]
        assert subprocess.run(command, check=False).returncode == 9

        with (
            cluster.producer(transactional_id="orders") as producer,
            cluster.consumer("orders", group_id="orders", enable_auto_commit=False) as orders,
        ):
            for _ in ORDERS[3:]:
                [message] = orders.poll(1, timeout=30)
                copy(producer, orders, message)
        assert copied(cluster, topic) == ORDERS
