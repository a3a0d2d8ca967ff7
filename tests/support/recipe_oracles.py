"""Checks the guides' timers and conditional append while workers and brokers are killed.

The same checks run against our cluster and Apache Kafka's.
"""

import os
import random
import subprocess
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import strandline as sl
from support import ROOT, recipes
from support.brokers import SETTINGS
from support.nodes import PATIENCE, Node, Nodes
from support.waiting import until

SEED = int(os.environ.get("STRANDLINE_FIRST_SEED", "0"))
HOUR = 3_600_000
TIMERS_PER_ROUND = 40
_REPLICATED = {
    "default.replication.factor": "3",
    "min.insync.replicas": "2",
    "offsets.topic.num.partitions": "3",
    "transaction.state.log.num.partitions": "3",
    "transaction.state.log.min.isr": "2",
}


@contextmanager
def three_brokers(directory: Path, kind: type[Node]) -> Iterator[Nodes]:
    """Run a cluster that keeps its acknowledged records when one broker is killed."""
    nodes = Nodes(directory, SETTINGS | _REPLICATED, kind=kind)
    try:
        yield nodes
    finally:
        nodes.kill()


class Worker:
    """A process that runs a recipe."""

    def __init__(self, *arguments: str) -> None:
        self._command = [sys.executable, "-m", "support.recipes", *arguments]
        self._process = self._spawn()

    def _spawn(self) -> subprocess.Popen[bytes]:
        return subprocess.Popen(self._command, cwd=ROOT / "tests")

    def restart(self) -> None:
        """Kill the process with SIGKILL, and start another."""
        self.close()
        self._process = self._spawn()

    def check(self) -> None:
        """Fail if the process has exited, because a recipe must survive the loss of a broker."""
        assert self._process.poll() is None, f"{self._command} has exited"

    def close(self) -> None:
        """Kill the process with SIGKILL."""
        self._process.kill()
        self._process.wait()


def _wait(what: str, condition: Callable[[], object], workers: Sequence[Worker]) -> None:
    def holds() -> object:
        for worker in workers:
            worker.check()
        return condition()

    until(what, holds, PATIENCE)


def _inject_faults(nodes: Nodes, workers: Sequence[Worker], await_work: Callable[[], None], rounds: int) -> None:
    """In each round, kill a worker and then a broker. `await_work` returns while the workers are busy."""
    rng = random.Random(SEED)
    for _ in range(rounds):
        await_work()
        rng.choice(workers).restart()

        await_work()
        broker = rng.choice(nodes.all)
        broker.kill()

        await_work()
        nodes.start(broker)


def _now() -> int:
    return time.time_ns() // 1_000_000


class _TimerLoad:
    """Schedules timers with the guide's functions, and remembers which must fire."""

    def __init__(self, producer: sl.Producer) -> None:
        self._guide = recipes.load("delayed-messages")
        self._producer = producer
        self._rng = random.Random(SEED)
        self._count = 0
        # The timers that are an hour away. The next batch cancels or replaces them.
        self._distant: list[str] = []
        #: The due time of each payload that must be delivered.
        self.expected: dict[str, int] = {}

    def _schedule(self, timer_id: str, due: int) -> str:
        payload = f"{timer_id}@{due}"
        self._guide.schedule(self._producer, self._guide.Timer(timer_id, due, "fired", timer_id, payload))
        return payload

    def _new_id(self) -> str:
        self._count += 1
        return f"timer-{self._count}"

    def add_cancelled_backlog(self) -> None:
        """Add overdue timers that are already cancelled. Every start of the view reads them again."""
        for _ in range(5):
            timer_id = self._new_id()
            self._schedule(timer_id, _now() - HOUR)
            self._guide.cancel(self._producer, timer_id)
        self._producer.flush()

    def add_batch(self, *, is_last: bool = False) -> None:
        """Add timers that are due within a second, and cancel or replace the distant ones."""
        for timer_id in self._distant[::2]:
            self._guide.cancel(self._producer, timer_id)

        for timer_id in [*self._distant[1::2], *(self._new_id() for _ in range(TIMERS_PER_ROUND))]:
            due = _now() + self._rng.randrange(-1000, 1000)
            self.expected[self._schedule(timer_id, due)] = due

        self._distant = [] if is_last else [self._new_id() for _ in range(6)]
        for timer_id in self._distant:
            self._schedule(timer_id, _now() + HOUR)
        self._producer.flush()


