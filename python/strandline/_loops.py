"""Refuses loops over a queue that pass their jobs to other workers.

A loop accepts each job at its next turn. If the job is only on its way to a thread, a process or a task then, it would
be accepted before it is done. The iterators of queues call these checks.
"""

from __future__ import annotations

import gc
import opcode
import sys
import threading
from contextlib import suppress
from functools import partial
from types import CodeType, CoroutineType, FrameType
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

# `inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR`. That module takes long to import.
_ASYNC_GENERATOR = 0x200
_GENERATORS = 0x20 | _ASYNC_GENERATOR
# `inspect.CO_VARARGS`.
_VARARGS = 0x04
# The modules whose `map` and its siblings take many items before the first is done.
_POOLS = frozenset(
    {"concurrent.futures._base", "concurrent.futures.process", "multiprocessing.pool", "joblib.parallel"}
)
# Their functions that call the user's function, which may be `list` with a queue.
_WORKERS = frozenset({"worker", "mapstar", "starmapstar", "_process_worker"})
_ADVICE = "use queue.run(work, workers=...), or take jobs with queue.next() and accept each when it is done"


def check_caller() -> bool:
    """Raise a `TypeError` if a pool iterates over the queue, directly or through generators.

    Returns whether a loop does so through a generator, which hides the exceptions of the loop's body from the queue.
    """
    frame: FrameType | None = sys._getframe().f_back
    is_wrapped = False
    while frame is not None:
        module, code = frame.f_globals.get("__name__"), frame.f_code
        if module in _POOLS and code.co_name not in _WORKERS:
            sentence = f"{module} iterates over a queue, which would accept each job before it is done: {_ADVICE}"
            raise TypeError(sentence)
        if not code.co_flags & _GENERATORS:
            # Before Python 3.12 a traceback keeps the iterator of a comprehension, which has no `break`.
            if code.co_name in ("<listcomp>", "<setcomp>", "<dictcomp>"):
                return True
            return is_wrapped and opcode.opname[code.co_code[frame.f_lasti]] == "FOR_ITER"
        if code.co_flags & _ASYNC_GENERATOR:
            return True
        frame, is_wrapped = frame.f_back, True
    return False


def check_job(job: object) -> None:
    """Raise a `TypeError` if the job of the last turn is an argument of a call that has not ended."""
    # A thread may have its arguments in a list.
    holders = [*gc.get_referrers(job), *threading.enumerate()]
    # The arguments of a call are a tuple or a dict, and an object may have its attributes in a dict.
    containers = [holder for holder in holders if type(holder) in (tuple, dict)]
    for _ in range(3):
        found = gc.get_referrers(*containers) if containers else []
        holders += found
        containers = [it for it in found if type(it) is partial or (type(it) is dict and "__name__" not in it)]
    # Before Python 3.11 the frame of a coroutine is an object of its own.
    frames = [holder for holder in holders if type(holder) is FrameType and sys.version_info < (3, 11)]
    holders += gc.get_referrers(*frames) if frames else []
    if any(_works_on(holder, job) for holder in holders):
        sentence = (
            f"the loop has passed {job!r} to a thread, a process or a task, and its next turn would accept the job "
            f"before it is done: {_ADVICE}. If the job is done, call job.accept() in the loop"
        )
        raise TypeError(sentence)


def _works_on(holder: Any, job: object) -> bool:
    """Return whether an object that refers to the job, or to arguments with it, is a call that has not ended."""
    kind = type(holder)
    if kind is CoroutineType:
        frame = holder.cr_frame
        if frame is None or holder.cr_running or _is_cancelled(holder):
            return False
        code = frame.f_code
        parameters = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
        others = frame.f_locals.get(code.co_varnames[len(parameters)]) if code.co_flags & _VARARGS else None
        arguments = [*map(frame.f_locals.get, parameters), *(others if type(others) is tuple else ())]
        is_argument = any(argument is job for argument in arguments)
        return is_argument and not _is_heartbeat(code, frame.f_locals.values())
    if issubclass(kind, threading.Thread):
        if isinstance(holder, threading.Timer):
            target: Any = None if holder.finished.is_set() else holder.function
            arguments = [*holder.args, *holder.kwargs.values()] if target else []
        else:
            target = getattr(holder, "_target", None)
            arguments = [*getattr(holder, "_args", ()), *getattr(holder, "_kwargs", {}).values()]
        if isinstance(target, partial):
            target, arguments = target.func, [*arguments, *target.args, *target.keywords.values()]
        if not holder.is_alive() or not any(argument is job for argument in arguments):
            return False
        return not _is_heartbeat(getattr(target, "__code__", None), [*arguments, *_variables(target)])
    return kind.__name__ == "_WorkItem" and not holder.future.done()


def _is_heartbeat(code: CodeType | None, values: Iterable[object]) -> bool:
    """Return whether a call only accompanies the job: it renews the lock, or one of its events is set to end it."""
    events = [value for value in values if type(value).__module__ in ("threading", "asyncio.locks")]
    renews = code is not None and "renew" in code.co_names
    return renews or any(event.is_set() for event in events if hasattr(event, "is_set"))


def _variables(function: Any) -> Iterator[object]:
    """Yield the values of a function's closure, and of the globals that it names."""
    for cell in getattr(function, "__closure__", None) or ():
        with suppress(ValueError):
            yield cell.cell_contents
    if hasattr(function, "__code__"):
        yield from map(function.__globals__.get, function.__code__.co_names)


def _is_cancelled(coroutine: object) -> bool:
    """Return whether the task of a coroutine is cancelled, such as a heartbeat that has not noticed it yet."""
    asyncio = sys.modules.get("asyncio")
    if asyncio is None or asyncio._get_running_loop() is None:
        return False
    for task in asyncio.all_tasks():
        awaited = task.get_coro()
        while awaited is not None and awaited is not coroutine:
            awaited = getattr(awaited, "cr_await", None)
        if awaited is not None:
            if hasattr(task, "cancelling"):
                return bool(task.cancelling())
            # Python 3.10 has no public way.
            return bool(task._must_cancel or (task._fut_waiter is not None and task._fut_waiter.cancelled()))
    return False
