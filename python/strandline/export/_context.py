"""Defines what an export's runner shares with its micro-batch loops."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any, NamedTuple

from strandline._base.clock import monotonic
from strandline._jobs.cursor import InputCursor, to_saved
from strandline._jobs.log import Ownership
from strandline.export._reader import Reader
from strandline.export._specs import FORMAT

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline._jobs.cursor import Discontinuity
    from strandline._jobs.log import StateLog
    from strandline._jobs.reporter import Reporter
    from strandline._jobs.runner import BaseRunner
    from strandline._jobs.status import JobStatus
    from strandline.export._specs import ExportSpec, ExportState
    from strandline.export._target import Startup, Target

# Polling intervals in seconds while waiting for `every`: first for `catch_up`, then for backlog size and takeovers.
_TICK = 0.1
_HOUSEKEEPING_INTERVAL = 1.0


class StartingState(NamedTuple):
    """The checkpoint that a topic export starts from, and the kind of startup."""

    state: ExportState
    startup: Startup


class ExportContext:
    """Everything that a micro-batch loop needs from its run. It outlives a failed attempt."""

    def __init__(self, spec: ExportSpec, runner: BaseRunner[JobStatus]) -> None:
        """Create the context without sending a request."""
        self.spec = spec
        self.until = runner.until
        self.run_id = runner.id
        self.pause = runner.pause
        self.reporter: Reporter[JobStatus] = runner
        self.ownership = Ownership(runner, FORMAT, ", which records what it has written")
        self._runner = runner

        self.start_position = spec.start
        # The offsets at which a run with `until` ends.
        self.stop_offsets: dict[int, int] | None = None
        # The number of `UnclassifiedFailure` errors since the last successful write.
        self.unclassified_failures = 0
        self._housekeeping_at = 0.0

    def new_target(self, target_format: str | None = None) -> Target:
        """Open the target of a topic export, importing only the library that its format needs."""
        if (target_format or self.spec.format) == "delta":
            from strandline.export._delta import DeltaTarget

            return DeltaTarget(self.spec, self._runner)

        from strandline.export._parquet import ParquetTarget

        return ParquetTarget(self.spec, self._runner)

    def new_cursor(self, saved_id: str | None = None) -> InputCursor:
        """Return a cursor on the source topic."""
        spec = self.spec
        job = self._runner.job

        def error_for(discontinuity: Discontinuity) -> Exception:
            advice = discontinuity.advice(self.new_target().rebuild_advice())
            return job.error(f"{job.title} cannot continue, because {discontinuity.problem}: {advice}")

        return InputCursor(
            job, self._runner.client, spec.topic, error_for, partitions=spec.partitions, saved_id=saved_id
        )

    def new_reader(self, decided_format: str | None) -> Reader:
        """Return a reader for the source topic. `decided_format` is what "auto" resolved to for earlier records."""
        return Reader(self.spec, self._runner, decided_format)

    def state_to_resume(self, saved: ExportState | None) -> StartingState:
        """Return the saved checkpoint if a topic export can resume from it, and otherwise a new one."""
        if saved is not None and "offsets" in saved and saved["settings"]["topic"] == self.spec.topic:
            return StartingState(saved, "position" if saved.get("is_reset") else "checkpoint")

        was_reset = saved is not None and "run" not in saved
        return StartingState(self.first_state(self.start_position), "reset" if was_reset else "new")

    def first_state(self, start: Any) -> ExportState:
        """Return the checkpoint of a topic export that has written nothing, and begins at `start`."""
        cursor = self.new_cursor()
        offsets = cursor.offsets_at(start)
        return {
            "settings": self.spec.settings(),
            "target": self.spec.target,
            "id": cursor.lineage.saved_id,
            "first": to_saved(offsets),
            "offsets": to_saved(offsets),
            "epochs": cursor.epochs_to_save(offsets),
            "step": 0,
            "unfinished": None,
            "fields": None,
            "value_format": None,
            "unread_since": time.time(),
        }

    def note_written(self) -> None:
        """Record that a micro-batch was written to the target."""
        self.unclassified_failures = 0
        self.reporter.note_success()

    def note_idle(self, log: StateLog[ExportState]) -> None:
        """Report that there is nothing to write, and stop if another run has taken over."""
        self.reporter.note_success()
        self._do_housekeeping(log)

    def _do_housekeeping(self, log: StateLog[ExportState]) -> bool:
        """Check for a takeover and send a heartbeat if they are due, and return whether they were."""
        if monotonic() < self._housekeeping_at:
            return False

        self.ownership.check()
        log.heartbeat()
        self._housekeeping_at = monotonic() + _HOUSEKEEPING_INTERVAL
        return True

    def await_interval(self, log: StateLog[ExportState], is_full: Callable[[], bool] = bool) -> None:
        """Wait for `every`, unless the micro-batch is full or `catch_up` is waiting."""
        due = monotonic() + self.spec.every
        while (remaining := due - monotonic()) > 0 and not self._runner.is_catching_up:
            if self._do_housekeeping(log) and is_full():
                return
            self._runner.pause_while_idle(min(_TICK, remaining))
