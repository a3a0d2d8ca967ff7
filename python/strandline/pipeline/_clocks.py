"""Finds the input partitions that have no unread records, and advances the event time of those that are idle."""

from __future__ import annotations

from typing import TYPE_CHECKING

from strandline.pipeline._idle import IdleTracker, upstream_statuses

if TYPE_CHECKING:
    from strandline.pipeline._context import PipelineContext
    from strandline.pipeline._idle import UpstreamStatus
    from strandline.pipeline._input_ends import InputEnds
    from strandline.pipeline._merge import Merge
    from strandline.pipeline._partition_buffer import PartitionId
    from strandline.pipeline._watermark_reader import WatermarkReader
    from strandline.pipeline._windows import Windows


class PartitionClocks:
    """Advances the clocks that no row advances, so that a silent partition does not keep windows open."""

    def __init__(
        self,
        context: PipelineContext,
        windows: Windows,
        merge: Merge,
        input_ends: InputEnds,
        watermark_readers: dict[str, WatermarkReader],
    ) -> None:
        """Start without any idle partitions."""
        self._context = context
        self._spec = context.spec
        self._windows = windows
        self._merge = merge
        self._input_ends = input_ends
        self._watermark_readers = watermark_readers

        idle = context.spec.idle
        self.idle_tracker = (
            None if idle is None else IdleTracker(windows, idle, follows_wall_clock=context.until is None)
        )
        self.upstream_status: dict[PartitionId, UpstreamStatus] = {}
        self.drained_partitions: list[PartitionId] = []
        # Whether the last lookup of the high watermarks found records beyond the committed ends.
        self._has_hidden_records = False

    def update_drained(self, ends: dict[PartitionId, int], *, has_backlog: bool, is_due: bool) -> None:
        """Update `drained_partitions` after a read. `is_due` means that periodic work is due."""
        self.drained_partitions = self._find_drained(ends, has_backlog=has_backlog, is_due=is_due)

    def _find_drained(self, ends: dict[PartitionId, int], *, has_backlog: bool, is_due: bool) -> list[PartitionId]:
        """Return the partitions that have no unread records.

        Detecting an open transaction takes a second request, for the high watermarks, which is sent only when a
        decision depends on it. If a transaction ends between two checks, it moves the committed end, which restarts the
        partition's idle timer.
        """
        buffers = self._windows.buffers
        fully_read = [key for key, buffer in buffers.items() if buffer.next_offset >= ends[key]]
        may_be_truncated = any(
            ends[key] < max(buffer.next_offset, buffer.checked_offset) for key, buffer in buffers.items()
        )
        may_become_idle = self.idle_tracker is not None and (
            self._immediately_idle(fully_read, has_backlog) or self.idle_tracker.may_become_idle(fully_read)
        )
        must_explain_wait = self._spec.window is not None and (
            is_due or self._context.until is not None or self._has_hidden_records
        )
        if not (may_be_truncated or may_become_idle or must_explain_wait):
            return fully_read

        drained = self._input_ends.at_high_watermarks(ends)
        self._has_hidden_records = drained != fully_read
        return drained

    def _immediately_idle(self, drained: list[PartitionId], has_backlog: bool) -> list[PartitionId]:
        """Return the partitions that count as idle without waiting for the timeout."""
        if self._spec.window is not None:
            # A producer that has never written to a partition is not merely slow, so a bounded run need not wait.
            is_bounded = self._context.until is not None
            return [key for key in drained if is_bounded and self._windows.buffers[key].next_offset == 0]
        # Skip the timeout during a backfill. Otherwise the watermark would stall, and a downstream pipeline would have
        # to buffer the whole backfill.
        if has_backlog:
            return drained
        return [
            key for key in drained if self._context.until is not None and not self._windows.buffers[key].has_new_rows
        ]

    def advance_idle_clocks(self, *, has_backlog: bool) -> None:
        """Advance the clocks of idle partitions, and of partitions whose next row is beyond the merge horizon."""
        upstreams = {name: reader.upstream for name, reader in self._watermark_readers.items()}
        self.upstream_status = upstream_statuses(self._windows, upstreams)
        beyond_horizon = [key for key in self._merge.waiting() if not self._has_upstream_time(key)]
        self._windows.move(beyond_horizon, self._merge.horizon)

        if self.idle_tracker is not None:
            immediately_idle = self._immediately_idle(self.drained_partitions, has_backlog)
            self.idle_tracker.observe(
                self._context.now(), self.drained_partitions, self.upstream_status, immediately_idle
            )
        for upstream in upstreams.values():
            upstream.is_fresh &= has_backlog or self._context.until is not None

    def _has_upstream_time(self, key: PartitionId) -> bool:
        return key in self.upstream_status and self.upstream_status[key].has_time

    def should_await_idle(self, slowest: list[PartitionId], ends: dict[PartitionId, int]) -> bool:
        """Return whether to pause the other partitions until the `slowest` ones become idle."""
        if self._spec.idle is None or not slowest:
            return False
        if any(self._windows.buffers[key].next_offset < ends[key] or self._has_upstream_time(key) for key in slowest):
            return False
        # Waiting for a partition to become idle is slow, so do it only if that saves a lot of memory.
        return self._windows.held_bytes > self._spec.memory // 8

    def awaits_idle_timeout(self, *, has_moved: bool) -> bool:
        """Return whether open windows are only waiting for a partition without new rows to become idle.

        With `has_moved`, this also holds if those partitions are already idle, because their clocks may advance
        further.
        """
        tracker = self.idle_tracker
        if tracker is None or not self._windows.waiting:
            return False
        if not (silent := tracker.silent_partitions(self.upstream_status)):
            return False

        # Skip partitions that received rows after the run started. Those are left for the next run, so the partition
        # never becomes idle.
        silent = [key for key in silent if self._windows.buffers[key].next_offset >= self._input_ends.known_ends[key]]
        if awaited := [key for key in silent if key not in tracker.idle_partitions]:
            name, partition = awaited[0]
            source = f"{self._spec.rows[name].topic}-{partition}"
            message = f"is waiting {tracker.timeout:g} s (idle=) for rows from {source}, which keeps windows open"
            self._context.log_once("silent", message)
        return bool(awaited) or has_moved

    def quiet_time(self) -> int | None:
        """Return the event time reached by wall-clock advancement, or `None` unless the pipeline is fully idle."""
        if self.idle_tracker is None or (wall := self.idle_tracker.wall_time) is None or self._windows.waiting:
            return None
        return max(self._windows.watermark, min(self._windows.closable_end(name, wall) for name in self._spec.rows))
