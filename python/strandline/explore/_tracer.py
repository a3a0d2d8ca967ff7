"""Runs in the program's process, reporting each executed line of user code and injecting a fault at a given line.

It uses `sys.settrace`, so coverage tools and debuggers cannot see the program's process. The test process is not
traced.
"""

from __future__ import annotations

import functools
import inspect
import itertools
import json
import os
import signal
import socket
import struct
import sys
import sysconfig
import threading
import traceback
from collections import Counter
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, NoReturn

from strandline.explore import _tasks as tasks
from strandline.explore._schedule import Line
from strandline.explore._search import MAX_HITS, MAX_HITS_WITH_RECORD
from strandline.explore._traffic import EXPLORER
from strandline.explore._work import Work, actor

if TYPE_CHECKING:
    from asyncio import Task
    from collections.abc import Callable, Sequence
    from types import CodeType, FrameType

    from strandline.explore._run import Run
    from strandline.explore._schedule import Fault, SourceLine

_LIBRARIES = Path(sysconfig.get_path("stdlib")).resolve(), Path(__file__).resolve().parents[1]

# A source file, a line number, and whether only executions that process a record are counted.
type _HitKey = tuple[str, int, bool]


class LaunchRequest(NamedTuple):
    """A request to start an instance of the program, optionally with a fault at a line."""

    prefix: Path
    run: Run
    fault: Fault | None
    traces: bool
    keeps_timers: bool

    def file(self, name: Literal["events", "output", "stack", "work", "stop", "held"]) -> Path:
        """Return the path of a file that the instance shares with the test."""
        return self.prefix.with_suffix(f".{name}")


class InjectedError(Exception):
    """The exception raised by the "raise" fault."""


def _injected_error_type() -> type[Exception]:
    """Return an `InjectedError` type that also inherits each imported DB-API (PEP 249) driver's `OperationalError`."""
    error_type: type = InjectedError
    for module in list(sys.modules.values()):
        # Avoid `getattr`, which could import a lazy module. Base classes with conflicting layouts raise TypeError.
        with suppress(AttributeError, KeyError, TypeError):
            if "apilevel" in (names := object.__getattribute__(module, "__dict__")):
                error_type = type(error_type.__name__, (error_type, names["OperationalError"]), {})
    return error_type


def emit(descriptor: int, event: str, **values: object) -> None:
    """Append an event to the file that the test reads, in a single write so that processes do not interleave."""
    os.write(descriptor, json.dumps({"event": event, **values}).encode() + b"\n")


def give_up(descriptor: int) -> NoReturn:
    """Report the current exception as an internal error, and exit before the program can catch it."""
    emit(descriptor, "error", text=traceback.format_exc())
    os._exit(1)


