"""In the program's process: reports the lines of the user's files as they run, and applies a fault at one of them.

It uses `sys.settrace`, so neither coverage nor a debugger sees the program's process. The test's process is not traced.
"""

from __future__ import annotations

import json
import os
import signal
import site
import sys
import sysconfig
import threading
import time
import traceback
from collections import Counter
from typing import TYPE_CHECKING, Any, NoReturn

from strandline._explore import tasks
from strandline._explore.schedule import Line
from strandline._explore.search import MOST_HITS, MOST_WITH_RECORD

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from types import FrameType

    from strandline._explore.records import Work
    from strandline._explore.schedule import Fault


def emit(descriptor: int, event: str, **values: object) -> None:
    """Append an event to the file that the test reads. One write keeps the lines of several processes apart."""
    os.write(descriptor, json.dumps({"event": event, "time": time.time(), **values}).encode() + b"\n")


def give_up(descriptor: int) -> NoReturn:
    """Report the current exception as the explorer's own, and end before the program can catch it."""
    emit(descriptor, "error", text=traceback.format_exc())
    os._exit(1)


def _libraries() -> tuple[str, ...]:
    """Return the folders of Python and of the installed packages."""
    paths = sysconfig.get_paths()
    folders = [paths["stdlib"], paths["purelib"], paths["platlib"], *site.getsitepackages(), site.getusersitepackages()]
    folders.append(os.path.dirname(os.path.dirname(__file__)))
    return tuple(os.path.join(os.path.realpath(folder), "") for folder in folders)


class Tracer:
    """Traces the files outside the installed packages, and the files and folders in `also`."""

    def __init__(self, events: int, also: Sequence[str], fault: Fault | None, work: Work, reports: bool) -> None:
        """Report to the file descriptor `events`. Without `reports`, only `work` gets the lines."""
        self._events, self._work, self._reports = events, work, reports
        self._with_record: Counter[tuple[str, int]] = Counter()
        self._also = [os.path.realpath(path) for path in also]
        self._also_named = set(also)
        self._libraries = _libraries()
        self._fault = fault
        self._pid = os.getpid()
        self._is_traced: dict[str, bool] = {}
        self._hits: dict[tuple[str, int], int] = {}
        self._records: set[str] = set()
        # The task that stalls at its next line that awaits a library.
        self._slow_task: object = None

    def start(self) -> None:
        """Trace this thread and all new ones."""
        if self._fault and self._fault.kind == "stall":
            tasks.prepare()
        threading.settrace(self._call)
        sys.settrace(self._call)

    def _call(self, frame: FrameType, _event: str, _argument: object) -> Callable[..., Any] | None:
        file = frame.f_code.co_filename
        is_traced = self._is_traced.get(file)
        if is_traced is None:
            is_traced = self._is_traced[file] = self._selects(file)
        # A comprehension would count the line that contains it again, but only before Python 3.12.
        return self._line if is_traced and not frame.f_code.co_name.endswith(("comp>", "<genexpr>")) else None

    def _selects(self, file: str) -> bool:
        if file.startswith("<"):
            return file in self._also_named
        path = os.path.realpath(file)
        is_named = any(path == other or path.startswith(os.path.join(other, "")) for other in self._also)
        return is_named or not path.startswith(self._libraries)

    def _line(self, frame: FrameType, event: str, argument: Any) -> Callable[..., Any] | None:
        # A process that the program forks has no points.
        if os.getpid() != self._pid:
            return self._line
        try:
            if event == "line":
                self._at_line(frame)
            elif event == "return":
                self._work.leave(frame)
            elif event == "exception":
                self._work.raised(frame, argument[0])
        except Exception as error:
            # The program's signal handlers and its recursion can raise an exception here too.
            files = (inner.f_code.co_filename for inner, _ in traceback.walk_tb(error.__traceback__))
            if isinstance(error, RecursionError) or any(map(self._selects, files)):
                raise
            give_up(self._events)
        return self._line

    def _at_line(self, frame: FrameType) -> None:
        file, line = key = frame.f_code.co_filename, frame.f_lineno
        number = self._hits[key] = self._hits.get(key, 0) + 1
        records = self._work.line(frame, number)
        if not self._reports:
            return
        for record in records:
            if record not in self._records and len(self._records) < 10 * MOST_HITS:
                self._records.add(record)
                emit(self._events, "poll", record=record)
        passes = [(number, False)]
        if self._work.has_record(frame):
            self._with_record[key] += 1
            passes.append((self._with_record[key], True))
        for count, has_record in passes:
            if count <= (MOST_WITH_RECORD if has_record else MOST_HITS):
                emit(self._events, "line", file=file, line=line, number=count, has_record=has_record)
        if (fault := self._fault) and isinstance(point := fault.point, Line):
            is_file = file == point.file or file.endswith(f"/{point.file}")
            if is_file and line == point.line and (point.number, point.has_record) in passes:
                self._fault = None
                self._apply(fault, frame)
        if self._slow_task is not None and tasks.awaiting(frame) is self._slow_task:
            # The program's own coroutine may never suspend, and then no other task could run here.
            callee = tasks.awaited_file(frame)
            if callee is None or not self._selects(callee):
                self._slow_task = None
                tasks.stall()

    def _apply(self, fault: Fault, frame: FrameType) -> None:
        task = tasks.awaiting(frame) if fault.kind == "stall" else None
        emit(self._events, "fault", file=frame.f_code.co_filename, awaits=task is not None)
        if task is not None:
            # Blocking the thread would also stop the timers of a client in the same event loop.
            self._slow_task = task
        elif fault.kind == "stall":
            threading.Event().wait()
        else:
            os.killpg(0, signal.SIGKILL if fault.kind == "kill" else signal.SIGSTOP)
