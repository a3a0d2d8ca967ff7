"""Defines what a pipeline's runner shares with its micro-batch loops."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline._base.clients import Connected
    from strandline._jobs.group import JobGroup
    from strandline._jobs.log import Ownership
    from strandline._jobs.reporter import Reporter
    from strandline._jobs.status import PipelineStatus
    from strandline.pipeline._partition_buffer import PartitionId
    from strandline.pipeline._query import Query
    from strandline.pipeline._specs import Spec
    from strandline.pipeline._writer import PipelineState


@dataclass
class RunState:
    """The state of a run that is not in the checkpoint, but must survive a failed attempt."""

    # Includes the topics discovered from a query function's results.
    output_topics: list[str]
    # The start position, if it was resolved before all input topics existed.
    origin: dict[str, Any] | None = None
    # The offsets at which a run with `until` ends.
    stop_offsets: dict[PartitionId, int] | None = None


@dataclass(frozen=True, kw_only=True)
class PipelineContext:
    """Everything that a micro-batch loop needs from its run."""

    spec: Spec
    query: Query
    until: str | None
    checks_batching: bool
    run_id: str
    run_state: RunState

    client: Connected
    group: JobGroup
    ownership: Ownership[PipelineState]
    reporter: Reporter[PipelineStatus]
    # Returns the current time in seconds.
    now: Callable[[], float]
    # Sleeps, or raises if the run is stopped.
    pause: Callable[[float], object]
