"""Derives an input's event time and key, and applies its `columns=` option, for topics and DataFrames alike."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.event_time import check_not_seconds, check_time_type
from strandline._base.job_arguments import source_of
from strandline._base.times import in_zone, is_local, is_text, is_time, millis_of, parse_times
from strandline._input.batch import DELETED, INTERNAL_PREFIX, visible
from strandline._sql.query_columns import record_first_names, spellings
from strandline.pipeline._copying import ORIGINAL, RECORD_KEY, record_columns, with_marks
from strandline.pipeline._fields import at_path
from strandline.pipeline._keyed import as_bytes, identities
from strandline.pipeline._partition_buffer import EXACT, KEY, TEXT, TIME
from strandline.pipeline._specs import IS_PREVIOUS, RECORD_COLUMNS, PipelineError
from strandline.pipeline._sql import references_to

if TYPE_CHECKING:
    from collections.abc import Collection

    from strandline.pipeline._specs import Spec


def legacy_record_names(spec: Spec, name: str) -> list[str]:
    """Return the bare names that mean the record column in an input of a pipeline that an earlier release started."""
    selection = spec.sources[name].options["columns"]
    if selection is None and spec.sql is not None:
        return record_first_names(references_to(name, spec.statements))
    return [column for column in RECORD_COLUMNS if f"value.{column}" in (selection or {}).values()]


def with_field_names(table: pa.Table, record_first: Collection[str]) -> pa.Table:
    """Mark the record columns of scanned rows, and give each field its own name unless that is in `record_first`."""
    table = with_marks(table, [column for column in RECORD_COLUMNS if column in table.column_names])
    names: dict[str, str] = {}
    for column in RECORD_COLUMNS:
        if f"value.{column}" in table.column_names and column not in record_first:
            names |= {column: f"record:{column}", f"value.{column}": column}
    return table.rename_columns([names.get(column, column) for column in table.column_names]) if names else table


def _resolve_column(table: pa.Table, column: str) -> str | None:
    """Return the table's name for a column, or `None`. `value.NAME` and `record:NAME` also match a bare name."""
    if column in table.column_names:
        return column
    bare = column.removeprefix("value.").removeprefix("record:")
    is_record = column.startswith("value.") and bare in record_columns(table)
    return bare if bare in table.column_names and not is_record else None


def _with_paths(table: pa.Table, names: list[str]) -> pa.Table:
    """Add a top-level column for each name that is a dotted path to a nested field."""
    for name in dict.fromkeys(names):
        if "." not in name or _resolve_column(table, name) is not None:
            continue
        for path in (name, name.removeprefix("value."), f"value.{name}"):
            if (cells := at_path(table, path)) is not None:
                table = table.append_column(name, cells)
                break
    return table


def _required_column(name: str, table: pa.Table, column: str, purpose: str, lacks_fields: bool) -> str | None:
    """Resolve a column of the input `name`. Raise if it is missing, unless no value has had a field yet."""
    resolved = _resolve_column(table, column)
    if resolved is None and not lacks_fields:
        known = ", ".join(visible(table).column_names)
        problem = f"input {name!r} has no column {column!r} {purpose}"
        raise PipelineError(f"{problem}: its columns are {known}")
    return resolved


