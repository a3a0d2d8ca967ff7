"""Properties of the outage state machine, checked on seeded sequences of successes and failures."""

import random
from collections.abc import Iterator
from itertools import pairwise
from typing import Any, NamedTuple

import pytest

from strandline._workers import outage
from strandline._workers.failures import FailureKind
from strandline._workers.outage import Action, CallHistory, FailedCall, NextAttempt, PauseChange
from strandline._workers.rules import Rules
from strandline._workers.schedule import FailureHistory, Stage, Task

KINDS = [*[FailureKind.UNKNOWN] * 17, FailureKind.BAD_MESSAGE, FailureKind.OUTAGE, FailureKind.FATAL]
SEEDS = range(200)


class Step(NamedTuple):
    """A decision, and what the test itself has observed before it."""

    call: FailedCall
    action: Action
    earlier: FailureHistory
    last_success_at: float

    @property
    def is_single(self) -> bool:
        return len(self.call.task.messages) == 1


def new_task(chance: random.Random) -> Task[Any]:
    size = chance.choice([1, 1, 1, 4])
    return Task([object()] * size, [None] * size, size)


def failures(seed: int, retries: int | None = None, *, may_drain: bool = False) -> Iterator[Step]:
    """Yield the decision for each failure in a random sequence of calls, and apply it as a pool would."""
    chance = random.Random(seed)
    rules = Rules(print, workers=1, retries=retries, backoff=1.0)
    success_rate = chance.choice([0, 0.05, 0.5])
    tasks = [new_task(chance) for _ in range(4)]
    history = CallHistory()
    now = 0.0
    last_success_at = -float("inf")

    for _ in range(100):
        began_at = now + chance.choice([0.001, 0.001, 0.001, 1, 200])
        now = began_at + 0.001
        if chance.random() < success_rate:
            history = history.after_success(began_at, now)
            last_success_at = now
            continue

        task = chance.choice(tasks)
        task.started_at = began_at
        earlier = task.history
        is_draining = may_drain and chance.random() < 0.5
        call = FailedCall(task, chance.choice(KINDS), now, chance.random() < 0.5, is_draining, chance.randrange(5))
        decision = outage.decide(rules, history, call)
        assert outage.decide(rules, history, call) == decision
        assert task.history == earlier
        history, action = decision
        yield Step(call, action, earlier, last_success_at)

        task.stage = Stage.RETRIED
        if call.kind is FailureKind.UNKNOWN:
            task.history = task.history.after_failure(now)
        for refunded in action.refunded_tasks:
            refunded.history = refunded.history.after_refund()
        if action.next_attempt is NextAttempt.COUNTED:
            task.history = task.history._replace(used_attempts=task.history.used_attempts + 1)
        elif action.next_attempt is NextAttempt.NEVER:
            tasks[tasks.index(task)] = new_task(chance)


def all_failures(retries: int | None = None, *, may_drain: bool = False) -> list[Step]:
    return [step for seed in SEEDS for step in failures(seed, retries, may_drain=may_drain)]


@pytest.mark.parametrize("retries", [None, 0, 2])
def test_only_a_single_message_is_given_up_and_only_for_a_reason(retries: int | None) -> None:
    max_retries = 5 if retries is None else retries
    for step in all_failures(retries, may_drain=True):
        is_exhausted = step.action.kind is FailureKind.UNKNOWN and step.earlier.used_attempts == max_retries
        has_reason = is_exhausted or step.action.kind in (FailureKind.BAD_MESSAGE, FailureKind.STUCK)
        assert (step.action.next_attempt is NextAttempt.NEVER) == (step.is_single and has_reason)
        assert step.earlier.used_attempts <= max_retries


@pytest.mark.parametrize("retries", [None, 2])
def test_a_declared_outage_pauses_and_uses_up_no_retry(retries: int | None) -> None:
    for step in all_failures(retries, may_drain=True):
        if step.call.kind is FailureKind.OUTAGE:
            assert step.action.pause is PauseChange.PAUSE
            assert step.action.next_attempt is (NextAttempt.FREE if step.is_single else NextAttempt.SPLIT)


def test_explicit_retries_disable_detection() -> None:
    for step in all_failures(2, may_drain=True):
        if step.call.kind is FailureKind.UNKNOWN:
            assert step.action.kind is FailureKind.UNKNOWN
            assert step.action.pause is PauseChange.NONE
            assert step.action.refunded_tasks == ()


def test_a_repeated_failure_counts_only_right_after_a_success() -> None:
    repeated = [step for step in all_failures() if step.is_single and step.earlier.used_attempts]
    counted = [step for step in repeated if step.action.kind is FailureKind.UNKNOWN]
    assert counted

    for step in counted:
        assert step.last_success_at > step.earlier.last_failed_at
        assert step.call.failed_at - step.last_success_at < 2 * outage.SUCCESS_LIFETIME


def test_ten_minutes_without_a_success_give_up_at_most_one_message() -> None:
    stuck_count = 0
    for seed in SEEDS:
        stuck = [step for step in failures(seed) if step.action.kind is FailureKind.STUCK]
        stuck_count += len(stuck)
        for step in stuck:
            assert step.call.failed_at >= max(step.last_success_at, step.earlier.first_failed_at) + 600
        for first, second in pairwise(stuck):
            assert second.call.failed_at >= first.call.failed_at + 600
    assert stuck_count


def test_a_streak_pauses_and_refunds_each_retry_since_the_last_success_once() -> None:
    refund_count = 0
    for seed in SEEDS:
        charged: list[Task[Any]] = []
        streak = 0
        last_success_at = None
        for step in failures(seed):
            if step.last_success_at != last_success_at:
                last_success_at = step.last_success_at
                charged = []
                streak = 0

            is_first = not step.is_single or not step.earlier.used_attempts
            if step.action.kind is FailureKind.UNKNOWN and is_first:
                streak += 1
                assert (step.action.pause is PauseChange.PAUSE) == (streak >= 3)
            elif step.action.kind is FailureKind.UNKNOWN:
                charged.append(step.call.task)

            assert list(step.action.refunded_tasks) == (charged if streak >= 3 else [])
            if step.action.refunded_tasks:
                refund_count += 1
                charged = []
    assert refund_count


def test_the_end_of_a_bounded_run_counts_every_failure_unless_keys_are_blocked() -> None:
    for step in all_failures(may_drain=True):
        if step.call.kind is FailureKind.UNKNOWN and step.call.is_draining and step.call.blocked_key_count < 3:
            assert step.action.kind is FailureKind.UNKNOWN
            assert step.action.pause is PauseChange.RESUME
