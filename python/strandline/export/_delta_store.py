"""Reads and commits to a Delta table on behalf of one export.

Each commit carries *marks*: application transactions named `strandline/NAME/MARK`, whose versions hold these values.
ORIGIN is the first id of the source topic.

| mark | value |
|---|---|
| `ORIGIN/PARTITION` | the offset before which the table has all records, or -1 after a clear |
| `ORIGIN/failovers` | how many failovers the topic had when those offsets were written |
| `contents` | a `Contents`. Tables written by earlier releases lack it |
| `digest` | `InputCursor.fingerprint` for a topic, or `Bookmark.digest` for a table |
| `payload` | for a topic, the same digest without timestamps, to recognize the same data on a new cluster |
| `end/PARTITION` | the offsets that `payload` refers to, under a name that does not depend on the origin |

A topic export's commit info also contains `strandline.epochs`: the leader epochs of its offsets, as JSON.

Crash: a commit is atomic, and contains both its rows and its marks. It uses the table handle that read the marks, so it
fails if another process has committed them in the meantime. A local commit is fsynced before the export continues.
"""

from __future__ import annotations

import enum
import json
import os
import re
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import deltalake
import pyarrow as pa
import pyarrow.compute as pc
from deltalake.exceptions import CommitFailedError, DeltaError, TableNotFoundError

from strandline._base.arrow import empty_table
from strandline._input.batch import DELETED
from strandline._sql.tables import quoted
from strandline.export._delta_large_rows import plan_overwrite
from strandline.export._delta_options import DeltaOptions
from strandline.export._delta_types import delta_schema
from strandline.export._durable import check_delta_log, create_directory, sync_delta_commit
from strandline.export._target import Overtaken, UnclassifiedFailure

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from strandline._jobs.cursor import SavedEpochs
    from strandline._jobs.origins import Lineage
    from strandline.export._specs import ExportSpec

# A merge rewrites every file that contains a changed row, so tables with a key use small files.
FILE_BYTES = 2 << 20
_FILE_SIZE_PROPERTY = "delta.targetFileSize"
_NO_OFFSET = -1
_DELETED_FLAG = "__strandline_deleted"
# The key in the commit info that names the export.
_AUTHOR = "strandline.export"
_EPOCHS = "strandline.epochs"
# The operations that change rows, as opposed to maintenance such as OPTIMIZE and VACUUM.
_ROW_CHANGE = re.compile("WRITE|DELETE|UPDATE|MERGE|RESTORE|TRUNCATE|COPY INTO|STREAMING UPDATE|.*REPLACE TABLE.*")
# The operations that can add or modify rows. A `CREATE TABLE` without a query adds none.
_ROW_WRITE = re.compile("WRITE|UPDATE|MERGE|RESTORE|COPY INTO|STREAMING UPDATE|CONVERT|CLONE|.* AS SELECT")
# deltalake raises many failed requests as a plain `DeltaError`, so only the message identifies them.
_FAILED_REQUEST = re.compile(r"Error performing|error sending request|HTTP error|Generic (S3|GCS|MicrosoftAzure) error")
_DENIED_REQUEST = re.compile("401 Unauthorized|403 Forbidden")
_ANSI_COLOR = re.compile(r"\x1b\[[0-9;]*m")
_CAUSE_SEPARATOR = re.compile(r"\n *↳ ")

Marks = dict[str, int]


class Contents(enum.IntEnum):
    """What the export last wrote to the table."""

    CLEARED = 0
    TOPIC = 1
    TABLE = 2


def marks_for(lineage: Lineage, offsets: Mapping[int, int], contents: Contents, digest: int) -> Marks:
    """Return the marks of a commit."""
    origin = lineage.ids[0]
    marks = {f"{origin}/{partition}": offset for partition, offset in offsets.items()}
    return marks | {f"{origin}/failovers": len(lineage.failovers), "contents": int(contents), "digest": digest}


def _one_line(message: str) -> str:
    """Undo deltalake's terminal formatting, which puts each cause on its own line after a colored arrow."""
    plain = _ANSI_COLOR.sub("", message)
    lines = _CAUSE_SEPARATOR.sub(": ", plain).strip().splitlines()
    return " ".join(line.strip() for line in lines)


