"""The measurements, each with a new broker or one that was loaded before. They yield the figures of each run."""

import contextlib
import json
import os
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Protocol

from confluent_kafka.admin import AdminClient, NewTopic
from process import cpu_seconds, give_room, resident_mib
from report import RUNS, Figures
from secure import AUTHORIZER, Tls, acls, cpu_of

from support import wire
from support.brokers import Broker
from support.topics import at, create, wake_groups

LOAD = Path(__file__).with_name("load.py")
PYTHON = Path(__file__).with_name("python_client.py")
TABLES = Path(__file__).with_name("tables.py")
ASYNC = Path(__file__).with_name("async_client.py")
GROUPS = Path(__file__).with_name("groups.py")
SCHEMAS = Path(__file__).with_name("schemas.py")
SHARES = Path(__file__).with_name("shares.py")
WORKERS = Path(__file__).with_name("workers.py")
RECORD = 1024


@dataclass(frozen=True)
class Sizes:
    """The amounts of data for the measurements."""

    produced: int  # records of 1 KiB, in one run
    small_batches: int  # records of 1 KiB in batches of 16 KiB
    seconds: int  # of records at 1,000 a second
    partitions: int
    log: int  # records of 1 KiB in the log that is recovered
    connections: int
    small: int  # records of 100 bytes that a Python client sends and reads
    runs: int  # of each figure
    counted: int  # records that are counted without being read
    tests: int  # that a pytest run has
    awaited: int  # sends that are awaited together
    members: int  # of one group, for ten partitions each
    groups: int  # with one member each that only sends heartbeats
    transactions: int  # of 100 records; a twentieth as many have 10,000
    handshakes: int  # one after another
    acls: int  # entries for access control
    shared: int  # records of 1 KiB that a share group reads
    handled: int  # messages whose handler waits 10 ms
    backlog: int  # records of 1 KiB that are read while others are produced


FULL = Sizes(
    produced=250_000, small_batches=100_000, seconds=4, partitions=2_000, log=1_000_000, connections=5_000,
    small=500_000, runs=RUNS, counted=10_000_000, tests=50, awaited=50_000, members=100, groups=10_000,
    transactions=400, handshakes=200, acls=10_000, shared=150_000, handled=3_200, backlog=500_000,
)  # fmt: skip
QUICK = Sizes(
    produced=100_000, small_batches=50_000, seconds=3, partitions=500, log=100_000, connections=200,
    small=100_000, runs=1, counted=1_000_000, tests=5, awaited=10_000, members=10, groups=200,
    transactions=200, handshakes=200, acls=1_000, shared=50_000, handled=3_200, backlog=100_000,
)  # fmt: skip


class Start(Protocol):
    """Starts a broker of one kind with the data in a folder, which is created if it does not exist."""

    def __call__(
        self, folder: Path, settings: dict[str, str] | None = None, *, more_listeners: Sequence[str] = ()
    ) -> Broker:
        """Return the broker once it accepts connections."""


@contextlib.contextmanager
def running(start: Start, folder: Path) -> Iterator[Broker]:
    """Run a broker for the duration of a block."""
    broker = start(folder)
    try:
        yield broker
    finally:
        broker.kill()


def measured(script: Path, *arguments: object, config: dict[str, str] | None = None) -> Figures:
    """Run a script that measures once, and return its figures."""
    return measured_runs(script, *arguments, config=config)[-1]


def measured_runs(script: Path, *arguments: object, config: dict[str, str] | None = None) -> list[Figures]:
    """Run a script, and return the figures that it prints, as one JSON object for each run."""
    command = [sys.executable, str(script), *map(str, arguments)]
    environment = {**os.environ, "LOAD_CONFIG": json.dumps(config or {})}
    ran = subprocess.run(command, capture_output=True, text=True, check=False, env=environment)
    if ran.returncode:
        raise RuntimeError(f"{script.name} {arguments[0]}: {ran.stderr.strip() or ran.stdout}")
    return [json.loads(line) for line in ran.stdout.splitlines() if line.startswith("{")]


def load(command: str, broker: Broker, topic: str, *numbers: int, config: dict[str, str] | None = None) -> Figures:
    """Run `load.py`, and return its figures."""
    return measured(LOAD, command, broker.bootstrap, topic, *numbers, config=config)


def costed(broker: Broker, script: Path, *arguments: object, config: dict[str, str] | None = None) -> Figures:
    """Run a script, and add the broker's CPU seconds to its figures."""
    # Otherwise the system would still write the data of the previous step, and more of it if that step was fast.
    os.sync()
    before = cpu_seconds(broker.process.pid)
    figures = measured(script, *arguments, config=config)
    return figures | {"cpu": cpu_seconds(broker.process.pid) - before}


