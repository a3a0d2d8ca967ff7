"""Stops the `process` calls that are still running in daemon threads when the interpreter exits.

This must precede the closing of clients, because other threads can no longer use a client by then, so a loop could not
commit. A stopped call never returns, as if its daemon thread had been frozen: the application could otherwise restart
it.
"""

from __future__ import annotations

import asyncio
import threading
import time
from typing import TYPE_CHECKING

from strandline._base import exit_hooks
from strandline._base.clock import monotonic
from strandline._base.system import after_fork
from strandline._workers.control import LOG, TICK

if TYPE_CHECKING:
    from strandline._workers.control import Control

# Time allowed for running handlers, and then for the commit of the finished messages, in seconds.
HANDLER_TIMEOUT = 3.0
COMMIT_TIMEOUT = 1.0
# Time allowed for a calling thread to notice that the exit hook has given up, in seconds.
SUSPEND_TIMEOUT = 5 * TICK

# The calls that have neither returned nor been suspended, and the event loop of each asyncio call.
_running_calls: dict[Control, asyncio.AbstractEventLoop | None] = {}
_has_given_up = threading.Event()


class RunningCall:
    """Registers a call of `process` for the duration of a `with` block, and suspends a blocking call at exit."""

    def __init__(self, control: Control, event_loop: asyncio.AbstractEventLoop | None = None) -> None:
        """Wrap the call's stop flags. Only an asyncio call has an `event_loop`."""
        self._control = control
        self._event_loop = event_loop

    def __enter__(self) -> None:
        """Register the call, and stop it if the interpreter is already exiting."""
        _running_calls[self._control] = self._event_loop
        if not exit_hooks.is_exiting_elsewhere():
            return

        if self._event_loop is None:
            _suspend_forever(self._control)
        self._control.stop()

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        """Unregister the call."""
        if self._event_loop is None and exit_hooks.is_exiting_elsewhere():
            _log_failure(error)
            _suspend_forever(self._control)
        _running_calls.pop(self._control, None)


async def suspend_task_if_exiting(control: Control) -> None:
    """Suspend the task of an asyncio call that has ended at exit. Its event loop keeps running."""
    if exit_hooks.is_exiting_elsewhere():
        _log_failure(control.error)
        await asyncio.sleep(float("inf"))


def suspend_if_overdue(control: Control) -> None:
    """Suspend the thread that is waiting for a loop, if the exit hook has given up on that loop."""
    if (
        _has_given_up.is_set()
        and control.caller_thread_id == threading.get_ident()
        and exit_hooks.is_exiting_elsewhere()
    ):
        control.caller_thread_id = None
        _suspend_forever(control)


def _suspend_forever(control: Control) -> None:
    """Block this thread forever, without ever acquiring the GIL again."""
    never_released = threading.Lock()
    never_released.acquire()
    _running_calls.pop(control, None)
    never_released.acquire()


def _log_failure(error: BaseException | None) -> None:
    if error is not None:
        LOG.warning("process() failed at exit, so messages may be delivered again: %r", error)


def _stoppable_calls() -> list[Control]:
    """Return the calls that can still make progress, which excludes those whose event loop has stopped."""
    return [control for control, loop in _running_calls.copy().items() if loop is None or loop.is_running()]


def _wait_for_calls(timeout: float) -> bool:
    """Wait for the calls to end, and return whether they did."""
    deadline = monotonic() + timeout
    while _stoppable_calls() and monotonic() < deadline:
        time.sleep(TICK / 10)
    return not _stoppable_calls()


def _stop_all() -> None:
    """Stop all running `process()` calls at interpreter exit: first gracefully, then by abandoning their handlers."""
    try:
        for control in _stoppable_calls():
            control.stop()
        if _wait_for_calls(HANDLER_TIMEOUT):
            return

        LOG.warning(
            "stopped waiting for the handlers of process() and their commit after %g s at exit, so messages may be "
            "delivered again: call close() before exiting to wait longer",
            HANDLER_TIMEOUT,
        )
        for control in _stoppable_calls():
            control.abandon()
        _wait_for_calls(COMMIT_TIMEOUT)
    finally:
        _has_given_up.set()
        _wait_for_calls(SUSPEND_TIMEOUT)


exit_hooks.register_before_close(_stop_all)
after_fork(_running_calls.clear)
