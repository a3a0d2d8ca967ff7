"""Finds inputs that will receive no data, because the view or capture behind them does not provide them."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from strandline._jobs import topics
from strandline._jobs.identity import state_topic_of
from strandline._jobs.watchdog import Obstacle
from strandline._sql import job_tables
from strandline._sql.capture_state import CaptureState, topic_of

if TYPE_CHECKING:
    from collections.abc import Iterable

    from strandline._base.clients import Connected
    from strandline._sql.syntax import Name


def first_missing(client: Connected, inputs: Iterable[Name], *, are_tables: bool = False) -> Obstacle | None:
    """Return an obstacle for the first missing input. `are_tables` means that no name can refer to a future topic."""
    for name in inputs:
        obstacle = _obstacle_for(client, name, is_table=are_tables)
        if obstacle is not None:
            return obstacle
    return None


def _obstacle_for(client: Connected, name: Name, *, is_table: bool) -> Obstacle | None:
    """Return why a job waits for a table whose view or capture does not provide it, or `None` for other names."""
    if len(name) < 2 or not topics.is_topic_name(name[0]):
        return None

    is_view = name[0].lower() == "views"
    job = name[1] if is_view else name[0]
    if topics.exists(client, state_topic_of(job)):
        return None if is_view else _missing_from_capture(client, name)
    if not is_view and not is_table:
        return None

    known_topics = client.topics()
    if ".".join(name) in known_topics or any(job_tables.jobs_of(name, known_topics)):
        return None
    # A service starts a table's readers before its writer.
    return Obstacle(f"table {'.'.join(name)}, whose job {job!r} does not exist: check the name, or run it")


def _missing_from_capture(client: Connected, name: Name) -> Obstacle | None:
    """Return why a job waits for `CAPTURE.TABLE`, if that capture exists but does not include the table."""
    from strandline._sql import capture_tables

    capture = name[0]
    source = ".".join(name)
    state = cast("CaptureState", job_tables.state_of(client, capture))
    if job_tables.kind_of(state) != "capture":
        return None

    tables = sorted(state.get("tables", {}))
    if any(topic_of(capture, table) == source for table in tables):
        return None
    if topics.is_topic_name(source) and topics.exists(client, source):
        if source not in state.get("output_ids", {}):
            # Another program's topic shares the capture's prefix.
            return None
    elif capture_tables.topic_behind(capture, state, name[1:]) is not None:
        return None

    problem = f"{source}, which capture {capture!r} does not provide"
    if not tables:
        return Obstacle(f"{problem} until it runs")
    return Obstacle(f"{problem}: add the table to the capture, or read one of {', '.join(tables)}", is_definite=True)
