"""Text search across topics, behind `Cluster.find`, `Client.find` and `DataDir.find`."""

from __future__ import annotations

import sys
import warnings
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from strandline._base.arguments import ArgumentError, convert
from strandline._base.clock import monotonic
from strandline._base.optional import needs
from strandline._strandline import NativeSearch
from strandline.results import Hits

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from strandline._base.clients import Readable
    from strandline._base.progress import Progress

__all__ = ["Hits"]

# After how many seconds a search shows its progress by default, and how often it updates it.
_QUIET, _UPDATE = 1.0, 0.25


def _find(
    client: Readable, text: Any, topics: Any, start: Any, end: Any, limit: Any, progress: Progress | None
) -> Hits:
    """Search the topics of a cluster or a data dir."""
    if not isinstance(text, str):
        if isinstance(text, bool) or not hasattr(text, "__index__"):
            raise ArgumentError(f"text is {text!r}: it must be a str or an integer")
        text = str(text.__index__())
    if limit is not None and limit < 0:
        raise ValueError(f"limit is {limit}: it must be at least 0")
    search = NativeSearch(text, start, end, limit)
    names = known = client.topics()
    if topics is not None:
        names = [*dict.fromkeys(convert.topics("topics", topics))]
        for name in set(names).difference(known):
            # This raises the error for a topic that does not exist.
            client.topic(name).scan()
    for name in names:
        client._search(search, name)
    with _reporter(progress) as report:
        while (offsets := search.step()) is not None:
            report(*offsets)
    table, unreadable, sentences = client._found(search)
    for sentence in sentences:
        warnings.warn(sentence, stacklevel=2)
    return Hits(table, unreadable)


@contextmanager
def _reporter(progress: Progress | None) -> Iterator[Callable[[int, int], object]]:
    """Return the function that takes the number of offsets that were searched, and their total."""
    if callable(progress):
        yield progress
    elif progress:
        with needs("tqdm.auto", "progress=True (but not a progress callback)").tqdm(
            desc="find", unit=" offsets"
        ) as bar:

            def move(done: int, total: int) -> None:
                bar.total = total
                bar.update(done - bar.n)

            yield move
    elif progress is None and ("ipykernel" in sys.modules or (sys.stderr is not None and sys.stderr.isatty())):
        due, line = monotonic() + _QUIET, ""

        def show(done: int, total: int) -> None:
            nonlocal due, line
            if monotonic() >= due:
                due, line = monotonic() + _UPDATE, f"searched {done:,} of {total:,} offsets"
                print(f"\r{line}", end="", file=sys.stderr, flush=True)

        try:
            yield show
        finally:
            if line:
                print(f"\r{' ' * len(line)}\r", end="", file=sys.stderr, flush=True)
    else:
        yield lambda _done, _total: None
