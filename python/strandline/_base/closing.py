"""Inspects Python state to determine whether a client is closing cleanly, and how an asyncio task ended.

`src/bindings/python-runtime/closing.rs` uses the results to decide whether in-flight messages count as processed.
"""

from __future__ import annotations

import os
import sys
import threading
import weakref
from contextlib import suppress
from itertools import chain
from typing import TYPE_CHECKING, Any

from strandline._base import exit_hooks
from strandline._base.system import can_inspect_other_threads
from strandline._strandline import _at_exit

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Iterator
    from types import CodeType, FrameType

# The `sys.monitoring` tool IDs that Python does not reserve for debuggers, profilers and the like.
_TOOL_IDS = (4, 3)
_TOOL_NAME = "strandline"
_LAST_THREAD = "strandline-exit"
_TASK_ENDS: weakref.WeakKeyDictionary[asyncio.Task[Any], TaskEnd] = weakref.WeakKeyDictionary()


class _Program:
    """The outermost frame of the main thread. It counts as completed only once the interpreter reports its return.

    Exit hooks cannot otherwise tell a return from `sys.exit`. Without the report, the last messages are redelivered.
    """

    def __init__(self) -> None:
        self.frame: FrameType | None = None
        self.has_returned = False

    def watch(self, frame: FrameType) -> None:
        """Watch the outermost caller of a frame. No other code is instrumented."""
        while frame.f_back is not None:
            frame = frame.f_back
        if frame is self.frame:
            return
        self.frame = frame
        self.has_returned = False

        monitoring = sys.monitoring
        for tool_id in _TOOL_IDS:
            with suppress(ValueError):
                monitoring.use_tool_id(tool_id, _TOOL_NAME)
            if monitoring.get_tool(tool_id) == _TOOL_NAME:
                monitoring.register_callback(tool_id, monitoring.events.PY_RETURN, self._note_return)
                monitoring.set_local_events(tool_id, frame.f_code, monitoring.events.PY_RETURN)
                return

    def _note_return(self, _code: CodeType, _offset: int, _result: object) -> None:
        if sys._getframe(1) is self.frame:
            self.has_returned = True


_PROGRAM = _Program()


def watch_exit(frames: dict[int, FrameType]) -> None:
    """Prepare a process that has a client for exit. `frames` maps thread IDs to their current frames."""
    main_thread = threading.main_thread()
    is_readable = threading.current_thread() is main_thread or can_inspect_other_threads()
    frame = frames.get(main_thread.ident or 0) if is_readable else None
    # After the script has ended, the main thread runs exit hooks, whose return says nothing about the script.
    if frame is not None and main_thread.is_alive():
        _PROGRAM.watch(frame)

    if "multiprocessing.util" in sys.modules:
        _CHILD_EXIT.register()


class _ChildExit:
    """Closes the clients in a `multiprocessing` child, which may exit without running `atexit` hooks."""

    def __init__(self) -> None:
        self.finalizer: Any = None

    def register(self) -> None:
        """Register the exit hook in this process, unless it is already registered."""
        from multiprocessing import parent_process, util

        if self.finalizer is None:
            # A new child discards all finalizers, including any registered while its main module was imported.
            util.register_after_fork(self, _ChildExit.register)
        if self.finalizer is None or not self.finalizer.still_active():
            # A negative priority makes the finalizer run after the process has joined its own children.
            self.finalizer = util.Finalize(None, self.run, exitpriority=-1000)

        is_late = util.is_exiting() and threading.current_thread() is not threading.main_thread()
        if is_late and parent_process() is not None:
            # The finalizers may already have run, leaving the child just waiting for its threads.
            threading.Thread(target=self.run_last, name=_LAST_THREAD, daemon=False).start()

    def run(self) -> None:
        """Close the clients after the other threads finish, mirroring interpreter shutdown."""
        from multiprocessing import parent_process

        if parent_process() is not None:
            threading._shutdown()  # type: ignore[attr-defined]
            _close_clients()

    def run_last(self) -> None:
        """Wait for all of the application's non-daemon threads, then close the clients."""
        while others := _application_threads():
            others[0].join()
        _close_clients()


def _close_clients() -> None:
    """Run the same hooks as `atexit` would."""
    try:
        exit_hooks.run_before_close()
    finally:
        has_lost_records = _at_exit()

    # Only a spawned child finalizes its interpreter, which is when the extension module sets the exit status.
    if has_lost_records and "--multiprocessing-fork" not in sys.orig_argv:
        for stream in (sys.stdout, sys.stderr):
            with suppress(AttributeError, OSError, ValueError):
                stream.flush()
        os._exit(1)


def _application_threads() -> list[threading.Thread]:
    """Return the live threads that keep the process from exiting."""
    non_daemons = (thread for thread in threading.enumerate() if thread.is_alive() and not thread.daemon)
    return [thread for thread in non_daemons if thread.name != _LAST_THREAD]


_CHILD_EXIT = _ChildExit()


def has_program_returned() -> bool:
    """Return whether the main script ran to completion, rather than exiting through an exception or `sys.exit`."""
    return _PROGRAM.has_returned


