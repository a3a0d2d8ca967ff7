"""Hooks that run at exit immediately before or after the clients are closed, an order that `atexit` cannot ensure."""

from __future__ import annotations

import _thread
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

_BEFORE_CLOSE: list[Callable[[], None]] = []
_HOOKS: list[Callable[[], None]] = []
_exit_thread: int | None = None


def register_before_close(hook: Callable[[], None]) -> None:
    """Add a hook that runs while all threads can still use their clients."""
    _BEFORE_CLOSE.append(hook)


def run_before_close() -> None:
    """Run the hooks that precede the extension module's exit hook. A second call does nothing."""
    global _exit_thread
    if _exit_thread is not None:
        return

    _exit_thread = _thread.get_ident()
    for hook in _BEFORE_CLOSE:
        hook()


def is_exiting_elsewhere() -> bool:
    """Return whether another thread has started to run the exit hooks."""
    return _exit_thread not in (None, _thread.get_ident())


def register(hook: Callable[[], None]) -> None:
    """Add a hook that runs after the clients are closed."""
    _HOOKS.append(hook)


def run() -> None:
    """Run the hooks that follow the closing of clients. The extension module calls this once."""
    for hook in _HOOKS:
        hook()
