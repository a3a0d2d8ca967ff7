"""Finds the records of a keyed export that a later record replaces, by decoding only their key columns."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pyarrow as pa
import pyarrow.compute as pc

from strandline._input.batch import OFFSET, PARTITION
from strandline._input.keys import latest_rows

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from strandline._input.batch import Batch


class Superseded:
    """The superseded records in a scan. Memory usage grows with the number of keys."""

    def __init__(self, batches: Iterable[Batch], key: list[str]) -> None:
        """Consume the batches, which need only the key columns."""
        # The partitions and offsets of records that are the latest for their key, or whose key is unreadable.
        self._kept_positions: list[pa.Table] = []
        latest: pa.Table | None = None
        for batch in batches:
            if batch.invalid.num_rows:
                self._kept_positions.append(batch.invalid)
            if batch.rows.num_rows:
                parts = [batch.rows] if latest is None else [latest, batch.rows]
                rows = pa.concat_tables(parts, promote_options="permissive")
                latest = latest_rows(rows, key)

        if latest is not None:
            self._kept_positions.append(latest.select([PARTITION, OFFSET]).rename_columns(["partition", "offset"]))

    def mask(self, partitions: pa.ChunkedArray, offsets: pa.ChunkedArray, before: Mapping[int, int]) -> pa.Array:
        """Return whether each record is superseded and lies before the given offset of its partition."""
        mask = pa.repeat(False, len(offsets))
        for partition, end in before.items():
            is_superseded = pc.and_(pc.equal(partitions, partition), pc.less(offsets, end))
            for kept in self._kept_positions:
                kept_offsets = kept["offset"].filter(pc.equal(kept["partition"], partition))
                is_superseded = pc.and_not(is_superseded, pc.is_in(offsets, kept_offsets))
            mask = pc.or_(mask, is_superseded)
        return mask
