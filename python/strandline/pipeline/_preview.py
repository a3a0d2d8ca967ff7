"""Runs a pipeline's query on the rows that a real run would pass to it, without writing any output."""

from __future__ import annotations

import warnings
from collections import Counter
from contextlib import suppress
from importlib.util import find_spec
from itertools import starmap
from typing import TYPE_CHECKING, Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.job_arguments import source_of
from strandline._base.times import as_dates, cast, in_zone, is_text, parse_times
from strandline._input.batch import DELETED, OFFSET, PARTITION, PROBLEM
from strandline._schemas import has_columns, to_arrow
from strandline._strandline import _first_misfit
from strandline.errors import TopicAuthorizationFailedError, UnknownTopicOrPartitionError
from strandline.pipeline._checks import Tables, batching_error, slices
from strandline.pipeline._columns import prepare_input, with_field_names
from strandline.pipeline._copying import value_columns, with_marks, without_hidden
from strandline.pipeline._duck import narrowed
from strandline.pipeline._fields import concat, with_zone
from strandline.pipeline._frames import column_errors, to_frame, to_table
from strandline.pipeline._input_schema import search_all
from strandline.pipeline._inputs import Reader, by_partition
from strandline.pipeline._memory import replayed
from strandline.pipeline._merge import ranked
from strandline.pipeline._outputs import record_timestamps
from strandline.pipeline._partition_buffer import KEY, NEVER, REASON, STAMP
from strandline.pipeline._sessions import create_windows
from strandline.pipeline._specs import NO_TOPIC, RECORD_COLUMNS, PipelineError
from strandline.pipeline._sql_engine import SqlEngine
from strandline.pipeline._starts import first_ranges, resolve_start, resumable_state
from strandline.pipeline._tables import KeptTable
from strandline.pipeline._watermark_reader import watermark_readers
from strandline.pipeline._windows import Call, Start
from strandline.pipeline._writer import FORMAT
from strandline.scan._arrays import replaced
from strandline.scan._last_rows import last_of_each_key

if TYPE_CHECKING:
    from collections.abc import Mapping

    from strandline._base.clients import Connected
    from strandline.pipeline._query import Query
    from strandline.pipeline._specs import Spec
    from strandline.pipeline._watermarks import Upstream
    from strandline.pipeline._windows import Windows
    from strandline.typing import KeyReading

# The number of slices that the batching check splits the rows into.
CHECK_SLICES = 5


class Inputs(NamedTuple):
    """The input data for a preview."""

    rows: Tables
    tables: Tables
    start: Start
    upstreams: dict[str, Upstream]
    readers: dict[str, Reader]


def inputs_from_topics(spec: Spec, client: Connected, start: Any, end: Any) -> Inputs:
    """Read the `rows` inputs between two positions, and all tables, using the schemas that the next run would use."""
    saved = {}
    # Ignore a checkpoint that cannot be resumed, because the reset that it requires discards the saved schemas.
    with suppress(UnknownTopicOrPartitionError, TopicAuthorizationFailedError, PipelineError):
        saved_inputs = resumable_state(spec, client, {**(FORMAT.last(spec.job, client) or {})}).get("inputs", {})
        # Keep the schemas but not the topic IDs, so that a recreated topic can still be previewed.
        saved = {name: {**saved_input, "id": None} for name, saved_input in saved_inputs.items()}

    readers = {name: Reader(spec, name, client, saved.get(name)) for name in spec.sources}
    origin, ranges = first_ranges(spec, client, readers, resolve_start(spec, client, start), end)
    first_topic = readers[next(iter(spec.rows))].topic
    # This is `end` as a timestamp, or `None` if it is not a time.
    end_time = first_topic.scan(end=end, columns=["offset"])._native.state()["times"][1]

    rows = {}
    for name in spec.rows:
        ordered = {index: (min(first, last), last) for index, (first, last) in ranges[name].items()}
        table = readers[name].read(ordered).rows
        table = table if end_time is None else table.filter(pc.less(table[STAMP], end_time))
        rows[name] = concat([readers[name].empty(), table])

    watermarks = watermark_readers(spec, readers)
    for reader in watermarks.values():
        reader.read()
    tables = {name: _table(readers[name]) for name in spec.tables}
    return Inputs(rows, tables, origin, {name: reader.upstream for name, reader in watermarks.items()}, readers)


