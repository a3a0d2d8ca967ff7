"""Measures a broker's startup time, idle memory and crash recovery time."""

import contextlib
import tempfile
import time
from pathlib import Path

from clusters import start_broker
from measures import BATCH, RECORD, load, records_in
from process import resident_mib
from report import RUNS, Runs, collected

from support import wire
from support.brokers import Broker
from support.topics import create

STARTUP = "Time from startup to first response (ms)"
MEMORY = "Idle resident memory (MiB)"
RECOVERY = "Recovery time after `kill -9` with 1 GB just written (s)"


def await_response(broker: Broker, request: bytes, error_at: int) -> None:
    """Wait until the broker answers a request without an error."""
    deadline = time.monotonic() + 300
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            reply = wire.ask(broker.bootstrap, request, seconds=60)
            if isinstance(reply, bytes) and reply[error_at : error_at + 2] == wire.i16(0):
                return
        time.sleep(0.001)
    raise TimeoutError(f"{broker.name} does not answer")


def await_end_offset(broker: Broker, topic: str) -> None:
    """Wait until the first partition of a topic returns its latest offset."""
    partition = wire.i32(0) + wire.i32(-1) + wire.i64(-1)
    body = wire.i32(-1) + wire.i8(0) + wire.array([wire.string(topic) + wire.array([partition])])
    # The error code follows the correlation ID, throttle time, two array lengths, topic name and partition index.
    await_response(broker, wire.request(wire.LIST_OFFSETS, 5, body), 20 + len(wire.string(topic)))


def measure(system: str, settings: dict[str, str]) -> Runs:
    """Restart an empty broker several times. Then write to it, kill it and restart it once."""
    figures = collected()
    with tempfile.TemporaryDirectory(prefix=f"bench-{system}-") as directory, contextlib.ExitStack() as stack:

        def start() -> Broker:
            broker = start_broker(system, Path(directory), settings)
            stack.callback(broker.kill)
            await_response(broker, wire.request(wire.API_VERSIONS, 0), 4)
            return broker

        # The first startup formats the data directory.
        broker = start()
        for _ in range(RUNS):
            broker.stop()
            began = time.monotonic()
            broker = start()
            figures[STARTUP].append(1000 * (time.monotonic() - began))
            time.sleep(2)
            figures[MEMORY].append(resident_mib(broker.process.pid))

        create(broker.bootstrap, "large")
        load("produce", broker.bootstrap, "large", records_in(1), RECORD, BATCH)
        broker.kill()
        began = time.monotonic()
        await_end_offset(start(), "large")
        figures[RECOVERY].append(time.monotonic() - began)
    return figures
