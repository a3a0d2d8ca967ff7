"""Reads the records of a sink's step as one text for each column of its table. Nothing is inferred."""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import FALSE, integer, null, text
from strandline._jobs.topics import OF_RECORDS
from strandline._sql.capture_state import BYTEA, TIMESTAMP, TIMESTAMPTZ
from strandline.errors import PipelineError
from strandline.postgres._database import quoted
from strandline.scan import _formats as formats

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline._jobs.topics import Ranges
    from strandline.postgres._specs import SinkSpec
    from strandline.postgres._target import Target
    from strandline.scan import Scan

# A step ends early when its rows have so many bytes.
MICRO_BATCH_BYTES = 128 << 20
_SCANNED_ROWS = 8192
# The columns that a scan adds to the row of a change.
_CHANGE_COLUMNS = ("op", "source_time")
_NO_TEXT = null(pa.string())
# How the reasons begin for invalid records that no change to the table can fix.
UNDECODABLE = "it cannot be decoded"
NULL_KEY = "it has no value for the key column"
UNREADABLE_TOMBSTONE = "it is a tombstone whose key has no value for the key column"


def _text(value: object) -> str | None:
    """Return the text of a part of a record's key or headers."""
    if isinstance(value, dict | list | bool):
        return json.dumps(value, default=_text)
    return None if value is None else value.hex() if isinstance(value, bytes) else str(value)


def _texts(column: pa.Array) -> pa.Array:
    if pa.types.is_timestamp(column.type):
        column = column.cast(pa.timestamp(column.type.unit))
    if pa.types.is_primitive(column.type) or column.type in (pa.string(), pa.large_string()):
        return column.cast(pa.string())
    return pa.array(map(_text, column.to_pylist()), pa.string())


def with_formats(spec: SinkSpec, scan: Callable[..., Scan]) -> SinkSpec:
    """Return a sink with the formats that the records of a step decide in place of "auto"."""
    if spec.value_format == "auto" and (found := formats.of_fields(scan, reads_all=True)):
        spec = replace(spec, value_format=found)
    uses_keys = bool(spec.key) or "key" in (spec.columns or {}).values()
    if spec.key_format == "auto" and uses_keys and (found := formats.of_auto(scan, "key")):
        spec = replace(spec, key_format="schema" if found == "schema" else "text")
    return spec


def chosen_fields(spec: SinkSpec) -> list[str]:
    """Return the fields of the value that `columns` names, without the columns that a scan adds."""
    fields = [source.removeprefix("value.") for source in (spec.columns or {}).values() if source not in OF_RECORDS]
    if spec.value_format == "debezium":
        return [source for source in fields if source.removeprefix("debezium.") not in _CHANGE_COLUMNS]
    return fields


