"""What the code that iterates over a queue does, as its frames and its bytecode show.

Python does not tell an iterator why its loop has ended. But the instruction that drops the iterator shows it. An
instruction that is unknown here proves nothing, so the job comes again.
"""

from __future__ import annotations

import dis
import gc
from bisect import bisect_right
from functools import lru_cache
from itertools import accumulate, islice, pairwise, takewhile
from typing import TYPE_CHECKING, Any, NamedTuple

from strandline._strandline import Job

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
_STATEMENT_ENDS = ("STORE_", "POP_TOP", "POP_JUMP", "RETURN_")
# Iterators that may take an item and then end: by their own rule, or because their function raises `StopIteration`.
_DROPPERS = frozenset(
    {"takewhile", "zip", "compress", "map", "starmap", "filter", "filterfalse", "dropwhile", "accumulate", "groupby"}
)
# The attributes of a job that are not its content.
_METADATA = frozenset({"topic", "partition", "offset", "timestamp", "deliveries"})


class Caller(NamedTuple):
    """An instruction that has asked for a job. It has no frame, which would keep the iterator."""

    code: CodeType
    offset: int
    # Whether it gets the job through a generator, which hides its exceptions from the queue.
    is_hidden: bool


class Call(NamedTuple):
    """A call in the body of a loop, such as `self.pool.submit(work, job)`."""

    # The variable with the function, and then the attributes. It is empty for other expressions, and for `await`.
    path: tuple[str, ...]
    # The variables in the arguments, and those from whose attributes the arguments are computed.
    arguments: frozenset[str] = frozenset()
    sources: frozenset[str] = frozenset()
    is_discarded: bool = False
    # Whether the body uses the function in no other way. Otherwise a condition may choose the right way.
    is_only_use: bool = False


class _Operation(NamedTuple):
    """An instruction in a form that is alike in all versions of Python."""

    name: str
    value: Any
    # How much it changes the depth of the stack.
    effect: int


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
        return any(_is_exit(caller, link, known) for caller in known if caller.code is code)
    return False


def _is_exit(caller: Caller, frame: FrameType, known: list[Caller]) -> bool:
    """Return whether the frame is at a `break` or a `return` of the caller's loop, or has taken all that it wants."""
    (steps, asked), (_, now) = _at(caller.code, caller.offset), _at(caller.code, frame.f_lasti)
    if now == asked:
        # A hidden exception leaves `list(map(work, tqdm(queue)))` at the same instruction.
        is_seen = _takes_expression(steps[: asked + 1]) if caller.is_hidden else _has_got(frame, steps[asked], known)
        return is_seen and not _is_collecting()
    is_loop = steps[asked].opname == "FOR_ITER" or any(it.opname == "GET_ANEXT" for it in steps[asked - 2 : asked])
    if not is_loop or steps[now].opname not in ("POP_TOP", "POP_ITER", "END_FOR"):
        return False
    # The result of a call, or a `with` around the loop, may be the last owner of a traceback.
    is_result = steps[now - 1].opname.startswith(("CALL", "YIELD_FROM"))
    return not is_result and _line(caller.code, frame.f_lasti) >= _line(caller.code, caller.offset)


def _has_got(frame: FrameType, step: dis.Instruction, known: list[Caller]) -> bool:
    """Return whether the last job has reached the instruction, and did not end in a wrapper such as `takewhile`."""
    is_loop = step.opname == "FOR_ITER"
    if is_loop and any(map(_is_open, list(frame.f_locals.values()))):
        return True
    names = [name for caller in reversed(known) for name in _statement(caller)]
    # `zip(range(n), queue)` ends before it takes a job, and `next` without a default lets `StopIteration` through.
    wrappers = [
        name
        for before, name, after in zip(["", *names], names, [*names[1:], ""], strict=False)
        if name == "islice"
        or (name in _DROPPERS and (name, after) != ("zip", "range") and (before, step.arg) != ("next", 1))
    ]
    if wrappers and wrappers[-1] != "islice":
        return False
    if not is_loop and _DROPPERS.isdisjoint(wrappers):
        return True
    # An `islice` that has reached its end drops its iterator while it still exists itself.
    return any(type(it) is islice and gc.get_referents(it) in ([], [islice]) for it in gc.get_objects())


def _is_open(value: object) -> bool:
    """Return whether the value is a job that is not decided, or a tuple with one."""
    return any(type(it) is Job and not it.decided for it in (value if type(value) is tuple else (value,)))


