"""Compares a declared schema with the fields that records actually have. Inference is used only for messages."""

from __future__ import annotations

import json
from itertools import product
from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.compute as pc

from strandline._input.batch import DELETED, OFFSET, PARTITION
from strandline._input.declared import EVENT_COLUMNS, event_column
from strandline.scan import _latest as latest
from strandline.scan._selection import selected

if TYPE_CHECKING:
    from collections.abc import Iterable

    from strandline._input.batch import Batch
    from strandline._jobs.runner import BaseRunner
    from strandline._strandline import NativeScan, Topic

# The number of offsets per read in the search for a partition's last change event.
_TAIL_RECORDS = 100
# The number of offsets before a micro-batch in which to look for the old name of a field.
_RECENT_RECORDS = 1000
# The metadata key under which `_schemas/columns.py` lists the aliases of a model's field.
_ALIASES = b"strandline.names"


def sampled_fields(topic: Topic, records: NativeScan, value_format: str) -> list[pa.Field]:
    """Return the top-level fields in a sample of the records, or an empty list if the values are not objects."""
    try:
        scan = latest.shaped(topic, records, value_format=value_format, columns=["value"], errors="null")
    except ValueError:
        return []

    names = [name for name, content in scan._native.columns if content == "field"]
    if value_format == "debezium":
        metadata_columns = [event_column(name, names) for name in EVENT_COLUMNS]
        names = [name for name in names if name not in metadata_columns]
    return [scan.schema.field(name).with_name(name.removeprefix("value.")) for name in names]


def _fields_after_change(topic: Topic, records: NativeScan) -> list[str] | None:
    """Return the fields of the last new row in these Debezium events; `None` if no JSON event has a new row."""
    values = latest.shaped(topic, records, columns=["value"]).to_pyarrow()["value"].drop_null()
    for value in reversed(values.to_pylist()):
        try:
            event = json.loads(value)
        except ValueError:
            continue
        match event:
            case {"after": dict(row)} | {"payload": {"after": dict(row)}}:
                return list(row)
    return None


