"""Detects the formats of a pipeline's inputs, and keeps their inferred types consistent across micro-batches."""

from __future__ import annotations

import logging
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import empty_table
from strandline._base.job_arguments import Rows, Table, source_of
from strandline._base.times import is_text
from strandline._input.batch import DELETED
from strandline._input.column_types import became_text, decode_schema, encode_schema, leaf_types, leaves, paths, retyped
from strandline._sql.hints import became_field
from strandline.pipeline._columns import legacy_record_names
from strandline.pipeline._fields import (
    as_inferred,
    column_names,
    concat,
    conformed,
    grown,
    mixed_type_fields,
    with_zone,
)
from strandline.pipeline._specs import RECORD_COLUMNS, PipelineError
from strandline.pipeline._sql import references_to
from strandline.scan import _formats as formats, _reading as reading

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from strandline._input.column_types import Path
    from strandline._jobs.cursor import InputCursor
    from strandline._jobs.topics import Ranges
    from strandline._strandline import NativeScan
    from strandline.pipeline._specs import Spec
    from strandline.scan import Scan

LOG = logging.getLogger("strandline")
# A float64 represents every integer up to this value exactly.
_MAX_EXACT_INTEGER = 2**53
_METADATA_COLUMNS = (*RECORD_COLUMNS, DELETED)


def _inferred(scan: NativeScan) -> pa.Schema:
    """Return the value fields that a scan inferred. Fields that had no value have the null type."""
    return pa.ipc.read_schema(pa.py_buffer(scan.state()["json"]))


def table_of(scan: NativeScan, batches: Iterable[object] = ()) -> pa.Table:
    """Build a table from the batches of a scan that selects all fields. Fields without values get the null type."""
    table = pa.Table.from_batches(map(pa.record_batch, batches), reading.schema(scan))
    names = [name for name, content in scan.columns if content == "field"]
    inferred = dict(zip(names, _inferred(scan), strict=True)) if names else {}
    schema = pa.schema(
        [as_inferred(field, inferred[field.name]) if field.name in inferred else field for field in table.schema]
    )
    return pa.Table.from_arrays(conformed(table, schema).columns, schema=schema)


def _has_inexact_integer(integers: Any) -> bool:
    """Return whether an array has a value that float64 may round."""
    bounds = pc.min_max(integers).as_py().values()
    return any(abs(bound or 0) > _MAX_EXACT_INTEGER for bound in bounds)


def _saved_format(saved: dict[str, Any], part: str) -> str | None:
    return formats.canonical(saved[part]) if part in saved else None


class _ReferencedColumns(NamedTuple):
    named: set[str]
    # `None` means all columns.
    wanted: set[str] | None


