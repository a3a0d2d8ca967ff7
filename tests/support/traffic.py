"""Background traffic for fault tests: continuous producers, and a consumer that reads all their records.

- A librdkafka producer thread writes up to `RATE` records per second to `load`, with idempotence and acks=all.
- Java's verifiable producer writes to `java` from a separate process, unless the test disables it.
- A librdkafka consumer reads both topics as a group member.
- If the test requests it, `copying.py` copies both topics in transactions.

No client may see an error. The traffic keeps running while a test waits, including for brokers that start slowly.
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
from .waiting import until

LOAD = "load"
JAVA = "java"
TOPICS = (LOAD, JAVA)
# The librdkafka producer's maximum rate, in records per second. Every partition always has some records in flight.
RATE = 300
# A suspended or isolated broker never responds, and by default clients wait a minute before trying another broker.
IMPATIENT = {"socket.timeout.ms": 4000}


class Traffic:
    """The running producers, and the consumer."""

    def __init__(
        self, nodes: Nodes, directory: Path, dice: random.Random, *, copies: bool, java: bool, rate: int
    ) -> None:
        self.rate = rate
        self.java = Verifiable(nodes.bootstrap, JAVA, directory) if java else None
        topics = TOPICS if java else (LOAD,)
        self.copier = Copier(nodes.bootstrap, topics, random.Random(dice.random()), **IMPATIENT) if copies else None
        self.load = Load(nodes.bootstrap, LOAD, dice, **IMPATIENT)
        self.producers = [self.load, self.java] if self.java else [self.load]
        self.reader = Reader(nodes.bootstrap, topics, **IMPATIENT)
        self.ending = threading.Event()
        self.failed = threading.Event()
        self.thread = threading.Thread(target=self._produce, daemon=True)
        self.thread.start()

    def _produce(self) -> None:
        allowed, before = 0.0, time.monotonic()
        while not self.ending.is_set():
            now = time.monotonic()
            # Cap the send allowance, so that a stall is not followed by an unbounded burst.
            allowed, before = min(1000.0, allowed + (now - before) * self.rate), now
            sent = self.load.sent
            self.load.turn(int(allowed))
            allowed -= self.load.sent - sent
            if self.problems():
                self.failed.set()
                return

    def until(self, what: str, condition: Callable[[], object]) -> None:
        """Wait until a condition holds, failing immediately if a client sees an error."""
        try:
            until(what, lambda: self.failed.is_set() or condition())
        except AssertionError as error:
            raise AssertionError(f"{error}; {self.progress()}; the reader: {self.reader.place()}") from error
        assert not self.failed.is_set(), self.problems()

    def until_more(self, count: int) -> None:
        """Wait until the librdkafka producer has `count` more acknowledged records."""
        count += self.load.count
        self.until(f"{count} records are acknowledged", lambda: self.load.count >= count)

    def until_read(self) -> None:
        """Wait until every record acknowledged so far has been read and, if there is a copier, copied."""
        count = self.count
        self.until(f"{count} records are read", lambda: self.reader.count >= count)
        if self.copier is not None:
            results = self.copier.results
            self.until(f"{count} records are copied", lambda: results.count >= count)

    def wait(self, seconds: float) -> None:
        """Let the traffic continue for some time."""
        assert not self.failed.wait(seconds), self.problems()

    def problems(self) -> str:
        """Return the first few errors of each client, or an empty string if there are none."""
        copying = [self.copier.failed, self.copier.results.failed] if self.copier else []
        clients = [*(producer.failed for producer in self.producers), self.reader.failed, *copying]
        return "\n".join(error for failed in clients for error in failed[:3])

    def progress(self) -> str:
        """Return the progress of each client."""
        copied = f", {self.copier.progress()}" if self.copier else ""
        return f"{self.count} acknowledged ({self.load.count} of librdkafka), {self.reader.count} read{copied}"

    @property
    def acknowledged(self) -> dict[str, Acknowledged]:
        """Return, for each topic and partition, the offsets of the acknowledged records."""
        return {producer.topic: producer.acknowledged for producer in self.producers}

    @property
    def count(self) -> int:
        """Return the total number of acknowledged records across all producers."""
        return sum(len(partition) for topic in self.acknowledged.values() for partition in topic)

    def end(self) -> None:
        """Wait until all sent records are acknowledged, and all acknowledged records are read."""
        self.ending.set()
        self.thread.join(PATIENCE)
        assert not self.failed.is_set(), self.problems()
        for producer in self.producers:
            producer.end()
        self.reader.end(self.acknowledged)
        if self.copier is not None:
            found = self.reader.found.items()
            sources: set[Source] = {
                (*topic_partition, offset) for topic_partition, offsets in found for offset in offsets
            }
            self.copier.end(sources)

    def kill(self) -> None:
        """Stop any clients that are still running, for example after a failed test."""
        self.ending.set()
        self.thread.join(PATIENCE)
        if self.java is not None:
            self.java.kill()
        self.reader.kill()
        if self.copier is not None:
            self.copier.kill()


@contextmanager
def traffic(
    nodes: Nodes, directory: Path, dice: random.Random, *, copies: bool = False, java: bool = True, rate: int = RATE
) -> Iterator[Traffic]:
    """Start the traffic, wait until records are flowing, and keep it running for the duration of the block."""
    workload = Traffic(nodes, directory, dice, copies=copies, java=java, rate=rate)
    try:
        workload.until_more(300)
        workload.until("the reader has begun", lambda: all(workload.reader.found.values()))
        yield workload
        workload.end()
        print(workload.progress(), flush=True)
    finally:
        workload.kill()
