"""Invariants of `process` and `process_batches`, with threads and asyncio, however and wherever they are stopped.

A model records which messages the handlers have completed, and is compared with the group's state after each stop.
`make soak` runs more examples and interrupts at every line.
"""

import asyncio
import contextlib
import itertools
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from types import FrameType
from typing import Any

import pytest
from hypothesis import HealthCheck, Phase, settings, strategies as st
from hypothesis.errors import FlakyFailure
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule, run_state_machine_as_test

import strandline as sl
from strandline._workers import ledger, pool
from strandline.queue import _runner as jobs
from support.soak import IS_SOAK, TIMES, sample

from .helpers import letters

PACKAGE = str(Path(sl.__file__).parent)
FILES = {str(file) for file in Path(PACKAGE, "_workers").glob("*.py") if file.stem not in ("__init__", "loops")}
KINDS = ["process", "async process", "queue", "async queue"]
# The same four with `process_batches`.
BATCH_KINDS = [kind.replace("process", "batch process").replace("queue", "batch queue") for kind in KINDS]
DECLARED_FAILURES = ["outage", "stop during an outage", "rejection", "fencing"]
KEYS = 3
MAX_RECORDS = 4
NAMES = itertools.count()

Line = tuple[str, int]


class FailureError(Exception):
    """An error raised by a test handler."""


class OutageError(Exception):
    """The `pause_on` error of a test handler."""


class BadMessageError(Exception):
    """The `reject_on` error of a test handler."""


@contextlib.contextmanager
def interrupted(chooses: Callable[[Line], bool]) -> Iterator[None]:
    """Simulate Ctrl-C by raising `KeyboardInterrupt` at the first library line that `chooses` accepts."""

    def trace(frame: FrameType, event: str, _argument: object) -> Any:
        if frame.f_code.co_filename not in FILES:
            return None
        if event == "line" and chooses((frame.f_code.co_filename, frame.f_lineno)):
            # Python removes a trace function that raises.
            raise KeyboardInterrupt
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        with contextlib.suppress(KeyboardInterrupt):
            yield
    finally:
        sys.settrace(before)


