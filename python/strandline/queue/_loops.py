"""Finds out whether an implicit loop over a queue has finished its last job. The iterators of queues call this.

Python does not report to an iterator why its loop has ended, but the instruction that drops the iterator shows it. Any
other instruction proves nothing, and neither does any on a Python that was not tested: the job is released then.
"""

from __future__ import annotations

import dis
import gc
import logging
import sys
from bisect import bisect_right
from functools import lru_cache
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterator
    from types import CodeType, FrameType

    from strandline._strandline import Job

LOG = logging.getLogger("strandline")
# Add a version only after the tests of loops have passed on it, because each has other instructions.
IS_TESTED = sys.implementation.name == "cpython" and sys.version_info < (3, 16)
# `inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR`. That module takes long to import.
_GENERATORS = 0x20 | 0x200
_YIELDS = frozenset({"YIELD_VALUE", "YIELD_FROM", "RESUME", "CLEANUP_THROW"})
_ADVICE = 'create the queue with acknowledgement="explicit", and process each job inside `with job:`'
# The groups for which this process has logged the advice.
_advised: set[str] = set()


def advise(group_id: str) -> None:
    """Log how to be explicit, once for each group."""
    if group_id not in _advised:
        _advised.add(group_id)
        LOG.warning(
            "a loop in group %s accepts each job, even if it is unfinished. To accept only finished jobs, %s",
            group_id,
            _ADVICE,
        )


def warn(job: Job) -> None:
    """Log that the last job of a loop is not accepted."""
    LOG.warning(
        "%s-%s at offset %s is not accepted, because its loop has ended and may not have finished it (delivery %s): %s",
        *(job.topic, job.partition, job.offset, job.deliveries, _ADVICE),
    )


class _Caller(NamedTuple):
    """An instruction that has asked for a job. It has no frame, which would keep the iterator."""

    code: CodeType
    offset: int
    # Whether it gets the job through a generator, which hides its exceptions from the queue.
    is_hidden: bool


class Loop:
    """The code that asks a queue's iterator for jobs."""

    def __init__(self) -> None:
        """Note the instructions that wait for the job."""
        self._callers: list[_Caller] = []
        is_hidden = False
        for frame in _chain(sys._getframe().f_back) if IS_TESTED else ():
            self._callers.append(_Caller(frame.f_code, frame.f_lasti, is_hidden))
            is_hidden = is_hidden or bool(frame.f_code.co_flags & _GENERATORS)

    def has_finished(self, job: Job) -> bool:
        """Return whether the iterator is being dropped by a `break`, a `return`, or the turn after this job."""
        for frame in _chain(sys._getframe().f_back) if self._callers else ():
            instructions, current = _at(frame.f_code, frame.f_lasti)
            # If a generator is being closed, its caller knows why.
            if not frame.f_code.co_flags & _GENERATORS or instructions[current].opname not in _YIELDS:
                return any(_has_finished(caller, frame, job) for caller in self._callers if caller.code is frame.f_code)
        return False

    def is_in_call(self) -> bool:
        """Return whether the call that has asked for the job drops the iterator, as `next(iter(queue))` does."""
        frame = sys._getframe().f_back
        if frame is None or not self._callers or self._callers[0].code is not frame.f_code:
            return False
        steps, asked = _at(frame.f_code, self._callers[0].offset)
        return "CALL" in steps[asked].opname and asked == _at(frame.f_code, frame.f_lasti)[1]


def _chain(frame: FrameType | None) -> Iterator[FrameType]:
    """Yield a frame, and its callers as long as they get their items from it."""
    while frame is not None:
        yield frame
        if not frame.f_code.co_flags & _GENERATORS and frame.f_code.co_name not in ("__next__", "__anext__"):
            return
        frame = frame.f_back


def _has_finished(caller: _Caller, frame: FrameType, job: Job) -> bool:
    """Return whether the frame is at a `break` or a `return` of the caller's loop, or at its turn after this job."""
    (steps, asked), (_, now) = _at(caller.code, caller.offset), _at(caller.code, frame.f_lasti)
    if steps[asked].opname == "FOR_ITER":
        # From Python 3.12 on, a loop without more items jumps to an `END_FOR`, and may drop its iterator after that.
        ends = [step.offset for step in steps[now - 1 : now + 1] if step.opname == "END_FOR"]
        if now == asked or steps[asked].argval in ends:
            # A wrapper has ended the loop: `islice` at the turn after the job, `takewhile` before the body has got it.
            return not caller.is_hidden and _has_variable(frame, job) and not _is_collecting()
    elif not any(step.opname == "GET_ANEXT" for step in steps[max(asked - 3, 0) : asked]):
        return False
    # The result of a call, or a `with` around the loop, may be the last owner of a traceback.
    if steps[now].opname not in ("POP_TOP", "POP_ITER") or steps[now - 1].opname.startswith(("CALL", "YIELD_FROM")):
        return False
    return _line(caller.code, frame.f_lasti) >= _line(caller.code, caller.offset)


def _has_variable(frame: FrameType, job: Job) -> bool:
    """Return whether a variable of the frame is the job, or a tuple with it."""
    values = list(frame.f_locals.values())
    return any(item is job for value in values for item in (value if type(value) is tuple else (value,)))


def _is_collecting() -> bool:
    """Return whether the garbage collector runs. It drops the iterators of failed loops at any instruction."""
    before = gc.get_stats()
    gc.collect(0)
    return gc.get_stats() == before


@lru_cache(maxsize=64)
def _steps(code: CodeType) -> list[dis.Instruction]:
    return [step for step in dis.get_instructions(code) if step.opname != "EXTENDED_ARG"]


def _at(code: CodeType, offset: int) -> tuple[list[dis.Instruction], int]:
    """Return the instructions of the code, and the index of the one that has this offset in it or in its cache."""
    steps = _steps(code)
    while code.co_code[offset] == dis.EXTENDED_ARG:
        offset += 2
    return steps, bisect_right(steps, offset, key=lambda step: step.offset) - 1


def _line(code: CodeType, offset: int) -> int:
    return next((line or 0 for start, end, line in code.co_lines() if start <= offset < end), 0)
