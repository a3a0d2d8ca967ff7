"""Keeps the client calls that Strandline makes for its own purposes out of an application's traces."""

from __future__ import annotations

from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator

#: Read by `strandline.opentelemetry`.
IS_UNTRACED: ContextVar[bool] = ContextVar("strandline_untraced", default=False)


@contextmanager
def untraced() -> Iterator[None]:
    """Create no spans for the sends and polls that begin in a block. The block must not run application code."""
    token = IS_UNTRACED.set(True)
    try:
        yield
    finally:
        IS_UNTRACED.reset(token)
