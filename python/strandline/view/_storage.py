"""The interface of an input's storage, and the assignment of its rows to groups."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING

from strandline._sql.tables import quoted
from strandline.scan._index import RowIndex

if TYPE_CHECKING:
    from collections.abc import Callable

    import pyarrow as pa

    from strandline.scan._row_store import RowStore
    from strandline.view._database import Database
    from strandline.view._grouping import GroupHash

# The internal column that contains each row's number.
ROW = "\x1frow"


class InputRows(ABC):
    """The current rows of an input, and their index."""

    def __init__(self, database: Database, pause: Callable[[float], object]) -> None:
        """Start without rows. `pause` is called between batches, and may raise to cancel the work."""
        self.index = RowIndex()
        # Whether the input supports incremental refreshes, which need `_store`.
        self.can_gather = False
        self._database = database
        self._pause = pause
        self._slot = database.new_slot()
        self._select_list = "*"
        self._store: RowStore | None = None
        self._group_hash: GroupHash | None = None
        # The row number up to which rows have been assigned to groups.
        self._grouped_end = 0

    def create(self, index: RowIndex, empty: pa.Table, select_list: str, *, can_gather: bool) -> None:
        """Start over without rows. `select_list` casts the columns of `empty` to their SQL types."""
        self.index = index
        self.can_gather = can_gather
        self._select_list = select_list
        self._group_hash = None
        self._slot.set(empty)
        self._reset(empty.schema)

    @abstractmethod
    def _reset(self, schema: pa.Schema) -> None:
        """Replace the storage with empty storage for this schema."""

    @property
    @abstractmethod
    def table_sql(self) -> str:
        """The query for all rows as of the last `sync`."""

    @property
    @abstractmethod
    def gathered_sql(self) -> str:
        """The query for the rows of the last `gather`."""

    @property
    def _slot_sql(self) -> str:
        return f"SELECT {self._select_list} FROM {self._slot.name}"

    @abstractmethod
    def append(self, rows: pa.Table) -> None:
        """Store the rows that were appended to the index."""

    @abstractmethod
    def note_removed(self, rows: pa.Array) -> None:
        """Record the rows that were removed from the index."""

    @abstractmethod
    def remove_where(self, condition: str) -> int:
        """Remove the unkeyed rows that match a condition, and return their count."""

    @abstractmethod
    def sync(self) -> None:
        """Bring `table_sql` up to date."""

    @abstractmethod
    def gather(self, groups: pa.Array) -> None:
        """Make the rows of these groups available as `gathered_sql`."""

    def compact(self, *, keep_tombstones: bool) -> None:
        """Reclaim the space of removed rows if they are the majority. Call this only between refreshes."""
        if self._needs_compaction():
            self._drop_removed_rows()
            self.index.compact(keep_tombstones=keep_tombstones)
            self._grouped_end = len(self.index)

    def _needs_compaction(self) -> bool:
        return self.index.needs_compaction()

    @abstractmethod
    def _drop_removed_rows(self) -> None:
        """Keep only the live rows, and renumber them from zero."""

    def group_by(self, group_hash: GroupHash | None) -> None:
        """Set the expression that assigns rows to groups. `None` disables gathering until the next `create`."""
        if group_hash is None:
            self.can_gather = False
        if group_hash != self._group_hash:
            self._group_hash = group_hash
            self._grouped_end = 0
            self.index.clear_groups()

    def take_touched_groups(self) -> pa.Array:
        """Assign new rows to groups, and return the groups that have changed since the last call."""
        assert self._store is not None
        assert self._group_hash is not None

        expression, alias, params = self._group_hash
        query = f"SELECT {expression} FROM ({self._slot_sql}) AS {quoted(alias)}"
        for numbers, rows in self._store.live_chunks(self.index, self._grouped_end):
            self._pause(0)
            self._slot.set(rows)
            self.index.assign_groups(numbers, self._database.fetch(query, params)[0])
        self._grouped_end = len(self._store)
        return self.index.take_touched_groups()
