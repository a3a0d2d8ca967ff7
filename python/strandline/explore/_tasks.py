"""Stalls one asyncio task in the program's process, while the other tasks on its event loop keep running.

The stall starts when the task next calls into asyncio or a library coroutine. Waiting until the task suspends would be
too late, because the work has reached a thread or a database by then. A stalled program is always killed, so the task
never needs to resume.
"""

from __future__ import annotations

import asyncio
import dis
import sys
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from types import FrameType


def offsets_of(frame: FrameType, *names: str) -> list[int]:
    """Return the bytecode offsets of the named instructions on the frame's current line."""
    line_offsets = {
        offset for start, end, line in frame.f_code.co_lines() if line == frame.f_lineno for offset in range(start, end)
    }
    return [
        instruction.offset
        for instruction in dis.get_instructions(frame.f_code)
        if instruction.offset in line_offsets and instruction.opname in names
    ]


def awaiting(frame: FrameType) -> asyncio.Task[Any] | None:
    """Return the current task if it can be stalled individually and the frame's line awaits something.

    That includes `await`, `async for` and `async with`.
    """
    is_asyncio = isinstance(asyncio._get_running_loop(), asyncio.BaseEventLoop)
    return asyncio.current_task() if is_asyncio and offsets_of(frame, "GET_AWAITABLE", "GET_ANEXT") else None


def stall(task: asyncio.Task[Any]) -> None:
    """Stall the current task forever. This must be called from a trace function."""
    asyncio.tasks._leave_task(task.get_loop(), task)
    sys.call_tracing(_run_other_tasks, (task.get_loop(),))


def _run_other_tasks(loop: Any) -> None:
    # `run_forever` rejects a loop that is already running.
    while True:
        loop._run_once()
