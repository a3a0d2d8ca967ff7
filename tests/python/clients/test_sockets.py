"""Socket options, and connections to slow or disconnecting peers."""

import asyncio
import contextlib
import socket
import struct
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import strandline as sl

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="inspects Linux sockets")

DISCONNECTING_READERS = """
import signal, socket, struct, sys
import strandline as sl

signal.signal(signal.SIGPIPE, signal.SIG_DFL)
with sl.Cluster(sys.argv[1]) as cluster, cluster.producer(linger_ms=0) as producer:
    for _ in range(20):
        producer.send("t", bytes(100_000)).result()
    host, port = cluster.bootstrap_servers.split(":")
    fetch = struct.pack(">hhih iiiib ih1s iiqi", 1, 4, 1, -1, -1, 0, 1, 1 << 21, 0, 1, 1, b"t", 1, 0, 0, 1 << 21)
    for _ in range(50):
        with socket.create_connection((host, int(port))) as reader:
            reader.sendall(struct.pack(">i", len(fetch)) + fetch)
        producer.send("t", b"").result()
"""

# Linux's value, because some Python builds do not define the constant.
TCP_NOTSENT_LOWAT = 25


@contextlib.contextmanager
def sockets_of(cluster: sl.Cluster) -> Iterator[dict[str, socket.socket]]:
    """Yield duplicates of the broker's listener, an accepted socket and a client socket."""
    host, port = cluster.bootstrap_servers.split(":")
    address = (host, int(port))
    found = {}
    with cluster.producer() as producer, contextlib.ExitStack() as stack:
        producer.send("t", b"").result()
        for path in list(Path("/proc/self/fd").iterdir()):
            with contextlib.suppress(OSError):
                if not path.is_socket():
                    continue
                sock = stack.enter_context(socket.fromfd(int(path.name), socket.AF_INET, socket.SOCK_STREAM))
                if sock.getsockname() == address:
                    found["listener" if sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN) else "accepted"] = sock
                elif sock.getpeername() == address:
                    found["client"] = sock
        yield found


def test_default_socket_options() -> None:
    with sl.Cluster() as cluster, sockets_of(cluster) as sockets, socket.socket() as untouched:
        for side in ("client", "accepted"):
            assert sockets[side].getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
            assert sockets[side].getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == 30
        assert sockets["accepted"].getsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT) == 128 << 10

        send_buffer = (socket.SOL_SOCKET, socket.SO_SNDBUF)
        assert sockets["listener"].getsockopt(*send_buffer) == untouched.getsockopt(*send_buffer)
        # A listener reports its backlog in the `tcpi_sacked` field.
        [backlog] = struct.unpack("28xI", sockets["listener"].getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 32))
        assert backlog == int(Path("/proc/sys/net/core/somaxconn").read_text())


def test_a_configured_send_buffer_is_applied() -> None:
    with sl.Cluster(socket_send_buffer_bytes=102_400) as cluster, sockets_of(cluster) as sockets:
        assert sockets["accepted"].getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF) == 2 * 102_400


def test_a_disconnecting_reader_raises_no_sigpipe(tmp_path: Path) -> None:
    subprocess.run([sys.executable, "-c", DISCONNECTING_READERS, tmp_path], check=True, timeout=60)


def test_async_buffer_exhaustion_error_suggests_awaiting_deliveries() -> None:
    async def flood(cluster: sl.Cluster) -> None:
        async with cluster.async_producer(buffer_memory=100_000) as producer:
            await asyncio.gather(*[producer.send("t", bytes(30_000)) for _ in range(1000)])

    with sl.Cluster() as cluster:
        cluster.brokers[0].delay_requests("Produce", 0.05)
        with pytest.raises(sl.errors.BufferExhaustedError, match="await earlier deliveries"):
            asyncio.run(flood(cluster))
