"""Hints for missing-column and type errors."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from strandline._base.optional import needs
from strandline._sql import syntax
from strandline._sql.query_columns import HEADER_PREFIXES
from strandline.scan import _reading as reading

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from strandline._strandline import NativeScan

_HEADER_COLUMNS = (
    "Only topics and scans have header columns. If the query reads several tables, qualify the header with the scan's "
    'name, as in orders."header:id". If columns= renames a header, use its new name'
)
_WITHOUT_FIELDS = {
    "binary": "is read as bytes: it is empty, mixes several formats, contains a value that its schema cannot decode, "
    'or needs a schema registry URL. Set value_format, and pass errors="null" to read other values as nulls. '
    "For Avro or Protobuf that was written without a registry, pass its definition as schema",
    "text": "is read as text, because some of its values are not JSON objects: "
    'pass value_format="json" and errors="null" to read those values as nulls',
}
_JSON_LISTS = "has records with several JSON objects, as lines or an array"


def parsed_as_time(column: str, source: str) -> str:
    """Return the hint for a column that was parsed as a date or a timestamp, which string functions reject."""
    return (
        f"{column} of {source} was parsed as a date or timestamp. To use it as text, cast it to VARCHAR, or keep "
        "its original text with parse_dates=False (--no-parse-dates on the command line)"
    )


def became_field(topic: str, field: str) -> str:
    """Return the error message for a job in which a new field would take over the name of a record column."""
    return (
        f"{field.lower()} has meant the record column of {topic} so far, but a value now has a field with that name: "
        f'write "record:{field.lower()}" for the record column or "value.{field}" for the field, or call reset()'
    )


def for_binding(
    read: syntax.Reads,
    scans: list[NativeScan],
    auto_format_scans: list[NativeScan],
    options: Mapping[str, Any],
) -> Iterator[str]:
    """Yield hints that may explain why DuckDB could not bind a column or function in a query on these scans.

    `auto_format_scans` contains the scans whose value format was detected by "auto". `options` are the read options.
    """
    from strandline.scan._arrays import nested_fields

    names = {name.lower() for parts in syntax.column_references(syntax.nodes(read.trees)) for name in parts}
    unknown = unknown_columns(read, scans)
    unknown_headers = [parts for parts in unknown if any(part.startswith(HEADER_PREFIXES) for part in parts)]
    if unknown_headers:
        yield _HEADER_COLUMNS
    has_unknown_field = len(unknown) > len(unknown_headers)

    for scan in auto_format_scans:
        _, value_format = scan.formats
        if value_format == "text" and scan.has_json_lists():
            option = 'value_format="json-list" (in a view, to a scan of the input)'
            yield f"Topic {scan.topic} {_JSON_LISTS}: pass {option}, and {_unnest_advice(scan)}"
        elif reason := _WITHOUT_FIELDS.get(value_format):
            yield f"Topic {scan.topic} {reason}"
    for scan in scans:
        fields = {name for name, content in scan.columns if content == "field"}
        _, value_format = scan.formats
        if value_format == "json-list" and has_unknown_field:
            yield f"Topic {scan.topic} has a list of objects in its value column: {_unnest_advice(scan)}"
        if value_format == "json" and fields == {"schema", "payload"}:
            yield f'Topic {scan.topic} has Kafka Connect envelopes: pass value_format="connect" to decode them'
        if value_format == "json" and scan.is_inferred and not unknown:
            for parent, field in nested_fields(field for field in reading.schema(scan) if field.name in fields):
                if field.name.lower() in names and needs("pyarrow", "sql").types.is_temporal(field.type):
                    yield parsed_as_time(parent + field.name, f"topic {scan.topic}")

    flat_scans = [scan for scan in scans if scan.formats[1] != "json-list"]
    has_fields = any(content == "field" for scan in flat_scans for _, content in scan.columns)
    if has_fields and has_unknown_field and "schema" in options:
        yield "schema= applies to every topic in the query, so it must list the fields of all of them"


def _unnest_advice(scan: NativeScan) -> str:
    return f'read FROM (SELECT unnest(value, max_depth := 2) FROM "{scan.topic}") to get one row per object'


def unknown_columns(read: syntax.Reads, scans: Iterable[NativeScan]) -> list[list[str]]:
    """Return the lowercase parts of each name in a query that is neither a field of these scans nor an alias."""
    from strandline.scan._arrays import nested_fields

    fields = [field for scan in scans for field in reading.schema(scan)]
    columns = {field.name.lower() for field in fields}
    columns.update(node["alias"].lower() for node in syntax.nodes(read.trees) if "class" in node)
    known = columns | {field.name.lower() for _, field in nested_fields(fields)}
    references = [[*map(str.lower, parts)] for parts in syntax.column_references(syntax.nodes(read.trees))]
    return [parts for parts in references if parts[-1] not in known or columns.isdisjoint(parts)]
