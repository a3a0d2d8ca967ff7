"""Arguments and results of the clients: small named tuples, which can be unpacked, compared and printed.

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
    """One partition of one topic; every function that takes one also accepts a plain ``(topic, partition)``."""

    topic: str
    partition: int


class CommittedOffset(NamedTuple):
    """The next offset that a group will read, with the metadata of the commit."""

    offset: int
    metadata: str = ""
    leader_epoch: int | None = None


class OffsetAndTimestamp(NamedTuple):
    """The result of a lookup by time: a record's offset, and its timestamp in milliseconds since 1970."""

    offset: int
    timestamp: int
    leader_epoch: int | None = None


class TimeSpan(NamedTuple):
    """The number of records in a topic from ``start`` up to, but not including, ``end``; both are in UTC."""

    start: datetime
    end: datetime
    records: int


class SentPartition(NamedTuple):
    """The rows of a table in one partition; the offsets are `None` if the broker did not return them (``acks=0``)."""

    rows: int
    first_offset: int | None
    last_offset: int | None


class SentTable(NamedTuple):
    """The result of sending a table.

    ``rows`` were written, to these ``partitions``; ``failed`` has the number (from 0) and the exception of each row
    that was not.
    """

    rows: int
    partitions: dict[int, SentPartition]
    failed: list[tuple[int, KafkaError]]


class BrokerInfo(NamedTuple):
    """A broker and its address."""

    id: int
    host: str
    port: int
    rack: str | None = None

    def __repr__(self) -> str:
        """Show the fields, under the name that programs may compare or evaluate."""
        return f"Broker(id={self.id!r}, host={self.host!r}, port={self.port!r}, rack={self.rack!r})"


Broker = BrokerInfo
"""Another name for `BrokerInfo`."""


class PartitionDescription(NamedTuple):
    """A partition and its replicas; ``leader`` is `None` while it has none."""

    partition: int
    leader: int | None
    leader_epoch: int | None
    replicas: list[int]
    isr: list[int]
    offline_replicas: list[int]


class TopicDescription(NamedTuple):
    """A topic and its partitions."""

    name: str
    id: str | None
    internal: bool
    partitions: list[PartitionDescription]


class PartitionStatus(NamedTuple):
    """A partition, its replicas, and the progress of each.

    ``latest_offset`` is the high watermark, up to which consumers read. For each replica, ``log_ends`` has the offset
    after its last record, and ``lag`` its distance from the leader's log end. A value is `None` if it is unknown,
    because there is no leader, or the broker is down.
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
        """The number of records that each replica lacks, compared with the leader."""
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
    """A topic, its partitions, and the progress of their replicas."""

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
    """One result of `Client.doctor`.

    ``severity`` is ``problem``, ``warning``, ``unknown`` (it could not be checked) or ``fine``. ``code`` is a name for
    programs, such as ``topic-missing``. ``text`` is a sentence that says what to do.
    """

    severity: str
    code: str
    text: str

    def __str__(self) -> str:
        return f"{self.severity}: {self.text}"


class Diagnosis(NamedTuple):
    """The result of `Client.doctor`: its findings, the most severe first."""

    findings: list[Finding]

    @property
    def ok(self) -> bool:
        """Whether there is no problem. Warnings are allowed."""
        return all(finding.severity != "problem" for finding in self.findings)

    def __repr__(self) -> str:
        """Show one line for each finding."""
        return "\n".join(map(str, self.findings))

    def _repr_html_(self) -> str:
        from strandline._base import html

        return html.diagnosis(self)


class Acl(NamedTuple):
    """An ACL: whether a principal may carry out an operation on a resource.

    ``resource_type`` is ``TOPIC``, ``GROUP``, ``TRANSACTIONAL_ID`` or ``CLUSTER``, whose name is ``kafka-cluster``. For
    delegation tokens it is ``USER`` or ``DELEGATION_TOKEN``. With the ``pattern_type`` ``PREFIXED``, the ACL applies
    to every resource whose name begins with ``resource_name``.
    """

    principal: str
    operation: str
    resource_type: str
    resource_name: str
    pattern_type: str = "LITERAL"
    host: str = "*"
    permission: str = "ALLOW"


class User(NamedTuple):
    """A user that can log in by SCRAM, and the mechanisms that it has a password for."""

    name: str
    mechanisms: list[str]


class Quota(NamedTuple):
    """The limits of a user, a client id, both together, or an address, by Kafka's names.

    "<default>" means all that have no quota of their own.
    """

    user: str | None
    client_id: str | None
    ip: str | None
    limits: dict[str, float]


class DelegationToken(NamedTuple):
    """A delegation token: with ``token_id`` as user and ``hmac`` as password, a client logs in as ``owner``.

    ``renewers`` may renew it besides the owner. It is valid until ``expires``, and can be renewed until
    ``renewable_until``. The times are in UTC. ``requester`` created it; it is `None` if the broker is older than Kafka
    3.3. The HMAC is left out when the token is printed.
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
    """A cluster and its brokers; ``controller`` is the id of a broker for admin requests: any broker forwards them."""

    cluster_id: str | None
    controller: int | None
    brokers: list[BrokerInfo]