def prepare_input(
    spec: Spec,
    name: str,
    table: pa.Table,
    originals: dict[str, Any],
    *,
    lacks_fields: bool = False,
    is_legacy: bool = False,
) -> pa.Table:
    """Prepare an input's rows for the query, adding the internal `TIME` and `KEY` columns as needed.

    For a `table` input, the rows must already have `DELETED`, and the record keys in `KEY`. `originals` holds the
    text of the parsed fields, and `RECORD_KEY`. `lacks_fields` means that no record value has had a field yet, so
    missing columns are not an error. `is_legacy` means that an earlier release started the pipeline.
    """
    options = spec.sources[name].options
    columns = options.get("columns")
    _reject_window_end_field(spec, name, table.column_names)

    scanned_column_count = table.num_columns
    time_sources = [spec.time_column(name)] if name in spec.rows else []
    session_sources = spec.session_sources(name)
    # Extract the nested fields that the options name into temporary top-level columns.
    table = _with_paths(table, [*time_sources, *session_sources, *(columns or {}).values()])
    path_columns = table.column_names[scanned_column_count:]

    if session_sources:
        table = _with_session_key(name, table, session_sources, lacks_fields)

    time_texts: dict[str, Any] = {}
    if name in spec.tables:
        key = source_of(options, spec.tables[name].key)
        table, key_bytes = _keyed(spec, name, table, _resolve_column(table, key) or key)
        table = table.drop_columns(KEY).append_column(KEY, key_bytes)
    elif spec.window is not None:
        table, time_texts = _with_event_time(spec, name, table, path_columns, lacks_fields, is_legacy)
    else:
        table = _with_merge_time(spec, name, table, lacks_fields, is_legacy)

    # Apply `columns=`, which selects and renames, and drop the temporary columns.
    sources = {target: target for target in table.column_names if target not in path_columns}
    if columns is not None:
        internal = {target: target for target in sources if target.startswith(INTERNAL_PREFIX)}
        sources = _selected_sources(name, table, columns, lacks_fields) | internal
    elif spec.sql is not None:
        record_first = legacy_record_names(spec, name) if is_legacy else []
        sources = spellings(sources, record_columns(table), references_to(name, spec.statements).columns, record_first)
    table = table.select(list(sources.values())).rename_columns(list(sources))
    if columns is not None or is_legacy:
        table = with_marks(table, [])

    # Keep the original strings of the parsed columns, for rejected rows and for `*`.
    passes_rows = spec.sql is not None and spec.sql.passes_rows and not is_legacy
    originals = originals | time_texts
    for column, source in sources.items():
        if source in time_texts:
            table = table.append_column(TEXT + column, time_texts[source])
        if source in originals and passes_rows:
            table = table.append_column(ORIGINAL + column, originals[source])
    if RECORD_KEY in originals:
        table = table.append_column(RECORD_KEY, originals[RECORD_KEY])

    if spec.previous_inputs:
        _check_columns_for_previous(spec, name, table, lacks_fields)
    return table


def _check_columns_for_previous(spec: Spec, name: str, table: pa.Table, lacks_fields: bool) -> None:
    """Raise if an input lacks one of its `by` columns, or has a field with the name of the marker column."""
    if spec.marks_previous_rows and IS_PREVIOUS in table.column_names:
        problem = f"input {name!r} has a field {IS_PREVIOUS}, which is also the column that marks previous rows"
        raise PipelineError(f"{problem}: omit or rename the field with columns=")

    for column in spec.rows[name].by if name in spec.rows and not lacks_fields else []:
        if at_path(table, column) is None:
            known = ", ".join(visible(table).column_names)
            raise PipelineError(f"input {name!r} has no column {column!r} for by=: its columns are {known}")


def _with_session_key(name: str, table: pa.Table, sources: list[str], lacks_fields: bool) -> pa.Table:
    columns = [_required_column(name, table, source, "to group sessions by", lacks_fields) for source in sources]
    keys = identities(table[column] if column else pa.nulls(len(table)) for column in columns)
    return table.append_column(KEY, keys)


class _TimedRows(NamedTuple):
    rows: pa.Table
    # The time column's original strings, by column name, if it was parsed.
    time_texts: dict[str, Any]


