"""A failed send that the program has not seen is raised, or makes the process exit with status 1."""

import asyncio
import subprocess
import sys
from collections.abc import Callable
from typing import Any

import pytest

import strandline as sl
from strandline.errors import MessageTooLargeError
from support.waiting import until

TOO_LARGE = "x" * 1000


@pytest.fixture
def small(new_topic: Callable[..., sl.Topic]) -> sl.Topic:
    """A topic that rejects record batches larger than 200 bytes."""
    return new_topic(max_message_bytes=200)


@pytest.mark.parametrize("method", ["flush", "close"])
def test_unseen_failures_are_raised_once(cluster: sl.Cluster, small: sl.Topic, method: str) -> None:
    with cluster.producer() as producer:
        deliveries = [producer.send(small, TOO_LARGE) for _ in range(3)]
        assert deliveries[0].exception()
        with pytest.raises(MessageTooLargeError, match="2 records were not written"):
            getattr(producer, method)()


def test_async_block_raises_an_unseen_failure(cluster: sl.Cluster, small: sl.Topic) -> None:
    async def main() -> None:
        async with cluster.async_producer() as producer:
            producer.send(small, TOO_LARGE)

    with pytest.raises(MessageTooLargeError):
        asyncio.run(main())


def test_failure_that_a_callback_retrieves_is_not_raised(cluster: sl.Cluster, small: sl.Topic) -> None:
    errors: list[object] = []

    def record_error(delivery: Any) -> None:
        errors.append(delivery.exception())

    async def main() -> None:
        async with cluster.async_producer() as producer:
            producer.send(small, TOO_LARGE).add_done_callback(record_error)

    with cluster.producer() as producer:
        producer.send(small, TOO_LARGE).add_done_callback(record_error)
    asyncio.run(main())
    assert [type(error) for error in errors] == [MessageTooLargeError] * 2


def test_logged_failure_is_still_raised_unless_it_is_seen_later(
    cluster: sl.Cluster, small: sl.Topic, caplog: pytest.LogCaptureFixture
) -> None:
    producer = cluster.producer()
    held = producer.send(small, TOO_LARGE)
    producer.send(small, TOO_LARGE)
    until("the failures are logged", lambda: "not written" in caplog.text)
    assert held.exception()
    with pytest.raises(MessageTooLargeError, match="1 record was not written"):
        producer.close()


def test_failure_does_not_replace_the_exception_of_a_block(
    cluster: sl.Cluster, small: sl.Topic, caplog: pytest.LogCaptureFixture
) -> None:
    def work() -> None:
        with cluster.producer() as producer:
            producer.send(small, TOO_LARGE)
            raise LookupError

    with pytest.raises(LookupError):
        work()
    assert "1 record was not written" in caplog.text


def test_client_raises_the_failure_of_a_discarded_producer(cluster: sl.Cluster, small: sl.Topic) -> None:
    with pytest.raises(MessageTooLargeError), sl.connect(cluster.bootstrap_servers) as client:
        client.producer().send(small, TOO_LARGE)


def test_send_table_raises_with_its_result(cluster: sl.Cluster, small: sl.Topic) -> None:
    rows = [{"text": "fits"}, {"text": TOO_LARGE}]
    with cluster.producer() as producer, pytest.raises(MessageTooLargeError, match="row 1") as raised:
        producer.send_table(small, rows)
    result = raised.value.result
    assert result is not None
    assert result.rows == 1
    assert [row for row, _ in result.failed] == [1]


@pytest.mark.parametrize("is_batched", [False, True])
def test_process_waits_for_returned_deliveries(
    cluster: sl.Cluster, topic: sl.Topic, small: sl.Topic, is_batched: bool
) -> None:
    with cluster.producer() as producer, cluster.consumer(topic, group_id=topic.name, stop_at_end=True) as consumer:
        producer.send_table(topic, [{"text": TOO_LARGE}] * 2)

        def relay(message: sl.Message) -> sl.Delivery:
            return producer.send(small, message.value)

        process: Any = consumer.process_batches if is_batched else consumer.process
        with pytest.raises(MessageTooLargeError):
            process((lambda batch: list(map(relay, batch))) if is_batched else relay, retries=0)
    assert topic.scan(sl.committed(topic.name)).count() == 2


PROGRAM = """
import atexit, multiprocessing, sys
atexit.register(print, "hooks ran")
import strandline as sl

def send():
    global producer
    producer = sl.Producer(sys.argv[1])
    return producer.send(sys.argv[2], "x" * 1000)

def send_in_child():
    child = multiprocessing.get_context("fork").Process(target=send)
    child.start()
    child.join()
    sys.exit(child.exitcode)
"""


@pytest.mark.parametrize(
    ("ending", "status"),
    [
        ("send()", 1),
        ("send(); del producer", 1),
        ("send()\nwith producer: sys.exit(0)", 1),
        ("send().add_done_callback(lambda delivery: delivery.exception())", 0),
        pytest.param("send_in_child()", 1, marks=pytest.mark.skipif(sys.platform != "linux", reason="needs fork")),
    ],
)
def test_program_that_loses_a_record_fails(cluster: sl.Cluster, small: sl.Topic, ending: str, status: int) -> None:
    command = [sys.executable, "-c", PROGRAM + ending, cluster.bootstrap_servers, small.name]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert ended.returncode == status, ended.stderr
    assert ("not written" in ended.stderr) == bool(status)
    assert "hooks ran" in ended.stdout
