"""The interface between the loop and a destination. A target lives for one attempt of a job."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from strandline._input.batch import Batch
    from strandline._jobs.cursor import InputCursor, SavedEpochs
    from strandline._jobs.topics import Ranges
    from strandline._sql.table_version import Bookmark, Changes, TableVersion


class Checkpoint(NamedTuple):
    """How much of a topic a target contains."""

    topic: str
    # In the format of `Lineage.saved_id`.
    topic_id: str | None
    offsets: dict[int, int]
    # A Unix timestamp at which the topic had no records beyond the offsets.
    unread_since: float
    # The table's columns that a record has named, or `None` if the checkpoint does not list them.
    named_columns: frozenset[str] | None = None
    # The leader epochs of the offsets, or `None` if the checkpoint does not list them.
    epochs: SavedEpochs | None = None
    # The offsets at which the job started, or `None` for the beginning of the topic.
    first_offsets: dict[int, int] | None = None


class Target(ABC):
    """What the loop needs while it waits."""

    @abstractmethod
    def keep_alive(self) -> None:
        """Raise if another run has taken over. An idle job writes nothing, so it would not notice otherwise."""

    def is_full(self) -> bool:
        """Return whether the unread records fill a micro-batch, which ends the wait for `every`."""
        return False


class TopicTarget(Target):
    """A destination for the records of a topic."""

    # Set by `resume`, and positioned at the checkpoint.
    cursor: InputCursor

    @abstractmethod
    def resume(self) -> Checkpoint:
        """Verify the stored checkpoint, or store the first one, and fence all earlier runs."""

    @abstractmethod
    def read(self, unread: Ranges) -> Batch:
        """Decode one micro-batch from the start of these ranges, with the column types that the target needs."""

    @abstractmethod
    def read_keys(self, ranges: Ranges) -> Batch:
        """Decode at least the key columns of one micro-batch."""

    @abstractmethod
    def write(self, batch: Batch, checkpoint: Checkpoint) -> None:
        """Store the rows and the checkpoint, so that a crash neither loses nor duplicates a row."""


class TableTarget(Target):
    """A replica of a view or captured table. Each write moves it to one checkpoint of the upstream job."""

    @abstractmethod
    def resume(self, version: TableVersion) -> Bookmark | None:
        """Return the version that the replica contains, or `None` if it needs a snapshot.

        The first call fences all earlier runs. Each write is preceded by a call, because others can alter the replica.
        """

    @abstractmethod
    def write(self, version: TableVersion, changes: Changes | None) -> None:
        """Apply the changes, or a snapshot if they are `None`, atomically with the version's bookmark."""
