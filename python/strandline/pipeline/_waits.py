"""Explains why a pipeline's windows remain open, and how to resolve the wait. This module does no I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from strandline.pipeline._idle import UpstreamStatus
    from strandline.pipeline._partition_buffer import PartitionId
    from strandline.pipeline._watermarks import Upstream
    from strandline.pipeline._windows import Windows


class Wait(NamedTuple):
    """The reason why a pipeline's windows remain open."""

    # The text that follows "waits for" in the status.
    reason: str
    # Whether this wait blocks windows that could otherwise close with the rows already received.
    is_obstacle: bool


def describe_wait(
    windows: Windows,
    upstream_status: Mapping[PartitionId, UpstreamStatus],
    upstreams: Mapping[str, Upstream],
    fully_read: Collection[PartitionId],
    drained: Collection[PartitionId],
) -> Wait | None:
    """Return what the slowest partition is waiting for, if anything.

    Partitions in `fully_read` have no unread committed records. Partitions in `drained` have no unread records at all.
    """
    if not windows.waiting:
        return None

    closable_ends = {
        key: windows.closable_end(key[0], buffer.effective_clock) for key, buffer in windows.buffers.items()
    }
    slowest = min(closable_ends, key=lambda key: (closable_ends[key], key))
    if slowest not in fully_read:
        return None

    spec = windows.spec
    name, partition = slowest
    topic = spec.rows[name].topic
    status = upstream_status.get(slowest)
    if status is not None and (status.has_time or not status.is_quiet):
        writers = ", ".join(sorted(map(repr, upstreams[name].writers)))
        remedy = 'run that pipeline (with idle= or until="end" to close its last windows), or reset() it'
        return Wait(f"pipeline {writers}, which writes {topic}: {remedy}", is_obstacle=not status.is_quiet)

    if slowest not in drained:
        remedy = "it is aborted after its producer's transaction_timeout_ms"
        return Wait(f"an open transaction in {topic}-{partition}: {remedy}", is_obstacle=True)

    is_behind = max(closable_ends.values()) > closable_ends[slowest]
    remedy = 'set idle=, or use run(until="end")'
    if spec.idle is not None:
        remedy = f"idle= ends the wait after {spec.idle / 1000:g} s without rows"
    return Wait(f"{'' if is_behind else 'later '}rows of {topic}-{partition}: {remedy}", is_obstacle=is_behind)
