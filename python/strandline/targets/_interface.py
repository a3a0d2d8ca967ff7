"""What a custom target implements and receives."""

from __future__ import annotations

from abc import ABC, abstractmethod
from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import pyarrow


class StaleCheckpointError(Exception):
    """Raised by `Target.write` if another process has written since the batch was read."""


@dataclass(frozen=True)
class Batch:
    """The changes of one micro-batch. Both tables can be empty, and then they may have no columns.

    Attributes
    ----------
    rows : pyarrow.Table
        The rows to append or, if the export has a `key`, to upsert.
    deleted_keys : pyarrow.Table
        The key columns of the rows to delete. A key occurs at most once in a batch.
    previous_checkpoint : str or None
        The checkpoint that this batch continues from.
    """

    rows: pyarrow.Table
    deleted_keys: pyarrow.Table
    previous_checkpoint: str | None


class Target(ABC):
    """A destination that stores a checkpoint atomically with its rows.

    The methods may be called from different threads. An export retries `ConnectionError` and `TimeoutError`.
    """

    @abstractmethod
    def resume(self) -> str | None:
        """Return the stored checkpoint. `status` calls this too, so it must not change stored rows or checkpoints.

        Returns
        -------
        str or None
            The checkpoint of the last successful `write`, or `None` if there was none.
        """

    @abstractmethod
    def write(self, batch: Batch, checkpoint: str) -> None:
        """Apply a batch and store its checkpoint: both durably, or neither.

        Parameters
        ----------
        batch : Batch
            The changes to apply.
        checkpoint : str
            Opaque text to store. Its length grows with the number of partitions.

        Raises
        ------
        StaleCheckpointError
            If the stored checkpoint is not `batch.previous_checkpoint`. Compare them in the same transaction.
        """
