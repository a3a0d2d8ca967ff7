"""`reject_on`, `pause_on` and fatal errors, on consumers and queues, with threads and asyncio."""

import itertools
import logging
import threading
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import strandline as sl
from strandline._workers.failures import FailureClassifier, FailureKind
from support.waiting import until

from .helpers import KINDS, WAIT, fail, fill, letters, reader, work

NewTopic = Callable[..., sl.Topic]
BATCHING = pytest.mark.parametrize("batching", [{}, {"max_records": 4}], ids=["single", "batches"])


def offsets(received: Any) -> list[int]:
    messages = received if isinstance(received, list) else [received]
    return [message.offset for message in messages]


def warnings(caplog: pytest.LogCaptureFixture, text: str) -> list[str]:
    logged = [record.getMessage() for record in caplog.records if record.levelno == logging.WARNING]
    return [message for message in logged if text in message]


@pytest.fixture(autouse=True)
def _short_probe_delays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("strandline._workers.pause.MAX_PROBE_DELAY", 0.01)


@BATCHING
@pytest.mark.parametrize("kind", KINDS)
def test_rejected_message_is_dead_lettered_without_retries(
    cluster: sl.Cluster, new_topic: NewTopic, kind: str, batching: dict[str, int]
) -> None:
    topic = new_topic()
    dead = new_topic()
    fill(cluster, topic, 8)
    calls: list[list[int]] = []

    def handle(received: object) -> None:
        calls.append(offsets(received))
        if 5 in calls[-1]:
            raise KeyError("address")

    options = {"reject_on": (ValueError, LookupError), "backoff": WAIT, "dead_letter": dead, **batching}
    assert work(cluster, topic, kind, handle, 8, **options) == (7, 1)
    assert calls.count([5]) == 1
    assert [letter.value for letter in letters(cluster, dead.name)] == [b"5"]


def test_rejection_without_a_dead_letter_topic_stops_a_consumer(cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic, 2)
    with pytest.raises(LookupError):
        work(cluster, topic, "process", fail, 2, reject_on=LookupError, backoff=WAIT)
    assert work(cluster, topic, "process", print, 2) == (2, 0)


@BATCHING
@pytest.mark.parametrize("kind", KINDS)
def test_outage_uses_no_retries_or_deliveries(
    cluster: sl.Cluster, new_topic: NewTopic, caplog: pytest.LogCaptureFixture, kind: str, batching: dict[str, int]
) -> None:
    topic = new_topic()
    fill(cluster, topic, 8)
    calls = itertools.count()
    deliveries = set()

    def handle(received: Any) -> None:
        messages = received if batching else [received]
        deliveries.update(getattr(message, "deliveries", 1) for message in messages)
        if next(calls) < 25:
            raise ConnectionRefusedError("the database is down")

    options = {"pause_on": ConnectionError, "retries": 0, "dead_letter": new_topic(), **batching}
    assert work(cluster, topic, kind, handle, 8, **options) == (8, 0)
    assert deliveries == {1}
    [paused] = warnings(caplog, "paused until")
    assert "the database is down" in paused
    assert len(warnings(caplog, "resumed")) == 1


@pytest.mark.parametrize("kind", ["consumer", "queue"])
def test_paused_worker_is_visible_and_stops_without_losing_its_messages(
    cluster: sl.Cluster, topic: sl.Topic, kind: str
) -> None:
    fill(cluster, topic, 3)
    worker = getattr(cluster, kind)(topic, group_id=topic.name, start="earliest")
    with ThreadPoolExecutor() as threads, worker:
        processing = threads.submit(worker.process, fail, pause_on=LookupError, retries=0)
        until("the worker has probed", lambda: worker.metrics()["handler-error-total"] > 10)
        assert worker.metrics()["handler-paused-seconds"] > 0
        assert len(cluster.group(topic.name).describe().members) == 1

    assert processing.result() == (0, 0)
    assert worker.metrics()["handler-paused-seconds"] == 0
    assert work(cluster, topic, "queue" if kind == "queue" else "process", print, 3) == (3, 0)