class Reader:
    """Reads rows for a table.

    They have the columns `c0`, `c1` and so on, `deleted`, `partition`, `offset`, and `reason`, which is null unless
    the record is known not to fit.
    """

    def __init__(self, spec: SinkSpec, target: Target, scan: Callable[..., Scan]) -> None:
        """Create it. `scan` takes ranges and the options of `Topic.scan`."""
        # A key in JSON is parsed from its text.
        key_format = "text" if spec.key_format in ("auto", "json") else spec.key_format
        value_format = "json" if spec.value_format == "auto" else spec.value_format
        self.spec = replace(spec, key_format=key_format, value_format=value_format)
        self.target, self.scan = target, scan
        # What each column gets: a column of the record, or `value.` and a field.
        given = spec.columns or {column.name: f"value.{column.name}" for column in target.written}
        self.sources = {
            name: source if source in OF_RECORDS else f"value.{source.removeprefix('value.')}"
            for name, source in given.items()
        }
        self.is_change = spec.value_format == "debezium"
        # After `read`: the fields that no column gets, and those of `columns` for which no row has a value.
        self.left_out: list[str] = []
        self.empty_fields: set[str] = set()

    def read(self, ranges: Ranges) -> tuple[pa.Table, int, dict[int, int]]:
        """Return the rows at these offsets or at the first of them, the number of records, and the next offsets."""
        fields = [
            source_name.removeprefix("value.") for source_name in self.sources.values() if source_name not in OF_RECORDS
        ]
        if self.spec.columns is None:
            fields += [column.name for column in self.target.columns if column.is_generated]
        metadata_columns = (
            {*_CHANGE_COLUMNS, *(f"debezium.{source_name}" for source_name in _CHANGE_COLUMNS)}
            if self.is_change
            else set()
        )
        declared = [name for name in dict.fromkeys(fields) if name not in metadata_columns]
        while True:
            batches, left_out, ends = self._batches(ranges, declared)
            # If the changed row has its own field `op`, a column of that name gets the field.
            shadowed = [
                source_name
                for source_name in _CHANGE_COLUMNS
                if source_name in metadata_columns
                and source_name in fields
                and {source_name, f"after.{source_name}"} & {*left_out}
            ]
            if not {*shadowed} - {*declared}:
                break
            declared += shadowed
        self.left_out = [
            source_name.removeprefix("after.") if self.is_change else source_name for source_name in left_out
        ]
        if not batches:
            return pa.table({}), 0, ends
        rows = pa.Table.from_batches(batches)
        count = rows.num_rows
        chosen = chosen_fields(self.spec)
        for index, column in enumerate(self.target.written):
            field = self.sources[column.name].removeprefix("value.")
            if field in chosen and rows[f"c{index}"].null_count == count:
                self.empty_fields.add(field)
        rows = rows if self.spec.key else rows.filter(pc.invert(rows["deleted"]))
        turns = pc.cumulative_sum(pa.repeat(integer(1), rows.num_rows))
        return rows.append_column("turn", turns), count, ends

    def _batches(self, ranges: Ranges, declared: list[str]) -> tuple[list[pa.RecordBatch], list[str], dict[int, int]]:
        """Return the converted batches, the fields that are not declared, and the next offsets."""
        sources = dict(self.sources)
        if self.is_change:
            added = {
                source: f"value.debezium.{source}" if source in declared else f"value.{source}"
                for source in _CHANGE_COLUMNS
            }
            sources = {
                name: added.get(source.removeprefix("value.debezium."), source) for name, source in sources.items()
            }
        operation = [added["op"]] if self.is_change else []
        selected = ["partition", "offset", *["key"] * bool(self.spec.key), *operation, *sources.values()]
        # Unless a column gets the key, only the key of a tombstone must be text.
        is_raw = self.spec.key_format == "text" and "key" not in sources.values()
        scan = self.scan(
            ranges,
            columns={source: source for source in [*selected, *(f"value.{name}" for name in declared)]},
            schema=pa.schema([(name, pa.string()) for name in declared]),
            key_format="binary" if is_raw else self.spec.key_format,
            value_format=self.spec.value_format,
            errors="column",
            tombstones="deleted",
            batch_rows=_SCANNED_ROWS,
        )
        reader = scan._native.continued().batches(False)
        reader.keep_quiet()
        batches, size, ends = [], 0, {partition: end for partition, (_, end) in ranges.items()}
        for batch in map(pa.record_batch, reader):
            if batch.num_rows:
                batches.append(self._converted(batch, sources, operation))
            if (size := size + batch.nbytes) > MICRO_BATCH_BYTES:
                last, offset = batch["partition"][-1].as_py(), batch["offset"][-1].as_py()
                ends = {partition: end for partition, end in ends.items() if partition < last} | {last: offset + 1}
                break
        return batches, reader.left_out, ends

    def _converted(self, batch: pa.RecordBatch, sources: dict[str, str], operation: list[str]) -> pa.RecordBatch:
        reasons = pc.struct_field(batch["error"], "reason").cast(pa.string())
        reasons = pc.binary_join_element_wise(text(UNDECODABLE), reasons, text(": "))
        texts = {name: _texts(batch[source]) for name, source in sources.items()}
        deleted = is_tombstone = batch["deleted"]
        if operation:
            # Debezium's JSON converter may write a tombstone as `null`.
            deleted = is_tombstone = pc.and_(batch[operation[0]].is_null(), reasons.is_null())
            if self.spec.key:
                deleted = pc.or_(deleted, pc.equal(batch[operation[0]], text("d")).fill_null(FALSE))
        if self.spec.key and pc.any(deleted).as_py():
            keys = [self._key_of(key) for key in batch["key"].filter(is_tombstone).to_pylist()]
            for name, column in texts.items():
                if name not in self.spec.key:
                    texts[name] = pc.if_else(deleted, _NO_TEXT, column)
                elif sources[name] not in OF_RECORDS:
                    parts = pa.array([key.get(name) for key in keys], pa.string())
                    texts[name] = pc.replace_with_mask(column, is_tombstone, parts)
        for name in self.spec.key:
            problem = pc.if_else(is_tombstone, text(f"{UNREADABLE_TOMBSTONE} {name}"), text(f"{NULL_KEY} {name}"))
            reasons = pc.coalesce(reasons, pc.if_else(texts[name].is_null(), problem, _NO_TEXT))
        columns = {}
        for index, column in enumerate(self.target.written):
            cells = texts[column.name]
            if column.type == BYTEA:
                # A capture writes a domain over `bytea` as PostgreSQL's text, which has the prefix already.
                prefixed = pc.binary_join_element_wise(text("\\x"), cells, text(""))
                cells = pc.if_else(pc.starts_with(cells, "\\x"), cells, prefixed)
            elif column.type in (TIMESTAMP, TIMESTAMPTZ):
                # The server would read the seconds 1700000101 as the first of January of the year 170000.
                is_count = pc.and_(pc.ascii_is_decimal(cells), pc.greater(pc.binary_length(cells), integer(8)))
                problem = f"column {column.name} has a number, but a time must be ISO 8601"
                reasons = pc.coalesce(reasons, pc.if_else(is_count, text(problem), _NO_TEXT))
            columns[f"c{index}"] = cells
        metadata = {"deleted": deleted, "partition": batch["partition"], "offset": batch["offset"], "reason": reasons}
        return pa.record_batch(columns | metadata)

    def _key_of(self, key: Any) -> dict[str, str | None]:
        """Return the key columns of a tombstone: the fields of its key, or else the key as the one column."""
        fields = key
        if self.spec.key_format == "text" and isinstance(key, bytes):
            try:
                key = key.decode()
            except UnicodeDecodeError:
                return {}
            # PostgreSQL rejects NUL in text. Such a key is usually a binary integer.
            if "\0" in key:
                return {}
        if isinstance(key, str) and key.lstrip().startswith("{"):
            with suppress(ValueError, RecursionError):
                fields = json.loads(key, parse_float=str, parse_int=str)
        if isinstance(fields, dict):
            # Kafka Connect's JSON converter wraps a key with its schema.
            fields = fields["payload"] if fields.keys() == {"schema", "payload"} else fields
            names = {name: self.sources[name].removeprefix("value.") for name in self.spec.key}
            if isinstance(fields, dict) and {*names.values()} <= fields.keys():
                return {name: _text(fields[field]) for name, field in names.items()}
        return {self.spec.key[0]: _text(key)} if len(self.spec.key) == 1 else {}

    def lacks_columns(self, fields: list[str]) -> PipelineError:
        """Return the error for fields that have no column."""
        spec, added = self.spec, ", ".join(f"ADD COLUMN {quoted(name)} <type>" for name in fields[:10])
        advice = (
            f"run ALTER TABLE {quoted(self.target.schema, self.target.name)} {added}, or choose fields with columns="
        )
        if not self.is_change and {"before", "after"} <= {*fields}:
            advice = 'the events of a capture need value_format="debezium". Otherwise ' + advice
        problem = f"records of {spec.topic} have fields that table {spec.table} lacks ({', '.join(fields[:10])})"
        return PipelineError(f"sink {spec.name!r} has stopped, because {problem}: {advice}")
