"""Looks up the columns of the source table of a topic that a capture writes."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from strandline import errors
from strandline._base.clock import monotonic
from strandline._jobs import topics
from strandline._jobs.identity import state_topic_of
from strandline._jobs.topics import MARKER_TIMEOUT
from strandline._sql.capture_state import FORMAT, columns_of, topic_of
from strandline._sql.job_tables import kind_of, readable_state

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline._base.clients import Connected


class Upstream(NamedTuple):
    """A captured table. While `is_reading_table` is set, its topic may contain columns not yet in `columns`."""

    title: str
    columns: list[str]
    is_reading_table: bool


def is_captured(client: Connected, topic: str) -> bool:
    """Return whether a topic is prefixed with the name of a capture whose state the client can read."""
    capture, dot, _ = topic.partition(".")
    return bool(dot) and kind_of(readable_state(client, capture)) == "capture"


def upstream_of(client: Connected, topic: str, pause: Callable[[float], object]) -> Upstream | None:
    """Return a topic's source table, from a checkpoint at least as recent as the currently readable records.

    Returns `None` if no capture writes the topic, or the client may not read its state.
    """
    capture = topic.partition(".")[0]
    state_topic = client.topic(state_topic_of(capture))
    # A capture's topics are named `CAPTURE.SCHEMA.TABLE`, so a name without a dot is not one of them.
    if capture == topic:
        return None

    try:
        # Commit markers reach the topics one at a time, so the state topic's marker may arrive last.
        has_markers = topics.await_markers(state_topic, topics.ends(state_topic), pause, monotonic() + MARKER_TIMEOUT)
    except errors.UnknownTopicOrPartitionError, errors.TopicAuthorizationFailedError:
        return None

    state = readable_state(client, capture) if has_markers else {}
    if state.get("format") != FORMAT.written:
        return None
    for table_name, saved in state.get("tables", {}).items():
        columns = [column.name for column in columns_of(saved["shape"], "kept")]
        if columns and topic_of(capture, table_name) == topic:
            return Upstream(table_name, columns, saved["reading"])
    return None