class ConfigEntry(NamedTuple):
    """One config key of a topic, group or broker; ``value`` is `None` if it is null or hidden.

    ``source`` is Kafka's name for where the value was set: ``DYNAMIC_TOPIC_CONFIG``, ``DYNAMIC_GROUP_CONFIG``,
    ``DYNAMIC_BROKER_CONFIG``, ``DYNAMIC_DEFAULT_BROKER_CONFIG``, ``STATIC_BROKER_CONFIG`` or ``DEFAULT_CONFIG``.
    """

    name: str
    value: str | None
    source: str
    read_only: bool
    sensitive: bool
    documentation: str | None


class GroupListing(NamedTuple):
    """A group in the result of `Admin.list_groups`."""

    group_id: str
    protocol_type: str
    state: str
    type: str


class GroupMember(NamedTuple):
    """A member of a group, and its assigned partitions."""

    member_id: str
    group_instance_id: str | None
    client_id: str
    client_host: str
    assignment: list[TopicPartition]


class GroupDescription(NamedTuple):
    """A group, its state (``Stable``, ``Empty``, ``Dead``, ...) and its members.

    ``protocol_type`` is ``consumer``, ``share`` for the group of a queue, or ``streams``.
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
    """The change of one partition's replicas; the first replica is the preferred leader."""

    partition: TopicPartition
    before: list[int]
    after: list[int]
    bytes: int
    """What its new replicas copy; 0 if only the order changes."""


class BrokerLoad(NamedTuple):
    """What a broker stores and leads."""

    bytes: int
    replicas: int
    leaders: int
    """The partitions that have it as their preferred leader."""


class MovePlan(NamedTuple):
    """The moves of `Admin.balance`, `drain` or `reassign`, and the load of each broker before and after them."""

    moves: list[Move]
    before: dict[int, BrokerLoad]
    after: dict[int, BrokerLoad]
    notes: list[str]
    """What could not be done, and what remains to do."""


class MoveProgress(NamedTuple):
    """How far moves have come. A partition and its bytes count when its move is complete."""

    partitions_done: int
    partitions: int
    bytes_done: int
    bytes: int
    waiting_for: list[int]
    """The brokers that are down, and without which a move cannot end."""


class Reassignment(NamedTuple):
    """A partition that is being moved."""

    replicas: list[int]
    """All its replicas, with those that are being added or removed."""
    adding: list[int]
    removing: list[int]


class JobCounts(NamedTuple):
    """The jobs of a queue in one partition; returned by `Group.jobs` and `Admin.count_jobs`.

    ``start`` is the first offset that is not done, and ``lag`` the number of jobs that are not done: each is
    ``waiting`` or ``locked``. ``given_up`` counts since the partition's leader has started. A number is `None` if the
    broker does not report it: Apache Kafka reports only the first two.
    """

    start: int
    lag: int | None
    waiting: int | None
    locked: int | None
    given_up: int | None


class Worked(NamedTuple):
    """How many messages are done, and how many failed to the end or were rejected. A released job is neither."""

    done: int
    failed: int


class Redriven(NamedTuple):
    """How many dead-letter records were ``sent`` back, and how many ``skipped`` because their origin is deleted."""

    sent: int
    skipped: int


class TransactionListing(NamedTuple):
    """A transactional id in the result of `Admin.list_transactions`."""

    transactional_id: str
    state: str
    producer_id: int


class TransactionDescription(NamedTuple):
    """The last transaction of a transactional id.

    ``timeout`` is in seconds. ``started`` is in milliseconds since 1970, and `None` if it never had a transaction.
    """

    transactional_id: str
    state: str
    producer_id: int
    producer_epoch: int
    timeout: float
    started: int | None
    partitions: list[TopicPartition]


class ReplicaSize(NamedTuple):
    """The size in bytes of one replica in a log directory."""

    topic: str
    partition: int
    size: int
    offset_lag: int
    is_future: bool


class LogDir(NamedTuple):
    """A log directory of a broker; the bytes are those of its volume, if the broker reports them."""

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