def _with_event_time(
    spec: Spec, name: str, table: pa.Table, path_columns: list[str], lacks_fields: bool, is_legacy: bool
) -> _TimedRows:
    """Add `TIME` for a windowed pipeline."""
    rows = spec.rows[name]
    column = _required_column(name, table, spec.time_column(name), "to use as its event time", lacks_fields)
    if column is None:
        # No record has had any fields yet, so there is no time column to read.
        return _TimedRows(table.append_column(TIME, pa.nulls(table.num_rows, pa.int64())), {})

    cells = table[column]
    check_time_type(f"column {column!r} of input {name!r}", cells.type, PipelineError)

    zone = rows.zone or (None if is_legacy else _zone_of_days(spec, name, column, cells))
    times = _instants(cells, rows.unit, zone)
    texts = {column: cells} if is_text(cells.type) else {}
    if times is not cells and not pa.types.is_date(cells.type):
        table = table.set_column(table.column_names.index(column), column, times)

    table = table.append_column(TIME, _millis(name, column, cells, times, rows.unit))
    # `TIME` is rounded to milliseconds, so also keep the original values.
    if rows.unit is not None or column in path_columns:
        table = table.append_column(EXACT, table[column])
    return _TimedRows(table, texts)


def _zone_of_days(spec: Spec, name: str, column: str, cells: Any) -> str | None:
    """Return the zone of the windows, in which a plain date begins. Raise if a time of day has no zone."""
    zone = None if spec.grid is None else spec.grid.zone
    if zone in (None, "UTC"):
        return None

    if is_text(cells.type):
        has_time = pc.greater(pc.utf8_length(cells.cast(pa.large_string())), len("2026-01-31"))
        lacks_zone = pc.any(pc.and_(is_local(cells), has_time)).as_py()
    else:
        lacks_zone = pa.types.is_timestamp(cells.type) and cells.type.tz is None and cells.null_count < len(cells)
    if lacks_zone:
        raise PipelineError(
            f"column {column!r} of input {name!r} has times without a time zone, so their day in {zone} is unknown: "
            f'pass zone="{zone}" to sl.rows() if they are local times, or zone="UTC"'
        )
    return zone


def _instants(cells: Any, unit: str | None, zone: str | None) -> Any:
    """Parse a time column if it is text, and interpret its times without an offset in `zone`."""
    if is_text(cells.type):
        times = parse_times(cells, unit)
        return times if zone is None else in_zone(times, zone, cells)
    is_naive = pa.types.is_temporal(cells.type) and getattr(cells.type, "tz", None) is None
    return in_zone(cells, zone) if zone is not None and is_naive else cells


def _with_merge_time(spec: Spec, name: str, table: pa.Table, lacks_fields: bool, is_legacy: bool) -> pa.Table:
    """Add `TIME` for an unwindowed pipeline. It only orders rows, so its column stays unconverted."""
    rows = spec.rows[name]
    source = "record:timestamp" if is_legacy and rows.time_source == "timestamp" else spec.time_column(name)
    column = _resolve_column(table, source)
    if column is not None and (is_time(table[column].type) or is_text(table[column].type)):
        times = _instants(table[column], rows.unit, rows.zone)
        return table.append_column(TIME, _millis(name, column, table[column], times, rows.unit))

    # A DataFrame that is passed to `apply` need not have record timestamps.
    if rows.time_source != "timestamp" and not lacks_fields:
        problem = f"input {name!r} has no time column {source!r} by which to merge its partitions"
        advice = "correct time=, or omit it to use the record timestamps"
        raise PipelineError(f"{problem}: its columns are {', '.join(visible(table).column_names)}; {advice}")
    return table.append_column(TIME, pa.nulls(table.num_rows, pa.int64()))


def _selected_sources(name: str, table: pa.Table, columns: dict[str, str], lacks_fields: bool) -> dict[str, str]:
    """Map each target of `columns=` to the table's name for its source."""
    sources = {}
    for target, source in columns.items():
        if resolved := _required_column(name, table, source, "for columns=", lacks_fields):
            sources[target] = resolved
    return sources


def _millis(name: str, column: str, cells: Any, times: Any, unit: str | None) -> Any:
    """Return `times`, the `_instants` of a column's `cells`, as epoch milliseconds."""
    millis = millis_of(times, unit)
    if unit is None:
        check_not_seconds(f"column {column!r} of input {name!r}", cells, millis, PipelineError)
    return millis


