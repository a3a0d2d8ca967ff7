"""Apache Kafka 2.8 with ZooKeeper, the oldest release that the clients are tested with."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from support import ROOT
from support.brokers import SHORT_JVM, Missing, free_port, properties, wait_for_port

VERSION = (2, 8)
JARS = ROOT / ".peers" / "old-kafka"


@contextmanager
def _server(main: str, settings: dict[str, str], port: int, directory: Path) -> Iterator[None]:
    config = directory / f"{main}.properties"
    config.write_text(properties(settings))
    log = directory / f"{main}.log"
    command = ["java", "-Xmx400M", *SHORT_JVM, "-cp", f"{JARS}/*", main, str(config)]
    with log.open("wb") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            wait_for_port(port, process, 200, log)
            yield
        finally:
            process.kill()


@contextmanager
def running(directory: Path) -> Iterator[str]:
    """Run one broker, and yield its address."""
    if not (JARS / ".complete").exists():
        raise Missing("Kafka 2.8 is not installed: `make soak` fetches it with Maven")
    zookeeper_port = free_port()
    broker_port = free_port()
    zookeeper = {
        "dataDir": str(directory / "zookeeper"),
        "clientPortAddress": "127.0.0.1",
        "clientPort": str(zookeeper_port),
        "admin.enableServer": "false",
    }
    broker = {
        "log.dirs": str(directory / "data"),
        "listeners": f"PLAINTEXT://127.0.0.1:{broker_port}",
        "zookeeper.connect": f"127.0.0.1:{zookeeper_port}",
        "group.initial.rebalance.delay.ms": "0",
        "offsets.topic.num.partitions": "1",
        "offsets.topic.replication.factor": "1",
        "transaction.state.log.min.isr": "1",
        "transaction.state.log.num.partitions": "1",
        "transaction.state.log.replication.factor": "1",
    }
    with (
        _server("org.apache.zookeeper.server.ZooKeeperServerMain", zookeeper, zookeeper_port, directory),
        _server("kafka.Kafka", broker, broker_port, directory),
    ):
        yield f"127.0.0.1:{broker_port}"
