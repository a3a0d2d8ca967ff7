"""Checks whether a saved position belongs to a topic, even after the topic was migrated or failed over.

**A job resumes on a topic with the same origin, and stops on any other.** A mirror gives each copy a new topic ID, and
lists the IDs of its ancestors in the `mirror.origin` config. The first ID in that list is the origin.
`mirror.failovers` stores the copy's end offsets at each failover. Beyond those offsets, the copy diverges from its
source.

A job saves `Lineage.saved_id` with its positions. The format is `ORIGIN/ID` for a copy, `ORIGIN/FAILOVERS/ID` for a
copy that has failed over (`FAILOVERS` is the count), and the plain ID for any other topic.

**External destinations store the failover count, and a job stops if its topic has a lower count.** Such a job is
running on the abandoned cluster, where the same offsets hold different records.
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
    """A topic and the chain of topics that it was mirrored from."""

    # Topic IDs, oldest first: the origin comes first, and the topic's own ID last.
    ids: tuple[str, ...]
    # Each partition's end offset at a failover, keyed by the ID of the abandoned topic.
    failovers: Mapping[str, tuple[int, ...]] = field(default_factory=dict)
    # Whether the client is not authorized to read the topic's configs, so the ancestors are unknown.
    is_hidden: bool = False

    @classmethod
    def parse(cls, own_id: str, configs: Mapping[str, str | None]) -> Lineage:
        """Parse the lineage from a topic's mirror configs."""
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
        """The topic's ID in its own cluster."""
        return self.ids[-1]

    @property
    def saved_id(self) -> str:
        """The identifier that a job saves with its positions in this topic."""
        if self.failovers:
            return f"{self.ids[0]}/{len(self.failovers)}/{self.own_id}"
        return self.own_id if len(self.ids) == 1 else f"{self.ids[0]}/{self.own_id}"

    def is_own(self, saved_id: str | None) -> bool:
        """Return whether the ID was saved from this exact topic, with no migration since."""
        return saved_id is None or saved_id.rpartition("/")[2] == self.own_id

    def continues(self, saved_id: str | None) -> bool:
        """Return whether positions saved with this ID are valid for the topic. `None` matches any topic."""
        return saved_id is None or saved_id.partition("/")[0] in self.ids

    def check_visible(self, job: JobId, topic: str) -> None:
        """Raise if a missing permission makes it impossible to tell whether a mismatched topic is a mirrored copy."""
        if self.is_hidden:
            raise job.error(f"{job.title} cannot continue, because it needs {self.remedy(topic)}")

    def remedy(self, topic: str) -> str:
        """Describe what a job needs in order to continue when its saved ID does not match the topic."""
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
        """Return the ID of the last topic in this lineage with the given failover count."""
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
        """Clamp a saved position to the partition's end offset at any later failover."""
        for ends in self._failovers_since(saved_id):
            # A partition that was missing from the copy at the failover contains none of the source's records.
            position = min(position, ends[partition] if partition < len(ends) else 0)
        return position


def failovers_in(saved_id: str | None) -> int:
    """Return how many failovers a topic had when this id was saved."""
    parts = _items(saved_id or "", "/")
    return int(parts[1]) if len(parts) == 3 else 0


def _items(text: str, separator: str) -> list[str]:
    return text.split(separator) if text else []


def lineage_of(client: Connected, scan: Scan) -> Lineage:
    """Return the lineage of a scan's topic. Without DescribeConfigs permission, the ancestors are omitted."""
    try:
        configs = client.topic(scan.topic).configs()
    except (errors.TopicAuthorizationFailedError, errors.UnknownTopicOrPartitionError) as error:
        return Lineage((topic_id(scan),), is_hidden=isinstance(error, errors.TopicAuthorizationFailedError))
    return Lineage.parse(topic_id(scan), {name: entry.value for name, entry in configs.items()})


def lineage_of_topic(client: Connected, topic: str) -> Lineage:
    """Return the lineage of the topic with this name."""
    return lineage_of(client, client.topic(topic).scan(columns=["offset"]))
