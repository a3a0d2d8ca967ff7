"""Refuses loops over a queue that pass their jobs to other workers, or to a function whose body does not run.

A loop accepts each job at its next turn. If the job is only on its way to a thread, a process or a task then, or has
failed there, it would be accepted before it is done. The iterators of queues call these checks.
"""

from __future__ import annotations

import gc
import logging
import sys
import threading
from collections import ChainMap
from contextlib import suppress
from functools import partial
from types import CodeType, CoroutineType, FrameType, FunctionType, MethodType
from typing import TYPE_CHECKING, Any, NoReturn

from strandline import _callers
from strandline._strandline import Job

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from types import TracebackType

LOG = logging.getLogger("strandline")
# `inspect.CO_VARARGS`. That module takes long to import.
_VARARGS = 0x04
# `inspect.CO_GENERATOR | inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR`.
_LAZY = 0x20 | 0x80 | 0x200
# The modules whose `map` and its siblings take many items before the first is done.
_POOLS = frozenset(
    {"concurrent.futures._base", "concurrent.futures.process", "multiprocessing.pool", "joblib.parallel"}
)
# Their functions that call the user's function, which may be `list` with a queue.
_WORKERS = frozenset({"worker", "mapstar", "starmapstar", "_process_worker"})
_SUBMITS = frozenset({"submit", "apply_async"})
# Calls that may wait for work without its future, and calls that wait for none.
_WAITS = frozenset({"wait", "join", "get", "acquire", "result"})
_QUIET = _SUBMITS | {"append", "add", "add_done_callback", "print", "len", "debug", "info", "warning"}
_ADVICE = "use queue.run(work, workers=...), or take jobs with queue.next() and accept each when it is done"


class Loop:
    """The code that asks a queue's iterator for jobs. The iterator creates it, and calls its methods."""

    def __init__(self) -> None:
        """Raise a `TypeError` if a pool iterates over the queue, directly or through generators."""
        caller = sys._getframe().f_back
        for frame in _callers.chain(caller):
            if (module := frame.f_globals.get("__name__")) in _POOLS and frame.f_code.co_name not in _WORKERS:
                sentence = f"{module} iterates over a queue, which would accept each job before it is done: {_ADVICE}"
                raise TypeError(sentence)
        self._callers = _callers.callers(caller)
        self._submissions = [(it.code, found) for it in self._callers for found in _submissions(_callers.calls(it))]
        self._idle_calls = [
            (it.code, call)
            for it, frame in zip(self._callers, _callers.chain(caller), strict=True)
            for call in _callers.calls(it)
            if _runs_nothing(call, frame)
        ]
        # A job with so many references needs no check. An ordinary one has two: the loop's variable and the iterator.
        self.harmless = 0 if self._submissions or self._idle_calls else 2
        self._has_warned = False
        _watch_failures()

    def check(self, job: Job, has_failed: bool) -> bool:
        """Raise a `TypeError` if the job of the last turn is not done, because the loop has passed it on.

        Returns whether as many references to a later job are harmless too.
        """
        if has_failed:
            _refuse(job, "a thread or a task that has failed")
        for frame in _callers.chain(sys._getframe().f_back):
            for code, call in self._submissions:
                if code is frame.f_code and _passes(call, frame, job):
                    self._check_submission(call, frame, job)
            for code, call in self._idle_calls:
                if code is frame.f_code and _has_job(call, frame, job) and _runs_nothing(call, frame):
                    sentence = (
                        f"the loop calls {'.'.join(call.path)}, an async def or a generator, and discards the result, "
                        f"so nothing has worked on {job!r}: await the call or iterate over it, or use a plain def"
                    )
                    raise TypeError(sentence)
        holders = _holders(job)
        if any(_works_on(holder, job) for holder in holders):
            _refuse(job, "a thread, a process or a task")
        # A traceback has the frames of failed calls. The work may fail during this check, so this comes last.
        has_frames = any(type(holder) is FrameType for holder in gc.get_referrers(job))
        if has_frames and any(_has_lost(it, job, self._reads_exceptions()) for it in _futures()):
            _refuse(job, "a thread or a task that has failed")
        # A pool forgets finished work in a moment, and the traceback of a later job may have as many references.
        return not any(type(holder).__name__ == "_WorkItem" for holder in holders)

    def _check_submission(self, call: _callers.Call, frame: FrameType, job: Job) -> None:
        """Refuse it, unless it only gets a part of the job and is forgotten: that may be a notice of finished work."""
        if not call.is_discarded or _has_job(call._replace(sources=frozenset()), frame, job):
            _refuse(job, "a pool without looking at the result")
        if not self._has_warned:
            self._has_warned = True
            LOG.warning(
                "the loop passes a part of each job of %s to a pool, and accepts the job without waiting. If that is "
                "the job's work, a failure loses it: %s. Otherwise call job.accept() in the loop",
                *(job.topic, _ADVICE),
            )

    def has_left(self) -> bool:
        """Return whether the iterator is being dropped because the loop ends without an exception."""
        return _callers.has_left(self._callers, sys._getframe().f_back)

    def warn(self, job: Job) -> None:
        """Log that the last job of the loop is not accepted."""
        LOG.warning(
            "%s-%s at offset %s is not accepted, because its loop has ended and may not have finished it "
            "(delivery %s): call job.accept() when a job is done, or iterate over the queue itself",
            *(job.topic, job.partition, job.offset, job.deliveries),
        )

    def _reads_exceptions(self) -> bool:
        return any("exception" in caller.code.co_names for caller in self._callers)


