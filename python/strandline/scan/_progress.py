"""Displays the progress of a call that reads topics, including sampling and any extra passes.

The extension module calls `report` and `report_sampling`, which update the calling thread's outermost `Display`.
"""

from __future__ import annotations

import threading
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING

from strandline._base.progress import offsets_reporter

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from strandline._base.progress import Progress

_CURRENT: ContextVar[Display | None] = ContextVar("display", default=None)
_OBSERVER: ContextVar[Callable[[int, int], None] | None] = ContextVar("observer", default=None)


class Display:
    """The progress display of one call, as a context manager."""

    def __init__(self, progress: Progress | None = None, name: str = "") -> None:
        """Create a display from the call's `progress` argument. `name` labels the progress bar."""
        self.is_automatic = progress is None
        # The `progress` argument for the batch loop. It is set only for an explicit progress bar or callback.
        self.for_batches: Progress = self.update if progress else False
        # Background jobs must not write progress into the user's prompt or notebook cell.
        is_background = threading.current_thread() is not threading.main_thread()
        self._progress = False if self.is_automatic and is_background else progress
        self._name = name
        self._cleanup = ExitStack()
        self._report: Callable[[int, int], object] = lambda _done, _total: None

    def __enter__(self) -> Progress:
        """Start the display, and return `for_batches`."""
        self._report = self._cleanup.enter_context(offsets_reporter(self._progress, self._name, "read"))
        if _CURRENT.get() is None:
            self._cleanup.callback(_CURRENT.reset, _CURRENT.set(self))
        return self.for_batches

    def __exit__(self, *_details: object) -> None:
        """Close the display."""
        self._cleanup.close()

    def update(self, done: int, total: int) -> None:
        """Show that `done` of `total` offsets have been read."""
        self._report(done, total)


@contextmanager
def observed(on_advance: Callable[[], object]) -> Iterator[None]:
    """Call `on_advance` whenever an unfinished read in this thread advances. Short polling reads never call it."""
    last_report = None

    def observe(done: int, total: int) -> None:
        nonlocal last_report
        if 0 < done < total and (done, total) != last_report:
            last_report = done, total
            on_advance()

    token = _OBSERVER.set(observe)
    try:
        yield
    finally:
        _OBSERVER.reset(token)


def report(done: int, total: int) -> None:
    """Show the progress of the current pass in the automatic status line."""
    if (observe := _OBSERVER.get()) is not None:
        observe(done, total)
    display = _CURRENT.get()
    if display is not None and display.is_automatic:
        display.update(done, total)


def report_sampling(total: int) -> None:
    """Show that a scan of `total` offsets has started to download its sample."""
    if (display := _CURRENT.get()) is not None:
        display.update(0, total)
