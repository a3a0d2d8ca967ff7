"""A large TLS request gets a response wherever the network splits it, even though the broker defers its wakeups."""

import random
import socket
import ssl
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TypeVar

import pytest

import strandline as sl
from support import wire
from support.brokers import free_port, start_strandline

pytestmark = pytest.mark.peer

T = TypeVar("T")
SMALL_REQUEST = wire.request(wire.API_VERSIONS, 0)


class TlsClient:
    """A connection whose encrypted bytes can be sent in arbitrary pieces."""

    def __init__(self, connection: socket.socket, certificate: Path) -> None:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.connection = connection
        self.incoming = ssl.MemoryBIO()
        self.outgoing = ssl.MemoryBIO()
        context = ssl.create_default_context(cafile=certificate)
        self.tls = context.wrap_bio(self.incoming, self.outgoing, server_hostname="localhost")
        self.complete(self.tls.do_handshake)

    def complete(self, operation: Callable[[], T]) -> T:
        while True:
            try:
                return operation()
            except ssl.SSLWantReadError:
                self.connection.sendall(self.outgoing.read())
                received = self.connection.recv(1 << 16)
                assert received, "the broker closed the connection"
                self.incoming.write(received)

    def encrypt(self, request: bytes) -> bytes:
        self.tls.write(wire.i32(len(request)) + request)
        return self.outgoing.read()

    def read_response(self) -> None:
        missing = int.from_bytes(self.complete(lambda: self.tls.read(4)), "big")
        while missing:
            missing -= len(self.complete(self.tls.read))

    def round_trip(self) -> None:
        self.connection.sendall(self.encrypt(SMALL_REQUEST))
        self.read_response()


@pytest.fixture
def tls_port(tmp_path: Path, needs: Callable[[str], None]) -> Iterator[int]:
    """The TLS port of a standalone broker. An embedded broker wraps its sockets and does not defer wakeups."""
    needs("openssl")
    command = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -keyout key -out cert"
    subprocess.run(command.split(), cwd=tmp_path, check=True, capture_output=True)
    keystore = tmp_path / "keystore.pem"
    keystore.write_text((tmp_path / "key").read_text() + (tmp_path / "cert").read_text())

    port = free_port()
    settings = {"ssl.keystore.type": "PEM", "ssl.keystore.location": str(keystore)}
    broker = start_strandline(tmp_path, settings, more_listeners=[f"SSL://localhost:{port}"])
    with broker.process:
        yield port
        broker.kill()


def test_split_requests_are_answered(tmp_path: Path, tls_port: int) -> None:
    rng = random.Random(1)
    batch = wire.batch([wire.record(0, None, bytes(300_000))])
    request = wire.request(wire.PRODUCE, 7, wire.produce("large", batch))

    with (
        sl.connect(f"localhost:{tls_port}", security_protocol="SSL", ssl_ca_location=tmp_path / "cert") as admin,
        socket.create_connection(("localhost", tls_port), 60) as first,
        socket.create_connection(("localhost", tls_port), 60) as second,
    ):
        topic = admin.create_topic("large")
        client = TlsClient(first, tmp_path / "cert")
        other_client = TlsClient(second, tmp_path / "cert")
        for _ in range(50):
            encrypted = client.encrypt(request)
            while encrypted:
                size = rng.randint(1, len(encrypted))
                first.sendall(encrypted[:size])
                encrypted = encrypted[size:]
                # This round trip gives the broker time to read the piece and start waiting for the next.
                other_client.round_trip()
            client.read_response()
            client.round_trip()

        assert topic.scan().count() == 50
