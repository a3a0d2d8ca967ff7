"""What the code that iterates over a queue does, as its frames and its bytecode show.

Python does not tell an iterator why its loop has ended. But the instruction that drops the iterator shows it. An
instruction that is unknown here proves nothing, so the job comes again.
"""

from __future__ import annotations

import dis
import gc
from bisect import bisect_right
from functools import lru_cache
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterator
    from types import CodeType, FrameType

# `inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR`. That module takes long to import.
_GENERATORS = 0x20 | 0x200
# Functions that only pass the items of an iterator on to their caller.
_RELAYS = frozenset({"__next__", "__anext__", "<listcomp>", "<setcomp>", "<dictcomp>"})
_YIELDS = frozenset({"YIELD_VALUE", "YIELD_FROM", "RESUME", "CLEANUP_THROW"})
_VARIABLES = ("LOAD_FAST", "LOAD_NAME", "LOAD_GLOBAL", "LOAD_DEREF")
_ATTRIBUTES = ("LOAD_ATTR", "LOAD_METHOD")
_SUBMITS = frozenset({"submit", "apply_async"})


class Caller(NamedTuple):
    """An instruction that has asked for a job. It has no frame, which would keep the iterator."""

    code: CodeType
    offset: int
    # Whether it gets the job through a generator, which hides its exceptions from the queue.
    is_hidden: bool


class Submission(NamedTuple):
    """A statement such as `self.pool.submit(work, job)`, which discards its result."""

    # The variable with the pool, and then the attributes.
    pool: list[str]
    arguments: list[str]


def chain(frame: FrameType | None) -> Iterator[FrameType]:
    """Yield a frame, and its callers as long as they get their items from it."""
    while frame is not None:
        yield frame
        if not frame.f_code.co_flags & _GENERATORS and frame.f_code.co_name not in _RELAYS:
            return
        frame = frame.f_back


def callers(frame: FrameType | None) -> list[Caller]:
    """Return the instructions that wait for a job while this frame asks for it."""
    found, is_hidden = [], False
    for link in chain(frame):
        found.append(Caller(link.f_code, link.f_lasti, is_hidden))
        is_hidden = is_hidden or bool(link.f_code.co_flags & _GENERATORS)
    return found


def has_left(known: list[Caller], frame: FrameType | None) -> bool:
    """Return whether this frame drops the iterator because one of the callers ends its loop without an exception."""
    for link in chain(frame):
        code = link.f_code
        steps, now = _at(code, link.f_lasti)
        if code.co_flags & _GENERATORS and steps[now].opname in _YIELDS:
            # The generator is being closed, and its caller knows why.
            continue
        return any(_is_exit(caller, link) for caller in known if caller.code is code)
    return False


def _is_exit(caller: Caller, frame: FrameType) -> bool:
    """Return whether the frame is at a `break` or a `return` of the caller's loop, or has taken all that it wants."""
    (steps, asked), (_, now) = _at(caller.code, caller.offset), _at(caller.code, frame.f_lasti)
    if now == asked:
        # A hidden exception leaves `list(map(work, tqdm(queue)))` at the same instruction.
        return (not caller.is_hidden or _takes_expression(steps[: asked + 1])) and not _is_collecting()
    is_loop = steps[asked].opname == "FOR_ITER" or any(it.opname == "GET_ANEXT" for it in steps[asked - 2 : asked])
    if not is_loop or steps[now].opname not in ("POP_TOP", "POP_ITER", "END_FOR"):
        return False
    # The result of a call, or a `with` around the loop, may be the last owner of a traceback.
    is_result = steps[now - 1].opname.startswith(("CALL", "YIELD_FROM"))
    return not is_result and _line(caller.code, frame.f_lasti) >= _line(caller.code, caller.offset)


def _takes_expression(steps: list[dis.Instruction]) -> bool:
    """Return whether the last instruction calls a function with only a generator expression, as in `any(...)`."""
    names = [step.opname[:4] for step in steps[-8:] if step.opname not in ("PRECALL", "LOAD_CONST")]
    if steps[-1].opname == "PRECALL":
        names.append("CALL")
    return names[-3:] == ["GET_", "CALL", "CALL"]


def _is_collecting() -> bool:
    """Return whether the garbage collector runs. It drops the iterators of earlier loops at any instruction."""
    before = gc.get_stats()
    gc.collect(0)
    return gc.get_stats() == before


def submissions(caller: Caller) -> list[Submission]:
    """Return the statements in the caller's loop that may pass work to a pool, and never learn its result."""
    if _SUBMITS.isdisjoint(caller.code.co_names):
        return []
    steps, asked = _at(caller.code, caller.offset)
    # The body ends with the last jump back to its start.
    jumps = [(it.argval, at) for at, it in enumerate(steps) if at > asked and "JUMP" in it.opname]
    _, end = max((jump for jump in jumps if jump[0] <= caller.offset), default=(0, len(steps)))
    found = (_submission(steps, at) for at in range(asked, end) if steps[at].opname in _ATTRIBUTES)
    return [submission for submission in found if submission is not None]


def _submission(steps: list[dis.Instruction], method: int) -> Submission | None:
    if steps[method].argval not in _SUBMITS:
        return None
    first = method - 1
    while steps[first].opname == "LOAD_ATTR":
        first -= 1
    if not steps[first].opname.startswith(_VARIABLES):
        return None
    pool, depth = [_names(step)[-1] for step in steps[first:method]], 0
    arguments: list[str] = []
    for step, following in zip(steps[method:], steps[method + 1 :], strict=False):
        depth += dis.stack_effect(step.opcode, step.arg, jump=False)
        if step.opname.startswith(_VARIABLES):
            arguments += _names(step)[: -1 if following.opname in _ATTRIBUTES else None]
        if step.opname.startswith("CALL") and depth <= 0:
            return Submission(pool, arguments) if following.opname == "POP_TOP" else None
    return None


def _names(step: dis.Instruction) -> tuple[str, ...]:
    """Return the names that an instruction loads: from Python 3.13 on they may be two."""
    return step.argval if isinstance(step.argval, tuple) else (step.argval,)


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
