"""Gives an input its time, its key and its `columns=`, whether its rows come from a topic or from a frame."""

from __future__ import annotations

import warnings
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.compute as pc

from strandline._pipelines.specs import OF_RECORDS, PipelineError, source_of
from strandline._pipelines.windows import OWN, TEXT, TIME

if TYPE_CHECKING:
    from strandline._pipelines.specs import Spec

# The identity of a table's row, and whether its record has no value.
KEY, TOMBSTONE = OWN + "key", OWN + "tombstone"
# Times beyond the years 1 to 9999 are taken for none.
_FIRST, _LAST = -62_135_596_800_000, 253_402_300_799_999
_PARSED = pa.timestamp("us", "UTC")
# Rewrites other forms of ISO 8601 to one that pyarrow reads.
_REWRITES = [
    (r"^(\d{4})(\d\d)(\d\d)($|[T ])", r"\1-\2-\3\4"),
    (r"^(.{10}[T ]\d\d)(\d\d)", r"\1:\2"),
    (r"^(.{10}[T ]\d\d:\d\d)(\d\d)", r"\1:\2"),
    (r"^(.{19})[.,](\d{1,6})\d*", r"\1.\2"),
    (r"^(\d{4}-\d\d-\d\d)$", r"\1T00"),
    (r"^(.{10}[T ][\d:.]+)$", r"\1Z"),
]


def visible(table: pa.Table) -> pa.Table:
    """Return a table without the columns that only the pipeline uses."""
    return table.select([name for name in table.column_names if not name.startswith(OWN)])


def is_text(kind: pa.DataType) -> bool:
    """Return whether a type is text, in any layout."""
    if pa.types.is_dictionary(kind):
        return is_text(kind.value_type)
    return kind in (pa.string(), pa.large_string(), pa.string_view())


def parse_times(texts: Any) -> Any:
    """Parse ISO 8601, or milliseconds. A time without a zone is in UTC, and any other text is null."""
    texts = texts.cast(pa.large_string()).combine_chunks()
    # A column of numbers is text if its sample has a text, or only nulls.
    is_date = pc.match_substring_regex(texts, r"^(19|20)\d\d(0[1-9]|1[0-2])(0[1-9]|[12]\d|3[01])$")
    is_number = pc.and_not(pc.match_substring_regex(texts, r"^-?\d{1,15}(\.\d*)?$"), is_date)
    if not pc.any(is_number).as_py():
        return _parse_iso(texts)
    millis = pc.floor(pc.if_else(is_number, texts, None).cast(pa.float64())).cast(pa.int64())
    return pc.coalesce(pc.multiply(millis, 1000).cast(_PARSED), _parse_iso(pc.if_else(is_number, None, texts)))


