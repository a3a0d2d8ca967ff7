"""Starts the brokers that scenarios run against, Apache Kafka and ours, each with its own process and data."""

import collections
import contextlib
import itertools
import os
import re
import selectors
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from . import ROOT

JAVA = ROOT / "tests" / "peers" / "java"
JARS = ROOT / ".peers" / "lib"
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
# Class data sharing archive for the jars, written by `classes.py`. It is optional, but halves JVM startup time.
CLASSES = TARGET / "peers.jsa"

# Non-default settings shared by both brokers. Scenarios must not depend on any others.
SETTINGS = {
    "group.initial.rebalance.delay.ms": "0",
    # Many scenarios write records with timestamps in 2020, which retention must not delete during the test.
    "log.retention.check.interval.ms": "3600000",
    # Shortens the tests that wait for the log cleaner.
    "log.cleaner.backoff.ms": "200",
    # Allow short timeouts, so that groups detect a dead member quickly.
    "group.consumer.min.session.timeout.ms": "1000",
    "group.consumer.min.heartbeat.interval.ms": "100",
    # Frequent heartbeats speed up rebalances, because partitions move when members send heartbeats.
    "group.consumer.heartbeat.interval.ms": "300",
    # Share group members get their first records, and streams group members their tasks, after the second heartbeat.
    "group.share.min.heartbeat.interval.ms": "100",
    "group.share.heartbeat.interval.ms": "200",
    "group.streams.min.heartbeat.interval.ms": "100",
    "group.streams.heartbeat.interval.ms": "200",
    "group.streams.initial.rebalance.delay.ms": "0",
    "group.streams.min.session.timeout.ms": "1000",
}

# Apache Kafka's defaults, where ours differ. Our brokers set them in every comparison with Kafka.
KAFKA_DEFAULTS = {
    "log.retention.hours": "168",
    "offsets.retention.minutes": "10080",
    "default.replication.factor": "1",
    "min.insync.replicas": "1",
}

# Settings for a single-node Apache Kafka cluster.
KAFKA_SETTINGS = {
    "process.roles": "broker,controller",
    "node.id": "1",
    "controller.listener.names": "CONTROLLER",
    "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,SSL:SSL,CONTROLLER:PLAINTEXT",
    "offsets.topic.replication.factor": "1",
    "transaction.state.log.replication.factor": "1",
    "transaction.state.log.min.isr": "1",
    "share.coordinator.state.topic.replication.factor": "1",
    "share.coordinator.state.topic.min.isr": "1",
    # By default, the first retention check runs 30 s after startup, regardless of the check interval.
    "log.initial.task.delay.ms": "3600000",
}


# The JVM options of Kafka's own start script.
SERVER_JVM = ["-server", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35"]
# JVM options for short-lived processes: low memory overhead and minimal JIT compilation.
SHORT_JVM = ["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]


class Missing(Exception):
    """A peer is not installed; the message says how to install it. A test that raises this is skipped."""


def java_command(
    main: str,
    *,
    jvm: Sequence[str] = ("-Xmx256M", *SHORT_JVM),
    log: Path | None = None,
    extra_path: Path | None = None,
) -> list[str]:
    """Return the command that runs the Java class `main` with Kafka's jars on the class path."""
    if shutil.which("java") is None:
        raise Missing("no java here: install a JDK of version 25 or later")
    if not (JARS / ".complete").exists():
        raise Missing("no jars of Apache Kafka here: `make test-peers` fetches them with Maven")
    # The JVM uses the class archive only if the class path starts with the archived jars.
    path = f"{JARS}/*" if extra_path is None else f"{JARS}/*{os.pathsep}{extra_path}"
    archive = [f"-XX:SharedArchiveFile={CLASSES}", "-Xlog:disable"] if CLASSES.exists() else []
    command = ["java", *jvm, *archive, f"-Dlog4j2.configurationFile={JAVA / 'log4j2.properties'}"]
    if log is not None:
        command.append(f"-Dpeers.log={log}")
    return [*command, "-cp", path, main]


# Ports below the ephemeral range, so the kernel never assigns them automatically. The starting port depends on the
# process id, so that parallel test runs use different ports. Ports from 24000 up belong to the Rust tests, which run
# concurrently.
_PORTS = itertools.cycle(range(10_000, 24_000))
collections.deque(itertools.islice(_PORTS, os.getpid() % 70 * 200), maxlen=0)


def free_port() -> int:
    """Return the next unused loopback port, from a range that the kernel does not assign automatically."""
    while True:
        port = next(_PORTS)
        with socket.socket() as listener, contextlib.suppress(OSError):
            listener.bind(("127.0.0.1", port))
            return port


def wait_for_port(
    port: int, process: subprocess.Popen[bytes], seconds: float, log: Path, *, host: str = "127.0.0.1"
) -> None:
    """Wait until `port` accepts a connection; on timeout, raise an error with the end of the log."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline and process.poll() is None:
        try:
            with socket.create_connection((host, port), timeout=1):
                return
        except OSError:
            time.sleep(0.05)
    raise RuntimeError(f"nobody listens on port {port} after {seconds} s:\n{tail(log)}")


def tail(log: Path, count: int = 40) -> str:
    """Return the last lines of a log."""
    return "\n".join(log.read_text(errors="replace").splitlines()[-count:]) if log.exists() else "(no log)"


@dataclass
class Broker:
    """A running broker."""

    name: str
    bootstrap: str
    data_dir: Path
    log: Path
    process: subprocess.Popen[bytes] = field(repr=False)

    @property
    def port(self) -> int:
        """The broker's client port."""
        return int(self.bootstrap.rpartition(":")[2])

    def stop(self, seconds: float = 60) -> int:
        """Stop the broker with SIGTERM, and return its exit code."""
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGTERM)
        try:
            return self.process.wait(seconds)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()
            raise RuntimeError(f"{self.name} did not end {seconds} s after SIGTERM:\n{tail(self.log)}") from None

    def kill(self) -> None:
        """Kill the broker with SIGKILL."""
        self.process.kill()
        self.process.wait()


def properties(settings: dict[str, str]) -> str:
    """Return the text of a properties file."""
    return "".join(f"{key}={value}\n" for key, value in settings.items())


def start_kafka(
    directory: Path,
    settings: dict[str, str] | None = None,
    *,
    jvm: Sequence[str] = ("-Xmx512M", *SHORT_JVM),
    seconds: float = 200,
    more_listeners: Sequence[str] = (),
) -> Broker:
    """Start Apache Kafka with a data directory under `directory`, formatting it on first use.

    The broker always has a plaintext listener. `more_listeners` adds others in the syntax of Kafka's `listeners`
    config, such as `SSL://127.0.0.1:9093`.
    """
    directory.mkdir(parents=True, exist_ok=True)
    data_dir, config, log = directory / "data", directory / "server.properties", directory / "kafka.log"
    if config.exists():
        # On a restart, reuse the configured ports, because the quorum has stored the controller's port.
        port, controller = map(int, re.findall(r"^listeners=.*?:(\d+),.*?:(\d+)$", config.read_text(), re.M)[0])
    else:
        port, controller = free_port(), free_port()
    listeners = [f"PLAINTEXT://127.0.0.1:{port}", *more_listeners, f"CONTROLLER://127.0.0.1:{controller}"]
    addresses = {
        "listeners": ",".join(listeners),
        "controller.quorum.bootstrap.servers": f"127.0.0.1:{controller}",
        "log.dirs": str(data_dir),
    }
    config.write_text(properties({**KAFKA_SETTINGS, **SETTINGS, **addresses, **(settings or {})}))
    if not data_dir.exists():
        cluster = "MkU3OEVBNTcwNTJENDM2Qg"
        command = [*java_command("kafka.tools.StorageTool"), "format", "--standalone", "-t", cluster, "-c", str(config)]
        subprocess.run(command, check=True, capture_output=True)
    command = [*java_command("kafka.Kafka", jvm=jvm, log=log), str(config)]
    with log.with_suffix(".out").open("ab") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output, cwd=directory)
    broker = Broker("Apache Kafka", f"127.0.0.1:{port}", data_dir, log, process)
    wait_for_port(port, process, seconds, log)
    return broker


