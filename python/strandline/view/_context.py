"""Defines what a view's runner shares with its refresh loops."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline._base.clients import Connected
    from strandline._jobs.log import Ownership
    from strandline._jobs.reporter import Reporter
    from strandline._sql.view_tables import ViewState
    from strandline.view._specs import ViewSpec
    from strandline.view._status import ViewStatus


@dataclass
class RunState:
    """The state of a run that must survive a failed attempt."""

    # The last committed checkpoint that has a result. Other threads may read it.
    checkpoint: ViewState | None = None
    # Why this run has stopped deriving groups, if it has.
    fallback_reason: str | None = None


@dataclass(frozen=True, kw_only=True)
class ViewContext:
    """Everything that a refresh loop needs from its run."""

    spec: ViewSpec
    until: str | None
    run_id: str
    run_state: RunState

    client: Connected
    ownership: Ownership[ViewState]
    # Raises if the view's name belongs to another job, or to a topic whose records the view would delete.
    check_name: Callable[[], None]

    reporter: Reporter[ViewStatus]
    # Returns whether any attempt has called `reporter.note_begun`.
    has_begun: Callable[[], bool]
    # Reports why the view is waiting.
    show_wait: Callable[[str], None]
    # Publishes the status without waiting for its next periodic update.
    publish_status: Callable[[], None]

    # Both sleep, or raise if the run is stopped. The watchdog does not count an idle pause as a stall.
    pause: Callable[[float], object]
    pause_while_idle: Callable[[float], None]
