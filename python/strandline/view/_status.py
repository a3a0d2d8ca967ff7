"""The status of a view."""

from __future__ import annotations

from typing import Literal

from strandline._jobs.status import JobStatus


class ViewStatus(JobStatus):
    """A `JobStatus` that also reports how the view is refreshed.

    Attributes
    ----------
    mode : {"incremental", "full"} or None
        Whether a change in the largest input recomputes only the changed groups. `None` until the view has a result.
    mode_reason : str or None
        How an incremental view groups its rows, or why the view cannot be refreshed incrementally.
    incremental_refreshes : int
        The number of incremental refreshes in this run.
    full_refreshes : int
        The number of full refreshes in this run. The first refresh is always a full one.

    Examples
    --------
    >>> import strandline as sl
    >>> with sl.Cluster() as cluster:
    ...     status = cluster.view("answer", "SELECT 42 AS answer").run(until="latest")
    >>> status.mode, status.mode_reason
    ('full', 'the query has no GROUP BY')
    """

    __module__ = "strandline"

    mode: Literal["incremental", "full"] | None = None
    mode_reason: str | None = None
    incremental_refreshes = 0
    full_refreshes = 0

    def _summary(self) -> str:
        summary = super()._summary()
        return summary if self.mode is None else f"{summary}; {self.mode} refresh ({self.mode_reason})"

    def __repr__(self) -> str:
        """Show the counts and the refresh mode."""
        counts = super().__repr__()
        return counts if self.mode is None else f"{counts[:-1]}, mode={self.mode!r}, mode_reason={self.mode_reason!r})"
