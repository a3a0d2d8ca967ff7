"""Runs external programs for the scenarios: Kafka's CLI tools, in one long-lived JVM, and kcat."""

import base64
import re
import shutil
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from .brokers import JARS, JAVA, Missing, java_command

# Short names for the main classes.
MAINS = {
    "topics": "org.apache.kafka.tools.TopicCommand",
    "configs": "org.apache.kafka.tools.ConfigCommand",
    "client-metrics": "org.apache.kafka.tools.ClientMetricsCommand",
    "acls": "org.apache.kafka.tools.AclCommand",
    "console-producer": "org.apache.kafka.tools.ConsoleProducer",
    "console-consumer": "org.apache.kafka.tools.consumer.ConsoleConsumer",
    "delegation-tokens": "org.apache.kafka.tools.DelegationTokenCommand",
    "producer-perf": "org.apache.kafka.tools.ProducerPerformance",
    "consumer-perf": "org.apache.kafka.tools.ConsumerPerformance",
    "verifiable-producer": "org.apache.kafka.tools.VerifiableProducer",
    "verifiable-consumer": "org.apache.kafka.tools.VerifiableConsumer",
    "transactional-copier": "org.apache.kafka.tools.TransactionalMessageCopier",
    "groups": "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand",
    "share-groups": "org.apache.kafka.tools.consumer.group.ShareGroupCommand",
    "streams-groups": "org.apache.kafka.tools.streams.StreamsGroupCommand",
    "console-share-consumer": "org.apache.kafka.tools.consumer.ConsoleShareConsumer",
    "get-offsets": "org.apache.kafka.tools.GetOffsetShell",
    "delete-records": "org.apache.kafka.tools.DeleteRecordsCommand",
    "log-dirs": "org.apache.kafka.tools.LogDirsCommand",
    "metadata-quorum": "org.apache.kafka.tools.MetadataQuorumCommand",
    "features": "org.apache.kafka.tools.FeatureCommand",
    "api-versions": "org.apache.kafka.tools.BrokerApiVersionsCommand",
    "reassign": "org.apache.kafka.tools.reassign.ReassignPartitionsCommand",
    "leader-election": "org.apache.kafka.tools.LeaderElectionCommand",
    "replica-verification": "org.apache.kafka.tools.ReplicaVerificationTool",
    "dump-log": "org.apache.kafka.tools.DumpLogSegments",
}


@dataclass(frozen=True)
class Ran:
    """The exit code and the output of a program."""

    code: int
    out: str
    err: str

    @property
    def lines(self) -> list[str]:
        """The non-empty lines of stdout, stripped."""
        return [line.strip() for line in self.out.splitlines() if line.strip()]

    def ok(self) -> Ran:
        """Assert that the program succeeded, and return `self`."""
        assert self.code == 0, f"ended with {self.code}\n{self.out}\n{self.err}"
        return self


# Matches an error prefix or exception name, plus the message after it. Only the first part is compared, because
# messages differ between the brokers.
WORDS = re.compile(
    r"(Error while executing (?:topic|client metrics) command|org\.apache\.kafka\.common\.errors\.\w+) ?: .*"
)
UUID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}")


def result(ran: Ran) -> tuple[int, list[str]]:
    """Return the exit code and the output of a tool, without ids, addresses and error messages."""
    text = UUID.sub("UUID", ran.out + ran.err)
    text = re.sub(r"TopicId: \S{22}", "TopicId: ID", re.sub(r"127\.0\.0\.1:\d+", "HOST:PORT", text))
    # Apache Kafka stores this key as a cluster-wide config when it formats a data directory.
    text = re.sub(r"min\.insync\.replicas=1,?", "", text)
    rows = [" ".join(line.split()) for line in text.splitlines() if line.strip() and not line.startswith("\tat ")]
    rows = [re.sub(r"^\[20\d\d-[^]]*\] ", "", row) for row in rows]
    return ran.code, [re.sub(WORDS, r"\1", row) for row in rows]


