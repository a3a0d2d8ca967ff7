"""The checkpoint of a view, and its result as the table `views.NAME`.

The result is stored in the compacted topic `NAME`. A record's key is a JSON object of the key columns, and its value
contains all columns. The checkpoint records the offsets that hold a complete result, its column types and its order.

Crash: a refresh commits its records and its checkpoint in one transaction. The next run rereads the inputs and the
topic, and writes the differences.
"""

from __future__ import annotations

from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

import pyarrow as pa

from strandline._base.arrow import as_table
from strandline._base.optional import needs
from strandline._jobs.log import State, StateFormat
from strandline._sql.storage_types import carrier_of
from strandline._sql.tables import JobTable, NotReady, SortKey, quoted
from strandline.scan import _latest as latest

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._sql.syntax import Name
    from strandline._strandline import DataDirTopic, NativeScan, Topic


class ViewState(State, total=False):
    """A view's checkpoint. Before the first result, it contains no view-specific fields."""

    # The ID of topic `NAME` in the format of `Lineage.saved_id`, and the result's end offset in each partition.
    id: str
    ends: dict[str, int]
    # The offset of the oldest live row, or a lower bound. Without it, readers start at the beginning of the partition.
    starts: dict[str, int]
    # The name and DuckDB type of each column.
    columns: list[list[str]]
    # The key columns. Checkpoints written by earlier releases lack them.
    key: list[str]
    # The query's ORDER BY, as the fields of `SortKey`.
    order: list[tuple[str, bool, bool]]
    # The numeric and temporal columns of each input, so that a change to text is noticed across restarts.
    input_types: dict[str, dict[str, str]]
    # Whether fields own their names and dates are parsed by default. Earlier releases did neither, and lack this entry.
    fields_first: bool
    mode: Literal["incremental", "full"]
    mode_reason: str
    value_format: str
    # The input offsets that the result reflects, by topic and partition. Used only to report lag.
    offsets: dict[str, dict[str, int]]


FORMAT = StateFormat[ViewState]("view-1")


def table_of(job: str, state: ViewState, rest: Name) -> JobTable | None:
    """Return the result of a view, for the name `views.JOB`."""
    if rest:
        return None
    if "columns" not in state:
        raise NotReady(f"view {job!r} has no result yet: run it, or wait for its first refresh")

    schema, sql_types = _types(tuple((name, sql_type) for name, sql_type in state["columns"]))
    ends = {int(partition): end for partition, end in state["ends"].items()}
    key = tuple(state["key"]) if "key" in state else None
    starts = {int(partition): start for partition, start in state.get("starts", {}).items()}
    rows = partial(_rows, schema, state["value_format"])
    return JobTable(job, state["id"], ends, schema, rows, sql_types, key, _order_of(state), starts)


def _order_of(state: ViewState) -> tuple[SortKey, ...]:
    """Return the view's order. The key breaks ties, so that tied rows do not swap places when one is updated."""
    order = [SortKey(*term) for term in state.get("order", ())]
    sorted_columns = {term.column for term in order}
    tie_breakers = [SortKey(column) for column in state.get("key", ()) if column not in sorted_columns]
    return (*order, *tie_breakers) if order else ()


class _ColumnTypes(NamedTuple):
    stored_schema: pa.Schema
    sql_types: dict[str, str]


@lru_cache(maxsize=64)
def _types(columns: tuple[tuple[str, str], ...]) -> _ColumnTypes:
    """Return the schema of the stored values, and DuckDB's type of each column."""
    with needs("duckdb", "a view").connect() as connection:
        connection.execute("SET TimeZone = 'UTC'")
        # The type strings come from a topic, so have DuckDB parse them before they are interpolated into a query.
        sql_types = {name: connection.sqltype(text) for name, text in columns}
        nulls = [
            f"CAST(NULL AS {carrier_of(name, sql_type)}) AS {quoted(name)}" for name, sql_type in sql_types.items()
        ]
        schema = as_table(connection.sql(f"SELECT {', '.join(nulls)} LIMIT 0")).schema
        return _ColumnTypes(schema, {name: str(sql_type) for name, sql_type in sql_types.items()})


def _rows(
    schema: pa.Schema, value_format: str, topic: Topic | DataDirTopic, records: NativeScan, names: list[str]
) -> Iterator[pa.RecordBatch]:
    selected_schema = pa.schema([schema.field(name) for name in names])
    columns: Any = {name: f"value.{name}" for name in names}
    read_format = "json" if value_format == "json" else "schema"
    scan = latest.shaped(topic, records, value_format=read_format, schema=selected_schema, columns=columns)
    for batch in scan.to_batches():
        yield batch if batch.schema == selected_schema else batch.cast(selected_schema)