def _reject_window_end_field(spec: Spec, name: str, columns: list[str]) -> None:
    """Raise if the SQL names `window_end`, which would be a field instead of the end of a window."""
    rows = spec.rows.get(name)
    has_fixed_windows = spec.window is not None and spec.sessions is None and not spec.has_implicit_window
    if rows is None or spec.sql is None or not has_fixed_windows or rows.options["columns"] is not None:
        return

    is_used = "window_end" in columns and "window_end" in references_to(name, spec.statements).columns
    if is_used and rows.time_source != "window_end" and not spec.sql.reads_windows:
        problem = f"the column window_end of input {name!r} is a field, not the end of its window"
        raise PipelineError(f"{problem}: omit or rename the field with columns=")


class _KeyedRows(NamedTuple):
    rows: pa.Table
    encoded_keys: Any


def _keyed(spec: Spec, name: str, table: pa.Table, column: str) -> _KeyedRows:
    """Return a `table` input's rows with the key column filled in, and each row's key as bytes.

    If a value has no key field, the record key is used.
    """
    record_keys = table[KEY]
    table_spec = spec.tables[name]
    is_bytes = pa.types.is_large_binary(record_keys.type) or pa.types.is_binary(record_keys.type)
    key_bytes = record_keys.cast(pa.large_binary()) if is_bytes else as_bytes(record_keys)

    # A null-typed column has never had a value, so treat it as missing.
    if column in table.column_names and pa.types.is_null(table[column].type):
        table = table.drop_columns(column)
    advice = f'give input {name!r} a key_format such as "int64"'
    if column not in table.column_names:
        if (values := _key_as(record_keys, pa.large_string() if is_bytes else record_keys.type)) is None:
            raise PipelineError(
                f"the keys of topic {table_spec.topic} are not text, and its values lack {column!r}: {advice}"
            )
        return _KeyedRows(table.append_column(column, values), key_bytes)

    # A record without a key is identified by its key field. Conversely, a null field is filled from the record key.
    key_bytes = pc.coalesce(key_bytes, as_bytes(table[column])) if key_bytes.null_count else key_bytes
    is_missing = pc.and_(table[column].is_null(), pc.and_(record_keys.is_valid(), pc.invert(table[DELETED])))
    if not pc.any(is_missing).as_py():
        return _KeyedRows(table, key_bytes)

    record_keys = pc.if_else(is_missing, record_keys, None)
    key_type = table[column].type
    if (values := _key_as(record_keys, key_type)) is None:
        if table_spec.options["errors"] != "null":
            raise PipelineError(
                f"a value of topic {table_spec.topic} lacks {column!r}, and its key is not a valid {key_type}: {advice}"
            )
        # With `errors="null"`, convert the keys one at a time, so that only the invalid keys become null.
        values = _each_key_as(record_keys, key_type)
    table = table.set_column(table.column_names.index(column), column, pc.coalesce(table[column], values))
    return _KeyedRows(table, key_bytes)


def _each_key_as(keys: Any, kind: pa.DataType) -> Any:
    distinct = pc.unique(keys)
    converted = [_key_as(distinct[index : index + 1], kind) or pa.nulls(1, kind) for index in range(len(distinct))]
    return pa.concat_arrays(converted).take(pc.index_in(keys, distinct))


def _key_as(keys: Any, kind: pa.DataType) -> Any:
    """Cast record keys to `kind`, decoding bytes as UTF-8. Return `None` if any key cannot be converted."""
    with suppress(pa.ArrowInvalid, pa.ArrowNotImplementedError):
        if pa.types.is_large_binary(keys.type) or pa.types.is_binary(keys.type):
            keys = keys.cast(pa.large_string())
            if pc.any(pc.starts_with(keys, "\0")).as_py():
                return None
        return keys.cast(kind)
    return None