def released_binary() -> Path:
    """Return the path of the last release's binary."""
    if not (released := os.environ.get("STRANDLINE_RELEASED_BIN")):
        raise Missing("STRANDLINE_RELEASED_BIN is not set: `make test-peers` builds the last release")
    return Path(released)


def strandline_binary() -> Path:
    """Return our binary: `$STRANDLINE_BIN`, the newest under `target/`, or the virtual environment's."""
    if named := os.environ.get("STRANDLINE_BIN"):
        if not Path(named).exists():
            raise FileNotFoundError(f"STRANDLINE_BIN names {named}, which is not there")
        return Path(named)
    # Skip `target/doc/strandline`, which is a directory.
    built = [path for path in TARGET.glob("*/strandline") if path.is_file()]
    built.sort(key=lambda path: path.stat().st_mtime)
    found = [*built[-1:], ROOT / ".venv" / "bin" / "strandline"]
    for path in found:
        if path.exists():
            return path
    raise FileNotFoundError("no strandline here: `cargo build` or `make test` makes one")


def start_strandline(
    directory: Path,
    settings: dict[str, str] | None = None,
    *,
    data_dir: Path | None = None,
    binary: Path | None = None,
    seconds: float = 60,
    more_listeners: Sequence[str] = (),
) -> Broker:
    """Start our broker on `data_dir` (by default under `directory`), and wait until it is ready.

    See `start_kafka` for `more_listeners`.
    """
    directory.mkdir(parents=True, exist_ok=True)
    data_dir, log = data_dir or directory / "data", directory / "strandline.log"
    command = [str(binary or strandline_binary()), "serve", "--data-dir", str(data_dir)]
    if more_listeners:
        command += ["--override", f"listeners={','.join(['PLAINTEXT://127.0.0.1:0', *more_listeners])}"]
    else:
        command += ["--listen", "127.0.0.1:0"]
    for key, value in {**KAFKA_DEFAULTS, **SETTINGS, **(settings or {})}.items():
        command += ["--override", f"{key}={value}"]
    with log.open("ab") as errors:
        process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=errors, cwd=directory)
    assert process.stdout is not None
    # The broker prints its address once it is ready. Kill it if the line does not arrive in time.
    line = read_line(process, seconds).decode(errors="replace")
    address = re.search(r"(127\.0\.0\.1|localhost):(\d+)", line)
    if address is None:
        process.kill()
        process.wait()
        raise RuntimeError(f"strandline serve told no address but {line!r} within {seconds} s:\n{tail(log)}")
    return Broker("strandline", f"127.0.0.1:{address[2]}", data_dir, log, process)


def read_line(process: subprocess.Popen[bytes], seconds: float) -> bytes:
    """Return the first line of a process's output, or the partial line on timeout."""
    assert process.stdout is not None
    descriptor, line = process.stdout.fileno(), b""
    deadline = time.monotonic() + seconds
    with selectors.DefaultSelector() as selector:
        selector.register(descriptor, selectors.EVENT_READ)
        while not line.endswith(b"\n") and selector.select(deadline - time.monotonic()):
            if not (piece := os.read(descriptor, 4096)):
                break
            line += piece
    return line
