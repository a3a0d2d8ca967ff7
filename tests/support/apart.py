"""Runs a test in its own Linux namespaces, so that it can cut each broker's network and fill its disks.

The test runs in a second pytest behind `unshare`, as root or in a user namespace:

    network of the test (clients)          bridge `strand`, 10.77.0.254
      +-- veth -- network `b0`             10.77.0.1, broker 0
      +-- veth -- network `b1`             10.77.0.2, broker 1 ...

The mounts, networks and processes are always cleaned up when that pytest exits. A cut is one-way: the sender gets a
wrong MAC address for the receiver, so its packets are dropped silently, as by a failing switch. Only iproute2 and
util-linux are required.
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
# A MAC address that belongs to no interface.
UNUSED_MAC = "02:00:00:00:00:99"


def run(*command: str) -> None:
    """Run a command that must succeed."""
    ran = subprocess.run(command, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, f"{' '.join(command)}: {ran.stderr or ran.stdout}"


@functools.cache
def way_in() -> list[str]:
    """Return an `unshare` command that can create the namespaces on this machine, or raise `Missing`."""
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
            # The outer test's timeout also covers the inner one.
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
    """One network namespace per broker, joined to each other and to the test by a bridge."""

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
        """Create the network namespace `b{number}`, attached to the bridge by the veth link `v{number}`."""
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
        """Drop all packets on each (sender, receiver) link for the duration of the block."""
        for sender, receiver in links:
            self._neighbour("replace", sender, receiver)
        try:
            yield
        finally:
            for sender, receiver in links:
                self._neighbour("del", sender, receiver)

    @contextmanager
    def unplugged(self, number: int) -> Iterator[None]:
        """Disconnect a broker from the other brokers and from clients for the duration of the block."""
        run("ip", "link", "set", f"v{number}", "down")
        try:
            yield
        finally:
            run("ip", "link", "set", f"v{number}", "up")


class Disk:
    """A disk that can be filled, visible only to this test."""

    def __init__(self, at: Path) -> None:
        """Mount an empty 4 GiB tmpfs at the given path."""
        self.at = at
        at.mkdir(parents=True)
        run("mount", "-t", "tmpfs", "-o", "size=4g", "none", str(at))

    @contextmanager
    def full(self, left: int) -> Iterator[None]:
        """Shrink the disk so that only `left` bytes are free, for the duration of the block."""
        # Retry, because concurrent writes may use more than `left` bytes between measuring and remounting.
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
        # The kernel rejects a size below the current usage.
        assert ran.returncode == 0 or "bad option" in ran.stderr, ran.stderr
        return ran.returncode == 0
