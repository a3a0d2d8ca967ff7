"""Run the commands of each documented operating procedure against the reference deployment, under traffic.

The deployment is three processes configured by `strandline init`, with TLS, users, ACLs, a tiered topic and an Iceberg
table. Each host in the documentation maps to a local node directory, so `ssh` and `scp` never run. As with real host
names, the certificates contain the nodes' host name but not its IP address.
"""

import os
import re
import shlex
import ssl
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from pyiceberg.table import StaticTable

import strandline as sl
from support import ROOT
from support.brokers import free_port, read_line, released_binary, strandline_binary, tail
from support.waiting import until

pytestmark = [pytest.mark.peer, pytest.mark.soak]

HOST = "LOCALHOST"
TOPIC = {
    "remote.storage.enable": "true",
    "iceberg.mode": "json",
    "iceberg.target.lag.ms": "1000",
    "segment.ms": "500",
    "local.retention.ms": "1",
    "retention.ms": "-1",
}
LOCAL_STARTS = "strandline topics offsets flights --time earliest-local $admin"
STORE = """
remote.log.storage.system.enable=true
object.store.url={store}
remote.log.manager.task.interval.ms=500
log.retention.check.interval.ms=500
offsets.topic.num.partitions=3
"""


def commands(heading: str) -> list[str]:
    """Return the shell commands under this heading in the operations documentation."""
    pages = "".join(
        (ROOT / "docs" / page).read_text()
        for page in ("operations/cluster-maintenance.md", "operations/backup-and-restore.md")
    )
    [section] = [text for text in re.split(r"(?m)^#+ ", pages) if text.startswith(heading)]
    blocks = "".join(re.findall(r"```console\n(.*?)```", section, re.DOTALL))
    return re.findall(r"(?m)^\$ (.*)", blocks.replace("\\\n", ""))


def to_local_commands(line: str) -> list[str]:
    """Translate a command for a remote host into equivalent local commands."""
    remote = re.match(r"ssh kafka-(\d) (.*)", line)
    if remote is None:
        return [line.replace("--add kafka-4", "--add localhost --port 9092")]
    home = f"secure/node-{remote[1]}"
    stop, start = f"kill $(cat {home}/data/.lock)", f"strandline serve {home}/server.properties"
    service = {"stop": [stop], "start": [start], "restart": [stop, start]}
    verb = re.match(r"systemctl (\w+) strandline", remote[2])
    return service[verb[1]] if verb else [remote[2].replace("/srv/kafka", "secure")]