@BATCHING
@pytest.mark.parametrize("kind", KINDS)
def test_message_that_keeps_pausing_delays_no_other_message(
    cluster: sl.Cluster, topic: sl.Topic, kind: str, batching: dict[str, int]
) -> None:
    fill(cluster, topic, 12)
    done: list[int] = []

    def handle(received: object) -> None:
        if 0 in offsets(received) and len(done) < 11:
            raise ConnectionError
        done.extend(offsets(received))

    assert work(cluster, topic, kind, handle, 12, pause_on=ConnectionError, **batching) == (12, 0)
    assert done[-1] == 0


def test_paused_queue_keeps_reading_after_its_idle_timeout(cluster: sl.Cluster, topic: sl.Topic) -> None:
    fill(cluster, topic, 1)
    calls: Counter[int] = Counter()

    def handle(message: sl.QueueMessage) -> None:
        calls[message.offset] += 1
        if message.offset == 0 and calls[0] == 100:
            fill(cluster, topic, 1)
        if message.offset == 0 and not calls[1]:
            raise ConnectionError

    queue = cluster.queue(topic, group_id=topic.name, idle_timeout=0.5)
    assert queue.process(handle, pause_on=ConnectionError) == (2, 0)


@BATCHING
@pytest.mark.parametrize("kind", KINDS)
def test_fenced_producer_stops_the_worker_and_leaves_the_message(
    cluster: sl.Cluster, new_topic: NewTopic, kind: str, batching: dict[str, int]
) -> None:
    topic = new_topic()
    dead = new_topic()
    output = new_topic()
    fill(cluster, topic, 3)

    def handle(_received: object) -> None:
        with producer.transaction():
            with replica.transaction():
                replica.send(output, "fences the first producer")
            # The broker reports only a stale epoch here.
            producer.send(output, "invoice").result()

    options = {"retries": 0, "reject_on": Exception, "dead_letter": dead, **batching}
    with (
        cluster.producer(transactional_id=topic.name) as producer,
        cluster.producer(transactional_id=topic.name) as replica,
    ):
        with producer.transaction():
            producer.send(output, "first")
        with pytest.raises(sl.KafkaError):
            work(cluster, topic, kind, handle, 3, **options)
        with pytest.raises(sl.errors.ProducerFencedError):
            work(cluster, topic, kind, handle, 3, **options)

    redelivered: list[sl.Message] = []
    assert dead.record_count == 0
    assert work(cluster, topic, kind, redelivered.append, 3) == (3, 0)
    assert {getattr(message, "deliveries", 1) for message in redelivered} == {1}


def test_dead_mapping_stops_the_worker(cluster: sl.Cluster, new_topic: NewTopic) -> None:
    topic = new_topic()
    dead = new_topic()
    features = new_topic(cleanup_policy="compact")
    fill(cluster, topic, 1)

    with features.mapping(key_format="text") as mapping:
        features.delete()
        until("the mapping has failed", lambda: "keys" not in repr(mapping))
        with pytest.raises(sl.errors.UnknownTopicOrPartitionError):
            work(cluster, topic, "process", lambda _: mapping.get("ada"), 1, retries=0, dead_letter=dead)
    assert dead.record_count == 0


@pytest.mark.parametrize("kind", ["consumer", "queue"])
def test_closing_the_client_does_not_fail_a_handler_that_uses_its_producer(
    cluster: sl.Cluster, new_topic: NewTopic, kind: str
) -> None:
    topic = new_topic()
    output = new_topic()
    fill(cluster, topic, 1)
    client: Any = sl.connect(cluster.bootstrap_servers)
    producer = client.producer()
    worker = getattr(client, kind)(topic.name, group_id=topic.name, start="earliest")
    closing = threading.Thread(target=client.close)

    def handle(_message: object) -> None:
        closing.start()
        until("the producer is closed", lambda: producer.send(output, "invoice") is None)

    assert worker.process(handle) == (0, 0)
    closing.join()


def test_workers_that_share_a_transactional_producer_dead_letter_nothing(
    cluster: sl.Cluster, new_topic: NewTopic, caplog: pytest.LogCaptureFixture
) -> None:
    topic = new_topic()
    output = new_topic()
    fill(cluster, topic, 8)

    def handle(message: sl.Message) -> None:
        with producer.transaction() as transaction:
            until("another worker has collided", lambda: warnings(caplog, "its own producer"))
            producer.send(output, message.value)
            transaction.send_offsets(consumer)

    with cluster.producer(transactional_id=topic.name) as producer, reader(cluster, topic) as consumer:
        assert consumer.process(handle, workers=4, retries=0, dead_letter=new_topic()) == (8, 0)
    assert len(warnings(caplog, "send_offsets is not exactly-once with workers=4")) == 1


