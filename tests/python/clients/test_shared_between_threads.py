"""Threads that share a producer, a consumer or a scan. `make test-free-threaded` runs these without the GIL."""

import gc
import os
import subprocess
import sys
import sysconfig
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

import strandline as sl

THREADS = 4
RECORDS = 2000


def in_threads[T](work: Callable[[int], T]) -> list[T]:
    """Call `work` with each thread's number, in threads that start together."""
    barrier = threading.Barrier(THREADS)

    def start(number: int) -> T:
        barrier.wait()
        return work(number)

    with ThreadPoolExecutor(THREADS) as pool:
        return list(pool.map(start, range(THREADS)))


@pytest.fixture
def numbers(cluster: sl.Cluster, topic: sl.Topic) -> sl.Topic:
    with cluster.producer() as producer:
        for number in range(RECORDS):
            producer.send(topic, {"number": number})
    return topic


def test_import_does_not_enable_the_gil() -> None:
    is_free_threaded = bool(sysconfig.get_config_var("Py_GIL_DISABLED"))
    code = "import sys, strandline; print(getattr(sys, '_is_gil_enabled', lambda: True)())"
    environment = {name: value for name, value in os.environ.items() if name != "PYTHON_GIL"}
    output = subprocess.check_output([sys.executable, "-c", code], env=environment, text=True)
    assert output.strip() == str(not is_free_threaded)


def test_threads_share_a_producer(cluster: sl.Cluster, topic: sl.Topic) -> None:
    with cluster.producer() as producer:

        def send(thread: int) -> list[int | None]:
            deliveries = [producer.send(topic, [thread, number]) for number in range(RECORDS)]
            return [delivery.result().offset for delivery in deliveries]

        offsets = in_threads(send)
        assert producer.metrics()["record-send-total"] == THREADS * RECORDS

    messages = cluster.consumer(topic, start="earliest", stop_at_end=True)
    stored = {message.offset: message.json() for message in messages}
    for thread in range(THREADS):
        assert offsets[thread] == sorted(offsets[thread])
        assert [stored[offset] for offset in offsets[thread]] == [[thread, number] for number in range(RECORDS)]


def test_dict_is_serialized_while_other_threads_replace_its_values(cluster: sl.Cluster, topic: sl.Topic) -> None:
    shared = {f"field{index}": "0" * 40 for index in range(20)}
    with cluster.producer() as producer:

        def replace_and_send(thread: int) -> None:
            for _ in range(RECORDS // THREADS):
                for name in shared:
                    shared[name] = str(thread) * 40
                producer.send(topic, shared)

        in_threads(replace_and_send)

    messages = list(cluster.consumer(topic, start="earliest", stop_at_end=True))
    assert len(messages) == RECORDS
    values = {value for message in messages for value in message.json().values()}
    assert values <= {str(thread) * 40 for thread in range(THREADS)}


def test_threads_that_share_a_consumer_receive_each_message_once(cluster: sl.Cluster, numbers: sl.Topic) -> None:
    received: list[int] = []
    rejections: set[str] = set()
    with cluster.consumer(numbers, start="earliest") as consumer:

        def consume(_thread: int) -> None:
            while len(received) < RECORDS:
                try:
                    received.extend([message.json()["number"] for message in consumer.poll(7, timeout=0.01)])
                except sl.errors.InvalidRequestError as error:
                    rejections.add(str(error))

        in_threads(consume)
        assert consumer.metrics()["records-consumed-total"] == RECORDS
    assert sorted(received) == list(range(RECORDS))
    assert all("another thread is using this consumer" in rejection for rejection in rejections)


def test_threads_share_a_scan(numbers: sl.Topic) -> None:
    scan = numbers.scan(value_format="json")
    columns = in_threads(lambda _: scan.to_pyarrow()["number"].to_pylist())
    assert columns == [list(range(RECORDS))] * THREADS


def test_connecting_in_threads_leaves_the_garbage_collector_enabled(cluster: sl.Cluster) -> None:
    def connect(_thread: int) -> None:
        for _ in range(20):
            sl.connect(cluster.bootstrap_servers).close()

    in_threads(connect)
    assert gc.isenabled()