class MissingFields:
    """Reports the declared fields that the records lack."""

    def __init__(self, runner: BaseRunner[Any], topic: Topic, declared: pa.Schema | None) -> None:
        """Start without any reported fields."""
        self._runner = runner
        self._topic = topic
        fields = list(declared or ())
        aliases = [name for field in fields for name in json.loads((field.metadata or {}).get(_ALIASES, "[]"))]
        self._declared = [field.name for field in fields] + aliases
        self._reported: set[str] = set()
        # Pairs of a declared field and an undeclared field that is known not to replace it.
        self._unrelated: set[tuple[str, str]] = set()

    def check(self, columns: dict[str, pa.Array], batch: Batch, records: NativeScan, value_format: str) -> None:
        """Raise if a field may have been renamed, and otherwise warn. `columns` holds the batch's values by field."""
        nullable = {field for field in self._declared if field in columns and columns[field].null_count}
        if nullable and value_format == "debezium":
            self._check_last_event(nullable, batch.rows, records)
        elif nullable and value_format == "schema":
            self._check_versions(nullable, batch, records)
        if empty := {field for field in nullable - self._reported if columns[field].null_count == batch.record_count}:
            self._check_sample(empty, records, value_format)

    def _warn(self, fields: set[str], source: str, present: list[str], advice: str) -> None:
        for field in sorted(fields):
            problem = (
                f"writes nulls for the field {field!r}, because {source} only the fields {', '.join(present[:20])}"
            )
            self._runner.log_once(f"field {field}", f"{problem}. {advice}")
        self._reported |= fields

    def _renamed_error(self, field: str, undeclared: list[str]) -> ValueError:
        problem = f"the records of {self._topic.name} lack the field {field!r}, but have {', '.join(undeclared[:20])}"
        advice = "if the field was renamed, add its new name to schema=. If it was dropped, remove it from schema="
        return ValueError(f"{problem}: {advice}")

    def _check_sample(self, empty: set[str], records: NativeScan, value_format: str) -> None:
        """Warn of the fields that are null throughout a micro-batch because the source lacks them."""
        present = [field.name for field in sampled_fields(self._topic, records, value_format)]
        missing = empty - {*present}
        if missing and value_format != "debezium" and {*present} <= {*self._declared}:
            # Nothing suggests a rename, so the field may just be rare.
            log = self._topic.scan(columns=["offset"])._native
            missing -= {field.name for field in sampled_fields(self._topic, log, value_format)}
        self._warn(missing, f"the sampled records of {self._topic.name} have", present, "Check the name")

    def _check_versions(self, nullable: set[str], batch: Batch, records: NativeScan) -> None:
        """Raise if the latest registered schema has an undeclared field in place of a declared one.

        Two fields of the same type count as one renamed field if both have values, but never in the same record.
        """
        # A scan without records has only the fields of the latest version.
        newest = {field.name for field in sampled_fields(self._topic, records.within([]), "schema")}
        if not (pairs := {*product(nullable - newest, newest - {*self._declared})} - self._unrelated):
            return

        log = self._topic._job_scan(columns=["offset"])._native
        starts = {partition: first for partition, first, _ in records.ranges}
        recent = [
            (partition, max(first, starts.get(partition, end) - _RECENT_RECORDS), batch.ends.get(partition, end))
            for partition, first, end in log.ranges
        ]
        scan = latest.shaped(self._topic, log.within(recent), value_format="schema", columns=["value"], errors="null")
        rows = scan.to_pyarrow()
        values = {
            name.removeprefix("value."): rows[name] for name, content in scan._native.columns if content == "field"
        }

        for field, successor in sorted(pairs):
            old, new = values.get(field), values.get(successor)
            if new is None or new.null_count == len(new):
                continue
            is_comparable = old is not None and old.type == new.type and old.null_count < len(old)
            if is_comparable and not pc.any(pc.and_(pc.is_valid(old), pc.is_valid(new))).as_py():
                raise self._renamed_error(field, [successor])
            self._unrelated.add((field, successor))

    def _check_last_event(self, nullable: set[str], rows: pa.Table, records: NativeScan) -> None:
        """Report the declared fields that the last change event's new row lacks. Its old row may still have them.

        A change event lists all columns of its table. So if it has an undeclared column, a field may have been renamed,
        and its values would be lost. Otherwise, the field was dropped, and null is its value.
        """
        last_position = rows.select([PARTITION, OFFSET]).filter(pc.invert(rows[DELETED]))[-1:]
        if (present := _fields_after_change(self._topic, selected(records, *last_position.columns))) is None:
            return

        missing = nullable - {*present}
        undeclared = [name for name in present if name not in self._declared]
        if missing and undeclared and (lost := missing - self._newest_fields(last_position[PARTITION][0].as_py())):
            raise self._renamed_error(min(lost), undeclared)
        advice = "If the column was dropped, update schema="
        self._warn(missing, f"the latest event in {self._topic.name} has", present, advice)

    def _newest_fields(self, partition: int) -> set[str]:
        """Return the fields of a partition's last new row, which include any columns that were added later."""
        log = self._topic._job_scan(partitions=[partition], columns=["offset"])._native
        [(_, log_start, end)] = log.ranges
        for stop in range(end, log_start, -_TAIL_RECORDS):
            tail = log.within([(partition, max(log_start, stop - _TAIL_RECORDS), stop)])
            if (fields := _fields_after_change(self._topic, tail)) is not None:
                return {*fields}
        return set()


def declaration(fields: Iterable[pa.Field]) -> str:
    """Return Python source for a dict of these fields, where `pa` is pyarrow."""
    entries = [f"{json.dumps(field.name, ensure_ascii=False)}: {_type_source(field.type)}" for field in fields]
    return "{" + ", ".join(entries) + "}"


def _type_source(data_type: pa.DataType) -> str:
    """Return Python source code that declares an Arrow type. Types without a case here become `pa.string()`."""
    types = pa.types
    if types.is_struct(data_type) and data_type.num_fields:
        return f"pa.struct({declaration(data_type)})"
    if types.is_map(data_type):
        return f"pa.map_({_type_source(data_type.key_type)}, {_type_source(data_type.item_type)})"
    if types.is_list(data_type) or types.is_large_list(data_type):
        return f"pa.list_({_type_source(data_type.value_type)})"
    if types.is_timestamp(data_type) and data_type.unit != "ns":
        return 'pa.timestamp("us", "UTC")' if data_type.tz else 'pa.timestamp("us")'
    if types.is_decimal128(data_type):
        return f"pa.decimal128({data_type.precision}, {data_type.scale})"
    if types.is_integer(data_type):
        return f"pa.{data_type}()"
    names = {pa.bool_(): "bool_", pa.float64(): "float64", pa.date32(): "date32", pa.binary(): "binary"}
    return f"pa.{names.get(data_type, 'string')}()"