class Workload:
    """A topic of numbers, a group that processes them, and a model of the group's completed work."""

    def __init__(self, cluster: sl.Cluster, kind: str, topic: str | None = None, count: int = 0) -> None:
        self.cluster, self.kind = cluster, kind
        self.batch_size = MAX_RECORDS if "batch" in kind else 1
        self.group = f"model-{next(NAMES)}"
        self.topic = topic or cluster.create_topic(self.group).name
        self.count = count
        self.dead_letter = f"{self.group}.dead"
        # The offsets that a handler has rejected. They count as done, because they are dead-lettered.
        self.rejected: list[int] = []
        # The offsets whose handler has returned, in completion order.
        self.done: list[int] = []
        # The number of duplicates allowed, because asyncio can be interrupted just after a handler has returned.
        self.repeats = 0
        self.most_deliveries = 1

    def produce(self, count: int) -> None:
        with self.cluster.producer() as producer:
            for number in range(self.count, self.count + count):
                producer.send(self.topic, str(number), key=str(number % KEYS))
        self.count += count

    def work(self, how: str = "end", after: int = 0, workers: int = 2) -> None:
        """Run until all messages are done, or trigger the stop `how` after `after` handler calls."""
        if self.kind.endswith("queue") and len(set(self.done)) == self.count:
            return
        tries, closers = itertools.count(), []
        failing: set[int] = set()
        bad: set[int] = set()
        options: dict[str, Any] = {"workers": workers, "retries": 1, "backoff": 0}
        if how == "stop before a retry":
            options.update(backoff=60)
        if how in DECLARED_FAILURES:
            options.update(retries=0, pause_on=OutageError, reject_on=BadMessageError, dead_letter=self.dead_letter)
        method = "process"
        if "batch" in self.kind:
            method = "process_batches"
            options.update(max_records=MAX_RECORDS, max_wait=0.001)
        client = self.client()

        def as_list(received: Any) -> list[sl.Message]:
            return received if "batch" in self.kind else [received]

        def begin(messages: list[sl.Message]) -> bool:
            """Record a handler call, and return whether it should trigger the stop."""
            deliveries = [getattr(message, "deliveries", 1) for message in messages]
            self.most_deliveries = max(self.most_deliveries, *deliveries)
            call = next(tries)
            is_due = call == after
            if how == "outage" and after <= call < after + 3:
                raise OutageError
            if how == "stop during an outage" and call > after:
                raise OutageError
            if how == "fencing" and call >= after:
                raise sl.errors.ProducerFencedError
            if how == "rejection" and is_due:
                bad.add(messages[len(messages) // 2].offset)
            if any(message.offset in bad for message in messages):
                if len(messages) == 1:
                    self.rejected.append(messages[0].offset)
                    end(messages)
                raise BadMessageError
            if is_due and how == "fail" and self.kind.endswith("process"):
                failing.add(messages[len(messages) // 2].offset)
            if is_due and how == "cancelled handler":
                raise asyncio.CancelledError
            if any(message.offset in failing for message in messages) or (is_due and how == "fail"):
                raise FailureError
            return is_due

        def end(messages: list[sl.Message]) -> None:
            self.done.extend([message.offset for message in messages])
            if self.kind.endswith("queue") and len(set(self.done)) == self.count:
                client.stop()

        def handle(received: object) -> None:
            if begin(as_list(received)):
                if how == "close":
                    closers.append(threading.Thread(target=client.close))
                    closers[-1].start()
                elif how == "cancel":
                    raise KeyboardInterrupt
                elif how == "stop before a retry":
                    client.close()
                    raise FailureError
                elif how == "stop during an outage":
                    client.close()
                    raise OutageError
            end(as_list(received))

        async def main() -> None:
            running = asyncio.current_task()
            assert running is not None
            closing = []

            async def handle(received: object) -> None:
                if begin(as_list(received)):
                    if how == "close":
                        closing.append(asyncio.create_task(client.close()))
                    elif how == "cancel":
                        running.cancel()
                        await asyncio.Event().wait()
                    elif how == "stop before a retry":
                        await client.close()
                        raise FailureError
                    elif how == "stop during an outage":
                        await client.close()
                        raise OutageError
                await asyncio.sleep(0)
                end(as_list(received))

            async with client:
                await getattr(client, method)(handle, **options)

        with contextlib.suppress(FailureError, sl.errors.ProducerFencedError, asyncio.CancelledError):
            if self.kind.startswith("async"):
                asyncio.run(main())
            else:
                with client:
                    getattr(client, method)(handle, **options)
        for closer in closers:
            closer.join()

    def client(self) -> Any:
        prefix = "async_" if self.kind.startswith("async") else ""
        if self.kind.endswith("queue"):
            # Only a run that has lost a job reaches this timeout.
            return getattr(self.cluster, f"{prefix}queue")(self.topic, group_id=self.group, idle_timeout=60)
        options = {"group_id": self.group, "auto_offset_reset": "earliest", "stop_at_end": True}
        return getattr(self.cluster, f"{prefix}consumer")(self.topic, **options)

    def check(self) -> None:
        """Check the invariants that must always hold."""
        done = set(self.done)
        for lag in self.cluster.group(self.group).lag().values():
            assert done >= set(range(lag.committed)), "a message is committed that is not done"
            if self.kind.endswith("queue"):
                assert self.count - lag.records <= len(done), "a job is accepted that is not done"
        assert len(self.done) - len(done) <= self.repeats, f"done again: {Counter(self.done).most_common(3)}"
        assert self.most_deliveries == 1, "an orderly stop has used up a delivery"
        for key in range(KEYS if self.kind.endswith("process") else 0):
            key_offsets = [offset for offset in dict.fromkeys(self.done) if offset % KEYS == key]
            assert key_offsets == list(range(key, self.count, KEYS))[: len(key_offsets)], "a key is out of order"

    def finish(self) -> None:
        self.work()
        self.check()
        assert set(self.done) == set(range(self.count)), "a message is lost"

        has_letters = self.dead_letter in self.cluster.admin().list_topics()
        dead_letters = (
            [int(letter.value or b"") for letter in letters(self.cluster, self.dead_letter)] if has_letters else []
        )
        assert sorted(dead_letters) == sorted(self.rejected), "the dead letters are not the rejected messages"


def explore(cluster: sl.Cluster, kind: str, examples: int, *, shrinks: bool = True) -> None:
    """Run random sequences of produces and stops."""
    stops = ["close", "cancel", "fail", "cancelled handler", "stop before a retry", *DECLARED_FAILURES]

    class Machine(RuleBasedStateMachine):
        def __init__(self) -> None:
            super().__init__()
            self.load = Workload(cluster, kind)

        @initialize(count=st.integers(8, 40))
        def begin(self, count: int) -> None:
            self.load.produce(count)

        @rule(count=st.integers(1, 20), how=st.sampled_from(stops), after=st.integers(0, 6), workers=st.integers(1, 4))
        def stop(self, count: int, how: str, after: int, workers: int) -> None:
            self.load.produce(count)
            self.load.work(how, after, workers)

        @rule(lines=st.integers(0, 600), workers=st.integers(1, 4))
        def interrupt(self, lines: int, workers: int) -> None:
            seen = itertools.count()
            self.load.repeats += kind.startswith("async") * self.load.batch_size
            with interrupted(lambda _: next(seen) == lines):
                self.load.work(workers=workers)

        @invariant()
        def rules_hold(self) -> None:
            self.load.check()

        def teardown(self) -> None:
            if sys.exc_info()[1] is None:
                self.load.finish()

    options = settings(
        max_examples=examples,
        stateful_step_count=6,
        derandomize=True,
        database=None,
        deadline=None,
        report_multiple_bugs=False,
        phases=[Phase.generate, Phase.shrink] if shrinks else [Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    try:
        run_state_machine_as_test(Machine, settings=options)  # type: ignore[no-untyped-call]
    except FlakyFailure as flaky:
        # Thread timing differs when Hypothesis replays a failure, but the violation was real.
        raise flaky.exceptions[0] from None


def interrupt_each_line(cluster: sl.Cluster, kind: str, files: set[str] = FILES, step: int = 1) -> int:
    """Interrupt a new group at each line that the calling thread executes, then let the group finish.

    Only every `step`-th line is tested. Returns the number of candidate lines.
    """
    first = Workload(cluster, kind)
    first.produce(6)
    lines: dict[Line, None] = {}
    with interrupted(lambda line: bool(lines.setdefault(line))):
        first.work("cancelled handler", 1)
    chosen = [line for line in lines if line[0] in files]
    for line, visit in itertools.product(chosen[::step], range(1 + TIMES // 5)):
        load, visits = Workload(cluster, kind, first.topic, first.count), itertools.count()
        load.repeats = kind.startswith("async") * load.batch_size
        try:
            with interrupted(lambda current: current == line and next(visits) == visit):  # noqa: B023
                load.work("cancelled handler", 1)
            load.check()
            load.finish()
        except AssertionError as error:
            message = f"after an interrupt at {line[0]}:{line[1]}: {error}"
            raise AssertionError(message) from error
    return len(chosen)


# An interrupt may come between the creation of a coroutine and its first step.
pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")


@pytest.mark.soak
@pytest.mark.timeout(3000 if IS_SOAK else 300)
@pytest.mark.parametrize(
    "kind", sample(KINDS + BATCH_KINDS, in_ci=["async process", "queue", "batch process", "async batch queue"])
)
def test_invariants_hold_after_random_stops(cluster: sl.Cluster, kind: str) -> None:
    explore(cluster, kind, 8 * TIMES if IS_SOAK else 4)


@pytest.mark.parametrize("kind", KINDS + BATCH_KINDS)
def test_invariants_hold_after_each_declared_failure(cluster: sl.Cluster, kind: str) -> None:
    load = Workload(cluster, kind)
    for how in DECLARED_FAILURES:
        load.produce(20)
        load.work(how, after=1)
        load.check()
    load.finish()
    assert len(load.rejected) == 1


@pytest.mark.soak
@pytest.mark.timeout(3000 if IS_SOAK else 300)
@pytest.mark.parametrize("kind", sample(KINDS + BATCH_KINDS, in_ci=["process", "async queue", "async batch process"]))
def test_invariants_hold_after_an_interrupt_at_each_line(cluster: sl.Cluster, kind: str) -> None:
    # With asyncio, the entire worker loop (about 500 lines) runs in the calling thread.
    step = 1 if IS_SOAK else 11 if kind.startswith("async") else 5
    assert interrupt_each_line(cluster, kind, step=step) > 50


def test_model_detects_a_commit_that_skips_polled_messages(
    cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    positions = ledger.Ledger.positions

    def without_inbox(self: ledger.Ledger) -> object:
        self.inbox.clear()
        return positions(self)

    monkeypatch.setattr(ledger.Ledger, "positions", without_inbox)
    with pytest.raises(AssertionError, match="a message is committed that is not done"):
        interrupt_each_line(cluster, "async process", {ledger.__file__})


def test_model_detects_a_key_that_continues_after_a_failure(
    cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    after_failure = pool.Pool._after_failure

    async def unblocks_the_key(self: Any, task: Any, error: BaseException) -> pool.Attempt:
        with contextlib.suppress(FailureError):
            return await after_failure(self, task, error)
        return pool.Attempt(pool.Verdict.GIVEN_UP)

    monkeypatch.setattr(pool.Pool, "_after_failure", unblocks_the_key)
    with pytest.raises(AssertionError, match="a key is out of order"):
        explore(cluster, "process", 100, shrinks=False)


def test_model_detects_a_stop_that_increases_delivery_counts(
    cluster: sl.Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def releases(runner: jobs.QueueRunner) -> None:
        runner.native.close()
        runner.detached_event.set()

    monkeypatch.setattr(jobs.QueueRunner, "detach", releases)
    with pytest.raises(AssertionError, match="an orderly stop has used up a delivery"):
        explore(cluster, "queue", 100, shrinks=False)
