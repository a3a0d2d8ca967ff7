"""Defines what a sink's runner shares with its micro-batch loops."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

from strandline._base.clock import monotonic
from strandline._jobs.cursor import ONLY_RETAINED, InputCursor
from strandline.postgres import _sink_state as states, _target as targets
from strandline.postgres._sink_state import Checkpoint, Claim

if TYPE_CHECKING:
    from strandline._jobs.cursor import Discontinuity
    from strandline._jobs.reporter import Reporter
    from strandline._jobs.status import PipelineStatus
    from strandline.postgres._database import Connection, DatabaseRunner
    from strandline.postgres._specs import SinkSpec
    from strandline.postgres._target import Target

# How often an idle sink checks whether it still owns its checkpoint, in seconds.
_CLAIM_CHECK_INTERVAL = 5.0


class SinkContext:
    """Everything that a micro-batch loop needs from its run. It outlives a failed attempt."""

    def __init__(self, spec: SinkSpec, runner: DatabaseRunner) -> None:
        """Create the context without sending a request."""
        # The loop replaces the spec when it detects a format.
        self.spec = spec
        self.name = runner.name
        self.job = runner.job
        self.until = runner.until

        self.client = runner.client
        self.pause = runner.pause
        self.wait_for = runner.wait_for
        self.reporter: Reporter[PipelineStatus] = runner
        self.claim = Claim(runner)
        self._connect = runner.connect

        self.start_position = spec.start
        # The offsets at which a run with `until` ends.
        self.stop_offsets: dict[int, int] | None = None
        self._claim_checked_at = monotonic()

    def new_cursor(self, saved_id: str | None = None) -> InputCursor:
        """Return a cursor on the source topic."""

        def error_for(discontinuity: Discontinuity) -> Exception:
            advice = discontinuity.advice(f"{self.rebuild_advice()} ({ONLY_RETAINED})")
            return self.job.error(f"{self.job.title} cannot continue, because {discontinuity.problem}: {advice}")

        return InputCursor(self.job, self.client, self.spec.topic, error_for, saved_id=saved_id)

    def rebuild_advice(self) -> str:
        """Return how a topic sink can start over without duplicating its rows."""
        table = self.spec.table
        with self._connect() as db:
            target = targets.describe_all(db, self.spec)
            has_foreign_rows = target is not None and states.has_earlier_rows(db, target)
        if has_foreign_rows:
            return f"delete only the sink's rows from table {table}, which also has other rows, and call reset()"
        return f"call reset(clear=True) to delete all rows of table {table}, whoever wrote them, and start over"

    def first_checkpoint(self, start: Any = None) -> Checkpoint:
        """Return a checkpoint in the source topic at `start`, by default at the sink's own start position."""
        cursor = self.new_cursor()
        offsets = cursor.offsets_at(self.start_position if start is None else start)
        return Checkpoint(
            self.spec.topic,
            cursor.id_to_save,
            offsets,
            time.time(),
            named_columns=frozenset(),
            epochs=cursor.epochs_to_save(offsets),
            first_offsets=offsets if any(offsets.values()) else None,
        )

    def check_claim(self, db: Connection, target: Target) -> None:
        """Stop an idle sink if another run has taken over."""
        if monotonic() > self._claim_checked_at + _CLAIM_CHECK_INTERVAL:
            self.claim.check(db, target)
            self._claim_checked_at = monotonic()
