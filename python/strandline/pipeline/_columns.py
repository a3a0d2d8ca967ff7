"""Derives an input's event time and key, and applies its `columns=` option, for topics and DataFrames alike."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.times import is_text, is_time, looks_like_seconds, millis_of, parse_times
from strandline._sql import query_columns
from strandline.pipeline._fields import at_path
from strandline.pipeline._keyed import as_bytes, identities
from strandline.pipeline._partition_buffer import EXACT, INTERNAL_PREFIX, KEY, TEXT, TIME, TOMBSTONE, visible
from strandline.pipeline._specs import IS_PREVIOUS, RECORD_COLUMNS, PipelineError, source_of
from strandline.pipeline._sql import references_to

if TYPE_CHECKING:
    from strandline.pipeline._specs import Rows, Spec


def _resolve_column(table: pa.Table, column: str) -> str | None:
    """Return the table's name for a column, or `None`. `value.NAME` also matches the unprefixed field `NAME`."""
    if column in table.column_names:
        return column
    field = column.removeprefix("value.")
    return field if field in table.column_names and field not in RECORD_COLUMNS else None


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


def prepare_input(spec: Spec, name: str, table: pa.Table, lacks_fields: bool = False) -> pa.Table:
    """Prepare an input's rows for the query, adding the internal `TIME` and `KEY` columns as needed.

    For a `table` input, the rows must already have `TOMBSTONE`, and the record keys in `KEY`. `lacks_fields` means that
    no record value has had a field yet, so missing columns are not an error.
    """
    options = (spec.rows.get(name) or spec.tables[name]).options
    columns = options.get("columns")
    _reject_ambiguous_names(spec, name, table.column_names)

    scanned_column_count = table.num_columns
    time_sources = [spec.rows[name].time_source] if name in spec.rows else []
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
        table, time_texts = _with_event_time(name, spec.rows[name], table, path_columns, lacks_fields)
    else:
        table = _with_merge_time(name, spec.rows[name], table, lacks_fields)

    # Apply `columns=`, which selects and renames, and drop the temporary columns.
    sources = {target: target for target in table.column_names if target not in path_columns}
    if columns is not None:
        internal = {target: target for target in sources if target.startswith(INTERNAL_PREFIX)}
        sources = _selected_sources(name, table, columns, lacks_fields) | internal
    if columns is not None or path_columns:
        table = table.select(list(sources.values())).rename_columns(list(sources))

    # Keep the original strings of a time column that was parsed.
    for column, source in sources.items():
        if source in time_texts:
            table = table.append_column(TEXT + column, time_texts[source])

    if (
        columns is None
        and spec.sql is not None
        and any(word.startswith(("record:", "value.")) for word in spec.sql.words)
    ):
        new_names = query_columns.record_names(references_to(name, spec.statements))
        table = table.rename_columns([new_names.get(column, column) for column in table.column_names])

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


def _with_event_time(name: str, rows: Rows, table: pa.Table, path_columns: list[str], lacks_fields: bool) -> _TimedRows:
    """Add `TIME` for a windowed pipeline."""
    column = _required_column(name, table, rows.time_source, "to use as its event time", lacks_fields)
    if column is None:
        # No record has had any fields yet, so there is no time column to read.
        return _TimedRows(table.append_column(TIME, _times(name, table, None, rows.unit)), {})

    texts = {}
    if is_text(table[column].type):
        texts[column] = table[column]
        table = table.set_column(table.column_names.index(column), column, parse_times(table[column], rows.unit))
    if not is_time(kind := table[column].type):
        raise PipelineError(
            f"column {column!r} of input {name!r} is {kind}: an event time must be a timestamp, text or a number"
        )

    table = table.append_column(TIME, _times(name, table, column, rows.unit, texts.get(column)))
    # `TIME` is rounded to milliseconds, so also keep the original values.
    if rows.unit is not None or column in path_columns:
        table = table.append_column(EXACT, table[column])
    return _TimedRows(table, texts)


