"""Connections through a SOCKS5 proxy. `tests/peers/clients/test_ssh_tunnel.py` covers OpenSSH."""

import asyncio
import contextlib
import json
import pickle
import socket
import socketserver
import subprocess
import sys
import threading
from collections.abc import Iterator
from multiprocessing.connection import wait
from urllib.request import urlopen

import pytest

import strandline as sl
from support.brokers import strandline_binary

#: A name that only the proxy can resolve.
HIDDEN = "kafka.invalid"
SCHEMA = json.dumps({"type": "record", "name": "Order", "fields": [{"name": "id", "type": "long"}]})


class Proxy(socketserver.ThreadingTCPServer):
    """A SOCKS5 proxy that resolves every host to loopback, and requires a login."""

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Tunnel)
        self.address = f"127.0.0.1:{self.server_address[1]}"
        self.url = f"socks5://ada:p%40ss@{self.address}"
        self.destinations: list[tuple[str, int]] = []


class Tunnel(socketserver.BaseRequestHandler):
    server: Proxy

    def read(self, count: int) -> bytes:
        return bytes(self.request.recv(count, socket.MSG_WAITALL))

    def read_text(self) -> bytes:
        return self.read(self.read(1)[0])

    def log_in(self) -> bool:
        self.read(1)
        if 2 not in self.read_text():
            self.request.sendall(b"\x05\xff")
            return False
        self.request.sendall(b"\x05\x02")
        self.read(1)
        is_valid = (self.read_text(), self.read_text()) == (b"ada", b"p@ss")
        self.request.sendall(b"\x01\x00" if is_valid else b"\x01\x01")
        return is_valid

    def handle(self) -> None:
        if not self.log_in():
            return
        is_name = self.read(4)[3] == 3
        host = self.read_text().decode() if is_name else socket.inet_ntoa(self.read(4))
        port = int.from_bytes(self.read(2), "big")
        self.server.destinations.append((host, port))
        try:
            upstream = socket.create_connection(("127.0.0.1", port))
        except ConnectionRefusedError:
            self.request.sendall(b"\x05\x05\x00\x01" + bytes(6))
            return
        self.request.sendall(b"\x05\x00\x00\x03\x05proxy\x00\x00")
        with upstream, contextlib.suppress(ConnectionError):
            peers = {upstream: self.request, self.request: upstream}
            while True:
                source = wait(list(peers))[0]
                if not (data := source.recv(1 << 16)):
                    return
                peers[source].sendall(data)


@pytest.fixture
def proxy() -> Iterator[Proxy]:
    with Proxy() as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


@pytest.fixture
def closed_port() -> Iterator[int]:
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield reserved.getsockname()[1]


@pytest.fixture(scope="module")
def with_registry() -> Iterator[sl.Cluster]:
    with sl.Cluster(schema_registry=True) as cluster:
        yield cluster


def port_of(address: str | None) -> int:
    return int(str(address).rpartition(":")[2])


def hidden(address: str | None) -> str:
    return f"{HIDDEN}:{port_of(address)}"


def test_clients_and_registry_use_the_proxy(with_registry: sl.Cluster, proxy: Proxy) -> None:
    # The embedded registry accepts only its own names in the Host header.
    registry = f"http://localhost:{port_of(with_registry.schema_registry_url)}"
    with sl.connect(
        hidden(with_registry.bootstrap_servers), schema_registry=registry, socks5_proxy=proxy.url
    ) as client:
        with client.producer() as producer:
            producer.send("orders", {"id": 1}, schema=SCHEMA).result()

        async def consume() -> list[object]:
            async with client.async_consumer("orders", start="earliest", stop_at_end=True) as consumer:
                return [message.decode() async for message in consumer]

        assert asyncio.run(consume()) == [{"id": 1}]
        with pickle.loads(pickle.dumps(client)) as copy:
            assert copy.topic("orders").scan().to_pyarrow().num_rows == 1
        with client.console() as console, urlopen(f"{console.url}metrics") as response:
            assert b'topic="orders"' in response.read()

    broker_port = port_of(with_registry.bootstrap_servers)
    expected = {(HIDDEN, broker_port), ("127.0.0.1", broker_port), ("localhost", port_of(registry))}
    assert set(proxy.destinations) == expected


