"""The progress of long work: a tqdm bar, or a call of the user's function."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, TypeAlias

from strandline._base.optional import needs

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._strandline import NativeBatch, NativeBatches
    from strandline.types import MoveProgress

# Whether to show a bar, or a function that gets the number of offsets read and the total.
Progress: TypeAlias = bool | Callable[[int, int], object]


def reported(batches: NativeBatches, progress: Progress, topic: str) -> Iterator[NativeBatch]:
    """Yield the batches, and report after each how many offsets were read, and the total."""
    if callable(progress):
        yield from _called(batches, progress)
    elif progress:
        # In a notebook the bar is a widget, in a terminal a line.
        bars = needs("tqdm.auto", "progress=True (but not a progress callback)")
        _, total = batches.progress
        with bars.tqdm(total=total, desc=topic, unit=" offsets", unit_scale=True) as bar:
            yield from _called(batches, lambda read, _: _moved(bar, read))
    else:
        yield from batches


@contextmanager
def counted(progress: Progress, what: str, unit: str) -> Iterator[Callable[[int, int], object] | None]:
    """Return the function that takes the numbers of `Worked`, for work whose total is not known."""
    if callable(progress):
        yield progress
    elif progress:
        bars = needs("tqdm.auto", "progress=True (but not a progress callback)")
        with bars.tqdm(desc=what, unit=f" {unit}") as bar:
            yield lambda done, failed: _worked(bar, done, failed)
    else:
        yield None


def of_moves() -> Callable[[MoveProgress], None]:
    """Return a function that shows the progress of moves as a bar. The bar ends when the function is dropped."""
    bar = needs("tqdm.auto", "progress=True (but not a progress callback)").tqdm(desc="moves", unit=" partitions")

    def show(progress: MoveProgress) -> None:
        bar.total = progress.partitions
        _moved(bar, progress.partitions_done)
        bar.refresh()

    return show


def _worked(bar: Any, done: int, failed: int) -> None:
    if failed:
        bar.set_postfix(failed=failed, refresh=False)
    bar.update(done + failed - bar.n)


def _called(batches: NativeBatches, progress: Callable[[int, int], object]) -> Iterator[NativeBatch]:
    before = -1
    for batch in batches:
        before, total = batches.progress
        progress(before, total)
        yield batch
    read, total = batches.progress
    # The last offsets may have no records, because compaction removed them.
    if read != before:
        progress(read, total)


def _moved(bar: Any, read: int) -> None:
    bar.update(read - bar.n)
