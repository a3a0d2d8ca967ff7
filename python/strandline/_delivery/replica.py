"""The rules for replicating a view or captured table to a table in any database, which receives the values as text."""

from __future__ import annotations

import time
from abc import abstractmethod
from typing import TYPE_CHECKING

import pyarrow as pa

from strandline._delivery.target import Checkpoint, TableTarget
from strandline._jobs.display import newest_rows
from strandline._jobs.origins import failovers_in
from strandline._sql.table_values import Converter, text_of
from strandline._sql.table_version import Bookmark
from strandline._sql.tables import quoted
from strandline.errors import PipelineError

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._delivery.sink import BaseSinkRunner
    from strandline._sql.table_version import Changes, TableVersion


def bookmark_of(checkpoint: Checkpoint | None, digest: int | None) -> Bookmark | None:
    """Return the bookmark of a replica, unless it is new or was reset."""
    return None if checkpoint is None or digest is None else Bookmark(checkpoint.offsets, digest)


def checkpoint_at(version: TableVersion, offsets: dict[int, int] | None = None) -> Checkpoint:
    """Return a checkpoint at these offsets of the source's topic, by default at its beginning."""
    offsets = dict.fromkeys(version.ends, 0) if offsets is None else offsets
    return Checkpoint(version.table.topic, version.cursor.id_to_save, offsets, time.time())


class SinkReplica(TableTarget):
    """A database table. A subclass calls `apply` in the transaction of `write`."""

    def __init__(self, runner: BaseSinkRunner) -> None:
        """Create the target without sending a request."""
        self._runner = runner
        self._spec = runner.spec
        self._open_converter: Converter | None = None

    @abstractmethod
    def _written_columns(self) -> dict[str, bool]:
        """Return the columns that can be written, and whether each is a PostgreSQL array."""

    @abstractmethod
    def _delete_keys(self, version: TableVersion, keys: pa.Table) -> bool:
        """Delete the rows with these keys. Return `False` if a key does not match its column's type."""

    @abstractmethod
    def _write_rows(self, version: TableVersion, batches: Iterator[pa.Table], *, is_snapshot: bool) -> int:
        """Upsert rows, and return their number. A snapshot also deletes all other rows of the replica."""

    @property
    def _converter(self) -> Converter:
        """DuckDB, which is opened on first use, because a capture's events already contain text."""
        if self._open_converter is None:
            self._open_converter = Converter()
        return self._open_converter

    def close(self) -> None:
        """Close DuckDB."""
        if self._open_converter is not None:
            self._open_converter.close()

    def _error(self, problem: str, advice: str = "change the table or the source row") -> PipelineError:
        action = f"{self._runner.title} cannot write {self._spec.topic} to table {self._spec.table}"
        return PipelineError(f"{action}, because {problem}: {advice}")

    def _continues(self, version: TableVersion, saved: Checkpoint) -> bool:
        """Return whether a checkpoint is from the source's topic. Raise if this cluster has missed its failover."""
        if not version.cursor.lineage.continues(saved.topic_id):
            return False
        self._runner.check_site(version.cursor, f"table {self._spec.table}", failovers_in(saved.topic_id))
        return True

    def apply(self, version: TableVersion, changes: Changes | None, checkpoint: Checkpoint) -> None:
        """Apply the changes, or a snapshot if they are `None` or a deleted key has an earlier type."""
        deleted_count = 0
        if changes is not None and (keys := changes.deleted_keys) is not None:
            if version.table.captured is None:
                keys = self._converter.decode_keys(version.table, keys)
            if keys is not None and self._delete_keys(version, self._texts(version, keys)):
                deleted_count = keys.num_rows
            else:
                changes = None

        written = self._write_rows(version, self._batches(version, changes), is_snapshot=changes is None)
        read = written if changes is None else changes.record_count
        self._runner.count_on_commit(checkpoint, read=read, written=deleted_count + written)

    def _batches(self, version: TableVersion, changes: Changes | None) -> Iterator[pa.Table]:
        source = version.table
        read = source.rows if source.captured is None else source.captured.texts
        records = version.snapshot() if changes is None else changes.upserts
        for batch in read(version.cursor.topic, records, list(dict.fromkeys(version.columns.values()))):
            self._runner.pause(0)
            texts = self._texts(version, pa.Table.from_batches([batch]))
            yield texts
            self._runner.newest = newest_rows(texts)

    def _texts(self, version: TableVersion, rows: pa.Table) -> pa.Table:
        """Return source columns as text, under their target names."""
        columns = {}
        expressions = {}
        for name, is_array in self._written_columns().items():
            if (source := version.columns.get(name)) is None or source not in rows.column_names:
                continue
            columns[name] = rows[source]
            if version.table.captured is None:
                sql_type = self._converter.sql_type(version.table, source)
                expressions[name] = text_of(f"CAST({quoted(name)} AS {sql_type})", sql_type, is_array=is_array)

        texts = pa.Table.from_arrays(list(columns.values()), list(columns))
        return self._converter.convert(texts, expressions) if expressions else texts
