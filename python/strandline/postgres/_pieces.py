"""Reads a table in pieces (`ctid` ranges), each in its own short transaction.

The server materializes a piece in a `WITH HOLD` cursor, and sends it only after releasing the lock. So neither a slow
network nor a frozen process can block a migration, or the application statements queued behind that migration.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

import psycopg

from strandline._sql.tables import quoted
from strandline.postgres import _catalog as catalog
from strandline.postgres._database import one

if TYPE_CHECKING:
    from strandline.postgres._catalog import Table
    from strandline.postgres._database import Connection
    from strandline.postgres._specs import CaptureSpec

# A piece that takes longer than this is canceled and retried with fewer rows.
TIMEOUT = "200ms"
# The initial and maximum piece sizes, in pages.
FIRST_PAGES = 8
MOST_PAGES = 256
# The target piece size, in bytes.
PIECE_BYTES = 4 << 20
# The minimum number of bytes that a row occupies in its page.
_SMALLEST_ROW = 28
# Row security policies must raise an error instead of hiding rows, and the plan must read only the piece's pages.
_SETTINGS = [f"SET LOCAL {name} = off" for name in ("row_security", "enable_seqscan", "jit")]


class Piece(NamedTuple):
    """A table's current definition, and some of its rows in the format that `events.of_piece` accepts."""

    table: Table
    # `None` if the piece must be retried, because it timed out or the table's shape has changed.
    rows: bytes | None


class Pieces:
    """One pass over a table in pieces, up to the table's size when the first piece was read.

    Positions count row slots, so a piece can be smaller than a page, whose TOASTed rows may be huge. For a partitioned
    table, a piece covers the same range of slots in every partition.
    """

    def __init__(self, db: Connection, spec: CaptureSpec) -> None:
        """Start at the first page."""
        self._db = db
        self._spec = spec
        self._page_bytes: int = one(db, "SELECT current_setting('block_size')::int")
        self._slots_per_page = self._page_bytes // _SMALLEST_ROW + 1
        self._next_slot = 0
        self._piece_slots = FIRST_PAGES * self._slots_per_page
        self._end_slot: int | None = None

    @property
    def is_finished(self) -> bool:
        """Whether the last piece has been returned."""
        return self._end_slot is not None and self._next_slot >= self._end_slot

    def read(self, table: Table) -> Piece:
        """Read the next piece. Raises one of `catalog.LOCK_ERRORS` if the table cannot be locked.

        A piece is a range of row slots (`ctid` values). If `rows` is `None`, the piece must be retried.
        """
        try:
            described, [(table_bytes,)] = catalog.describe_locked(self._db, self._spec, table, *self._statements(table))
        except psycopg.errors.QueryCanceled:
            # The statement timed out, so retry with a smaller piece.
            self._piece_slots = max(1, self._piece_slots // 4)
            return Piece(table, rows=None)

        fetched = self._db.execute("FETCH FIRST FROM piece; CLOSE piece").pgresult
        if described.shape != table.shape or fetched is None:
            return Piece(described, rows=None)
        rows = bytes(fetched.get_value(0, 0) or b"")

        if self._end_slot is None:
            self._end_slot = table_bytes // self._page_bytes * self._slots_per_page
        self._next_slot += self._piece_slots

        # Aim for `PIECE_BYTES` in the next piece, but at most double its length.
        ideal_length = self._piece_slots * PIECE_BYTES // max(1, len(rows))
        self._piece_slots = max(1, min(ideal_length, 2 * self._piece_slots, MOST_PAGES * self._slots_per_page))
        return Piece(described, rows)

    def _ctid(self, position: int) -> str:
        page, slot = divmod(position, self._slots_per_page)
        return f"'({page},{slot})'::tid"

    def _statements(self, table: Table) -> list[str]:
        """Return the statements that measure the table and materialize its next `ctid` range in the cursor `piece`."""
        # A row literal is CSV in parentheses. The two nulls put each parenthesis in a separate field.
        row = f"ROW(NULL::int, {', '.join(quoted('t', column.name) for column in table.columns)}, NULL::int)::text"
        ctid_range = (
            f"t.ctid >= {self._ctid(self._next_slot)} AND t.ctid < {self._ctid(self._next_slot + self._piece_slots)}"
        )
        query = f"SELECT string_agg({row}, chr(10)) FROM {table.sql} t WHERE {ctid_range}"

        return [
            *_SETTINGS,
            f"SELECT coalesce(max(pg_relation_size(id)), 0) FROM unnest(ARRAY{table.oids}::oid[]) id",
            f"DECLARE piece SCROLL CURSOR WITH HOLD FOR {query}",
            # The timeout does not apply at commit, so run the query before it. A single-row piece has no time limit.
            f"SET LOCAL statement_timeout = '{TIMEOUT if self._piece_slots > 1 else 0}'",
            "MOVE ALL IN piece",
        ]
