"""Deadlines for the waits of test helpers, in blocking and async tests."""

from __future__ import annotations

import asyncio
import threading
from typing import TYPE_CHECKING

from strandline._base.arguments import convert
from strandline._base.clock import monotonic
from strandline._base.optional import imported

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline.typing import Duration

# How often a condition is checked, in seconds.
POLL_INTERVAL = 0.02


def _running_library() -> str | None:
    """Return the async library whose event loop is running in this thread."""
    try:
        asyncio.get_running_loop()
        return "asyncio"
    except RuntimeError:
        trio = imported("trio")
    if trio is None:
        return None
    try:
        trio.lowlevel.current_task()
        return "trio"
    except RuntimeError:
        return None


class Wait:
    """A wait that ends at its timeout, or when the task that awaits it is cancelled."""

    def __init__(self, method: str, timeout: Duration) -> None:
        """Start the timeout. `method` is the name of the blocking method, for use in error messages."""
        self.timeout = convert.seconds("timeout", timeout)
        self._method = method
        self._deadline = monotonic() + self.timeout
        self._cancelled = threading.Event()

    @property
    def is_over(self) -> bool:
        """Whether the wait has timed out or was cancelled."""
        return self._cancelled.is_set() or monotonic() >= self._deadline

    def until(self, condition: Callable[[], bool]) -> bool:
        """Poll a condition, and return whether it became true before the timeout."""
        while not condition():
            if self.is_over:
                return False
            self._cancelled.wait(POLL_INTERVAL)
        return True

    def failure(self, message: str) -> AssertionError:
        """Return the timeout error, with a hint if the wait blocked a running event loop."""
        if _running_library() is not None:
            message += (
                f"\n{self._method}() blocked the running event loop, so no other task could run: "
                f"use `await topic.async_{self._method}(...)` in an async test"
            )
        return AssertionError(message)

    async def in_thread[T](self, work: Callable[[], T]) -> T:
        """Run the blocking form of the wait in a worker thread."""
        __tracebackhide__ = True
        try:
            trio = imported("trio")
            if trio is not None and _running_library() == "trio":
                result: T = await trio.to_thread.run_sync(work, abandon_on_cancel=True)
                return result
            return await asyncio.to_thread(work)
        finally:
            self._cancelled.set()