class DeltaStore:
    """A Delta table, which may not exist yet."""

    def __init__(self, spec: ExportSpec) -> None:
        """Open the table."""
        self._spec = spec
        self._options = DeltaOptions(spec.target if spec.is_in_cloud else None, spec.storage_options)
        self._table = self._open()
        # The marks read or written so far, which the next commit assumes are unchanged.
        self._marks: dict[str, int | None] = {}
        # The leader epochs of the offsets in the next commit.
        self.epochs_to_save: SavedEpochs | None = None

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        """Translate deltalake's errors into the exception types that determine whether a run retries."""
        try:
            yield
        except (DeltaError, OSError) as error:
            message = _one_line(str(error))
            if _DENIED_REQUEST.search(message):
                raise UnclassifiedFailure(message) from error
            if self._spec.is_in_cloud and (type(error) is OSError or _FAILED_REQUEST.search(message)):
                raise ConnectionError(message) from error
            if isinstance(error, CommitFailedError):
                raise Overtaken(message) from error
            raise UnclassifiedFailure(message) from error

    def _open(self) -> deltalake.DeltaTable | None:
        if not self._spec.is_in_cloud and not os.path.exists(self._spec.target):
            return None
        try:
            with self._translate_errors(), suppress(TableNotFoundError):
                return deltalake.DeltaTable(self._spec.target, storage_options=self._options.current())
        except UnclassifiedFailure:
            if not self._spec.is_in_cloud:
                check_delta_log(Path(self._spec.target))
            raise
        return None

    def sync(self) -> None:
        """Make the last commit of a local table durable. Raise if a power loss has damaged it."""
        if self._table is not None and not self._spec.is_in_cloud:
            sync_delta_commit(Path(self._spec.target), self._table.version())

    def _id_and_version(self) -> tuple[object, int] | None:
        return None if self._table is None else (self._table.metadata().id, self._table.version())

    def reopen(self) -> bool:
        """Pick up other tools' commits and renewed credentials. Return whether the table has changed.

        Raises `Overtaken` if the export's own marks have changed.
        """
        known_version = self._id_and_version()
        self._table = self._open()
        if self._id_and_version() == known_version:
            return False
        self._check_marks()
        return True

    def _check_marks(self) -> None:
        expected = self._marks
        self._marks = {}
        if any(self.mark(name) != value for name, value in expected.items()):
            raise Overtaken(f"another process has replaced or written table {self._spec.target}")

    @property
    def exists(self) -> bool:
        """Whether the table exists."""
        return self._table is not None

    @property
    def version(self) -> int | None:
        """The table's version, if it exists."""
        return None if self._table is None else self._table.version()

    @property
    def has_rows(self) -> bool:
        """Whether the table has any data file."""
        with self._translate_errors():
            return self._table is not None and bool(self._table.file_uris())

    @property
    def schema(self) -> pa.Schema:
        """The table's columns."""
        return pa.schema([]) if self._table is None else delta_schema(pa.schema(self._table.schema().to_arrow()))

    @property
    def partition_columns(self) -> list[str]:
        """The table's partition columns."""
        return [] if self._table is None else self._table.metadata().partition_columns

    def _transaction_app_id(self, mark: str) -> str:
        return f"strandline/{self._spec.name}/{mark}"

    def mark(self, name: str) -> int | None:
        """Return the value of a mark, or `None` if it is not set."""
        if name not in self._marks:
            with self._translate_errors():
                table = self._table
                self._marks[name] = None if table is None else table.transaction_version(self._transaction_app_id(name))
        return self._marks[name]

    def offsets(self, lineage: Lineage, partitions: Iterable[int]) -> dict[int, int]:
        """Return the offsets that the table stores for a topic."""
        offsets: dict[int, int] = {}
        if self.mark("contents") == Contents.CLEARED:
            return offsets

        for partition in partitions:
            offset = self.mark(f"{lineage.ids[0]}/{partition}")
            if offset is not None and offset != _NO_OFFSET:
                offsets[partition] = offset
        return offsets

    def failovers(self, lineage: Lineage) -> int:
        """Return the topic's failover count at the last commit, or its current count if there was no commit."""
        saved = self.mark(f"{lineage.ids[0]}/failovers")
        return len(lineage.failovers) if saved is None else saved

    def saved_epochs(self) -> SavedEpochs | None:
        """Return the leader epochs in this export's last commit, if the table's history still contains them."""
        if self._table is None or self.mark("contents") != Contents.TOPIC:
            return None

        with self._translate_errors():
            for commit in self._table.history():
                if commit.get(_AUTHOR) == self._spec.name:
                    epochs: SavedEpochs | None = json.loads(commit.get(_EPOCHS, "null"))
                    return epochs
        return None

    def foreign_change(self, *, ignore_exports: bool) -> str | None:
        """Describe a commit by another writer that changed rows after this export's last commit, if there is one."""
        if self._table is None or self.mark("contents") is None:
            return None

        with self._translate_errors():
            # The history is read lazily, newest first.
            for commit in self._table.history():
                if commit.get(_AUTHOR) == self._spec.name:
                    break
                is_ignored = ignore_exports and _AUTHOR in commit
                if not is_ignored and _ROW_CHANGE.fullmatch(commit.get("operation", "")):
                    operation = f"{commit['operation']} in version {commit['version']}"
                    return f"another writer changed {self._spec.target} ({operation})"
        return None

    def may_have_foreign_rows(self) -> bool:
        """Return whether the table has rows, and its history does not prove that this export wrote all of them."""
        if self._table is None or not self.has_rows:
            return False

        # Walk the history from newest to oldest. A RESTORE undoes the commits after the version that it restores.
        last_relevant_version = self._table.version()
        with self._translate_errors():
            for commit in self._table.history():
                if commit["version"] > last_relevant_version:
                    continue

                parameters = commit.get("operationParameters", {})
                if commit.get(_AUTHOR) == self._spec.name:
                    if parameters.get("mode") == "Overwrite" and not parameters.get("predicate"):
                        # This export replaced all rows, so earlier commits do not matter.
                        return False
                elif commit.get("operation") == "RESTORE" and parameters.get("version") is not None:
                    last_relevant_version = int(parameters["version"])
                elif _writes_rows(commit):
                    return True

                if commit["version"] == 0:
                    return False

        # Log retention has deleted the first commits.
        return True

    def _commit_properties(self, marks: Marks, **options: Any) -> deltalake.CommitProperties:
        transactions = [deltalake.Transaction(self._transaction_app_id(name), value) for name, value in marks.items()]
        commit_info = {_AUTHOR: self._spec.name}
        if self.epochs_to_save is not None:
            commit_info[_EPOCHS] = json.dumps(self.epochs_to_save)
        return deltalake.CommitProperties(custom_metadata=commit_info, app_transactions=transactions, **options)

    def _write(self, rows: pa.Table | pa.RecordBatchReader, marks: Marks, **options: Any) -> None:
        assert self._table is not None
        with self._translate_errors():
            deltalake.write_deltalake(self._table, rows, commit_properties=self._commit_properties(marks), **options)
        self.sync()
        self._marks.update(marks)

    def append(self, rows: pa.Table | None, marks: Marks) -> None:
        """Append rows, adding any new columns. Without rows, commit only the marks."""
        self._write(empty_table(self.schema) if rows is None else rows, marks, mode="append", schema_mode="merge")

    def replace(self, schema: pa.Schema, batches: Iterable[pa.RecordBatch], marks: Marks, *, is_keyed: bool) -> None:
        """Create the table, or replace its rows, columns and partitioning, in one streaming commit.

        `marks` holds the export's offsets and digests, which are stored in the same commit.
        """
        failures: list[Exception] = []

        def stream() -> Iterator[pa.RecordBatch]:
            try:
                yield from batches
            except Exception as error:
                failures.append(error)
                raise

        rows = pa.RecordBatchReader.from_batches(schema, stream())
        properties = {_FILE_SIZE_PROPERTY: str(FILE_BYTES)} if is_keyed else {}

        try:
            if self._table is None:
                self._create(rows, marks, properties)
                return
            if is_keyed and _FILE_SIZE_PROPERTY not in self._table.metadata().configuration:
                with self._translate_errors():
                    self._table.alter.set_table_properties(properties)
                self.sync()
                self._check_marks()
            self._write(
                rows, marks, mode="overwrite", schema_mode="overwrite", partition_by=self._spec.partition_columns
            )
        except Exception:
            # deltalake reports an error from the stream only as text.
            if failures:
                raise failures[0] from failures[0].__cause__
            raise

    def _create(self, rows: pa.RecordBatchReader, marks: Marks, properties: dict[str, str]) -> None:
        if not self._spec.is_in_cloud:
            create_directory(Path(self._spec.target))
        with self._translate_errors():
            deltalake.write_deltalake(
                self._spec.target,
                rows,
                mode="error",
                partition_by=self._spec.partition_columns or None,
                configuration=properties,
                storage_options=self._options.current(),
                # A retry would append the rows to a table that another process has just created.
                commit_properties=self._commit_properties(marks, max_commit_retries=0),
            )
        self._marks.update(marks)
        self.reopen()
        self.sync()

    def merge(self, rows: pa.Table, key: list[str], marks: Marks) -> None:
        """Upsert rows with distinct keys, and delete those whose `DELETED` column is true."""
        assert self._table is not None
        version = self._table.version()

        with self._translate_errors():
            # A merge keeps all scanned rows in memory, so a table with large rows is overwritten by predicate.
            overwrite = plan_overwrite(self._table, rows, key)
        if overwrite is None:
            self._execute_merge(rows, key, marks)
            self.sync()
        else:
            upserts = rows.filter(pc.invert(rows[DELETED])).drop_columns(DELETED)
            self._write(upserts, marks, mode="overwrite", schema_mode="merge", **overwrite._asdict())

        if self._table.version() == version:
            # A merge that changes no row commits nothing.
            self.append(None, marks)
        self._marks.update(marks)

    def _execute_merge(self, rows: pa.Table, key: list[str], marks: Marks) -> None:
        """Run a Delta MERGE on `key`, and store the export's offsets and digests (`marks`) in the same commit."""
        assert self._table is not None
        predicate = " AND ".join(_join_condition(name, rows[name]) for name in key)

        with self._translate_errors():
            merge = self._table.merge(
                rows.rename_columns({DELETED: _DELETED_FLAG}),
                predicate,
                source_alias="source",
                target_alias="target",
                merge_schema=True,
                streamed_exec=False,
                commit_properties=self._commit_properties(marks),
            )
            columns = {quoted(name): f"source.{quoted(name)}" for name in rows.column_names if name != DELETED}
            merge = merge.when_matched_delete(f"source.{_DELETED_FLAG}")
            merge = merge.when_matched_update(columns)
            merge.when_not_matched_insert(columns, f"NOT source.{_DELETED_FLAG}").execute()

    def clear(self, lineage: Lineage | None, partitions: Iterable[int]) -> None:
        """Delete all rows, and clear the topic's offsets in the same commit."""
        if self._table is None:
            return

        marks = {"contents": int(Contents.CLEARED)}
        if lineage is not None:
            marks = marks_for(lineage, dict.fromkeys(partitions, _NO_OFFSET), Contents.CLEARED, 0)
        self._write(empty_table(self.schema), marks, mode="overwrite", schema_mode="merge")


def _writes_rows(commit: Mapping[str, Any]) -> bool:
    """Return whether an entry of a table's history may have added or modified rows."""
    is_empty = commit.get("operationMetrics", {}).get("num_added_rows") == 0
    return not is_empty and _ROW_WRITE.fullmatch(commit.get("operation", "WRITE")) is not None


def _join_condition(name: str, values: pa.ChunkedArray) -> str:
    """Return the join condition for one key column.

    With `=`, deltalake prunes files using statistics, which omit nulls and NaN and round long decimals.
    """
    data_type = values.type
    has_exact_statistics = (
        pa.types.is_integer(data_type) or pa.types.is_string(data_type) or pa.types.is_temporal(data_type)
    )
    operator = "=" if has_exact_statistics and not values.null_count else "IS NOT DISTINCT FROM"
    return f"(target.{quoted(name)} {operator} source.{quoted(name)})"
