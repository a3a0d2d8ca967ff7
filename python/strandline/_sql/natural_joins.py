"""Keeps a record column that a query names out of its NATURAL JOINs. `query_columns.spelled` removes the others."""

from __future__ import annotations

from copy import deepcopy
from typing import TYPE_CHECKING, Any

from strandline._sql import syntax
from strandline._sql.query_columns import lowercase_columns, record_columns

if TYPE_CHECKING:
    from collections.abc import Mapping

    from strandline._sql.syntax import Name, Node
    from strandline._strandline import NativeScan


def rewritten(
    connection: Any, read: syntax.Reads, tables: Mapping[Name, object], scans: Mapping[Name, NativeScan]
) -> str | None:
    """Return the query with USING in each join that would compare a record column of `scans`, if there is any."""
    if not any(node.get("ref_type") == "NATURAL" for node in syntax.nodes(read.trees)):
        return None

    trees = deepcopy(read.trees)
    for join in [node for node in syntax.nodes(trees) if node.get("ref_type") == "NATURAL"]:
        joined = _joined_tables(join)
        common = _columns(join["left"], tables) & _columns(join["right"], tables)
        compared = {column for name in joined & scans.keys() for column in record_columns(scans[name])} & common
        if not compared:
            continue

        # The columns of a subquery or a file are unknown here.
        if common == compared or not joined <= tables.keys():
            raise ValueError(
                f'NATURAL JOIN would compare the record column "{min(compared)}", because the query names it: list '
                "the join columns with JOIN ... USING (...)"
            )
        join.update(ref_type="REGULAR", using_columns=sorted(common - compared))
    return None if trees == read.trees else ";".join(syntax.select_sql(connection, **tree) for tree in trees)


def _joined_tables(source: Node) -> set[Name]:
    if source["type"] == "JOIN":
        return _joined_tables(source["left"]) | _joined_tables(source["right"])
    return {() if source.get("column_name_alias") else syntax.table_key(source)}


def _columns(source: Node, tables: Mapping[Name, object]) -> set[str]:
    return {column for name in _joined_tables(source) for column in lowercase_columns(tables.get(name))}
