"""Writes a micro-batch as Parquet files, one per partition directory.

Files are named `NAME-STEP.parquet` or `NAME-STEP-HASH.parquet`, where STEP is the micro-batch number. HASH is a hash of
the directory path, because case-insensitive file systems merge paths that differ only in case. After N failovers,
micro-batch numbers start at N * `MICRO_BATCHES_PER_FAILOVER`. File names therefore reveal the last failover, and a run
that continues at the old site never reuses a file name from the new site.

Crash: a micro-batch's offsets are checkpointed before its first file is written, and it stays marked as unfinished
until its last file is written. On startup, an unfinished micro-batch is repeated. The same rows get the same file
names, so neither the repeat nor a superseded process that keeps writing creates duplicates.
"""

from __future__ import annotations

import re
import zlib
from typing import TYPE_CHECKING, Any

import pyarrow as pa
from pyarrow import parquet

from strandline._input.batch import visible
from strandline._input.column_types import continued, decode_schema
from strandline._jobs.cursor import from_saved
from strandline.export import _partitioning as partitioning
from strandline.export._files import LocalFiles, files_of
from strandline.export._specs import MICRO_BATCHES_PER_FAILOVER
from strandline.export._target import Target

if TYPE_CHECKING:
    from strandline._jobs.cursor import InputCursor
    from strandline._jobs.origins import Lineage
    from strandline._jobs.runner import BaseRunner
    from strandline.export._specs import ExportSpec, ExportState
    from strandline.export._target import Startup

# Ten digits starting with 0 or, after a failover, the failover count followed by ten digits starting with 00. Requiring
# the zeros excludes a user's file that is named after a date or a Unix time, such as `sales-1700000000.parquet`.
_MICRO_BATCH_NUMBER = r"0\d{9}|[1-9]\d?00\d{8}"


