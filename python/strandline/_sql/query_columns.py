"""The columns of a topic that depend on the query: headers, and fields that DuckDB confuses with record columns."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from strandline._jobs.topics import RECORD_COLUMNS
from strandline._sql import syntax
from strandline.errors import InvalidRecordError
from strandline.scan import _reading as reading

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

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

    own_columns = _lowercase_columns(resolved.keyword_tables[table])
    given_columns = set().union(*map(_lowercase_columns, resolved.keyword_tables.values()))
    qualified = _qualified_columns(table, read)

    added = []
    for header in headers:
        is_provided = bool(resolved.topics) or header.lower() in given_columns
        if header.lower() not in own_columns and (header in qualified or not is_provided):
            added.append(header)
    return added


def _lowercase_columns(table: object) -> set[str]:
    """Return the column names of a scan, a DataFrame, an Arrow table or a DuckDB relation."""
    # The `columns` of an Arrow table are arrays, and those of a polars LazyFrame warn.
    if hasattr(table, "collect_schema"):
        names = table.collect_schema().names()
    else:
        names = table.column_names if hasattr(table, "column_names") else getattr(table, "columns", ())
    return {name.lower() for name in names if isinstance(name, str)}


def _qualified_columns(table: syntax.Name, read: syntax.Reads) -> set[str]:
    """Return the column names that the query qualifies with this table's name or alias, or joins on with USING."""
    aliases = set()
    for node in syntax.nodes(read.trees):
        if node.get("type") == "BASE_TABLE" and tuple(map(str.lower, syntax.table_name(node))) == table:
            aliases.add((node["alias"] or node["table_name"]).lower())

    columns = set()
    for node in syntax.nodes(read.trees):
        columns.update(node.get("using_columns", ()))
        match node:
            case {"class": "COLUMN_REF", "column_names": [*_, qualifier, column]} if qualifier.lower() in aliases:
                columns.add(column)
    return columns


def shadowed_fields(scan: NativeScan) -> dict[str, str]:
    """Map each field whose name differs only in case from a record column to the name `value.FIELD`."""
    taken = {name for name, _ in scan.columns}
    record_columns = {name.lower() for name, content in scan.columns if content not in ("field", "path")}

    prefixed = {}
    for name, content in scan.columns:
        if content == "field" and name.lower() in record_columns and f"value.{name}" not in taken:
            prefixed[name] = f"value.{name}"
    return prefixed


def requested_prefixes(scan: NativeScan, referenced: Collection[str]) -> dict[str, str]:
    """Return the `shadowed_fields` that the query refers to by their prefixed name."""
    lowered = {name.lower() for name in referenced}
    return {name: prefixed for name, prefixed in shadowed_fields(scan).items() if prefixed.lower() in lowered}


def prefixes(scan: NativeScan, referenced: Collection[str]) -> dict[str, str]:
    """Return the `shadowed_fields`, except those that the query refers to by DuckDB's own name, `FIELD_1`."""
    lowered = {name.lower() for name in referenced}
    return {name: prefixed for name, prefixed in shadowed_fields(scan).items() if f"{name.lower()}_1" not in lowered}


def ambiguity(topic: str, fields: Collection[str], references: syntax.TableReferences) -> str | None:
    """Return an error message if a query uses a name that is both a record column and one of these fields.

    A query that also spells out one of the two meanings is not ambiguous.
    """
    for field in fields:
        column = field.lower()
        if column in references.columns and references.columns.isdisjoint([f"value.{column}", f"record:{column}"]):
            return (
                f"{field} is ambiguous, because the records of topic {topic} also have a field with that name: write "
                f'"value.{field}" for the field, or "record:{column}" for the record\'s own {column}'
            )
    return None


def record_names(references: syntax.TableReferences) -> dict[str, str]:
    """Map the record columns that a query must see as `record:NAME` to that name."""
    names = {}
    for column in RECORD_COLUMNS:
        # In WHERE and GROUP BY, the record column would take precedence over `"value.NAME" AS NAME`.
        hides_alias = column in references.aliases and f"value.{column}" in references.columns
        if hides_alias or f"record:{column}" in references.columns:
            names[column] = f"record:{column}"
    return names


def _record_columns(scan: NativeScan) -> set[str]:
    return {name for name, content in scan.columns if name in RECORD_COLUMNS and content not in ("field", "path")}


def reject_ambiguous(scan: NativeScan, references: syntax.TableReferences) -> None:
    """Raise if a query uses a name that is both a record column and a field of this scan."""
    fields = [name.removeprefix("value.") for name, content in scan.columns if content == "field"]
    _reject_fields(scan.topic, fields, _record_columns(scan), references)


def _reject_fields(
    topic: str, fields: Iterable[str], record_columns: Collection[str], references: syntax.TableReferences
) -> None:
    shadowed = [field for field in fields if field.lower() in record_columns]
    if (problem := ambiguity(topic, shadowed, references)) is not None:
        raise ValueError(problem)


class RareFields:
    """Finds an ambiguous name whose field was missing from the sample that a scan's columns were inferred from."""

    def __init__(self, scan: NativeScan, references: syntax.TableReferences) -> None:
        """Prepare the check. `scan` must still have all of its columns."""
        self._topic = scan.topic
        self._references = references
        self._is_change_log = scan.formats[1] == "debezium"
        # The record columns that the query names without choosing a meaning.
        self._bare_columns = [name for name in _record_columns(scan) if ambiguity(scan.topic, [name], references)]
        self.is_possible = bool(self._bare_columns) and reading.accepts_new_fields(scan)

    def search(self, scan: NativeScan) -> None:
        """Check the field names of all records in a scan, without decoding any field."""
        if not self.is_possible:
            return

        reader = scan.untracked().select(self._bare_columns).continued().batches(views=True)
        reader.keep_quiet()
        # A malformed value is an error only if the query reads its fields.
        with suppress(InvalidRecordError):
            for _ in reader:
                fields = reader.left_out
                if self._is_change_log:
                    fields = [field.removeprefix("after.") for field in fields]
                _reject_fields(self._topic, fields, self._bare_columns, self._references)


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


def disambiguated(scan: NativeScan, references: syntax.TableReferences) -> NativeScan:
    """Apply `record_names` to a scan. Raise if the query uses an ambiguous name."""
    reject_ambiguous(scan, references)
    record_columns = _record_columns(scan)
    new_names = {column: name for column, name in record_names(references).items() if column in record_columns}
    return scan.renamed(new_names) if new_names else scan
