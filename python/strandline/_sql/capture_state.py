"""The checkpoint format of a capture, stored in its `NAME-state` topic. Reading it does not require psycopg.

At a checkpoint's `ends`, all tables that are not marked `reading` reflect the same database commit. There is one
exception that the checkpoint cannot show: a migration that rewrites values is detected only at the table's next change,
or within 10 s.

Format `capture-1` had one LSN for all tables and no shapes. A release that writes `capture-1` would duplicate changes
if it resumed from a checkpoint with per-table LSNs, so the current format has a different name.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, NotRequired, TypedDict

from strandline._jobs.log import State, StateFormat

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

# PostgreSQL type OIDs.
BOOLEAN = 16
BYTEA = 17
BIGINT = 20
SMALLINT = 21
INTEGER = 23
TEXT = 25
JSON = 114
REAL = 700
DOUBLE = 701
VARCHAR = 1043
DATE = 1082
TIME = 1083
TIMESTAMP = 1114
TIMESTAMPTZ = 1184
INTERVAL = 1186
TIMETZ = 1266
NUMERIC = 1700
UUID = 2950
JSONB = 3802

INTEGERS = (SMALLINT, INTEGER, BIGINT)
FLOATS = (REAL, DOUBLE)
TIMESTAMPS = (TIMESTAMP, TIMESTAMPTZ)


class Column(NamedTuple):
    """A table column, stored in the checkpoint as a list."""

    name: str
    type: int
    modifier: int
    # "omitted" columns are in the replication stream but not selected. "unsent" columns are generated columns that the
    # stream does not include.
    use: Literal["kept", "omitted", "unsent", "dropped"]
    # For a domain, the base type's OID and modifier.
    base: list[int] | None


class Shape(TypedDict):
    """Catalog metadata that reveals when a table's rows may have changed without a replication event."""

    # For the table and each partition: its OID, its file node, and the transaction that attached the partition.
    files: list[list[int]]
    # The publication's version, and the OIDs of the publication entries that include the table.
    entries: list[int]
    # Columns in attribute number order, including dropped columns.
    columns: list[list[Any]]
    # The catalog row version of each enum label in the captured columns, by OID.
    labels: NotRequired[dict[str, int]]
    # The tables that inherit from this one. Their rows are in their own topics.
    children: NotRequired[list[str]]


class SavedTable(TypedDict):
    """The checkpointed state of one table."""

    oid: int
    key: list[str]
    topic_id: str | None
    # The offset after the last record of each partition.
    ends: dict[str, int]
    # The topic contains the changes from all transactions that committed before this LSN.
    lsn: int
    shape: Shape
    # Whether the topic may differ from the table until a table read has written the differences.
    reading: bool
    # The encoding of the topic's keys (see `spelling_of`). While it is unknown, the table's changes are held back.
    spelling: list[list[int]] | None
    # Whether the topic may contain keys that were written with a different encoding.
    respelled: bool


class CaptureState(State, total=False):
    """A capture's complete checkpoint. After a reset, all of these fields are absent."""

    # The lowest LSN across tables, up to which the replication slot is confirmed. 0 until the slot exists.
    lsn: int
    # Keyed by `SCHEMA.TABLE`.
    tables: dict[str, SavedTable]
    # The `publication` argument, and the saved ID of the `NAME-state` topic.
    publication: str | None
    topic_id: str


FORMAT: StateFormat[CaptureState] = StateFormat("capture-2", earlier=("capture-1",))


def topic_of(capture: str, title: str) -> str:
    """Return the topic of the table `SCHEMA.TABLE`."""
    return re.sub(r"[^\w.-]", "_", f"{capture}.{title}", flags=re.ASCII)


def columns_of(shape: Shape, *uses: str) -> list[Column]:
    """Return the columns whose `use` is in `uses`."""
    columns = [Column(*fields) for fields in shape["columns"]]
    return [column for column in columns if column.use in uses]


class NumericDigits(NamedTuple):
    """The two parameters of `numeric(precision, scale)`."""

    precision: int
    scale: int


def precision_and_scale(modifier: int) -> NumericDigits:
    """Decode the precision and scale from a `numeric` type modifier. The scale is a signed 11-bit number."""
    bits = modifier - 4
    return NumericDigits(precision=bits >> 16, scale=((bits & 0x7FF) ^ 1024) - 1024)


def spelling_of(key: Sequence[str], types: Mapping[str, Sequence[int]]) -> list[list[int]] | None:
    """Return the type attributes that determine a key's JSON encoding, or `None` if a key column is missing."""
    spelling = []
    for name in key:
        if name not in types:
            return None

        # Types that encode a value identically share an entry: all integers, both text types, and numerics of one
        # scale.
        type_oid, modifier = types[name]
        if type_oid in INTEGERS:
            spelling.append([BIGINT])
        elif type_oid in (TEXT, VARCHAR):
            spelling.append([TEXT])
        elif type_oid == NUMERIC and modifier >= 0:
            spelling.append([NUMERIC, precision_and_scale(modifier).scale, 0])
        else:
            spelling.append([type_oid, modifier])
    return spelling


def saved_tables(state: CaptureState) -> dict[str, SavedTable]:
    """Return a checkpoint's tables. `capture-1` tables have no shapes, so they are marked to be reread once."""
    tables = state.get("tables", {})
    if state.get("format") == FORMAT.written:
        return tables
    return {title: _upgraded(table, state["lsn"]) for title, table in tables.items()}


def _upgraded(table: Any, lsn: int) -> SavedTable:
    # In `capture-1`, a column was `[number, type, modifier]`, or `None` if it no longer existed.
    types = {name: column[1:] for name, column in table["columns"].items() if column is not None}
    return SavedTable(
        oid=table["oid"],
        key=table["key"],
        topic_id=table["topic_id"],
        ends={},
        lsn=lsn,
        shape=Shape(files=[], entries=[], columns=[]),
        reading=True,
        spelling=spelling_of(table["key"], types),
        respelled=False,
    )
