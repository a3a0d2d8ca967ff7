"""The facts about the end of a client that only Python has: whether it is orderly, and how a task has ended.

`src/bindings/python-runtime/closing.rs` decides with them whether the messages in work are finished.
"""

from __future__ import annotations

import operator
import sys
import threading
import weakref
from typing import TYPE_CHECKING, Any

from strandline._strandline import _at_exit

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Iterator
    from types import FrameType

# The outermost frame of the main thread.
_program: FrameType | None = None
_LAST_THREAD = "strandline-exit"
_TASK_ENDS: weakref.WeakKeyDictionary[asyncio.Task[Any], TaskEnd] = weakref.WeakKeyDictionary()


def watch_exit(frames: dict[int, FrameType]) -> None:
    """Prepare for the end of this process, because it has a client. `frames` has the current one of each thread."""
    global _program
    frame = frames.get(threading.main_thread().ident or 0)
    while frame is not None:
        _program, frame = frame, frame.f_back
    if "multiprocessing.util" in sys.modules:
        _CHILD_EXIT.register()


class _ChildExit:
    """Closes the clients of a child of `multiprocessing`, which may end without the hooks of `atexit`."""

    def __init__(self) -> None:
        self.finalizer: Any = None

    def register(self) -> None:
        """Add the hook to this process, unless it has it."""
        from multiprocessing import parent_process, util

        if self.finalizer is None:
            # A new child drops all finalizers, also those from the import of its main module.
            util.register_after_fork(self, _ChildExit.register)
        if self.finalizer is None or not self.finalizer.still_active():
            # With a negative priority, it runs after the process has joined its own children.
            self.finalizer = util.Finalize(None, self.run, exitpriority=-1000)
        is_late = util.is_exiting() and threading.current_thread() is not threading.main_thread()
        if is_late and parent_process() is not None:
            # The finalizers may have run, and the child only waits for its threads.
            threading.Thread(target=self.run_last, name=_LAST_THREAD, daemon=False).start()

    def run(self) -> None:
        """Close the clients after the other threads have ended, as the interpreter's exit does."""
        from multiprocessing import parent_process

        if parent_process() is not None:
            threading._shutdown()  # type: ignore[attr-defined]
            _at_exit()

    def run_last(self) -> None:
        """Close the clients in a thread that outlasts those of the program."""
        while others := [
            thread
            for thread in threading.enumerate()
            if thread.is_alive() and not thread.daemon and thread.name != _LAST_THREAD
        ]:
            others[0].join()
        _at_exit()


_CHILD_EXIT = _ChildExit()


def has_program_returned() -> bool:
    """Return whether the program has run to its last line. An exception or `sys.exit` may have interrupted its work."""
    from opcode import opname

    return _program is not None and opname[_program.f_code.co_code[_program.f_lasti]].startswith("RETURN_")


def is_orderly_call() -> bool:
    """Return whether the caller handles neither an exception nor a signal, both of which interrupt its work."""
    # An executor calls for another thread or task, whose exception is not visible here.
    caller = sys._getframe().f_back
    if sys.exc_info()[1] is not None or (caller and caller.f_globals.get("__name__") == "concurrent.futures.thread"):
        return False
    is_main = threading.current_thread() is threading.main_thread()
    uncaught = getattr(sys, "last_traceback", None)
    if is_main and (not threading.main_thread().is_alive() or (uncaught and uncaught.tb_frame is _program)):
        # This is a hook of `atexit`, or `sys.excepthook`.
        return has_program_returned()
    frame = sys._getframe() if is_main else None
    while frame is not None and not _is_signal_handler(frame):
        frame = frame.f_back
    return frame is None


def _is_signal_handler(frame: FrameType) -> bool:
    """Return whether this may be a call for a signal: an argument is the interrupted frame, or was deleted."""
    import inspect

    if frame.f_back is None or (frame.f_code.co_argcount < 2 and not frame.f_code.co_flags & inspect.CO_VARARGS):
        return False
    names, varargs_name, _, values = inspect.getargvalues(frame)
    varargs = values.get(varargs_name, (frame.f_back,)) if varargs_name else None
    arguments = [*(values.get(name, frame.f_back) for name in names), *(varargs if isinstance(varargs, tuple) else ())]
    return any(argument is frame.f_back for argument in arguments)


class Polled(list[Any]):
    """The messages of a poll. A loop that stops before the last one has left work undone, whatever has stopped it."""

    __slots__ = ("_loops",)
    # The last loop, and the `LoopWatch` of the client.
    _loops: tuple[list[Iterator[Any]], Any]

    def __iter__(self) -> Iterator[Any]:
        """Begin a loop. Only the last one counts, because an earlier one may only have logged the messages."""
        loop = super().__iter__()
        if hasattr(self, "_loops"):
            loops, watch = self._loops
            loops[:] = [loop]
            loop = watch.watch(loop)
        return loop

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle and copy it as a plain list."""
        return list, (self[:],)


def has_stopped_early(loops: list[Iterator[Any]]) -> bool:
    """Return whether the last loop over a poll has not come to its last message."""
    return any(map(operator.length_hint, loops))


class TaskEnd:
    """How a task has ended. It does not keep the task alive, which may hold the client."""

    def __init__(self, task: asyncio.Task[Any]) -> None:
        """Watch a task that is running."""
        self.task = weakref.ref(task)
        self.has_returned = False
        task.add_done_callback(self._note)

    def _note(self, task: asyncio.Task[Any]) -> None:
        # `task.exception()` would keep asyncio from logging an exception that nothing has retrieved.
        has_result = task.done() and not task.cancelled() and getattr(task, "_exception", True) is None
        self.has_returned = has_result and not _is_cancelling(task)

    def is_here_or_has_returned(self) -> bool:
        """Return whether it is the current task, or has ended without an exception. A cancelled task is neither."""
        if (task := self.task()) is not None:
            self._note(task)
            if _is_cancelling(task):
                return False
        return self.has_returned or task_end() is self


def _is_cancelling(task: asyncio.Task[Any]) -> bool:
    """Return whether a task was cancelled, also if it has caught that. Python 3.10 does not know."""
    return bool(getattr(task, "cancelling", int)())


def task_end() -> TaskEnd | None:
    """Return the `TaskEnd` of the current task; None outside of a task."""
    try:
        task = sys.modules["asyncio"].current_task()
    except (KeyError, RuntimeError):
        return None
    if task is None:
        return None
    return _TASK_ENDS.get(task) or _TASK_ENDS.setdefault(task, TaskEnd(task))
