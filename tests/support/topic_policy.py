"""A broker behind a loopback proxy that restricts topic configs, as managed Kafka services do."""

import socket
import socketserver
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import BinaryIO

import strandline as sl
from support.brokers import free_port
from support.wire import CREATE_TOPICS, Reader, compact, i8, i16, i32

INCREMENTAL_ALTER_CONFIGS = 44
POLICY_VIOLATION = 44
TOPIC_RESOURCE = 2

#: Decides whether a topic may have a config, given its name and value.
Policy = Callable[[str, str], bool]


def large_segments(name: str, value: str) -> bool:
    """Require minimum segment sizes and ages, like Confluent Cloud."""
    minimums = {"segment.bytes": 50 << 20, "segment.ms": 600_000}
    return name not in minimums or int(value) >= minimums[name]


def few_configs(name: str, _value: str) -> bool:
    """Allow only basic configs, like Amazon MSK Serverless."""
    return name in {"cleanup.policy", "compression.type", "max.message.bytes", "retention.bytes", "retention.ms"}


def _compact_string(reader: Reader) -> str:
    return reader.take(max(reader.uvarint() - 1, 0)).decode()


def _check_creation(reader: Reader, policy: Policy) -> bytes | None:
    topic = _compact_string(reader)
    reader.take(6)  # the partition count and the replication factor
    assert reader.uvarint() == 1, "replica assignments are not supported"
    for _ in range(reader.uvarint() - 1):
        name = _compact_string(reader)
        value = _compact_string(reader)
        reader.take(1)  # tagged fields
        if not policy(name, value):
            error = i16(POLICY_VIOLATION) + compact(f"{name}={value} is not allowed")
            return compact(topic) + bytes(16) + error + i32(-1) + i16(-1) + b"\0\0"
    return None


def _check_alteration(reader: Reader, policy: Policy) -> bytes | None:
    if reader.i8() != TOPIC_RESOURCE:
        return None
    topic = _compact_string(reader)
    for _ in range(reader.uvarint() - 1):
        name = _compact_string(reader)
        reader.take(1)  # the operation
        value = _compact_string(reader)
        reader.take(1)  # tagged fields
        if name == "cleanup.policy" or (value and not policy(name, value)):
            error = i16(POLICY_VIOLATION) + compact(f"{name} cannot be changed")
            return error + i8(TOPIC_RESOURCE) + compact(topic) + b"\0"
    return None


def _rejection(request: bytes, policy: Policy) -> bytes | None:
    """Return the response to a request that violates the policy."""
    checks = {CREATE_TOPICS: (7, _check_creation), INCREMENTAL_ALTER_CONFIGS: (1, _check_alteration)}
    reader = Reader(request)
    api = reader.i16()
    if api not in checks:
        return None
    version, check = checks[api]
    assert reader.i16() == version
    correlation_id = reader.i32()
    reader.string()  # the client ID
    reader.take(1)  # tagged fields
    assert reader.uvarint() == 2, "only one resource per request is supported"
    result = check(reader, policy)
    return None if result is None else i32(correlation_id) + b"\0" + i32(0) + b"\2" + result + b"\0"


def _read_frame(stream: BinaryIO) -> bytes:
    return stream.read(int.from_bytes(stream.read(4), "big"))


@contextmanager
def restricted_cluster(policy: Policy) -> Iterator[str]:
    """Yield the address of a cluster that enforces a policy, and rejects every change of `cleanup.policy`."""
    broker_port = free_port()

    class Relay(socketserver.StreamRequestHandler):
        disable_nagle_algorithm = True

        def handle(self) -> None:
            with suppress(OSError), socket.create_connection(("127.0.0.1", broker_port)) as broker:
                responses = broker.makefile("rb")
                while request := _read_frame(self.rfile):
                    response = _rejection(request, policy)
                    if response is None:
                        broker.sendall(i32(len(request)) + request)
                        response = _read_frame(responses)
                    self.wfile.write(i32(len(response)) + response)

    class Proxy(socketserver.ThreadingTCPServer):
        daemon_threads = True
        request_queue_size = 128

    with Proxy(("127.0.0.1", 0), Relay) as proxy:
        threading.Thread(target=proxy.serve_forever, args=[0.02], daemon=True).start()
        address = f"127.0.0.1:{proxy.server_address[1]}"
        try:
            with sl.Cluster(listen=f"127.0.0.1:{broker_port}", advertised_listeners=f"PLAINTEXT://{address}"):
                yield address
        finally:
            proxy.shutdown()
