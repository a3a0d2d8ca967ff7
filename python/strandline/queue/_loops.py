"""Detects whether an implicitly acknowledging loop finished its last message. Called by queue iterators.

Python does not tell an iterator why its loop ended, but the bytecode instruction that drops the iterator reveals the
reason. If that instruction is unrecognized, or the Python version is untested, the message is released.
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

    from strandline._strandline import QueueMessage

LOG = logging.getLogger("strandline")
# Bytecode differs between versions, so add a version only after the loop tests have passed on it.
IS_TESTED = sys.implementation.name == "cpython" and sys.version_info < (3, 16)
# `inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR`, inlined because `inspect` is slow to import.
_GENERATORS = 0x20 | 0x200
_YIELDS = frozenset({"YIELD_VALUE", "YIELD_FROM", "RESUME", "CLEANUP_THROW"})
_ADVICE = 'create the queue with acknowledgement="explicit", and process each job inside `with job:`'
# The groups for which this process has logged the advice.
_advised: set[str] = set()


def advise(group_id: str) -> None:
    """Recommend explicit acknowledgement, once per group."""
    if group_id not in _advised:
        _advised.add(group_id)
        LOG.warning(
            "a loop in group %s accepts each job, even if it is unfinished. To accept only finished jobs, %s",
            group_id,
            _ADVICE,
        )


def warn(job: QueueMessage) -> None:
    """Log that the last message of a loop is not accepted."""
    LOG.warning(
        "%s-%s at offset %s is not accepted, because its loop has ended and may not have finished it (delivery %s): %s",
        *(job.topic, job.partition, job.offset, job.deliveries, _ADVICE),
    )


class _Caller(NamedTuple):
    """A bytecode instruction that requested a message.

    It stores no frame, because a frame would keep the iterator alive.
    """

    code: CodeType
    offset: int
    # Whether the caller receives the message through a generator, which hides the caller's exceptions from the queue.
    is_hidden: bool


class _CodePosition(NamedTuple):
    """A code object's instructions, and the index of one of them."""

    instructions: list[dis.Instruction]
    instruction_index: int


class Loop:
    """The code that is requesting messages from a queue's iterator."""

    def __init__(self) -> None:
        """Record the instructions that are waiting for the message."""
        self._callers: list[_Caller] = []
        is_hidden = False
        for frame in _consuming_frames(sys._getframe().f_back) if IS_TESTED else ():
            self._callers.append(_Caller(frame.f_code, frame.f_lasti, is_hidden))
            is_hidden = is_hidden or bool(frame.f_code.co_flags & _GENERATORS)

    def has_finished(self, job: QueueMessage) -> bool:
        """Return whether the iterator is being dropped by a `break`, a `return`, or the next iteration."""
        for frame in _consuming_frames(sys._getframe().f_back) if self._callers else ():
            instructions, current = _locate_instruction(frame.f_code, frame.f_lasti)
            # If a generator is being closed, the reason is found in its caller's frame.
            if not frame.f_code.co_flags & _GENERATORS or instructions[current].opname not in _YIELDS:
                return any(_has_finished(caller, frame, job) for caller in self._callers if caller.code is frame.f_code)
        return False

    def is_in_call(self) -> bool:
        """Return whether the call that requested the message also drops the iterator, as in `next(iter(queue))`."""
        frame = sys._getframe().f_back
        if frame is None or not self._callers or self._callers[0].code is not frame.f_code:
            return False
        instructions, request_index = _locate_instruction(frame.f_code, self._callers[0].offset)
        return (
            "CALL" in instructions[request_index].opname
            and request_index == _locate_instruction(frame.f_code, frame.f_lasti).instruction_index
        )


def _consuming_frames(frame: FrameType | None) -> Iterator[FrameType]:
    """Yield a frame, then each caller that consumes it as a generator or iterator."""
    while frame is not None:
        yield frame
        if not frame.f_code.co_flags & _GENERATORS and frame.f_code.co_name not in ("__next__", "__anext__"):
            return
        frame = frame.f_back


def _has_finished(caller: _Caller, frame: FrameType, job: QueueMessage) -> bool:
    """Return whether the frame is at a `break` or `return` in the caller's loop, or at its next iteration."""
    instructions, request_index = _locate_instruction(caller.code, caller.offset)
    _, current_index = _locate_instruction(caller.code, frame.f_lasti)

    # The message must have been requested by a `for` loop (FOR_ITER) or an `async for` loop (GET_ANEXT).
    if instructions[request_index].opname == "FOR_ITER":
        # Since Python 3.12, an exhausted loop jumps to an `END_FOR`, and may drop its iterator after that.
        loop_ends = [
            instruction.offset
            for instruction in instructions[current_index - 1 : current_index + 1]
            if instruction.opname == "END_FOR"
        ]
        if current_index == request_index or instructions[request_index].argval in loop_ends:
            # A wrapper ended the loop. `islice` does so after the message was processed, but `takewhile` does so before
            # the body receives the message.
            return not caller.is_hidden and _is_in_local_variable(frame, job) and not _is_gc_running()
    elif not any(
        instruction.opname == "GET_ANEXT" for instruction in instructions[max(request_index - 3, 0) : request_index]
    ):
        return False

    # A `break` or `return` pops the loop's iterator from the stack.
    # Dropping a call's result, or leaving a `with` around the loop, may free a traceback that owns the iterator.
    if instructions[current_index].opname not in ("POP_TOP", "POP_ITER"):
        return False
    if instructions[current_index - 1].opname.startswith(("CALL", "YIELD_FROM")):
        return False
    return _line_number(caller.code, frame.f_lasti) >= _line_number(caller.code, caller.offset)


def _is_in_local_variable(frame: FrameType, job: QueueMessage) -> bool:
    """Return whether a local variable of the frame holds the message, directly or in a tuple."""
    values = list(frame.f_locals.values())
    return any(item is job for value in values for item in (value if type(value) is tuple else (value,)))


def _is_gc_running() -> bool:
    """Return whether the garbage collector is running. It can drop a failed loop's iterator at any instruction."""
    before = gc.get_stats()
    gc.collect(0)
    return gc.get_stats() == before


@lru_cache(maxsize=64)
def _instructions(code: CodeType) -> list[dis.Instruction]:
    return [instruction for instruction in dis.get_instructions(code) if instruction.opname != "EXTENDED_ARG"]


def _locate_instruction(code: CodeType, offset: int) -> _CodePosition:
    """Return the code's instructions, and the index of the one whose bytes or inline cache contain this offset."""
    instructions = _instructions(code)
    while code.co_code[offset] == dis.EXTENDED_ARG:
        offset += 2
    index = bisect_right(instructions, offset, key=lambda instruction: instruction.offset) - 1
    return _CodePosition(instructions, index)


def _line_number(code: CodeType, offset: int) -> int:
    return next((line or 0 for start, end, line in code.co_lines() if start <= offset < end), 0)
