"""Stops `run` and `process` in response to Ctrl-C, SIGTERM, `stop` and `close`.

Python can raise `KeyboardInterrupt` at any point in the main thread. The blocking methods therefore run their loop in a
dedicated thread, where it cannot be interrupted. The calling thread only waits, runs the user's rebalance callbacks,
and sets the flags on a `Control`.

Each loop is written once, as a coroutine. In threaded mode its calls block, so it never suspends (see `complete`).
"""

from __future__ import annotations

import _thread
import contextvars
import logging
import os
import signal
import threading
import time
from contextlib import contextmanager, suppress
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING, Any

from strandline._base.clock import monotonic
from strandline._base.system import after_fork
from strandline._strandline import _watch_sigterm

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterator


LOG = logging.getLogger("strandline")
# Maximum time that a loop waits before checking the stop flags, in seconds.
TICK = 0.1
# Time allowed for the final commit after a second Ctrl-C, in seconds.
GRACE = 5.0
# Total time allowed for shutdown after SIGTERM, in seconds. Process supervisors typically kill after 30.
DEADLINE = 25.0

# The `Control` of the loop whose handler or callback is currently running.
CURRENT: contextvars.ContextVar[Control | None] = contextvars.ContextVar("strandline_control", default=None)


class Control:
    """The stop flags of a loop. Lock-free, so that any thread or signal handler can use it."""

    def __init__(self, wake: Callable[[], object] | None = None) -> None:
        """Initialize the flags. `wake` interrupts the loop's wait for messages."""
        self._wake_loop = wake
        # When set, no new handler attempts start.
        self.is_stopping = False
        # When set, the loop also stops waiting for running handlers.
        self.is_abandoned = False
        # The first fatal error.
        self.error: BaseException | None = None
        # The ID of the thread that is blocked in `run` or `process`.
        self.caller_thread_id: int | None = None

    def stop(self, error: BaseException | None = None) -> None:
        """Stop the loop once the in-flight attempts finish. `error` is raised to the caller."""
        if self.error is None:
            self.error = error
        self.is_stopping = True
        if self._wake_loop is not None:
            self._wake_loop()

    def abandon(self) -> None:
        """Stop the loop immediately, leaving in-flight messages unfinished."""
        self.is_abandoned = True
        self.stop()

    @property
    def would_deadlock(self) -> bool:
        """Whether the loop is waiting for the current code, so that waiting for the loop here would deadlock."""
        return CURRENT.get() is self or self.caller_thread_id == threading.get_ident()


# Loops that cannot install a SIGTERM handler, such as those outside the main thread.
_CONTROLS_WITHOUT_HANDLER: set[Control] = set()


class _SigtermHandler:
    """The SIGTERM handler for loops in the main thread. There can be several, one per asyncio task."""

    def __init__(self) -> None:
        self.controls: list[Control] = []
        self.has_received_sigterm = False

    def _enforce_deadline(self, signal_time: float) -> None:
        """Abandon the handlers shortly before the deadline, and force the process to exit at the deadline."""
        time.sleep(max(signal_time + DEADLINE - GRACE - monotonic(), 0))
        if self.controls:
            self(signal.SIGTERM, None)

        time.sleep(max(signal_time + DEADLINE - monotonic(), 0))
        if self.controls:
            try:
                LOG.warning("exiting %g s after SIGTERM: uncommitted work will be redelivered", DEADLINE)
            finally:
                os._exit(128 + signal.SIGTERM)

    def wait_for_threads(self) -> None:
        """Wait until every loop that is stopping in another thread has finished or been abandoned."""
        while any(control.is_stopping and not control.is_abandoned for control in _CONTROLS_WITHOUT_HANDLER.copy()):
            time.sleep(TICK / 10)

    def __call__(self, _number: int, _frame: object) -> None:
        for control in [*self.controls, *_CONTROLS_WITHOUT_HANDLER.copy()]:
            if self.has_received_sigterm:
                control.abandon()
            else:
                control.stop()

        if not self.has_received_sigterm:
            self.has_received_sigterm = True
            # Unlike `threading.Thread`, this acquires no lock that the interrupted code might hold.
            _thread.start_new_thread(self._enforce_deadline, (monotonic(),))


def _after_fork() -> None:
    """Restore the default SIGTERM action in a child forked by a handler, because no loop runs in the child."""
    _CONTROLS_WITHOUT_HANDLER.clear()
    if isinstance(signal.getsignal(signal.SIGTERM), _SigtermHandler):
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


after_fork(_after_fork)


def _sigterm_handler() -> _SigtermHandler | None:
    """Return the SIGTERM handler, or `None` if the application has its own or this thread cannot install one."""
    if threading.current_thread() is not threading.main_thread():
        return None
    current: object = signal.getsignal(signal.SIGTERM)
    if isinstance(current, _SigtermHandler):
        return current
    return _SigtermHandler() if current is signal.SIG_DFL else None