class Tracer:
    """Traces code outside installed packages, plus the files and directories in `also`."""

    def __init__(self, events: int, extra_paths: Sequence[str], launch: LaunchRequest) -> None:
        """Write events to the file descriptor `events`. If `launch.traces` is false, only track work in progress."""
        self._events = events
        self.launch = launch
        self.work = Work(os.open(launch.file("work"), os.O_WRONLY))

        self._extra_paths = [os.path.realpath(path) for path in extra_paths]
        self._extra_file_names = set(extra_paths)
        self._fault = launch.fault
        self._pid = os.getpid()

        self._is_traced = functools.cache(self._should_trace)
        self._seen_functions: set[CodeType] = set()
        self._hit_counts: Counter[_HitKey] = Counter()
        # The poll count at each line's last execution, and the lines that run after every empty poll.
        self._poll_count_by_line: dict[SourceLine, int] = {}
        self._idle_lines: set[SourceLine] = set()
        self._marker_numbers = itertools.count()
        # The task to stall when it next calls library code that can suspend it.
        self._task_to_stall: Task[Any] | None = None

    def polled(self, consumer: object, records: list[str]) -> None:
        """Report the records that a poll returned."""
        if os.getpid() != self._pid:
            return
        self.work.polled(consumer, bool(records))
        if records and self.launch.traces:
            self._emit_with_marker("poll", record=records[0] + (f" and {len(records) - 1} more" if records[1:] else ""))

    def _emit_with_marker(self, event: str, **values: object) -> None:
        """Emit an event, and send a marker request whose client ID positions the event in the broker's request log."""
        if (number := next(self._marker_numbers)) > 10 * MAX_HITS and event == "poll":
            return

        host, _, port = self.launch.run.bootstrap_servers.rpartition(":")
        name = f"{EXPLORER} {self._pid} {number}".encode()
        with socket.create_connection((host, int(port))) as broker:
            # An ApiVersions v0 request.
            broker.sendall(struct.pack(">ihhih", 10 + len(name), 18, 0, 0, len(name)) + name)
            broker.recv(1)
        emit(self._events, event, mark=name.decode(), **values)

    def start(self) -> None:
        """Trace this thread and all new threads."""
        threading.settrace(self._trace_call)
        sys.settrace(self._trace_call)

    def _trace_call(self, frame: FrameType, _event: str, _argument: object) -> Callable[..., Any] | None:
        """Handle a function call for `sys.settrace`, and return the line tracer if the function is user code."""
        code = frame.f_code
        file = code.co_filename
        is_traced = self._is_traced(file)
        # A pending "stall" fault takes effect when its task next calls library code that can suspend it.
        if self._task_to_stall is not None and not is_traced and actor() is self._task_to_stall:
            is_asyncio = str(frame.f_globals.get("__name__")).startswith("asyncio.")
            if is_asyncio or code.co_flags & (inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR):
                tasks.stall(self._task_to_stall)

        # Skip generator expressions, which would count their enclosing line again. Processes forked by the program
        # have no crash points.
        if not is_traced or code.co_name == "<genexpr>" or os.getpid() != self._pid:
            return None

        # Report all of the function's lines once, so that the report can list those that never ran.
        if self.launch.traces and code not in self._seen_functions:
            self._seen_functions.add(code)
            for line in {line for _, _, line in code.co_lines() if line and line != code.co_firstlineno}:
                emit(self._events, "function", file=file, line=line)
        self.work.enters()
        return self._trace_line

    def _should_trace(self, file: str) -> bool:
        if file.startswith("<"):
            return file in self._extra_file_names
        path = Path(file).resolve()
        is_library = {"site-packages", "dist-packages"} & {*path.parts} or any(map(path.is_relative_to, _LIBRARIES))
        return not is_library or any(map(path.is_relative_to, self._extra_paths))

    def _trace_line(self, frame: FrameType, event: str, _argument: object) -> Callable[..., Any] | None:
        """Handle a line or return event in a traced function. A bug in the tracer ends the process."""
        # Processes forked by the program have no crash points.
        if os.getpid() != self._pid:
            return self._trace_line
        try:
            if event == "line" and self.launch.traces:
                self._note_line(frame)
            elif event == "return":
                self.work.leaves()
        except Exception as error:
            # The program's own signal handlers, or its recursion depth, can also raise an exception here.
            files = (inner.f_code.co_filename for inner, _ in traceback.walk_tb(error.__traceback__))
            if isinstance(error, RecursionError | InjectedError) or any(map(self._should_trace, files)):
                raise
            give_up(self._events)
        return self._trace_line

    def _note_line(self, frame: FrameType) -> None:
        """Count and report a line's execution, and inject the pending fault if this execution is its crash point."""
        file = frame.f_code.co_filename
        line = frame.f_lineno
        key = (file, line)

        current_actor = actor()
        poll_count, empty_polls = self.work.poll_counts.get(current_actor, (0, 0))
        # A line that runs again between consecutive empty polls belongs to the idle loop.
        ran_after_previous_poll = self._poll_count_by_line.get(key) == poll_count - 1
        if empty_polls > 1 and ran_after_previous_poll and key not in self._idle_lines:
            self._idle_lines.add(key)
            emit(self._events, "idle", file=file, line=line)
        self._poll_count_by_line[key] = poll_count

        # Each line has two counters: all executions, and executions while a record is being processed.
        reached_points = []
        for has_record in {False, self.work.has_record(current_actor)}:
            number = self._hit_counts[file, line, has_record] = self._hit_counts[file, line, has_record] + 1
            reached_points.append((line, number, has_record))
            if number <= (MAX_HITS_WITH_RECORD if has_record else MAX_HITS):
                emit(self._events, "line", file=file, line=line, number=number, has_record=has_record)

        fault = self._fault
        if fault is None or not isinstance(fault.point, Line):
            return
        point = fault.point
        is_reached = (point.line, point.number, point.has_record) in reached_points
        if is_reached and (file == point.file or file.endswith(f"/{point.file}")):
            self._fault = None
            self._inject_fault(fault, frame)

    def _inject_fault(self, fault: Fault, frame: FrameType) -> None:
        """Stall, raise in, kill or freeze the program, just before the current line of `frame` executes."""
        with_entry_offsets = tasks.offsets_of(frame, "SETUP_WITH", "BEFORE_WITH", "BEFORE_ASYNC_WITH", "LOAD_SPECIAL")
        if fault.kind == "raise" and any(offset < frame.f_lasti for offset in with_entry_offsets):
            # A `with` line runs again when its block exits. No real error could skip `__exit__` at that point.
            return

        task = tasks.awaiting(frame) if fault.kind == "stall" else None
        self._emit_with_marker("fault", file=frame.f_code.co_filename, awaits=task is not None)
        if task is not None:
            # Blocking the thread would also stop the timers of a client on the same event loop.
            self._task_to_stall = task
        elif fault.kind == "stall":
            threading.Event().wait()
        elif fault.kind == "raise":
            # Raising makes Python stop tracing this thread, so no further return events will arrive.
            self.work.ends(actor())
            raise _injected_error_type()("injected by the explorer to simulate a failed write")
        else:
            # Signal this process's own group. A "zombie" stays frozen until the test resumes it.
            os.killpg(0, signal.SIGKILL if fault.kind == "kill" else signal.SIGSTOP)
