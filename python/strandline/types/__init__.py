"""Named tuples that the client APIs accept and return.

Examples
--------
>>> from strandline.types import TopicPartition
>>> topic, partition = TopicPartition("flights", 3)
>>> TopicPartition("flights", 3) == ("flights", 3)
True
"""

from strandline.types._cluster import (
    BrokerInfo,
    ClusterDescription,
    ConfigEntry,
    LogDir,
    PartitionDescription,
    PartitionStatus,
    ReplicaSize,
    TopicDescription,
    TopicStatus,
)
from strandline.types._doctor import Diagnosis, Finding
from strandline.types._groups import (
    GroupDescription,
    GroupListing,
    GroupMember,
    ProcessResult,
    QueueMessageCounts,
    RedriveResult,
)
from strandline.types._reassignments import BrokerLoad, Move, MovePlan, MoveProgress, Reassignment
from strandline.types._records import (
    CommittedOffset,
    OffsetAndTimestamp,
    SentPartition,
    SentTable,
    TimeSpan,
    TopicPartition,
)
from strandline.types._security import Acl, DelegationToken, Quota, User
from strandline.types._transactions import TransactionDescription, TransactionListing

__all__ = [
    "Acl",
    "BrokerInfo",
    "BrokerLoad",
    "ClusterDescription",
    "CommittedOffset",
    "ConfigEntry",
    "DelegationToken",
    "Diagnosis",
    "Finding",
    "GroupDescription",
    "GroupListing",
    "GroupMember",
    "LogDir",
    "Move",
    "MovePlan",
    "MoveProgress",
    "OffsetAndTimestamp",
    "PartitionDescription",
    "PartitionStatus",
    "ProcessResult",
    "QueueMessageCounts",
    "Quota",
    "Reassignment",
    "RedriveResult",
    "ReplicaSize",
    "SentPartition",
    "SentTable",
    "TimeSpan",
    "TopicDescription",
    "TopicPartition",
    "TopicStatus",
    "TransactionDescription",
    "TransactionListing",
    "User",
]

# Pickles refer to the public module, so they do not depend on which file defines a type.
for _name in __all__:
    globals()[_name].__module__ = __name__
