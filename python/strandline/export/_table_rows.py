"""Converts the rows of a view or captured table to the columns of its Delta replica."""

from __future__ import annotations

from bisect import bisect_left
from typing import TYPE_CHECKING

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import FALSE, TRUE, empty_table
from strandline._input.batch import DELETED
from strandline._input.keys import last_rows
from strandline._jobs.display import printable
from strandline._sql.tables import quoted
from strandline.errors import JobError
from strandline.export import _partitioning as partitioning
from strandline.export._delta_types import delta_schema, has_unsupported_date, storable_type

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._sql.table_values import Converter
    from strandline._sql.table_version import Changes, TableVersion
    from strandline._strandline import NativeScan
    from strandline.export._specs import ExportSpec

# A merge holds its rows in memory, so larger changes are written as a streaming snapshot.
MERGE_BYTES = 128 << 20


def _format_value(batch: pa.RecordBatch, column: str, index: int) -> str:
    """Format one value for an error message."""
    [row] = printable(pa.Table.from_batches([batch.select([column]).slice(index, 1)]))
    return f"{row[column]!s:.100}"


class TableRows:
    """Decodes one version of a table."""

    def __init__(self, spec: ExportSpec, version: TableVersion, converter: Converter) -> None:
        """Derive the Delta schema. Raises `ValueError` if `partition_by` does not match it."""
        self._spec = spec
        self._version = version
        self._converter = converter

        self._source_columns = list(dict.fromkeys(version.columns.values()))
        self._casts = {}
        for name in self._source_columns:
            sql_type = converter.sql_type(version.table, name)
            storable = storable_type(name, sql_type)
            is_text = version.table.schema.field(name).type == pa.string()
            # Cast a type that Delta cannot store, and a non-text type whose values are carried as text.
            if storable != str(sql_type) or (is_text and storable != "VARCHAR"):
                self._casts[name] = f"CAST(CAST({quoted(name)} AS {sql_type}) AS {storable})"

        no_rows = self._with_delta_types(empty_table(version.table.schema).select(self._source_columns))
        self.schema = partitioning.with_time_parts(spec, no_rows).schema

    def _with_delta_types(self, rows: pa.Table) -> pa.Table:
        """Convert source columns to Delta's types, under their target names."""
        rows = self._converter.convert(rows, self._casts)
        rows = rows.cast(delta_schema(rows.schema))
        columns = {target: source for target, source in self._version.columns.items() if source in rows.column_names}
        return rows.select(list(columns.values())).rename_columns(list(columns))

    def _storable_rows(self, batch: pa.RecordBatch) -> pa.Table:
        """Return the `_with_delta_types` rows of a view, or of a capture's text. Raises `JobError` or `ValueError`."""
        if (captured := self._version.table.captured) is not None:
            batch = captured.decode(batch)
        rows = self._with_delta_types(pa.Table.from_batches([batch]))
        if has_unsupported_date(rows):
            raise ValueError("Delta supports only the years 1 to 9999")
        return rows

    def _storage_problem(self, column: pa.RecordBatch) -> str | None:
        """Return why a value in this single-column batch cannot be stored, or `None` if all can."""
        try:
            self._storable_rows(column)
        except JobError:
            sql_type = self._converter.sql_type(self._version.table, column.schema.names[0])
            return f"{sql_type} cannot represent it exactly"
        except ValueError as error:
            return str(error)
        return None

    def _describe_row(self, batch: pa.RecordBatch, index: int) -> str:
        version = self._version
        key = [version.columns[name] for name in version.key]
        values = ", ".join(f"{name}={_format_value(batch, name, index)}" for name in key)
        return f"the row of {version.name} with {values}" if key else f"the row of {version.name}"

    def _check_column(self, batch: pa.RecordBatch, name: str) -> None:
        """Raise an error that identifies the first value of a column that cannot be stored, if there is one."""
        column = batch.select([name])
        if self._storage_problem(column) is None:
            return

        # Find the first invalid value by bisection: it ends the shortest prefix that cannot be stored.
        index = bisect_left(
            range(len(column)), True, key=lambda last: self._storage_problem(column[: last + 1]) is not None
        )

        version = self._version
        partition_sources = [part if isinstance(part, str) else part.column for part in self._spec.partition_by]
        required_columns = [version.columns.get(target) for target in [*version.key, *partition_sources]]
        advice = "Change the value in the source"
        if name not in required_columns:
            advice += ", convert the source column to text, or exclude the column with columns="
        value = f"column {name!r} is {_format_value(batch, name, index)} in {self._describe_row(batch, index)}"
        raise ValueError(f"{value}, and {self._storage_problem(column.slice(index, 1))}. {advice}") from None

    def _complete(self, batch: pa.RecordBatch) -> pa.Table:
        try:
            rows = self._storable_rows(batch)
        except JobError, ValueError:
            for name in self._source_columns:
                self._check_column(batch, name)
            raise

        rows = partitioning.with_time_parts(self._spec, rows)
        for is_invalid, reason in partitioning.misfits(self._spec, rows):
            row = self._describe_row(batch, pc.index(is_invalid, True).as_py())
            advice = "change the value, or remove the column from partition_by"
            raise ValueError(f"{row} cannot be partitioned, because {reason}: {advice}")
        return rows

    def batches(self, records: NativeScan) -> Iterator[pa.RecordBatch]:
        """Yield a row for each record."""
        table = self._version.table
        read = table.rows if table.captured is None else table.captured.texts
        for batch in read(self._version.cursor.topic, records, self._source_columns):
            yield from self._complete(batch).to_batches()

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
            deletions = self._with_delta_types(keys)
        except ValueError:
            # The key was written under an intermediate schema.
            return None
        if has_unsupported_date(deletions):
            return None

        deletions = deletions.append_column(DELETED, pa.repeat(TRUE, deletions.num_rows))
        rows = pa.concat_tables([deletions, upserts], promote_options="default").select(upserts.column_names)
        # Record keys such as 1.0 and 1.00 decode to the same value, and then the upsert wins.
        return last_rows(rows, self._version.key)
