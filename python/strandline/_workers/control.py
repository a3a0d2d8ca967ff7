"""How `run` and `process` are stopped: by Ctrl-C, SIGTERM, `stop` and `close`.

Python raises `KeyboardInterrupt` in the main thread, between any two steps. So the blocking methods run their loop in a
thread of their own, where nothing interrupts it. The calling thread only waits, calls the user's callbacks for
rebalances, and sets the flags of a `Control`.

Each loop is written once, as a coroutine. With threads it never suspends, because its calls block: see `complete`.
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
from typing import TYPE_CHECKING, Any, TypeVar

from strandline._base.clock import monotonic
from strandline._base.system import after_fork

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterator

T = TypeVar("T")

LOG = logging.getLogger("strandline")
# How long a loop waits at most before it looks at the flags, in seconds.
TICK = 0.1
# How long the last commit may take after a second Ctrl-C, in seconds.
GRACE = 5.0
# How long a stop by SIGTERM may take in all, in seconds. Supervisors kill a process after 30.
DEADLINE = 25.0

# The control of the loop whose handler or callback is running.
CURRENT: contextvars.ContextVar[Control | None] = contextvars.ContextVar("strandline_control", default=None)


class Control:
    """The requests to end a loop. It takes no lock, so any thread and any signal handler may use it."""

    def __init__(self, wake: Callable[[], object] | None = None) -> None:
        """Create it; `wake` ends the loop's wait for messages."""
        self._wake = wake
        # No further try begins.
        self.is_stopping = False
        # The loop does not wait for the handlers either.
        self.is_abandoned = False
        # The first error that ends the work.
        self.error: BaseException | None = None
        # The thread that waits in `run` or `process`.
        self.caller: int | None = None

    def stop(self, error: BaseException | None = None) -> None:
        """End the loop after the tries that have begun. The caller gets `error`."""
        if self.error is None:
            self.error = error
        self.is_stopping = True
        if self._wake is not None:
            self._wake()

    def abandon(self) -> None:
        """End the loop at once. The messages in work are not done."""
        self.is_abandoned = True
        self.stop()

    @property
    def is_inside(self) -> bool:
        """Whether the loop waits for the code that is running, which therefore cannot wait for the loop."""
        return CURRENT.get() is self or self.caller == threading.get_ident()


# The loops of other threads than the main one, which cannot set a handler.
_IN_THREADS: set[Control] = set()


class _Termination:
    """The handler of SIGTERM while loops run in the main thread. Several event loop tasks may run one each."""

    def __init__(self) -> None:
        self.controls: list[Control] = []
        self.has_arrived = False

    def _keep_deadline(self, signalled: float) -> None:
        """Abandon the handlers shortly before the deadline, and end the process at it, whatever it waits for."""
        time.sleep(max(signalled + DEADLINE - GRACE - monotonic(), 0))
        if self.controls:
            self(signal.SIGTERM, None)
        time.sleep(max(signalled + DEADLINE - monotonic(), 0))
        if self.controls:
            try:
                LOG.warning("exiting %g s after SIGTERM: uncommitted work will be redelivered", DEADLINE)
            finally:
                os._exit(128 + signal.SIGTERM)

    def wait_for_threads(self) -> None:
        """Wait until the loops that the signal has stopped in other threads have ended."""
        while any(control.is_stopping and not control.is_abandoned for control in _IN_THREADS.copy()):
            time.sleep(TICK / 10)

    def __call__(self, _number: int, _frame: object) -> None:
        for control in [*self.controls, *_IN_THREADS.copy()]:
            if self.has_arrived:
                control.abandon()
            else:
                control.stop()
        if not self.has_arrived:
            self.has_arrived = True
            # Unlike `threading.Thread`, this takes no lock that the interrupted code may hold.
            _thread.start_new_thread(self._keep_deadline, (monotonic(),))


def _after_fork() -> None:
    """Let SIGTERM end a child that a handler has forked, in which no loop runs."""
    _IN_THREADS.clear()
    if isinstance(signal.getsignal(signal.SIGTERM), _Termination):
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


after_fork(_after_fork)


