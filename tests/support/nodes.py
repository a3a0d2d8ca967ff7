"""Multi-process clusters of our broker or Apache Kafka, for fault injection tests.

By default a cluster has three nodes, each both a broker and a controller.
"""

import os
import signal
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient

from .brokers import (
    KAFKA_SETTINGS,
    SHORT_JVM,
    free_port,
    java_command,
    properties,
    read_line,
    strandline_binary,
    tail,
    wait_for_port,
)
from .waiting import until

COUNT = 3
CLUSTER_ID = "MkU3OEVBNTcwNTJENDM2Qg"
# Timeout in seconds. It is long enough for three JVMs to start on a busy machine, so only a hang exceeds it.
PATIENCE = 200.0


@dataclass(frozen=True)
class Place:
    """A broker's host and two ports, and the command prefix that enters its network namespace."""

    host: str
    port: int
    controller_port: int
    enter: tuple[str, ...] = ()

    @property
    def address(self) -> str:
        """The address for clients."""
        return f"{self.host}:{self.port}"


def on_loopback(count: int) -> list[Place]:
    """Return `count` places with free ports on the loopback interface."""
    ports = [free_port() for _ in range(2 * count)]
    return [Place("127.0.0.1", *pair) for pair in zip(ports[:count], ports[count:], strict=True)]


class Node:
    """A broker process, with its data directory and network address."""

    kind = "none"
    # The exit code after SIGTERM.
    ended = 0

    def __init__(
        self,
        number: int,
        place: Place,
        directory: Path,
        settings: dict[str, str],
        *,
        votes: bool = True,
        data_dir: Path | None = None,
    ) -> None:
        """Write the node's configuration. Its data goes in `data_dir`, or by default under `directory`."""
        self.number = number
        self.place = place
        self.home = directory / f"broker-{number}"
        self.home.mkdir(parents=True, exist_ok=True)
        self.data_dir = data_dir or self.home / "data"
        self.log = self.home / "broker.log"
        self.config = self.home / "server.properties"
        self.process: subprocess.Popen[bytes] | None = None
        node_settings = {
            "node.id": str(number),
            "listeners": ",".join(self.listeners(votes)),
            "controller.listener.names": "CONTROLLER",
            "log.dirs": str(self.data_dir),
            **({} if votes else {"process.roles": "broker"}),
        }
        self.config.write_text(properties({**self.defaults(), **node_settings, **settings}))

    def defaults(self) -> dict[str, str]:
        """Return the settings that a test may override."""
        return {}

    def listeners(self, votes: bool) -> list[str]:
        """Return the listeners for clients and for the quorum."""
        place = self.place
        return [f"PLAINTEXT://{place.address}", f"CONTROLLER://{place.host}:{place.controller_port}"]

    def format_command(self) -> list[str]:
        """Return the command that formats the node's data directory."""
        raise NotImplementedError

    def spawn(self) -> None:
        """Start the process without waiting for it to be ready."""
        raise NotImplementedError

    def until_ready(self, among: str) -> None:
        """Wait until the node serves requests and is a member of the cluster at bootstrap address `among`."""
        raise NotImplementedError

    @property
    def is_running(self) -> bool:
        """Return whether the process was started and the test has not since killed or stopped it."""
        return self.process is not None

    def has_ended(self) -> bool:
        """Return whether the process exited unexpectedly."""
        return self.process is not None and self.process.poll() is not None

    def kill(self) -> None:
        """Kill the node with SIGKILL."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            if self.process.stdout is not None:
                self.process.stdout.close()
            self.process = None

    def stop(self) -> None:
        """Stop the node with SIGTERM, and check its exit code."""
        assert self.process is not None
        self.process.send_signal(signal.SIGTERM)
        try:
            assert self.process.wait(PATIENCE) == self.ended, tail(self.log)
        except subprocess.TimeoutExpired as error:
            raise AssertionError(f"{error}:\n{tail(self.log)}") from error
        finally:
            self.kill()

    def pause(self) -> None:
        """Suspend the node with SIGSTOP."""
        assert self.process is not None
        os.kill(self.process.pid, signal.SIGSTOP)

    def resume(self) -> None:
        """Resume the node with SIGCONT."""
        assert self.process is not None
        os.kill(self.process.pid, signal.SIGCONT)


class Ours(Node):
    """A node that runs `strandline serve`."""

    kind = "strandline"
    flags: Sequence[str] = ()

    def program(self) -> str:
        """Return the binary to use for the node's next start."""
        return str(strandline_binary())

    def format_command(self) -> list[str]:
        """Return the command that formats the node's data directory."""
        return [self.program(), "format", "--cluster-id", CLUSTER_ID, str(self.config)]

    def spawn(self) -> None:
        """Start the process without waiting for it to be ready."""
        command = [*self.place.enter, self.program(), "serve", str(self.config), *self.flags]
        with self.log.open("ab") as errors:
            self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=errors)

    def until_ready(self, among: str) -> None:
        """Wait until the node prints its ready line."""
        assert self.process is not None
        line = read_line(self.process, PATIENCE).decode(errors="replace")
        if "ready" not in line:
            raise RuntimeError(f"broker {self.number} is not ready: {line!r}\n{tail(self.log)}")


