"""Looks up where a pipeline's `rows` inputs end, and decides how far each micro-batch may read them."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from strandline.pipeline._specs import PipelineError

if TYPE_CHECKING:
    from strandline._base.partitions import Partition
    from strandline._jobs.topics import Ranges
    from strandline.pipeline._context import PipelineContext
    from strandline.pipeline._inputs import Reader
    from strandline.pipeline._partition_buffer import PartitionId
    from strandline.pipeline._watermark_reader import WatermarkReader
    from strandline.pipeline._windows import Windows

LOG = logging.getLogger("strandline")


class InputEnds:
    """The end offsets of a pipeline's input partitions."""

    def __init__(
        self,
        context: PipelineContext,
        readers: dict[str, Reader],
        watermark_readers: dict[str, WatermarkReader],
        windows: Windows,
    ) -> None:
        """Initialize without sending a request."""
        self._context = context
        self._spec = context.spec
        self._readers = readers
        self._watermark_readers = watermark_readers
        self._windows = windows

        # The committed end offsets at the last call of `readable_offsets`.
        self.known_ends: dict[PartitionId, int] = {}
        # The offset ranges of the inputs that have no new records in this micro-batch, committed or not.
        self._unchanged_bounds: dict[str, Ranges] = {}

    def refresh(self, *, is_dormant: bool) -> dict[PartitionId, int]:
        """Return each partition's committed end offset. Add new partitions, and check for deleted records."""
        self._unchanged_bounds = self._unchanged_inputs() if is_dormant else {}

        ends = {}
        for name, rows in self._spec.rows.items():
            bounds = self._unchanged_bounds.get(name) or self._readers[name].bounds()
            for partition, (first, end) in bounds.items():
                if (name, partition) not in self._windows.buffers:
                    self._windows.open(name, partition, first)

                buffer = self._windows.buffers[name, partition]
                if buffer.next_offset < first:
                    # Records that the pipeline needs were deleted. The checkpoint stays usable if they merely fill
                    # a margin, the rows that `before=` adds to a window.
                    problem = (
                        f"it needs offset {buffer.next_offset} of {rows.topic}-{partition}, whose log starts at {first}"
                    )
                    if not buffer.skip_margin(first):
                        raise self._spec.needs_reset(problem)
                    if not self._spec.accepts_deleted_records:
                        advice = 'to continue with the rows that remain, define the pipeline with start="earliest"'
                        message = f"pipeline {self._spec.name!r} has lost rows of a before= margin, because {problem}"
                        raise PipelineError(f"{message}: increase the topic's retention, and {advice}")
                    LOG.warning("pipeline %r continues with an incomplete margin: %s", self._spec.name, problem)
                ends[name, partition] = end
        return ends

    def _unchanged_inputs(self) -> dict[str, Ranges]:
        """Return the offsets of the inputs whose high watermarks equal their last known committed ends.

        The committed end can only lie between those two offsets, so one request covers both isolation levels.
        """
        unchanged = {}
        for name in self._spec.rows:
            # With an upstream pipeline, the high watermarks must be fetched after its event-time watermarks are read.
            if name in self._watermark_readers and self._watermark_readers[name].exists:
                continue
            bounds = self._readers[name].bounds(isolation_level="read_uncommitted")
            if all(end == self.known_ends.get((name, partition)) for partition, (_, end) in bounds.items()):
                unchanged[name] = bounds
        return unchanged

    def target_offsets(self, ends: dict[PartitionId, int]) -> dict[PartitionId, int]:
        """Return the offsets to read up to. A run with `until` stops at the first `ends` that it saw."""
        if self._context.until is None:
            return ends

        if self._context.stop_offsets is None:
            self._context.stop_offsets = dict(ends)
        return {key: self._context.stop_offsets.get(key, 0) for key in ends}

    def readable_offsets(
        self, targets: dict[PartitionId, int], ends: dict[PartitionId, int], *, is_due: bool
    ) -> dict[PartitionId, int]:
        """Read upstream watermarks, and lower `targets` to exclude records whose watermark is not yet committed."""
        for name, reader in self._watermark_readers.items():
            partitions = [key for key in ends if key[0] == name]
            has_new_records = any(ends[key] != self.known_ends.get(key) for key in partitions)
            if (reader.exists or has_new_records or is_due) and not reader.read():
                targets |= {key: min(targets[key], reader.upstream.end(key[1])) for key in partitions}
        self.known_ends = ends
        return targets

    def at_high_watermarks(self, ends: dict[PartitionId, int]) -> list[PartitionId]:
        """Return the partitions that have been read to their high watermarks. Raise if a log was truncated."""
        buffers = self._windows.buffers
        # `checked_offset` is how far the pipeline had read before a restart, so the log must reach that far too.
        candidates = [
            key
            for key, buffer in buffers.items()
            if buffer.next_offset >= ends[key] or buffer.next_offset < buffer.checked_offset
        ]

        high_watermarks: dict[PartitionId, int] = {}
        for name in {name for name, _ in candidates}:
            bounds = self._unchanged_bounds.get(name) or self._readers[name].bounds(isolation_level="read_uncommitted")
            high_watermarks |= {(name, partition): end for partition, (_, end) in bounds.items()}

        for key in candidates:
            name, partition = key
            read_to = max(buffers[key].next_offset, buffers[key].checked_offset)
            if high_watermarks[key] < read_to:
                raise self._readers[name].cursor.truncated(partition, read_to, high_watermarks[key])
        return [key for key in candidates if high_watermarks[key] == buffers[key].next_offset]

    def seen_ends(self) -> dict[Partition, int]:
        """Return the end offsets that the last micro-batch saw in the `rows` inputs and their watermark topics."""
        ends = {(self._spec.rows[name].topic, partition): end for (name, partition), end in self.known_ends.items()}
        return ends | {
            (reader.topic.name, 0): reader.next_offset for reader in self._watermark_readers.values() if reader.exists
        }
