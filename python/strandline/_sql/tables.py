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
    """The last state of a job does not have a table in a form that can be read. The message says why."""


class SortKey(NamedTuple):
    """One term of an ORDER BY."""

    column: str
    descending: bool = False
    nulls_first: bool = False


class JobTable(NamedTuple):
    """A table as one state of its job describes it."""

    topic: str
    # The id that the job has saved for the topic, as `Lineage.saved_id` spells it.
    saved_id: str | None
    # The offset after the table's records in each partition. A partition that is not listed has none.
    ends: Mapping[int, int]
    schema: pyarrow.Schema
    # Takes the topic, records of it that are no tombstones, and the names of columns. Returns a row with those columns
    # for each record, in the order of the records.
    rows: Callable[[Topic | DataDirTopic, NativeScan, list[str]], Iterable[pyarrow.RecordBatch]]
    # DuckDB's type of each column that needs a cast from its type in `schema`.
    sql_types: Mapping[str, str] = {}
    # The columns that identify a row; `None` if the checkpoint does not list them.
    key: tuple[str, ...] | None = None
    # The order in which `sql` returns the rows.
    order: tuple[SortKey, ...] = ()
    # For each listed partition, an offset before which every record is superseded or deleted as of `ends`.
    starts: Mapping[int, int] = {}
    # For a captured table, its values and types as PostgreSQL has them.
    captured: CapturedColumns | None = None

    def columns(self, wanted: Collection[str] | None) -> list[str]:
        """Return its columns among these names in lower case, but at least one; `None` means all."""
        names: list[str] = self.schema.names
        return [name for name in names if wanted is None or name.lower() in wanted] or names[:1]

    def columns_for_query(self, wanted: Collection[str] | None) -> list[str]:
        """Return the `wanted` columns, and those that `order_by` needs."""
        return self.columns(None if wanted is None else {*wanted, *(key.column.lower() for key in self.order)})

    def order_by(self) -> str:
        """Return the terms of the table's ORDER BY clause, or an empty string."""
        terms = []
        for column, descending, nulls_first in self.order:
            terms.append(
                f"{quoted(column)} {'DESC' if descending else 'ASC'} NULLS {'FIRST' if nulls_first else 'LAST'}"
            )
        return ", ".join(terms)

    def select_list(self, columns: Iterable[str]) -> str:
        """Return the expressions that give these columns their types in SQL."""
        expressions = []
        for column in columns:
            name = quoted(column)
            kind = self.sql_types.get(column)
            expressions.append(name if kind is None else f"CAST({name} AS {kind}) AS {name}")
        return ", ".join(expressions)


def quoted(*parts: str) -> str:
    """Return an identifier of SQL with these parts."""
    return ".".join('"' + part.replace('"', '""') + '"' for part in parts)
