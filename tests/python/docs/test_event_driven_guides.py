"""The recipes of the event-driven guides keep their promises, using the pages' own code."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import strandline as sl
from support import recipes
from support.manual import DOCS, blocks
from support.nodes import Nodes, Ours
from support.recipe_oracles import check_appends, check_timers, three_brokers
from support.soak import TIMES
from support.waiting import until

ROUNDS = [pytest.param(1, id="short"), pytest.param(4 * TIMES, id="long", marks=pytest.mark.long)]


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    with three_brokers(tmp_path, Ours) as nodes:
        yield nodes


@pytest.mark.parametrize("rounds", ROUNDS)
def test_timers_fire_exactly_once_through_kills(nodes: Nodes, rounds: int) -> None:
    check_timers(nodes, rounds)


@pytest.mark.parametrize("rounds", ROUNDS)
def test_conditional_appends_have_consecutive_versions_through_kills(nodes: Nodes, tmp_path: Path, rounds: int) -> None:
    check_appends(nodes, tmp_path, rounds)


def test_retry_is_delivered_after_an_hour_until_no_attempt_is_left() -> None:
    guide = recipes.load("delayed-messages")
    with sl.Cluster(clock="manual") as cluster, cluster.producer() as producer:
        view = guide.due_timers(cluster)
        cluster.create_topic("billing.retries")

        def retries_after(duration: str) -> list[sl.Message]:
            producer.flush()
            cluster.clock.advance(duration)
            view.run(until="latest")
            guide.deliver(cluster, stop_at_end=True)
            return list(cluster.consumer("billing.retries", start="earliest", stop_at_end=True))

        guide.retry_later(sl.Message("orders", 0, 0, 0, b"7", b'{"cents": 250}'), producer, cluster.clock.timestamp)
        assert retries_after("59m") == []
        [second] = retries_after("1m")
        assert second.key == b"7"
        assert second.json() == {"cents": 250, "attempt": 2}

        guide.retry_later(second, producer, cluster.clock.timestamp)
        _, third = retries_after("1h")
        with pytest.raises(guide.NoAttemptsLeft):
            guide.retry_later(third, producer, cluster.clock.timestamp)


def test_timer_service_exits_if_its_view_fails() -> None:
    guide = recipes.load("delayed-messages")
    with ThreadPoolExecutor(1) as thread, sl.Cluster() as cluster, cluster.producer() as producer:
        reminders = cluster.create_topic("reminders")
        service = thread.submit(guide.run_timers, cluster)
        guide.schedule(producer, guide.Timer("first", 0, "reminders", "7", "remind"))
        until("the first timer has fired", lambda: reminders.record_count)

        guide.schedule(producer, guide.Timer("malformed", 0.25, "reminders", "8", "remind"))
        assert isinstance(service.exception(timeout=60), sl.JobError)


def test_each_recipe_has_at_most_30_lines() -> None:
    for page in (DOCS / "event-driven").glob("*.md"):
        for block in blocks(page):
            assert len(block.text.splitlines()) <= 30, f"{page.name}: {block.text}"


def test_timers_that_are_scheduled_before_the_service_starts_are_compacted() -> None:
    guide = recipes.load("delayed-messages")
    with sl.Cluster() as cluster:
        with cluster.producer() as producer:
            guide.schedule(producer, guide.Timer("reminder", 0, "orders", "7", "remind"))
        guide.due_timers(cluster)
        assert cluster.admin().describe_configs(topic="timers")["cleanup.policy"].value == "compact"


def test_worker_never_deletes_a_timer_that_was_replaced() -> None:
    guide = recipes.load("delayed-messages")
    with sl.Cluster(clock="manual") as cluster, cluster.producer() as producer:
        view = guide.due_timers(cluster)
        reminders = cluster.create_topic("reminders")
        for payload in ("replaced", "replacement"):
            view.run(until="latest")
            guide.schedule(producer, guide.Timer("reminder", 0, "reminders", "7", payload))
            producer.flush()

        # The view has only seen the first timer.
        guide.deliver(cluster, stop_at_end=True)
        view.run(until="latest")
        guide.deliver(cluster, stop_at_end=True)
        assert reminders.to_pyarrow()["value"].to_pylist() == [b"replacement"]
