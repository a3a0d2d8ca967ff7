"""Exposes a capture's tables in SQL as `CAPTURE.TABLE`. This does not require psycopg.

Each value is converted to its column's type exactly, or an error is raised. Types with no SQL equivalent keep
PostgreSQL's text representation.
"""

from __future__ import annotations

import re
from decimal import Decimal
from typing import TYPE_CHECKING, Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline._sql import capture_state as types
from strandline._sql.capture_state import Column, columns_of, saved_tables, topic_of
from strandline._sql.tables import JobTable, NotReady, quoted
from strandline.errors import JobError
from strandline.scan import _latest as latest

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

    from strandline._sql.capture_state import CaptureState
    from strandline._sql.syntax import Name
    from strandline._strandline import DataDirTopic, NativeScan, Topic

_ARROW_TYPES = {
    types.BOOLEAN: pa.bool_(),
    types.SMALLINT: pa.int16(),
    types.INTEGER: pa.int32(),
    types.BIGINT: pa.int64(),
    types.REAL: pa.float32(),
    types.DOUBLE: pa.float64(),
    types.BYTEA: pa.binary(),
    types.INTERVAL: pa.month_day_nano_interval(),
}
# DuckDB parses these types from text, because Arrow cannot represent infinite times, 24:00, or the other types at all.
_SQL_TYPES = {
    types.DATE: "DATE",
    types.TIME: "TIME",
    types.TIMETZ: "TIMETZ",
    types.TIMESTAMP: "TIMESTAMP",
    types.TIMESTAMPTZ: "TIMESTAMPTZ",
    types.UUID: "UUID",
    types.JSON: "JSON",
    types.JSONB: "JSON",
}
# The maximum decimal precision.
_DIGITS = 38
# The scale to use if a `numeric` is unconstrained or exceeds that precision.
_SCALE = 18
_INTERVAL = re.compile(r"P(?:(-?\d+)Y)?(?:(-?\d+)M)?(?:(-?\d+)D)?(?:T(?:(-?\d+)H)?(?:(-?\d+)M)?(?:(-?[\d.]+)S)?)?")


def table_of(job: str, state: CaptureState, table_name: Name) -> JobTable | None:
    """Return the capture's table named `TABLE` or `SCHEMA.TABLE`, if it exists."""
    tables = saved_tables(state)
    if (qualified_name := _title_of(job, ".".join(table_name), tables)) is None:
        return None

    saved_table = tables[qualified_name]
    if saved_table["reading"]:
        advice = 'Retry after the capture has caught up, for example with run(until="latest")'
        raise NotReady(f"capture {job!r} has yet to read table {qualified_name}, so its topic may lack rows. {advice}")
    if children := saved_table["shape"].get("children"):
        problem = (
            f"table {qualified_name} of capture {job!r} would lack the rows of its child tables {', '.join(children)}"
        )
        own_rows = f'latest.{quoted(topic_of(job, qualified_name))} with value_format="debezium"'
        raise JobError(f"{problem}: read each child table by name, and the parent's own rows from {own_rows}")

    columns = {column.name: column for column in columns_of(saved_table["shape"], "kept")}
    base_types = {name: _base_of(column)[0] for name, column in columns.items()}
    captured = CapturedColumns(f"{job}.{qualified_name}", columns)
    return JobTable(
        topic=topic_of(job, qualified_name),
        saved_id=saved_table["topic_id"],
        ends={int(partition): end for partition, end in saved_table["ends"].items()},
        schema=pa.schema([(name, _arrow_type(column)) for name, column in columns.items()]),
        rows=captured.rows,
        sql_types={name: _SQL_TYPES[type_oid] for name, type_oid in base_types.items() if type_oid in _SQL_TYPES},
        key=tuple(saved_table["key"]),
        captured=captured,
    )


def topic_behind(job: str, state: CaptureState, rest: Name) -> str | None:
    """Return the topic of a captured table, even while the table is not ready."""
    title = _title_of(job, ".".join(rest), saved_tables(state))
    return None if title is None else topic_of(job, title)


def _title_of(job: str, name: str, titles: Collection[str]) -> str | None:
    """Resolve a name to a `SCHEMA.TABLE` title, preferring an exact-case match and then the `public` schema."""
    for normalize in (str, str.lower):
        for prefix in ("", "public."):
            if matches := [title for title in titles if normalize(title) == normalize(prefix + name)]:
                return _only(job, name, matches)
        if matches := [title for title in titles if normalize(title.partition(".")[2]) == normalize(name)]:
            return _only(job, name, matches)
    return None


def _only(job: str, name: str, titles: list[str]) -> str:
    if len(titles) > 1:
        # Without quotes, an export or sink would read the table's topic, which has the same name.
        names = " or ".join(f"{job}.{quoted(*title.split('.', 1))}" for title in titles)
        raise JobError(f"capture {job!r} has several tables named {name}: use {names}")
    return titles[0]