def _with_merge_time(name: str, rows: Rows, table: pa.Table, lacks_fields: bool) -> pa.Table:
    """Add `TIME` for an unwindowed pipeline. It only orders rows, so its column stays unconverted."""
    source = rows.time_source
    column = _resolve_column(table, source)
    if column is None or not (is_time(table[column].type) or is_text(table[column].type)):
        column = None
        # A DataFrame that is passed to `apply` need not have record timestamps.
        if source != "timestamp" and not lacks_fields:
            problem = f"input {name!r} has no time column {source!r} by which to merge its partitions"
            advice = "correct time=, or omit it to use the record timestamps"
            raise PipelineError(f"{problem}: its columns are {', '.join(visible(table).column_names)}; {advice}")
    return table.append_column(TIME, _times(name, table, column, rows.unit))


def _selected_sources(name: str, table: pa.Table, columns: dict[str, str], lacks_fields: bool) -> dict[str, str]:
    """Map each target of `columns=` to the table's name for its source."""
    sources = {}
    for target, source in columns.items():
        if resolved := _required_column(name, table, source, "for columns=", lacks_fields):
            sources[target] = resolved
    return sources


def _times(name: str, table: pa.Table, column: str | None, unit: str | None, texts: Any = None) -> Any:
    """Return a time column as epoch milliseconds, or nulls if `column` is `None`. `texts` is its unparsed form."""
    if column is None:
        return pa.nulls(table.num_rows, pa.int64())
    times = millis_of(table[column], unit)
    if unit is None and looks_like_seconds(table[column] if texts is None else texts, times):
        message = (
            f"column {column!r} of input {name!r} contains 10-digit timestamps, which would be read as milliseconds "
            "and fall in 1970"
        )
        raise PipelineError(f'{message}: pass unit="s" to read them as seconds, or unit="ms" if that is intended')
    return times


def _reject_ambiguous_names(spec: Spec, name: str, columns: list[str]) -> None:
    """Raise if a name may mean both a value field and record metadata, or the end of a window."""
    source = spec.rows.get(name) or spec.tables[name]
    selection = source.options.get("columns")
    windowed = spec.rows.get(name) if spec.window is not None else None

    sql = spec.sql if selection is None else None
    has_fixed_windows = windowed is not None and spec.sessions is None and not spec.has_implicit_window
    if windowed is not None and has_fixed_windows and sql is not None and "window_end" in columns:
        is_used = "window_end" in references_to(name, spec.statements).columns
        if is_used and windowed.time_source != "window_end" and not sql.reads_windows:
            problem = f"the column window_end of input {name!r} is a field, not the end of its window"
            raise PipelineError(f"{problem}: omit or rename the field with columns=")

    shadowed = [column for column in RECORD_COLUMNS if column in columns and f"value.{column}" in columns]
    if not shadowed:
        return

    is_time_implicit = (
        windowed is not None and windowed.time == windowed.time_source == "timestamp" and not windowed.is_record_time
    )
    if is_time_implicit and "timestamp" in shadowed:
        problem = f"the event time of input {name!r} is ambiguous, because its records have a field named timestamp"
        advice = 'pass time="value.timestamp" for the field, or time="record:timestamp" for the record\'s own timestamp'
        raise PipelineError(f"{problem}: {advice}")

    if sql is not None:
        if (
            ambiguity := query_columns.ambiguity(source.topic, shadowed, references_to(name, spec.statements))
        ) is not None:
            raise PipelineError(ambiguity)
        return

    # A function may read any column that it receives.
    selected = None if selection is None else {*selection.values()}
    for column in shadowed:
        if selected is None or (column in selected and f"value.{column}" not in selected):
            problem = f"column {column} of input {name!r} is ambiguous, because its records have a field with that name"
            advice = (
                f'list "value.{column}" in columns= for the field, and also "{column}" for the record\'s own {column}. '
                f'A dict such as columns={{"{column}": "value.{column}"}} gives the field its plain name'
            )
            raise PipelineError(f"{problem}: {advice}")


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
    is_missing = pc.and_(table[column].is_null(), pc.and_(record_keys.is_valid(), pc.invert(table[TOMBSTONE])))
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
