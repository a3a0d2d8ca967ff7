"""Decides what follows a failed handler call: `decide` maps a history and a failure to an action, without side effects.

Bad messages fail among successes, whereas an outage fails every call. So a message's repeated failure uses up a retry
only if the dependency evidently works:

1. Another call began and succeeded since the message's previous failure.
2. A call succeeded just before this one began, and no message has failed for the first time since then. Without this
   condition, a dependency that keeps going down would use up the retries of unlucky messages.

Any other repeated failure pauses the pool. The message is then retried right after the next success. A retry that
was used up just as an outage began is refunded, once the failures of new messages reveal that outage.
"""

from __future__ import annotations

import math
from enum import Enum
from typing import TYPE_CHECKING, Any, NamedTuple

from strandline._workers.failures import FailureKind
from strandline._workers.schedule import Stage

if TYPE_CHECKING:
    from strandline._workers.rules import Rules
    from strandline._workers.schedule import Task

# How long a success shows that the dependency works, in seconds.
SUCCESS_LIFETIME = 0.05
# The number of first failures in a row that pauses the pool. Bisecting a batch with one bad message causes two.
FAILURES_TO_PAUSE = 3
# After this many first failures in a row, splitting a batch is pointless until a call succeeds.
FAILURES_TO_STOP_SPLITTING = 20
# The time without a success after which one message is given up, so that it cannot block its key forever, in seconds.
GIVE_UP_AFTER = 600.0


class CallHistory(NamedTuple):
    """The recent results of a pool's calls."""

    success_began_at: float = -math.inf
    success_ended_at: float = -math.inf
    gave_up_at: float = -math.inf
    # The number of batches, and of messages on their first attempt alone, that failed since the last success.
    first_failures: int = 0
    # The tasks that have used up a retry on the evidence of the last success.
    charged_tasks: tuple[Task[Any], ...] = ()

    def after_success(self, began_at: float, now: float) -> CallHistory:
        """Return the history after a successful call, which also ends any pause."""
        return CallHistory(max(self.success_began_at, began_at), now, self.gave_up_at)

    def is_stuck(self, task: Task[Any], now: float) -> bool:
        """Return whether a task has been failing for too long, while no call succeeded and no task was given up."""
        return now >= max(task.history.first_failed_at, self.success_ended_at, self.gave_up_at) + GIVE_UP_AFTER


class FailedCall(NamedTuple):
    """A handler's exception, and the state of the pool when it was raised."""

    task: Task[Any]
    kind: FailureKind
    failed_at: float
    is_paused: bool
    # Whether a bounded run has no new message left that could start.
    is_draining: bool
    blocked_key_count: int


class NextAttempt(Enum):
    """When a failed task runs again, and whether that uses up one of its retries."""

    NEVER = "never"
    # The halves of the batch run immediately.
    SPLIT = "split"
    # Uses up a retry, and waits for the backoff.
    COUNTED = "counted"
    # Uses up no retry, and waits for the outage backoff.
    FREE = "free"
    # Like `FREE`, but the next success ends the wait.
    AFTER_SUCCESS = "after success"


class PauseChange(Enum):
    """The effect of a failure on whether the pool is paused."""

    NONE = "none"
    PAUSE = "pause"
    RESUME = "resume"


class Action(NamedTuple):
    """What the pool must do about a failure."""

    # The meaning of the exception, given the results of the other calls.
    kind: FailureKind
    next_attempt: NextAttempt
    pause: PauseChange = PauseChange.NONE
    # The other tasks that get back the retry that they last used up.
    refunded_tasks: tuple[Task[Any], ...] = ()


class _Event(Enum):
    """What a failure shows, given the history."""

    FATAL_ERROR = "fatal error"
    BAD_MESSAGE = "bad message"
    DECLARED_OUTAGE = "declared outage"
    # The remaining events are undeclared failures.
    WITH_EXPLICIT_RETRIES = "with explicit retries"
    AT_END_OF_RUN = "at end of run"
    FIRST = "first"
    FIRST_IN_STREAK = "first in streak"
    REPEATED_AMONG_SUCCESSES = "repeated among successes"
    REPEATED_WITHOUT_SUCCESS = "repeated without success"
    STUCK = "stuck"


