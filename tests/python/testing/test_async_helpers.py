"""Wait helpers and fixtures for async tests."""

import asyncio

import anyio
import pytest

import strandline as sl
from strandline.testing import KafkaTopic
from support import ROOT

ASYNC_TESTS = """
import asyncio, pytest, strandline as sl

pytestmark = pytest.mark.MARKER
producers = []

@pytest.fixture
def anyio_backend():
    return "asyncio"

@pytest.mark.parametrize("fresh", [False, pytest.param(True, marks=pytest.mark.kafka(fresh=True))])
async def test_service(fresh, kafka_cluster, kafka_topic, kafka_topic_factory, kafka_async_producer):
    producers.append(kafka_async_producer)
    replies = kafka_topic_factory("replies")

    async def serve():
        async with kafka_cluster.async_consumer(kafka_topic, group_id="g", start="earliest") as consumer:
            await kafka_async_producer.send(replies, (await anext(consumer)).value)
            await consumer.commit()

    await kafka_async_producer.send(kafka_topic, "ping", timestamp="2020-01-01")
    waits = [replies.async_messages(1, timeout=60), kafka_topic.async_wait_for_group("g")]
    [reply], _, _ = await asyncio.gather(*waits, serve())
    assert reply.value == b"ping"

async def test_the_producers_were_closed():
    for producer in producers:
        with pytest.raises(sl.errors.ClosedError):
            await producer.send("late", "x")
"""


@pytest.fixture
def orders(cluster: sl.Cluster, topic: sl.Topic) -> KafkaTopic:
    """A topic with two records, followed by a transaction marker."""
    with cluster.producer(transactional_id=topic.name) as producer, producer.transaction():
        producer.send(topic, "tea")
        producer.send(topic, "jam")
    orders = KafkaTopic(topic.name, cluster)
    orders.messages(2, timeout=60, isolation_level="read_committed")
    return orders


@pytest.mark.parametrize(("marker", "plugin"), [("anyio", "anyio.pytest_plugin"), ("asyncio", "pytest_asyncio.plugin")])
def test_the_helpers_work_with_each_async_plugin(
    marker: str, plugin: str, pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYTHONPATH", str(ROOT / ".venv" / ".pytest-asyncio"))
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    pytester.makepyfile(ASYNC_TESTS.replace("MARKER", marker))
    result = pytester.runpytest_subprocess("-p", "pytest_strandline", "-p", plugin)
    result.assert_outcomes(passed=3, warnings=0)


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
@pytest.mark.parametrize(("method", "argument"), [("messages", 3), ("wait_for_group", "absent")])
def test_only_sync_wait_error_mentions_blocking_the_event_loop(
    orders: KafkaTopic, backend: str, method: str, argument: object
) -> None:
    async def main() -> None:
        with pytest.raises(AssertionError, match=rf"blocked the running event loop.*await topic\.async_{method}"):
            getattr(orders, method)(argument, timeout=0)
        with pytest.raises(AssertionError, match="within 0") as raised:
            await getattr(orders, f"async_{method}")(argument, timeout=0)
        assert "event loop" not in str(raised.value)

    anyio.run(main, backend=backend)


def test_a_cancelled_wait_releases_its_thread(orders: KafkaTopic) -> None:
    # `asyncio.run` joins the thread, so it would hang otherwise.
    for wait in (orders.async_messages(3, timeout="1d"), orders.async_wait_for_group("absent", timeout="1d")):
        with pytest.raises(asyncio.TimeoutError):
            asyncio.run(asyncio.wait_for(wait, 0.05))


def test_a_group_has_caught_up_once_it_has_committed_every_record(orders: KafkaTopic) -> None:
    for committed in (1, 2):
        with pytest.raises(AssertionError, match=f"partition 0: {3 - committed} record"):
            orders.wait_for_group(orders.name, timeout=0)
        orders.cluster.admin().alter_offsets(orders.name, {(orders.name, 0): committed})
    orders.wait_for_group(orders.name, timeout=0)


def test_a_queue_has_caught_up_once_its_jobs_are_finished(orders: KafkaTopic) -> None:
    with orders.cluster.queue(orders, group_id=orders.name) as queue:
        for _ in range(2):
            job = queue.next(timeout=60)
            with pytest.raises(AssertionError, match="did not catch up"):
                orders.wait_for_group(orders.name, timeout=0)
            job.accept()
    orders.wait_for_group(orders.name)
