"""Computes `partition_by` values and their Hive-style `COLUMN=VALUE` directory names."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import quote

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.job_arguments import TimePart
from strandline._input.batch import INTERNAL_PREFIX, TIMESTAMP

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline.export._specs import ExportSpec

_NULL = "__HIVE_DEFAULT_PARTITION__"
# The maximum length of a directory name on all common file systems, in bytes.
_MAX_BYTES = 255


def with_time_parts(spec: ExportSpec, rows: pa.Table) -> pa.Table:
    """Add a column for each `day` and `hour`, and check that each `partition_by` column can name a directory."""
    # Internal columns have the prefix `INTERNAL_PREFIX`.
    names = [name for name in rows.column_names if not name.startswith(INTERNAL_PREFIX)]
    has_timestamps = TIMESTAMP in rows.column_names
    for part in spec.partition_by:
        column = part if isinstance(part, str) else part.column
        if isinstance(part, TimePart) and column == "timestamp" and column not in names and has_timestamps:
            # No selected column has this name, so use the record timestamp.
            column = TIMESTAMP
        elif column not in names:
            raise ValueError(f"partition_by names {column!r}, but the columns are {', '.join(names)}")

        data_type = rows[column].type
        if isinstance(part, TimePart):
            if part.name in names:
                raise ValueError(f"partition_by would add the column {part.name!r}, which already exists")
            rows = rows.append_column(part.name, _time_part(part, rows[column]))
        elif pa.types.is_nested(data_type) or "binary" in str(data_type):
            raise ValueError(f"partition_by names {column!r}, whose type {data_type} cannot be a partition value")

    if {*names} <= {*spec.partition_columns}:
        raise ValueError("partition_by names all columns: at least one must remain for the files")
    return rows


def _time_part(part: TimePart, times: pa.ChunkedArray) -> pa.ChunkedArray:
    if pa.types.is_date(times.type):
        times = times.cast(pa.timestamp("s"))
    if not pa.types.is_timestamp(times.type):
        advice = "declare it as a timestamp in the schema, or cast it in the view"
        raise ValueError(f"partition_by uses the {part.unit} of {part.column!r}, whose type is {times.type}: {advice}")

    # Timestamps with a time zone are stored in UTC, so dropping the zone gives UTC boundaries.
    starts = pc.floor_temporal(times.cast(pa.timestamp(times.type.unit)), unit=part.unit)
    if part.unit == "day":
        return starts.cast(pa.date32())
    hours = pc.unique(starts)
    return pc.strftime(hours, "%Y-%m-%d-%H").take(pc.index_in(starts, hours))


def directory_name(column: str, value: str | None, *, hive_paths: bool) -> str:
    """Return the directory name for a value. Without `hive_paths`, spell it as earlier releases did."""
    escaped_value = _NULL if value is None else _escaped(value, hive_paths)
    return f"{_escaped(column, hive_paths)}={escaped_value}"


def _escaped(text: str, hive_paths: bool) -> str:
    """Escape text for file systems and URLs. Spark decodes each %XX as one character, so only ASCII is escaped."""
    escaped = ""
    for character in text:
        is_literal = character.isalnum() or (hive_paths and not character.isascii())
        escaped += character if is_literal else quote(character, safe="")

    # Some readers treat the string NULL as null, and Windows strips a trailing dot.
    if escaped.lower() == "null":
        return f"%{ord(escaped[0]):02X}{escaped[1:]}"
    if escaped.endswith("."):
        return escaped.removesuffix(".") + "%2E"
    return escaped


class InvalidRows(NamedTuple):
    """A mask of the rows that cannot be exported, and the reason."""

    mask: pa.ChunkedArray
    reason: str


def misfits(spec: ExportSpec, rows: pa.Table, *, hive_paths: bool = True) -> Iterator[InvalidRows]:
    """Yield a row mask and a reason for each partition value that cannot round-trip through a directory name."""
    for column in spec.partition_columns:
        cells = rows[column]
        if "string" not in str(cells.type):
            continue
        cells = cells.cast(pa.string())

        for text in pc.unique(cells).drop_null().to_pylist():
            problem = _partition_value_problem(spec, column, text, hive_paths=hive_paths)
            if problem is not None:
                yield InvalidRows(pc.equal(cells, text).fill_null(False), f"its {column} {problem}")


def _partition_value_problem(spec: ExportSpec, column: str, text: str, *, hive_paths: bool) -> str | None:
    if spec.format == "parquet":
        name = directory_name(column, text, hive_paths=hive_paths)
    else:
        # deltalake percent-encodes every non-ASCII byte.
        name = f"{column}={quote(text, safe='')}"

    if len(name.encode()) > _MAX_BYTES:
        return f"is too long for a directory name, which is limited to {_MAX_BYTES} bytes"
    # Delta and Hive store an empty string as null, and Spark rejects a dataset with the directory `city=`.
    if text == _NULL or (not text and (hive_paths or spec.format == "delta")):
        return f"is {text!r}, which means null as a partition value"
    return None


class DirectoryRows(NamedTuple):
    """The directory names that form a partition's path, and its rows."""

    path: list[str]
    rows: pa.Table


def by_directory(spec: ExportSpec, rows: pa.Table, *, hive_paths: bool) -> Iterator[DirectoryRows]:
    """Yield each partition's path and its rows, in their original order and without the partition columns."""
    names = spec.partition_columns
    if not names:
        yield DirectoryRows(path=[], rows=rows)
        return

    keys = pa.table([*rows.select(names).columns, pa.arange(0, rows.num_rows)], [*names, INTERNAL_PREFIX])
    groups = keys.group_by(names, use_threads=False).aggregate([(INTERNAL_PREFIX, "list")])
    group_rows = groups[f"{INTERNAL_PREFIX}_list"].combine_chunks()

    rows = rows.drop_columns(names)
    if groups.num_rows > 1:
        # Reorder once for all partitions, because each `take` on a chunked column costs as much as copying the column.
        rows = rows.take(group_rows.flatten())

    row_counts = pc.list_value_length(group_rows).to_pylist()
    value_strings = [groups[name].cast(pa.string()).to_pylist() for name in names]
    first_row = 0
    for row_count, *values in zip(row_counts, *value_strings, strict=True):
        path = [directory_name(name, value, hive_paths=hive_paths) for name, value in zip(names, values, strict=True)]
        yield DirectoryRows(path, rows.slice(first_row, row_count))
        first_row += row_count
