"""The traffic during faults: two continuous producers, and a consumer of all their records.

| client | what it does |
|---|---|
| librdkafka's producer | idempotent, acks=all, up to `RATE` records a second to `load`, in its own thread |
| Java's verifiable producer | the same to `java`, in its own process |
| librdkafka's consumer | reads both topics as a member of a group |
| `copying.py`, if the test requests it | copies both topics in transactions |

None of them may get an error. Tests wait during the traffic, also for brokers that start slowly.
"""

import random
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from .copying import Copier, Source
from .load import PATIENCE, Acknowledged, Load, Reader
from .nodes import Nodes
from .verifiable import Verifiable

LOAD = "load"
JAVA = "java"
TOPICS = (LOAD, JAVA)
# The highest rate of librdkafka's producer, in records per second. Each partition always has some records in flight.
RATE = 5000
# A consumer that its group has lost rejoins only after `session.timeout.ms`, which is 45 s.
READ_WITHIN = 30.0
# A fault may hold up a transaction until its requests time out.
COPIED_WITHIN = 45.0
# A suspended or isolated broker keeps its requests. By default clients wait a minute before they try another broker.
IMPATIENT = {"socket.timeout.ms": 4000}


class Traffic:
    """The running producers, and the consumer."""

    def __init__(self, nodes: Nodes, folder: Path, dice: random.Random, *, copies: bool, rate: int) -> None:
        self.rate = rate
        self.copier = Copier(nodes.bootstrap, TOPICS, random.Random(dice.random()), **IMPATIENT) if copies else None
        self.java = Verifiable(nodes.bootstrap, JAVA, folder)
        self.load = Load(nodes.bootstrap, LOAD, dice, **IMPATIENT)
        self.reader = Reader(nodes.bootstrap, TOPICS, **IMPATIENT)
        self.ending = threading.Event()
        self.failed = threading.Event()
        self.thread = threading.Thread(target=self._produce, daemon=True)
        self.thread.start()

    def _produce(self) -> None:
        allowed, before = 0.0, time.monotonic()
        while not self.ending.is_set():
            now = time.monotonic()
            # Records that could not be sent in time are not sent in addition later.
            allowed, before = min(1000.0, allowed + (now - before) * self.rate), now
            sent = self.load.sent
            self.load.turn(int(allowed))
            allowed -= self.load.sent - sent
            if self.problems():
                self.failed.set()
                return

    def until(self, done: Callable[[], bool], what: str, patience: float = PATIENCE) -> None:
        """Wait until a condition is true."""
        deadline = time.monotonic() + patience
        while not done():
            assert not self.failed.wait(0.01), self.problems()
            assert time.monotonic() < deadline, f"not within {patience} s: {what}; {self.progress()}"
        assert not self.failed.is_set(), self.problems()

    def until_more(self, count: int) -> None:
        """Wait until this number of additional records was acknowledged."""
        count += self.load.count
        self.until(lambda: self.load.count >= count, f"{count} records are acknowledged")

    def until_read(self) -> None:
        """Wait until the consumer has read the records that are acknowledged now."""
        count = self.load.count + sum(map(len, self.java.acknowledged))
        try:
            self.until(lambda: self.reader.count >= count, f"{count} records are read", READ_WITHIN)
        except AssertionError as error:
            raise AssertionError(f"{error}; the reader: {self.reader.place()}") from error
        if self.copier is not None:
            results = self.copier.results
            self.until(lambda: results.count >= count, f"{count} records are copied", COPIED_WITHIN)

    def wait(self, seconds: float) -> None:
        """Let the traffic continue for some time."""
        assert not self.failed.wait(seconds), self.problems()

    def problems(self) -> str:
        """Return the errors that clients got, although they should get none."""
        copying = [self.copier.failed, self.copier.results.failed] if self.copier else []
        clients = [self.load.failed, self.java.failed, self.reader.failed, *copying]
        return "\n".join(error for failed in clients for error in failed[:3])

    def progress(self) -> str:
        """Return the progress of each client."""
        java = sum(map(len, self.java.acknowledged))
        copied = f", {self.copier.progress()}" if self.copier else ""
        return f"{self.load.count} and, by Java's, {java} were acknowledged, {self.reader.count} read{copied}"

    @property
    def acknowledged(self) -> dict[str, Acknowledged]:
        """Return, for each topic and partition, the offsets of the acknowledged records."""
        return {LOAD: self.load.acknowledged, JAVA: self.java.acknowledged}

    def end(self) -> None:
        """Wait until all sent records are acknowledged, and all acknowledged records are read."""
        self.ending.set()
        self.thread.join(PATIENCE)
        assert not self.failed.is_set(), self.problems()
        self.load.end()
        self.java.end()
        self.reader.end(self.acknowledged, READ_WITHIN)
        if self.copier is not None:
            found = self.reader.found.items()
            sources: set[Source] = {(*place, offset) for place, offsets in found for offset in offsets}
            self.copier.end(sources, COPIED_WITHIN)

    def kill(self) -> None:
        """End the running clients after a failed test."""
        self.ending.set()
        self.thread.join(PATIENCE)
        self.java.kill()
        self.reader.kill()
        if self.copier is not None:
            self.copier.kill()


@contextmanager
def traffic(
    nodes: Nodes, folder: Path, dice: random.Random, *, copies: bool = False, rate: int = RATE
) -> Iterator[Traffic]:
    """Run the traffic for the duration of a block, after it has certainly begun."""
    going = Traffic(nodes, folder, dice, copies=copies, rate=rate)
    try:
        going.until_more(1000)
        going.until(lambda: any(going.java.acknowledged), "Java's producer has begun")
        going.until(lambda: all(going.reader.found.values()), "the reader has begun")
        yield going
        going.end()
        print(going.progress(), flush=True)
    finally:
        going.kill()
