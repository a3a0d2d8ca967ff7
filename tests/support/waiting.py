"""Waits for what a broker does in the background."""

import threading
import time
from collections.abc import Callable


def until(what: str, condition: Callable[[], object]) -> None:
    """Wait until a condition holds, for a minute at most."""
    deadline, pause = time.monotonic() + 60, threading.Event()
    while not condition():
        assert time.monotonic() < deadline, f"waited 60 s until {what}"
        pause.wait(0.05)
