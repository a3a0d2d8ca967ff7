"""Named tuples that the client APIs accept and return.

Examples
--------
>>> from strandline.types import TopicPartition
>>> topic, partition = TopicPartition("flights", 3)
>>> TopicPartition("flights", 3) == ("flights", 3)
True
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from datetime import datetime

    from strandline.errors import KafkaError


class TopicPartition(NamedTuple):
    """A topic name and partition number.

    Any function that accepts a `TopicPartition` also accepts a plain `(topic, partition)` tuple.

    Attributes
    ----------
    topic : str
        Topic name.
    partition : int
        Partition number.
    """

    topic: str
    partition: int


class CommittedOffset(NamedTuple):
    """A consumer group's committed position in a partition.

    Attributes
    ----------
    offset : int
        Next offset that the group will read.
    metadata : str
        Application-defined text stored with the commit. Empty by default.
    leader_epoch : int or None
        Leader epoch of the last consumed record, if known.
    """

    offset: int
    metadata: str = ""
    leader_epoch: int | None = None


class OffsetAndTimestamp(NamedTuple):
    """The record found by `offsets_for_times`.

    Attributes
    ----------
    offset : int
        Record offset.
    timestamp : int
        Record timestamp, in milliseconds since the Unix epoch.
    leader_epoch : int or None
        Epoch of the leader that wrote the record, if known.
    """

    offset: int
    timestamp: int
    leader_epoch: int | None = None


class TimeSpan(NamedTuple):
    """One histogram bucket from `Topic.records_over_time`.

    Attributes
    ----------
    start : datetime
        Start of the interval (inclusive), in UTC.
    end : datetime
        End of the interval (exclusive), in UTC.
    records : int
        Number of records in the interval.
    """

    start: datetime
    end: datetime
    records: int


class SentPartition(NamedTuple):
    """The rows that `Producer.send_table` wrote to one partition.

    Attributes
    ----------
    rows : int
        Number of rows written.
    first_offset : int or None
        Offset of the first row, or `None` with `acks=0`.
    last_offset : int or None
        Offset of the last row, or `None` with `acks=0`.
    """

    rows: int
    first_offset: int | None
    last_offset: int | None


class SentTable(NamedTuple):
    """The result of `Producer.send_table`.

    Attributes
    ----------
    rows : int
        Number of rows written.
    partitions : dict of int to SentPartition
        Row count and offsets for each partition.
    failed : list of (int, KafkaError)
        Zero-based index and exception of each failed row.
    """

    rows: int
    partitions: dict[int, SentPartition]
    failed: list[tuple[int, KafkaError]]


class BrokerInfo(NamedTuple):
    """A broker and its address.

    Attributes
    ----------
    id : int
        Node ID.
    host : str
        Advertised hostname.
    port : int
        Advertised port.
    rack : str or None
        The broker's `broker.rack`, if set.
    """

    id: int
    host: str
    port: int
    rack: str | None = None

    def __repr__(self) -> str:
        """Show the fields, under the name that programs may compare or evaluate."""
        return f"Broker(id={self.id!r}, host={self.host!r}, port={self.port!r}, rack={self.rack!r})"


Broker = BrokerInfo
"""Alias for `BrokerInfo`."""


class PartitionDescription(NamedTuple):
    """A partition's leader and replicas.

    Attributes
    ----------
    partition : int
        Partition number.
    leader : int or None
        Node ID of the leader, or `None` if there is no leader.
    leader_epoch : int or None
        Current leader epoch, if known.
    replicas : list of int
        Node IDs of all replicas, with the preferred leader first.
    isr : list of int
        Node IDs of the in-sync replicas.
    offline_replicas : list of int
        Node IDs of the replicas that are offline.
    """

    partition: int
    leader: int | None
    leader_epoch: int | None
    replicas: list[int]
    isr: list[int]
    offline_replicas: list[int]


class TopicDescription(NamedTuple):
    """A topic and its partitions, returned by `Admin.describe_topics`.

    Attributes
    ----------
    name : str
        Topic name.
    id : str or None
        Topic ID, if the broker reports one.
    internal : bool
        Whether this is one of Kafka's internal topics.
    partitions : list of PartitionDescription
        Leader and replicas of each partition.
    """

    name: str
    id: str | None
    internal: bool
    partitions: list[PartitionDescription]


class PartitionStatus(NamedTuple):
    """A partition's replication status.

    An offset is `None` if the partition has no leader or the broker is down.

    Attributes
    ----------
    partition : int
        Partition number.
    leader : int or None
        Node ID of the leader, or `None` if there is no leader.
    leader_epoch : int or None
        Current leader epoch, if known.
    replicas : list of int
        Node IDs of all replicas, with the preferred leader first.
    isr : list of int
        Node IDs of the in-sync replicas.
    offline_replicas : list of int
        Node IDs of the replicas that are offline.
    earliest_offset : int or None
        Offset of the first available record.
    latest_offset : int or None
        High watermark, up to which consumers can read.
    log_ends : dict of int to int or None
        Log end offset of each replica, keyed by node ID.
    """

    partition: int
    leader: int | None
    leader_epoch: int | None
    replicas: list[int]
    isr: list[int]
    offline_replicas: list[int]
    earliest_offset: int | None
    latest_offset: int | None
    log_ends: dict[int, int | None]

    @property
    def lag(self) -> dict[int, int | None]:
        """The number of offsets by which each replica trails the leader, or `None` if unknown."""
        end = None if self.leader is None else self.log_ends.get(self.leader)
        return {
            # The brokers answer at different times.
            broker: None if end is None or known is None else max(0, end - known)
            for broker, known in self.log_ends.items()
        }

    @property
    def in_sync(self) -> bool:
        """Whether every replica is in sync."""
        return len(self.isr) == len(self.replicas)


class TopicStatus(NamedTuple):
    """A topic's replication status, returned by `Topic.describe`.

    Attributes
    ----------
    name : str
        Topic name.
    id : str or None
        Topic ID, if the broker reports one.
    internal : bool
        Whether this is one of Kafka's internal topics.
    partitions : list of PartitionStatus
        Status of each partition.
    """

    name: str
    id: str | None
    internal: bool
    partitions: list[PartitionStatus]

    @property
    def in_sync(self) -> bool:
        """Whether every replica of every partition is in sync."""
        return all(partition.in_sync for partition in self.partitions)

    def __repr__(self) -> str:
        """Show a summary, and the partitions as a table."""
        from strandline._base import html

        return html.status_text(self)

    def _repr_html_(self) -> str:
        from strandline._base import html

        return html.status(self)


class Finding(NamedTuple):
    """The result of one `Client.doctor` check.

    Attributes
    ----------
    severity : str
        `"problem"`, `"warning"`, `"fine"`, or `"unknown"` if the check could not run.
    code : str
        Machine-readable identifier, such as `"topic-missing"`.
    text : str
        Explanation and suggested fix.
    """

    severity: str
    code: str
    text: str

    def __str__(self) -> str:
        return f"{self.severity}: {self.text}"


class Diagnosis(NamedTuple):
    """The result of `Client.doctor`.

    Attributes
    ----------
    findings : list of Finding
        Results of the checks, most severe first.
    """

    findings: list[Finding]

    @property
    def ok(self) -> bool:
        """Whether no problems were found. Warnings do not count as problems."""
        return all(finding.severity != "problem" for finding in self.findings)

    def __repr__(self) -> str:
        """Show one line for each finding."""
        return "\n".join(map(str, self.findings))

    def _repr_html_(self) -> str:
        from strandline._base import html

        return html.diagnosis(self)


class Acl(NamedTuple):
    """An access control entry that allows or denies an operation on a resource.

    Attributes
    ----------
    principal : str
        Principal that the entry applies to, such as `"User:alice"` or `"User:*"`.
    operation : str
        Operation, such as `"READ"`, `"WRITE"` or `"ALL"`.
    resource_type : str
        `"TOPIC"`, `"GROUP"`, `"TRANSACTIONAL_ID"` or `"CLUSTER"`. Delegation tokens also use `"USER"`
        and `"DELEGATION_TOKEN"`.
    resource_name : str
        Resource name, or `"*"` for all. The cluster resource is named `"kafka-cluster"`.
    pattern_type : str
        `"LITERAL"` (the default) for an exact match, or `"PREFIXED"` to treat `resource_name` as a prefix.
    host : str
        Client IP address, or `"*"` (the default) for any.
    permission : str
        `"ALLOW"` (the default) or `"DENY"`.
    """

    principal: str
    operation: str
    resource_type: str
    resource_name: str
    pattern_type: str = "LITERAL"
    host: str = "*"
    permission: str = "ALLOW"


class User(NamedTuple):
    """A user with SCRAM credentials.

    Attributes
    ----------
    name : str
        Username.
    mechanisms : list of str
        SCRAM mechanisms for which the user has a password.
    """

    name: str
    mechanisms: list[str]


class Quota(NamedTuple):
    """The quota for a user, a client ID, a combination of the two, or an IP address.

    The name `"<default>"` identifies a default quota.

    Attributes
    ----------
    user : str or None
        User that the quota applies to.
    client_id : str or None
        Client ID that the quota applies to.
    ip : str or None
        IP address that the quota applies to.
    limits : dict of str to float
        Limits keyed by name, such as `"producer_byte_rate"`.
    """

    user: str | None
    client_id: str | None
    ip: str | None
    limits: dict[str, float]


class DelegationToken(NamedTuple):
    """A temporary credential that lets a client authenticate as the token's owner.

    Attributes
    ----------
    token_id : str
        Token ID, used as the SCRAM username.
    hmac : str
        Secret, used as the SCRAM password. It is hidden when the token is printed.
    owner : str
        Principal that the token authenticates as.
    requester : str or None
        Principal that created the token. `None` on brokers older than Kafka 3.3.
    renewers : list of str
        Additional principals allowed to renew the token.
    issued : datetime
        Creation time, in UTC.
    expires : datetime
        Current expiry time, in UTC.
    renewable_until : datetime
        Latest possible expiry time, in UTC.
    """

    token_id: str
    hmac: str
    owner: str
    requester: str | None
    renewers: list[str]
    issued: datetime
    expires: datetime
    renewable_until: datetime

    def __repr__(self) -> str:
        """Show all fields except the HMAC."""
        fields = {**self._asdict(), "hmac": "***"}
        return f"DelegationToken({', '.join(f'{name}={value!r}' for name, value in fields.items())})"


class ClusterDescription(NamedTuple):
    """A cluster and its brokers, returned by `Admin.describe_cluster`.

    Attributes
    ----------
    cluster_id : str or None
        Cluster ID.
    controller : int or None
        Node ID of a broker that accepts admin requests. This is not necessarily the active controller,
        because any broker can forward them.
    brokers : list of BrokerInfo
        Brokers and their addresses.
    """

    cluster_id: str | None
    controller: int | None
    brokers: list[BrokerInfo]


class ConfigEntry(NamedTuple):
    """A topic, group or broker config.

    Attributes
    ----------
    name : str
        Config name, such as `"retention.ms"`.
    value : str or None
        Current value, or `None` if it is null or sensitive.
    source : str
        Where the value was set: `DYNAMIC_TOPIC_CONFIG`, `DYNAMIC_GROUP_CONFIG`,
        `DYNAMIC_BROKER_CONFIG`, `DYNAMIC_DEFAULT_BROKER_CONFIG`, `STATIC_BROKER_CONFIG` or
        `DEFAULT_CONFIG`.
    read_only : bool
        Whether the config is fixed while the broker is running.
    sensitive : bool
        Whether the value is a secret.
    documentation : str or None
        Description of the config, if requested.
    """

    name: str
    value: str | None
    source: str
    read_only: bool
    sensitive: bool
    documentation: str | None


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


class Move(NamedTuple):
    """A change to one partition's replicas.

    Attributes
    ----------
    partition : TopicPartition
        Partition being moved.
    before : list of int
        Original replicas, with the preferred leader first.
    after : list of int
        New replicas, with the preferred leader first.
    """

    partition: TopicPartition
    before: list[int]
    after: list[int]
    bytes: int
    """The number of bytes to copy to the new replicas, or 0 if only the order changes."""


class BrokerLoad(NamedTuple):
    """A broker's share of the cluster's load.

    Attributes
    ----------
    bytes : int
        Total size of the broker's replicas.
    replicas : int
        Number of replicas on the broker.
    """

    bytes: int
    replicas: int
    leaders: int
    """The number of partitions for which the broker is the preferred leader."""


class MovePlan(NamedTuple):
    """The result of `Admin.balance`, `Admin.drain` or `Admin.reassign`.

    Attributes
    ----------
    moves : list of Move
        Replica changes, one per affected partition.
    before : dict of int to BrokerLoad
        Each broker's load before the moves.
    after : dict of int to BrokerLoad
        Each broker's load after the moves.
    """

    moves: list[Move]
    before: dict[int, BrokerLoad]
    after: dict[int, BrokerLoad]
    notes: list[str]
    """Explanations of anything that was skipped, and any follow-up steps."""


class MoveProgress(NamedTuple):
    """The progress of a reassignment.

    Attributes
    ----------
    partitions_done : int
        Number of partitions that have finished moving.
    partitions : int
        Total number of partitions to move.
    bytes_done : int
        Bytes copied for the partitions that have finished moving.
    bytes : int
        Total number of bytes to copy.
    """

    partitions_done: int
    partitions: int
    bytes_done: int
    bytes: int
    waiting_for: list[int]
    """The node IDs of brokers that are down and are blocking a move."""


class Reassignment(NamedTuple):
    """A partition reassignment in progress.

    Attributes
    ----------
    adding : list of int
        Node IDs of the replicas being added.
    removing : list of int
        Node IDs of the replicas being removed.
    """

    replicas: list[int]
    """The node IDs of all replicas, including those being added or removed."""
    adding: list[int]
    removing: list[int]


class JobCounts(NamedTuple):
    """A queue's job counts for one partition, returned by `Group.jobs` and `Admin.count_jobs`.

    A count is `None` if the broker does not report it. Apache Kafka reports only `start` and `lag`.

    Attributes
    ----------
    start : int
        Offset of the first unfinished job.
    lag : int or None
        Number of unfinished jobs, whether waiting or locked.
    waiting : int or None
        Number of jobs waiting for a worker.
    locked : int or None
        Number of jobs held by a worker.
    given_up : int or None
        Number of jobs that have failed permanently since the partition leader started.
    """

    start: int
    lag: int | None
    waiting: int | None
    locked: int | None
    given_up: int | None


class Worked(NamedTuple):
    """The result of `Consumer.process` or `Queue.process`. Released jobs are not counted.

    Attributes
    ----------
    done : int
        Number of messages processed successfully.
    failed : int
        Number of messages that exhausted their retries or were rejected.
    """

    done: int
    failed: int


class Redriven(NamedTuple):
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


class TransactionListing(NamedTuple):
    """A transactional ID, as returned by `Admin.list_transactions`.

    Attributes
    ----------
    transactional_id : str
        Transactional ID.
    state : str
        Transaction state, such as `"Ongoing"`, `"Empty"` or `"CompleteCommit"`.
    producer_id : int
        Producer ID assigned by the coordinator.
    """

    transactional_id: str
    state: str
    producer_id: int


class TransactionDescription(NamedTuple):
    """The most recent transaction for a transactional ID.

    Attributes
    ----------
    transactional_id : str
        Transactional ID.
    state : str
        Transaction state, such as `"Ongoing"`, `"Empty"` or `"CompleteCommit"`.
    producer_id : int
        Producer ID assigned by the coordinator.
    producer_epoch : int
        Producer epoch, used to fence older producers.
    timeout : float
        Transaction timeout, in seconds.
    started : int or None
        Start time in milliseconds since the Unix epoch, or `None` if there has been no transaction.
    partitions : list of TopicPartition
        Partitions included in the transaction.
    """

    transactional_id: str
    state: str
    producer_id: int
    producer_epoch: int
    timeout: float
    started: int | None
    partitions: list[TopicPartition]


class ReplicaSize(NamedTuple):
    """The size of a replica in a log directory.

    Attributes
    ----------
    topic : str
        Topic name.
    partition : int
        Partition number.
    size : int
        Size in bytes.
    offset_lag : int
        Number of offsets by which the replica is behind.
    is_future : bool
        Whether this is the destination of a move between log directories.
    """

    topic: str
    partition: int
    size: int
    offset_lag: int
    is_future: bool


class LogDir(NamedTuple):
    """A broker's log directory.

    Attributes
    ----------
    broker : int
        Node ID of the broker.
    path : str
        Directory path on the broker.
    total_bytes : int or None
        Capacity of the volume, if reported.
    usable_bytes : int or None
        Free space on the volume, if reported.
    replicas : list of ReplicaSize
        Replicas stored in the directory.
    """

    broker: int
    path: str
    total_bytes: int | None
    usable_bytes: int | None
    replicas: list[ReplicaSize]


__all__ = [
    "Acl",
    "Broker",
    "BrokerInfo",
    "BrokerLoad",
    "ClusterDescription",
    "CommittedOffset",
    "ConfigEntry",
    "DelegationToken",
    "GroupDescription",
    "GroupListing",
    "GroupMember",
    "JobCounts",
    "LogDir",
    "Move",
    "MovePlan",
    "MoveProgress",
    "OffsetAndTimestamp",
    "PartitionDescription",
    "Quota",
    "Reassignment",
    "Redriven",
    "ReplicaSize",
    "SentPartition",
    "SentTable",
    "TimeSpan",
    "TopicDescription",
    "TopicPartition",
    "TransactionDescription",
    "TransactionListing",
    "User",
    "Worked",
]
