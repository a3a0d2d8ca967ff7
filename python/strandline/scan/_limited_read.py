"""Reads a scan up to a byte limit, and computes the offsets at which the next read must start."""

from __future__ import annotations

from bisect import bisect_right
from typing import TYPE_CHECKING, NamedTuple

import pyarrow as pa

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from strandline._strandline import NativeScan


class _Position(NamedTuple):
    partition: int
    offset: int


class LimitedRead:
    """Yields a scan's batches, up to and including the batch that exceeds a byte limit.

    The scan must have the `partition` and `offset` columns, under any names. Iterate only once.
    """

    def __init__(
        self,
        scan: NativeScan,
        max_bytes: int | None,
        *,
        stops_if_outgrown: bool = False,
        splits_last_batch: bool = False,
    ) -> None:
        """Start reading. If `max_bytes` is `None`, there is no limit.

        With `stops_if_outgrown`, a value that does not match an inferred column ends the read and sets
        `reader.outgrown`. The caller must then widen the scan and read it again. With `splits_last_batch`, the read
        ends with the row that exceeds the limit.
        """
        self.reader = scan.batches(views=False, whole=stops_if_outgrown)
        self._column_names = {content: name for name, content in scan.columns}
        self._max_bytes = max_bytes
        self._splits_last_batch = splits_last_batch
        self._stopped_after: _Position | None = None

    def __iter__(self) -> Iterator[pa.RecordBatch]:
        """Yield the batches. They include at least one row, however large, unless the scan has none."""
        bytes_left = self._max_bytes
        for batch in map(pa.record_batch, self.reader):
            if bytes_left is not None:
                if batch.num_rows and batch.nbytes > bytes_left:
                    last_batch = _through_limit(batch, bytes_left) if self._splits_last_batch else batch
                    self._stopped_after = self._last_position(last_batch)
                    yield last_batch
                    return
                bytes_left -= batch.nbytes
            yield batch

    def _last_position(self, batch: pa.RecordBatch) -> _Position:
        partitions = batch[self._column_names["partition"]]
        offsets = batch[self._column_names["offset"]]
        return _Position(partitions[-1].as_py(), offsets[-1].as_py())

    @property
    def has_exceeded_limit(self) -> bool:
        """Whether the byte limit ended the read."""
        return self._stopped_after is not None

    def next_offsets(self, ends: Mapping[int, int]) -> dict[int, int]:
        """Return the offset to resume from in each partition that the read has reached.

        `ends` are the end offsets that the caller requested. A partition that was read completely resumes there rather
        than after its last row, because it may end with transaction markers or aborted records.
        """
        last = self._stopped_after
        if last is None:
            return dict(ends)

        # A scan returns its partitions in ascending order.
        completed = {partition: end for partition, end in ends.items() if partition < last.partition}
        return completed | {last.partition: last.offset + 1}


def _through_limit(batch: pa.RecordBatch, max_bytes: int) -> pa.RecordBatch:
    """Return a batch's first rows, up to and including the row that exceeds `max_bytes`."""
    fitting_rows = bisect_right(range(1, batch.num_rows), max_bytes, key=lambda count: batch[:count].nbytes)
    return batch[: fitting_rows + 1]
