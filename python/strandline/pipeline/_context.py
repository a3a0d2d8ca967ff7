"""Defines what a pipeline's runner shares with its micro-batch loops."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from strandline._jobs.runner import BaseRunner
from strandline._jobs.status import PipelineStatus

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline._jobs.log import Ownership
    from strandline.pipeline._partition_buffer import PartitionId
    from strandline.pipeline._query import Query
    from strandline.pipeline._specs import Spec
    from strandline.pipeline._writer import PipelineState


class PipelineContext(BaseRunner[PipelineStatus]):
    """A run as its micro-batch loops see it. Its state survives a failed attempt."""

    spec: Spec
    query: Query
    checks_batching: bool
    ownership: Ownership[PipelineState]
    # Returns the current time in seconds.
    now: Callable[[], float]

    # Includes the topics discovered from a query function's results.
    output_topics: list[str]
    # The start position, if it was resolved before all input topics existed.
    origin: dict[str, Any] | None = None
    # The offsets at which a run with `until` ends.
    stop_offsets: dict[PartitionId, int] | None = None
