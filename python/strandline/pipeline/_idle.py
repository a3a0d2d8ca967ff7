"""Advances the event-time clocks of idle input partitions. This is a state machine without I/O.

A partition is idle if it has received no records for the `idle` timeout. If an upstream pipeline writes the topic, that
pipeline reports whether more rows may arrive, and its wall clock is used instead of the local one. The timeout counts
only time spent polling the partitions, so pausing the broker or this process does not close any window.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from strandline.pipeline._partition_buffer import NEVER

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from strandline.pipeline._partition_buffer import PartitionId
    from strandline.pipeline._watermarks import Upstream
    from strandline.pipeline._windows import Windows

# The gap between two observations is capped at this many seconds, or at a tenth of `idle` if that is larger.
MAX_GAP = 0.25


class UpstreamStatus(NamedTuple):
    """The status of the upstream pipelines that write an input partition's topic."""

    # Whether the partition uses the upstream watermark as its clock.
    has_time: bool
    # Whether the upstream pipelines have no pending rows, and all of their output has been read.
    is_quiet: bool
    # The highest clock to which idle detection may advance the partition.
    max_clock: int
    # Whether the upstream pipelines just reported being quiet, so the partition may follow another input's clock.
    may_follow: bool


def upstream_statuses(windows: Windows, upstreams: Mapping[str, Upstream]) -> dict[PartitionId, UpstreamStatus]:
    """Return the upstream status of each partition that a pipeline writes.

    An input is omitted if another producer wrote its latest records.
    """
    statuses: dict[PartitionId, UpstreamStatus] = {}
    for name, upstream in upstreams.items():
        buffers = {key: buffer for key, buffer in windows.buffers.items() if key[0] == name}
        # Keys are `(input name, partition)`. A row beyond the upstream's end offset came from another producer.
        if not upstream.writers or any(
            buffer.last_row_offset >= upstream.end(key[1]) for key, buffer in buffers.items()
        ):
            continue

        shares_event_time = upstream.has_time
        quiet = upstream.quiet
        if any(buffer.next_offset < upstream.end(key[1]) for key, buffer in buffers.items()):
            # The upstream pipeline counts as quiet only once all of its output has been read.
            quiet = None

        max_clock = max(buffer.clock for buffer in buffers.values())
        if quiet is not None and (shares_event_time or max_clock > NEVER):
            # Follow the upstream's wall clock: directly if it shares our event time, and otherwise by its advance.
            max_clock = quiet.wall_time if shares_event_time else max_clock + quiet.wall_time - quiet.watermark

        is_quiet = quiet is not None
        status = UpstreamStatus(shares_event_time, is_quiet, max_clock, may_follow=is_quiet and upstream.is_fresh)
        statuses |= dict.fromkeys(buffers, status)
    return statuses


class _QuietPartition(NamedTuple):
    """A partition without unread records."""

    next_offset: int
    # The tracker's polling time when the partition reached `next_offset`.
    since: float


class _Silence(NamedTuple):
    """The point at which the last partition went quiet."""

    highest_clock: int
    # The tracker's polling time at that point.
    since: float


