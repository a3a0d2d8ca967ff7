"""Runs SeaweedFS, an S3-compatible server, on the loopback interface."""

import contextlib
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from .brokers import Missing, tail
from .waiting import until

#: Installed by `make test-peers`.
WEED = Path(sys.prefix) / ".seaweedfs" / "bin" / "weed"
#: The access key IDs that the server accepts. Each secret key is its ID repeated twice.
FIRST_KEY, SECOND_KEY = "test", "next"
#: Each server's gRPC port is this far above its HTTP port.
GRPC_PORT_OFFSET = 10_000


@dataclass(frozen=True)
class Seaweed:
    """A running server."""

    #: The URL of the S3 endpoint.
    endpoint: str
    #: The URL of the Iceberg catalog, which serves the warehouse `s3://warehouse`.
    catalog: str

    def options(self, key: str = FIRST_KEY) -> dict[str, str]:
        """Return the object store options for brokers and scans."""
        keys = {"aws_access_key_id": key, "aws_secret_access_key": key * 2}
        return {**keys, "aws_endpoint": self.endpoint, "aws_region": "us-east-1"}

    def await_conditional_writes(self) -> None:
        """Wait until conditional writes work. They hang for the first 15 s, longer than a broker's startup timeout."""
        import strandline as sl

        def starts() -> bool:
            with contextlib.suppress(sl.errors.KafkaStorageError):
                sl.Cluster("s3://bucket/first", object_store_options=as_config(self.options())).close()
                return True
            return False

        until("a broker starts on SeaweedFS", starts, 180)

    def reader_options(self, key: str = FIRST_KEY) -> dict[str, str]:
        """Return the store options under Iceberg's property names."""
        keys = {"s3.access-key-id": key, "s3.secret-access-key": key * 2}
        return {**keys, "s3.endpoint": self.endpoint, "s3.region": "us-east-1"}


def as_config(options: dict[str, str]) -> str:
    """Format options as a comma-separated config value."""
    return ",".join(f"{name}={value}" for name, value in options.items())


def free_ports(count: int) -> list[int]:
    """Return free ports whose gRPC ports are also free."""
    ports: list[int] = []
    while len(ports) < count:
        with socket.socket() as one, socket.socket() as other:
            one.bind(("127.0.0.1", 0))
            port = one.getsockname()[1] - GRPC_PORT_OFFSET
            if port in ports or port < 10_000:
                continue
            with contextlib.suppress(OSError):
                other.bind(("127.0.0.1", port))
                ports.append(port)
    return ports


def is_open(port: int) -> bool:
    """Return whether a server listens on a port."""
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0


@contextlib.contextmanager
def seaweed(directory: Path) -> Iterator[Seaweed]:
    """Run the server with the bucket `bucket`."""
    weed = str(WEED) if WEED.exists() else shutil.which("weed")
    if weed is None:
        raise Missing("no SeaweedFS here: `make test-peers` installs it with micromamba")
    directory.mkdir(parents=True, exist_ok=True)
    master, volume, filer, s3, catalog = free_ports(5)
    command = [weed, "server", f"-dir={directory}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-s3", f"-s3.port={s3}"]
    command += [f"-master.port={master}", f"-volume.port={volume}", f"-filer.port={filer}"]
    command += [f"-s3.port.iceberg={catalog}", "-master.volumeSizeLimitMB=64", "-volume.max=400"]
    # Unless this address includes the gRPC port, SeaweedFS 4.18 reconnects to its own master in a busy loop.
    command += [f"-master.peers=127.0.0.1:{master}.{master + GRPC_PORT_OFFSET}"]
    environment = {**os.environ, "AWS_ACCESS_KEY_ID": FIRST_KEY, "AWS_SECRET_ACCESS_KEY": FIRST_KEY * 2}
    log = (directory / "log.txt").open("w")
    with log, subprocess.Popen(command, env=environment, stdout=log, stderr=log) as server:
        try:
            create = [weed, "shell", f"-master=127.0.0.1:{master}", f"-filer=127.0.0.1:{filer}"]
            commands = [
                "s3tables.bucket -create -name warehouse -account admin",
                f"s3.configure -user two -access_key {SECOND_KEY} -secret_key {SECOND_KEY * 2} -actions Admin -apply",
                "s3.bucket.create -name bucket",
                "s3.bucket.list\n",
            ]

            def has_bucket() -> bool:
                assert server.poll() is None, tail(directory / "log.txt")
                text = "\n".join(commands)
                done = subprocess.run(create, input=text, capture_output=True, text=True, timeout=120, check=False)
                return "  bucket" in done.stdout and is_open(s3)

            until("SeaweedFS has its bucket", has_bucket)
            yield Seaweed(f"http://127.0.0.1:{s3}", f"http://127.0.0.1:{catalog}")
        finally:
            # Kill the server: a clean stop takes ten seconds, and the data is discarded anyway.
            server.kill()
            server.wait(30)
