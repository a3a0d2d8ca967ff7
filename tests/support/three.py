"""An Apache Kafka cluster of three brokers, which are also controllers."""

from pathlib import Path

from .brokers import SETTINGS
from .nodes import Kafka, Node, Nodes

NUMBERS = (1, 2, 3)


class KafkaCluster:
    """Three running brokers. Each can be stopped, and started again with the same address."""

    def __init__(self, folder: Path) -> None:
        """Format their data dirs, and start them."""
        self._nodes = Nodes(folder, SETTINGS, kind=Kafka, numbers=NUMBERS)
        self.brokers: dict[int, Node] = {node.number: node for node in self._nodes.all}

    @property
    def bootstrap(self) -> str:
        """The addresses of all three."""
        return self._nodes.bootstrap

    def start(self, node: int) -> None:
        """Start a stopped broker again."""
        self._nodes.start(self.brokers[node])

    def stop_cleanly(self, node: int) -> None:
        """Stop a broker with SIGTERM, so that it first hands over its partitions."""
        self.brokers[node].stop()

    def stop(self) -> None:
        """Kill all brokers: without a majority a clean stop would wait."""
        self._nodes.kill()
