"""Decides when an upsert into a Delta table overwrites rows by predicate instead of merging them.

deltalake's merge keeps every scanned row of the table in memory, and scattered keys make it scan every file. An
overwrite with a predicate reads only the key column of unaffected files, and streams the others one row group at a
time. It needs a literal for each key, so it suits only tables whose rows are large, and therefore few.
"""

from __future__ import annotations

from typing import NamedTuple

import deltalake
import pyarrow as pa
import pyarrow.compute as pc

from strandline._sql.tables import quoted

# A table's rows are large if they occupy at least this much in its files, on average.
_LARGE_ROW_BYTES = 4 << 10
# The approximate size of a row group of large rows.
_ROW_GROUP_BYTES = 8 << 20
# The most keys in one predicate, which is stored in the table's log. A micro-batch of large rows has fewer.
_MAX_KEYS = 50_000


class Overwrite(NamedTuple):
    """The arguments of an overwrite that has the same effect as a merge."""

    predicate: str
    writer_properties: deltalake.WriterProperties


def plan_overwrite(table: deltalake.DeltaTable, rows: pa.Table, key: list[str]) -> Overwrite | None:
    """Return how to overwrite the table's rows that have the keys of `rows`, or `None` if they must be merged."""
    row_bytes = _average_row_bytes(table)
    if row_bytes < _LARGE_ROW_BYTES or len(key) != 1 or not _is_equivalent_to_merge(table, rows):
        return None

    literals = _literals(rows[key[0]])
    if literals is None:
        return None

    group_rows = max(1, _ROW_GROUP_BYTES // max(row_bytes, 1))
    properties = deltalake.WriterProperties(max_row_group_size=group_rows, compression="SNAPPY")
    return Overwrite(f"{quoted(key[0])} IN ({', '.join(literals)})", properties)


def _average_row_bytes(table: deltalake.DeltaTable) -> int:
    """Return the stored size of a row, or 0 if no file has statistics."""
    files = pa.table(table.get_add_actions())
    files = files.filter(files["num_records"].is_valid())
    row_count: int = pc.sum(files["num_records"], min_count=0).as_py()
    size: int = pc.sum(files["size_bytes"], min_count=0).as_py()
    return size // row_count if row_count else 0


def _is_equivalent_to_merge(table: deltalake.DeltaTable, rows: pa.Table) -> bool:
    """Return whether no other column must keep its values, and no change data feed must report updates."""
    has_all_columns = all(field.name in rows.column_names for field in table.schema().fields)
    has_change_feed = table.metadata().configuration.get("delta.enableChangeDataFeed", "").lower() == "true"
    return has_all_columns and not has_change_feed


def _literals(keys: pa.ChunkedArray) -> list[str] | None:
    """Return each key as a SQL literal, or `None` unless they are a limited number of integers or strings."""
    if keys.null_count or not 0 < len(keys) <= _MAX_KEYS:
        return None
    if pa.types.is_integer(keys.type):
        return [str(number) for number in keys.to_pylist()]
    if pa.types.is_string(keys.type):
        return ["'" + text.replace("'", "''") + "'" for text in keys.to_pylist()]
    return None