class IdleTracker:
    """Tracks which input partitions are idle, and advances their clocks."""

    def __init__(self, windows: Windows, idle: int, follows_wall_clock: bool) -> None:
        """Create a tracker with a timeout of `idle` milliseconds.

        Clocks advance with wall-clock time only if `follows_wall_clock` is true, that is, in a run without `until`.
        """
        self.windows = windows
        self.timeout = idle / 1000
        self.follows_wall_clock = follows_wall_clock
        self._max_gap = max(MAX_GAP, self.timeout / 10)

        self.idle_partitions: list[PartitionId] = []
        # The event time reached by wall-clock advancement. Set only if all partitions are idle and all upstream
        # pipelines are quiet.
        self.wall_time: int | None = None

        # The total seconds spent polling, and the time of the last observation.
        self._polled_seconds = 0.0
        self._observed_at: float | None = None
        self._quiet_partitions: dict[PartitionId, _QuietPartition] = {}
        self._silence: _Silence | None = None

    def may_become_idle(self, drained: Collection[PartitionId]) -> bool:
        """Return whether one of these partitions could reach the idle timeout by the next `observe`."""
        for key in drained:
            offset, since = self._quiet_partitions.get(key, (None, 0.0))
            silence = self._polled_seconds - since if offset == self.windows.buffers[key].next_offset else 0.0
            if silence + 2 * self._max_gap >= self.timeout:
                return True
        return False

    def observe(
        self,
        now: float,
        drained: Collection[PartitionId],
        upstream_status: Mapping[PartitionId, UpstreamStatus],
        immediately_idle: Collection[PartitionId],
    ) -> None:
        """Update the set of idle partitions, and advance their clocks.

        `drained` partitions have been read to their high watermarks. `immediately_idle` partitions skip the timeout.
        """
        gap = 0.0 if self._observed_at is None else now - self._observed_at
        self._polled_seconds += min(gap, self._max_gap)
        self._observed_at = now

        # Where an upstream pipeline supplies the clock, it decides whether the partition is idle, with no timeout.
        upstream_quiet = {key: status.is_quiet for key, status in upstream_status.items() if status.has_time}
        self._update_quiet([key for key in self.windows.buffers if upstream_quiet.get(key, key in drained)])
        self.idle_partitions = [
            key
            for key, (_, since) in self._quiet_partitions.items()
            if key in upstream_quiet or key in immediately_idle or self._polled_seconds - since >= self.timeout
        ]

        self.wall_time = None
        if len(self.idle_partitions) < len(self.windows.buffers):
            self._silence = None
            self._follow_slowest(upstream_status)
        else:
            self._advance_all_clocks(upstream_status)

    def _update_quiet(self, keys: list[PartitionId]) -> None:
        """Set the quiet partitions. The timer of a partition restarts if it has advanced."""
        earlier = self._quiet_partitions
        self._quiet_partitions = {}
        for key in keys:
            offset = self.windows.buffers[key].next_offset
            is_unchanged = key in earlier and earlier[key].next_offset == offset
            self._quiet_partitions[key] = (
                earlier[key] if is_unchanged else _QuietPartition(offset, self._polled_seconds)
            )

    def _follow_slowest(self, upstream_status: Mapping[PartitionId, UpstreamStatus]) -> None:
        """Advance the idle partitions to the clock of the slowest active partition."""
        slowest_clock = min(
            buffer.effective_clock for key, buffer in self.windows.buffers.items() if key not in self.idle_partitions
        )
        for key in self.idle_partitions:
            status = upstream_status.get(key)
            may_follow = status is None or status.may_follow
            self.windows.move(
                [key], slowest_clock if may_follow else min(slowest_clock, upstream_status[key].max_clock)
            )

    def _advance_all_clocks(self, upstream_status: Mapping[PartitionId, UpstreamStatus]) -> None:
        """Advance the event-time clocks when every partition is idle, so that open windows can close."""
        windows = self.windows
        clocks = sorted({buffer.effective_clock for buffer in self.windows.buffers.values()})
        quiet_since = max(since for _, since in self._quiet_partitions.values())
        if self._silence is None or self._silence.since != quiet_since:
            self._silence = _Silence(clocks[-1], quiet_since)

        if not self.follows_wall_clock:
            # A run with `until` ignores the wall clock, so only the slowest partitions advance, to the next clock.
            local_target = clocks[1] if len(clocks) > 1 else clocks[0]
        elif clocks[-1] == NEVER:
            # No partition has had a row, so there is no event time to advance from.
            local_target = NEVER
        else:
            local_target = self._silence.highest_clock + round((self._polled_seconds - quiet_since) * 1000)

        targets = dict.fromkeys(windows.buffers, local_target)
        # A partition that an upstream pipeline writes follows that pipeline instead of the local wall clock.
        targets |= {
            key: max(status.max_clock, clocks[-1] if status.may_follow else NEVER)
            for key, status in upstream_status.items()
        }
        if all(status.is_quiet for status in upstream_status.values()):
            self.wall_time = min(targets.values())

        # Unless the query wants empty windows, advance only far enough to close the open windows, because older rows
        # may still arrive.
        closing_clocks = {name: windows.closing_clock(name) for name in windows.spec.rows}
        for key, target in targets.items():
            windows.move([key], target if windows.wants_empty else min(target, closing_clocks[key[0]]))

    def silent_partitions(self, upstream_status: Mapping[PartitionId, UpstreamStatus]) -> list[PartitionId]:
        """Return the lagging partitions that had no rows in this run. They catch up with the others once idle."""
        buffers = self.windows.buffers
        self_timed = [key for key in buffers if key not in upstream_status or not upstream_status[key].has_time]
        silent = [key for key in self_timed if buffers[key].effective_clock == NEVER or not buffers[key].has_new_rows]
        frontiers = {key: self.windows.frontier(buffer.effective_clock) for key, buffer in buffers.items()}
        slowest_frontier = min((frontier for key, frontier in frontiers.items() if key not in silent), default=NEVER)
        return [key for key in silent if frontiers[key] == NEVER or frontiers[key] < slowest_frontier]
