"""Runs a test in its own namespaces: each broker has a network that can be cut, and disks that can be filled.

The test runs in a second pytest behind `unshare`, as root or in a user namespace:

    network of the test (clients)          bridge `strand`, 10.77.0.254
      +-- veth -- network `b0`             10.77.0.1, broker 0
      +-- veth -- network `b1`             10.77.0.2, broker 1 ...

Its mounts, networks and processes end with it in every case. A cut has one direction: the sender has a wrong MAC
address for the receiver, so its packets are lost without an error, as in a failing switch. This needs only iproute2
and util-linux.
"""

import functools
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from . import ROOT
from .brokers import Missing
from .nodes import Place
from .peers import NOT_PERMITTED

INSIDE = "STRANDLINE_APART"
UNSHARE = ["unshare", "--net", "--mount", "--propagation=private", "--pid", "--fork", "--kill-child", "--mount-proc"]
AS_ROOT = ["--user", "--map-root-user"]
# A MAC address that no network card has.
UNUSED_MAC = "02:00:00:00:00:99"


def run(*command: str) -> None:
    """Run a command that must succeed."""
    ran = subprocess.run(command, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, f"{' '.join(command)}: {ran.stderr or ran.stdout}"


@functools.cache
def way_in() -> list[str]:
    """Return the command that enters such namespaces, or raise `Missing`."""
    reasons = [f"there is no {name}" for name in ("ip", "unshare", "nsenter") if shutil.which(name) is None]
    for unshare in [] if reasons else [UNSHARE, [*UNSHARE, *AS_ROOT]]:
        probe = "ip link add strand type bridge && ip link add v0 type veth peer name v1 && mount -t tmpfs none /run"
        ran = subprocess.run([*unshare, "sh", "-c", probe], capture_output=True, text=True, check=False)
        if ran.returncode == 0:
            return unshare
        reasons.append(f"`{' '.join(unshare)}`: {ran.stderr.strip()}")
    who = "root cannot" if os.geteuid() == 0 else f"{NOT_PERMITTED} to"
    raise Missing(f"{who} create namespaces (Debian: iproute2, util-linux): {'; '.join(reasons)}")


def apart(test: Callable[..., None]) -> Callable[..., None]:
    """Run this test in its own namespaces, and mark it as `peer`."""

    @functools.wraps(test)
    def outside(tmp_path: Path, **others: object) -> None:
        if os.environ.get(INSIDE):
            test(tmp_path=tmp_path, **others)
            return
        name = os.environ["PYTEST_CURRENT_TEST"].rpartition(" (")[0]
        command = [
            sys.executable,
            "-m",
            "pytest",
            "-rs",
            "-s",
            "-p",
            "no:cacheprovider",
            # The timeout of the outer test ends this one too.
            "--timeout=0",
            f"--basetemp={tmp_path / 'in'}",
        ]
        ran = subprocess.run(
            [*way_in(), *command, name],
            cwd=ROOT,
            env={**os.environ, INSIDE: "1"},
            stdout=subprocess.PIPE,
            text=True,
            check=False,
        )
        if ran.returncode != 0:
            pytest.fail(f"in its namespaces:\n{ran.stdout}", pytrace=False)
        if skipped := re.search(r"^SKIPPED .*?: (.*)", ran.stdout, re.MULTILINE):
            pytest.skip(skipped[1])
        print(ran.stdout)

    return pytest.mark.peer(outside)


class Network:
    """A network for each broker, and one that connects them and the test."""

    def __init__(self, count: int) -> None:
        """Create the networks, visible only to this test."""
        run("mount", "-t", "tmpfs", "none", "/run")
        run("ip", "link", "set", "lo", "up")
        run("ip", "link", "add", "strand", "type", "bridge")
        run("ip", "address", "add", "10.77.0.254/24", "dev", "strand")
        run("ip", "link", "set", "strand", "up")
        self.places = [self.add(number) for number in range(count)]

    @staticmethod
    def add(number: int) -> Place:
        """Create the network with this number, which the link `v{number}` connects to the others."""
        name, host = f"b{number}", f"10.77.0.{number + 1}"
        run("ip", "netns", "add", name)
        run("ip", "link", "add", f"v{number}", "type", "veth", "peer", "name", "eth0", "netns", name)
        run("ip", "link", "set", f"v{number}", "master", "strand", "up")
        run("ip", "-n", name, "address", "add", f"{host}/24", "dev", "eth0")
        run("ip", "-n", name, "link", "set", "eth0", "up")
        run("ip", "-n", name, "link", "set", "lo", "up")
        return Place(host, 9092, 9093, ("nsenter", f"--net=/run/netns/{name}", "--"))

    def _neighbour(self, verb: str, sender: int, receiver: int) -> None:
        wrong = ("lladdr", UNUSED_MAC, "nud", "permanent") if verb == "replace" else ()
        run("ip", "-n", f"b{sender}", "neighbour", verb, self.places[receiver].host, *wrong, "dev", "eth0")

    @contextmanager
    def cut(self, links: Sequence[tuple[int, int]]) -> Iterator[None]:
        """Drop everything that the first broker of each pair sends to the second, for the duration of a block."""
        for sender, receiver in links:
            self._neighbour("replace", sender, receiver)
        try:
            yield
        finally:
            for sender, receiver in links:
                self._neighbour("del", sender, receiver)

    @contextmanager
    def unplugged(self, number: int) -> Iterator[None]:
        """Disconnect a broker from all others and from clients, for the duration of a block."""
        run("ip", "link", "set", f"v{number}", "down")
        try:
            yield
        finally:
            run("ip", "link", "set", f"v{number}", "up")


class Disk:
    """A disk that can be filled, visible only to this test."""

    def __init__(self, at: Path) -> None:
        """Mount the disk, with free space."""
        self.at = at
        at.mkdir(parents=True)
        run("mount", "-t", "tmpfs", "-o", "size=4g", "none", str(at))

    @contextmanager
    def full(self, left: int) -> Iterator[None]:
        """Leave only this number of free bytes, for the duration of a block."""
        # More may be written at the same time than should be left free.
        assert any(self._limit(left) for _ in range(100)), f"{self.at} is written to all the time"
        try:
            yield
        finally:
            run("mount", "-o", "remount,size=4g", str(self.at))

    def _limit(self, left: int) -> bool:
        state = os.statvfs(self.at)
        used = (state.f_blocks - state.f_bfree) * state.f_frsize
        command = ["mount", "-o", f"remount,size={used + left}", str(self.at)]
        ran = subprocess.run(command, capture_output=True, text=True, check=False)
        # The system refuses a limit below the current use.
        assert ran.returncode == 0 or "bad option" in ran.stderr, ran.stderr
        return ran.returncode == 0
