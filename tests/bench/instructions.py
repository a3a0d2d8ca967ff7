"""Counts instructions for the most common operations with callgrind, and fails on a regression above 10%.

    instructions.py [--write] [--replicated]

On a shared machine, timing noise can hide a 2x slowdown, but barely affects instruction counts. The counts apply to the
`pip install .` build on x86-64, and exclude the kernel. `--write` stores new counts in `instructions.json`.

A child process runs under callgrind. For requests, the child hosts the broker and this process is the client. For the
other operations, the roles are reversed. Each count therefore covers only one side.

With `--replicated`, the child then starts three brokers. Their combined count is printed but not checked, because it
includes heartbeats, whose number depends on the machine's speed.
"""

import json
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from member import Member

import strandline as sl
from support import wire
from support.wire import array, i8, i16, i32, i64, string

STORED = Path(__file__).with_suffix(".json")
ALLOWED = 1.1
OFFSET_COMMIT = 8
REQUESTS, RECORDS = 1_000, 20_000
REPLICATED = "Produce to three replicas"
#: The number of replicated produce requests in flight.
PIPELINED = 50
ORDER = {
    "id": 1234567, "customer": "customer-4711", "amount": 49.95, "currency": "EUR", "items": 3,
    "is_paid": True, "country": "DE", "coupon": None, "at": "2026-01-01T12:00:10Z", "note": "leave it at the door",
}  # fmt: skip


def child(bootstrap: str) -> None:
    """Run the operation named by each line of stdin, and then make callgrind dump its count."""
    with (
        sl.Cluster() as cluster,
        sl.connect(bootstrap) as client,
        # Without a fixed size, batches would be merged whenever callgrind slows down a response.
        client.producer(batch_size=16_384) as producer,
        ExitStack() as later,
    ):

        def send(topic: str, value: object) -> None:
            for _ in range(RECORDS):
                producer.send(topic, value)
            producer.flush()

        def start_three() -> None:
            three = later.enter_context(sl.Cluster(brokers=3))
            three.create_topic("orders", 1, 3)
            three.wait_healthy(timeout=300)
            print(three.bootstrap_servers.split(",")[three.wait_leader("orders")], end="")

        operations: dict[str, Callable[[], object]] = {
            "start three": start_three,
            "send of 100 bytes": partial(send, "bytes", bytes(100)),
            "send of a dict": partial(send, "dicts", ORDER),
            "JSON row to Arrow": lambda: client.topic("dicts").scan(value_format="json", limit=RECORDS).to_pyarrow(),
        }
        print(cluster.bootstrap_servers, flush=True)
        for line in sys.stdin:
            operations.get(line.strip(), bool)()
            # callgrind dumps and resets its counters before this function, which nothing else calls.
            os.getpgrp()
            print(flush=True)


def requests(bootstrap: str) -> dict[str, Callable[[], None]]:
    """Return functions that each send one kind of request many times."""
    with sl.connect(bootstrap) as client:
        client.create_topic("orders")
        client.create_topic("idle", 100)
        client.admin().alter_offsets("committing", {("orders", 0): 0})
    connection, member = wire.Connection(bootstrap), Member("beating", "orders")

    def repeat(frame: bytes, error_at: int) -> None:
        for _ in range(REQUESTS):
            connection.send(frame)
            reply = connection.read()
            assert isinstance(reply, bytes), reply
            assert reply[error_at : error_at + 2] == i16(0), reply

    while member.reports or not member.owned:
        connection.write(member.request(0))
        member.answered(wire.Reader(connection.read()[4:]))

    def orders_topic_array(fields: bytes) -> bytes:
        return array([string("orders") + array([i32(0) + fields])])

    # A partition's error code follows the correlation ID, two array lengths, the topic name and the partition index.
    error_at = 4 + len(orders_topic_array(b""))
    batch = wire.batch([wire.record(offset, None, bytes(100)) for offset in range(10)])
    fetch = i32(-1) + i32(0) + i32(1) + i32(1 << 20) + i8(0) + orders_topic_array(i64(0) + i32(len(batch)))
    idle_partitions = array([i32(index) + i64(0) + i32(1 << 20) for index in range(100)])
    long_poll = i32(-1) + i32(1) + i32(1) + i32(1 << 20) + i8(0) + array([string("idle") + idle_partitions])
    commit = string("committing") + i32(-1) + string("") + orders_topic_array(i64(1) + string(None))
    return {
        "Produce of ten records": partial(
            repeat, wire.request(wire.PRODUCE, 7, wire.produce("orders", batch)), error_at
        ),
        "Fetch of one batch": partial(repeat, wire.request(wire.FETCH, 4, fetch), error_at + 4),
        "Fetch of 100 idle partitions": partial(repeat, wire.request(wire.FETCH, 4, long_poll), error_at + 2),
        "ConsumerGroupHeartbeat": partial(repeat, member.request(0)[4:], 9),
        "OffsetCommit": partial(repeat, wire.request(OFFSET_COMMIT, 5, commit), error_at + 4),
    }