@BATCHING
@pytest.mark.parametrize("kind", KINDS)
def test_undeclared_outage_pauses_the_workers(
    cluster: sl.Cluster, new_topic: NewTopic, caplog: pytest.LogCaptureFixture, kind: str, batching: dict[str, int]
) -> None:
    topic = new_topic()
    fill(cluster, topic, 200)
    calls = itertools.count()

    def handle(_received: object) -> None:
        if next(calls) < 25:
            raise LookupError

    assert work(cluster, topic, kind, handle, 200, backoff=0, dead_letter=new_topic(), **batching) == (200, 0)
    assert len(warnings(caplog, "paused until")) == 1


@pytest.mark.parametrize("kind", ["consumer", "queue"])
def test_bounded_run_gives_up_its_last_message(cluster: sl.Cluster, new_topic: NewTopic, kind: str) -> None:
    topic = new_topic()
    fill(cluster, topic, 1)
    worker = reader(cluster, topic) if kind == "consumer" else cluster.queue(topic, group_id=topic.name, idle_timeout=1)
    with worker:
        assert worker.process(fail, backoff=0, dead_letter=new_topic()) == (0, 1)


@pytest.mark.parametrize("kind", KINDS)
def test_slow_handler_is_logged(
    cluster: sl.Cluster, topic: sl.Topic, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    monkeypatch.setattr("strandline._workers.reporting.SLOW_HANDLER", 0.05)
    fill(cluster, topic, 1)
    text = f"the handler for {topic.name}-0 at offset 0 has been running"
    with ThreadPoolExecutor(1) as thread:
        work(cluster, topic, kind, lambda _: thread.submit(until, "it is logged", lambda: text in caplog.text), 1)
    assert len(warnings(caplog, text)) == 1


def test_backoff_above_its_maximum_is_reported(
    cluster: sl.Cluster, topic: sl.Topic, caplog: pytest.LogCaptureFixture
) -> None:
    work(cluster, topic, "process", print, 0, backoff="1h")
    assert warnings(caplog, "backoff is 3600 s, but retries are at most 60 s apart")


@pytest.mark.parametrize("kind", ["process", "async queue"])
def test_invalid_exception_classes_are_rejected(cluster: sl.Cluster, topic: sl.Topic, kind: str) -> None:
    with pytest.raises(TypeError, match=r"pause_on is .*: it must be an exception class or a tuple"):
        work(cluster, topic, kind, print, 1, pause_on=[OSError])
    with pytest.raises(TypeError, match="reject_on names SystemExit, which always stops"):
        work(cluster, topic, kind, print, 1, reject_on=SystemExit)
    with pytest.raises(ValueError, match="OSError is in both reject_on and pause_on"):
        work(cluster, topic, kind, print, 1, reject_on=OSError, pause_on=(TimeoutError, OSError))


def test_the_more_specific_class_decides() -> None:
    classifier = FailureClassifier(reject_on=(Exception, FileNotFoundError), pause_on=OSError)
    assert classifier.classify(ValueError()) is FailureKind.BAD_MESSAGE
    assert classifier.classify(ConnectionError()) is FailureKind.OUTAGE
    assert classifier.classify(FileNotFoundError()) is FailureKind.BAD_MESSAGE


def test_fatal_error_is_found_in_a_cause_or_an_exception_group() -> None:
    classifier = FailureClassifier(reject_on=None, pause_on=Exception)
    wrapper = RuntimeError("cannot bill")
    wrapper.__cause__ = sl.errors.ProducerFencedError()
    assert classifier.classify(wrapper) is FailureKind.FATAL
    assert classifier.classify(ExceptionGroup("tasks", [ValueError(), wrapper])) is FailureKind.FATAL

    wrapper.__cause__ = wrapper
    assert classifier.classify(wrapper) is FailureKind.OUTAGE
