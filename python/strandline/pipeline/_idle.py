"""Advances the clocks of lanes that get no rows: a state machine without I/O.

A lane is idle if it has got nothing for `idle`. If a pipeline writes its topic, that pipeline says whether rows may
come, and its wall clock replaces the own one. Only time in which the logs were watched counts, so that a pause of the
broker or of this process closes no window.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from strandline.pipeline._partition_buffer import NEVER

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from strandline.pipeline._partition_buffer import Key
    from strandline.pipeline._watermarks import Upstream
    from strandline.pipeline._windows import Windows

# The time between two observations counts up to this many seconds, or up to a tenth of `idle` if that is more.
MAX_GAP = 0.25


class Fed(NamedTuple):
    """What the pipelines that write a lane's topic allow it."""

    # Whether its clock is their watermark.
    has_time: bool
    # Whether they have no rows to work on, and the lane has all that they have written.
    is_quiet: bool
    # The greatest clock that it may take.
    most: int
    # Whether they have just said that they are quiet, so that it may take the clock of another input.
    may_follow: bool


def fed_lanes(windows: Windows, upstreams: Mapping[str, Upstream]) -> dict[Key, Fed]:
    """Return the lanes that pipelines write. An input counts as any other if another producer has written last."""
    statuses: dict[Key, Fed] = {}
    for name, upstream in upstreams.items():
        lanes = {key: lane for key, lane in windows.lanes.items() if key[0] == name}
        if not upstream.writers or any(lane.last >= upstream.end(key[1]) for key, lane in lanes.items()):
            continue
        has_time, quiet = upstream.has_time, upstream.quiet
        if any(lane.next < upstream.end(key[1]) for key, lane in lanes.items()):
            quiet = None
        max_clock = max(lane.clock for lane in lanes.values())
        if quiet is not None and (has_time or max_clock > NEVER):
            max_clock = quiet[1] if has_time else max_clock + quiet[1] - quiet[0]
        statuses |= dict.fromkeys(
            lanes, Fed(has_time, quiet is not None, max_clock, quiet is not None and upstream.is_fresh)
        )
    return statuses


class Idleness:
    """Which lanes are idle, and since when."""

    def __init__(self, windows: Windows, idle: int, follows: bool) -> None:
        """Create it. `idle` is in milliseconds. The wall clock advances clocks only if the run `follows` its inputs."""
        self.windows, self.patience, self.follows = windows, idle / 1000, follows
        self._max_gap = max(MAX_GAP, self.patience / 10)
        self.idle: list[Key] = []
        # The clock of all lanes by the wall clock, if all are idle and the pipelines before this one are quiet.
        self.wall: int | None = None
        # The seconds in which the logs were watched, and the time of the last observation.
        self._watched = 0.0
        self._observed: float | None = None
        # For each lane without unread records: its offset, and since when that is known.
        self._quiet: dict[Key, tuple[int, float]] = {}
        # The greatest clock when all lanes fell silent, and when that was.
        self._silence: tuple[int, float] | None = None

    def may_become_idle(self, drained: Collection[Key]) -> bool:
        """Return whether the next `observe` could find that one of these lanes has been silent for long enough."""
        for key in drained:
            offset, since = self._quiet.get(key, (None, 0.0))
            silence = self._watched - since if offset == self.windows.lanes[key].next else 0.0
            if silence + 2 * self._max_gap >= self.patience:
                return True
        return False

    def observe(
        self, now: float, drained: Collection[Key], fed: Mapping[Key, Fed], immediately_idle: Collection[Key]
    ) -> None:
        """Move idle lanes. `drained` are read to their high watermarks, and those in `immediately_idle` are idle at once."""
        lanes = self.windows.lanes
        gap = 0.0 if self._observed is None else now - self._observed
        self._watched, self._observed = self._watched + min(gap, self._max_gap), now
        upstream_quiet = {key: status.is_quiet for key, status in fed.items() if status.has_time}
        self._quiet = {
            key: known if (known := self._quiet.get(key)) and known[0] == lane.next else (lane.next, self._watched)
            for key, lane in lanes.items()
            if upstream_quiet.get(key, key in drained)
        }
        self.idle = [
            key
            for key, (_, since) in self._quiet.items()
            if key in upstream_quiet or key in immediately_idle or self._watched - since >= self.patience
        ]
        self.wall = None
        if len(self.idle) < len(lanes):
            self._silence = None
            slowest_clock = min(lane.latest for key, lane in lanes.items() if key not in self.idle)
            for key in self.idle:
                self.windows.move(
                    [key], slowest_clock if key not in fed or fed[key].may_follow else min(slowest_clock, fed[key].most)
                )
        else:
            self._move_all(fed)

    def _move_all(self, fed: Mapping[Key, Fed]) -> None:
        windows, clocks = self.windows, sorted({lane.latest for lane in self.windows.lanes.values()})
        quiet_since = max(since for _, since in self._quiet.values())
        if self._silence is None or self._silence[1] != quiet_since:
            self._silence = (clocks[-1], quiet_since)
        if not self.follows:
            # Open windows stay open, so the wall clock plays no part: only the slowest lanes follow the others.
            local_target = clocks[:2][-1]
        else:
            local_target = (
                NEVER if clocks[-1] == NEVER else self._silence[0] + round((self._watched - quiet_since) * 1000)
            )
        targets = dict.fromkeys(windows.lanes, local_target)
        targets |= {key: max(status.most, clocks[-1] if status.may_follow else NEVER) for key, status in fed.items()}
        if all(status.is_quiet for status in fed.values()):
            self.wall = min(targets.values())
        # A clock goes no further than the open windows need, because older rows may still come.
        closing = {name: windows.closing_clock(name) for name in windows.spec.rows}
        for key, target in targets.items():
            windows.move([key], target if windows.wants_empty else min(target, closing[key[0]]))

    def behind(self, fed: Mapping[Key, Fed]) -> list[Key]:
        """Return the lanes without rows in this run that are behind the others, and will follow them once idle."""
        lanes = self.windows.lanes
        timed = [key for key in lanes if key not in fed or not fed[key].has_time]
        silent = [key for key in timed if lanes[key].latest == NEVER or not lanes[key].has_new_rows]
        frontiers = {key: self.windows.frontier(lane.latest) for key, lane in lanes.items()}
        slowest_frontier = min((frontier for key, frontier in frontiers.items() if key not in silent), default=NEVER)
        return [key for key in silent if frontiers[key] == NEVER or frontiers[key] < slowest_frontier]