class Operator:
    """Runs commands like a human operator, waiting for nodes to start or stop before continuing."""

    def __init__(self, directory: Path, host: str) -> None:
        self.directory, self.host = directory, host
        self.variables = {**os.environ, "PATH": f"{directory / 'bin'}:{os.environ['PATH']}"}
        (directory / "bin").mkdir()
        self.ports = dict(zip(range(9092, 9100), self.consecutive_ports(8), strict=True))
        self.nodes: list[subprocess.Popen[bytes]] = []
        self.starting: list[subprocess.Popen[bytes]] = []
        # The `secure` directory stands in for /srv/kafka, so `scp` only checks that the destination has the same files.
        self.functions = 'scp() { shift $(($# - 2)); diff -r "$1" "secure${2#*:/srv/kafka}/${1##*/}" || exit; }\n'

    @staticmethod
    def consecutive_ports(count: int) -> list[int]:
        ports = [free_port()]
        while len(ports) < count:
            port = free_port()
            ports = [*ports, port] if port == ports[-1] + 1 else [port]
        return ports

    def install(self, program: Path) -> None:
        """Use this binary as `strandline` in subsequent commands."""
        (self.directory / "bin/strandline").unlink(missing_ok=True)
        (self.directory / "bin/strandline").symlink_to(program)

    def run(self, *lines: str) -> None:
        """Run commands in order. Nodes that they start keep running in the background."""
        for line in (local for remote in lines for local in to_local_commands(remote)):
            command = re.sub(r"\b909\d\b", lambda port: str(self.ports[int(port[0])]), line)
            command = command.replace("localhost", self.host)
            if command.startswith("strandline serve"):
                self.serve(command)
                continue
            self.until_ready()
            if variable := re.match(r"(\w+)=", command):
                self.variables[variable[1]] = self.output(f'{command}\necho "${variable[1]}"').strip()
            elif re.match(r"\w+\(\) ", command):
                self.functions += f"{command}\n"
            elif command.startswith("kill "):
                pids = self.output(command.replace("kill", "echo", 1)).split()
                self.output(command)
                assert [node.wait(60) for node in self.nodes if str(node.pid) in pids] == [0] * len(pids)
            else:
                self.output(command)
        self.until_ready()

    def output(self, command: str) -> str:
        ran = subprocess.run(
            ["sh", "-c", self.functions + command],
            cwd=self.directory,
            env=self.variables,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        assert ran.returncode == 0, f"{command}: {ran.stderr}\n{tail(self.directory / 'log')}"
        return ran.stdout

    def serve(self, command: str) -> None:
        with (self.directory / "log").open("ab") as log:
            arguments = shlex.split(command, comments=True)
            node = subprocess.Popen(
                arguments, cwd=self.directory, env=self.variables, stdout=subprocess.PIPE, stderr=log
            )
        self.nodes.append(node)
        self.starting.append(node)

    def until_ready(self) -> None:
        while self.starting:
            line = read_line(self.starting.pop(), 120).decode()
            assert f"is ready at {self.host}:" in line, tail(self.directory / "log")

    def connect(self, user: str) -> sl.Client:
        return sl.connect(config=self.directory / "secure" / f"{user}.properties")


@pytest.fixture
def operator(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Operator]:
    """Start the reference deployment, in which alice may write and read the topic `flights`."""
    is_released = getattr(request, "param", None) == "released"
    operator = Operator(tmp_path, HOST)
    operator.install(released_binary() if is_released else strandline_binary())
    (tmp_path / "log").touch()
    (tmp_path / "store").mkdir()
    try:
        operator.run("strandline init secure localhost localhost localhost --port 9092 --user alice")
        for file in tmp_path.glob("secure/node-*/server.properties"):
            file.write_text(file.read_text() + STORE.format(store=tmp_path / "store"))
        configs = " ".join(f"--config {key}={value}" for key, value in TOPIC.items())
        operator.run(
            *(f"strandline serve secure/node-{node}/server.properties" for node in (1, 2, 3)),
            *commands("Cluster maintenance"),
            f"strandline topics create flights --partitions 4 {configs} $admin",
            "strandline acls create --allow User:alice --operation read --operation write --topic flights $admin",
        )
        yield operator
    finally:
        for node in operator.nodes:
            with node:
                node.kill()


@contextmanager
def traffic(operator: Operator, acknowledged: list[int]) -> Iterator[None]:
    """Produce consecutive numbers as alice for the duration of the block, and require every send to succeed."""
    stopping, errors = threading.Event(), list[Exception]()

    def send(producer: sl.Producer) -> None:
        try:
            while not stopping.wait(0.05):
                numbers = range(len(acknowledged), len(acknowledged) + 4)
                for delivery in [producer.send("flights", {"n": n}, partition=n % 4) for n in numbers]:
                    delivery.result()
                acknowledged.extend(numbers)
        except sl.errors.KafkaError as error:
            errors.append(error)

    with operator.connect("alice") as alice, alice.producer() as producer:
        thread = threading.Thread(target=send, args=(producer,))
        thread.start()
        try:
            count = len(acknowledged)
            until("records are acknowledged", lambda: errors or len(acknowledged) > count)
            yield
            count = len(acknowledged)
            until("more records are acknowledged", lambda: errors or len(acknowledged) > count)
        finally:
            stopping.set()
            thread.join()
    assert errors == []


def stored(operator: Operator) -> list[int]:
    with operator.connect("alice") as alice:
        return sorted(row["n"] for row in alice.topic("flights").scan(value_format="json").to_pyarrow().to_pylist())


def numbers_in_table(operator: Operator) -> list[int]:
    """Return the numbers stored in the running cluster's Iceberg table."""
    cluster_id = operator.output("sed -n s/^cluster.id=//p secure/node-2/data/meta.properties").strip()
    files = operator.directory.glob(f"store/tables/{cluster_id}/flights-*/metadata/*.metadata.json")
    newest = max(files, key=lambda file: int(re.findall(r"\d+", file.name)[0]), default=None)
    rows = StaticTable.from_metadata(str(newest)).scan().to_arrow().to_pylist() if newest else []
    return sorted(row["n"] for row in rows)


def until_all_present_their_certificates(operator: Operator) -> None:
    def presents(node: int) -> bool:
        presented = ssl.get_server_certificate((HOST, operator.ports[9090 + 2 * node]))
        return presented.strip() in (operator.directory / f"secure/node-{node}/keystore.pem").read_text()

    until("the nodes have their new certificates", lambda: all(presents(node) for node in (1, 2, 3)))


def test_ca_rotation_keeps_all_acknowledged_records(operator: Operator) -> None:
    acknowledged: list[int] = []
    steps, old = commands("Rotate the CA"), (operator.directory / "secure/ca.pem").read_text()
    # Each block creates a new client, which picks up the current properties file.
    for first in range(0, len(steps), 2):
        with traffic(operator, acknowledged):
            operator.run(*steps[first : first + 2])
            until_all_present_their_certificates(operator)
    with traffic(operator, acknowledged):
        operator.run(*restart_commands(2))
    assert stored(operator) == acknowledged
    assert old.strip() not in (operator.directory / "secure/ca.pem").read_text()
    operator.run("openssl verify -x509_strict -CAfile secure/ca.pem secure/node-1/keystore.pem")


def restart_commands(node: int) -> list[str]:
    return [line.replace("kafka-1", f"kafka-{node}") for line in commands("Rolling restarts")]


@pytest.mark.parametrize("operator", ["released"], indirect=True)
def test_an_upgrade_from_the_last_release_keeps_all_acknowledged_records(operator: Operator) -> None:
    acknowledged: list[int] = []
    with traffic(operator, acknowledged):
        until("records are only in the store", lambda: " 0\n" not in operator.output(LOCAL_STARTS))
        until("the table has records", lambda: numbers_in_table(operator))
        operator.install(strandline_binary())
        for node in (1, 2, 3):
            operator.run(*restart_commands(node))
    assert stored(operator) == acknowledged
    until("the table has all records", lambda: numbers_in_table(operator) == acknowledged)


def test_each_procedure_keeps_all_acknowledged_records(operator: Operator) -> None:
    acknowledged: list[int] = []

    def follow(*lines: str) -> None:
        with traffic(operator, acknowledged):
            operator.run(*lines)
        assert stored(operator) == acknowledged

    with traffic(operator, acknowledged):
        until("records are only in the store", lambda: " 0\n" not in operator.output(LOCAL_STARTS))
    follow(*commands("Replace a disk"))
    follow(*commands("Add and remove brokers"))
    operator.run("strandline topics create old-logs $admin")
    follow(*commands("Free a full disk"))
    follow(*commands("Replace a certificate"))
    until_all_present_their_certificates(operator)
    follow(*restart_commands(2))
    until("the table has all records", lambda: numbers_in_table(operator) == acknowledged)
    before = set(acknowledged)
    follow(*commands("Back up a secured cluster"))
    operator.run(*commands("Restore a secured cluster"))
    restored = stored(operator)
    assert before <= set(restored) <= set(acknowledged)
    later = list(acknowledged)
    with traffic(operator, later):
        pass
    assert stored(operator) == restored + later[len(acknowledged) :]
    until("the new table has all records", lambda: numbers_in_table(operator) == restored + later[len(acknowledged) :])
