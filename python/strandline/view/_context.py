"""Defines what a view's runner shares with its refresh loops."""

from __future__ import annotations

from typing import TYPE_CHECKING

from strandline._jobs.runner import BaseRunner
from strandline.view._status import ViewStatus

if TYPE_CHECKING:
    from strandline._jobs.log import Ownership
    from strandline._sql.view_tables import ViewState
    from strandline.view._specs import ViewSpec


class ViewContext(BaseRunner[ViewStatus]):
    """A run as its refresh loops see it. Its state survives a failed attempt."""

    spec: ViewSpec
    ownership: Ownership[ViewState]

    # The last committed checkpoint that has a result. Other threads may read it.
    checkpoint: ViewState | None = None
    # Why this run has stopped deriving groups, if it has.
    fallback_reason: str | None = None