class Kafka(Node):
    """An Apache Kafka node."""

    kind = "kafka"
    # The exit code of a JVM after SIGTERM.
    ended = 143
    # Use small JVMs, so that three fit in memory and start quickly.
    jvm: Sequence[str] = ("-Xmx256M", *SHORT_JVM)

    def defaults(self) -> dict[str, str]:
        """Return the single-broker test settings, but with replicated internal topics."""
        replication_factors = {key: "3" for key in KAFKA_SETTINGS if key.endswith("replication.factor")}
        return {**KAFKA_SETTINGS, **replication_factors, "offsets.topic.num.partitions": "3"}

    def listeners(self, votes: bool) -> list[str]:
        """Return the node's listeners. A node that is not a voter must not have a controller listener."""
        return super().listeners(votes)[: 2 if votes else 1]

    def format_command(self) -> list[str]:
        """Return the command that formats the node's data directory."""
        return [*java_command("kafka.tools.StorageTool"), "format", "-t", CLUSTER_ID, "-c", str(self.config)]

    def spawn(self) -> None:
        """Start the process without waiting for it to be ready."""
        command = java_command("kafka.Kafka", jvm=self.jvm, log=self.log)
        with self.log.with_suffix(".out").open("ab") as output:
            self.process = subprocess.Popen(
                [*self.place.enter, *command, str(self.config)], stdout=output, stderr=output, cwd=self.home
            )

    def until_ready(self, among: str) -> None:
        """Wait until the node accepts connections and appears in the cluster's metadata."""
        assert self.process is not None
        wait_for_port(self.place.port, self.process, PATIENCE, self.log, host=self.place.host)
        until(f"broker {self.number} is in its cluster", lambda: self.has_ended() or self.number in alive(among))
        assert not self.has_ended(), tail(self.log)


def alive(bootstrap: str) -> set[int]:
    """Return the ids of the brokers that a cluster reports."""
    try:
        return set(AdminClient({"bootstrap.servers": bootstrap, "log_level": 0}).list_topics(timeout=5).brokers)
    except KafkaException:
        return set()


class Nodes:
    """The nodes of a running cluster."""

    def __init__(
        self,
        directory: Path,
        settings: dict[str, str] | None = None,
        *,
        kind: type[Node] = Ours,
        places: Sequence[Place] | None = None,
        numbers: Sequence[int] | None = None,
        voters: Sequence[int] | None = None,
        data_dirs: dict[int, Path] | None = None,
    ) -> None:
        """Format and start the nodes. Only `voters` are controllers, or all nodes if it is not given."""
        places = places or on_loopback(COUNT)
        numbers = numbers or range(len(places))
        voters = numbers if voters is None else voters
        place_by_number = dict(zip(numbers, places, strict=True))
        quorum = ",".join(
            f"{number}@{place_by_number[number].host}:{place_by_number[number].controller_port}" for number in voters
        )
        quorum_settings = {"controller.quorum.voters": quorum, **(settings or {})}
        self.all: list[Node] = []
        for number, place in place_by_number.items():
            data_dir = (data_dirs or {}).get(number)
            self.all.append(kind(number, place, directory, quorum_settings, votes=number in voters, data_dir=data_dir))
        formatting = [subprocess.Popen(node.format_command(), stdout=subprocess.DEVNULL) for node in self.all]
        assert [process.wait(PATIENCE) for process in formatting] == [0] * len(self.all)
        try:
            # Spawn all nodes before waiting, because no node becomes ready without a quorum.
            for node in self.all:
                node.spawn()
            for node in self.all:
                node.until_ready(self.bootstrap)
        except BaseException:
            self.kill()
            raise

    @property
    def bootstrap(self) -> str:
        """The addresses of all nodes."""
        return ",".join(node.place.address for node in self.all)

    def start(self, node: Node) -> None:
        """Restart a node, and wait until it serves requests."""
        node.spawn()
        node.until_ready(self.bootstrap)

    def kill(self) -> None:
        """Kill the running nodes."""
        for node in self.all:
            node.kill()
