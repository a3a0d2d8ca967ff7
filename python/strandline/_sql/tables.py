"""The description of a table that a job maintains."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from strandline.errors import JobError

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping

    import pyarrow

    from strandline._sql.capture_tables import CapturedColumns
    from strandline._strandline import DataDirTopic, NativeScan, Topic


class NotReady(JobError):
    """A job's last checkpoint does not contain a readable version of the table. The message explains why."""


class SortKey(NamedTuple):
    """One term of an ORDER BY."""

    column: str
    descending: bool = False
    nulls_first: bool = False


class JobTable(NamedTuple):
    """A table as described by one checkpoint of its job."""

    topic: str
    # The topic ID that the job saved, in the format of `Lineage.saved_id`.
    saved_id: str | None
    # The table's end offset in each partition. Unlisted partitions contain no records for the table.
    ends: Mapping[int, int]
    schema: pyarrow.Schema
    # Given the topic, a scan of non-tombstone records and column names, returns one row per record, in record order.
    rows: Callable[[Topic | DataDirTopic, NativeScan, list[str]], Iterable[pyarrow.RecordBatch]]
    # The DuckDB type of each column that must be cast from its type in `schema`.
    sql_types: Mapping[str, str] = {}
    # The columns that identify a row; `None` if the checkpoint does not list them.
    key: tuple[str, ...] | None = None
    # The order in which `sql` returns the rows.
    order: tuple[SortKey, ...] = ()
    # For each listed partition, an offset before which every record is superseded or deleted as of `ends`.
    starts: Mapping[int, int] = {}
    # For a captured table, access to its original PostgreSQL values and types.
    captured: CapturedColumns | None = None

    def columns(self, wanted: Collection[str] | None) -> list[str]:
        """Return the columns whose lowercase names are in `wanted` (all for `None`), but always at least one column."""
        names: list[str] = self.schema.names
        return [name for name in names if wanted is None or name.lower() in wanted] or names[:1]

    def columns_for_query(self, wanted: Collection[str] | None) -> list[str]:
        """Return the `wanted` columns, and those that `order_by` needs."""
        return self.columns(None if wanted is None else {*wanted, *(key.column.lower() for key in self.order)})

    def order_by(self) -> str:
        """Return the terms of the table's ORDER BY clause, or an empty string."""
        terms = []
        for column, descending, nulls_first in self.order:
            direction = "DESC" if descending else "ASC"
            null_order = "FIRST" if nulls_first else "LAST"
            terms.append(f"{quoted(column)} {direction} NULLS {null_order}")
        return ", ".join(terms)

    def select_list(self, columns: Iterable[str]) -> str:
        """Return a select list that casts these columns to their SQL types."""
        expressions = []
        for column in columns:
            name = quoted(column)
            sql_type = self.sql_types.get(column)
            expressions.append(name if sql_type is None else f"CAST({name} AS {sql_type}) AS {name}")
        return ", ".join(expressions)


def quoted(*parts: str) -> str:
    """Return a quoted SQL identifier with these dot-separated parts."""
    return ".".join('"' + part.replace('"', '""') + '"' for part in parts)
