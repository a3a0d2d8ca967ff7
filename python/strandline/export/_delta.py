"""Writes a step to a Delta table, in one commit with its offsets.

The offset of each partition is the version of the application transaction `strandline/NAME/ORIGIN/PARTITION`, where
ORIGIN is the first id of the topic. So the table itself says where the export continues. The version of
`strandline/NAME/ORIGIN/failovers` is the number of failovers that the topic had when those offsets were written.

Crash: a commit has its rows and its offsets, or does not exist. Each commit goes through the handle that has read the
offsets, and then fails if another process has committed these transactions meanwhile. A write by path does not check.
"""

from __future__ import annotations

import os
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any

import deltalake
import pyarrow as pa
from deltalake.exceptions import CommitFailedError, DeltaError, TableNotFoundError

from strandline._jobs.origins import Lineage
from strandline._strandline import _json_rows
from strandline.export import _columns as columns
from strandline.export._files import files_of
from strandline.export._specs import DELETED, OWN, PARTITION, TIMESTAMP, from_saved
from strandline.export._target import Overtaken, Target, visible
from strandline.scan._last_rows import last_of_each_key
from strandline.scan._selection import runs

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from strandline.export._specs import ExportSpec, ExportState

# The version of a transaction whose rows were cleared.
_NO_OFFSET = -1
_FAILOVERS = "failovers"
_MARKER = "__strandline_deleted"
_NO_TOPIC = Lineage(("",))
_WIDER = {pa.uint8(): pa.int16(), pa.uint16(): pa.int32(), pa.uint32(): pa.int64(), pa.uint64(): pa.decimal128(20, 0)}


def delta_type(column: str, kind: pa.DataType) -> pa.DataType:
    """Return the type of Delta that keeps each value of a type, or raise `ValueError`."""
    types = pa.types
    if types.is_struct(kind):
        return pa.struct([(field.name, delta_type(column, field.type)) for field in kind])
    if types.is_map(kind):
        return pa.map_(delta_type(column, kind.key_type), delta_type(column, kind.item_type))
    if types.is_list(kind) or types.is_large_list(kind) or types.is_fixed_size_list(kind):
        return pa.list_(delta_type(column, kind.value_type))
    if types.is_dictionary(kind):
        return delta_type(column, kind.value_type)
    if types.is_timestamp(kind) and kind.unit != "ns":
        return pa.timestamp("us", kind.tz and "UTC")
    if types.is_string(kind) or types.is_large_string(kind):
        return pa.string()
    if types.is_binary(kind) or types.is_large_binary(kind) or types.is_fixed_size_binary(kind):
        return pa.binary()
    if types.is_date(kind):
        return pa.date32()
    is_plain = types.is_signed_integer(kind) or kind in (pa.bool_(), pa.float32(), pa.float64())
    if is_plain or types.is_decimal128(kind) or kind in _WIDER:
        return _WIDER.get(kind, kind)
    advice = 'pa.timestamp("us")' if types.is_timestamp(kind) else "text or a number"
    raise ValueError(f"column {column!r} has the type {kind}, which Delta cannot keep: declare it as {advice}")


def _delta_schema(schema: pa.Schema) -> pa.Schema:
    return pa.schema([(field.name, delta_type(field.name, field.type)) for field in schema])


def _options(spec: ExportSpec) -> dict[str, str] | None:
    """Return the options of the store as `deltalake` takes them."""
    if not spec.is_in_cloud:
        return None
    options = {name.lower(): value for name, value in spec.storage_options.items() if name != "machine_identity"}
    if spec.target.startswith("s3"):
        known = {name.lower(): value for name, value in os.environ.items() if name.startswith("AWS_")} | options
        if any("endpoint" in name and value.startswith("http://") for name, value in known.items()):
            options["aws_allow_http"] = "true"
        # Without a region, the library would ask the metadata service of the machine for one.
        if not any(name.endswith("region") for name in known):
            options["aws_region"] = "us-east-1"
    return options


