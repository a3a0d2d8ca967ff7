"""Named tuples for partition reassignments."""

from __future__ import annotations

from typing import NamedTuple

from strandline.types._records import TopicPartition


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
