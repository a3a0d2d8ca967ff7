"""Starts Apache Kafka or Strandline with the settings that the broker benchmarks use."""

import os
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from support.brokers import SERVER_JVM, Broker, free_port, start_kafka, start_strandline
from support.nodes import Kafka, Nodes, Ours

#: The column title for each system.
SYSTEMS = {"kafka": "Apache Kafka 4.4.0", "strandline": "Strandline"}
#: The options of Kafka's start script. JIT compiler threads must not exit, because their CPU time is subtracted.
JVM = ("-Xms1G", "-Xmx1G", "-XX:-UseDynamicNumberOfCompilerThreads", *SERVER_JVM)
#: Retention runs often enough to bound disk usage. The log cleaner uses its default interval, not the test override.
SETTINGS = {
    "log.retention.check.interval.ms": "3000",
    "log.segment.delete.delay.ms": "1000",
    "log.cleaner.backoff.ms": "15000",
}
KAFKA_SETTINGS = {"log.initial.task.delay.ms": "1000"}


class ServerKafka(Kafka):
    jvm = JVM


@dataclass(frozen=True)
class Cluster:
    """A running cluster and its scratch directory. Only a single-broker cluster has a TLS listener."""

    bootstrap: str
    pids: list[int]
    directory: Path
    tls_address: str | None = None


def start_broker(system: str, directory: Path, settings: dict[str, str], listeners: Sequence[str] = ()) -> Broker:
    """Start one broker with a plaintext listener in addition to `listeners`."""
    if system == "kafka":
        return start_kafka(directory, settings, jvm=JVM, seconds=300, more_listeners=listeners)
    return start_strandline(directory, settings, seconds=300, more_listeners=listeners)


def create_keystore(directory: Path) -> dict[str, str]:
    """Write a self-signed certificate to `cert`, and return the broker settings that use it."""
    request = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -addext subjectAltName=IP:127.0.0.1"
    subprocess.run([*request.split(), "-keyout", "key", "-out", "cert"], cwd=directory, check=True, capture_output=True)
    keystore = directory / "keystore.pem"
    keystore.write_text((directory / "key").read_text() + (directory / "cert").read_text())
    return {"ssl.keystore.type": "PEM", "ssl.keystore.location": str(keystore)}


@contextmanager
def running(system: str, *, replicated: bool, overrides: dict[str, str]) -> Iterator[Cluster]:
    """Run one broker, or three if `replicated`."""
    settings = SETTINGS | (KAFKA_SETTINGS if system == "kafka" else {}) | overrides
    # Otherwise this cluster would wait while the file system frees the previous cluster's blocks.
    os.sync()
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix=f"bench-{system}-")))
        if replicated:
            kind = ServerKafka if system == "kafka" else Ours
            nodes = Nodes(directory, {"min.insync.replicas": "2"} | settings, kind=kind)
            stack.callback(nodes.kill)
            yield Cluster(nodes.bootstrap, [node.process.pid for node in nodes.all if node.process], directory)
        else:
            tls_address = f"127.0.0.1:{free_port()}"
            broker = start_broker(system, directory, settings | create_keystore(directory), [f"SSL://{tls_address}"])
            stack.callback(broker.kill)
            yield Cluster(broker.bootstrap, [broker.process.pid], directory, tls_address)