def _refuse(job: Job, worker: str) -> NoReturn:
    sentence = (
        f"the loop has passed {job!r} to {worker}, and its next turn would accept the job "
        f"before it is done: {_ADVICE}. If the job is done, call job.accept() in the loop"
    )
    raise TypeError(sentence)


def _submissions(calls: list[_callers.Call]) -> Iterator[_callers.Call]:
    """Yield the calls of a loop's body that may pass work to a pool, and do not learn its result in the same turn."""
    names = [call.path[-1] if call.path else "" for call in calls]
    for at, call in enumerate(calls):
        if len(call.path) < 2 or names[at] not in _SUBMITS:
            continue
        # Any other function may wait for a future that the loop keeps.
        later = set(names[at + 1 :])
        may_wait = bool(later & _WAITS if call.is_discarded else later - _QUIET)
        if not may_wait and "accept" not in names:
            yield call
        elif call.is_discarded:
            yield call._replace(sources=frozenset())


def _runs_nothing(call: _callers.Call, frame: FrameType) -> bool:
    """Return whether the call only creates a coroutine or a generator, and discards it. No property is evaluated."""
    if not call.is_only_use or not (call.arguments or call.sources):
        return False
    name, code = call.path[0], frame.f_code
    # Before Python 3.13 `f_locals` is a copy, which keeps the values of a function's variables.
    is_global = code.co_varnames and name not in code.co_varnames + code.co_cellvars + code.co_freevars
    function: Any = (frame.f_globals if is_global else ChainMap(frame.f_locals, frame.f_globals)).get(name)
    for name in call.path[1:]:
        from inspect import getattr_static

        function = getattr_static(function, name, None)
    while type(function) in (partial, MethodType, staticmethod, classmethod):
        function = function.func if type(function) is partial else function.__func__
    if type(function) is not FunctionType and callable(function):
        function = type(function).__call__
    return type(function) is FunctionType and bool(function.__code__.co_flags & _LAZY)


def _has_job(call: _callers.Call, frame: FrameType, job: Job) -> bool:
    """Return whether the call gets the job, or something of its content."""
    variables = ChainMap(frame.f_locals, frame.f_globals)
    return any(variables.get(name) is job for name in call.arguments | call.sources)


def _passes(submission: _callers.Call, frame: FrameType, job: Job) -> bool:
    """Return whether the call passes the job to a pool that still runs."""
    pool = ChainMap(frame.f_locals, frame.f_globals).get(submission.path[0])
    for name in submission.path[1:-1]:
        pool = getattr(pool, name, None)
    is_pool = any(kind.__module__ in _POOLS for kind in type(pool).__mro__)
    is_running = is_pool and not getattr(pool, "_shutdown", False) and not getattr(pool, "_shutdown_thread", False)
    return is_running and _has_job(submission, frame, job)


def _futures() -> list[Any]:
    """Return the futures and the tasks of the process."""
    kinds = tuple(sys.modules[name].Future for name in ("concurrent.futures", "asyncio") if name in sys.modules)
    return [it for it in gc.get_objects() if issubclass(type(it), kinds)] if kinds else []


def _has_lost(future: Any, job: Job, reads_exceptions: bool) -> bool:
    """Return whether a future has an exception of work on the job, and the program has not looked at it."""
    if (error := getattr(future, "_exception", None)) is None:
        return False
    trace = error.__traceback__
    if hasattr(future, "_log_traceback"):
        is_seen = not future._log_traceback
    else:
        # `result` raises the exception, which adds the caller's frame. `exception` leaves no sign.
        module = trace and trace.tb_frame.f_globals.get("__name__")
        is_seen = reads_exceptions or module != "concurrent.futures.thread"
    return not is_seen and any(failed is job for failed in _failed_jobs(trace))


def _failed_jobs(trace: TracebackType | None) -> Iterator[Job]:
    """Yield the jobs of the calls that an exception has ended, unless they are heartbeats."""
    frames = []
    while trace is not None:
        frames.append(trace.tb_frame)
        trace = trace.tb_next
    if not any("renew" in frame.f_code.co_names for frame in frames):
        yield from (value for frame in frames for value in list(frame.f_locals.values()) if type(value) is Job)


def _watch_failures() -> None:
    """Note the failures of threads and tasks that the program does not keep. Python only reports them, and goes on."""
    logging.getLogger("asyncio").addFilter(_note_task)
    if getattr(threading.excepthook, "func", None) is not _note_thread:
        threading.excepthook = partial(_note_thread, threading.excepthook)


def _note_thread(report: Callable[[threading.ExceptHookArgs], object], failure: threading.ExceptHookArgs) -> None:
    if not issubclass(failure.exc_type, SystemExit):
        for job in _failed_jobs(failure.exc_traceback):
            job._note_failure()
    report(failure)


def _note_task(record: logging.LogRecord) -> bool:
    if record.exc_info and "exception was never retrieved" in str(record.msg):
        for job in _failed_jobs(record.exc_info[2]):
            job._note_failure()
    return True


def _holders(job: Job) -> list[Any]:
    """Return the threads, and the objects that refer to the job or to arguments with it."""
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
    return holders + (gc.get_referrers(*frames) if frames else [])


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
