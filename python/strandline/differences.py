"""What two clusters differ in, as a table: the result of `Cluster.diff` and `Client.diff`.

>>> import strandline as sl
>>> with sl.Cluster() as cluster:
...     topic = cluster.create_topic("flights")
...     with cluster.fork() as copy:
...         print(len(copy.diff(cluster)))
0
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from strandline._optional import needs

if TYPE_CHECKING:
    import pandas
    import polars
    import pyarrow

    from strandline._strandline import NativeBatch

__all__ = ["Differences"]

# How wide a printed value may be.
_WIDTH = 40


class Differences:
    """What two clusters differ in: a table with one row for each difference, and none if they are equal.

    The columns are `what` ("topic", "partitions", "config", "offset" or "record"), `topic`, `partition`, the `offset`
    of a record, a `name`, and the value `here` and `there`: null where there is none. The name is that of a config or
    of a group. For two records it lists the parts that differ ("value", "key", "header:NAME", "timestamp"), of which
    `here` and `there` show the first. Libraries with Arrow's PyCapsule interface accept the table directly, as in
    ``polars.DataFrame(differences)``.
    """

    __slots__ = ("_first", "_native")

    def __init__(self, native: NativeBatch, first: list[tuple[str, ...]]) -> None:
        """Wrap the result of `Cluster.diff`, with the first rows as text."""
        self._native = native
        self._first = first

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        """Return the table as an Arrow stream in a capsule."""
        return self._native.__arrow_c_stream__(requested_schema)

    def to_pyarrow(self) -> pyarrow.Table:
        """Return the table as a `pyarrow.Table`."""
        table: pyarrow.Table = needs("pyarrow", "Differences.to_pyarrow").table(self)
        return table

    def to_pandas(self) -> pandas.DataFrame:
        """Return the table as a `pandas.DataFrame`."""
        needs("pandas", "Differences.to_pandas")
        frame: pandas.DataFrame = needs("pyarrow", "Differences.to_pandas").table(self).to_pandas()
        return frame

    def to_polars(self) -> polars.DataFrame:
        """Return the table as a `polars.DataFrame`."""
        frame: polars.DataFrame = needs("polars", "Differences.to_polars").DataFrame(self)
        return frame

    def __len__(self) -> int:
        """Return the number of differences."""
        return len(self._native)

    def __repr__(self) -> str:
        """Show the first differences, one in a line."""
        if not len(self):
            return "no differences"
        rows = [("what", "topic", "partition", "offset", "name", "here", "there"), *self._first]
        cells = [[text if len(text) <= _WIDTH else text[: _WIDTH - 3] + "..." for text in row] for row in rows]
        widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
        lines = ["  ".join(map(str.ljust, row, widths)).rstrip() for row in cells]
        more = len(self) - len(self._first)
        return "\n".join([*lines, f"and {more:,} more"] if more > 0 else lines)
