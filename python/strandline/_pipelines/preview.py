"""Runs a pipeline's query without writing, and checks that its result does not depend on how the rows are sliced."""

from __future__ import annotations

import itertools
import warnings
from collections import Counter
from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.compute as pc

from strandline._pipelines.columns import KEY, TOMBSTONE, is_text, parse_times, shaped
from strandline._pipelines.inputs import KeptTable, Reader, by_partition, column_names, last_of_each_key
from strandline._pipelines.query import to_table
from strandline._pipelines.specs import OF_RECORDS, PipelineError, source_of
from strandline._pipelines.starts import first_ranges, fixed
from strandline._pipelines.windows import (
    ERROR,
    NEVER,
    OFFSET,
    PARTITION,
    REASON,
    STAMP,
    TIME,
    Call,
    Start,
    Windows,
    concat,
    floor,
)
from strandline.errors import UnknownTopicOrPartitionError

if TYPE_CHECKING:
    from collections.abc import Mapping

    from strandline._pipelines.query import Query
    from strandline._pipelines.specs import Spec

# Into how many slices the rows are cut for the check.
PIECES = 5
Tables = dict[str, pa.Table]


def of_topics(spec: Spec, client: Any, start: Any, end: Any) -> tuple[Tables, Tables, Start]:
    """Return the rows between two positions, the tables, and the start."""
    readers = {name: Reader(spec, name, client) for name in [*spec.rows, *spec.tables]}
    begin, ranges = first_ranges(spec, client, readers, fixed(spec, client, start), end)
    until = readers[next(iter(spec.rows))].topic.scan(end=end, columns=["offset"])._native.state()["times"][1]
    rows = {}
    for name in spec.rows:
        table = readers[name].read({index: (min(first, last), last) for index, (first, last) in ranges[name].items()})
        table = table if until is None else table.filter(pc.less(table[STAMP], until))
        rows[name] = concat([readers[name].empty(), table])
    return rows, {name: _table(readers[name]) for name in spec.tables}, begin


def _table(reader: Reader) -> pa.Table:
    """Return a table. The pipeline's own output is empty before its first run, which creates the topic."""
    try:
        return KeptTable(reader).update(reader.bounds())
    except UnknownTopicOrPartitionError:
        if reader.fields is None or reader.spec.output not in (None, reader.input.topic):
            raise
    # Any topic has the columns of records.
    other = reader.client.topic(next(iter(reader.spec.rows.values())).topic)
    key = reader.options["key"] if reader.options["key"] != "schema" else "binary"
    records = other.scan("latest", key=key, headers=reader.wants_headers, limit=0).drop("value").to_pyarrow().schema
    own = {KEY: records.field("key").type, TOMBSTONE: pa.bool_()}
    return shaped(reader.spec, reader.name, pa.schema([*records, *reader.field_columns(), *own.items()]).empty_table())


def of_frames(spec: Spec, frames: Mapping[str, Any]) -> tuple[Tables, Tables, Start]:
    """Return frames as rows of one partition, and as tables."""
    if set(frames) != {*spec.rows, *spec.tables}:
        sentence = f"the frames are for {list(frames)}: pipeline {spec.name!r} needs {[*spec.rows, *spec.tables]}"
        raise TypeError(sentence)
    given = {name: shaped(spec, name, _as_read(spec, name, to_table(frame, name))) for name, frame in frames.items()}
    tables = {name: last_of_each_key(given[name], given[name][KEY]) for name in spec.tables}
    return {name: given[name] for name in spec.rows}, tables, Start()


def _as_read(spec: Spec, name: str, table: pa.Table) -> pa.Table:
    """Return a frame with the columns that a reader would have for its records."""
    options, count = (spec.rows.get(name) or spec.tables[name]).options, table.num_rows
    main = source_of(options, spec.rows[name].time if name in spec.rows else spec.tables[name].key)
    named = {main, *(options.get("columns") or {}).values()}
    fields = pa.schema(options["schema"]) if options.get("schema") is not None and options["value"] == "json" else None
    wanted = named | {*column_names(fields.names if fields else [])}
    for column in OF_RECORDS:
        # The frame's column is a field, if the input names that.
        if f"value.{column}" in wanted - {*table.column_names} and column in table.column_names:
            table = table.append_column(f"value.{column}", table[column])
            table = table if column in named else table.drop_columns(column)
    if fields is not None:
        table = _with_schema(name, table, fields, [*OF_RECORDS, main] if name in spec.tables else [*OF_RECORDS])
    own = {PARTITION: pa.repeat(0, count), OFFSET: pa.arange(0, count), STAMP: pa.repeat(-NEVER, count)}
    own[ERROR] = pa.nulls(count, pa.string())
    missing = named - {*table.column_names}
    own |= {it: own[source] for it, source in (("partition", PARTITION), ("offset", OFFSET)) if it in missing}
    if name in spec.tables:
        keys = [it for it in (main, main.removeprefix("value."), "key") if it in table.column_names]
        if not keys:
            known = ", ".join(table.column_names)
            raise PipelineError(f"input {name!r} has no column {main!r} for its key: its columns are {known}")
        own |= {KEY: table[keys[0]], TOMBSTONE: pa.repeat(False, count)}
    for column, values in own.items():
        table = table.append_column(column, values)
    return table