def is_exiting_cleanly() -> bool:
    """Return whether the exception that is being handled is a successful `SystemExit`."""
    error = sys.exc_info()[1]
    return isinstance(error, SystemExit) and not error.code


def is_failing() -> bool:
    """Return whether the caller is handling an exception, or runs after one has ended the main script."""
    if sys.exc_info()[1] is not None:
        return not is_exiting_cleanly()
    uncaught = getattr(sys, "last_traceback", None)
    return uncaught is not None and uncaught.tb_frame is _PROGRAM.frame


def is_orderly_call() -> bool:
    """Return whether the caller is in normal control flow, rather than handling an exception or a signal."""
    # An executor makes the call on behalf of another thread or task, whose exception state is not visible here.
    caller = sys._getframe().f_back
    if sys.exc_info()[1] is not None or (caller and caller.f_globals.get("__name__") == "concurrent.futures.thread"):
        return False

    is_main = threading.current_thread() is threading.main_thread()
    uncaught = getattr(sys, "last_traceback", None)
    if is_main and (not threading.main_thread().is_alive() or (uncaught and uncaught.tb_frame is _PROGRAM.frame)):
        # The caller is an `atexit` hook or `sys.excepthook`.
        return has_program_returned()

    # Search the stack for a signal handler. Python runs them only in the main thread.
    frame = sys._getframe() if is_main else None
    while frame is not None and not _is_signal_handler(frame):
        frame = frame.f_back
    return frame is None


def _is_signal_handler(frame: FrameType) -> bool:
    """Return whether a frame may be a signal handler: one of its arguments is the interrupted frame or was deleted."""
    import inspect

    if frame.f_back is None or (frame.f_code.co_argcount < 2 and not frame.f_code.co_flags & inspect.CO_VARARGS):
        return False

    names, varargs_name, _, values = inspect.getargvalues(frame)
    varargs = values.get(varargs_name, (frame.f_back,)) if varargs_name else None
    arguments = [values.get(name, frame.f_back) for name in names]
    if isinstance(varargs, tuple):
        arguments += varargs
    return any(argument is frame.f_back for argument in arguments)


class Polled(list[Any]):
    """The messages returned by a poll.

    Tracks iteration, because a loop that exits early leaves messages unprocessed. Only an exhausted iterator has
    finished: one that has returned the last message may still be waiting for the loop's body.
    """

    __slots__ = ("_loops",)
    # The unfinished iterations, and the client's `LoopWatch`.
    _loops: tuple[list[weakref.ref[_LoopEnd]], Any]

    def __iter__(self) -> Iterator[Any]:
        """Start a tracked iteration."""
        return self._track(super().__iter__())

    def __reversed__(self) -> Iterator[Any]:
        """Start a tracked iteration from the last message."""
        return self._track(super().__reversed__())

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle and copy as a plain list."""
        return list, (self[:],)

    def _track(self, messages: Iterator[Any]) -> Iterator[Any]:
        if not hasattr(self, "_loops"):
            return messages
        loops, watch = self._loops
        loop: Iterator[Any] = watch.watch(chain(messages, _LoopEnd(loops)))
        return loop


class _LoopEnd:
    """An empty iterable that follows the messages of one iteration, and so detects when that is exhausted."""

    def __init__(self, loops: list[weakref.ref[_LoopEnd]]) -> None:
        """Register an iteration. It supersedes the abandoned ones, which may only have searched the messages."""
        self._loops = loops
        loops[:] = [*(loop for loop in loops if loop() is not None), weakref.ref(self)]

    def __iter__(self) -> Iterator[Any]:
        """Mark the iteration as finished, along with any that it contained. An enclosing loop stays unfinished."""
        self._loops[:] = [loop for loop in self._loops if loop() not in (self, None)]
        return iter(())


def has_stopped_early(loops: list[weakref.ref[_LoopEnd]]) -> bool:
    """Return whether an iteration over a poll result is unfinished."""
    return bool(loops)


class TaskEnd:
    """Records how a task ended. Holds only a weak reference, because the task may own the client."""

    def __init__(self, task: asyncio.Task[Any]) -> None:
        """Watch a running task."""
        self.task = weakref.ref(task)
        self.has_returned = False
        task.add_done_callback(self._note_outcome)

    def _note_outcome(self, task: asyncio.Task[Any]) -> None:
        # Calling `task.exception()` would suppress asyncio's "exception was never retrieved" log message.
        has_result = task.done() and not task.cancelled() and getattr(task, "_exception", True) is None
        self.has_returned = has_result and not task.cancelling()

    def is_here_or_has_returned(self) -> bool:
        """Return whether the task is the current task or returned normally. A cancelled task is neither."""
        if (task := self.task()) is not None:
            self._note_outcome(task)
            if task.cancelling():
                return False
        return self.has_returned or task_end() is self


def task_end() -> TaskEnd | None:
    """Return the current task's `TaskEnd`, or `None` outside a task."""
    try:
        task = sys.modules["asyncio"].current_task()
    except KeyError, RuntimeError:
        return None
    if task is None:
        return None
    return _TASK_ENDS.get(task) or _TASK_ENDS.setdefault(task, TaskEnd(task))