def _statement(caller: Caller) -> list[str]:
    """Return the names that the caller's statement loads before it asks for a job."""
    steps, asked = _at(caller.code, caller.offset)
    own = list(takewhile(lambda step: not step.opname.startswith(_STATEMENT_ENDS), reversed(steps[:asked])))
    return [step.argval for step in reversed(own) if step.opname.startswith(_VARIABLES + _ATTRIBUTES)]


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


@lru_cache(maxsize=64)
def calls(caller: Caller) -> list[Call]:
    """Return the calls in the body of the caller's loop, in the order in which they end."""
    body = _body(caller)
    found: list[Call] = []
    # For each variable that the body sets, the variables from whose attributes it is computed.
    origins: dict[str, frozenset[str]] = {}
    statement = 0
    for at, (operation, following) in enumerate(pairwise(body)):
        if operation.name.startswith("CALL") and "INTRINSIC" not in operation.name:
            path, given = _split(body[: at + 1])
            arguments = frozenset(
                it.value
                for it, after in pairwise(given)
                if it.name.startswith(_VARIABLES) and after.name not in _ATTRIBUTES
            )
            is_discarded = following.name == "POP_TOP" or following.value == "add_done_callback"
            found.append(Call(path, arguments, _sources(given, origins), is_discarded))
        elif operation.name in ("GET_AWAITABLE", "YIELD_VALUE"):
            found.append(Call(()))
        elif operation.name.startswith(_STATEMENT_ENDS):
            if operation.name in ("STORE_FAST", "STORE_NAME", "STORE_GLOBAL", "STORE_DEREF"):
                origins[operation.value] = _sources(body[statement : at + 1], origins)
            statement = at + 1
    loads = [it.value for it in body if it.name.startswith(_VARIABLES + _ATTRIBUTES)]
    discards = [call.path[-1] for call in found if call.path and call.is_discarded]
    only = {name for name in discards if loads.count(name) == discards.count(name)}
    return [call._replace(is_only_use=not only.isdisjoint(call.path[-1:])) for call in found]


def _body(caller: Caller) -> list[_Operation]:
    """Return the operations of the caller's loop. It ends with the last jump back to its start."""
    steps, asked = _at(caller.code, caller.offset)
    # The other jumps belong to an `await`.
    jumps = [(it.argval, at) for at, it in enumerate(steps) if "JUMP" in it.opname and "INTERRUPT" not in it.opname]
    _, end = max((jump for jump in jumps if jump[0] <= caller.offset and jump[1] > asked), default=(0, len(steps)))
    body = []
    for step in steps[asked + 1 : end + 1]:
        if "_FAST_" in step.opname and isinstance(step.argval, tuple):
            # From Python 3.13 on an instruction may load or store two variables.
            kinds = [word for word in step.opname.split("_") if word in ("LOAD", "STORE")]
            for kind, name in zip(kinds, step.argval, strict=True):
                body.append(_Operation(f"{kind}_FAST", name, 1 if kind == "LOAD" else -1))
        else:
            # Only one branch of `a if b else c` leaves a value.
            effect = -1 if step.opname == "JUMP_FORWARD" else dis.stack_effect(step.opcode, step.arg, jump=False)
            body.append(_Operation(step.opname, step.argval, effect))
    return body


def _split(body: list[_Operation]) -> tuple[tuple[str, ...], list[_Operation]]:
    """Return the path of the function that the last operation calls, and the operations after it, if that is clear."""
    depths = accumulate(it.effect for it in reversed(body))
    length = next((at for at, depth in enumerate(depths, 1) if depth > 0), 1)
    first, *rest = (it for it in body[-length:] if it.name != "PUSH_NULL")
    attributes = [it.value for it in takewhile(lambda it: it.name in _ATTRIBUTES, rest)]
    given = rest[len(attributes) :]
    if not first.name.startswith(_VARIABLES) or any(it.name in ("FOR_ITER", "GET_AWAITABLE") for it in given):
        return (), []
    # In `handlers[key](job)` an operation consumes the variable before the call does.
    steps = zip(given[:-1], accumulate(it.effect for it in given), strict=False)
    if any(depth < 1 and it.name != "PRECALL" and "JUMP" not in it.name for it, depth in steps):
        return (), []
    return (first.value, *attributes), given


def _sources(operations: list[_Operation], origins: dict[str, frozenset[str]]) -> frozenset[str]:
    """Return the variables whose content the operations read, as with `job.value`, also through other variables."""
    found: set[str] = set()
    for operation, following in pairwise(operations):
        if operation.name.startswith(_VARIABLES):
            found |= origins.get(operation.value, frozenset())
            if following.name in _ATTRIBUTES and following.value not in _METADATA:
                found.add(operation.value)
    return frozenset(found)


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
