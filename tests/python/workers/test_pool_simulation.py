"""The pool's rules for failures, checked in virtual time with seeded outages, bad messages and fencing."""

import heapq
import itertools
import logging
import random
from collections import defaultdict, deque
from collections.abc import Callable, Container, Iterator
from contextlib import nullcontext
from typing import Any, NamedTuple

import pytest

import strandline as sl
from strandline._strandline import _key_hashes
from strandline._workers import pool
from strandline._workers.control import Control, complete
from strandline._workers.rules import Rules
from strandline._workers.schedule import Task
from support.soak import TIMES

CALL_SECONDS = 0.01
TICK = 0.1
MAX_POLL_RECORDS = 50


class Call(NamedTuple):
    began_at: float
    offsets: list[int]
    error: Exception | None


class Meter:
    """Stands in for the `HandlerMeter`."""

    is_paused = False

    def set_paused(self, is_paused: bool) -> None:
        self.is_paused = is_paused


class Simulation(pool.Pool[sl.Message]):
    """A pool without threads, which is also its own loop and `Outcomes`."""

    is_async = False
    now = 0.0

    def __init__(self, keys: list[str], fails: Callable[[list[int], float], Exception | None], **options: Any) -> None:
        settings = {"workers": 1, "retries": None, "backoff": 1.0, "ordering_keys": _key_hashes, **options}
        ahead = settings.pop("ahead", 100)
        # Whether the run ends with its messages, instead of waiting for more.
        self.is_bounded = settings.pop("is_bounded", True)
        # The time between two messages' arrivals.
        self.interval = settings.pop("interval", 0.0)
        self.meter: Any = Meter()
        outcomes: Any = self
        super().__init__(Rules(print, **settings), ahead, outcomes, Control(), self.meter)
        self._lock = nullcontext()
        Simulation.now = 0.0

        self.fails = fails
        # A queue has no read-ahead, and receives one message at a time.
        self.max_poll_records = MAX_POLL_RECORDS if ahead else 1
        self.unread = deque(sl.Message("orders", 0, offset, key=key) for offset, key in enumerate(keys))
        self.in_flight: list[tuple[float, int, Task[sl.Message], Exception | None]] = []
        self.calls: list[Call] = []
        # The time at which each message was done or given up, in that order.
        self.finished_at: dict[int, float] = {}
        self.given_up: list[int] = []

    def _wake(self, count: int) -> None:
        pass

    def is_decided(self, _message: sl.Message) -> bool:
        return False

    def is_closing(self) -> bool:
        return False

    def count(self, messages: list[sl.Message], *, is_done: bool) -> tuple[int, int]:
        return (len(messages), 0) if is_done else (0, len(messages))

    async def is_committed(self, _messages: list[sl.Message]) -> bool:
        return False

    def finish(self, messages: list[sl.Message]) -> list[sl.Message]:
        for message in messages:
            assert message.offset not in self.finished_at
            self.finished_at[message.offset] = self.now
        return []

    async def give_up(self, message: sl.Message, _failure: object, _tries: int) -> None:
        self.given_up.append(message.offset)
        self.finish([message])

    def run(self, seconds: float = 3600) -> Simulation:
        while (self.unread or self.schedule.size) and self.now < seconds:
            if self.control.is_stopping and not self.in_flight:
                break
            while self._read() or self._start_call():
                pass
            self._advance()
        return self

    def _read(self) -> bool:
        if not self.unread and self.is_bounded:
            self.flush()
        if not self.unread or self.is_full() or self.unread[0].offset * self.interval > self.now:
            return False
        count = 1 if self.interval else min(self.max_poll_records, len(self.unread))
        self.add([self.unread.popleft() for _ in range(count)])
        return True

    def _start_call(self) -> bool:
        if len(self.in_flight) == self.rules.workers or self.control.is_stopping:
            return False
        task = self._start_next_task(self.now)
        if task is None:
            return False

        offsets = [message.offset for message in task.messages]
        error = self.fails(offsets, self.now)
        self.calls.append(Call(self.now, offsets, error))
        heapq.heappush(self.in_flight, (self.now + CALL_SECONDS, len(self.calls), task, error))
        return True

    def _advance(self) -> None:
        """Move to the next event: the end of a call, an idle worker's timeout, or the loop's next check."""
        times = [self.now + TICK, *(call[0] for call in self.in_flight[:1])]
        if len(self.in_flight) < self.rules.workers and (timeout := self._idle_timeout(self.now)):
            times.append(self.now + timeout + 1e-9)
        Simulation.now = min(times)

        while self.in_flight and self.in_flight[0][0] <= self.now:
            _, _, task, error = heapq.heappop(self.in_flight)
            if error is None:
                self.finish(task.messages)
            self._end_attempt(task, pool.SUCCEEDED if error is None else complete(self._after_failure(task, error)))


