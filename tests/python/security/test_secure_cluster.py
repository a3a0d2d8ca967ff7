"""The commands on the replicated clusters page, run as written, build a secured cluster from an empty directory."""

import os
import re
import signal
import socket
import subprocess
from pathlib import Path

import pytest

import strandline as sl
from support import ROOT

PAGE = ROOT / "docs" / "deployment/replicated-clusters.md"
BINARY = Path(os.environ.get("STRANDLINE_BIN", "strandline"))


def commands() -> list[tuple[str, str]]:
    """Return `(command, expected output)` for each command in the page's first section."""
    section = PAGE.read_text().split("\n## ")[0]
    found: list[tuple[str, str]] = []
    for line in "".join(re.findall(r"```console\n(.*?)```", section, re.DOTALL)).splitlines():
        if line.startswith("$ "):
            found.append((line[2:], ""))
        else:
            found[-1] = (found[-1][0], f"{found[-1][1]}{line}\n")
    return found


def free_ports(count: int) -> int:
    """Return the first of `count` consecutive free ports, because other tests may be using the default ports."""
    for first in range(20_000, 30_000, count):
        sockets = [socket.socket() for _ in range(count)]
        try:
            for offset, probe in enumerate(sockets):
                probe.bind(("127.0.0.1", first + offset))
        except OSError:
            continue
        finally:
            for probe in sockets:
                probe.close()
        return first
    pytest.fail("there are no free ports")


def test_documented_commands_build_a_secured_cluster(tmp_path: Path) -> None:
    environment = {**os.environ, "PATH": f"{BINARY.parent}:{os.environ['PATH']}"}
    nodes: list[subprocess.Popen[str]] = []
    logs = [tmp_path / f"{number}.log" for number in (1, 2, 3)]
    ready = False
    try:
        for command, output in commands():
            text = command.replace("strandline init", f"strandline init --port {free_ports(6)}")
            if "strandline serve" in command:
                with logs[len(nodes)].open("w") as log:
                    node = subprocess.Popen(
                        text.split(), cwd=tmp_path, env=environment, stdout=subprocess.PIPE, stderr=log, text=True
                    )
                nodes.append(node)
                continue
            if nodes and not ready:
                # Every node must become ready the first time it starts.
                assert all("is ready at localhost" in node.stdout.readline() for node in nodes if node.stdout)
                ready = True
            ran = subprocess.run(
                ["sh", "-c", text],
                cwd=tmp_path,
                env=environment,
                capture_output=True,
                text=True,
                timeout=60,
                check=False,
            )
            assert ran.returncode == 0, f"{command}: {ran.stderr}"
            assert output in ran.stdout, command
        assert len(nodes) == 3
        with sl.connect(config=tmp_path / "secure" / "alice.properties") as alice:
            (topic,) = alice.admin().describe_topics(["flights"])
            assert len(topic.partitions[0].replicas) == 3
            with alice.producer() as producer, pytest.raises(sl.errors.TopicAuthorizationFailedError) as refused:
                producer.send("flights", "x").result(30)
            assert "user alice needs WRITE on flights" in str(refused.value)
        # The logs must not report an unsecured listener or any error, such as a node missing a permission.
        assert not re.findall(r".* WARN .*listener.*|.* ERROR .*", "".join(log.read_text() for log in logs))
    finally:
        for node in nodes:
            node.send_signal(signal.SIGTERM)
        assert [node.wait(30) for node in nodes] == [0] * len(nodes)
