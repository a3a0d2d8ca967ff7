"""Decodes a sink's micro-batch into one string per target column. No types are inferred."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import null
from strandline._input.batch import DELETED, Reason, decoding_errors, position_columns, with_column
from strandline._input.declared import EVENT_COLUMNS, OPERATION, RECORD_KEY, DeclaredInput, as_text
from strandline._input.job_input import UNLIMITED
from strandline._jobs.topics import RECORD_COLUMNS
from strandline._sql.tables import quoted
from strandline.scan import _formats as formats

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from strandline._input.batch import Batch
    from strandline._input.job_input import Budget, Scanned
    from strandline._input.specs import SinkSpec
    from strandline._jobs.cursor import InputCursor
    from strandline._jobs.topics import Ranges
    from strandline._strandline import NativeScan
    from strandline.scan import Scan

_NO_TEXT = null(pa.string())


class TableColumns(NamedTuple):
    """The columns of a sink's table."""

    # The table's name, quoted for its database.
    sql_name: str
    writable: list[str]
    generated: list[str]
    # The columns that may get a value other than null if an insert omits them.
    with_defaults: list[str]
    # Converts text to what the database accepts, and flags the rows for which that is impossible.
    convert: Callable[[pa.Table], pa.Table]
    quote: Callable[[str], str] = quoted


def _texts(column: pa.Array) -> pa.Array:
    if pa.types.is_timestamp(column.type):
        column = column.cast(pa.timestamp(column.type.unit))
    if pa.types.is_primitive(column.type) or column.type in (pa.string(), pa.large_string()):
        return column.cast(pa.string())
    return pa.array(map(as_text, column.to_pylist()), pa.string())


def with_formats(spec: SinkSpec, scan: Callable[..., Scan]) -> SinkSpec:
    """Return the spec with each "auto" format resolved from a micro-batch's records."""
    if spec.value_format == "auto" and (detected := formats.of_fields(scan, reads_all=True)):
        spec = replace(spec, value_format=detected)

    uses_keys = bool(spec.key) or "key" in (spec.columns or {}).values()
    if spec.key_format == "auto" and uses_keys and (detected := formats.of_auto(scan, "key")):
        spec = replace(spec, key_format="schema" if detected == "schema" else "text")
    return spec


def chosen_fields(spec: SinkSpec) -> dict[str, str]:
    """Return the value field of each column that `columns` names, excluding the columns that a scan adds."""
    event_columns = EVENT_COLUMNS if spec.value_format == "debezium" else ()
    fields = {}
    for name, source in (spec.columns or {}).items():
        field = source.removeprefix("value.")
        if source not in RECORD_COLUMNS and field.removeprefix("debezium.") not in event_columns:
            fields[name] = field
    return fields


class Reader(DeclaredInput):
    """Reads records as rows for the target table."""

    reads_text = True
    batch_rows = 8192

    def __init__(
        self,
        spec: SinkSpec,
        cursor: InputCursor,
        pause: Callable[[float], object],
        table: TableColumns,
        named_columns: Collection[str],
    ) -> None:
        """Create a reader for `columns`, or else for the key, the required fields and `named_columns`."""
        # JSON keys are read as text and parsed later.
        key_format = "text" if spec.key_format in ("auto", "json") else spec.key_format
        super().__init__(cursor, pause, replace(spec, key_format=key_format))
        self._value_format = "json" if spec.value_format == "auto" else spec.value_format
        self._table = table
        self._generated_columns = table.generated if spec.columns is None else []
        self._event_columns = EVENT_COLUMNS if self._has_events else ()

        # Omit the columns that no record has named, so that they keep their values and defaults.
        provided = {*named_columns, *spec.key, *self._required_fields, *self._event_columns}
        provided.update(f"debezium.{name}" for name in self._event_columns)
        given = spec.columns or {name: f"value.{name}" for name in table.writable if name in provided}
        # The record column or the field that each target column receives.
        self._record_columns = {name: source for name, source in given.items() if source in RECORD_COLUMNS}
        self._fields = {name: given[name].removeprefix("value.") for name in given if name not in self._record_columns}

    def read(self, ranges: Ranges, budget: Budget = UNLIMITED) -> Batch:
        """Decode records, and convert their text to what the table accepts."""
        records = self._records(ranges)
        fields = dict.fromkeys([*self._fields.values(), *self._generated_columns])
        declared = [name for name in fields if name.removeprefix("debezium.") not in self._event_columns]
        while True:
            scanned, rows = self._read_fields(records, ranges, budget, declared)
            # If the changed row has its own `op` field, a column with that name receives the field.
            shadowed = {*self._event_columns}.intersection(fields, scanned.undeclared_fields) - {*declared}
            if not shadowed:
                break
            declared += shadowed

        rows = self._validated(rows, records, self._fields)
        if pc.any(rows[DELETED]).as_py():
            for name in {*self._fields, *self._record_columns} - {*self._key}:
                rows = with_column(rows, name, pc.if_else(rows[DELETED], _NO_TEXT, rows[name]))
        return scanned.batch(self._table.convert(rows)).without_invalid()

    def _read_fields(
        self, records: NativeScan, ranges: Ranges, budget: Budget, declared: list[str]
    ) -> tuple[Scanned, pa.Table]:
        """Scan the `declared` fields as strings. Also return them under the names of the target's columns."""
        # An event's metadata has a prefix only if the row has a field with the same name.
        unprefixed = {f"debezium.{name}": name for name in self._event_columns if name not in declared}
        sources = {name: f"value.{unprefixed.get(field, field)}" for name, field in self._fields.items()}
        sources |= self._record_columns
        hidden = {RECORD_KEY: "key"} if self._key else {}
        if self._has_events:
            hidden[OPERATION] = "value.debezium.op" if "op" in declared else "value.op"

        selected = ["offset", *hidden.values(), *sources.values(), *(f"value.{name}" for name in declared)]
        # Unless the key is written to a column, only tombstone keys need to be valid text.
        is_raw = self._key_format == "text" and "key" not in sources.values()
        scan = self._decoding_scan(
            records,
            columns={name: f"record:{name}" if name in RECORD_COLUMNS else name for name in selected},
            schema=pa.schema([(name, pa.string()) for name in declared]),
            key_format="binary" if is_raw else self._key_format,
            value_format=self._value_format,
        )
        scanned = self._read_scan(scan.continued(), ranges, budget, may_widen=False)
        if self._has_events:
            scanned = scanned._replace(
                undeclared_fields=[name.removeprefix("after.") for name in scanned.undeclared_fields]
            )

        rows = scanned.rows
        columns = {name: _texts(rows[sources[name]]) for name in self._table.writable if name in sources}
        columns |= {name: rows[source] for name, source in hidden.items()}
        columns |= {DELETED: rows[DELETED], **position_columns(scan, rows)}
        return scanned, pa.table(columns | decoding_errors(rows["error"], Reason.UNDECODABLE))
