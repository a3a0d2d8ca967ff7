"""Reads and changes the groups and transactions of a run's cluster."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from strandline.errors import GroupIdNotFoundError, UnknownMemberIdError
from strandline.types import TopicPartition

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from strandline._strandline import Admin, Cluster
    from strandline.explore._traffic import Input


class Position(NamedTuple):
    """The offset at which a group resumes in a partition, and the number of committed records left to read."""

    partition: TopicPartition
    offset: int
    unread_count: int


def positions(admin: Admin, inputs: Collection[Input]) -> list[Position]:
    """Return the positions of the program's groups, ignoring offsets in open transactions."""
    group_positions = []
    for group_id, is_queue in sorted({(source.group_id, source.is_queue) for source in inputs}):
        partitions = sorted(
            TopicPartition(source.topic, source.partition) for source in inputs if source.group_id == group_id
        )
        offsets = admin.earliest_offsets(partitions)
        ends = admin.latest_offsets(partitions)

        lags: dict[TopicPartition, int | None] = {}
        # A group that does not exist yet is at the earliest offsets.
        with suppress(GroupIdNotFoundError):
            if is_queue:
                jobs = admin.count_jobs(group_id)
                lags = {name: counts.lag for name, counts in jobs.items()}
                starts = {name: counts.start for name, counts in jobs.items()}
            else:
                starts = {name: committed.offset for name, committed in admin.committed_offsets(group_id).items()}
            offsets = {name: max(first, starts.get(name, first)) for name, first in offsets.items()}

        ranges = {name: (offsets[name], ends[name]) for name in partitions if offsets[name] < ends[name]}
        # Transaction markers and aborted records may follow the last committed record.
        counts = admin.count_records(ranges) if ranges else {}
        for name in partitions:
            # Only a queue (share group) has a lag here. A lag of zero overrides the count from its start offset.
            remaining = 0 if lags.get(name) == 0 else counts.get(name, 0)
            group_positions.append(Position(name, offsets[name], remaining))
    return group_positions


def filled_topics(cluster: Cluster) -> frozenset[str]:
    """Return the non-empty topics, excluding internal topics such as `_schemas`."""
    topics = (cluster.topic(name) for name in cluster.admin().list_topics() if not name.startswith("_"))
    return frozenset(topic.name for topic in topics if topic.earliest_offsets() != topic.latest_offsets())


def end_sessions(cluster: Cluster, admin: Admin, groups: Iterable[str]) -> None:
    """Remove all members of these groups, as if their sessions had timed out."""
    for group_id in groups:
        with suppress(GroupIdNotFoundError):
            for member in admin.describe_groups([group_id])[0].members:
                with suppress(UnknownMemberIdError):
                    cluster.end_session(group_id, member.member_id)


def abort_transactions(admin: Admin) -> bool:
    """Abort all open transactions, as if they had timed out, and return whether any is still incomplete."""
    for transaction in admin.list_transactions(["Ongoing"]):
        admin.abort_transaction(transaction.transactional_id)
    return bool(admin.list_transactions(["Ongoing", "PrepareCommit", "PrepareAbort"]))


def rewind(admin: Admin) -> None:
    """Reset every group to the earliest offset in each partition for which it has committed an offset."""
    for group in admin.list_groups():
        if group.protocol_type == "share":
            # A new share group starts at the earliest record, so deleting the group rewinds it.
            admin.delete_groups([group.group_id])
            continue
        topics = set(admin.list_topics())
        if partitions := [name for name in admin.committed_offsets(group.group_id) if name.topic in topics]:
            admin.alter_offsets(group.group_id, admin.earliest_offsets(partitions))