@pytest.fixture(autouse=True)
def _virtual_time(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(pool, "monotonic", lambda: Simulation.now)
    logging.disable(logging.WARNING)
    yield
    logging.disable(logging.NOTSET)


def distinct_keys(count: int) -> list[str]:
    return [str(number) for number in range(count)]


def check_key_order(simulation: Simulation, keys: list[str]) -> None:
    finished_by_key = defaultdict(list)
    for offset in simulation.finished_at:
        finished_by_key[keys[offset]].append(offset)
    for key, finished in finished_by_key.items():
        assert finished == [offset for offset, other in enumerate(keys) if other == key][: len(finished)]


def run_scenario(seed: int) -> None:
    """Mix outages, rejections, undeclared failures and perhaps a fencing, and check the result."""
    chance = random.Random(seed)
    keys = [str(chance.randrange(chance.choice([1, 5, 200]))) for _ in range(150)]
    rejected = set(chance.sample(range(len(keys)), 4))
    broken = set(chance.sample(range(len(keys)), chance.choice([0, 2]))) - rejected
    outages = [(start, start + chance.choice([0.01, 1, 40])) for start in (chance.random() / 5, chance.random() * 3)]
    fenced_at = chance.choice([chance.random(), float("inf")])

    def fails(offsets: list[int], now: float) -> Exception | None:
        if now >= fenced_at:
            return sl.errors.ProducerFencedError()
        if any(start <= now < end for start, end in outages):
            return ConnectionError()
        if rejected.intersection(offsets):
            return ValueError()
        return LookupError() if broken.intersection(offsets) else None

    options = {
        "workers": chance.choice([1, 4]),
        "max_records": chance.choice([None, 8]),
        "retries": chance.choice([0, 2, None]),
    }
    simulation = Simulation(keys, fails, reject_on=ValueError, pause_on=ConnectionError, **options).run()

    check_key_order(simulation, keys)
    if simulation.control.error is None:
        assert len(simulation.finished_at) == len(keys)
        assert set(simulation.given_up) == rejected | broken
        assert not simulation.meter.is_paused
    else:
        assert isinstance(simulation.control.error, sl.errors.ProducerFencedError)
        assert set(simulation.given_up) <= rejected | broken
        assert sum(call.began_at >= fenced_at for call in simulation.calls) <= options["workers"]


@pytest.mark.soak
def test_only_bad_messages_are_given_up_and_key_order_holds() -> None:
    for seed in range(100 * TIMES):
        try:
            run_scenario(seed)
        except AssertionError as error:
            raise AssertionError(f"with seed {seed}") from error


def outage_until(end: float) -> Callable[[list[int], float], Exception | None]:
    return lambda _offsets, now: ConnectionError() if now < end else None


@pytest.mark.parametrize("max_records", [None, 10])
@pytest.mark.parametrize("keys", [["same"] * 500, distinct_keys(500)], ids=["one key", "distinct keys"])
def test_probes_run_one_at_a_time_and_at_most_five_seconds_apart(keys: list[str], max_records: int | None) -> None:
    options = {"workers": 8, "max_records": max_records, "pause_on": ConnectionError, "retries": 0}
    simulation = Simulation(keys, outage_until(120), **options).run()

    probes = [call.began_at for call in simulation.calls if call.error and call.began_at > 0]
    gaps = [later - earlier for earlier, later in itertools.pairwise(probes)]
    assert min(gaps) >= CALL_SECONDS
    assert max(gaps) <= 5
    assert len(probes) < 70
    assert simulation.given_up == []

    recovered_at = min(simulation.finished_at.values())
    healthy = Simulation(keys, outage_until(0), **options).run()
    assert recovered_at < 125
    assert max(simulation.finished_at.values()) - recovered_at < max(healthy.finished_at.values()) + 0.5


@pytest.mark.parametrize("max_records", [None, 10])
@pytest.mark.parametrize("error", [ConnectionError(), LookupError()], ids=["pause_on", "undeclared"])
def test_one_failing_message_delays_only_its_own_key(error: Exception, max_records: int | None) -> None:
    keys = [str(number % 50) for number in range(2000)]

    def fails(offsets: list[int], _now: float) -> Exception | None:
        return error if 3 in offsets else None

    options = {"workers": 2, "max_records": max_records, "pause_on": ConnectionError, "ahead": 20}
    simulation = Simulation(keys, fails, **options).run(seconds=25)
    healthy = Simulation(keys, outage_until(0), **options).run()
    assert set(simulation.finished_at) == {offset for offset, key in enumerate(keys) if key != "3"}
    assert max(simulation.finished_at.values()) < max(healthy.finished_at.values()) + 0.3


@pytest.mark.parametrize(
    ("options", "stuck", "max_delay"),
    [({}, 30, 3), ({"max_records": 10}, 30, 6), ({"ahead": 0}, 10, 3)],
    ids=["consumer", "batches", "queue"],
)
def test_adjacent_stuck_messages_delay_the_others_only_briefly(
    options: dict[str, int], stuck: int, max_delay: float
) -> None:
    def fails(offsets: list[int], _now: float) -> Exception | None:
        return ConnectionError() if any(50 <= offset < 50 + stuck for offset in offsets) else None

    simulation = Simulation(distinct_keys(500), fails, pause_on=ConnectionError, **options).run(seconds=30)
    healthy = Simulation(distinct_keys(500), outage_until(0), **options).run()
    assert len(simulation.finished_at) == 500 - stuck
    assert max(simulation.finished_at.values()) < max(healthy.finished_at.values()) + max_delay


def test_batch_that_fails_once_costs_two_more_calls() -> None:
    simulation = Simulation(distinct_keys(100), outage_until(CALL_SECONDS), max_records=100).run()
    assert [len(call.offsets) for call in simulation.calls] == [100, 50, 50]


def test_brief_undeclared_outage_does_not_split_batches_into_single_messages() -> None:
    simulation = Simulation(distinct_keys(1000), outage_until(2.5), max_records=100, ahead=1000).run()
    assert simulation.given_up == []
    assert sum(call.error is None for call in simulation.calls) < 50


def run_undeclared_outage(seed: int) -> None:
    """Run a service through a total or flapping outage of under ten minutes."""
    chance = random.Random(seed)
    duration = chance.choice([5, 60, 590])
    down_seconds = chance.choice([duration, 0.3, 0.5, 1, 2, 7])
    period = down_seconds + chance.choice([0.2, 0.5, 1, 3])
    interval = chance.choice([0, 0.07, 0.25, 1])
    keys = [str(chance.randrange(chance.choice([1, 5, 200]))) for _ in range(300)]

    def fails(_offsets: list[int], now: float) -> Exception | None:
        return OSError() if 0.05 <= now < duration and (now - 0.05) % period < down_seconds else None

    options = {
        "workers": chance.choice([1, 4]),
        "max_records": chance.choice([None, 8]),
        "backoff": chance.choice([0.05, 1]),
        "ahead": chance.choice([0, 100]),
    }
    simulation = Simulation(keys, fails, is_bounded=False, interval=interval, **options).run()
    assert simulation.given_up == []
    assert len(simulation.finished_at) == len(keys)
    check_key_order(simulation, keys)


@pytest.mark.soak
def test_undeclared_outage_gives_up_no_message() -> None:
    # With the last two seeds, the dependency works for only 0.2 of every 7.2 seconds.
    for seed in [*range(100 * TIMES), 1288, 1947]:
        try:
            run_undeclared_outage(seed)
        except AssertionError as error:
            raise AssertionError(f"with seed {seed}") from error


def bad_messages(bad: Container[int]) -> Callable[[list[int], float], Exception | None]:
    return lambda offsets, _now: LookupError() if any(offset in bad for offset in offsets) else None


@pytest.mark.parametrize("options", [{}, {"workers": 4}, {"max_records": 100}, {"max_records": 100, "workers": 4}])
def test_one_bad_message_in_1000_costs_no_more_than_with_explicit_retries(options: dict[str, int]) -> None:
    bad = range(500, 10_000, 1000)

    def last_success_at(retries: int | None) -> float:
        simulation = Simulation(distinct_keys(10_000), bad_messages(bad), retries=retries, ahead=1000, **options).run()
        assert sorted(simulation.given_up) == list(bad)
        return max(call.began_at for call in simulation.calls if call.error is None)

    assert last_success_at(None) <= last_success_at(5) + 2 * CALL_SECONDS


@pytest.mark.parametrize("interval", [0, 1], ids=["busy", "quiet"])
def test_bad_message_is_given_up_among_successes(interval: float) -> None:
    simulation = Simulation(distinct_keys(5000), bad_messages({3}), is_bounded=False, interval=interval).run(45)
    assert simulation.given_up == [3]


@pytest.mark.parametrize("max_records", [None, 100])
@pytest.mark.parametrize("keys", [["same"] * 5000, distinct_keys(5000)], ids=["one key", "distinct keys"])
def test_ten_minutes_without_a_success_give_up_one_message(keys: list[str], max_records: int | None) -> None:
    simulation = Simulation(keys, bad_messages(range(5000)), is_bounded=False, max_records=max_records).run(1500)
    first, second = simulation.finished_at.values()
    assert 600 <= first < 660
    assert 600 <= second - first < 660


@pytest.mark.parametrize("options", [{}, {"workers": 4}, {"max_records": 8}])
def test_bounded_run_with_few_keys_waits_out_an_outage(options: dict[str, int]) -> None:
    keys = [str(index % 5) for index in range(500)]
    simulation = Simulation(keys, lambda _, now: OSError() if 0.02 <= now < 60 else None, ahead=1000, **options).run()
    assert simulation.given_up == []
    assert len(simulation.finished_at) == len(keys)


@pytest.mark.parametrize("options", [{}, {"max_records": 8}, {"max_records": 100, "workers": 4}])
@pytest.mark.parametrize("bad", [0, 5, 250])
def test_bounded_run_with_one_key_gives_up_a_bad_message_promptly(bad: int, options: dict[str, int]) -> None:
    simulation = Simulation(["same"] * 500, bad_messages({bad}), ahead=1000, **options).run(60)
    assert simulation.given_up == [bad]


def test_bounded_run_retries_its_last_message_with_the_usual_backoff() -> None:
    simulation = Simulation(distinct_keys(3), bad_messages({2})).run()
    assert [round(call.began_at) for call in simulation.calls if call.error] == [0, 1, 3, 7, 15, 31]
