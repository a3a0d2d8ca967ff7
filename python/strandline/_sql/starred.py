"""Finds the record columns that `*` passes to a query's result, which `send_table` omits from the values."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from strandline._sql import syntax
from strandline._sql.query_columns import lowercase_columns, record_columns
from strandline.scan import Scan, _query_results as query_results

if TYPE_CHECKING:
    from collections.abc import Mapping

    from strandline._sql.syntax import Name


def note(relation: Any, read: syntax.Reads, tables: Mapping[Name, object]) -> None:
    """Note what the result's columns contain. A name that has any other possible origin counts as a field."""
    used_tables = [tables.get(tuple(map(str.lower, name))) for name in read.tables]
    if read.columns is not None or not read.is_exact or not any(isinstance(table, Scan) for table in used_tables):
        return
    other_names = syntax.defined_names(read.trees)
    if other_names is None:
        return

    contents: dict[str, str] = {}
    for table in used_tables:
        columns = lowercase_columns(table)
        if not columns:
            # The table is a file or a stream, whose columns could have any name.
            return
        if isinstance(table, Scan):
            parts = {*record_columns(table._native), "value"}
            passed = {name: content for name, content in table._native.columns if name in parts and content != "field"}
            contents |= passed
            columns -= passed.keys()
        other_names |= columns

    for name in other_names:
        contents.pop(name, None)
    query_results.note(relation, {column: contents.get(column, "field") for column in relation.columns})
