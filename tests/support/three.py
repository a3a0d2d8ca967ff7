"""An Apache Kafka cluster of three brokers, which are also controllers."""

from pathlib import Path

from .brokers import SETTINGS
from .nodes import Kafka, Node, Nodes

NUMBERS = (1, 2, 3)


class KafkaCluster:
    """Three running brokers, each of which can be stopped and restarted at the same address."""

    def __init__(self, directory: Path) -> None:
        """Format and start the brokers."""
        self._nodes = Nodes(directory, SETTINGS, kind=Kafka, numbers=NUMBERS)
        self.brokers: dict[int, Node] = {node.number: node for node in self._nodes.all}

    @property
    def bootstrap(self) -> str:
        """The addresses of all three brokers."""
        return self._nodes.bootstrap

    def start(self, node: int) -> None:
        """Restart a stopped broker."""
        self._nodes.start(self.brokers[node])

    def stop_cleanly(self, node: int) -> None:
        """Stop a broker with SIGTERM, so that it first transfers its partition leaderships."""
        self.brokers[node].stop()

    def stop(self) -> None:
        """Kill all brokers, because a clean stop would block once the quorum is lost."""
        self._nodes.kill()