def loaded(
    command: str, broker: Broker, topic: str, count: int, *numbers: int, config: dict[str, str] | None = None
) -> Figures:
    """Run `load.py`, and add the cost for the broker."""
    figures = costed(broker, LOAD, command, broker.bootstrap, topic, count, *numbers, config=config)
    return figures | {"cpu_per_gb": figures["cpu"] / (count * RECORD / 1e9)}


def named(pattern: str, figures: Figures) -> Figures:
    """Return the figures with each name put into a pattern."""
    return {pattern.format(name): value for name, value in figures.items()}


def repeated(measure: Callable[[Start, Path, Sizes], Figures]) -> Callable[[Start, Path, Sizes], Iterator[Figures]]:
    """Repeat a measure that needs a new broker for each run."""

    def runs(start: Start, folder: Path, sizes: Sizes) -> Iterator[Figures]:
        for _ in range(sizes.runs):
            yield measure(start, Path(tempfile.mkdtemp(dir=folder)), sizes)
            give_room(folder)

    return runs


def throughput(start: Start, folder: Path, sizes: Sizes) -> Iterator[Figures]:
    """Measure consuming and latency, with one warm broker. `costs.py` measures producing."""
    count = sizes.produced * 3
    with running(start, folder) as broker:
        create(broker.bootstrap, "large")
        load("produce", broker, "large", count, RECORD, 1_000_000)
        load("produce", broker, "large", sizes.small_batches, RECORD, 16 << 10)
        load("consume", broker, "large", count)
        for run in range(sizes.runs):
            read = loaded("consume", broker, "large", count)
            yield named(
                "consume {}", {"cpu": read["cpu_per_gb"], "rate": read["mb_per_second"], "client": read["client_cores"]}
            )
            create(broker.bootstrap, f"ticks-{run}")
            yield latency(broker.bootstrap, f"ticks-{run}", sizes.seconds)


def latency(bootstrap: str, topic: str, seconds: int) -> Figures:
    """Return the latency from `produce()` in one process to `poll()` in another, at 1,000 records a second."""
    # As before a load.
    os.sync()
    arguments = [sys.executable, str(LOAD), "listen", bootstrap, topic, str(seconds * 1000)]
    with subprocess.Popen(arguments, stdout=subprocess.PIPE, text=True) as listener:
        assert listener.stdout is not None
        assert listener.stdout.readline() == "ready\n"
        measured(LOAD, "tick", bootstrap, topic, seconds, 1000)
        last, _ = listener.communicate(timeout=60)
    ages = json.loads(last)
    return {"p50": ages["p50_ms"], "p99": ages["p99_ms"]}


def first_answer(broker: Broker) -> None:
    """Wait until the broker answers ApiVersions."""
    while True:
        try:
            reply = wire.ask(broker.bootstrap, wire.request(wire.API_VERSIONS, 0))
        except OSError:
            reply = "closed"
        if isinstance(reply, bytes):
            return
        time.sleep(0.001)


def starting(start: Start, folder: Path) -> Figures:
    """Return the time until a process with an existing data dir gives its first response, and its idle memory."""
    with running(start, folder) as broker:
        first_answer(broker)
        broker.stop()
    before = time.monotonic()
    with running(start, folder) as broker:
        first_answer(broker)
        seconds = time.monotonic() - before
        time.sleep(3)
        return {"start": seconds * 1000, "resident": resident_mib(broker.process.pid)}


def answers_for(broker: Broker, topics: dict[str, int]) -> None:
    """Wait until every partition returns its latest offset."""
    deadline = time.monotonic() + 300
    for topic, partitions in topics.items():
        one = (wire.i32(n) + wire.i32(-1) + wire.i64(-1) for n in range(partitions))
        body = wire.i32(-1) + wire.i8(0) + wire.array([wire.string(topic) + wire.array(one)])
        while True:
            try:
                reply = wire.ask(broker.bootstrap, wire.request(wire.LIST_OFFSETS, 5, body), seconds=60)
            except OSError:
                reply = "closed"
            if isinstance(reply, bytes):
                reader = wire.Reader(reply)
                reader.take(12)
                reader.string()
                rows = [(reader.i32(), reader.i16(), reader.take(20)) for _ in range(reader.i32())]
                if all(error == 0 for _, error, _ in rows):
                    break
            if time.monotonic() > deadline:
                raise RuntimeError(f"{topic} does not answer for all of its {partitions} partitions")
            time.sleep(0.005)


def restarts(
    start: Start, folder: Path, broker: Broker, topics: dict[str, int], *, clean: bool
) -> tuple[Broker, float]:
    """Stop the broker, start it again, and return the seconds until every partition answers."""
    if clean:
        broker.stop(120)
    else:
        broker.kill()
    before = time.monotonic()
    again = start(folder)
    answers_for(again, topics)
    return again, time.monotonic() - before


