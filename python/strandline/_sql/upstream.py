"""The columns that the table behind a topic has, if a capture writes that topic."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from strandline import errors
from strandline._base.clock import monotonic
from strandline._jobs import topics
from strandline._jobs.identity import state_topic_of
from strandline._jobs.log import last_record
from strandline._jobs.topics import SETTLING
from strandline._sql.capture_state import FORMAT, columns_of, topic_of

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline._base.clients import Connected


class Upstream(NamedTuple):
    """A captured table. While it is `reading`, its topic may have columns that `columns` lacks yet."""

    title: str
    columns: list[str]
    reading: bool


def is_captured(client: Connected, topic: str) -> bool:
    """Return whether a topic's name begins with that of a capture whose state the client may read."""
    capture, dot, _ = topic.partition(".")
    try:
        state = last_record(client.topic(state_topic_of(capture))) if dot else None
    except (errors.UnknownTopicOrPartitionError, errors.TopicAuthorizationFailedError, TypeError, ValueError):
        return False
    return isinstance(state, dict) and state.get("format") in (FORMAT.written, *FORMAT.earlier)


def upstream_of(client: Connected, topic: str, pause: Callable[[float], object]) -> Upstream | None:
    """Return the table of a topic, from a state that is at least as new as the records that can be read by now.

    Returns `None` if no capture writes the topic, or the client may not read its state.
    """
    capture = topic.partition(".")[0]
    states = client.topic(state_topic_of(capture))
    try:
        # A commit reaches the topics one after another, so that of the state may be the last.
        if capture == topic or not topics.await_markers(states, topics.ends(states), pause, monotonic() + SETTLING):
            return None
        state = last_record(states)
    except (errors.UnknownTopicOrPartitionError, errors.TopicAuthorizationFailedError, TypeError, ValueError):
        return None
    if not isinstance(state, dict) or state.get("format") != FORMAT.written:
        return None
    for title, saved in state.get("tables", {}).items():
        columns = [column.name for column in columns_of(saved["shape"], "kept")]
        if columns and topic_of(capture, title) == topic:
            return Upstream(title, columns, saved["reading"])
    return None
