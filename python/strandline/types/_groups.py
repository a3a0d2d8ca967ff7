"""Named tuples for consumer groups and work queues."""

from __future__ import annotations

from typing import NamedTuple

from strandline.types._records import TopicPartition


class GroupListing(NamedTuple):
    """A group, as returned by `Admin.list_groups`.

    Attributes
    ----------
    group_id : str
        Group ID.
    state : str
        Group state, such as `"Stable"`, `"Empty"` or `"Dead"`.
    protocol_type : str
        `"consumer"`, `"share"` (for a queue) or `"streams"`.
    type : str
        Group type reported by the broker, which distinguishes classic groups from those that use newer
        rebalance protocols.
    """

    group_id: str
    protocol_type: str
    state: str
    type: str


class GroupMember(NamedTuple):
    """A group member and its assignment.

    Attributes
    ----------
    member_id : str
        Member ID.
    group_instance_id : str or None
        Instance ID, if the member uses static membership.
    client_id : str
        The member's `client.id`.
    client_host : str
        Address that the member connected from.
    assignment : list of TopicPartition
        Partitions assigned to the member.
    """

    member_id: str
    group_instance_id: str | None
    client_id: str
    client_host: str
    assignment: list[TopicPartition]


class GroupDescription(NamedTuple):
    """A group's state and members.

    Attributes
    ----------
    group_id : str
        Group ID.
    state : str
        Group state, such as `"Stable"`, `"Empty"` or `"Dead"`.
    protocol_type : str
        `"consumer"`, `"share"` (for a queue) or `"streams"`.
    protocol : str
        Name of the partition assignor.
    members : list of GroupMember
        Active members.
    """

    group_id: str
    state: str
    protocol_type: str
    protocol: str
    members: list[GroupMember]

    def _repr_html_(self) -> str:
        from strandline._base import html

        return html.group(self)


class QueueMessageCounts(NamedTuple):
    """A queue's message counts for one partition, returned by `Group.jobs` and `Admin.count_jobs`.

    A count is `None` if the broker does not report it. Apache Kafka reports only `start` and `lag`.

    Attributes
    ----------
    start : int
        Offset of the first unfinished message.
    lag : int or None
        Number of unfinished messages, whether waiting or locked.
    waiting : int or None
        Number of messages waiting for a worker.
    locked : int or None
        Number of messages held by a worker.
    given_up : int or None
        Number of messages that have failed permanently since the partition leader started.
    """

    start: int
    lag: int | None
    waiting: int | None
    locked: int | None
    given_up: int | None


class ProcessResult(NamedTuple):
    """The result of `Consumer.process` or `Queue.process`. Released messages are not counted.

    Attributes
    ----------
    done : int
        Number of messages processed successfully.
    failed : int
        Number of messages that exhausted their retries or were rejected.
    """

    done: int
    failed: int


class RedriveResult(NamedTuple):
    """The result of resending dead-letter records with `redrive`.

    Attributes
    ----------
    sent : int
        Number of records resent.
    skipped : int
        Number of records that could not be resent, for example because their source was deleted.
    """

    sent: int
    skipped: int
