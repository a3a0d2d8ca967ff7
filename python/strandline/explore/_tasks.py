"""In the program's process: stalls one task of asyncio, while the other tasks of its event loop go on.

The stall begins when the task next calls asyncio or a library's coroutine. At its `await` it would be too late, because
the work is in a thread or a database by then. A stalled program is always killed, so the task never has to go on.
"""

from __future__ import annotations

import asyncio
import dis
import sys
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from types import FrameType


def offsets_of(frame: FrameType, *names: str) -> list[int]:
    """Return where the frame's line has one of these instructions."""
    line_offsets = {
        offset for start, end, line in frame.f_code.co_lines() if line == frame.f_lineno for offset in range(start, end)
    }
    return [
        instruction.offset
        for instruction in dis.get_instructions(frame.f_code)
        if instruction.offset in line_offsets and instruction.opname in names
    ]


def awaiting(frame: FrameType) -> asyncio.Task[Any] | None:
    """Return the current task if it can stall alone, and the frame's line has `await`, `async for` or `async with`."""
    is_asyncio = isinstance(asyncio._get_running_loop(), asyncio.BaseEventLoop)
    return asyncio.current_task() if is_asyncio and offsets_of(frame, "GET_AWAITABLE", "GET_ANEXT") else None


def stall(task: asyncio.Task[Any]) -> None:
    """Stall the current task for ever, from inside a trace function."""
    asyncio.tasks._leave_task(task.get_loop(), task)
    sys.call_tracing(_run_other_tasks, (task.get_loop(),))


def _run_other_tasks(loop: Any) -> None:
    # `run_forever` refuses a loop that is already running.
    while True:
        loop._run_once()
