"""Workers log failing handlers and slow shutdowns."""

import asyncio
import signal
import threading

import pytest

import strandline as sl
from support.waiting import until

from .helpers import KINDS, fail, fill, reader, work


@pytest.mark.matrix
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("messages", "retries", "warnings"), [(1, 2, 1), (12, 0, 10)])
def test_first_exceptions_are_rate_limited_warnings_with_a_traceback(
    cluster: sl.Cluster,
    topic: sl.Topic,
    caplog: pytest.LogCaptureFixture,
    kind: str,
    messages: int,
    retries: int,
    warnings: int,
) -> None:
    fill(cluster, topic, messages)
    work(cluster, topic, kind, fail, messages, retries=retries, backoff=0, dead_letter=f"{topic.name}.failed")
    records = [record for record in caplog.records if record.name == "strandline"]
    assert [record.levelname for record in records if record.exc_info] == ["WARNING"] * warnings
    assert f"{topic.name}-0 at offset 0 (attempt 1 of {retries + 1})" in caplog.text
    assert "raise LookupError" in caplog.text


@pytest.mark.parametrize("kind", ["consumer", "queue"])
def test_close_names_the_handler_that_it_waits_for(
    cluster: sl.Cluster, topic: sl.Topic, caplog: pytest.LogCaptureFixture, kind: str
) -> None:
    fill(cluster, topic, 1)
    worker = cluster.queue(topic.name, group_id=topic.name) if kind == "queue" else reader(cluster, topic)
    closing = threading.Thread(target=worker.close)

    def handle(_message: object) -> None:
        closing.start()
        expected = f"1 running handler(s), including the one for {topic.name}-0 at offset 0"
        until("the wait is logged", lambda: expected in caplog.text)

    assert worker.process(handle, retries=0) == (1, 0)
    closing.join()


def test_an_async_consumer_logs_why_it_stops(
    cluster: sl.Cluster, topic: sl.Topic, caplog: pytest.LogCaptureFixture
) -> None:
    fill(cluster, topic, 1)
    with pytest.raises(LookupError):
        work(cluster, topic, "async process", fail, 1, retries=1, backoff=0)
    assert f"process() is stopping because {topic.name}-0 at offset 0 failed 2 time(s)" in caplog.text


def test_ctrl_c_gives_up_on_an_unresponsive_broker(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("strandline._workers.reporting.FIRST_WARNING", 0)
    monkeypatch.setattr("strandline._workers.reporting.WARNING_INTERVAL", 0)
    monkeypatch.setattr("strandline._workers.runner.DEADLINE", 0.3)
    monkeypatch.setattr("strandline._workers.control.GRACE", 0)

    def handle(_message: object) -> None:
        cluster.brokers[0].pause()
        signal.raise_signal(signal.SIGINT)

    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    with sl.Cluster() as cluster:
        topic = cluster.create_topic("orders")
        fill(cluster, topic, 1)
        with reader(cluster, topic, default_api_timeout_ms=3_600_000) as consumer:
            with pytest.raises(KeyboardInterrupt):
                consumer.process(handle)
            cluster.brokers[0].resume()
    signal.signal(signal.SIGINT, previous)
    assert "for the cluster to confirm finished work" in caplog.text
    assert "giving up on the cluster" in caplog.text


def test_a_cancelled_worker_logs_that_it_waits_for_the_cluster(caplog: pytest.LogCaptureFixture) -> None:
    async def main(cluster: sl.Cluster) -> None:
        def handle(_message: object) -> None:
            cluster.brokers[0].pause()
            task.cancel()

        topic = cluster.create_topic("orders")
        fill(cluster, topic, 1)
        async with reader(cluster, topic, "async_") as consumer:
            task = asyncio.create_task(consumer.process(handle))
            await asyncio.to_thread(until, "the wait is logged", lambda: "for the cluster to confirm" in caplog.text)
            cluster.brokers[0].resume()
            await asyncio.wait([task])

    with sl.Cluster() as cluster:
        asyncio.run(main(cluster))