def _termination() -> _Termination | None:
    """Return the handler for SIGTERM; `None` if the program has its own, or this thread cannot set one."""
    if threading.current_thread() is not threading.main_thread():
        return None
    current: object = signal.getsignal(signal.SIGTERM)
    if isinstance(current, _Termination):
        return current
    return _Termination() if current is signal.SIG_DFL else None


@contextmanager
def terminable(control: Control) -> Iterator[None]:
    """Let SIGTERM stop the loop in the block, if it would end the process. After the block it does."""
    handler = _termination()
    if handler is None:
        _IN_THREADS.add(control)
        try:
            yield
        finally:
            _IN_THREADS.discard(control)
        return
    try:
        handler.controls.append(control)
        if handler.has_arrived:
            control.stop()
        signal.signal(signal.SIGTERM, handler)
        yield
    finally:
        # The first call may be interrupted.
        try:
            _restore(handler, control)
        finally:
            _restore(handler, control)


def _restore(handler: _Termination, control: Control) -> None:
    handler.controls = [other for other in handler.controls if other is not control]
    is_current = signal.getsignal(signal.SIGTERM) is handler
    if is_current and not handler.controls:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        if handler.has_arrived:
            signal.raise_signal(signal.SIGTERM)


def complete(coroutine: Coroutine[Any, Any, T]) -> T:
    """Return the result of a coroutine that never suspends."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]
    sentence = f"{coroutine!r} needs an event loop"
    raise RuntimeError(sentence)


class _Call:
    """A function that one thread calls for another."""

    def __init__(self, function: Callable[[], object]) -> None:
        self.function = function
        self.has_begun = False
        self.error: BaseException | None = None
        self.has_ended = False
        self.news: SimpleQueue[None] = SimpleQueue()


class Supervisor:
    """Runs a loop in a thread of its own, and waits for it in the calling thread."""

    def __init__(self, control: Control, watch: Callable[[], None]) -> None:
        """Create a supervisor that calls `watch` on every tick. An exception from `watch` acts like Ctrl-C."""
        self._watch = watch
        self._control = control
        # The new thread takes it before it begins. If an interrupted caller gets it first, the loop never runs.
        self._start = threading.Lock()
        self._news: SimpleQueue[None] = SimpleQueue()
        self._call: _Call | None = None
        self._has_ended = False

    def run(self, loop: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run the loop to its end, and raise its error. The first Ctrl-C stops it, and the second one abandons it."""
        control = self._control
        thread = threading.Thread(target=self._run, args=(loop,), name="strandline-loop", daemon=True)
        try:
            try:
                control.caller = threading.get_ident()
                thread.start()
                self._serve(None)
            except BaseException as interrupt:  # it is raised after the messages in work
                control.stop(interrupt)
                LOG.info("stopping after the messages in flight: %r", interrupt)
                if not self._start.acquire(blocking=False):
                    self._serve(None)
        except BaseException:
            control.abandon()
            self._serve(monotonic() + GRACE)
            raise
        finally:
            control.caller = None
        if control.error is not None and not isinstance(control.error, KeyboardInterrupt):
            raise control.error

    def relay(self, function: Callable[[], object]) -> None:
        """Call a function in the calling thread, and raise its error. This is for the loop's thread."""
        call = self._call = _Call(function)
        self._news.put(None)
        while self._control.caller is not None and not call.has_ended:
            with suppress(Empty):
                call.news.get(timeout=TICK)
        self._call = None
        if call.error is not None:
            raise call.error

    def _run(self, loop: Callable[[], Coroutine[Any, Any, None]]) -> None:
        if not self._start.acquire(blocking=False):
            return
        CURRENT.set(self._control)
        try:
            complete(loop())
        except BaseException as error:  # the caller raises it
            self._control.stop(error)
        finally:
            self._has_ended = True
            self._news.put(None)

    def _serve(self, deadline: float | None) -> None:
        """Make the calls of the loop until it has ended. After an interrupt, this continues where it was."""
        while not self._has_ended and (deadline is None or monotonic() < deadline):
            if (call := self._call) is not None:
                if not call.has_begun:
                    call.has_begun = True
                    try:
                        call.function()
                    except Exception as error:  # the loop raises it
                        call.error = error
                call.has_ended = True
                call.news.put(None)
            self._watch()
            with suppress(Empty):
                self._news.get(timeout=TICK)
