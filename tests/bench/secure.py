"""The costs of security: TLS for throughput, handshakes, and access control lists for each request."""

import os
import socket
import ssl
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from confluent_kafka.admin import (
    AclBinding,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ResourcePatternType,
    ResourceType,
)
from process import cpu_seconds

from support import wire
from support.brokers import Broker, free_port
from support.secure import STORE, Keys
from support.topics import at, create

# The principal of a client without a login.
ANONYMOUS = "User:ANONYMOUS"
# Nobody needs an entry of its own until there is one for the resource.
AUTHORIZER = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found": "true",
}


@contextmanager
def cpu_of(broker: Broker) -> Iterator[list[float]]:
    """Return a list that has the CPU seconds of the broker for the block, and the seconds that it took."""
    spent: list[float] = []
    os.sync()
    cpu, start = cpu_seconds(broker.process.pid), time.monotonic()
    yield spent
    spent += [cpu_seconds(broker.process.pid) - cpu, time.monotonic() - start]


class Tls:
    """The server's key, and what a broker and its clients need for it."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir(parents=True)
        keys = Keys(folder)
        store = keys.make("server", "ip:127.0.0.1")
        self.port = free_port()
        self.listener = f"SSL://127.0.0.1:{self.port}"
        self.bootstrap = f"127.0.0.1:{self.port}"
        self.settings = {
            "ssl.keystore.location": str(store),
            "ssl.keystore.password": STORE,
            "ssl.keystore.type": "PKCS12",
        }
        self.certificate = str(keys.pem("server"))
        self.client = {"security.protocol": "ssl", "ssl.ca.location": self.certificate}

    def handshakes(self, count: int) -> None:
        """Open connections one after another, each with a whole handshake."""
        context = ssl.create_default_context(cafile=self.certificate)
        for _ in range(count):
            with socket.create_connection(("127.0.0.1", self.port), timeout=30) as plain:
                context.wrap_socket(plain, server_hostname="127.0.0.1").close()


def entry(kind: ResourceType, name: str, principal: str, pattern: ResourcePatternType) -> AclBinding:
    """Return an entry that allows everything on a resource."""
    return AclBinding(kind, name, pattern, principal, "*", AclOperation.ALL, AclPermissionType.ALLOW)


def allow(broker: Broker, topic: str) -> None:
    """Allow the client of the benchmark to use the cluster and the topic."""
    own = [(ResourceType.BROKER, "kafka-cluster"), (ResourceType.TOPIC, topic)]
    add(broker, [entry(kind, name, ANONYMOUS, ResourcePatternType.LITERAL) for kind, name in own])


def fill(broker: Broker, count: int) -> None:
    """Create entries of other users for other topics, every second one for a prefix."""
    patterns = (ResourcePatternType.LITERAL, ResourcePatternType.PREFIXED)
    entries = [entry(ResourceType.TOPIC, f"topic-{n}", f"User:user-{n}", patterns[n % 2]) for n in range(count)]
    for first in range(0, count, 1000):
        add(broker, entries[first : first + 1000])


def add(broker: Broker, entries: list[AclBinding]) -> None:
    """Create entries, and wait until the broker has them."""
    admin = AdminClient(at(broker.bootstrap))
    for future in admin.create_acls(entries, request_timeout=60).values():
        future.result(60)


def microseconds_per_request(broker: Broker, topic: str, count: int) -> float:
    """Return the broker's CPU time for each of `count` Metadata requests, sent one after another."""
    frame = wire.request(wire.METADATA, 4, wire.array([wire.string(topic)]) + wire.i8(0))
    sent = wire.i32(len(frame)) + frame
    with socket.create_connection(("127.0.0.1", broker.port), timeout=30) as client:
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

        def ask() -> None:
            client.sendall(sent)
            size = int.from_bytes(client.recv(4, socket.MSG_WAITALL))
            client.recv(size, socket.MSG_WAITALL)

        for _ in range(count // 4):
            ask()
        with cpu_of(broker) as spent:
            for _ in range(count):
                ask()
    return spent[0] / count * 1e6


def acls(broker: Broker, count: int, requests: int, runs: int) -> Iterator[dict[str, float]]:
    """Measure a request with two ACLs, and with many."""
    create(broker.bootstrap, "guarded")
    allow(broker, "guarded")
    for name, more in (("acls few", 0), ("acls many", count)):
        fill(broker, more)
        for _ in range(runs):
            yield {name: microseconds_per_request(broker, "guarded", requests)}
