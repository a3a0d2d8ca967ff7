"""In the program's process: follows which of its functions are working on a record.

A commit does not show that, because a client may commit a record before its work. A function works on a record from the
line after which a variable has it, until it is back at that line or an earlier one, or returns.
"""

from __future__ import annotations

import dis
import inspect
import os
import threading
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from types import FrameType

_SUSPENDS = inspect.CO_GENERATOR | inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR
# Reading the variables is slow. After this many passes it goes on only at the lines that have had a new record.
_MOST_SCANS = 1000
# The records of the clients, by the first part of their module and the name of their class.
_RECORDS = {
    ("cimpl", "Message"),
    ("confluent_kafka", "Message"),
    ("aiokafka", "ConsumerRecord"),
    ("kafka", "ConsumerRecord"),
    ("strandline", "Message"),
    ("strandline", "Job"),
}


def _record(value: object, depth: int = 2) -> str | None:
    """Return the partition and the offset if a value is a record of a client, or a list or dict of them."""
    kind = type(value)
    if kind is list or kind is dict:
        assert isinstance(value, list | dict)
        try:
            item = next(iter(value.values() if isinstance(value, dict) else value), None)
        except RuntimeError:
            # Another thread has changed it.
            return None
        first, more = _record(item, depth - 1) if depth else None, len(value) - 1
        return first and (f"{first} and {more} more" if more and kind is list else first)
    if (str(kind.__module__).partition(".")[0], kind.__name__) not in _RECORDS:
        return None
    parts = [getattr(value, name) for name in ("topic", "partition", "offset")]
    topic, partition, offset = (part() if callable(part) else part for part in parts)
    return f"{topic}[{partition}] offset {offset}" if isinstance(offset, int) and offset >= 0 else None


@dataclass
class _Call:
    line: int
    records: list[str] = field(default_factory=list)
    is_raising: bool = False


class Work:
    """The calls that work on a record. The first byte of a file shows the test whether there is one."""

    def __init__(self, descriptor: int) -> None:
        """Report to this file."""
        self._descriptor = descriptor
        self._lock = threading.Lock()
        self._calls: dict[FrameType, _Call] = {}
        # The line at which each working call has got its record.
        self._working: dict[FrameType, int] = {}
        self._receiving: set[tuple[str, int]] = set()

    def line(self, frame: FrameType, number: int) -> list[str]:
        """Note that a line runs for the time `number`. Return the records that are new in its call."""
        line = frame.f_lineno
        if (call := self._calls.get(frame)) is None:
            call = self._calls[frame] = _Call(0)
        before, call.line, call.is_raising = call.line, line, False
        if line <= self._working.get(frame, -1):
            self._set(frame, None)
        key = frame.f_code.co_filename, line
        if number > _MOST_SCANS and key not in self._receiving:
            return []
        records = [record for value in list(frame.f_locals.values()) if (record := _record(value))]
        new = [record for record in records if record not in call.records]
        call.records = records
        if new:
            self._receiving.add(key)
            # If a loop polls in its last line, its work ends at its next pass through this line.
            self._set(frame, self._working.get(frame, before) if line > before else line)
        elif line < before and not records and self._working.get(frame):
            self._set(frame, None)
        return new

    def raised(self, frame: FrameType, kind: type) -> None:
        """Note an exception, which ends a suspended call too if no line follows. Each `await` raises StopIteration."""
        if frame in self._calls and kind is not StopIteration:
            self._calls[frame].is_raising = True

    def leave(self, frame: FrameType) -> None:
        """Note that a call has ended, unless it is only suspended."""
        if frame.f_code.co_flags & _SUSPENDS and frame in self._calls and not self._calls[frame].is_raising:
            # Which of these instructions is the last one depends on the version of Python.
            code = frame.f_code.co_code[frame.f_lasti : frame.f_lasti + 4 : 2]
            names = [dis.opname[operation] for operation in code]
            if names[0] in ("YIELD_VALUE", "RESUME") or "YIELD_FROM" in names:
                return
        self._calls.pop(frame, None)
        if frame in self._working:
            self._set(frame, None)

    def has_record(self, frame: FrameType | None) -> bool:
        """Return whether this call or one of its callers works on a record."""
        while self._working and frame is not None:
            if frame in self._working:
                return True
            frame = frame.f_back
        return False

    def _set(self, frame: FrameType, line: int | None) -> None:
        with self._lock:
            if line is None:
                self._working.pop(frame, None)
            else:
                self._working[frame] = line
            os.pwrite(self._descriptor, b"1" if self._working else b"0", 0)
