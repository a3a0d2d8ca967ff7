"""The consumer group named after a job. The job commits offsets to it so that Kafka tools can show its lag.

The job tags its commits. A group that has members or commits without that tag belongs to another application, and is
left alone.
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
    from strandline._base.partitions import Partition
    from strandline._jobs.identity import JobId


def tag_legacy_offsets(client: Connected, job: JobId) -> None:
    """Tag offsets committed by an older release that did not use tags, unless consumers have used the group."""
    admin = client.admin()
    if admin._is_job_group(job.name, job.kind, is_legacy=True) and (offsets := admin.committed_offsets(job.name)):
        tagged = {partition: commit._replace(metadata=job.tag) for partition, commit in offsets.items()}
        admin.alter_offsets(job.name, tagged)


class JobGroup:
    """Decides what a run commits to the group."""

    def __init__(self, client: Connected, job: JobId, warn: Callable[[str], None], *, is_adopted: bool) -> None:
        """Initialize without sending requests. `is_adopted` means that the job's `start` position names this group."""
        self._client = client
        self._job = job
        self._warn = warn
        self._is_adopted = is_adopted
        self._is_own: bool | None = None
        self._ownership_lookup: Future[bool] | None = None

    def prefetch(self) -> None:
        """Start the `is_own` lookup early, as it must connect to the coordinator. Call after `tag_legacy_offsets`."""
        if self._is_own is None:
            self._ownership_lookup = in_background(self._look_up)

    def _look_up(self) -> bool:
        return self._client.admin()._is_job_group(self._job.name, self._job.kind, is_legacy=False)

    def is_own(self) -> bool:
        """Return whether the group is unused, or used only by this job."""
        if self._is_own is None:
            lookup = self._ownership_lookup
            self._ownership_lookup = None
            self._is_own = self._look_up() if lookup is None else lookup.result()
        return self._is_own

    def commits(self, positions: Mapping[Partition, int]) -> dict[TopicPartition, CommittedOffset]:
        """Return the offsets to commit for these positions, or an empty dict if another application owns the group."""
        if not self.is_own() and not self._is_adopted:
            problem = f"does not commit offsets to consumer group {self._job.name!r}, which other consumers use"
            self._warn(f"{problem}: rename the job if Kafka tools should show its lag. {AFTER_RENAME}")
            return {}
        # An adopted group stays untagged, so that it outlives the job.
        tag = self._job.tag if self.is_own() else ""
        return {TopicPartition(*partition): CommittedOffset(offset, tag) for partition, offset in positions.items()}