def partitions(start: Start, folder: Path, sizes: Sizes) -> Figures:
    """Measure the creation of many partitions, and a start with them."""
    topics = {f"many-{n}": sizes.partitions // 10 for n in range(10)}
    broker = start(folder)
    try:
        admin = AdminClient(at(broker.bootstrap))
        before = time.monotonic()
        # A request for each topic, because Kafka's controller refuses more than 10,000 changes at once.
        patience = {"operation_timeout": 120, "request_timeout": 120}
        requests = [admin.create_topics([NewTopic(name, count, 1)], **patience) for name, count in topics.items()]
        for future in (future for answers in requests for future in answers.values()):
            future.result(120)
        answers_for(broker, topics)
        created = time.monotonic() - before
        broker, clean = restarts(start, folder, broker, topics, clean=True)
        broker, killed = restarts(start, folder, broker, topics, clean=False)
        return {"create": created, "clean": clean, "killed": killed}
    finally:
        broker.kill()


def recovery(start: Start, folder: Path, sizes: Sizes) -> Figures:
    """Measure a start after a kill with a large log."""
    broker = start(folder)
    try:
        create(broker.bootstrap, "log")
        load("produce", broker, "log", sizes.log, RECORD, 1_000_000)
        broker, killed = restarts(start, folder, broker, {"log": 1}, clean=False)
        return {"recovery": killed}
    finally:
        broker.kill()


def connections(start: Start, folder: Path, sizes: Sizes) -> Figures:
    """Measure the memory of idle connections that have sent one request each."""
    with running(start, folder) as broker:
        time.sleep(2)
        before = resident_mib(broker.process.pid)
        request = wire.request(wire.API_VERSIONS, 0)
        frame = wire.i32(len(request)) + request
        with contextlib.ExitStack() as stack:
            for _ in range(sizes.connections):
                client = stack.enter_context(socket.create_connection(("127.0.0.1", broker.port), timeout=30))
                client.sendall(frame)
                assert client.recv(4, socket.MSG_WAITALL)
                client.recv(65536)
            time.sleep(2)
            return {"connections": resident_mib(broker.process.pid) - before}


def python(start: Start, folder: Path, sizes: Sizes) -> Iterator[Figures]:
    """Measure our Python client and confluent-kafka in turn, with this broker and with one in their own process."""

    def measure(place: str, bootstrap: str) -> Figures:
        return {
            f"python {what} {place} {client}": rate / 1000
            for client in ("confluent", "strandline")
            for what, rate in measured(PYTHON, client, bootstrap, sizes.small).items()
        }

    with running(start, folder) as broker:
        for _ in range(sizes.runs):
            yield measure("served", broker.bootstrap)
            if broker.name == "strandline":
                yield measure("inside", "-")


def tables(start: Start, folder: Path, sizes: Sizes) -> Iterator[Figures]:
    """Measure topics as tables, over TCP with this broker, and with a cluster in the client's process."""
    count = sizes.produced

    def measure(pattern: str, *arguments: object) -> list[Figures]:
        return [named(pattern, figures) for figures in measured_runs(TABLES, sizes.runs, *arguments)]

    with running(start, folder) as broker:
        for size in (100, RECORD):
            topic = (broker.bootstrap, f"table-{size}")
            measured_runs(TABLES, 1, "load", *topic, count, size)
            for client in ("confluent", "kafkarrow", "strandline"):
                yield from measure(f"tcp read {size} {client}", "read", client, *topic, count, size)
    if broker.name == "strandline":
        for _ in range(sizes.runs):
            for size in (100, RECORD):
                yield from measure("inside {}", "inside", count, size)
            yield from measure("table {} strandline", "fixture", sizes.tests)
        for client in ("confluent", "strandline"):
            yield from measure(f"table {{}} {client}", "send", client, count, 100)
        for command, number in (("json", count), ("count", sizes.counted)):
            yield from measure("table {} strandline", command, number)


def schemas(start: Start, folder: Path, sizes: Sizes) -> Iterator[Figures]:
    """Measure values with schemas, with a cluster and its registry in the client's process."""
    with running(start, folder) as broker:
        pass
    if broker.name == "strandline":
        yield from measured_runs(SCHEMAS, sizes.small, sizes.runs)


def awaited(start: Start, folder: Path, sizes: Sizes) -> Iterator[Figures]:
    """Measure sends that are awaited together, with our asyncio client and with aiokafka in turn."""

    def measure(place: str, bootstrap: str, *loops: str) -> Figures:
        return {
            f"{loop} {place} {client}": measured(ASYNC, client, bootstrap, sizes.awaited, loop)["send"] / 1000
            for client in ("aiokafka", "strandline")
            for loop in loops
        }

    with running(start, folder) as broker:
        for _ in range(sizes.runs):
            yield measure("served", broker.bootstrap, "asyncio")
            if broker.name == "strandline":
                yield measure("inside", "-", "asyncio", "uvloop")


def groups(start: Start, folder: Path, sizes: Sizes) -> Figures:
    """Measure how fast a large consumer group settles, and the cost of many groups that only send heartbeats."""
    with running(start, folder) as broker:
        create(broker.bootstrap, "crowd", sizes.members * 10)
        create(broker.bootstrap, "idle")
        wake_groups(broker.bootstrap)
        settled = measured(GROUPS, "stable", broker.bootstrap, "crowd", sizes.members)
        before = resident_mib(broker.process.pid)
        arguments = [sys.executable, str(GROUPS), "idle", broker.bootstrap, "idle", str(sizes.groups), "8"]
        with subprocess.Popen(arguments, stdout=subprocess.PIPE, text=True) as members:
            assert members.stdout is not None
            assert members.stdout.readline() == "ready\n"
            time.sleep(3)
            cpu = cpu_seconds(broker.process.pid)
            time.sleep(4)
            cpu = cpu_seconds(broker.process.pid) - cpu
            memory = resident_mib(broker.process.pid) - before
    return {"joined": settled["joined"], "idle memory": memory, "idle cpu": cpu / 4 * 100}


def queues(start: Start, folder: Path, sizes: Sizes) -> Iterator[Figures]:
    """Measure a share group with one member and with 50, and workers that process the messages of one partition."""
    # The default, which decides when a new group gets its first record.
    broker = start(folder, {"group.share.heartbeat.interval.ms": "5000"})
    try:
        create(broker.bootstrap, "shared", 10)
        load("produce", broker, "shared", sizes.shared, RECORD, 16 << 10)
        # The first group creates the coordinator's topics.
        measured(SHARES, broker.bootstrap, "shared", 1, sizes.shared // 10)
        count = sizes.shared * 9 // 10
        for _ in range(sizes.runs):
            for members in (1, 50):
                found = costed(broker, SHARES, broker.bootstrap, "shared", members, count)
                yield named(f"shared {members} {{}}", {"rate": found["rate"] / 1000, "cpu": found["cpu"] / count * 1e6})
            yield {"shared first": found["first"]}
            yield named("workers {}", measured(WORKERS, broker.bootstrap, sizes.handled))
    finally:
        broker.kill()


def security(start: Start, folder: Path, sizes: Sizes) -> Iterator[Figures]:
    """Measure TLS, and requests while there are many ACLs."""
    tls = Tls(folder / "keys")
    settings = {**tls.settings, **AUTHORIZER}
    broker = start(folder / "broker", settings, more_listeners=[tls.listener])
    try:
        secure = replace(broker, bootstrap=tls.bootstrap)
        create(broker.bootstrap, "secret")
        for command, numbers in (("produce", (RECORD, 1_000_000)), ("consume", ())):
            work = partial(loaded, command, secure, "secret", sizes.produced, *numbers, config=tls.client)
            # The first run is a warm-up.
            work()
            for _ in range(sizes.runs):
                found = work()
                yield {f"tls {command} cpu": found["cpu_per_gb"], f"tls {command} rate": found["mb_per_second"]}

        def handshakes() -> Figures:
            with cpu_of(broker) as spent:
                tls.handshakes(sizes.handshakes)
            return {"handshakes cpu": spent[0] / sizes.handshakes * 1e3, "handshakes rate": sizes.handshakes / spent[1]}

        handshakes()
        for _ in range(sizes.runs):
            yield handshakes()
        yield from acls(broker, sizes.acls, sizes.handshakes * 50, sizes.runs)
    finally:
        broker.kill()


def transactions(start: Start, folder: Path, sizes: Sizes) -> Iterator[Figures]:
    """Measure small and large transactions of one producer."""
    with running(start, folder) as broker:
        create(broker.bootstrap, "transactions", 3)
        # The first transaction creates the coordinator's topic.
        load("transact", broker, "transactions", 20, 100)
        for records, count in ((100, sizes.transactions), (10_000, sizes.transactions // 20)):
            arguments = ("transact", broker.bootstrap, "transactions", count, records)
            for _ in range(sizes.runs):
                found = costed(broker, LOAD, *arguments)
                yield named(
                    f"transactions {records} {{}}", {"rate": found["per_second"], "cpu": found["cpu"] / count * 1000}
                )


MEASURES: dict[str, Callable[[Start, Path, Sizes], Iterator[Figures]]] = {
    "throughput": throughput,
    "groups": repeated(groups),
    "queues": queues,
    "transactions": transactions,
    "security": security,
    "partitions": repeated(partitions),
    "recovery": repeated(recovery),
    "python": python,
    "tables": tables,
    "schemas": schemas,
    "async": awaited,
}
