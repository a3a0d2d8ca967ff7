"""The records that contain a text, as a table: the result of `Cluster.find`, `Client.find` and `DataDir.find`."""

from __future__ import annotations

import sys
import warnings
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from strandline._arguments import ArgumentError, convert
from strandline._clock import monotonic
from strandline._optional import needs
from strandline._scans import preview
from strandline._strandline import NativeSearch

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    import pandas
    import polars
    import pyarrow

    from strandline._progress import Progress
    from strandline._strandline import NativeBatch

__all__ = ["Hits"]

# The number of hits that a table shows of itself.
_SHOWN = 20
# After how many seconds a search shows its progress by default, and how often it updates it.
_QUIET, _UPDATE = 1.0, 0.25


class Hits:
    """The records that contain a text: a table with a row for each, in the order of their timestamps.

    | column | content |
    |---|---|
    | `topic`, `partition`, `offset`, `timestamp` | where the record is |
    | `key`, `value`, `headers` | its content as text: JSON if it has a schema, and escapes for bytes that are no text |
    | `transaction` | "committed", "aborted" or "open"; null if it was written without one |
    | `committed_by` | the groups whose committed offset is past the record |
    | `waiting_for` | the other groups that have an offset or an assigned partition in its topic |

    Libraries with Arrow's PyCapsule interface accept the table directly, as in ``polars.DataFrame(hits)``.
    """

    __slots__ = ("_native", "_unreadable")

    def __init__(self, native: NativeBatch, unreadable: list[str]) -> None:
        """Wrap the result of `Cluster.find`."""
        self._native = native
        self._unreadable = unreadable

    @property
    def unreadable(self) -> list[str]:
        """The topics that were not searched, because the client may not read them."""
        return list(self._unreadable)

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        """Return the table as an Arrow stream in a capsule."""
        return self._native.__arrow_c_stream__(requested_schema)

    def to_pyarrow(self) -> pyarrow.Table:
        """Return the table as a `pyarrow.Table`."""
        table: pyarrow.Table = needs("pyarrow", "Hits.to_pyarrow").table(self)
        return table

    def to_pandas(self) -> pandas.DataFrame:
        """Return the table as a `pandas.DataFrame`."""
        needs("pandas", "Hits.to_pandas")
        frame: pandas.DataFrame = needs("pyarrow", "Hits.to_pandas").table(self).to_pandas()
        return frame

    def to_polars(self) -> polars.DataFrame:
        """Return the table as a `polars.DataFrame`."""
        frame: polars.DataFrame = needs("polars", "Hits.to_polars").DataFrame(self)
        return frame

    def __len__(self) -> int:
        """Return the number of hits."""
        return len(self._native)

    def __iter__(self) -> Iterator[dict[str, Any]]:
        """Yield each hit as a dict of its columns; this needs pyarrow."""
        return iter(self.to_pyarrow().to_pylist())

    def _sentence(self) -> str:
        count = f"{len(self):,} hit{'' if len(self) == 1 else 's'}"
        shown = f", of which these are the first {_SHOWN}" if len(self) > _SHOWN else ""
        return count + shown + (f"; not searched: {', '.join(self._unreadable)}" if self._unreadable else "")

    def _cells(self) -> preview.Cells:
        heads, rows, _ = preview.of_table(self.to_pyarrow()[:_SHOWN])
        return preview.Cells(heads, rows[1:], self._sentence())

    def _repr_html_(self) -> str:
        from strandline import _html

        return _html.cells(self._cells)

    def __repr__(self) -> str:
        """Show the first hits, one in a line."""
        try:
            return self._cells().text() if len(self) else self._sentence()
        except ImportError as error:
            return f"{len(self):,} hits: {error}"


def _find(client: Any, text: Any, topics: Any, start: Any, end: Any, limit: Any, progress: Progress | None) -> Hits:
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
        with needs("tqdm.auto", "progress=True (a function does without)").tqdm(desc="find", unit=" offsets") as bar:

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
