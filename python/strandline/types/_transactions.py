"""Named tuples for transactions."""

from __future__ import annotations

from typing import NamedTuple

from strandline.types._records import TopicPartition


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
