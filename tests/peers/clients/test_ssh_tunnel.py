"""A client reaches three brokers through the SOCKS5 proxy of `ssh -D`, on loopback."""

import os
import shutil
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

import strandline as sl
from support.brokers import Missing, free_port
from support.waiting import until

pytestmark = pytest.mark.peer


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.fixture(scope="module")
def tunnel(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, Path]]:
    """The address of the proxy, and the log of the SSH server, which `ssh` starts as its child."""
    sshd = shutil.which("sshd", path=os.pathsep.join([os.environ["PATH"], "/usr/sbin"]))
    if sshd is None or shutil.which("ssh") is None:
        raise Missing("OpenSSH is not installed: run make setup")
    if os.geteuid() == 0:
        # As root, sshd requires this directory, which only its service creates.
        Path("/run/sshd").mkdir(exist_ok=True)

    directory = tmp_path_factory.mktemp("ssh")
    key = directory / "key"
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
    config = directory / "sshd_config"
    config.write_text(f"HostKey {key}\nAuthorizedKeysFile {key}.pub\nStrictModes no\nUsePAM yes\nLogLevel DEBUG1\n")
    log = directory / "sshd.log"
    options = [
        f"ProxyCommand={sshd} -i -f {config} -E {log}",
        f"UserKnownHostsFile={directory / 'known_hosts'}",
        "StrictHostKeyChecking=no",
        "IdentitiesOnly=yes",
        "BatchMode=yes",
    ]
    port = free_port()
    command = ["ssh", "-N", "-F", "none", "-i", str(key), "-D", f"127.0.0.1:{port}"]
    with subprocess.Popen([*command, *(f"-o{option}" for option in options), "127.0.0.1"]) as ssh:
        try:
            until("ssh listens or exits", lambda: ssh.poll() is not None or is_listening(port))
            assert ssh.poll() is None, log.read_text()
            yield f"127.0.0.1:{port}", log
        finally:
            ssh.terminate()


def test_records_reach_three_brokers_through_ssh(tunnel: tuple[str, Path]) -> None:
    proxy, log = tunnel
    with sl.Cluster(brokers=3) as cluster:
        cluster.create_topic("orders", num_partitions=3, replication_factor=3)
        addresses = cluster.bootstrap_servers.split(",")
        ports = [address.rpartition(":")[2] for address in addresses]
        with sl.connect(f"localhost:{ports[0]}", socks5_proxy=proxy) as client:
            with client.producer() as producer:
                for partition in range(3):
                    producer.send("orders", str(partition), partition=partition)
            with client.consumer("orders", start="earliest", stop_at_end=True) as consumer:
                assert {message.value for message in consumer} == {b"0", b"1", b"2"}

    forwarded = log.read_text()
    assert f"target localhost port {ports[0]}" in forwarded
    for port in ports:
        assert f"target 127.0.0.1 port {port}" in forwarded


def test_error_blames_the_broker_when_ssh_cannot_connect(tunnel: tuple[str, Path]) -> None:
    proxy, _ = tunnel
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{closed.getsockname()[1]}"
        with (
            sl.Producer(address, socks5_proxy=proxy, max_block_ms=500) as producer,
            pytest.raises(sl.KafkaError, match=f"{address}: the SOCKS5 proxy {proxy} accepts connections, but"),
        ):
            producer.send("orders", "tea")
