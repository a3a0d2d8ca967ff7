"""Writes a step as Parquet files: one for each of its folders, named `NAME-STEP.parquet` or `NAME-STEP-HASH.parquet`.

The hash is that of the folder's path, because some file systems take two paths that differ only in case for one.
After N failovers, the steps count from N * `STEPS_PER_FAILOVER`. So the names show the last failover, and a run that
goes on at the site that was left never takes the name of a file of the new site.

Crash: the state has the offsets of a step before its first file appears, and calls the step unfinished until its last
one has. A start repeats an unfinished step. The same rows get the same names, so a repeat doubles nothing, and neither
does a process that goes on writing after it was replaced.
"""

from __future__ import annotations

import re
import zlib
from typing import TYPE_CHECKING

import pyarrow as pa
from pyarrow import parquet

from strandline.export import _columns as columns, _folders as folders
from strandline.export._files import files_of
from strandline.export._specs import STEPS_PER_FAILOVER, from_saved
from strandline.export._target import Target, visible

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline._jobs.origins import Lineage
    from strandline.export._specs import ExportSpec, ExportState


class ParquetTarget(Target):
    """A folder of Parquet files."""

    def __init__(self, spec: ExportSpec, pause: Callable[[float], object]) -> None:
        """Create it; sends no request."""
        super().__init__(spec, pause)
        self._files = files_of(spec)
        self._own_name = re.compile(rf"(?:.*/)?{re.escape(spec.name)}-(\d{{10,}})(?:-[0-9a-f]{{8}})?\.parquet")

    def _steps_of_files(self) -> dict[str, int]:
        """Return the step of each file that has the name of the export."""
        matches = map(self._own_name.fullmatch, self._files.names())
        return {match[0]: int(match[1]) for match in matches if match}

    def check_access(self) -> None:
        """List the folder."""
        self._files.names()

    def positions(self, state: ExportState, lineage: Lineage, partitions: list[int]) -> dict[int, int]:
        """Return the offsets after the last step that is finished."""
        return from_saved(state.get("unfinished") or state["offsets"])

    def resume(self, state: ExportState, lineage: Lineage, partitions: list[int]) -> dict[int, int]:
        """Return the offsets after the last step that is finished, unless the folder has files of a later one."""
        spec = self.spec
        steps = self._steps_of_files()
        last_file = max(steps, key=steps.__getitem__, default="")
        last_step = steps.get(last_file, 0)
        lineage.check_failovers(spec.job, spec.target, last_step // STEPS_PER_FAILOVER)
        if last_step > state["step"] and lineage.has_failed_over(state["id"]):
            # The other site has written these files after the state was copied. They stay.
            state["step"] = last_step
            state["unfinished"] = None
        elif last_step > state["step"]:
            cause = "it has no state" if state["step"] == 0 else f"its state ends at step {state['step']}"
            problem = f"{spec.target} has its file {last_file}, but {cause}, so it would write rows twice"
            raise ValueError(f"{problem}: reset(clear=True) deletes its files. Or choose another name or folder")
        elif not steps and state["fields"] and state["target"] != spec.target:
            problem = f"it has written to {state['target']}, and {spec.target} has none of its files"
            raise ValueError(f"{problem}: move the files there, or call reset() to write all rows again")
        saved = self.positions(state, lineage, partitions)
        return {partition: lineage.rewound(state["id"], partition, offset) for partition, offset in saved.items()}

    def prepared(self, rows: pa.Table, state: ExportState) -> pa.Table:
        """Return rows with the columns and the types of the earlier files."""
        known = columns.from_text(state["fields"])
        if self.spec.schema is not None:
            # A column that the declared schema has lost is left out. One of the registry is in its other versions.
            known = pa.schema([field for field in known if field.name in rows.column_names])
        rows = columns.continued(known, visible(rows))
        # Fails for a type that Parquet lacks, before the step is saved.
        parquet.write_table(rows.slice(0, 0), pa.MockOutputStream())
        return rows

    def write(self, rows: pa.Table | None, state: ExportState, ends: dict[int, int]) -> None:
        """Write a file for each folder of the rows."""
        for path, part in () if rows is None else folders.by_folder(self.spec, rows):
            self.pause(0)
            name = f"{self.spec.name}-{state['step']:010}"
            if path:
                name += f"-{zlib.crc32('/'.join(path).encode()):08x}"
            content = pa.BufferOutputStream()
            parquet.write_table(part, content)
            self._files.put("/".join([*path, f"{name}.parquet"]), content.getvalue().to_pybytes())

    def clear(self, lineage: Lineage | None, partitions: list[int]) -> None:
        """Delete the files that have the name of the export."""
        for name in self._steps_of_files():
            self._files.delete(name)
