"""The interface through which a micro-batch loop reports progress and problems to its runner."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

from strandline._jobs.status import JobStatus

if TYPE_CHECKING:
    import pyarrow as pa


class Reporter[StatusT: JobStatus](Protocol):
    """The status and log of one run. `BaseRunner` implements this interface."""

    title: str
    status: StatusT
    # The last rows that were written, for display.
    newest: pa.Table | None

    def report(self, **counts: Any) -> None:
        """Set the given status fields."""

    def count(self, **rows: int) -> None:
        """Increment the given status counters."""

    def note_id_saved(self) -> None:
        """Record that this run owns the job."""

    def note_begun(self) -> None:
        """Record that an attempt has found its topics and saved its start position."""

    def note_success(self) -> None:
        """Record that the job committed a micro-batch or found nothing to do."""

    def log_once(self, kind: str, message: str) -> None:
        """Log a warning about the job, at most once per run for each `kind`."""

    def warn_of_failover(self, topic: str, lasting_effect: str = "") -> None:
        """Warn, once per run, that the checkpoint predates a failover."""
