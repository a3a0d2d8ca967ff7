"""The consumer group with a job's name, in which the job commits offsets so that Kafka tools show its lag.

The job tags its commits. A group with members or with other commits belongs to someone else, and is left alone.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from strandline._base.background import in_background
from strandline._jobs.identity import AFTER_RENAME
from strandline.types import CommittedOffset, TopicPartition

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from concurrent.futures import Future

    from strandline._base.clients import Connected
    from strandline._jobs.identity import JobId


def tag_legacy_offsets(client: Connected, job: JobId) -> None:
    """Tag the commits of a job that was last run by a release without tags, unless consumers have used the group."""
    admin = client.admin()
    if admin._is_job_group(job.name, job.kind, is_legacy=True) and (offsets := admin.committed_offsets(job.name)):
        tagged = {partition: commit._replace(metadata=job.tag) for partition, commit in offsets.items()}
        admin.alter_offsets(job.name, tagged)


class JobGroup:
    """Decides what a run commits to the group."""

    def __init__(self, client: Connected, job: JobId, warn: Callable[[str], None], *, is_adopted: bool) -> None:
        """Create it without sending a request. `is_adopted` means that the job's `start` names the group."""
        self._client = client
        self._job = job
        self._warn = warn
        self._is_adopted = is_adopted
        self._is_own: bool | None = None
        self._lookup: Future[bool] | None = None

    def prefetch(self) -> None:
        """Start the lookup for `is_own`, which needs a login to the coordinator. Call it after `tag_legacy_offsets`."""
        if self._is_own is None:
            self._lookup = in_background(self._look_up)

    def _look_up(self) -> bool:
        return self._client.admin()._is_job_group(self._job.name, self._job.kind, is_legacy=False)

    def is_own(self) -> bool:
        """Return whether the group is unused, or used only by this job."""
        if self._is_own is None:
            lookup = self._lookup
            self._lookup = None
            self._is_own = self._look_up() if lookup is None else lookup.result()
        return self._is_own

    def commits(self, positions: Mapping[tuple[str, int], int]) -> dict[TopicPartition, CommittedOffset]:
        """Return the offsets to commit for these positions: none if the group belongs to someone else."""
        if not self.is_own() and not self._is_adopted:
            problem = f"does not commit offsets to consumer group {self._job.name!r}, which other consumers use"
            self._warn(f"{problem}: rename the job if Kafka tools should show its lag. {AFTER_RENAME}")
            return {}
        # An adopted group stays untagged, so that it outlives the job.
        tag = self._job.tag if self.is_own() else ""
        return {TopicPartition(*partition): CommittedOffset(offset, tag) for partition, offset in positions.items()}
