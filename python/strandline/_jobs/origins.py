"""Decides whether a topic is the one that a saved position belongs to.

**A job goes on with a topic of the same origin, and stops for any other.** A mirror gives each copy a new id, and lists
the ids of the earlier topics in the config `mirror.origin`. The first of them is the origin. `mirror.failovers` has the
end offsets that the copy had at each failover: beyond them, the copy and its source have different records.

A job saves `Lineage.saved_id` with its positions. That is `ORIGIN/ID` for a copy, `ORIGIN/FAILOVERS/ID` if the copy has
a number of failovers in its history, and the plain id for any other topic.

**A destination outside of the cluster remembers the number of failovers, and a job whose topic has fewer stops.**
Such a job runs on a site that was left, whose offsets have other records.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from strandline import errors

if TYPE_CHECKING:
    from collections.abc import Mapping

    from strandline._base.clients import Connected
    from strandline._jobs.identity import JobId
    from strandline.scan import Scan


def topic_id(scan: Scan) -> str:
    """Return the id of a scan's topic, which changes if the topic is recreated."""
    found: str = scan._native.state()["topic_id"]
    return found


@dataclass(frozen=True)
class Lineage:
    """A topic, and the topics of which it is a copy."""

    # The oldest first, so the origin is the first, and the topic's own id is the last.
    ids: tuple[str, ...]
    # The end of each partition at a failover, by the id of the topic that was left.
    failovers: Mapping[str, tuple[int, ...]] = field(default_factory=dict)
    # Whether the client may not read the topic's configs, so that earlier topics are unknown.
    is_hidden: bool = False

    @classmethod
    def parse(cls, own_id: str, configs: Mapping[str, str | None]) -> Lineage:
        """Return the lineage that the configs of a topic record."""
        # A copy without `mirror.origin` names only its source, as `CLUSTER_ID/TOPIC_ID`.
        source_id = (configs.get("mirror.source") or "").rpartition("/")[2]
        earlier_ids = _items(configs.get("mirror.origin") or source_id, ",")
        failovers = {}
        for entry in _items(configs.get("mirror.failovers") or "", ","):
            abandoned_id, _, ends = entry.partition(":")
            failovers[abandoned_id] = tuple(map(int, _items(ends, "/")))
        return cls((*earlier_ids, own_id), failovers)

    @property
    def own_id(self) -> str:
        """The id that the topic has in its cluster."""
        return self.ids[-1]

    @property
    def saved_id(self) -> str:
        """What a job saves with its positions in this topic."""
        if self.failovers:
            return f"{self.ids[0]}/{len(self.failovers)}/{self.own_id}"
        return self.own_id if len(self.ids) == 1 else f"{self.ids[0]}/{self.own_id}"

    def is_own(self, saved_id: str | None) -> bool:
        """Return whether an id was saved in this very topic, so that no move lies between."""
        return saved_id is None or saved_id.rpartition("/")[2] == self.own_id

    def continues(self, saved_id: str | None) -> bool:
        """Return whether positions that were saved with this id belong to the topic. `None` fits any topic."""
        return saved_id is None or saved_id.partition("/")[0] in self.ids

    def check_visible(self, job: JobId, topic: str) -> None:
        """Stop a job whose saved id does not fit, if a missing permission hides whether the topic is a copy."""
        if self.is_hidden:
            raise job.error(f"{job.title} cannot continue, because it needs {self.remedy(topic)}")

    def remedy(self, topic: str) -> str:
        """Return what a job needs whose saved id does not fit the topic."""
        if self.is_hidden:
            return (
                f"the permission DescribeConfigs on topic {topic}, whose ID has changed, to check whether it was "
                "migrated"
            )
        return f"reset(start='earliest'), because topic {topic} was deleted and recreated"

    def check_failovers(self, job: JobId, destination: str, saved_failovers: int) -> None:
        """Stop a job whose destination was last written after more failovers than this topic has had."""
        if saved_failovers > len(self.failovers):
            problem = f"{destination} was last written after a failover that is unknown to this cluster"
            advice = "run it only on the cluster that has taken over"
            raise job.error(f"{job.title} cannot continue, because {problem}: {advice}")

    def id_after(self, failovers: int) -> str:
        """Return the id of the last topic in this lineage that has had only this number of failovers."""
        abandoned_ids = list(self.failovers)
        return abandoned_ids[failovers] if failovers < len(abandoned_ids) else self.own_id

    def _failovers_since(self, saved_id: str | None) -> list[tuple[int, ...]]:
        if saved_id is None:
            return []
        last_id = saved_id.rpartition("/")[2]
        # Another copy of the origin shares at most the records from before the first failover.
        first = self.ids.index(last_id) if last_id in self.ids else 0
        return [self.failovers[ancestor_id] for ancestor_id in self.ids[first:] if ancestor_id in self.failovers]

    def has_failed_over(self, saved_id: str | None) -> bool:
        """Return whether there was a failover after this id was saved."""
        return bool(self._failovers_since(saved_id))

    def rewound(self, saved_id: str | None, partition: int, position: int) -> int:
        """Return a saved position, or the end of the partition at a later failover if the position is beyond that."""
        for ends in self._failovers_since(saved_id):
            # A partition that the copy lacked at the failover has none of the source's records.
            position = min(position, ends[partition] if partition < len(ends) else 0)
        return position


def failovers_in(saved_id: str | None) -> int:
    """Return how many failovers a topic had when this id was saved."""
    parts = _items(saved_id or "", "/")
    return int(parts[1]) if len(parts) == 3 else 0


def _items(text: str, separator: str) -> list[str]:
    return text.split(separator) if text else []


def lineage_of(client: Connected, scan: Scan) -> Lineage:
    """Return the lineage of a scan's topic. Without the permission DescribeConfigs, it has only the topic itself."""
    try:
        configs = client.topic(scan.topic).configs()
    except (errors.TopicAuthorizationFailedError, errors.UnknownTopicOrPartitionError) as error:
        return Lineage((topic_id(scan),), is_hidden=isinstance(error, errors.TopicAuthorizationFailedError))
    return Lineage.parse(topic_id(scan), {name: entry.value for name, entry in configs.items()})


def lineage_of_topic(client: Connected, topic: str) -> Lineage:
    """Return the lineage of the topic with this name."""
    return lineage_of(client, client.topic(topic).scan(columns=["offset"]))