@contextmanager
def terminable(control: Control) -> Iterator[None]:
    """Make SIGTERM stop the loop gracefully, deferring the default process termination until the block exits."""
    handler = _sigterm_handler()
    if handler is None:
        # No signal handler can be installed for this call, so only register the loop.
        _CONTROLS_WITHOUT_HANDLER.add(control)
        try:
            yield
        finally:
            _CONTROLS_WITHOUT_HANDLER.discard(control)
        return

    try:
        handler.controls.append(control)
        # The handler is shared, and may have received the signal before this loop registered.
        if handler.has_received_sigterm:
            control.stop()
        signal.signal(signal.SIGTERM, handler)
        yield
    finally:
        # Restore twice, because the first call may be interrupted.
        try:
            _restore_sigterm_action(handler, control)
        finally:
            _restore_sigterm_action(handler, control)


def _restore_sigterm_action(handler: _SigtermHandler, control: Control) -> None:
    handler.controls = [other for other in handler.controls if other is not control]
    is_current = signal.getsignal(signal.SIGTERM) is handler
    if is_current and not handler.controls:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        if handler.has_received_sigterm:
            signal.raise_signal(signal.SIGTERM)
        # Installing the loop's handler removed the native one, which flushes the producers.
        _watch_sigterm()


def complete[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Return the result of a coroutine that never suspends."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]
    error_message = f"{coroutine!r} needs an event loop"
    raise RuntimeError(error_message)


class _RelayedCall:
    """A function call that one thread performs on behalf of another."""

    def __init__(self, function: Callable[[], object]) -> None:
        self.function = function
        self.has_begun = False
        self.error: BaseException | None = None
        self.has_ended = False
        self.wakeups: SimpleQueue[None] = SimpleQueue()


class Supervisor:
    """Runs a loop in a dedicated thread while the calling thread waits for it."""

    def __init__(self, control: Control, on_tick: Callable[[], None]) -> None:
        """Create a supervisor that calls `on_tick` on every tick. An exception from `on_tick` acts like Ctrl-C."""
        self._on_tick = on_tick
        self._control = control
        # The loop thread acquires this lock before starting. If an interrupted caller acquires it first, the loop never
        # runs.
        self._start_lock = threading.Lock()
        self._wakeups: SimpleQueue[None] = SimpleQueue()
        self._relayed_call: _RelayedCall | None = None
        self._has_loop_ended = False

    def run(self, loop: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run the loop to completion and raise its error. The first Ctrl-C stops the loop, and a second abandons it.

        The loop runs in its own thread, while this thread executes the calls that the loop relays to it.
        """
        control = self._control
        thread = threading.Thread(target=self._run_loop, args=(loop,), name="strandline-loop", daemon=True)
        try:
            try:
                control.caller_thread_id = threading.get_ident()
                thread.start()
                self._serve_relayed_calls(deadline=None)
            except BaseException as interrupt:  # it is raised after the messages in flight
                control.stop(interrupt)
                LOG.info("stopping after the messages in flight: %r", interrupt)
                # Taking the lock prevents a loop that has not begun from running. Otherwise, wait for it to end.
                if not self._start_lock.acquire(blocking=False):
                    self._serve_relayed_calls(deadline=None)
        except BaseException:
            control.abandon()
            self._serve_relayed_calls(monotonic() + GRACE)
            raise
        finally:
            control.caller_thread_id = None

        if control.error is not None and not isinstance(control.error, KeyboardInterrupt):
            raise control.error

    def relay(self, function: Callable[[], object]) -> None:
        """From the loop's thread, run a function in the waiting caller's thread and propagate its exception."""
        call = self._relayed_call = _RelayedCall(function)
        self._wakeups.put(None)

        while self._control.caller_thread_id is not None and not call.has_ended:
            with suppress(Empty):
                call.wakeups.get(timeout=TICK)
        self._relayed_call = None

        if call.error is not None:
            raise call.error

    def _run_loop(self, loop: Callable[[], Coroutine[Any, Any, None]]) -> None:
        if not self._start_lock.acquire(blocking=False):
            return

        CURRENT.set(self._control)
        try:
            complete(loop())
        except BaseException as error:  # the caller raises it
            self._control.stop(error)
        finally:
            self._has_loop_ended = True
            self._wakeups.put(None)

    def _serve_relayed_calls(self, deadline: float | None) -> None:
        """Execute relayed calls until the loop ends. Safe to call again after an interrupt.

        A relayed call is a function that the loop's thread needs to have executed on the caller's thread.
        """
        while not self._has_loop_ended and (deadline is None or monotonic() < deadline):
            if (call := self._relayed_call) is not None:
                # A call that was interrupted is not executed a second time.
                if not call.has_begun:
                    call.has_begun = True
                    try:
                        call.function()
                    except Exception as error:  # the loop raises it
                        call.error = error
                call.has_ended = True
                call.wakeups.put(None)

            self._on_tick()
            with suppress(Empty):
                self._wakeups.get(timeout=TICK)
