"""The columns of a topic that depend on the query: headers, and the spellings of fields and record columns."""

from __future__ import annotations

from typing import TYPE_CHECKING

from strandline._jobs.topics import RECORD_COLUMNS
from strandline._sql import syntax
from strandline.scan import _reading as reading

if TYPE_CHECKING:
    from collections.abc import Collection

    from strandline._sql.names import Tables
    from strandline._strandline import NativeScan

HEADER_PREFIXES = ("header:", "header_bytes:")


def with_headers(scan: NativeScan, referenced: Collection[str]) -> NativeScan:
    """Add a column for each identifier that selects a header, such as "header:trace-id"."""
    names = [name for name in referenced if name.startswith(HEADER_PREFIXES)]
    spellings: dict[str, str] = {}
    for name in names:
        if (first := spellings.setdefault(name.lower(), name)) != name:
            raise ValueError(
                f'DuckDB ignores case, so "{first}" and "{name}" would be the same column: use one spelling, or '
                "rename the headers with columns="
            )
    return scan.with_headers(names) if names else scan


def headers_of_given_scan(
    table: syntax.Name, resolved: Tables, read: syntax.Reads, referenced: Collection[str]
) -> list[str]:
    """Return the header columns to add to a scan that was passed as a keyword argument.

    If another table provides a header's column, the query must qualify the name to select it from this scan. Otherwise,
    an unqualified name would be ambiguous.
    """
    headers = [name for name in referenced if name.startswith(HEADER_PREFIXES)]
    if not headers:
        return []

    own_columns = lowercase_columns(resolved.keyword_tables[table])
    given_columns = set().union(*map(lowercase_columns, resolved.keyword_tables.values()))
    qualified = _qualified_columns(table, read)

    added = []
    for header in headers:
        is_provided = bool(resolved.topics) or header.lower() in given_columns
        if header.lower() not in own_columns and (header in qualified or not is_provided):
            added.append(header)
    return added


def lowercase_columns(table: object) -> set[str]:
    """Return the column names of a scan, a DataFrame, an Arrow table or a DuckDB relation."""
    # The `columns` of an Arrow table are arrays, and those of a polars LazyFrame warn.
    if hasattr(table, "collect_schema"):
        names = table.collect_schema().names()
    else:
        names = table.column_names if hasattr(table, "column_names") else getattr(table, "columns", ())
    return {name.lower() for name in names if isinstance(name, str)}


def _qualified_columns(table: syntax.Name, read: syntax.Reads) -> set[str]:
    """Return the column names that the query qualifies with this table's name or alias, or joins on with USING."""
    nodes = [*syntax.nodes(read.trees)]
    aliases = {(node["alias"] or node["table_name"]).lower() for node in nodes if syntax.table_key(node) == table}
    columns = {column for node in nodes for column in node.get("using_columns", ())}
    for *qualifiers, column in syntax.column_references(nodes):
        if qualifiers and qualifiers[-1].lower() in aliases:
            columns.add(column)
    return columns


def spellings(
    columns: Collection[str],
    record_columns: Collection[str],
    referenced: Collection[str],
    record_first: Collection[str],
) -> dict[str, str]:
    """Map each name under which a query sees a column to that column. `referenced` holds the query's lowercase names.

    A bare name means the field, in any case, unless it is in `record_first`. `value.NAME` and `record:NAME` replace the
    bare name if the query uses only them.
    """
    fields = {name.lower() for name in columns if name not in record_columns}
    names = {}
    for name in columns:
        if name in record_columns:
            bare = name.removeprefix("record:")
            prefixed = f"record:{bare}"
            owns_name = bare in record_first or (name == bare and bare not in fields)
        else:
            bare = name
            prefixed = f"value.{name}"
            owns_name = name.lower() not in record_first

        is_requested = prefixed.lower() in referenced and prefixed not in columns
        if owns_name and (not is_requested or bare.lower() in referenced):
            names[bare] = name
        if is_requested or not owns_name:
            names[prefixed] = name
    return names


def record_first_names(references: syntax.TableReferences) -> list[str]:
    """Return the bare names that mean the record column in a job that an earlier release started."""
    names = []
    for name in RECORD_COLUMNS:
        if name not in (references.aliases if f"value.{name}" in references.columns else references.columns):
            names.append(name)
    return names


def record_columns(scan: NativeScan) -> list[str]:
    """Return the names of a scan's record columns, except those that it renames."""
    return [name for name, content in scan.columns if name.removeprefix("record:") == content in RECORD_COLUMNS]


def has_default_columns(scan: NativeScan) -> bool:
    """Return whether a scan has its record columns by default. Nobody joins topics on both partition and offset."""
    return {"partition", "offset"} <= {content for _, content in scan.columns}


def spelled(scan: NativeScan, references: syntax.TableReferences, record_first: Collection[str] = ()) -> NativeScan:
    """Apply `spellings` to a scan. For a NATURAL JOIN, also remove the record columns that the query does not name."""
    records = record_columns(scan)
    names = spellings(dict(scan.columns), records, references.columns, record_first)
    renamed = scan.renamed([*names.items()], ignores_case=True)
    if not references.has_natural_join or not has_default_columns(scan):
        return renamed
    return renamed.without([name for name in names if names[name] in records and name not in references.columns])


def reject_other_case(scan: NativeScan, referenced: Collection[str]) -> None:
    """Raise if a query names a field that DuckDB would resolve to another one, whose name differs only in case."""
    from strandline.scan._arrays import alike_names

    for first, other in alike_names(reading.schema(scan)):
        is_column = any(name == other for name, _ in scan.columns)
        name = other if is_column else other.rpartition(".")[2]
        if name not in referenced:
            continue
        advice = f'write "{other}_1"' if is_column else f'read it with columns={{"new_name": "{other}"}}'
        raise ValueError(f"DuckDB ignores case, so {other} of topic {scan.topic} would refer to {first}: {advice}")
