"""Hooks that run at exit after the clients are closed, which `atexit` would run before that."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

_HOOKS: list[Callable[[], None]] = []


def register(hook: Callable[[], None]) -> None:
    """Add a hook."""
    _HOOKS.append(hook)


def run() -> None:
    """Run the hooks. The extension module calls this once."""
    for hook in _HOOKS:
        hook()
