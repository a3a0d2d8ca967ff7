"""The interface between a topic export and its two output formats."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Any, Literal

from strandline._jobs.cursor import ONLY_RETAINED

if TYPE_CHECKING:
    import pyarrow as pa

    from strandline._jobs.cursor import InputCursor
    from strandline._jobs.origins import Lineage
    from strandline._jobs.runner import BaseRunner
    from strandline.export._specs import ExportSpec, ExportState

# What a run starts from: a checkpoint, nothing, `reset()`, or `reset(start=...)`.
Startup = Literal["checkpoint", "new", "reset", "position"]

CLEAR = "call reset(clear=True) to empty the target and start over"
RELOCATE = "choose an empty target and call reset()"


class Overtaken(Exception):
    """Another process wrote to the target after this one read it, so the micro-batch was not written."""


class UnclassifiedFailure(OSError):
    """A failure that may or may not recur once the target is reopened. It is retried a few times."""


class Target(ABC):
    """The destination of a topic export. Each micro-batch commits its checkpoint first, and then calls `write`."""

    def __init__(self, spec: ExportSpec, runner: BaseRunner[Any]) -> None:
        """Store the export's configuration and runner."""
        self.spec = spec
        self.runner = runner

    @abstractmethod
    def positions(self, state: ExportState, lineage: Lineage, partitions: list[int]) -> dict[int, int]:
        """Return the offsets up to which the target is complete, without modifying anything."""

    @abstractmethod
    def resume(self, state: ExportState, cursor: InputCursor, startup: Startup) -> None:
        """Verify the target against the checkpoint, and set the cursor's positions.

        This may modify `state`, which the run commits next. Its offsets have not been rewound for a failover yet.
        """

    @abstractmethod
    def has_exported_rows(self, cursor: InputCursor) -> bool:
        """Return whether the target contains rows that this export has written."""

    @abstractmethod
    def columns(self, state: ExportState) -> pa.Schema:
        """Return the columns that the target already has."""

    @abstractmethod
    def prepared(self, rows: pa.Table, state: ExportState) -> pa.Table:
        """Convert rows to the types that are written. Raises `ValueError` for a type that the target cannot store."""

    @abstractmethod
    def write(self, rows: pa.Table | None, state: ExportState, cursor: InputCursor, ends: dict[int, int]) -> None:
        """Write the rows of the checkpoint's last micro-batch, which has read up to `ends`."""

    @abstractmethod
    def clear(self, lineage: Lineage | None, partitions: list[int]) -> None:
        """Delete the export's output."""

    def may_have_foreign_rows(self) -> bool:
        """Return whether `clear` could delete rows that another writer added."""
        return False

    def rebuild_advice(self) -> str:
        """Return how to export the topic again, without deleting another writer's rows."""
        return f"{RELOCATE if self.may_have_foreign_rows() else CLEAR} ({ONLY_RETAINED})"

    def relocation_advice(self) -> str:
        """Return how to continue with settings that the existing output does not allow."""
        relocate = f"{RELOCATE}, which keeps the existing output"
        if self.may_have_foreign_rows():
            return relocate
        return f"{relocate}. Alternatively, {CLEAR} ({ONLY_RETAINED})"

    def would_duplicate(self, problem: str, restart: object) -> ValueError:
        """Return the error for a target that contains output which the checkpoint does not account for."""
        keep = f"reset(start={restart!r}) to keep the existing rows and export from that position, accepting duplicates"
        return ValueError(f"{problem}, so rows could be duplicated or skipped: {self.rebuild_advice()}, or {keep}")

    def reject_foreign_rows(self) -> None:
        """Raise before appending to another writer's rows, which may be the same records, unless `start` was given."""
        if not self.spec.has_explicit_start:
            problem = f"{self.spec.target} already contains rows that it has not written, and it could duplicate them"
            raise ValueError(f'{problem}: choose an empty target, or pass start="earliest" or start="latest" to append')

    def warn_of_existing_rows(self) -> None:
        """Warn that the export starts on a target that is not empty."""
        problem = f"is keeping existing rows in {self.spec.target} that are not covered by its checkpoint"
        self.runner.log_once("existing rows", f"{problem}. If they may be duplicates or stale, {RELOCATE}")