# The action for a single message that has retries left. `_next_attempt` covers batches and the last retry.
_ACTIONS = {
    _Event.FATAL_ERROR: Action(FailureKind.FATAL, NextAttempt.FREE),
    _Event.BAD_MESSAGE: Action(FailureKind.BAD_MESSAGE, NextAttempt.NEVER),
    _Event.DECLARED_OUTAGE: Action(FailureKind.OUTAGE, NextAttempt.FREE, PauseChange.PAUSE),
    _Event.WITH_EXPLICIT_RETRIES: Action(FailureKind.UNKNOWN, NextAttempt.COUNTED),
    _Event.AT_END_OF_RUN: Action(FailureKind.UNKNOWN, NextAttempt.COUNTED, PauseChange.RESUME),
    _Event.FIRST: Action(FailureKind.UNKNOWN, NextAttempt.COUNTED),
    _Event.FIRST_IN_STREAK: Action(FailureKind.UNKNOWN, NextAttempt.COUNTED, PauseChange.PAUSE),
    _Event.REPEATED_AMONG_SUCCESSES: Action(FailureKind.UNKNOWN, NextAttempt.COUNTED),
    _Event.REPEATED_WITHOUT_SUCCESS: Action(FailureKind.SUSPECTED_OUTAGE, NextAttempt.AFTER_SUCCESS, PauseChange.PAUSE),
    _Event.STUCK: Action(FailureKind.STUCK, NextAttempt.NEVER),
}
_DECLARED_EVENTS = {
    FailureKind.FATAL: _Event.FATAL_ERROR,
    FailureKind.BAD_MESSAGE: _Event.BAD_MESSAGE,
    FailureKind.OUTAGE: _Event.DECLARED_OUTAGE,
}


def decide(rules: Rules, history: CallHistory, call: FailedCall) -> tuple[CallHistory, Action]:
    """Return the history after a failed call, and the action to take."""
    refunded_tasks: tuple[Task[Any], ...] = ()
    if call.kind is FailureKind.UNKNOWN and _is_first_failure(call.task):
        history = history._replace(first_failures=history.first_failures + 1)
        if history.first_failures >= FAILURES_TO_PAUSE:
            refunded_tasks = history.charged_tasks
            history = history._replace(charged_tasks=())

    event = _DECLARED_EVENTS.get(call.kind) or _undeclared_event(rules, history, call)
    if event is _Event.REPEATED_AMONG_SUCCESSES:
        history = history._replace(charged_tasks=(*history.charged_tasks, call.task))
    elif event is _Event.STUCK:
        history = history._replace(gave_up_at=call.failed_at)

    action = _ACTIONS[event]
    next_attempt = _next_attempt(rules, history, call, action)
    return history, action._replace(next_attempt=next_attempt, refunded_tasks=refunded_tasks)


def _is_first_failure(task: Task[Any]) -> bool:
    return len(task.messages) > 1 or not task.history.used_attempts


def _undeclared_event(rules: Rules, history: CallHistory, call: FailedCall) -> _Event:
    """Classify an undeclared failure, which `history.first_failures` already includes."""
    task = call.task
    is_streak = history.first_failures >= FAILURES_TO_PAUSE
    # No success can follow without new messages. In an outage, however, they may only be blocked by their keys.
    is_held_up = is_streak and call.blocked_key_count >= FAILURES_TO_PAUSE
    follows_success = history.success_began_at >= task.history.last_failed_at
    is_success_recent = task.started_at <= history.success_ended_at + SUCCESS_LIFETIME and not history.first_failures

    if rules.retries is not None:
        return _Event.WITH_EXPLICIT_RETRIES
    if call.is_draining and not is_held_up:
        return _Event.AT_END_OF_RUN
    if _is_first_failure(task):
        return _Event.FIRST_IN_STREAK if is_streak else _Event.FIRST
    if follows_success and is_success_recent:
        return _Event.REPEATED_AMONG_SUCCESSES
    return _Event.STUCK if history.is_stuck(task, call.failed_at) else _Event.REPEATED_WITHOUT_SUCCESS


def _next_attempt(rules: Rules, history: CallHistory, call: FailedCall, action: Action) -> NextAttempt:
    """Adapt an action's next attempt to the task. Only a message that fails alone is given up."""
    task = call.task
    is_counted = action.next_attempt is NextAttempt.COUNTED
    has_retries_left = task.history.used_attempts < rules.max_retries
    if len(task.messages) == 1:
        return NextAttempt.NEVER if is_counted and not has_retries_left else action.next_attempt

    # If every call fails and no pause paces them, a batch backs off whole instead of becoming ever more calls.
    is_paced = call.is_paused if action.pause is PauseChange.NONE else action.pause is PauseChange.PAUSE
    is_all_failing = history.first_failures >= FAILURES_TO_STOP_SPLITTING and task.stage is Stage.RETRIED
    backs_off_whole = is_counted and has_retries_left and is_all_failing and not is_paced
    return NextAttempt.COUNTED if backs_off_whole else NextAttempt.SPLIT
