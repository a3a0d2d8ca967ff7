"""`Delivery.add_done_callback` and `Delivery.exception`."""

import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext

import pytest

import strandline as sl
from support.waiting import until

# Keeps a delivery pending until the test flushes it.
LINGER = {"linger_ms": 60_000}


def test_flush_waits_for_callbacks_in_send_order(cluster: sl.Cluster, topic: sl.Topic) -> None:
    released = threading.Event()
    offsets: list[int] = []

    def record_offset(delivery: sl.Delivery) -> None:
        released.wait()
        offsets.append(delivery.result().offset)

    def offsets_after_flush() -> list[int]:
        producer.flush()
        return offsets.copy()

    with cluster.producer(**LINGER) as producer, ThreadPoolExecutor() as threads:
        deliveries = [producer.send(topic, "tea") for _ in range(100)]
        try:
            for delivery in deliveries:
                delivery.add_done_callback(record_offset)
            flushing = threads.submit(offsets_after_flush)
            until("the records are acknowledged", deliveries[-1].done)

            # Only the blocked callbacks keep `flush` from returning.
            with pytest.raises(TimeoutError):
                flushing.result(timeout=0.2)
        finally:
            released.set()
        assert flushing.result() == list(range(100))


def test_callback_of_a_done_delivery_runs_immediately(cluster: sl.Cluster, topic: sl.Topic) -> None:
    threads = []
    with cluster.producer() as producer:
        delivery = producer.send(topic, "tea")
        assert delivery.exception() is None
        delivery.add_done_callback(lambda _: threads.append(threading.current_thread()))
        assert threads == [threading.current_thread()]
        with pytest.raises(TypeError, match="fn is str"):
            delivery.add_done_callback("report")


@pytest.mark.parametrize("is_checked", [True, False])
def test_failure_is_raised_unless_a_callback_checks_it(cluster: sl.Cluster, topic: sl.Topic, is_checked: bool) -> None:
    cluster.brokers[0].fail_requests("Produce", "MESSAGE_TOO_LARGE", times=1, topic=topic)
    seen = []
    outcome = nullcontext() if is_checked else pytest.raises(sl.errors.MessageTooLargeError)
    with outcome, cluster.producer(**LINGER) as producer:
        delivery = producer.send(topic, "tea")
        delivery.add_done_callback(lambda done: seen.append(done.exception() if is_checked else done))

    assert isinstance(seen[0], sl.errors.MessageTooLargeError if is_checked else sl.Delivery)


def test_slow_callback_blocks_only_its_producers_flush(cluster: sl.Cluster, topic: sl.Topic) -> None:
    released = threading.Event()
    finished = []
    with cluster.producer(**LINGER) as producer, cluster.producer(**LINGER) as other, ThreadPoolExecutor() as threads:
        first = producer.send(topic, "tea")
        first.add_done_callback(lambda _: finished.append(released.wait()))
        try:
            flushing = threads.submit(producer.flush)
            first.result()
            second = producer.send(topic, "cake")
            closing = threads.submit(producer.close)
            assert second.result().offset == 1
            with pytest.raises(sl.errors.RequestTimedOutError, match="callbacks"):
                producer.flush(timeout=0.2)

            other.send(topic, "jam").add_done_callback(finished.append)
            other.flush()
            assert len(finished) == 1
            assert not flushing.done()
            assert not closing.done()
        finally:
            released.set()
        closing.result()
        assert len(finished) == 2


def test_failing_callbacks_are_logged(cluster: sl.Cluster, topic: sl.Topic, caplog: pytest.LogCaptureFixture) -> None:
    finished = []
    with cluster.producer(**LINGER) as producer:
        delivery = producer.send(topic, "tea")
        delivery.add_done_callback(lambda _: 1 / 0)
        delivery.add_done_callback(lambda _: sys.exit())
        delivery.add_done_callback(lambda _: producer.flush())
        delivery.add_done_callback(finished.append)

    assert finished == [delivery]
    assert [record.exc_info[0] for record in caplog.records] == [ZeroDivisionError, SystemExit]
    until("the thread ends", lambda: all(thread.name != "strandline-callbacks" for thread in threading.enumerate()))


def test_abandoned_record_reaches_its_callback() -> None:
    errors = []
    with sl.Cluster() as cluster:
        cluster.brokers[0].hold_requests("Produce")
        producer = cluster.producer()
        producer.send("orders", "tea").add_done_callback(lambda delivery: errors.append(delivery.exception()))
        producer.close(timeout=0)
    until("the callback has run", lambda: errors)
    assert isinstance(errors[0], sl.errors.ClosedError)


def test_closing_a_client_waits_for_callbacks(cluster: sl.Cluster, topic: sl.Topic) -> None:
    finished = []
    with sl.connect(cluster.bootstrap_servers) as client:
        producer = client.producer(**LINGER)
        for _ in range(1000):
            producer.send(topic, "tea").add_done_callback(finished.append)
    assert len(finished) == 1000


@pytest.mark.parametrize(
    ("prologue", "epilogue"),
    [("", ""), ("from gevent import monkey; monkey.patch_all()", "producer.flush(); os._exit(0)")],
    ids=["exit", "gevent"],
)
def test_callbacks_run_before_the_process_ends(
    cluster: sl.Cluster, topic: sl.Topic, prologue: str, epilogue: str
) -> None:
    if prologue:
        pytest.importorskip("gevent")
    program = f"""{prologue}
import os
import strandline as sl
producer = sl.Producer({cluster.bootstrap_servers!r}, linger_ms=60_000)
producer.send({topic.name!r}, "tea").add_done_callback(lambda done: print(done.result().offset, flush=True))
{epilogue}
"""
    ran = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert ran.stdout == "0\n"
    assert ran.stderr == ""
