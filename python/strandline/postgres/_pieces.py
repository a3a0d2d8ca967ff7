"""Reads a table in pieces by `ctid`, each in a short transaction of its own.

The server collects a piece in a cursor that outlasts the transaction, and sends it only after it has released the lock.
So neither a slow network nor a frozen process can hold up a migration, and the application behind it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import psycopg

from strandline.postgres import _catalog as catalog
from strandline.postgres._database import one, quoted

if TYPE_CHECKING:
    from strandline.postgres._catalog import Table
    from strandline.postgres._database import Connection
    from strandline.postgres._specs import CaptureSpec

# A piece that takes longer is given up, and tried again with fewer rows.
TIMEOUT = "200ms"
# The pages of the first piece and of the largest one, and the bytes that a piece should have.
FIRST_PAGES, MOST_PAGES, PIECE_BYTES = 8, 256, 4 << 20
# A row takes at least so many bytes of its page.
_SMALLEST_ROW = 28
# A policy must raise an error and not hide rows, and the plan must read only the pages of the piece.
_SETTINGS = [f"SET LOCAL {name} = off" for name in ("row_security", "enable_seqscan", "jit")]


class Pieces:
    """The pieces of one pass over a table, up to the size that it has at the first piece.

    A position counts the places for rows, so a piece can be smaller than a page, whose TOASTed rows may be huge.
    The piece of a partitioned table has the same places of each partition.
    """

    def __init__(self, db: Connection, spec: CaptureSpec) -> None:
        """Begin at the first page."""
        self._db = db
        self._spec = spec
        self._page_bytes: int = one(db, "SELECT current_setting('block_size')::int")
        self._places = self._page_bytes // _SMALLEST_ROW + 1
        self._position = 0
        self._length = FIRST_PAGES * self._places
        self._end: int | None = None

    @property
    def are_read(self) -> bool:
        """Whether the last piece has been returned."""
        return self._end is not None and self._position >= self._end

    def read(self, table: Table) -> tuple[Table, bytes | None]:
        """Return the table as it is now, and its next rows as `events.of_piece` takes them.

        There are no rows if the piece must be tried again, because it was too large, or the shape is another one.
        Raises one of `catalog.OUT_OF_REACH` if the table cannot be locked.
        """
        try:
            found, [(size,)] = catalog.describe_locked(self._db, self._spec, table, *self._statements(table))
        except psycopg.errors.QueryCanceled:
            self._length = max(1, self._length // 4)
            return table, None
        fetched = self._db.execute("FETCH FIRST FROM piece; CLOSE piece").pgresult
        if found.shape != table.shape or fetched is None:
            return found, None
        rows = bytes(fetched.get_value(0, 0) or b"")
        if self._end is None:
            self._end = size // self._page_bytes * self._places
        self._position += self._length
        fitting = self._length * PIECE_BYTES // max(1, len(rows))
        self._length = max(1, min(fitting, 2 * self._length, MOST_PAGES * self._places))
        return found, rows

    def _ctid(self, position: int) -> str:
        page, slot = divmod(position, self._places)
        return f"'({page},{slot})'::tid"

    def _statements(self, table: Table) -> list[str]:
        # The text of a row is CSV in parentheses. The two nulls give each parenthesis a field of its own.
        row = f"ROW(NULL::int, {', '.join(quoted('t', column.name) for column in table.columns)}, NULL::int)::text"
        ctid_range = f"t.ctid >= {self._ctid(self._position)} AND t.ctid < {self._ctid(self._position + self._length)}"
        query = f"SELECT string_agg({row}, chr(10)) FROM {table.sql} t WHERE {ctid_range}"
        return [
            *_SETTINGS,
            f"SELECT coalesce(max(pg_relation_size(id)), 0) FROM unnest(ARRAY{table.oids}::oid[]) id",
            f"DECLARE piece SCROLL CURSOR WITH HOLD FOR {query}",
            # The timeout does not apply to the commit, so the query must run before. One row may take any time.
            f"SET LOCAL statement_timeout = '{TIMEOUT if self._length > 1 else 0}'",
            "MOVE ALL IN piece",
        ]