def _with_schema(name: str, table: pa.Table, fields: pa.Schema, kept: list[str]) -> pa.Table:
    """Return the columns `kept`, and the fields of a schema with their types."""
    columns = dict(zip(column_names(fields.names), fields.types, strict=True))
    typed = table.select([it for it in table.column_names if it in kept and it not in columns])
    for column, kind in columns.items():
        cells = table[column] if column in table.column_names else pa.nulls(table.num_rows, kind)
        if pa.types.is_timestamp(kind) and is_text(cells.type):
            parsed = parse_times(cells)
            cells = parsed if parsed.null_count == cells.null_count else cells
        try:
            typed = typed.append_column(column, cells.cast(kind))
        except (pa.ArrowInvalid, pa.ArrowNotImplementedError, pa.ArrowTypeError) as error:
            raise PipelineError(f"column {column!r} of input {name!r} is {kind} in its schema: {error}") from error
    return typed


def preview(spec: Spec, query: Query, rows: Tables, tables: Tables, start: Start, check: bool) -> Tables:
    """Return the results by topic, with the windows that are still open."""
    windows, reasons = Windows(spec, query.wants_windows), Counter[str]()
    windows.start = start
    for name, table in rows.items():
        for partition, part in by_partition(table):
            windows.open(name, partition, 0)
            rejected = windows.add((name, partition), part, part[OFFSET][-1].as_py() + 1)
            if rejected is not None:
                reasons.update(reason.partition(":")[0] for reason in rejected[REASON].to_pylist())
    if reasons:
        counts = ", ".join(f"{count:,} {reason}" for reason, count in reasons.most_common())
        total = sum(table.num_rows for name, table in rows.items() if spec.reports_rejections(name))
        sentence = f"pipeline {spec.name!r} rejects {reasons.total():,} of {total:,} rows: {counts}"
        advice = "; send rows in the order of their time, or raise lateness" if "late" in reasons else ""
        warnings.warn(sentence + advice, stacklevel=4)
    empty = {name: table.slice(0, 0) for name, table in rows.items()}
    whole, pieces = _calls(windows)
    results = query(whole, empty, tables)
    # A query that reads its own output sees other rows in each call.
    if check and len(pieces) > 1 and not any(table.topic in results for table in spec.tables.values()):
        sliced = [query(call, empty, tables) for call in pieces]
        for topic in {*results, *itertools.chain(*sliced)}:
            expected = [results[topic]] if topic in results else []
            _compare(spec, expected, [result[topic] for result in sliced if topic in result], len(pieces))
    return results


def _calls(windows: Windows) -> tuple[Call, list[Call]]:
    """Return one call with all rows, and several that have them together."""
    names, size = list(windows.spec.rows), windows.spec.window
    if size is None:
        whole = next(windows.calls(), Call({name: [] for name in names}))
        joined = {name: concat(parts) for name, parts in whole.rows.items() if parts}

        def piece(table: pa.Table, index: int) -> pa.Table:
            return table[table.num_rows * index // PIECES : table.num_rows * (index + 1) // PIECES]

        calls = [{name: [piece(joined[name], at)] if name in joined else [] for name in names} for at in range(PIECES)]
        return whole, [Call(rows) for rows in calls if any(part.num_rows for parts in rows.values() for part in parts)]
    first, last = windows.span()
    if first >= last:
        return Call({name: [] for name in names}), []
    times = [floor(table[TIME], size).combine_chunks() for lane in windows.lanes.values() for table in lane.held]
    starts = pa.concat_arrays(times).unique().sort()
    starts = starts.filter(pc.greater_equal(starts, first))
    cuts = sorted({*(starts[len(starts) * index // PIECES].as_py() for index in range(PIECES)), last})
    found = [windows.slice(start, end) for start, end in [(first, last), *itertools.pairwise(cuts)]]
    whole, *pieces = (call for call in found if call is not None)
    return whole, pieces


def _compare(spec: Spec, whole: list[pa.Table], sliced: list[pa.Table], count: int) -> None:
    rows = [sum(table.num_rows for table in tables) for tables in (whole, sliced)]
    problem = f"{rows[0]:,} rows at once, and {rows[1]:,} in {count} slices"
    if rows[0] == rows[1]:
        if not rows[0]:
            return
        both = concat([table for table in whole + sliced if table.num_rows])
        if (column := _first_difference(both[: rows[0]], both[rows[0] :])) is None:
            return
        problem = f"other values of {column!r} in {count} slices than at once"
    advice = "group by window_start" if spec.window else "aggregates need a window"
    others = "a join needs margins, a list needs ORDER BY, and LIMIT cannot work"
    sentence = f"the query of pipeline {spec.name!r} gives {problem}, so its output would depend on timing"
    raise PipelineError(f"{sentence}: {advice}; {others}. check=False skips this")


def _first_difference(one: pa.Table, other: pa.Table) -> str | None:
    """Return a column in which two tables differ, apart from the order of rows and the rounding of sums."""
    unsortable = (pa.types.is_nested, pa.types.is_dictionary, pa.types.is_interval)
    flat = [it for it in one.schema if not any(of(it.type) for of in unsortable)]
    order = [(it.name, "ascending") for it in sorted(flat, key=lambda it: pa.types.is_floating(it.type))]
    if order:
        one, other = one.sort_by(order), other.sort_by(order)
    for field in one.schema:
        left, right = one[field.name], other[field.name]
        if pa.types.is_floating(field.type):
            tolerance = pc.multiply(pc.add(pc.abs(left), 1.0), 1e-9 if field.type == pa.float64() else 1e-4)
            is_far = pc.any(pc.greater(pc.abs(pc.subtract(left, right)), tolerance)).as_py()
            if is_far or not left.is_null(nan_is_null=True).equals(right.is_null(nan_is_null=True)):
                return str(field.name)
        elif not left.equals(right) and (field in flat or _texts(left) != _texts(right)):
            return str(field.name)
    return None


def _texts(column: Any) -> list[str]:
    return sorted(map(repr, column.to_pylist()))
