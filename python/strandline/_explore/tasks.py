"""In the program's process: stalls one task of asyncio, while the other tasks of its event loop go on.

The stall begins when the task next calls asyncio or a library's coroutine. At its `await` it would be too late, because
the work is in a thread or a database by then. A stalled program is always killed, so the task never has to go on.
"""

from __future__ import annotations

import asyncio
import dis
import sys
import threading
from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Generator
    from types import FrameType

# The event loop has only weak references to its tasks.
_STALLED: list[object] = []


class _Stallable(Coroutine[Any, Any, Any]):
    """The coroutine of a task of uvloop. Once it is stalled, it is not resumed after its next `await`."""

    def __init__(self, inner: Coroutine[Any, Any, Any]) -> None:
        self._inner = inner
        self.forever: asyncio.Future[None] | None = None

    def send(self, value: Any) -> Any:
        return self._inner.send(value) if self.forever is None else next(self.forever.__await__())

    def throw(self, *error: Any) -> Any:
        if self.forever is None:
            return self._inner.throw(*error)
        # A cancellation or a timeout has cancelled the last future.
        self.forever = self.forever.get_loop().create_future()
        return self.send(None)

    def close(self) -> None:
        self._inner.close()

    def __await__(self) -> Generator[Any, None, Any]:
        return self._inner.__await__()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)


def prepare() -> None:
    """Make the tasks of uvloop stallable, because its loop cannot run inside a task."""
    if uvloop := sys.modules.get("uvloop"):
        create = uvloop.Loop.create_task
        uvloop.Loop.create_task = lambda self, coro, **options: create(self, _Stallable(coro), **options)


def offsets_of(frame: FrameType, *names: str) -> list[int]:
    """Return where the frame's line has one of these instructions."""
    starts = dict(dis.findlinestarts(frame.f_code))
    line, found = None, []
    for instruction in dis.get_instructions(frame.f_code):
        line = starts.get(instruction.offset, line)
        if line == frame.f_lineno and instruction.opname in names:
            found.append(instruction.offset)
    return found


def awaiting(frame: FrameType) -> asyncio.Task[Any] | None:
    """Return the current task if the frame's line has an `await`, `async for` or `async with`."""
    awaits = offsets_of(frame, "GET_AWAITABLE", "GET_ANEXT")
    try:
        return asyncio.current_task() if awaits else None
    except RuntimeError:
        return None


def stall() -> None:
    """Stall the current task, from inside a trace function. With uvloop this returns, and the next `await` stalls."""
    loop, task = asyncio.get_running_loop(), asyncio.current_task()
    assert task is not None
    _STALLED.append(task)
    if isinstance(loop, asyncio.BaseEventLoop):
        asyncio.tasks._leave_task(loop, task)
        sys.call_tracing(_run_other_tasks, (loop,))
    elif isinstance(coroutine := task.get_coro(), _Stallable):
        coroutine.forever = loop.create_future()
    else:
        threading.Event().wait()


def _run_other_tasks(loop: Any) -> None:
    # `run_forever` refuses a loop that is already running.
    while True:
        loop._run_once()
