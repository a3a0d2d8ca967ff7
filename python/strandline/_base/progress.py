"""Progress reporting for long operations, through a tqdm bar or a user callback."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import closing, contextmanager, suppress
from typing import TYPE_CHECKING, Any

from strandline._base.clock import monotonic
from strandline._base.optional import needs

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._strandline import NativeBatch, NativeBatches
    from strandline.types import MoveProgress

# Whether to show a bar, or a callback that receives the number of offsets read and the total.
type Progress = bool | Callable[[int, int], object]


# The delay before the status line appears, and its refresh interval, in seconds.
_QUIET = 1.0
_UPDATE = 0.25


def reported(batches: NativeBatches, progress: Progress, topic: str) -> Iterator[NativeBatch]:
    """Yield the batches, reporting the number of offsets read and the total for each batch."""
    if not progress:
        yield from batches
        return
    with offsets_reporter(progress, topic, "read") as report:
        yield from _with_progress(batches, report)


@contextmanager
def offsets_reporter(progress: Progress | None, name: str, verb: str) -> Iterator[Callable[[int, int], object]]:
    """Yield a progress callback that accepts the number of offsets processed and the total.

    With `progress=None`, a status line appears after one second, in terminals and notebooks only.
    """
    if callable(progress):
        yield progress
    elif progress:
        yield from _bar(name)
    elif progress is None:
        yield from _status_line(verb)
    else:
        yield lambda _done, _total: None


def _is_interactive() -> bool:
    try:
        return "ipykernel" in sys.modules or sys.stderr.isatty()
    except AttributeError, ValueError:
        # The host application has removed, replaced or closed stderr.
        return False


class _ProgressBar:
    """A tqdm bar that appears at its first update. Failing to draw it never fails the work that it shows."""

    def __init__(self, **options: object) -> None:
        # `tqdm.auto` renders a widget in notebooks and a text bar in terminals.
        self._tqdm = needs("tqdm.auto", "progress=True (but not a progress callback)").tqdm
        self._options = options
        self._bar: Any = None

    def update(self, done: int, total: int | None = None, *, failed: int = 0, refresh: bool = False) -> None:
        with suppress(OSError):
            if self._bar is None:
                self._bar = self._tqdm(total=total, **self._options)
            self._bar.total = total
            if failed:
                self._bar.set_postfix(failed=failed, refresh=False)
            self._bar.update(done - self._bar.n)
            if refresh:
                self._bar.refresh()

    def close(self) -> None:
        if self._bar is not None:
            with suppress(OSError):
                self._bar.close()


def _bar(name: str) -> Iterator[Callable[[int, int], object]]:
    with closing(_ProgressBar(desc=name, unit=" offsets", unit_scale=True)) as bar:
        yield bar.update


def _draw(text: str) -> None:
    # The terminal or stderr may have been closed, which must not fail the work.
    with suppress(OSError, ValueError):
        print(text, end="", file=sys.stderr, flush=True)


class StatusLine:
    """A line on stderr that is overwritten in place. It appears after a second, in terminals and notebooks only."""

    def __init__(self) -> None:
        """Start the timer."""
        self._next_draw_at = monotonic() + _QUIET
        self._width = 0

    def show(self, text: str) -> None:
        """Replace the text, if an update is due."""
        if monotonic() < self._next_draw_at:
            return
        self._next_draw_at = monotonic() + _UPDATE
        if _is_interactive():
            self._width = max(self._width, len(text))
            _draw(f"\r{text.ljust(self._width)}")

    def clear(self) -> None:
        """Erase the line."""
        if self._width:
            _draw(f"\r{' ' * self._width}\r")


def _status_line(verb: str) -> Iterator[Callable[[int, int], object]]:
    line = StatusLine()
    try:
        yield lambda done, total: line.show(f"{verb} {done:,} of {total:,} offsets")
    finally:
        line.clear()


@contextmanager
def counted(progress: Progress, what: str, unit: str) -> Iterator[Callable[[int, int], object] | None]:
    """Yield a progress callback that accepts done and failed counts, for work with an unknown total."""
    if callable(progress):
        yield progress
    elif progress:
        with closing(_ProgressBar(desc=what, unit=f" {unit}")) as bar:
            bar.update(0)
            yield lambda done, failed: bar.update(done + failed, failed=failed)
    else:
        yield None


def of_moves() -> Callable[[MoveProgress], None]:
    """Return a callback that shows partition reassignment progress. The bar closes when the callback is freed."""
    bar = _ProgressBar(desc="moves", unit=" partitions")
    bar.update(0)
    return lambda progress: bar.update(progress.partitions_done, progress.partitions, refresh=True)


def _with_progress(batches: NativeBatches, progress: Callable[[int, int], object]) -> Iterator[NativeBatch]:
    last_reported = -1
    for batch in batches:
        last_reported, total = batches.progress
        progress(last_reported, total)
        yield batch

    offsets_read, total = batches.progress
    # The last offsets may have no records, because compaction removed them.
    if offsets_read != last_reported:
        progress(offsets_read, total)
