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
from typing import TYPE_CHECKING, Any

from strandline._explore import tasks
from strandline._explore.schedule import Line
from strandline._explore.search import MOST_HITS

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from types import FrameType

    from strandline._explore.schedule import Fault

# The records of the clients, by the first part of their module and the name of their class.
_RECORDS = {
    ("cimpl", "Message"),
    ("confluent_kafka", "Message"),
    ("aiokafka", "ConsumerRecord"),
    ("kafka", "ConsumerRecord"),
    ("strandline", "Message"),
    ("strandline", "Job"),
}


def emit(descriptor: int, event: str, **values: object) -> None:
    """Append an event to the file that the test reads. One write keeps the lines of several processes apart."""
    os.write(descriptor, json.dumps({"event": event, "time": time.time(), **values}).encode() + b"\n")


def _libraries() -> tuple[str, ...]:
    """Return the folders of Python and of the installed packages."""
    paths = sysconfig.get_paths()
    folders = [paths["stdlib"], paths["purelib"], paths["platlib"], *site.getsitepackages(), site.getusersitepackages()]
    folders.append(os.path.dirname(os.path.dirname(__file__)))
    return tuple(os.path.join(os.path.realpath(folder), "") for folder in folders)


def _record(value: object) -> str | None:
    """Return the partition and the offset if a value is a record of a client, or a list of them."""
    kind = type(value)
    if isinstance(value, list) and kind is list and value and not isinstance(value[0], list):
        first, more = _record(value[0]), len(value) - 1
        return first and (f"{first} and {more} more" if more else first)
    if (str(kind.__module__).partition(".")[0], kind.__name__) not in _RECORDS:
        return None
    parts = [getattr(value, name) for name in ("topic", "partition", "offset")]
    topic, partition, offset = (part() if callable(part) else part for part in parts)
    return f"{topic}[{partition}] offset {offset}" if isinstance(offset, int) and offset >= 0 else None


class Tracer:
    """Traces the files outside the installed packages, and the files and folders in `also`."""

    def __init__(self, events: int, also: Sequence[str], fault: Fault | None) -> None:
        """Report to the file descriptor `events`."""
        self._events = events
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

    def _line(self, frame: FrameType, event: str, _argument: object) -> Callable[..., Any] | None:
        # A process that the program forks has no points.
        if event != "line" or os.getpid() != self._pid:
            return self._line
        file, line = key = frame.f_code.co_filename, frame.f_lineno
        number = self._hits[key] = self._hits.get(key, 0) + 1
        if number <= MOST_HITS:
            for record in filter(None, map(_record, list(frame.f_locals.values()))):
                if record not in self._records:
                    self._records.add(record)
                    emit(self._events, "poll", record=record)
            emit(self._events, "line", file=file, line=line, number=number)
        if (fault := self._fault) and isinstance(point := fault.point, Line):
            is_file = file == point.file or file.endswith(f"/{point.file}")
            if is_file and (line, number) == (point.line, point.number):
                self._fault = None
                self._apply(fault, frame)
        if self._slow_task is not None and tasks.awaiting(frame) is self._slow_task:
            # The program's own coroutine may never suspend, and then no other task could run here.
            callee = tasks.awaited_file(frame)
            if callee is None or not self._selects(callee):
                self._slow_task = None
                tasks.stall()
        return self._line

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