def compiled(directory: Path) -> Path:
    """Compile the programs in `tests/peers/java`, and return the directory of class files."""
    classes = directory / "classes"
    if shutil.which("javac") is None:
        raise Missing("no javac here: install a JDK, not only a Java runtime")
    built = ["javac", "-J-XX:TieredStopAtLevel=1", "-nowarn", "-proc:none", "-cp", f"{JARS}/*", "-d", str(classes)]
    subprocess.run([*built, *map(str, JAVA.glob("*.java"))], check=True, capture_output=True)
    return classes


class JavaHost:
    """A long-lived JVM that runs the tools sequentially (`java/ToolHost.java`)."""

    def __init__(self, directory: Path, classes: Path) -> None:
        self._lock = threading.Lock()
        command = java_command("ToolHost", extra_path=classes)
        self._process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, cwd=directory
        )

    def run(self, main: str, args: tuple[str, ...], stdin: str) -> Ran:
        """Run a tool to completion."""
        fields = (base64.b64encode(field.encode()) for field in (main, stdin, *args))
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        with self._lock:
            self._process.stdin.write(b" ".join(fields) + b"\n")
            self._process.stdin.flush()
            response = self._process.stdout.readline()
        if not response:
            raise RuntimeError(f"the JVM of the tools ended during {main} {args}")
        code, out, err = response.decode().rstrip("\n").split(" ")
        return Ran(int(code), base64.b64decode(out).decode(), base64.b64decode(err).decode())

    def close(self) -> None:
        """Shut down the JVM."""
        assert self._process.stdin is not None
        self._process.stdin.close()
        try:
            self._process.wait(10)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()


class Tools:
    """The external programs that a scenario can use in addition to the Python clients."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._lock = threading.Lock()
        self._host: JavaHost | None = None
        self._classes: Path | None = None

    def scratch(self, name: str) -> Path:
        """Return a path for a temporary input file for a tool."""
        return self._directory / name

    def java(self, tool: str, *args: str, stdin: str = "") -> Ran:
        """Run one of Kafka's tools by its short name, or a program from `tests/peers/java`, in the shared JVM."""
        classes = self._compiled()
        with self._lock:
            if self._host is None:
                self._host = JavaHost(self._directory, classes)
        return self._host.run(MAINS.get(tool, tool), args, stdin)

    def java_alone(self, tool: str, *args: str, stdin: str = "", seconds: float = 200) -> Ran:
        """Run one of Kafka's tools in its own JVM, which is necessary for tools that call `System.exit`."""
        return self._run([*java_command(MAINS[tool]), *args], stdin.encode(), seconds)

    def program(self, name: str, *args: str) -> list[str]:
        """Return the command that runs a program from `tests/peers/java`."""
        return [*java_command(name, extra_path=self._compiled()), *args]

    def _compiled(self) -> Path:
        with self._lock:
            if self._classes is None:
                self._classes = compiled(self._directory)
            return self._classes

    @contextmanager
    def running(self, tool: str, *args: str) -> Iterator[Iterator[str]]:
        """Run one of Kafka's tools in its own JVM, yield its output lines, and kill it when the block exits."""
        command = [*java_command(MAINS[tool]), *args]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as process:
            assert process.stdout is not None
            try:
                yield (line.rstrip("\n") for line in process.stdout)
            finally:
                process.kill()

    def kcat(self, *args: str, stdin: bytes = b"", seconds: float = 200) -> Ran:
        """Run kcat."""
        if shutil.which("kcat") is None:
            raise Missing("no kcat here (Debian: apt-get install kcat)")
        return self._run(["kcat", *args], stdin, seconds)

    def _run(self, command: list[str], stdin: bytes, seconds: float) -> Ran:
        ran = subprocess.run(
            command, input=stdin, capture_output=True, timeout=seconds, check=False, cwd=self._directory
        )
        return Ran(ran.returncode, ran.stdout.decode(errors="backslashreplace"), ran.stderr.decode(errors="replace"))

    def close(self) -> None:
        """Shut down the shared JVM, if it was started."""
        if self._host is not None:
            self._host.close()
