"""Defines what a capture's runner shares with its micro-batch loop."""

from __future__ import annotations

from abc import abstractmethod
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from strandline.postgres._database import DatabaseRunner

if TYPE_CHECKING:
    from strandline._jobs.log import Ownership
    from strandline._sql.capture_state import CaptureState
    from strandline.errors import JobError
    from strandline.postgres._database import Connection
    from strandline.postgres._source import Slot
    from strandline.postgres._specs import CaptureSpec


@dataclass
class CaptureProgress:
    """How far a run has come, and how far it must go. It outlives a failed attempt."""

    # The LSN and the tables in the last checkpoint.
    checkpoint_lsn: int | None = None
    table_titles: list[str] = field(default_factory=list)
    # The LSN up to which the topics of all those tables are complete.
    complete_lsn: int = 0
    # The LSN at which a run with `until` ends.
    stop_lsn: int | None = None
    # The LSNs that callers of `catch_up` are waiting for.
    awaited_lsns: list[int] = field(default_factory=list)


class CaptureContext(DatabaseRunner):
    """A run as its micro-batch loop sees it."""

    spec: CaptureSpec
    progress: CaptureProgress
    ownership: Ownership[CaptureState]

    @abstractmethod
    def measure_slot(self, db: Connection) -> Slot | None:
        """Report the lag and the retained WAL, and return the slot."""

    def lost_changes_error(self, problem: str) -> JobError:
        """Return the error for changes that the capture can no longer retrieve."""
        return self.needs_reset(problem, "reread its tables and delete the keys that no longer exist")