def replicate(connection: wire.Connection) -> None:
    """Produce with acks=all, with many requests in flight."""
    batch = wire.batch([wire.record(offset, None, bytes(100)) for offset in range(10)])
    frame = wire.request(wire.PRODUCE, 7, wire.produce("orders", batch))
    for _ in range(REQUESTS // PIPELINED):
        connection.send(*[frame] * PIPELINED)
        for _ in range(PIPELINED):
            reply = wire.produced(connection.read())
            assert isinstance(reply, list), reply
            assert reply[0][1] == 0, reply


def count_instructions(directory: Path, bootstrap: str) -> dict[str, int]:
    """Return the instruction count per operation, keyed by operation name."""
    options = ["--tool=callgrind", "-q", "--dump-before=getpgrp", f"--callgrind-out-file={directory}/count"]
    command = ["valgrind", *options, sys.executable, __file__, "--child", bootstrap]
    environment = {**os.environ, "PYTHONHASHSEED": "0"}
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment
    ) as process:

        def count(name: str, here: Callable[[], object]) -> int:
            here()
            print(name, file=process.stdin, flush=True)
            assert process.stdout.readline(), "the child has ended"
            newest = max(directory.glob("count.*"), key=lambda file: int(file.suffix[1:]))
            return int(re.findall(r"(?m)^(?:summary|totals): (\d+)", newest.read_text())[0])

        operations = {name: (send, REQUESTS) for name, send in requests(process.stdout.readline().strip()).items()}
        operations |= dict.fromkeys(("send of 100 bytes", "send of a dict", "JSON row to Arrow"), (bool, RECORDS))
        # Take the lower of two rounds, because the first includes imports and startup.
        counts = {name: min(count(name, here) for _ in range(2)) // times for name, (here, times) in operations.items()}
        if "--replicated" not in sys.argv:
            return counts
        print("start three", file=process.stdin, flush=True)
        with wire.Connection(process.stdout.readline().strip()) as leader:
            counts[REPLICATED] = min(count(REPLICATED, partial(replicate, leader)) for _ in range(2)) // REQUESTS
        return counts


def main() -> int:
    """Print the counts next to the stored baselines, and return 1 if any count is too high."""
    with tempfile.TemporaryDirectory() as directory, sl.Cluster() as cluster:
        counts = count_instructions(Path(directory), cluster.bootstrap_servers)
    if REPLICATED in counts:
        print(f"{REPLICATED:30}{counts.pop(REPLICATED):9,} instructions")
    if "--write" in sys.argv:
        STORED.write_text(json.dumps(counts, indent=2) + "\n")
    stored = json.loads(STORED.read_text())
    for name, count in counts.items():
        print(f"{name:30}{count:9,} instructions, {count / stored[name]:.2f} of the stored count")
    higher = [name for name, count in counts.items() if count > ALLOWED * stored[name]]
    if higher:
        print(f"too many instructions: {', '.join(higher)}. If that is intended, store them with --write")
    return int(bool(higher))


if __name__ == "__main__":
    sys.exit(child(sys.argv[2]) if "--child" in sys.argv else main())
