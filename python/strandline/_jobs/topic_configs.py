"""Sets and checks the configs of a job's topics, tolerating clusters that restrict config access."""

from __future__ import annotations

import logging
from itertools import combinations
from typing import TYPE_CHECKING, NamedTuple

from strandline import errors

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from strandline._base.clients import Connected

LOG = logging.getLogger("strandline")
# Errors that brokers and managed services return when they reject a topic config.
REJECTIONS = (errors.PolicyViolationError, errors.InvalidConfigError, errors.InvalidRequestError)


class _SkippedCheck(NamedTuple):
    bootstrap_servers: str
    topic: str
    check: str


_logged_checks: set[_SkippedCheck] = set()


class TopicConfigs(NamedTuple):
    """Configs for a new topic: those that the job requires, and optional tuning configs."""

    required: Mapping[str, str] = {}
    tuning: Mapping[str, str] = {}

    @property
    def preferred(self) -> dict[str, str]:
        """The required and tuning configs combined."""
        return {**self.required, **self.tuning}

    def candidates(self) -> Iterator[dict[str, str]]:
        """Yield the required configs with each subset of the tuning configs, largest subset first."""
        for size in range(len(self.tuning), -1, -1):
            for subset in combinations(self.tuning.items(), size):
                yield {**self.required, **dict(subset)}


DEFAULT_CONFIGS = TopicConfigs()
COMPACTED = {"cleanup.policy": "compact"}
# Small segments, because only closed segments are compacted.
STATE_CONFIGS = TopicConfigs(COMPACTED, tuning={"segment.bytes": str(16 << 20)})
STATE_CHECK = "that retention will not delete a job's state"


def create_topic(
    client: Connected, topic: str, partitions: int | None, replicas: int | None, configs: TopicConfigs
) -> None:
    """Create a topic unless it exists, with as many tuning configs as the cluster accepts."""
    rejections = []
    # A rejection identifies the offending config only in free text, so each candidate is tried.
    for candidate in configs.candidates():
        try:
            client.create_topic(
                topic, 1 if partitions is None else partitions, replicas, config=candidate, exist_ok=True
            )
        except REJECTIONS as error:
            rejections.append(error)
            continue

        if rejections:
            omitted = ", ".join(f"{name}={value}" for name, value in configs.tuning.items() if name not in candidate)
            LOG.warning("created topic %s without the optional configs %s: %s", topic, omitted, rejections[0])
        return
    raise rejections[-1]


def configs_for_check(client: Connected, topic: str, check: str) -> dict[str, str]:
    """Return a topic's configs, or an empty dict if the topic does not exist.

    If access is denied, warn that the check is skipped. `check` completes the phrase "cannot check".
    """
    try:
        entries = client.topic(topic).configs()
    except errors.UnknownTopicOrPartitionError:
        return {}
    except errors.TopicAuthorizationFailedError:
        warn_once(client, topic, check)
        return {}
    return {name: entry.value for name, entry in entries.items() if entry.value is not None}


def warn_of_skipped_check(topic: str, check: str) -> None:
    """Log that a check is skipped, because access to the topic's configs is denied."""
    LOG.warning("cannot check %s: grant DESCRIBE_CONFIGS on topic %s", check, topic)


def warn_once(client: Connected, topic: str, check: str) -> None:
    """Log a skipped check only once per cluster and topic, because jobs repeat checks in every micro-batch."""
    key = _SkippedCheck(client.bootstrap_servers, topic, check)
    if key not in _logged_checks:
        _logged_checks.add(key)
        warn_of_skipped_check(topic, check)
