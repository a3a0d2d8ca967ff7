"""Tests with franz-go consumer group members that are killed, paused and stopped."""

import queue
import signal
import subprocess
import threading
from pathlib import Path

import pytest

from support.compare import Transcript, side_by_side_in_soak
from support.tools import Tools
from support.topics import create, fill

PARTITIONS = 6
RECORDS = 20


class Group:
    """A group of franz-go consumer processes, with their assignments and the records they have read."""

    def __init__(self, program: Path, bootstrap: str, name: str, topic: str) -> None:
        self._command = [str(program), bootstrap, name, topic]
        self._lines: queue.Queue[tuple[int, list[str]]] = queue.Queue()
        self.members: list[subprocess.Popen[str]] = []
        self.assigned: dict[int, set[int]] = {}
        self.read: set[tuple[int, int]] = set()

    def start(self) -> None:
        """Start another member."""
        member = subprocess.Popen(self._command, stdout=subprocess.PIPE, text=True)
        self.members.append(member)
        threading.Thread(target=self._listen, args=(len(self.members) - 1, member), daemon=True).start()

    def _listen(self, index: int, member: subprocess.Popen[str]) -> None:
        assert member.stdout is not None
        for line in member.stdout:
            self._lines.put((index, line.split()))

    def until(self, shares: dict[int, int], records: int) -> None:
        """Wait until member `i` owns `shares[i]` partitions, with no overlap, and `records` records were read."""
        while True:
            assigned = [self.assigned.get(index, set()) for index in shares]
            is_disjoint = len(set().union(*assigned)) == sum(map(len, assigned)) == PARTITIONS
            if is_disjoint and list(map(len, assigned)) == list(shares.values()) and len(self.read) >= records:
                return
            try:
                index, (event, *numbers) = self._lines.get(timeout=60)
            except queue.Empty:
                pytest.fail(f"the group did not reach {shares}: {self.assigned}, {len(self.read)} records read")
            if event == "has":
                self.assigned[index] = set(map(int, numbers))
            else:
                partition, offset = map(int, numbers)
                self.read.add((partition, offset))

    def stop(self) -> None:
        """Kill all members."""
        for member in self.members:
            member.kill()
            member.wait()


@side_by_side_in_soak
def test_members_join_die_pause_and_leave(bootstrap: str, tools: Tools, franz_go: Path) -> Transcript:
    topic = create(bootstrap, "franz", PARTITIONS)
    configs = "consumer.session.timeout.ms=2000,consumer.heartbeat.interval.ms=200"
    target = ("--bootstrap-server", bootstrap, "--entity-type", "groups", "--entity-name", "franz")
    tools.java("configs", *target, "--alter", "--add-config", configs).ok()
    group = Group(franz_go, bootstrap, "franz", topic)
    written = 0

    def write() -> int:
        nonlocal written
        for partition in range(PARTITIONS):
            fill(bootstrap, topic, RECORDS, partition)
        written += PARTITIONS * RECORDS
        return written

    try:
        for _ in range(3):
            group.start()
        group.until({0: 2, 1: 2, 2: 2}, write())
        group.members[0].kill()
        group.until({1: 3, 2: 3}, write())
        # Pause a member past its session timeout: its partitions are reassigned, and it rejoins when it resumes.
        group.members[1].send_signal(signal.SIGSTOP)
        group.until({2: 6}, write())
        group.members[1].send_signal(signal.SIGCONT)
        group.until({1: 3, 2: 3}, write())
        group.members[2].terminate()
        # The last member reads every partition to the end, so its final commit leaves no lag.
        group.until({1: 6}, write())
        group.members[1].terminate()
        exit_codes = [group.members[index].wait(60) for index in (2, 1)]
    finally:
        group.stop()
    groups = tools.java("groups", "--bootstrap-server", bootstrap, "--describe", "--group", "franz").ok()
    lag = sorted((row[2], row[3], row[5]) for row in map(str.split, groups.lines) if row[:2] == ["franz", topic])
    return {"read": len(group.read), "ended": exit_codes, "lag": lag}