def _base_of(column: Column) -> list[int]:
    return column.base or [column.type, column.modifier]


def _arrow_type(column: Column) -> pa.DataType:
    type_oid, modifier = _base_of(column)
    if type_oid != types.NUMERIC:
        return _ARROW_TYPES.get(type_oid, pa.string())
    if modifier < 0:
        return pa.decimal128(_DIGITS, _SCALE)

    precision, scale = types.precision_and_scale(modifier)
    digits = max(precision - scale, 0) + max(scale, 0)
    if digits > _DIGITS:
        return pa.decimal128(_DIGITS, min(max(scale, 0), _SCALE))
    return pa.decimal128(digits, max(scale, 0))


class CapturedColumns(NamedTuple):
    """Reads the columns of a captured table from its events."""

    title: str
    columns: dict[str, Column]

    def postgres_type(self, name: str) -> list[int]:
        """Return a column's type OID and modifier. A domain is resolved to its base type."""
        return _base_of(self.columns[name])

    def texts(self, topic: Topic | DataDirTopic, records: NativeScan, names: list[str]) -> Iterator[pa.RecordBatch]:
        """Yield the named columns of each record as text."""
        schema = pa.schema([(name, pa.string()) for name in names])
        columns = {str(index): f"value.{name}" for index, name in enumerate(names)}
        scan = latest.shaped(topic, records, value_format="debezium", schema=schema, columns=columns)
        reader = scan._native.batches(views=False)
        # The records also contain the columns that are not selected.
        reader.keep_quiet()
        for batch in map(pa.record_batch, reader):
            yield pa.record_batch([column.cast(pa.string()) for column in batch.columns], names)

    def decode(self, texts: pa.RecordBatch) -> pa.RecordBatch:
        """Convert text columns to their types in `JobTable.schema`."""
        names = texts.schema.names
        return pa.record_batch([_parse_column(self.title, self.columns[name], texts[name]) for name in names], names)

    def rows(self, topic: Topic | DataDirTopic, records: NativeScan, names: list[str]) -> Iterator[pa.RecordBatch]:
        """Implement `JobTable.rows`."""
        return map(self.decode, self.texts(topic, records, names))


def _parse_column(title: str, column: Column, texts: pa.Array) -> pa.Array:
    """Parse a column's strings into its Arrow type.

    A domain's values are in PostgreSQL's text format, even if its base type has a native JSON form.
    """
    type_oid = _base_of(column)[0]
    arrow_type = _arrow_type(column)

    try:
        if type_oid == types.BOOLEAN:
            return pc.starts_with(texts, "t")
        if type_oid == types.BYTEA:
            values = [None if text is None else bytes.fromhex(text.removeprefix("\\x")) for text in texts.to_pylist()]
            return pa.array(values, arrow_type)
        if type_oid == types.INTERVAL:
            return pa.array([text and _interval(text) for text in texts.to_pylist()], arrow_type)
        if type_oid == types.NUMERIC:
            return _decimals(texts, arrow_type)
        if type_oid in (types.DATE, *types.TIMESTAMPS) and pc.any(pc.ends_with(texts, " BC")).as_py():
            # Arrow cannot parse BC dates, so keep them as text, with the era moved next to the date.
            return pc.replace_substring_regex(texts, r"^(\S+)(.*) BC$", r"\1 (BC)\2")
        return texts.cast(arrow_type)
    except (ValueError, OverflowError) as error:
        advice = "exclude the column, or change its value or type in the database"
        raise JobError(
            f"column {column.name} of {title} has a value that cannot be represented exactly ({error}): {advice}"
        ) from None


def _decimals(texts: pa.Array, decimal_type: Any) -> pa.Array:
    # Arrow's own check misses some overflows from numbers with too many digits.
    integer_digits = decimal_type.precision - decimal_type.scale
    fits = pc.match_substring_regex(texts, rf"^-?(0|\d{{0,{integer_digits}}})(\.\d{{0,{decimal_type.scale}}}0*)?$")
    if out_of_range := texts.filter(pc.invert(fits)):
        raise ValueError(
            f"{out_of_range[0].as_py():.60} is not a DECIMAL({decimal_type.precision},{decimal_type.scale})"
        )

    if (pc.max(pc.binary_length(texts)).as_py() or 0) > _DIGITS:
        texts = pc.replace_substring_regex(texts, r"(\.\d+?)0+$", r"\1")
    return texts.cast(decimal_type)


def _interval(text: str) -> tuple[int, int, int]:
    """Parse an ISO 8601 interval into months, days and nanoseconds."""
    if (match := _INTERVAL.fullmatch(text)) is None:
        raise ValueError(f"{text} is not a finite interval")
    years, months, days, hours, minutes, seconds = (Decimal(part or 0) for part in match.groups())
    return int(12 * years + months), int(days), int((3600 * hours + 60 * minutes + seconds) * 10**9)