class DeltaTarget(Target):
    """A Delta table."""

    def __init__(self, spec: ExportSpec, pause: Callable[[float], object]) -> None:
        """Create it; sends no request."""
        super().__init__(spec, pause)
        # This refuses a store without keys, as for Parquet files.
        files_of(spec)
        self._table: deltalake.DeltaTable | None = None
        self._lineage = _NO_TOPIC

    @contextmanager
    def _explained(self) -> Iterator[None]:
        """Raise the errors of the library as those that a run knows."""
        try:
            yield
        except CommitFailedError as error:
            raise Overtaken(str(error)) from error
        except DeltaError as error:
            raise ValueError(f"it cannot use table {self.spec.target}: {error}") from error

    def _open(self) -> deltalake.DeltaTable | None:
        if not self.spec.is_in_cloud and not os.path.exists(self.spec.target):
            return None
        with self._explained(), suppress(TableNotFoundError):
            return deltalake.DeltaTable(self.spec.target, storage_options=_options(self.spec))
        return None

    def check_access(self) -> None:
        """Open the table, if it exists."""
        self._open()

    def _application(self, suffix: int | str) -> str:
        return f"strandline/{self.spec.name}/{self._lineage.ids[0]}/{suffix}"

    def _saved_failovers(self) -> int:
        """Return how many failovers the topic had at the table's last commit; without one, as many as it has now."""
        version = None if self._table is None else self._table.transaction_version(self._application(_FAILOVERS))
        return len(self._lineage.failovers) if version is None else version

    def _written(self, table: deltalake.DeltaTable | None, partitions: list[int]) -> dict[int, int]:
        """Return the offsets that a table has."""
        offsets = {}
        for partition in partitions if table is not None else ():
            version = table.transaction_version(self._application(partition))  # type: ignore[union-attr]
            if version is not None and version != _NO_OFFSET:
                offsets[partition] = version
        return offsets

    def positions(self, state: ExportState, lineage: Lineage, partitions: list[int]) -> dict[int, int]:
        """Return the offsets that the table has, and for other partitions the start."""
        self._lineage = lineage
        self._table = self._open()
        positions = from_saved(state["first"])
        # The site that was left may have created the table after this one had saved its state.
        written_id = lineage.id_after(self._saved_failovers())
        for partition, offset in self._written(self._table, partitions).items():
            positions[partition] = lineage.rewound(written_id, partition, offset)
        return positions

    def resume(self, state: ExportState, lineage: Lineage, partitions: list[int]) -> dict[int, int]:
        """Return the offsets that the table has. After a failover they are set back in the table first."""
        saved = self.positions(state, lineage, partitions)
        lineage.check_failovers(self.spec.job, self.spec.target, self._saved_failovers())
        state["unfinished"] = None
        if self._table is not None and (known := self._table.metadata().partition_columns) != self.spec.folder_names:
            raise ValueError(f"table {self.spec.target} is partitioned by {known}: give partition_by the same columns")
        positions = {at: lineage.rewound(state["id"], at, offset) for at, offset in saved.items()}
        if positions != saved or self._saved_failovers() < len(lineage.failovers):
            self.write(None, state, positions)
        return positions

    def _schema(self) -> pa.Schema:
        return pa.schema([]) if self._table is None else _delta_schema(pa.schema(self._table.schema().to_arrow()))

    def prepared(self, rows: pa.Table, state: ExportState) -> pa.Table:
        """Return rows in the types of the table. With a key, they are the last of each key, and have `DELETED`."""
        if self.spec.key:
            rows = _last_of_each_key(rows, self.spec.key)
        shown = visible(rows)
        shown = shown.cast(_delta_schema(shown.schema))
        known = self._schema()
        if self.spec.schema is not None:
            # Other columns of the table keep their values.
            known = pa.schema([field for field in known if field.name in shown.column_names])
        shown = columns.continued(known, shown)
        return shown.append_column(DELETED, rows[DELETED]) if self.spec.key else shown

    def write(self, rows: pa.Table | None, state: ExportState, ends: dict[int, int]) -> None:
        """Append or merge the rows, with the offsets after them."""
        if self._table is None and rows is None:
            return
        with self._explained():
            table = self._table or self._create(visible(rows).schema, list(ends))
            if rows is not None and self.spec.key:
                self._merge(table, rows, ends)
            elif rows is not None:
                self._append(table, rows, ends)
            # A merge that changes no row may commit nothing.
            if rows is None or (self.spec.key and self._written(table, list(ends)) != ends):
                self._append(table, self._schema().empty_table(), ends)

    def _create(self, schema: pa.Schema, partitions: list[int]) -> deltalake.DeltaTable:
        """Create the table without rows, so that its first rows go through a handle too."""
        spec = self.spec
        options: dict[str, Any] = {"partition_by": spec.folder_names or None, "storage_options": _options(spec)}
        deltalake.DeltaTable.create(spec.target, schema, mode="ignore", **options)
        table = self._open()
        if table is None or self._written(table, partitions):
            raise Overtaken(f"another process has created table {spec.target}")
        self._table = table
        return table

    def _with_offsets(self, offsets: dict[int, int]) -> deltalake.CommitProperties:
        transactions = [deltalake.Transaction(self._application(at), offset) for at, offset in offsets.items()]
        transactions.append(deltalake.Transaction(self._application(_FAILOVERS), len(self._lineage.failovers)))
        return deltalake.CommitProperties(app_transactions=transactions)

    def _append(self, table: deltalake.DeltaTable, rows: pa.Table, ends: dict[int, int]) -> None:
        properties = self._with_offsets(ends)
        deltalake.write_deltalake(table, rows, mode="append", schema_mode="merge", commit_properties=properties)

    def _merge(self, table: deltalake.DeltaTable, rows: pa.Table, ends: dict[int, int]) -> None:
        conditions = []
        for name in self.spec.key:
            column = '"' + name.replace('"', '""') + '"'
            conditions.append(f"(target.{column} = source.{column})")
        merge = table.merge(
            rows.rename_columns({DELETED: _MARKER}),
            " AND ".join(conditions),
            source_alias="source",
            target_alias="target",
            merge_schema=True,
            streamed_exec=False,
            commit_properties=self._with_offsets(ends),
        )
        merge = merge.when_matched_delete(f"source.{_MARKER}")
        merge = merge.when_matched_update_all(except_cols=[_MARKER])
        merge.when_not_matched_insert_all(f"NOT source.{_MARKER}", except_cols=[_MARKER]).execute()

    def clear(self, lineage: Lineage | None, partitions: list[int]) -> None:
        """Delete all rows of the table, and its offsets in the same commit."""
        self._lineage = lineage or _NO_TOPIC
        self._table = self._open()
        if self._table is not None:
            properties = self._with_offsets(dict.fromkeys(partitions, _NO_OFFSET))
            rows = self._schema().empty_table()
            options: dict[str, Any] = {"mode": "overwrite", "schema_mode": "merge", "commit_properties": properties}
            with self._explained():
                deltalake.write_deltalake(self._table, rows, **options)


def _last_of_each_key(rows: pa.Table, key: list[str]) -> pa.Table:
    """Return the last row of each key by the rule of `Topic.latest`, but with the tombstones."""
    identity = OWN + "key"
    rows = rows.append_column(identity, pa.record_batch(_json_rows(rows.select(key)))[0])
    parts = [rows[start:end] for _, start, end in runs(rows[PARTITION])]
    rows = pa.concat_tables(last_of_each_key(part, part[identity]) for part in parts)
    if len(parts) > 1:
        rows = rows.sort_by([(TIMESTAMP, "ascending"), (PARTITION, "ascending")])
        rows = last_of_each_key(rows, rows[identity])
    return rows
