"""Named tuples for brokers, topics, configs and log directories."""

from __future__ import annotations

from typing import NamedTuple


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
            # Brokers respond at different times, so a follower may appear to be ahead of the leader.
            broker: None if end is None or log_end is None else max(0, end - log_end)
            for broker, log_end in self.log_ends.items()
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