def _table(reader: Reader) -> pa.Table:
    """Read a `table` input. If it is the pipeline's own output and does not exist yet, return an empty table."""
    try:
        return KeptTable(reader).update(reader.bounds())
    except UnknownTopicOrPartitionError:
        if reader.schema.fields is None or reader.spec.output not in (None, reader.input.topic):
            raise

    # All topics have the same record metadata columns, so take them from another input.
    other_topic = reader.client.topic(next(iter(reader.spec.rows.values())).topic)
    input_key_format = reader.schema.options["key_format"]
    key_format: KeyReading = input_key_format if input_key_format != "schema" else "binary"
    no_records = other_topic.scan("latest", key_format=key_format, headers=reader.wants_headers, limit=0)
    metadata = no_records.drop("value").to_pyarrow().schema
    internal = {KEY: metadata.field("key").type, DELETED: pa.bool_()}
    schema = pa.schema([*metadata, *reader.schema.field_columns(), *internal.items()])
    return prepare_input(reader.spec, reader.name, with_field_names(schema.empty_table(), []), {})


def inputs_from_frames(spec: Spec, frames: Mapping[str, Any]) -> Inputs:
    """Convert DataFrames to preview inputs. Each `rows` input is treated as a single partition."""
    if set(frames) != {*spec.rows, *spec.tables}:
        message = f"got DataFrames for {list(frames)}, but pipeline {spec.name!r} needs {[*spec.rows, *spec.tables]}"
        raise TypeError(message)
    given = {name: _prepare_frame(spec, name, to_table(frame, name)) for name, frame in frames.items()}
    tables = {name: last_of_each_key(given[name], given[name][KEY]) for name in spec.tables}
    return Inputs({name: given[name] for name in spec.rows}, tables, Start(), {}, {})


def _prepare_frame(spec: Spec, name: str, table: pa.Table) -> pa.Table:
    """Give a DataFrame's rows the columns that `Reader` would produce for the equivalent records."""
    options = spec.sources[name].options
    row_count = table.num_rows
    time_or_key_column = source_of(options, spec.rows[name].time if name in spec.rows else spec.tables[name].key)
    referenced_columns = {time_or_key_column, *(options.get("columns") or {}).values()}
    is_json = options["value_format"] in (None, "auto", "json")
    fields = pa.schema(options["schema"]) if options["schema"] is not None and is_json else None

    originals = {}
    if is_json and fields is None:
        originals = {column: table[column] for column in table.column_names if column.lower() in spec.date_fields(name)}
        table = _with_dates(table, options["parse_dates"] or [*originals])
    if fields is not None:
        kept = [*RECORD_COLUMNS, time_or_key_column] if name in spec.tables else [*RECORD_COLUMNS]
        table = _with_schema(name, table, with_zone(fields, spec.rows[name].zone if name in spec.rows else None), kept)
        table = with_marks(table, {*RECORD_COLUMNS} & {*table.column_names} - {*fields.names})

    internal = {
        PARTITION: pa.repeat(0, row_count),
        OFFSET: pa.arange(0, row_count),
        # `NEVER` is the lowest time, so its negation keeps any start position from skipping these rows.
        STAMP: pa.repeat(-NEVER, row_count),
        PROBLEM: pa.nulls(row_count, pa.string()),
    }
    for column, source in (("partition", PARTITION), ("offset", OFFSET)):
        if column in referenced_columns and column not in table.column_names:
            internal[column] = internal[source]
    if name in spec.tables:
        internal |= {KEY: _record_keys(name, table, time_or_key_column), DELETED: pa.repeat(False, row_count)}

    for column, values in internal.items():
        table = table.append_column(column, values)
    originals = {column: cells for column, cells in originals.items() if cells.type != table[column].type}
    return prepare_input(spec, name, table, originals)