class ParquetTarget(Target):
    """A directory of Parquet files."""

    def __init__(self, spec: ExportSpec, runner: BaseRunner[Any]) -> None:
        """Create the target without sending a request."""
        super().__init__(spec, runner)
        self._files = files_of(spec)
        stem = rf"{re.escape(spec.name)}-(?P<number>{_MICRO_BATCH_NUMBER})"
        self._own_file_pattern = re.compile(rf"(?P<path>(?:[^/=]+=[^/]*/)+)?{stem}(?(path)-[0-9a-f]{{8}})\.parquet")

    def _micro_batches_of_files(self, names: list[str]) -> dict[str, int]:
        """Map each file that belongs to this export to its micro-batch number."""
        batch_numbers = {}
        for name in names:
            match = self._own_file_pattern.fullmatch(name)
            if match is not None and self._is_parquet(name):
                batch_numbers[name] = int(match["number"])
        return batch_numbers

    def _is_parquet(self, name: str) -> bool:
        """Check the contents of a local file. In an object store, that would cost a request for each file."""
        return not isinstance(self._files, LocalFiles) or self._files.is_parquet(name)

    def positions(self, state: ExportState, lineage: Lineage, partitions: list[int]) -> dict[int, int]:
        """Return the end offsets of the last finished micro-batch."""
        return from_saved(state.get("unfinished") or state["offsets"])

    def resume(self, state: ExportState, cursor: InputCursor, startup: Startup) -> None:
        """Resume after the last finished micro-batch, unless the directory contains files from a later one."""
        spec = self.spec
        names = self._files.names()
        batch_numbers = self._micro_batches_of_files(names)
        last_file = max(batch_numbers, key=batch_numbers.__getitem__, default="")
        last_micro_batch = batch_numbers.get(last_file, 0)

        # Micro-batch numbers jump at each failover, so a file's name shows how many failovers preceded it.
        cursor.lineage.check_failovers(spec.job, spec.target, last_micro_batch // MICRO_BATCHES_PER_FAILOVER)
        # `step` is the checkpoint's last micro-batch number, and "position" means a start after `reset(start=...)`.
        if last_micro_batch > state["step"] and (cursor.has_failed_over or startup == "position"):
            # The user has chosen to keep these files, or the other site wrote them after the checkpoint was copied.
            state["step"] = last_micro_batch
            state["unfinished"] = None
        elif last_micro_batch > state["step"]:
            # If the log has lost records too, restarting at the checkpoint would skip the records that replaced them.
            cursor.check_epochs(self.positions(state, cursor.lineage, []))
            cause = f"its checkpoint ends at micro-batch {state['step']}" if state["step"] else "it has no checkpoint"
            restart = from_saved(state["offsets"]) if state["step"] else "earliest"
            raise self.would_duplicate(f"{spec.target} contains the export's file {last_file}, but {cause}", restart)
        elif not batch_numbers and state["fields"] and state["target"] != spec.target:
            problem = f"it has written to {state['target']}, and {spec.target} has none of its files"
            raise ValueError(f"{problem}: move the files there, or call reset() to write all rows again")

        if startup in ("new", "reset") and any(name.endswith(".parquet") for name in names):
            if startup == "new":
                self.reject_foreign_rows()
            self.warn_of_existing_rows()
        self._count_files(state, batch_numbers)
        cursor.positions = cursor.rewound(self.positions(state, cursor.lineage, []))

    def _count_files(self, state: ExportState, batch_numbers: dict[str, int]) -> None:
        """Warn once if exported files are missing. Another tool may have compacted or expired them."""
        is_finished = state["unfinished"] is None
        file_count = sum(is_finished or batch_number < state["step"] for batch_number in batch_numbers.values())
        # A checkpoint without a file count only tells us whether at least one file was written.
        expected_count = state.get("files", 1 if state["fields"] and is_finished else 0)
        if file_count < expected_count:
            problem = f"found that {self.spec.target} lacks files it had exported ({file_count:,} remain)"
            self.runner.log_once("behind", f"{problem}. If that was not intended, {self.rebuild_advice()}")
        state["files"] = file_count

    def has_exported_rows(self, cursor: InputCursor) -> bool:
        """Return whether the target contains rows that this export has written."""
        return bool(self._micro_batches_of_files(self._files.names()))

    def columns(self, state: ExportState) -> pa.Schema:
        """Return the columns of the files written so far."""
        return decode_schema(state["fields"])

    def prepared(self, rows: pa.Table, state: ExportState) -> pa.Table:
        """Conform rows to the columns and types of the files written so far."""
        known = self.columns(state)
        if self.spec.schema is not None:
            # Omit columns that were removed from the declared schema. Without a declared schema, missing columns are
            # kept, because records written with other registry schema versions may still contain them.
            known = pa.schema([field for field in known if field.name in rows.column_names])
        rows = continued(known, visible(rows), self.relocation_advice)

        # Fail on a type that Parquet does not support before the micro-batch is checkpointed.
        parquet.write_table(rows.slice(0, 0), pa.MockOutputStream())
        return rows

    def write(self, rows: pa.Table | None, state: ExportState, cursor: InputCursor, ends: dict[int, int]) -> None:
        """Write one file per partition directory."""
        if rows is None:
            return
        for path, part in partitioning.by_directory(self.spec, rows, hive_paths=state.get("hive_paths", False)):
            self.runner.pause(0)
            name = f"{self.spec.name}-{state['step']:010}"
            if path:
                name += f"-{zlib.crc32('/'.join(path).encode()):08x}"

            content = pa.BufferOutputStream()
            parquet.write_table(part, content)
            self._files.put("/".join([*path, f"{name}.parquet"]), content.getvalue().to_pybytes())
            state["files"] += 1

    def clear(self, lineage: Lineage | None, partitions: list[int]) -> None:
        """Delete the files that belong to this export."""
        for name in self._micro_batches_of_files(self._files.names()):
            self._files.delete(name)
