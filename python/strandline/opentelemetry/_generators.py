"""Finds the async generators through which a loop yields its messages.

After a `break` from an async generator, asyncio closes the generator later and in another task. Only a weak reference
to the generator reveals the `break` immediately, in the task whose context must be restored.
"""

from __future__ import annotations

import gc
import inspect
import sys
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from types import FrameType


def running_async_generators() -> list[object]:
    """Return the async generators on the caller's stack."""
    generators = []
    frame = sys._getframe().f_back
    while frame is not None:
        if frame.f_code.co_flags & inspect.CO_ASYNC_GENERATOR:
            generators.append(_generator_of(frame))
        frame = frame.f_back
    return generators


def _generator_of(frame: FrameType) -> object:
    if sys.version_info >= (3, 14):
        return frame.f_generator
    if sys.version_info >= (3, 11):
        return _generator_from_c_api(frame)
    return next(owner for owner in gc.get_referrers(frame) if inspect.isasyncgen(owner) and owner.ag_frame is frame)


def _generator_from_c_api(frame: FrameType) -> object:
    import ctypes

    get_generator = ctypes.pythonapi["PyFrame_GetGenerator"]
    get_generator.argtypes = [ctypes.py_object]
    get_generator.restype = ctypes.py_object
    return get_generator(frame)