def check_timers(nodes: Nodes, rounds: int) -> None:
    """Each timer fires exactly once and never early, unless it was cancelled or replaced. The view ends empty."""
    with ExitStack() as stack:
        client = stack.enter_context(sl.connect(nodes.bootstrap))
        client.create_topic("timers", num_partitions=2, cleanup_policy="compact")
        client.create_topic("fired", num_partitions=1)
        load = _TimerLoad(client.producer())
        load.add_cancelled_backlog()

        workers = [stack.enter_context(closing(Worker("timers", nodes.bootstrap)))]
        consumer = client.consumer("fired", start="earliest", isolation_level="read_committed")
        fired: list[sl.Message] = []

        def payloads() -> Counter[str]:
            fired.extend(consumer.poll(timeout="10ms"))
            return Counter(message.value.decode() for message in fired)

        def await_work() -> None:
            earlier = set(load.expected)
            load.add_batch()
            batch = load.expected.keys() - earlier
            _wait("a new timer fires", lambda: not batch.isdisjoint(payloads()), workers)

        _inject_faults(nodes, workers, await_work, rounds)
        load.add_batch(is_last=True)
        _wait("all timers have fired", lambda: load.expected.keys() <= payloads().keys(), workers)
        _wait("the view is empty", lambda: client.topic("due").latest().count() == 0, workers)

        # The worker handles its messages in order, so any duplicate precedes this last batch.
        load.add_batch(is_last=True)
        _wait("the last timers have fired", lambda: load.expected.keys() <= payloads().keys(), workers)
        _wait("no timer is left", lambda: client.topic("timers").latest().count() == 0, workers)

        surplus = payloads() - Counter(load.expected.keys())
        assert not surplus, f"these timers fired twice, or after they were cancelled or replaced: {surplus}"
        early = [message for message in fired if message.timestamp < load.expected[message.value.decode()]]
        assert not early, f"these timers fired early: {early}"


def check_appends(nodes: Nodes, directory: Path, rounds: int) -> None:
    """Each key's versions are 0, 1, 2 and so on. An acknowledged append is visible, and a rejected one is not."""
    outcomes_file = directory / "outcomes"
    outcomes_file.touch()
    writers = ["web", "till", "warehouse"]

    def event_ids(outcome: str) -> set[str]:
        complete_lines = outcomes_file.read_text().split("\n")[:-1]
        return {line.split()[1] for line in complete_lines if line.startswith(outcome)}

    with sl.connect(nodes.bootstrap) as client:
        client.create_topic("stock", num_partitions=2, retention_ms=-1)
        with ExitStack() as stack:
            workers = [
                stack.enter_context(closing(Worker("appends", nodes.bootstrap, writer, str(outcomes_file))))
                for writer in writers
            ]

            def await_work() -> None:
                acknowledged = len(event_ids("acknowledged")) + 10
                rejected = len(event_ids("rejected")) + 3
                _wait("appends succeed", lambda: len(event_ids("acknowledged")) >= acknowledged, workers)
                _wait("appends conflict", lambda: len(event_ids("rejected")) >= rejected, workers)

            _inject_faults(nodes, workers, await_work, rounds)
            await_work()

        for writer in writers:
            with client.producer(transactional_id=writer) as producer, producer.transaction():
                # Starting a transaction aborts the one that the killed writer left open.
                pass

        consumer = client.consumer("stock", start="earliest", isolation_level="read_committed")
        events: list[sl.Message] = []

        def visible_ids() -> set[str]:
            events.extend(consumer.poll(max_records=10_000, timeout="100ms"))
            return {event.json()["id"] for event in events}

        until("every acknowledged append is visible", lambda: event_ids("acknowledged") <= visible_ids())
        wrongly_visible = event_ids("rejected") & visible_ids()
        assert not wrongly_visible, f"these rejected appends are visible: {wrongly_visible}"

    versions = defaultdict(list)
    for event in events:
        versions[event.key].append(event.json()["version"])
    for item in recipes.ITEMS:
        assert versions[item] == list(range(len(versions[item]))), f"the versions of {item} are {versions[item]}"