def _with_dates(table: pa.Table, parse_dates: bool | list[str]) -> pa.Table:
    def parse(texts: pa.Array) -> pa.Array:
        return texts if (dates := as_dates(texts)) is None else dates

    for index, column in enumerate(table.column_names):
        if parse_dates is True or column in (parse_dates or ()):
            table = table.set_column(index, column, replaced(table.select([index]).combine_chunks(), is_text, parse)[0])
    return table


def _record_keys(name: str, table: pa.Table, key: str) -> pa.ChunkedArray:
    """Return the column that stands in for the record keys of a `table` input."""
    for column in (key, key.removeprefix("value."), "key"):
        if column in table.column_names:
            return table[column]
    known = ", ".join(table.column_names)
    raise PipelineError(f"input {name!r} has no key column {key!r}: its columns are {known}")


def _with_schema(name: str, table: pa.Table, fields: pa.Schema, kept: list[str]) -> pa.Table:
    """Return the columns in `kept`, followed by the columns in `fields` cast to their declared types."""
    columns = dict(zip(fields.names, fields.types, strict=True))
    typed = table.select([column for column in table.column_names if column in kept and column not in columns])
    for column, kind in columns.items():
        cells = table[column] if column in table.column_names else pa.nulls(table.num_rows, kind)
        if pa.types.is_timestamp(kind) and is_text(cells.type):
            parsed = in_zone(parse_times(cells), kind.tz or "UTC", cells)
            cells = parsed if parsed.null_count == cells.null_count else cells
        try:
            typed = typed.append_column(column, cast(cells, kind))
        except (pa.ArrowInvalid, pa.ArrowNotImplementedError, pa.ArrowTypeError) as error:
            raise PipelineError(f"column {column!r} of input {name!r} is {kind} in its schema: {error}") from error
    return typed


def as_frames(query: Query, inputs: Inputs, frame: str | None, check: bool) -> Any:
    """Run the preview, and return one DataFrame, or a dict by topic unless only the main output has a result."""
    spec = query.spec
    if frame not in (None, "polars", "pandas", "pyarrow"):
        message = f'frame is {frame!r}: it must be "polars", "pandas" or "pyarrow"'
        raise ValueError(message)
    if frame is None and spec.sql is not None:
        frame = next(name for name in ("polars", "pandas", "pyarrow") if find_spec(name))
    # A query function's results default to the DataFrame type of its first input.
    kind = frame or next(iter(query.engine.frame_kinds.values())).replace("lazy", "polars")

    tables = preview(spec, query, inputs, check)
    results = {topic: to_frame(table, kind) for topic, table in tables.items()}
    output = spec.output or NO_TOPIC
    return results[output] if [*results] == [output] else results


def preview(spec: Spec, query: Query, inputs: Inputs, check: bool) -> Tables:
    """Return the query's results by topic, including windows that are still open."""
    windows = create_windows(spec, query.wants_windows)
    if reasons := _add_rows(windows, inputs):
        warnings.warn(_rejection_summary(spec, inputs, reasons), stacklevel=4)

    empty_inputs = {name: table.slice(0, 0) for name, table in inputs.rows.items()}
    full_call = windows.call_with_all_rows()

    def run(*calls: Call) -> Tables:
        return replayed(
            spec, calls, empty_inputs, lambda piece, state: query(piece, empty_inputs, inputs.tables | state)
        )

    try:
        results = run(full_call)
    except column_errors():
        # The missing column may be a field that the schema sample did not contain, so search all records for it.
        if not search_all(reader.schema for reader in inputs.readers.values()):
            raise
        empty_inputs = {name: inputs.readers[name].empty() for name in spec.rows}
        results = run(full_call)

    sliced_calls = slices(query, full_call, CHECK_SLICES) if check else []
    # A stateful query must run all slices in sequence, on the same state.
    sliced = starmap(run, [sliced_calls]) if spec.states else map(run, sliced_calls)
    if (problem := batching_error(spec, results, len(sliced_calls), sliced, lambda: run(full_call))) is not None:
        raise PipelineError(f"{problem}. check=False skips this")

    for topic, table in results.items():
        if table.num_rows:
            # Raise for timestamps that a run could not write.
            record_timestamps(spec, topic, table)
    return {topic: _with_output_types(spec, query, topic, without_hidden(table)) for topic, table in results.items()}


