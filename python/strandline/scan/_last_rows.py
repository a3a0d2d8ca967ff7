"""Deduplicates a table by key."""

from __future__ import annotations

from typing import TYPE_CHECKING

from strandline.scan._index import RowIndex

if TYPE_CHECKING:
    import pyarrow as pa

    from strandline.scan._index import Column


def last_of_each_key(
    rows: pa.Table, keys: Column, *, partitions: Column | None = None, timestamps: Column | None = None
) -> pa.Table:
    """Return the last row of each non-null key, in the original order. Keys are bytes or strings.

    If `partitions` and `timestamps` are given, a key that occurs in several partitions is resolved as in
    `Topic.latest`.
    """
    index = RowIndex()
    index.apply(keys, partitions=partitions, timestamps=timestamps)
    is_last = index.current_mask()
    return rows.filter(is_last) if is_last.false_count else rows