def _parse_iso(texts: Any) -> Any:
    def attempt(texts: Any) -> Any:
        with suppress(pa.ArrowInvalid):
            return texts.cast(_PARSED)
        if len(texts) == 1:
            return pa.nulls(1, _PARSED)
        return pa.concat_arrays([attempt(texts[: len(texts) // 2]), attempt(texts[len(texts) // 2 :])])

    for zone in ("UTC", None):
        # One text shows the form, because a cast that fails for all of them is slow.
        with suppress(pa.ArrowInvalid):
            texts[:1].cast(pa.timestamp("us", zone))
            return texts.cast(pa.timestamp("us", zone)).cast(_PARSED)
    texts = pc.ascii_upper(texts)
    for pattern, replacement in _REWRITES:
        texts = pc.replace_substring_regex(texts, pattern, replacement)
    return attempt(texts)


def _millis(times: Any, column: str, name: str) -> Any:
    """Return the milliseconds of a time column."""
    if pa.types.is_date(times.type):
        times = times.cast(pa.timestamp("ms"))
    if pa.types.is_timestamp(times.type):
        times = pc.floor_temporal(times.cast(pa.timestamp(times.type.unit)), unit="millisecond")
        times = times.cast(pa.timestamp("ms"), safe=False).cast(pa.int64())
    elif not (pa.types.is_integer(times.type) or pa.types.is_floating(times.type) or pa.types.is_null(times.type)):
        sentence = f"column {column!r} of input {name!r} is {times.type}: a time is a timestamp, text or milliseconds"
        raise PipelineError(sentence)
    times = pc.floor(times.cast(pa.float64(), safe=False))
    is_time = pc.and_(pc.greater_equal(times, float(_FIRST)), pc.less_equal(times, float(_LAST)))
    return pc.if_else(is_time, times, None).cast(pa.int64())


def _found(table: pa.Table, column: str) -> str | None:
    """Return the name of a column in a table. `value.NAME` is the field NAME, also if that needs no prefix."""
    if column in table.column_names:
        return column
    field = column.removeprefix("value.")
    return field if field in table.column_names and field not in OF_RECORDS else None


def shaped(spec: Spec, name: str, table: pa.Table, lacks_fields: bool = False) -> pa.Table:
    """Return the rows of an input as the query gets them, with `TIME` or their identity in `KEY`.

    A table comes with its records' keys in `KEY`, and with `TOMBSTONE`. With `lacks_fields` no value has had a field
    yet, so a missing column is no mistake.
    """

    def needed(column: str, purpose: str) -> str | None:
        if (found := _found(table, column)) is None and not lacks_fields:
            known = ", ".join(visible(table).column_names)
            raise PipelineError(f"input {name!r} has no column {column!r} {purpose}: its columns are {known}")
        return found

    given = spec.rows.get(name) or spec.tables[name]
    texts = {}
    if name in spec.tables:
        key = source_of(given.options, spec.tables[name].key)
        table, identity = _keyed(name, given.topic, table, _found(table, key) or key)
        table = table.drop_columns(KEY).append_column(KEY, identity)
    elif spec.window is not None:
        time = needed(spec.rows[name].time_source, "for its time")
        if time == "timestamp" and "value.timestamp" in table.column_names:
            sentence = f"the time of input {name!r} is the timestamp of each record, not its field timestamp"
            warnings.warn(f'{sentence}: time="value.timestamp" takes the field', stacklevel=1)
        if time is not None and is_text(table[time].type):
            texts[time] = table[time]
            table = table.set_column(table.column_names.index(time), time, parse_times(table[time]))
        times = pa.nulls(table.num_rows) if time is None else table[time]
        table = table.append_column(TIME, _millis(times, str(time), name))
    sources = {it: it for it in table.column_names}
    if (columns := given.options.get("columns")) is not None:
        chosen = {it: found for it, source in columns.items() if (found := needed(source, "for columns="))}
        sources = chosen | {it: it for it in sources if it.startswith(OWN)}
        table = table.select(list(sources.values())).rename_columns(list(sources))
    for column, source in sources.items():
        if source in texts:
            table = table.append_column(TEXT + column, texts[source])
    return table


def _keyed(name: str, topic: str, table: pa.Table, column: str) -> tuple[pa.Table, Any]:
    """Return the rows of a table with its key column, and the identity of each. A missing key is the record's."""
    keys = table[KEY]
    is_bytes = pa.types.is_large_binary(keys.type) or pa.types.is_binary(keys.type)
    identity = keys.cast(pa.large_binary()) if is_bytes else _as_bytes(keys)
    has_column = column in table.column_names
    if has_column:
        identity = pc.coalesce(identity, _as_bytes(table[column])) if identity.null_count else identity
        is_lacking = pc.and_(table[column].is_null(), pc.and_(keys.is_valid(), pc.invert(table[TOMBSTONE])))
        if not pc.any(is_lacking).as_py():
            return table, identity
        keys = pc.if_else(is_lacking, keys, None)
    advice = f'give input {name!r} a key_format such as "int64"'
    try:
        values = keys.cast(pa.large_string()) if is_bytes else keys
    except pa.ArrowInvalid:
        values = None
    if values is None or (is_bytes and pc.any(pc.starts_with(values, "\0")).as_py()):
        sentence = f"the keys of topic {topic} are no text, and its values lack {column!r}: {advice}"
        raise PipelineError(sentence)
    if not has_column:
        return table.append_column(column, values), identity
    try:
        values = pc.coalesce(table[column], values.cast(table[column].type))
    except (pa.ArrowInvalid, pa.ArrowNotImplementedError) as error:
        sentence = f"a value of topic {topic} lacks {column!r}, and its key is no {table[column].type}"
        raise PipelineError(f"{sentence}: {advice}") from error
    return table.set_column(table.column_names.index(column), column, values), identity


def _as_bytes(values: Any) -> Any:
    if pa.types.is_nested(values.type):
        return pa.array([None if it is None else repr(it).encode() for it in values.to_pylist()], pa.large_binary())
    is_bytes = pa.types.is_large_binary(values.type) or pa.types.is_binary(values.type)
    return (values if is_bytes else values.cast(pa.large_string())).cast(pa.large_binary())
