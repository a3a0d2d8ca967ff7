"""Converts the rows of a view or captured table to the columns of its Delta replica."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pyarrow as pa

from strandline._base.arrow import FALSE, TRUE, empty_table
from strandline._sql.tables import quoted
from strandline.errors import JobError
from strandline.export import _folders as folders
from strandline.export._delta_types import delta_schema, has_unsupported_date, storable_type
from strandline.export._keys import last_rows
from strandline.export._specs import DELETED

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._sql.table_values import Converter
    from strandline._sql.table_version import Changes, TableVersion
    from strandline._strandline import NativeScan
    from strandline.export._specs import ExportSpec

# A merge holds its rows in memory, so larger changes are written as a streaming snapshot.
MERGE_BYTES = 128 << 20


class TableRows:
    """Decodes one version of a table."""

    def __init__(self, spec: ExportSpec, version: TableVersion, converter: Converter) -> None:
        """Derive the Delta schema. Raises `ValueError` if `partition_by` does not match it."""
        self._spec = spec
        self._version = version
        self._converter = converter
        self._sources = list(dict.fromkeys(version.columns.values()))
        self._casts = {}
        for name in self._sources:
            sql_type = converter.sql_type(version.table, name)
            storable = storable_type(name, sql_type)
            is_text = version.table.schema.field(name).type == pa.string()
            if storable != str(sql_type) or (is_text and storable != "VARCHAR"):
                self._casts[name] = f"CAST(CAST({quoted(name)} AS {sql_type}) AS {storable})"
        self.schema = self._complete(empty_table(version.table.schema).select(self._sources)).schema

    def _typed(self, rows: pa.Table) -> pa.Table:
        """Convert source columns to Delta's types, under their target names."""
        rows = self._converter.convert(rows, self._casts)
        rows = rows.cast(delta_schema(rows.schema))
        columns = {target: source for target, source in self._version.columns.items() if source in rows.column_names}
        return rows.select(list(columns.values())).rename_columns(list(columns))

    def _complete(self, rows: pa.Table) -> pa.Table:
        rows = self._typed(rows)
        table = self._version.name
        for name in rows.column_names:
            if has_unsupported_date(rows.select([name])):
                problem = f"column {name!r} of {table} has an infinite date, or one outside Delta's years 1 to 9999"
                raise ValueError(f"{problem}: change the value, or exclude the column with columns=")
        rows = folders.with_time_parts(self._spec, rows)
        for _, reason in folders.misfits(self._spec, rows):
            advice = "change the value, or remove the column from partition_by"
            raise ValueError(f"a row of {table} cannot be partitioned, because {reason}: {advice}")
        return rows

    def batches(self, records: NativeScan) -> Iterator[pa.RecordBatch]:
        """Yield a row for each record."""
        version = self._version
        try:
            for batch in version.table.rows(version.cursor.topic, records, self._sources):
                yield from self._complete(pa.Table.from_batches([batch])).to_batches()
        except JobError as error:
            raise JobError(f"{self._spec.job.title} cannot continue: {error}") from None

    def for_merge(self, changes: Changes) -> pa.Table | None:
        """Return one row for each changed key, with the `DELETED` column; `None` if a snapshot is needed instead."""
        batches = []
        size = 0
        for batch in self.batches(changes.upserts):
            batches.append(batch)
            size += batch.nbytes
            if size > MERGE_BYTES:
                return None
        upserts = pa.Table.from_batches(batches, self.schema)
        upserts = upserts.append_column(DELETED, pa.repeat(FALSE, upserts.num_rows))
        if changes.deleted_keys is None:
            return upserts
        keys = self._converter.decode_keys(self._version.table, changes.deleted_keys)
        if keys is None:
            return None
        try:
            deletions = self._typed(keys)
        except ValueError:
            # The key was written under an intermediate schema.
            return None
        if has_unsupported_date(deletions):
            return None
        deletions = deletions.append_column(DELETED, pa.repeat(TRUE, deletions.num_rows))
        rows = pa.concat_tables([deletions, upserts], promote_options="default").select(upserts.column_names)
        # Record keys such as 1.0 and 1.00 decode to the same value, and then the upsert wins.
        return last_rows(rows, self._version.key)
