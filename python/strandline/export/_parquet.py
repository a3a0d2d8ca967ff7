"""Writes a step as Parquet files: one for each of its folders, named `NAME-STEP.parquet` or `NAME-STEP-HASH.parquet`.

The hash is that of the folder's path, because some file systems take two paths that differ only in case for one. After
N failovers, the steps count from N * `MICRO_BATCHES_PER_FAILOVER`. So the names show the last failover, and a run that
continues at the old site never reuses a file name from the new site.

Crash: the state has the offsets of a step before its first file appears, and calls the step unfinished until its last
one has. A start repeats an unfinished step. The same rows get the same names, so a repeat doubles nothing, and neither
does a process that keeps writing after it was replaced.
"""

from __future__ import annotations

import re
import zlib
from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import parquet

from strandline._jobs.cursor import from_saved
from strandline.export import _columns as columns, _folders as folders
from strandline.export._files import files_of
from strandline.export._specs import MICRO_BATCHES_PER_FAILOVER
from strandline.export._target import REBUILD, Target, visible

if TYPE_CHECKING:
    from strandline._jobs.cursor import InputCursor
    from strandline._jobs.origins import Lineage
    from strandline._jobs.runner import BaseRunner
    from strandline.export._specs import ExportSpec, ExportState
    from strandline.export._target import Startup


class ParquetTarget(Target):
    """A folder of Parquet files."""

    def __init__(self, spec: ExportSpec, runner: BaseRunner[Any]) -> None:
        """Create it; sends no request."""
        super().__init__(spec, runner)
        self._files = files_of(spec)
        self._own_name = re.compile(rf"(?:.*/)?{re.escape(spec.name)}-(\d{{10,}})(?:-[0-9a-f]{{8}})?\.parquet")

    def _micro_batches_of_files(self, names: list[str]) -> dict[str, int]:
        """Return the step of each file that has the name of the export."""
        matches = map(self._own_name.fullmatch, names)
        return {match[0]: int(match[1]) for match in matches if match}

    def positions(self, state: ExportState, lineage: Lineage, partitions: list[int]) -> dict[int, int]:
        """Return the offsets after the last step that is finished."""
        return from_saved(state.get("unfinished") or state["offsets"])

    def resume(self, state: ExportState, cursor: InputCursor, startup: Startup) -> None:
        """Resume after the last finished step, unless the directory has files of a later one."""
        spec = self.spec
        names = self._files.names()
        batch_numbers = self._micro_batches_of_files(names)
        last_file = max(batch_numbers, key=batch_numbers.__getitem__, default="")
        last_micro_batch = batch_numbers.get(last_file, 0)
        cursor.lineage.check_failovers(spec.job, spec.target, last_micro_batch // MICRO_BATCHES_PER_FAILOVER)
        if last_micro_batch > state["step"] and (cursor.has_failed_over or startup == "position"):
            # The user has chosen to keep these files, or the other site wrote them after the checkpoint was copied.
            state["step"] = last_micro_batch
            state["unfinished"] = None
        elif last_micro_batch > state["step"]:
            cause = f"its checkpoint ends at micro-batch {state['step']}" if state["step"] else "it has no checkpoint"
            restart = from_saved(state["offsets"]) if state["step"] else "earliest"
            raise self.would_duplicate(f"{spec.target} contains the export's file {last_file}, but {cause}", restart)
        elif not batch_numbers and state["fields"] and state["target"] != spec.target:
            problem = f"it has written to {state['target']}, and {spec.target} has none of its files"
            raise ValueError(f"{problem}: move the files there, or call reset() to write all rows again")
        if startup in ("new", "reset") and any(name.endswith(".parquet") for name in names):
            self.warn_of_existing_rows()
        self._count_files(state, batch_numbers)
        cursor.positions = cursor.rewound(self.positions(state, cursor.lineage, []))

    def _count_files(self, state: ExportState, batch_numbers: dict[str, int]) -> None:
        """Warn once if files of finished steps are gone. Another tool may have compacted or expired them."""
        is_finished = state["unfinished"] is None
        found = sum(is_finished or batch_number < state["step"] for batch_number in batch_numbers.values())
        # A checkpoint without a count shows only whether there was any file.
        expected = state.get("files", 1 if state["fields"] and is_finished else 0)
        if found < expected:
            problem = f"found that {self.spec.target} lacks files it had exported ({found:,} remain)"
            self.runner.log_once("behind", f"{problem}. If that was not intended, {REBUILD}")
        state["files"] = found

    def has_exported_rows(self, cursor: InputCursor) -> bool:
        """Return whether the target contains rows that this export has written."""
        return bool(self._micro_batches_of_files(self._files.names()))

    def columns(self, state: ExportState) -> pa.Schema:
        """Return the columns of the earlier files."""
        return columns.from_text(state["fields"])

    def _without_empty_partition_values(self, rows: pa.Table) -> pa.Table:
        """Replace empty strings with null, as Hive and Spark do. Spark rejects a dataset with a directory `city=`."""
        for name in self.spec.folder_names:
            if "string" not in str(rows[name].type):
                continue
            is_empty = pc.equal(rows[name], "")
            if pc.any(is_empty).as_py():
                change = f"writes empty strings in the partition column {name!r} as null"
                self.runner.log_once(f"empty {name}", f"{change}, because Hive partitioning cannot represent them")
                rows = rows.set_column(rows.column_names.index(name), name, pc.if_else(is_empty, None, rows[name]))
        return rows

    def prepared(self, rows: pa.Table, state: ExportState) -> pa.Table:
        """Return rows with the columns and the types of the earlier files."""
        if state.get("hive_paths"):
            rows = self._without_empty_partition_values(rows)
        known = self.columns(state)
        if self.spec.schema is not None:
            # A column that the declared schema has lost is left out. One of the registry is in its other versions.
            known = pa.schema([field for field in known if field.name in rows.column_names])
        rows = columns.continued(known, visible(rows))
        # Fails for a type that Parquet lacks, before the step is saved.
        parquet.write_table(rows.slice(0, 0), pa.MockOutputStream())
        return rows

    def write(self, rows: pa.Table | None, state: ExportState, cursor: InputCursor, ends: dict[int, int]) -> None:
        """Write a file for each folder of the rows."""
        if rows is None:
            return
        for path, part in folders.by_folder(self.spec, rows, hive_paths=state.get("hive_paths", False)):
            self.runner.pause(0)
            name = f"{self.spec.name}-{state['step']:010}"
            if path:
                name += f"-{zlib.crc32('/'.join(path).encode()):08x}"
            content = pa.BufferOutputStream()
            parquet.write_table(part, content)
            self._files.put("/".join([*path, f"{name}.parquet"]), content.getvalue().to_pybytes())
            state["files"] += 1

    def clear(self, lineage: Lineage | None, partitions: list[int]) -> None:
        """Delete the files that have the name of the export."""
        for name in self._micro_batches_of_files(self._files.names()):
            self._files.delete(name)
