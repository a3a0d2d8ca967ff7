"""Defines what a capture's runner shares with its micro-batch loop."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable
    from contextlib import AbstractContextManager

    from strandline._base.clients import Connected
    from strandline._jobs.identity import JobId
    from strandline._jobs.log import Ownership
    from strandline._jobs.reporter import Reporter
    from strandline._jobs.status import PipelineStatus
    from strandline._jobs.watchdog import Watchdog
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


@dataclass(frozen=True, kw_only=True)
class CaptureContext:
    """Everything that the micro-batch loop needs from its run."""

    spec: CaptureSpec
    job: JobId
    until: str | None
    run_id: str
    has_default_timeouts: bool
    progress: CaptureProgress

    client: Connected
    ownership: Ownership[CaptureState]
    reporter: Reporter[PipelineStatus]
    watchdog: Watchdog
    # Sleeps, or raises if the run is stopped.
    pause: Callable[[float], object]
    connect: Callable[..., AbstractContextManager[Connection]]
    # Reports the lag and the retained WAL, and returns the slot.
    measure_slot: Callable[[Connection], Slot | None]
    publish_description: Callable[[], object]
    # Returns the error for changes that the capture can no longer retrieve.
    lost_changes_error: Callable[[str], JobError]