class InputSchema:
    """The formats and value fields of one pipeline input.

    The inferred JSON schema carries over between micro-batches. Fields that have a value in the first sample keep their
    types, except that a fractional value widens an integer field to float64. Any other field gets the type of its first
    value, and is widened by the same rules as in a scan.
    """

    def __init__(self, spec: Spec, name: str, cursor: InputCursor, saved: dict[str, Any]) -> None:
        """Restore the formats and fields from `saved`, which is empty or includes an earlier result of `state()`."""
        self.spec = spec
        self.name = name
        self._cursor = cursor
        self.topic = cursor.topic
        self.input = spec.sources[name]

        # The input's scan options, in which each detected format replaces "auto".
        self.options = dict(self.input.options)
        self.partitions = self.options.pop("partitions", None)
        selection = self.options["columns"]
        self.options["columns"] = formats.RECORD_FIRST_COLUMNS

        # A pipeline that an earlier release started keeps its column names, and leaves dates as text.
        self.is_legacy = bool(saved) and "record_names" not in saved
        self.record_first = legacy_record_names(spec, name) if self.is_legacy else []
        self._zone = self.input.zone if isinstance(self.input, Rows) else None
        self._date_fields = set() if self.is_legacy else spec.date_fields(name)
        self.options["parse_dates"] = self.options["parse_dates"] or bool(self._date_fields)

        declared_schema = self.options.pop("schema", None)
        self._is_declared = declared_schema is not None
        # The record parts ("key", "value") whose format is auto-detected, and those not yet detected.
        self._auto_detected_parts = {
            part for part in ("key", "value") if self.options[f"{part}_format"] in (None, "auto")
        }
        self._undetected_parts: set[str] = set()
        self._restore_formats(saved)

        has_same_format = (
            "value" not in self._undetected_parts and _saved_format(saved, "value") == self.options["value_format"]
        )
        # Saved fields are valid only for the format and date parsing that produced them.
        saved_fields = decode_schema(saved.get("fields"))
        # The bare names that have meant a record column in the rows so far.
        self._record_names = {*saved.get("record_names", ())}
        if self.is_legacy:
            self._record_names = {*RECORD_COLUMNS} - {*self.record_first, *saved_fields.names}
        if not has_same_format or saved.get("dates", False) != self._date_settings(saved_fields):
            saved = {}
        self.fields = decode_schema(saved.get("fields")) or None
        if declared_schema is not None:
            self.fields = with_zone(pa.schema(declared_schema), self._zone)
        # The schema of the first sample. Its non-null types are fixed.
        self._fixed_fields = (decode_schema(saved.get("fixed")) if declared_schema is None else None) or self.fields
        # Incremented whenever the columns may have changed.
        self.revision = 0

        # `wanted_columns` limits the columns to read; `None` means all.
        self._named_columns, self.wanted_columns = self._referenced_columns(selection)
        self._has_searched = False
        self._warned_rounded_paths: set[Path] = set()
        self._warned_mixed_fields: set[str] = set()

        # A checkpoint without "fractions" may have rejected a fractional value in an open window. Recovery must reject
        # that value again.
        is_strict = bool(saved.get("fields")) and not saved.get("fractions") and self.options["errors"] != "raise"
        self._accepts_fractions = not is_strict

    def _referenced_columns(self, selection: dict[str, str] | None) -> _ReferencedColumns:
        """Return the columns that the input names, and those that it must read given its `columns=` selection."""
        named = {*(selection or {}).values(), *self.spec.session_sources(self.name)}
        if isinstance(self.input, Rows):
            main_column = self.spec.time_column(self.name)
            named |= {main_column, *(self.input.by if selection is None else ())}
        else:
            main_column = source_of(self.input.options, self.input.key)
        if selection is None:
            return _ReferencedColumns(named, wanted=None)

        parents = {path[:index] for path in named for index, char in enumerate(path) if char == "."}
        # A field with the name of a record column is read as `value.NAME`.
        shadowed = {f"value.{column}" for column in named if column in RECORD_COLUMNS}
        return _ReferencedColumns(named, wanted={main_column, *named, *parents, *shadowed})

    def _restore_formats(self, saved: dict[str, Any]) -> None:
        """Restore the formats detected in an earlier run. Undetected parts use a placeholder format for now."""
        for part in self._auto_detected_parts:
            saved_format = _saved_format(saved, part)
            is_decided = part in saved.get("decided", ())
            if self.options[f"{part}_format"] is None:
                has_inferred = bool(saved.get("fields")) and not self._is_declared
                is_decided = saved_format in ("json", "schema") and (is_decided or has_inferred)
            if not is_decided:
                self._undetected_parts.add(part)
                saved_format = "json" if part == "value" else "binary"
            self.options[f"{part}_format"] = saved_format

    def detect_formats(self, ranges: Ranges | None = None) -> None:
        """Detect any undetected formats from the records in `ranges`, or from a sample of the whole topic."""
        scan = partial(self.topic.scan, partitions=self.partitions)
        if ranges is not None:
            scan = partial(self._cursor.scan, ranges, allow_expired=isinstance(self.input, Table))

        for part in sorted(self._undetected_parts):
            if self.input.options[f"{part}_format"] is None:
                detected = formats.of_fields(scan, reads_all=ranges is not None)
            else:
                detected = formats.of_auto(scan, part, self.options["errors"])
            if detected is None:
                # There is nothing to detect the format from yet.
                continue

            if part == "value" and detected in ("text", "binary"):
                # A declared schema implies JSON values, even if some of them are malformed.
                if self._is_declared:
                    detected = "json"
                else:
                    message = "pipeline %r reads %s as %s, because not all values are JSON objects or have a schema"
                    LOG.warning(message, self.spec.name, self.input.topic, detected)

            self.options[f"{part}_format"] = detected
            self._undetected_parts.remove(part)
            self.revision += 1

    @property
    def has_fields(self) -> bool:
        """Whether the value format has named fields."""
        return self.options["value_format"] in formats.STRUCTURED

    @property
    def is_inferred(self) -> bool:
        """Whether the fields are inferred from JSON values."""
        return self.options["value_format"] == "json" and not self._is_declared

    @property
    def has_columns(self) -> bool:
        """Whether the columns of the input are known."""
        return self.fields is not None or not self.has_fields

    def state(self) -> dict[str, Any]:
        """Return the data to save in the checkpoint."""
        return {
            **({} if self.is_legacy else {"record_names": sorted(self._record_names)}),
            "key": self.options["key_format"],
            "value": self.options["value_format"],
            "decided": sorted(self._auto_detected_parts - self._undetected_parts),
            "dates": self._date_settings(self.fields),
            "fields": encode_schema(self.fields),
            "fixed": encode_schema(self._fixed_fields)
            if self.is_inferred and self._fixed_fields != self.fields
            else None,
            "fractions": self._accepts_fractions,
        }

    def _date_settings(self, fields: pa.Schema | None) -> Any:
        """Describe how the strings among these fields are parsed, in a form that can be saved."""
        leaves = leaf_types(fields).items() if fields is not None else ()
        strings = {path[0].lower() for path, kind in leaves if is_text(kind) or pa.types.is_temporal(kind)}
        parsed = self.input.options["parse_dates"] or sorted(strings & self._date_fields) or False
        return parsed if self._zone is None else [parsed, self._zone]

    def parsed_fields(self) -> pa.Schema:
        """Return the fields that contain times only because the SQL names them, with strings in place of the times."""
        if self.fields is None or not self.is_inferred or not self._date_fields:
            return pa.schema([])
        times = {path for path, kind in leaf_types(self.fields).items() if pa.types.is_temporal(kind)}
        names = {path[0] for path in times}
        return pa.schema(field for field in retyped(self.fields, times, pa.string()) if field.name in names)

    def check_names(self, table: pa.Table) -> None:
        """Raise if a new field takes over a name that the pipeline has used for a record column."""
        selection = self.input.options["columns"]
        is_sql = self.spec.sql is not None and selection is None
        used = {*self._named_columns, *(RECORD_COLUMNS if self.spec.sql is None and selection is None else ())}
        if is_sql:
            used |= references_to(self.name, self.spec.statements).columns

        fields = [column.removeprefix("value.") for column in table.column_names if column not in RECORD_COLUMNS]
        by_name = {field.lower() if is_sql else field: field for field in fields}
        for name in sorted(used & self._record_names & by_name.keys()):
            place = "" if is_sql else " (for a function, in columns=)"
            problem = became_field(self.input.topic, by_name[name]) + place
            raise PipelineError(f"pipeline {self.spec.name!r} has stopped, because {problem}")
        if table.num_rows:
            self._record_names = {*RECORD_COLUMNS} - {*self.record_first, *by_name}

    def init_fields(self) -> None:
        """Infer the initial schema from a sample. If a referenced column is missing from it, search the whole topic."""
        if not self.has_columns and "value" not in self._undetected_parts:
            # If the sample yields no columns, `errors=` is applied to the records when they are read.
            with suppress(ValueError):
                scan = self.topic.scan(partitions=self.partitions, **self.options)
                if self.is_inferred:
                    self._merge_fields(_inferred(scan._native))
                else:
                    self._note_registered_fields(scan._native)

        if self.is_inferred and self.fields is not None and not self._has_searched:
            self._has_searched = True
            named = {column.removeprefix("record:") for column in self._named_columns}
            if named - {*RECORD_COLUMNS, *paths(self.fields), *paths(self.fields, "value.")}:
                self.search_for_fields()

    def search_for_fields(self) -> bool:
        """Scan the whole topic for new fields, and add them to the schema. Return whether the schema changed."""
        known = self.fields
        if "value" in self._undetected_parts:
            return False
        if self.is_inferred and known is not None:
            scan = self._scan_topic(**self.options, schema=known)._native
            self.widen(scan, self._scan_topic)
        elif self.has_fields and self.options["value_format"] != "json":
            with suppress(ValueError):
                scan = self.topic.scan(partitions=self.partitions, **self.options)._native.widened()
                self._note_registered_fields(scan)
        return self.fields != known

    def widen(self, scan: NativeScan, rescan: Callable[..., Scan]) -> None:
        """Widen the schema to cover every record of `scan`. `rescan` scans the same records with other options."""
        try:
            found = pa.ipc.read_schema(pa.py_buffer(scan.infer_keeping(self._fixed_fields or pa.schema([]))))
            self._widen_to_floats(found, rescan)
            self._merge_fields(found)
            self._warn_of_rounding(found)
        except ValueError as error:
            if self.fields is None:
                raise
            raise self._too_many_fields(str(error)) from error

    def _warn_of_rounding(self, found: pa.Schema) -> None:
        """Warn once per field that remains float64 even though float64 cannot represent all its values."""
        floats = {path for path, kind in leaf_types(self.fields or found).items() if kind == pa.float64()}
        for path, kind in leaf_types(found).items():
            if kind == pa.string() and path in floats and path not in self._warned_rounded_paths:
                self._warned_rounded_paths.add(path)
                problem = f"{'.'.join(path)} of {self.input.topic} has values that float64 cannot represent"
                advice = "Numeric values are rounded: give the input a schema with a decimal type"
                LOG.warning("pipeline %r: %s. %s", self.spec.name, problem, advice)

    def _widen_to_floats(self, found: pa.Schema, rescan: Callable[..., Scan]) -> None:
        """Widen integer fields that have a fractional value to float64, unless that would round an integer.

        The values must be read, because `found` reports a string type for a field that has both a fractional and an
        undecodable value.
        """
        if self.fields is None or self._fixed_fields is None or not self._accepts_fractions:
            return
        candidates = {path for path, kind in leaf_types(found).items() if kind in (pa.float64(), pa.string())}
        candidates &= {path for path, kind in leaf_types(self._fixed_fields).items() if kind == pa.int64()}
        # Never widen output keys, because floats are serialized and partitioned differently from integers.
        candidates -= {(source_of(self.input.options, key).removeprefix("value."),) for key in self.spec.key_names()}
        if not candidates:
            return

        fractional = set()
        for path, cells in self._leaf_values(retyped(self.fields, candidates, pa.float64()), rescan):
            if path in candidates and pc.any(pc.not_equal(cells, pc.floor(cells))).as_py():
                fractional.add(path)
        if not fractional:
            return

        # Search the topic for integers that a float64 cannot represent, and leave those fields unchanged.
        for path, cells in self._leaf_values(self.fields, self._scan_topic):
            if path in fractional and _has_inexact_integer(cells):
                fractional.remove(path)
            if not fractional:
                return

        self.fields = retyped(self.fields, fractional, pa.float64())
        self._fixed_fields = retyped(self._fixed_fields, fractional, pa.float64())
        names = sorted(map(".".join, fractional))
        LOG.info("pipeline %r found fractional values in %s: %s", self.spec.name, self.name, names)

    def _scan_topic(self, **options: Any) -> Scan:
        return self.topic._job_scan(partitions=self.partitions, **options)

    def _leaf_values(self, fields: pa.Schema, create_scan: Callable[..., Scan]) -> Iterator[tuple[Path, Any]]:
        """Yield the leaf values of a scan. Values that do not match `fields` are null."""
        scan = create_scan(**self.options | {"schema": fields, "errors": "null"})
        for batch in map(pa.record_batch, scan._native.batches(views=False, whole=True)):
            for name, column in zip(fields.names, column_names(fields.names), strict=True):
                yield from leaves(batch[column], (name,))

    def _merge_fields(self, found: pa.Schema) -> None:
        if not found.names:
            return
        if self.wanted_columns is not None:
            found = self._only_wanted(found, self.wanted_columns)
        found = self._as_read(found)

        known = self.fields
        if known is None or self._fixed_fields is None:
            self.fields = self._fixed_fields = found
        else:
            self.fields = self._extended_fields(known, found, self._fixed_fields)
        self._require_same_types(known, self.fields)
        self._warn_of_mixed_types(mixed_type_fields(known, found, self.fields))
        self.revision += 1

    def _as_read(self, found: pa.Schema) -> pa.Schema:
        """Adapt inferred fields to the query: times that it does not name stay text, and unread fields never warn."""
        if self._date_fields:
            known_types = {} if self.fields is None else leaf_types(self.fields)
            texts = set()
            for path, kind in leaf_types(found).items():
                stays_text = path[0].lower() not in self._date_fields or known_types.get(path) == pa.string()
                if pa.types.is_temporal(kind) and stays_text:
                    texts.add(path)
            found = retyped(found, texts, pa.string())
        fields = with_zone(found, self._zone)
        return pa.schema(field if self.spec.may_read(field.name) else field.remove_metadata() for field in fields)

    def _only_wanted(self, found: pa.Schema, wanted: set[str]) -> pa.Schema:
        kept = [field for field in found if field.name in wanted or f"value.{field.name}" in wanted]
        if isinstance(self.input, Table):
            # Reserve a table's key field. It is filled from the record key until a value contains it.
            key = source_of(self.input.options, self.input.key)
            if key not in (*RECORD_COLUMNS, *found.names) and "." not in key:
                kept.append(pa.field(key, pa.null()))

        # If no field is wanted, keep one so that the schema is not empty. A string field accepts any value.
        return pa.schema(kept or [found.field(0).with_type(pa.string())])

    def _extended_fields(self, known: pa.Schema, found: pa.Schema, fixed: pa.Schema) -> pa.Schema:
        """Return the `known` fields, extended and widened by the `found` ones, and log the changes."""
        both, reasons = grown(pa.struct(known), pa.struct(found), pa.struct(fixed))
        for name, reason in reasons.items():
            if self.spec.may_read(name):
                raise self._too_many_fields(reason)

        # Joining int64 and uint64 yields a decimal, which JSON scans do not support, so use a string.
        decimals = {path for path, kind in leaf_types(pa.schema(both)).items() if pa.types.is_decimal(kind)}
        fields = retyped(pa.schema(both), decimals, pa.string())
        if changed := [field.name for field in fields if field not in list(known)]:
            LOG.info("pipeline %r found new or wider columns in %s: %s", self.spec.name, self.name, changed[:10])
        return fields

    def _warn_of_mixed_types(self, names: set[str]) -> None:
        for name in sorted(filter(self.spec.may_read, names - self._warned_mixed_fields)):
            problem = f"{name} of {self.input.topic} can have several types, so it is compared and written as text"
            is_json = self.options["value_format"] == "json"
            quotes = "" if is_json else ', in which a string such as "5" may keep its quotes'
            LOG.warning("pipeline %r: %s%s: convert it in the query", self.spec.name, problem, quotes)
        self._warned_mixed_fields |= names

    def _require_same_types(self, known: pa.Schema | None, both: pa.Schema) -> None:
        """Raise if a field that the query may use becomes text, because that changes how it compares."""
        for name in sorted(became_text(known, both)) if known is not None else []:
            is_selected = self.wanted_columns is None or not self.wanted_columns.isdisjoint({name, f"value.{name}"})
            if is_selected and self.spec.may_read(name):
                problem = f"{name} of {self.input.topic} has values of a new type, so it would become text"
                advice = f"give input {self.name!r} a schema that declares it as a string"
                raise PipelineError(f"pipeline {self.spec.name!r} has stopped, because {problem}: {advice}")

    def _too_many_fields(self, reason: str) -> PipelineError:
        problem = f"pipeline {self.spec.name!r} cannot add the new fields of {self.input.topic}, because {reason}"
        return PipelineError(f"{problem}: give input {self.name!r} a schema with the fields that the query needs")

    def without_errors(self, table: pa.Table) -> pa.Table:
        """Drop the `error` column, and restore the field names that a scan without that column would use."""
        if self.options["errors"] != "column":
            return table

        table = table.drop_columns("error")
        if self.options["value_format"] != "json":
            return table.rename_columns(
                ["error" if column == "value.error" else column for column in table.column_names]
            )
        names = iter(self.field_columns().names)
        return table.rename_columns(
            [column if column in RECORD_COLUMNS else next(names) for column in table.column_names]
        )

    def with_known_fields(self, table: pa.Table) -> pa.Table:
        """Add the columns from other versions of the registered schema."""
        metadata = table.select([name for name in table.column_names if name in _METADATA_COLUMNS])
        # Concatenating with empty tables orders the columns, adds the missing ones and unifies their types.
        return concat([metadata.slice(0, 0), empty_table(self.field_columns()), table])

    def note_columns(self, scanned: pa.Schema, both: pa.Schema) -> None:
        """Check and remember `both`, the columns that `with_known_fields` returns for the `scanned` ones."""
        known = self.field_columns()
        self._require_same_types(known, both)
        self._warn_of_mixed_types(mixed_type_fields(known, scanned, both))

        # A field named like a metadata column is read as `value.NAME`, but is stored under its own name.
        unprefixed = {f"value.{name}": name for name in RECORD_COLUMNS}
        columns = [field for field in both if field.name not in _METADATA_COLUMNS]
        fields = pa.schema([field.with_name(unprefixed.get(field.name, field.name)) for field in columns])
        if fields and fields != self.fields:
            self.fields = fields
            self.revision += 1

    def _note_registered_fields(self, scan: NativeScan) -> None:
        table = self.without_errors(table_of(scan))
        self.note_columns(table.schema, self.with_known_fields(table).schema)

    def field_columns(self) -> pa.Schema:
        """Return the known value fields, renamed to their column names."""
        fields = list(self.fields or ())
        return pa.schema(map(pa.Field.with_name, fields, column_names([field.name for field in fields]), strict=True))


def search_all(schemas: Iterable[InputSchema]) -> bool:
    """Search every `rows` input for new fields, and return whether any schema changed.

    `table` inputs are skipped, because they are always read in full.
    """
    changes = [schema.search_for_fields() for schema in schemas if isinstance(schema.input, Rows)]
    return any(changes)
