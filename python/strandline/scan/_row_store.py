"""Storage for the rows that a `RowIndex` numbers."""

from __future__ import annotations

from bisect import bisect_left
from typing import TYPE_CHECKING, NamedTuple, Protocol

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import TRUE, empty_table, integer
from strandline.scan._index import RowIndex

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline.scan._index import Column


# A chunk of this size is sealed: it is never merged with another.
_CHUNK_BYTES = 8 << 20
# Unsealed chunks with fewer rows are always merged, because copying them is cheaper than visiting one more chunk.
_SMALL_ROWS = 1024


class UnloadedChunk(Protocol):
    """A chunk that occupies memory only while its rows are in use."""

    @property
    def num_rows(self) -> int:
        """The number of rows."""

    @property
    def nbytes(self) -> int:
        """The size of the rows."""

    def read(self) -> pa.Table:
        """Return the rows."""


class Seal(Protocol):
    """Decides where a full chunk is stored."""

    def __call__(self, chunk: pa.Table, position: int, /) -> pa.Table | UnloadedChunk:
        """Return the chunk itself, or a copy on disk. `position` is the number of earlier full chunks."""


class LiveRows(NamedTuple):
    """The live rows of one chunk, and their row numbers in the store."""

    numbers: pa.Array
    rows: pa.Table


class RowStore:
    """An append-only sequence of rows with random access.

    Arrow's `take` concatenates a chunked table first, so the rows are stored in contiguous chunks that are read
    separately. Chunks of similar size are merged, which copies each row a logarithmic number of times.
    """

    def __init__(self, schema: pa.Schema, seal: Seal | None = None) -> None:
        """Create an empty store."""
        self.schema = schema
        self._seal = seal
        self._sealed_chunks: list[pa.Table | UnloadedChunk] = []
        self._open_chunks: list[pa.Table] = []
        self._row_count = 0

    def __len__(self) -> int:
        """Return the number of stored rows, including removed ones."""
        return self._row_count

    @property
    def sealed_bytes(self) -> int:
        """The size of the full chunks, including removed rows."""
        return sum(chunk.nbytes for chunk in self._sealed_chunks)

    def removed_bytes(self, index: RowIndex) -> int:
        """Estimate the size of the removed rows in full chunks, assuming that a chunk's rows are equally large."""
        size = 0
        first = 0
        for chunk in self._sealed_chunks:
            is_live = index.live_mask(first, first + chunk.num_rows)
            size += chunk.nbytes * is_live.false_count // chunk.num_rows
            first += chunk.num_rows
        return size

    def append(self, rows: pa.Table) -> None:
        """Append rows that have the store's schema."""
        if not rows.num_rows:
            return
        self._row_count += rows.num_rows

        is_full = sum(chunk.get_total_buffer_size() for chunk in (*self._open_chunks, rows)) >= _CHUNK_BYTES
        while self._open_chunks and (is_full or self._open_chunks[-1].num_rows < 2 * rows.num_rows + _SMALL_ROWS):
            rows = pa.concat_tables([self._open_chunks.pop(), rows])
        chunk = rows.combine_chunks()
        if is_full:
            self._sealed_chunks.append(chunk if self._seal is None else self._seal(chunk, len(self._sealed_chunks)))
        else:
            self._open_chunks.append(chunk)

    def _chunks(self) -> Iterator[tuple[int, pa.Table | UnloadedChunk]]:
        first = 0
        for chunk in (*self._sealed_chunks, *self._open_chunks):
            yield first, chunk
            first += chunk.num_rows

    def take(self, rows: pa.Array) -> pa.Table:
        """Return the rows with these int64 numbers, which must be in ascending order."""
        if not len(rows):
            return empty_table(self.schema)
        return pa.concat_tables(self.take_chunks(rows))

    def take_chunks(self, rows: pa.Array) -> Iterator[pa.Table]:
        """Like `take`, but yield the rows of each chunk separately."""
        if not len(rows):
            return

        numbers = memoryview(rows.buffers()[1].slice(8 * rows.offset, 8 * len(rows))).cast("q")
        start = 0
        for first, chunk in self._chunks():
            end = bisect_left(numbers, first + chunk.num_rows, start)
            if start < end:
                yield _loaded(chunk).take(pc.subtract(rows[start:end], integer(first)))
            start = end

    def live_chunks(self, index: RowIndex, start: int = 0) -> Iterator[LiveRows]:
        """Yield the live rows of each chunk, starting at row `start`."""
        for first, chunk in self._chunks():
            skipped = max(0, start - first)
            if skipped < chunk.num_rows:
                is_live = index.live_mask(first + skipped, first + chunk.num_rows)
                numbers = row_range(first + skipped, len(is_live)).filter(is_live)
                rows = _loaded(chunk).slice(skipped)
                yield LiveRows(numbers, rows.filter(is_live) if is_live.false_count else rows)

    def compacted(self, index: RowIndex, seal: Seal | None = None) -> RowStore:
        """Return a store with only the live rows. The caller must compact the index next."""
        store = RowStore(self.schema, seal)
        for _, rows in self.live_chunks(index):
            store.append(rows)
        return store


class KeyedTable:
    """An in-memory table that supports upserts, deletes and lookups by key."""

    def __init__(self, schema: pa.Schema) -> None:
        """Create an empty table."""
        self.index = RowIndex()
        self.store = RowStore(schema)

    def upsert(self, rows: pa.Table, keys: Column, tombstones: Column | None = None) -> None:
        """Apply rows in order. A tombstone deletes its key. Row numbers obtained earlier become invalid."""
        if self.index.needs_compaction():
            self.store = self.store.compacted(self.index)
            self.index.compact(keep_tombstones=False)

        self.index.apply(keys, tombstones=tombstones)
        added = self.index.commit().offsets
        self.store.append(rows if len(added) == rows.num_rows else rows.take(added))

    def delete(self, keys: Column) -> None:
        """Remove the rows with these keys."""
        self.index.apply(keys, tombstones=pa.repeat(TRUE, len(keys)))
        self.index.commit()

    def live_rows(self) -> pa.Array:
        """Return the numbers of all live rows."""
        return pc.indices_nonzero(self.index.live_mask(0, len(self.store))).cast(pa.int64())

    def live_positions(self, rows: pa.Array) -> pa.Array:
        """Return the position of each of these live rows within `live_rows()`."""
        is_live = self.index.live_mask(0, len(self.store)).cast(pa.int64())
        return pc.subtract(pc.cumulative_sum(is_live).take(rows), integer(1))


def _loaded(chunk: pa.Table | UnloadedChunk) -> pa.Table:
    return chunk if isinstance(chunk, pa.Table) else chunk.read()


def row_range(first: int, count: int) -> pa.Array:
    """Return `count` consecutive numbers."""
    return pa.arange(first, first + count)
