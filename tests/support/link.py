"""A loopback proxy in front of one broker. It counts requests and bytes, and can add latency and limit bandwidth."""

import queue
import socket
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

import strandline as sl

from .brokers import free_port

FETCH, LIST_OFFSETS = 1, 2


class Link:
    """The proxy. The broker must listen on `broker_port` and advertise `address`."""

    def __init__(self) -> None:
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.broker_port = free_port()
        #: The round-trip time in seconds, and the download rate in bytes per second.
        self.latency = 0.0
        self.rate = float("inf")
        #: Called before each chunk of a response is forwarded.
        self.on_download: Callable[[], object] = lambda: None
        #: Request counts by API key.
        self.requests: Counter[int] = Counter()
        self.downloaded = 0
        #: The peak and current numbers of requests awaiting a response.
        self.peak_in_flight = 0
        self.in_flight = 0
        self._busy_until = 0.0
        self._lock = threading.Lock()
        self._sockets = [self._listener]
        threading.Thread(target=self._accept, daemon=True).start()

    def reset(self) -> None:
        """Reset the counters."""
        with self._lock:
            self.requests.clear()
            self.downloaded = self.peak_in_flight = 0

    def close(self) -> None:
        """Close the listener and all connections."""
        for connection in self._sockets:
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)
            connection.close()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                self._sockets.append(client)
                threading.Thread(target=self._serve, args=[client], daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        """Forward the requests of one connection."""
        # The earliest delivery time of each pending response. `None` marks the end of the connection.
        due: queue.SimpleQueue[float | None] = queue.SimpleQueue()
        with suppress(OSError), client, socket.create_connection(("127.0.0.1", self.broker_port)) as broker:
            for end in (client, broker):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            threading.Thread(target=self._respond, args=[broker, client, due], daemon=True).start()
            while frame := _read_frame(client):
                with self._lock:
                    self.requests[int.from_bytes(frame[4:6], "big")] += 1
                    self.in_flight += 1
                    self.peak_in_flight = max(self.peak_in_flight, self.in_flight)
                due.put(time.monotonic() + self.latency)
                broker.sendall(frame)
        due.put(None)

    def _respond(self, broker: socket.socket, client: socket.socket, due: queue.SimpleQueue[float | None]) -> None:
        for earliest in iter(due.get, None):
            with suppress(OSError):
                frame = memoryview(_read_frame(broker))
                if not frame:
                    client.shutdown(socket.SHUT_RDWR)
                time.sleep(max(0, earliest - time.monotonic()))
                piece_bytes = int(min(1 << 20, self.rate / 20))
                for start in range(0, len(frame), piece_bytes):
                    self._download(client, frame[start : start + piece_bytes])
            with self._lock:
                self.in_flight -= 1

    def _download(self, client: socket.socket, piece: memoryview) -> None:
        with self._lock:
            self.downloaded += len(piece)
            arrival = self._busy_until = max(self._busy_until, time.monotonic()) + len(piece) / self.rate
        self.on_download()
        time.sleep(max(0, arrival - time.monotonic()))
        client.sendall(piece)


def _read_frame(source: socket.socket) -> bytearray:
    """Read one request or response, including its length prefix. Return no bytes at the end of the stream."""
    frame = bytearray()
    size = 4
    while len(frame) < size:
        if not (piece := source.recv(size - len(frame))):
            return bytearray()
        frame += piece
        if len(frame) == 4:
            size += int.from_bytes(frame, "big")
    return frame


@contextmanager
def linked_cluster(**options: Any) -> Iterator[tuple[sl.Cluster, Link]]:
    """Start a broker whose clients all connect through a `Link`."""
    link = Link()
    try:
        listen = f"127.0.0.1:{link.broker_port}"
        with sl.Cluster(listen=listen, advertised_listeners=f"PLAINTEXT://{link.address}", **options) as cluster:
            yield cluster, link
    finally:
        link.close()
