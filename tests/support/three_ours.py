"""A common interface to a three-broker cluster, ours or Apache Kafka's, for scenarios that stop brokers.

Transcripts name the brokers `a`, `b` and `c`, regardless of their node ids.
"""

import re
from pathlib import Path
from typing import Protocol

import strandline as sl

from .brokers import KAFKA_DEFAULTS, SETTINGS
from .three import KafkaCluster

NAMES = "abc"


class Three(Protocol):
    """Three brokers that can be stopped and started by index."""

    @property
    def bootstrap(self) -> str:
        """The brokers' addresses, comma-separated."""

    @property
    def nodes(self) -> list[int]:
        """The brokers' node ids."""

    def stop(self, place: int) -> None:
        """Stop a broker cleanly."""

    def start(self, place: int) -> None:
        """Restart a stopped broker."""


class Kafka:
    """Three Apache Kafka brokers."""

    def __init__(self, cluster: KafkaCluster) -> None:
        self._cluster = cluster
        self.nodes = sorted(cluster.brokers)

    @property
    def bootstrap(self) -> str:
        """The brokers' addresses, comma-separated."""
        return self._cluster.bootstrap

    def stop(self, place: int) -> None:
        """Stop a broker cleanly."""
        self._cluster.stop_cleanly(self.nodes[place])

    def start(self, place: int) -> None:
        """Restart a stopped broker."""
        self._cluster.start(self.nodes[place])


class Ours:
    """Three in-process Strandline brokers."""

    def __init__(self, directory: Path) -> None:
        settings = {**KAFKA_DEFAULTS, **SETTINGS, "offsets.topic.num.partitions": "3"}
        self._cluster = sl.Cluster(directory, brokers=3, config=settings)
        # Apache Kafka stores this value as a cluster-wide config at its first startup.
        self._cluster.admin().alter_configs(all_brokers=True, set={"min.insync.replicas": 1})
        self.nodes = [broker.id for broker in self._cluster.brokers]

    @property
    def bootstrap(self) -> str:
        """The brokers' addresses, comma-separated."""
        return self._cluster.bootstrap_servers

    def stop(self, place: int) -> None:
        """Stop a broker cleanly."""
        self._cluster.brokers[place].stop()

    def kill(self, place: int) -> None:
        """Kill a broker."""
        self._cluster.brokers[place].kill()

    def start(self, place: int) -> None:
        """Restart a stopped broker."""
        self._cluster.brokers[place].start()

    def close(self) -> None:
        """Close the cluster."""
        self._cluster.close()


def named(three: Three, text: str) -> list[str]:
    """Normalize a tool's output: replace node ids with broker names, and mask values that change between runs."""
    names = dict(zip(map(str, three.nodes), NAMES, strict=True))

    def rename(found: re.Match[str]) -> str:
        return re.sub(r"-?\d+", lambda node: names.get(node[0], node[0]), found[0])

    text = re.sub(r"(?:127\.0\.0\.1|localhost):\d+", "HOST:PORT", text)
    text = re.sub(r"TopicId: \S{22}", "TopicId: ID", text)
    # Keep only the exception name, because the message differs between the brokers.
    text = re.sub(r"(org\.apache\.kafka\.common\.errors\.\w+) ?: .*", r"\1", text)
    text = re.sub(r"(?:Leader|Replicas|Isr|Elr|LastKnownElr|replicas): ?[-\d,]+", rename, text)
    text = re.sub(r'"log_dirs":\[[^]]*\]', '"log_dirs":DIRS', text)
    text = re.sub(r"(?:adding|removing): [\d,]+", rename, text)
    text = re.sub(r'"replicas":\[[\d,]*\]', rename, text)
    text = re.sub(r"(?:[Bb]rokers?|replica[s]?) [\d,]+", rename, text)
    rows = [" ".join(line.split()) for line in text.splitlines() if line.strip() and not line.startswith("\tat ")]
    return [re.sub(r"^\[20\d\d-[^]]*\] ", "", row) for row in rows]
