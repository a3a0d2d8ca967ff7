"""Finds the async generators through which a loop yields its messages.

After a `break` from an async generator, asyncio closes the generator later and in another task. Only a weak reference
to the generator reveals the `break` immediately, in the task whose context must be restored.
"""

from __future__ import annotations

import inspect
import sys


def running_async_generators() -> list[object]:
    """Return the async generators on the caller's stack."""
    generators: list[object] = []
    frame = sys._getframe().f_back
    while frame is not None:
        if frame.f_code.co_flags & inspect.CO_ASYNC_GENERATOR:
            generators.append(frame.f_generator)
        frame = frame.f_back
    return generators