def _add_rows(windows: Windows, inputs: Inputs) -> Counter[str]:
    """Add all rows to the windows, and return the number of rejected rows per reason."""
    windows.start = inputs.start
    reasons = Counter[str]()
    for name, table in inputs.rows.items():
        for partition, rows in by_partition(table):
            first = rows[OFFSET][0].as_py()
            end = rows[OFFSET][-1].as_py() + 1
            windows.open(name, partition, first)

            published = inputs.upstreams[name].published(partition, first, end) if name in inputs.upstreams else None
            rejected = windows.add((name, partition), rows if windows.spec.window else ranked(rows), end, published)
            if rejected is not None:
                reasons.update(reason.partition(":")[0] for reason in rejected[REASON].to_pylist())
    return reasons


def _rejection_summary(spec: Spec, inputs: Inputs, reasons: Counter[str]) -> str:
    counts = ", ".join(f"{count:,} {reason}" for reason, count in reasons.most_common())
    total = sum(table.num_rows for name, table in inputs.rows.items() if spec.first_like(name) == name)
    message = f"pipeline {spec.name!r} rejects {reasons.total():,} of {total:,} rows: {counts}"
    if "late" not in reasons:
        return message

    causes = dict.fromkeys(upstream.cause_of_late_rows() for upstream in inputs.upstreams.values())
    return f"{message}; send rows in event time order, or increase lateness{''.join(causes)}"


def _with_output_types(spec: Spec, query: Query, topic: str, table: pa.Table) -> pa.Table:
    """Cast a result to the types that would be written: its declared schema, and int64 for integer sums."""
    engine = query.engine
    sql_types = engine.sql_types.get(topic, {}) if isinstance(engine, SqlEngine) and topic not in spec.states else {}
    written_types = {
        field.name: narrowed(field.type, sql_types[field.name]) for field in table.schema if field.name in sql_types
    }

    if (schema := spec.schema_of(topic)) is not None:
        tombstone_column = spec.tombstones_of(topic)
        values = (
            table.filter(pc.invert(table[tombstone_column].fill_null(False)))
            if tombstone_column in table.column_names
            else table
        )
        values = values.select(spec.value_of(topic, value_columns(table)))
        if mismatch := _first_misfit(values, schema, spec.value_format):
            message = f"row {mismatch[0]} of the result of pipeline {spec.name!r} does not match its output_schema"
            raise PipelineError(f"{message}: {mismatch[1]}")
        if has_columns(schema):
            written_types |= {field.name: field.type for field in to_arrow(schema)}

    for index, field in enumerate(table.schema):
        # A column keeps its type if the cast fails, as for a sum that overflows int64.
        with suppress(pa.ArrowInvalid, pa.ArrowNotImplementedError, pa.ArrowTypeError):
            cells = table[index]
            written_type = written_types.get(field.name, field.type)
            if pa.types.is_decimal(field.type) and pa.types.is_floating(written_type):
                # Cast through strings, because a direct decimal cast does not always yield the nearest float.
                cells = cells.cast(pa.string())
            table = table.set_column(index, field.with_type(written_type), cells.cast(written_type))
    return table
