"""Reads the compacted topic `NAME-state`, in which a job saves its state within the transaction of each step."""

from __future__ import annotations

import json
import math
from contextlib import suppress
from typing import TYPE_CHECKING, Any, TypeVar

from strandline import errors
from strandline._clock import monotonic
from strandline._pipelines.specs import PipelineError

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from strandline._strandline import Topic

_T = TypeVar("_T")

# How often to look whether the markers of a transaction are written, in seconds.
MARKERS = 0.002
# The longest wait until a broker knows a new topic, in seconds.
SPREADING = 10.0
# Small segments, because only closed ones are compacted.
STATE_CONFIGS = {"cleanup.policy": "compact", "segment.bytes": 16 << 20}


def last(topic: Topic) -> dict[str, Any] | None:
    """Return the last state that readers can see as committed."""
    (first, end), count = topic.scan(columns=["offset"]).ranges[0], 16
    while first < end:
        start = max(first, end - count)
        if values := topic.scan(start, end, partitions=[0], columns=["value"]).to_pyarrow()["value"]:
            state: dict[str, Any] = json.loads(values[-1].as_py())
            return state
        end, count = start, count * 4
    return None


def once_known(ask: Callable[[], _T], pause: Callable[[float], object]) -> _T:
    """Repeat a request about a new topic, of which Apache Kafka's brokers learn after it was created."""
    deadline = monotonic() + SPREADING
    while monotonic() < deadline:
        with suppress(errors.UnknownTopicOrPartitionError):
            return ask()
        pause(0.05)
    return ask()


def check_compacted(topic: Topic, job: str, pause: Callable[[float], object]) -> None:
    """Refuse a topic whose retention would delete the state, after which the output would be doubled."""
    with suppress(errors.TopicAuthorizationFailedError):
        policy = once_known(topic.configs, pause)["cleanup.policy"].value
        if policy != "compact":
            sentence = f"cleanup.policy of topic {topic.name} is {policy}: it must be compact"
            raise PipelineError(f"{sentence}, because {job} keeps its state there")


def ends(topic: Topic) -> dict[int, int]:
    """Return the end of each partition, with the records of open transactions."""
    ranges = topic.scan(columns=["offset"], isolation="read_uncommitted").ranges
    return {partition: end for partition, (_, end) in ranges.items()}


def await_markers(
    topic: Topic, written: Mapping[int, int], pause: Callable[[float], object], deadline: float = math.inf
) -> None:
    """Wait until no transaction is open before these offsets. A commit returns before its markers are written."""
    seconds = MARKERS
    while monotonic() < deadline:
        found = topic.scan(columns=["offset"]).ranges
        if all(found[partition][1] >= end for partition, end in written.items()):
            return
        pause(seconds)
        seconds = min(2 * seconds, 0.1)
