"""Workers log failing handlers and slow shutdowns."""

import threading

import pytest

import strandline as sl
from support.waiting import until

from .helpers import KINDS, fail, fill, reader, work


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
    assert [record.levelname for record in caplog.records if record.exc_info] == ["WARNING"] * warnings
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
