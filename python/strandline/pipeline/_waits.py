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
    read: Collection[PartitionId],
    drained: Collection[PartitionId],
) -> Wait | None:
    """Return what the slowest partition is waiting for, if anything.

    Partitions in `read` have no unread committed records. Partitions in `drained` have no unread records at all.
    """
    spec, limits = windows.spec, {key: windows.limit(key[0], buffer.latest) for key, buffer in windows.buffers.items()}
    if not windows.waiting or (key := min(limits, key=lambda partition: (limits[partition], partition))) not in read:
        return None
    topic = spec.rows[key[0]].topic
    if key in upstream_status and (upstream_status[key].has_time or not upstream_status[key].is_quiet):
        names = ", ".join(sorted(map(repr, upstreams[key[0]].writers)))
        remedy = 'run that pipeline (with idle= or until="end" to close its last windows), or reset() it'
        return Wait(f"pipeline {names}, which writes {topic}: {remedy}", not upstream_status[key].is_quiet)
    if key not in drained:
        return Wait(
            f"an open transaction in {topic}-{key[1]}: it is aborted after its producer's transaction_timeout_ms", True
        )
    is_behind = max(limits.values()) > limits[key]
    remedy = 'set idle=, or use run(until="end")'
    if spec.idle is not None:
        remedy = f"idle= ends the wait after {spec.idle / 1000:g} s without rows"
    return Wait(f"{'' if is_behind else 'later '}rows of {topic}-{key[1]}: {remedy}", is_behind)
