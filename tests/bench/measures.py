"""The measurements, each with a new broker or one that was loaded before."""

import contextlib
import json
import os
import socket
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Protocol

from confluent_kafka.admin import AdminClient, NewTopic
from process import cpu_seconds, resident_mib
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

Figures = dict[str, float]


@dataclass(frozen=True)
class Sizes:
    """The amounts of data for the measurements."""

    produced: int  # records of 1 KiB, in one run
    small_batches: int  # records of 1 KiB in batches of 16 KiB
    seconds: int  # of records at 1,000 a second
    partitions: int
    log: int  # records of 1 KiB in the log that is recovered
    connections: int
    starts: int
    small: int  # records of 100 bytes that a Python client sends and reads
    repeats: int  # runs of each rate, of which the median counts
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
    steady: int  # seconds at 50,000 records a second
    backlog: int  # records of 1 KiB that are read while others are produced


FULL = Sizes(
    produced=500_000, small_batches=200_000, seconds=10, partitions=10_000, log=2_000_000, connections=5_000, starts=3,
    small=500_000, repeats=3, counted=10_000_000, tests=50, awaited=50_000, members=100, groups=10_000,
    transactions=600, handshakes=400, acls=10_000, shared=300_000, handled=6_400, steady=20, backlog=500_000,
)  # fmt: skip
QUICK = Sizes(
    produced=100_000, small_batches=50_000, seconds=3, partitions=500, log=100_000, connections=200, starts=1,
    small=100_000, repeats=1, counted=1_000_000, tests=5, awaited=10_000, members=10, groups=200,
    transactions=200, handshakes=200, acls=1_000, shared=50_000, handled=3_200, steady=3, backlog=100_000,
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
    """Run a script, and return the figures from the last line of its output."""
    command = [sys.executable, str(script), *map(str, arguments)]
    environment = {**os.environ, "LOAD_CONFIG": json.dumps(config or {})}
    ran = subprocess.run(command, capture_output=True, text=True, check=False, env=environment)
    if ran.returncode:
        raise RuntimeError(f"{script.name} {arguments[0]}: {ran.stderr.strip() or ran.stdout}")
    figures: Figures = json.loads(ran.stdout.splitlines()[-1])
    return figures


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


def medians(sizes: Sizes, run: Callable[[], Figures]) -> Figures:
    """Repeat a run, and return the median of each figure."""
    runs = [run() for _ in range(sizes.repeats)]
    return {name: statistics.median(figures[name] for figures in runs) for name in runs[0]}


def throughput(start: Start, folder: Path, sizes: Sizes) -> Figures:
    """Measure throughput with large and small batches, latency, and idle connections, with one warm broker."""
    with running(start, folder) as broker:
        create(broker.bootstrap, "warm")
        load("produce", broker, "warm", sizes.produced, RECORD, 1_000_000)
        load("produce", broker, "warm", sizes.small_batches, RECORD, 16 << 10)
        load("consume", broker, "warm", sizes.produced)
        create(broker.bootstrap, "large")
        produced = medians(sizes, lambda: loaded("produce", broker, "large", sizes.produced, RECORD, 1_000_000))
        create(broker.bootstrap, "small")
        small = medians(sizes, lambda: loaded("produce", broker, "small", sizes.small_batches, RECORD, 16 << 10))
        consumed = medians(sizes, lambda: loaded("consume", broker, "large", sizes.produced * sizes.repeats))
        ages = latency(broker, sizes.seconds)
        return {
            "produce cpu": produced["cpu_per_gb"],
            "produce rate": produced["mb_per_second"],
            "small cpu": small["cpu_per_gb"],
            "small rate": small["mb_per_second"],
            "consume cpu": consumed["cpu_per_gb"],
            "consume rate": consumed["mb_per_second"],
            "consume client": consumed["client_cores"],
            "p50": ages["p50_ms"],
            "p99": ages["p99_ms"],
        }


def latency(broker: Broker, seconds: int) -> Figures:
    """Return the latency from `produce()` in one process to `poll()` in another, at 1,000 records a second."""
    create(broker.bootstrap, "ticks")
    # As before a load.
    os.sync()
    arguments = [sys.executable, str(LOAD), "listen", broker.bootstrap, "ticks", str(seconds * 1000)]
    with subprocess.Popen(arguments, stdout=subprocess.PIPE, text=True) as listener:
        assert listener.stdout is not None
        assert listener.stdout.readline() == "ready\n"
        load("tick", broker, "ticks", seconds, 1000)
        last, _ = listener.communicate(timeout=60)
    figures: Figures = json.loads(last)
    return figures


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


def starting(start: Start, folder: Path, sizes: Sizes) -> Figures:
    """Return the time until a process with an existing data dir gives its first response, and its idle memory."""
    with running(start, folder) as broker:
        first_answer(broker)
        broker.stop()
    times = []
    for _ in range(sizes.starts):
        before = time.monotonic()
        with running(start, folder) as broker:
            first_answer(broker)
            times.append(time.monotonic() - before)
            time.sleep(3)
            resident = resident_mib(broker.process.pid)
            broker.stop()
    return {"start": sorted(times)[len(times) // 2] * 1000, "resident": resident}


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


def python(start: Start, folder: Path, sizes: Sizes) -> Figures:
    """Measure our Python client and confluent-kafka in turn, with this broker and with one in their own process."""

    def measure(place: str, bootstrap: str) -> Figures:
        return {
            f"python {what} {place} {client}": rate / 1000
            for client in ("confluent", "strandline")
            for what, rate in measured(PYTHON, client, bootstrap, sizes.small).items()
        }

    with running(start, folder) as broker:
        figures = medians(sizes, lambda: measure("served", broker.bootstrap))
    return figures | medians(sizes, lambda: measure("inside", "-")) if broker.name == "strandline" else figures


def tables(start: Start, folder: Path, sizes: Sizes) -> Figures:
    """Measure topics as tables, over TCP with this broker, and with a cluster in the client's process."""
    count = sizes.small
    figures: Figures = {}

    def note(found: Figures, name: str, client: str, size: int = 0) -> None:
        for what, figure in found.items():
            figures[f"{name} {what}{f' {size}' if size else ''} {client}"] = figure

    with running(start, folder) as broker:
        for size in (100, RECORD):
            measured(TABLES, "load", broker.bootstrap, f"table-{size}", count, size)
            for client in ("confluent", "kafkarrow", "strandline"):
                note(
                    measured(TABLES, "read", client, broker.bootstrap, f"table-{size}", count, size),
                    "tcp",
                    client,
                    size,
                )
    if broker.name == "strandline":
        for size in (100, RECORD):
            inside = measured(TABLES, "inside", count, size)
            figures[f"inside arrow {size} confluent"] = inside.pop("confluent")
            note(inside, "inside", "strandline", size)
        for client in ("confluent", "strandline"):
            note(measured(TABLES, "send", client, count, 100), "table", client)
        for found in (
            measured(TABLES, "json", sizes.small),
            measured(TABLES, "count", sizes.counted),
            measured(TABLES, "fixture", sizes.tests),
        ):
            note(found, "table", "strandline")
    return figures


def schemas(start: Start, folder: Path, sizes: Sizes) -> Figures:
    """Measure values with schemas, with a cluster and its registry in the client's process."""
    with running(start, folder) as broker:
        pass
    return measured(SCHEMAS, sizes.small) if broker.name == "strandline" else {}


def awaited(start: Start, folder: Path, sizes: Sizes) -> Figures:
    """Measure sends that are awaited together, with our asyncio client and with aiokafka in turn."""

    def measure(place: str, bootstrap: str, *loops: str) -> Figures:
        return {
            f"{loop} {place} {client}": measured(ASYNC, client, bootstrap, sizes.awaited, loop)["send"] / 1000
            for client in ("aiokafka", "strandline")
            for loop in loops
        }

    with running(start, folder) as broker:
        figures = medians(sizes, lambda: measure("served", broker.bootstrap, "asyncio"))
    if broker.name == "strandline":
        figures |= medians(sizes, lambda: measure("inside", "-", "asyncio", "uvloop"))
    return figures


def groups(start: Start, folder: Path, sizes: Sizes) -> Figures:
    """Measure how fast a large consumer group settles, and the cost of many groups that only send heartbeats."""
    with running(start, folder) as broker:
        create(broker.bootstrap, "crowd", sizes.members * 10)
        create(broker.bootstrap, "idle")
        wake_groups(broker.bootstrap)
        settled = measured(GROUPS, "stable", broker.bootstrap, "crowd", sizes.members)
        before = resident_mib(broker.process.pid)
        arguments = [sys.executable, str(GROUPS), "idle", broker.bootstrap, "idle", str(sizes.groups), "20"]
        with subprocess.Popen(arguments, stdout=subprocess.PIPE, text=True) as members:
            assert members.stdout is not None
            assert members.stdout.readline() == "ready\n"
            time.sleep(5)
            cpu = cpu_seconds(broker.process.pid)
            time.sleep(10)
            cpu = cpu_seconds(broker.process.pid) - cpu
            memory = resident_mib(broker.process.pid) - before
    return {"joined": settled["joined"], "left": settled["left"], "idle memory": memory, "idle cpu": cpu * 10}


def queues(start: Start, folder: Path, sizes: Sizes) -> Figures:
    """Measure a share group with one member and with 50, and workers that process the messages of one partition."""
    figures: Figures = {}
    # The default, which decides when a new group gets its first record.
    broker = start(folder, {"group.share.heartbeat.interval.ms": "5000"})
    try:
        create(broker.bootstrap, "shared", 10)
        load("produce", broker, "shared", sizes.shared, RECORD, 16 << 10)
        # The first group creates the coordinator's topics.
        measured(SHARES, broker.bootstrap, "shared", 1, sizes.shared // 10)
        for members in (1, 50):
            count = sizes.shared * 9 // 10
            found = medians(sizes, partial(costed, broker, SHARES, broker.bootstrap, "shared", members, count))
            figures[f"shared {members} rate"] = found["rate"] / 1000
            figures[f"shared {members} cpu"] = found["cpu"] / count * 1e6
            figures["shared first"] = found["first"]
        rates = medians(sizes, lambda: measured(WORKERS, broker.bootstrap, sizes.handled))
        figures |= {"workers loop": rates["loop"], "workers process": rates["process"]}
    finally:
        broker.kill()
    return figures


def security(start: Start, folder: Path, sizes: Sizes) -> Figures:
    """Measure TLS, and requests while there are many ACLs."""
    tls = Tls(folder / "keys")
    settings = {**tls.settings, **AUTHORIZER}
    figures: Figures = {}
    broker = start(folder / "broker", settings, more_listeners=[tls.listener])
    try:
        secure = replace(broker, bootstrap=tls.bootstrap)
        create(broker.bootstrap, "secret")
        for command, numbers in (("produce", (RECORD, 1_000_000)), ("consume", ())):
            work = partial(loaded, command, secure, "secret", sizes.produced, *numbers, config=tls.client)
            # The first run is a warm-up.
            work()
            run = medians(sizes, work)
            figures[f"tls {command} cpu"] = run["cpu_per_gb"]
            figures[f"tls {command} rate"] = run["mb_per_second"]

        def handshakes() -> Figures:
            with cpu_of(broker) as spent:
                tls.handshakes(sizes.handshakes)
            return {"handshakes cpu": spent[0] / sizes.handshakes * 1e3, "handshakes rate": sizes.handshakes / spent[1]}

        handshakes()
        figures |= medians(sizes, handshakes)
        return figures | acls(broker, sizes.acls, sizes.handshakes * 50)
    finally:
        broker.kill()


def transactions(start: Start, folder: Path, sizes: Sizes) -> Figures:
    """Measure small and large transactions of one producer."""
    figures: Figures = {}
    with running(start, folder) as broker:
        create(broker.bootstrap, "transactions", 3)
        # The first transaction creates the coordinator's topic.
        load("transact", broker, "transactions", 20, 100)
        for records, count in ((100, sizes.transactions), (10_000, sizes.transactions // 20)):
            arguments = ("transact", broker.bootstrap, "transactions", count, records)
            found = medians(sizes, partial(costed, broker, LOAD, *arguments))
            figures[f"transactions {records} rate"] = found["per_second"]
            figures[f"transactions {records} cpu"] = found["cpu"] / count * 1000
    return figures


MEASURES: dict[str, Callable[[Start, Path, Sizes], Figures]] = {
    "starting": starting,
    "throughput": throughput,
    "connections": connections,
    "groups": groups,
    "queues": queues,
    "transactions": transactions,
    "security": security,
    "partitions": partitions,
    "recovery": recovery,
    "python": python,
    "tables": tables,
    "schemas": schemas,
    "async": awaited,
}
