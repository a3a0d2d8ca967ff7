"""The state of a capture, which is each record of its topic `NAME-state`. Reading it needs no psycopg.

At the `ends` of one record, the tables without `reading` show the database after one and the same commit. The record
cannot show one exception: a migration that changes values is seen only at the table's next change, or within 10 s.

The format `capture-1` had one LSN for all tables, and no shapes. A release that writes it would write changes twice if
it continued a state whose tables have different LSNs, so the format has another name.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, TypedDict

from strandline._jobs.log import State, StateFormat

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

# The ids of PostgreSQL's types.
BOOLEAN, BYTEA, BIGINT, SMALLINT, INTEGER, TEXT, REAL, DOUBLE, VARCHAR = 16, 17, 20, 21, 23, 25, 700, 701, 1043
DATE, TIME, TIMETZ, TIMESTAMP, TIMESTAMPTZ, INTERVAL = 1082, 1083, 1266, 1114, 1184, 1186
JSON, JSONB, NUMERIC, UUID = 114, 3802, 1700, 2950
INTEGERS, FLOATS, TIMESTAMPS = (SMALLINT, INTEGER, BIGINT), (REAL, DOUBLE), (TIMESTAMP, TIMESTAMPTZ)


class Column(NamedTuple):
    """A column of a table. The state has it as a list."""

    name: str
    type: int
    modifier: int
    # An omitted column is in the stream but was not chosen. A generated column is unsent if the stream lacks it.
    use: Literal["kept", "omitted", "unsent", "dropped"]
    # For a domain, the type and the modifier that it is based on.
    base: list[int] | None


class Shape(TypedDict):
    """What shows that the rows of a table may have changed without a change in the stream."""

    # The id and the file of the table and of each partition, and the transaction that has attached the partition.
    files: list[list[int]]
    # The version of the publication, and the ids of the entries by which it has the table.
    entries: list[int]
    # By their numbers, so with the dropped ones.
    columns: list[list[Any]]


class SavedTable(TypedDict):
    """What the state has of a table."""

    oid: int
    key: list[str]
    topic_id: str | None
    # The offset after the last record of each partition.
    ends: dict[str, int]
    # The topic has the changes of all transactions that have committed before this LSN.
    lsn: int
    shape: Shape
    # Whether the topic may differ from the table, until a read has written the differences.
    reading: bool
    # How the topic's keys are spelled. While that is not known, the table's changes are held back.
    spelling: list[list[int]] | None
    # Whether the topic has had keys that may have been spelled in another way.
    respelled: bool


class CaptureState(State, total=False):
    """A whole state. That of a reset has none of these fields."""

    # The lowest LSN of the tables, up to which the slot is confirmed. It is 0 until the slot exists.
    lsn: int
    # By `SCHEMA.TABLE`.
    tables: dict[str, SavedTable]
    # The argument `publication`, and the saved id of the topic `NAME-state`.
    publication: str | None
    topic_id: str


FORMAT: StateFormat[CaptureState] = StateFormat("capture-2", earlier=("capture-1",))


def topic_of(capture: str, title: str) -> str:
    """Return the topic of the table `SCHEMA.TABLE`."""
    return re.sub(r"[^\w.-]", "_", f"{capture}.{title}", flags=re.ASCII)


def columns_of(shape: Shape, *uses: str) -> list[Column]:
    """Return the columns that have one of these uses."""
    columns = [Column(*fields) for fields in shape["columns"]]
    return [column for column in columns if column.use in uses]


def precision_and_scale(modifier: int) -> tuple[int, int]:
    """Return what the modifier of a `numeric` declares. The scale has 11 bits, and may be negative."""
    bits = modifier - 4
    return bits >> 16, ((bits & 0x7FF) ^ 1024) - 1024


def spelling_of(key: Sequence[str], types: Mapping[str, Sequence[int]]) -> list[list[int]] | None:
    """Return what decides the JSON of a key, given each column's type and modifier; `None` if one is missing."""
    spelling = []
    for name in key:
        if name not in types:
            return None
        kind, modifier = types[name]
        if kind in INTEGERS:
            spelling.append([BIGINT])
        elif kind in (TEXT, VARCHAR):
            spelling.append([TEXT])
        elif kind == NUMERIC and modifier >= 0:
            spelling.append([NUMERIC, precision_and_scale(modifier)[1], 0])
        else:
            spelling.append([kind, modifier])
    return spelling


def saved_tables(state: CaptureState) -> dict[str, SavedTable]:
    """Return the tables of a state. Those of the format `capture-1` must be read once, because it has no shapes."""
    tables = state.get("tables", {})
    if state.get("format") == FORMAT.written:
        return tables
    return {title: _upgraded(table, state["lsn"]) for title, table in tables.items()}


def _upgraded(table: Any, lsn: int) -> SavedTable:
    # A column was its number, its type and its modifier, or `None` if it had vanished.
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