def test_pickled_message_never_bypasses_the_proxy(proxy: Proxy) -> None:
    with sl.Cluster(schema_registry=True) as cluster:
        with cluster.producer() as producer:
            producer.send("orders", {"id": 1}, schema=SCHEMA).result()
        options = {"schema_registry": cluster.schema_registry_url, "socks5_proxy": proxy.url}
        with sl.connect(cluster.bootstrap_servers, **options) as client:
            pickled = pickle.dumps(next(client.consumer("orders", start="earliest")))
            # The cluster's own client has the same registry URL, but no proxy.
            assert pickle.loads(pickled).decode() == {"id": 1}
            assert ("127.0.0.1", port_of(cluster.schema_registry_url)) in proxy.destinations

        program = "import pickle, sys; pickle.load(sys.stdin.buffer).decode()"
        worker = subprocess.run([sys.executable, "-c", program], input=pickled, capture_output=True, check=False)

    assert b"p@ss" not in pickled
    assert b"p%40ss" not in pickled
    assert f"the SOCKS5 proxy {proxy.address}" in worker.stderr.decode()


def test_command_line_uses_the_proxy(cluster: sl.Cluster, topic: sl.Topic, proxy: Proxy) -> None:
    options = ["-b", hidden(cluster.bootstrap_servers), "-X", f"socks5.proxy={proxy.url}"]
    listed = subprocess.run(
        [strandline_binary(), "topics", "list", *options], capture_output=True, text=True, check=True
    )
    assert topic.name in listed.stdout


def test_tls_verifies_the_name_of_the_broker(proxy: Proxy) -> None:
    with sl.Cluster(tls=True) as cluster:
        config = {**cluster.client_config(), "socks5.proxy": proxy.url}
        with sl.connect(config) as client:
            assert client.topics() == []
        assert proxy.destinations
        with (
            sl.connect(hidden(cluster.bootstrap_servers), config=config) as client,
            pytest.raises(sl.errors.TlsError, match=f"{HIDDEN}.*certificate"),
        ):
            client.topics()


def failure(address: str, proxy_url: str) -> str:
    """Return the error of a send through a proxy."""
    options = {"socks5.proxy": proxy_url, "max.block.ms": 400, "socket.connection.setup.timeout.ms": 150}
    with sl.Producer(address, config=options) as producer, pytest.raises(sl.KafkaError) as raised:
        producer.send("orders", "tea")
    return str(raised.value)


def test_error_blames_a_proxy_that_is_down(cluster: sl.Cluster, closed_port: int) -> None:
    error = failure(cluster.bootstrap_servers, f"ada:hush@127.0.0.1:{closed_port}")
    assert f"the SOCKS5 proxy 127.0.0.1:{closed_port} failed" in error
    assert "hush" not in error


def test_error_blames_a_proxy_that_does_not_respond(cluster: sl.Cluster) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        error = failure(cluster.bootstrap_servers, address)
    assert f"proxy {address} accepts connections, but did not connect to this address: no response" in error


def test_error_blames_a_broker_that_is_down(proxy: Proxy, closed_port: int) -> None:
    error = failure(f"{HIDDEN}:{closed_port}", proxy.url)
    assert f"{HIDDEN}:{closed_port}: the SOCKS5 proxy {proxy.address} accepts connections, but" in error
    assert "connection refused" in error


@pytest.mark.parametrize(("login", "reason"), [("", "requires a login"), ("ada:hush@", "rejected the username")])
def test_rejected_login_is_not_retried(cluster: sl.Cluster, proxy: Proxy, login: str, reason: str) -> None:
    with (
        sl.connect(cluster.bootstrap_servers, socks5_proxy=f"socks5://{login}{proxy.address}") as client,
        pytest.raises(sl.errors.SaslAuthenticationFailedError, match=f"proxy {proxy.address} {reason}") as raised,
    ):
        client.topics()
    assert "hush" not in str(raised.value)


@pytest.mark.parametrize("url", ["http://ada:hush@bastion:1", "socks5://ada:hush", "ada:hush@", f"a:{'hush' * 64}@b"])
def test_invalid_proxy_is_rejected_without_its_password(cluster: sl.Cluster, url: str) -> None:
    with pytest.raises(sl.KafkaError, match=r"socks5\.proxy .*expected socks5://HOST:PORT") as raised:
        sl.connect(cluster.bootstrap_servers, socks5_proxy=url)
    assert "hush" not in str(raised.value)
