"""Writes a topic's micro-batches to a user's `Target`, which also stores the offsets to resume from."""

from __future__ import annotations

import json
import uuid
from typing import TYPE_CHECKING, Any, TypedDict

import pyarrow as pa
import pyarrow.compute as pc

from strandline import targets
from strandline._input.batch import DELETED, visible
from strandline._input.column_types import decode_schema
from strandline._input.keys import latest_rows
from strandline._jobs.cursor import from_saved, to_saved
from strandline._jobs.origins import failovers_in
from strandline.export._target import Overtaken, Target

if TYPE_CHECKING:
    from strandline._jobs.cursor import InputCursor, SavedEpochs
    from strandline._jobs.origins import Lineage
    from strandline._jobs.runner import BaseRunner
    from strandline.export._specs import ExportSpec, ExportState
    from strandline.export._target import Startup


class _Stored(TypedDict):
    """The JSON object that a custom target stores as its checkpoint."""

    # The topic ID, in the format of `Lineage.saved_id`.
    id: str
    offsets: dict[str, int]
    epochs: SavedEpochs
    # Makes each checkpoint unique, so that a superseded run stays fenced after a reset has moved the offsets back.
    nonce: str


class CustomTarget(Target):
    """Adapts a public `Target`."""

    def __init__(self, spec: ExportSpec, runner: BaseRunner[Any], target: targets.Target) -> None:
        """Create the adapter without calling the target."""
        super().__init__(spec, runner)
        self._target = target
        self._checkpoint: str | None = None

    def _load(self) -> _Stored | None:
        self._checkpoint = self._target.resume()
        try:
            stored: _Stored | None = None if self._checkpoint is None else json.loads(self._checkpoint)
        except TypeError, ValueError:
            problem = f"resume() of {self.spec.target} returned {self._checkpoint!r:.100}"
            raise ValueError(f"{problem}: return the last checkpoint unchanged, or None") from None
        return stored

    def positions(self, state: ExportState, lineage: Lineage, partitions: list[int]) -> dict[int, int]:
        """Return the target's offsets, or the start position if it has none for this topic."""
        return self._positions(self._load(), state, lineage)

    def _positions(self, stored: _Stored | None, state: ExportState, lineage: Lineage) -> dict[int, int]:
        positions = from_saved(state["first"])
        if stored is not None and lineage.continues(stored["id"]):
            for partition, offset in from_saved(stored["offsets"]).items():
                positions[partition] = lineage.rewound(stored["id"], partition, offset)
        return positions

    def resume(self, state: ExportState, cursor: InputCursor, startup: Startup) -> None:
        """Resume at the target's offsets, first updating them after a failover or `reset(start=...)`."""
        lineage = cursor.lineage
        stored = self._load()
        if stored is not None and lineage.continues(stored["id"]):
            lineage.check_failovers(self.spec.job, self.spec.target, failovers_in(stored["id"]))
        elif stored is not None and startup != "position":
            raise self.would_duplicate(f"{self.spec.target} has the checkpoint of another topic or cluster", "earliest")

        state["unfinished"] = None
        # After `reset(start=...)`, the requested offsets override the stored ones.
        resumed = None if startup == "position" else stored
        cursor.positions = cursor.rewound(self._positions(resumed, state, lineage))
        if resumed is not None:
            cursor.restore_epochs(resumed["epochs"])
        if stored is not None and (resumed is None or stored["id"] != lineage.saved_id):
            self.write(None, state, cursor, cursor.positions)

    def may_have_foreign_rows(self) -> bool:
        """Return `True`, because the interface does not reveal who wrote a row."""
        return True

    def has_exported_rows(self, cursor: InputCursor) -> bool:
        """Return whether the target has a checkpoint."""
        return self._load() is not None

    def columns(self, state: ExportState) -> pa.Schema:
        """Return the columns of the batches written so far."""
        return decode_schema(state["fields"])

    def prepared(self, rows: pa.Table, state: ExportState) -> pa.Table:
        """With a key, keep only the last row of each key."""
        return latest_rows(rows, self.spec.key) if self.spec.key else rows

    def write(self, rows: pa.Table | None, state: ExportState, cursor: InputCursor, ends: dict[int, int]) -> None:
        """Pass the rows and their end offsets to the target."""
        upserts = deleted_keys = pa.table({})
        if rows is not None and self.spec.key:
            upserts = visible(rows.filter(pc.invert(rows[DELETED])))
            deleted_keys = rows.select(self.spec.key).filter(rows[DELETED])
        elif rows is not None:
            upserts = visible(rows)

        epochs = cursor.epochs_to_save(ends)
        stored = _Stored(id=cursor.lineage.saved_id, offsets=to_saved(ends), epochs=epochs, nonce=uuid.uuid4().hex)
        checkpoint = json.dumps(stored)
        try:
            self._target.write(targets.Batch(upserts, deleted_keys, self._checkpoint), checkpoint)
        except targets.StaleCheckpointError as error:
            if self._target.resume() == self._checkpoint:
                problem = f"{self.spec.target} raised StaleCheckpointError, but its checkpoint has not changed"
                raise ValueError(f"{problem}: test it with strandline.targets.check_target") from error
            raise Overtaken(f"another process has written to {self.spec.target}") from error
        self._checkpoint = checkpoint

    def clear(self, lineage: Lineage | None, partitions: list[int]) -> None:
        """Raise, because the interface cannot delete all rows."""
        raise ValueError(f"{self.spec.target} cannot be cleared: delete its rows and its checkpoint, and call reset()")
