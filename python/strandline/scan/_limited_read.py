"""Reads a scan up to a byte limit, and reports the offsets at which the next read must start."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pyarrow as pa

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from strandline._strandline import NativeScan


class LimitedRead:
    """Yields a scan's batches, up to and including the row that exceeds a byte limit. Iterate only once.

    A row counts as its decompressed record, plus the fixed width of the scan's columns.
    """

    def __init__(
        self,
        scan: NativeScan,
        max_bytes: int | None,
        max_partition_bytes: int | None = None,
        *,
        stops_if_outgrown: bool = False,
    ) -> None:
        """Start reading. The limits apply to the whole read and to each partition, and `None` means no limit.

        With `stops_if_outgrown`, a value that does not match an inferred column ends the read and sets
        `reader.outgrown`. The caller must then widen the scan, and reread the records before `next_offsets`.
        """
        self.reader = scan.batches(
            views=False, whole=stops_if_outgrown, max_bytes=max_bytes, max_partition_bytes=max_partition_bytes
        )
        self._scan_ends = {partition: end for partition, _, end in scan.ranges}

    def __iter__(self) -> Iterator[pa.RecordBatch]:
        """Yield the batches. They include at least one row, however large, unless the scan has none."""
        return map(pa.record_batch, self.reader)

    def next_offsets(self, ends: Mapping[int, int]) -> dict[int, int]:
        """Return the offset to resume from in each partition that the finished read has reached.

        `ends` are the end offsets that the caller requested. A partition that was read completely resumes there, even
        if the scan's own range differs because its records have expired.
        """
        return {
            partition: ends[partition] if offset == self._scan_ends[partition] else offset
            for partition, offset in self.reader.next_offsets.items()
        }
