"""Helpers that wait for background activity in a broker or client."""

import asyncio
import threading
import time
from collections.abc import Callable


def until(what: str, condition: Callable[[], object], seconds: float = 60) -> None:
    """Wait until a condition holds, failing after `seconds`."""
    deadline, pause = time.monotonic() + seconds, threading.Event()
    while not condition():
        assert time.monotonic() < deadline, f"waited {seconds} s until {what}"
        pause.wait(0.02)


async def async_until(what: str, condition: Callable[[], object]) -> None:
    """Yield to the event loop until a condition holds, failing after a minute."""
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, f"waited 60 s until {what}"
        await asyncio.sleep(0)
