"""Waits until a job's output reflects all input records that existed when the wait started."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from strandline import errors
from strandline._base.clock import monotonic
from strandline._jobs import topics
from strandline.scan._ends import UncheckedEnds

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from strandline._base.clients import Connected
    from strandline._base.partitions import Partition
    from strandline._jobs.description import Description

# How often to check for progress, in seconds.
POLL = 0.01


def await_positions(
    client: Connected,
    description: Description,
    positions: Callable[[], Mapping[Partition, int]],
    pause: Callable[[float], object],
) -> None:
    """Wait until no records remain between a job's positions and the current end offsets of its inputs."""
    # The target offsets include open transactions, because a commit is acknowledged before its markers are written.
    input_ends = {name: topics.ends(client.topic(name)) for name in description.inputs if topics.is_topic_name(name)}
    for name, ends in input_ends.items():
        topic = client.topic(name)
        target_ends = {partition: ends[partition] for partition in description.partitions.get(name, ends)}
        topics.await_markers(topic, target_ends, pause)

        for partition, end in target_ends.items():
            while (position := positions().get((name, partition), 0)) < end:
                unread = topic._job_scan(
                    position, UncheckedEnds({partition: end}), partitions=[partition], columns=["offset"]
                )
                if not unread.limit(1).count():
                    # No committed record remains. The job need not advance past markers or aborted records.
                    break
                while positions().get((name, partition), 0) == position:
                    pause(POLL)


def await_visibility(client: Connected, outputs: Iterable[str], pause: Callable[[float], object]) -> None:
    """Wait until the last commit to these topics is visible, giving up if another open transaction delays it."""
    deadline = monotonic() + topics.MARKER_TIMEOUT
    for name in filter(topics.is_topic_name, outputs):
        with suppress(errors.UnknownTopicOrPartitionError, errors.TopicAuthorizationFailedError):
            topic = client.topic(name)
            topics.await_markers(topic, topics.ends(topic), pause, deadline)
