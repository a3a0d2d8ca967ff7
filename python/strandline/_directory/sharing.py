"""`open_cluster`: one broker per data directory, shared by all callers on this machine."""

from __future__ import annotations

import socket
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from strandline._base.arguments import convert
from strandline._base.clock import monotonic
from strandline._base.system import after_fork, locked
from strandline._strandline import Client, Cluster
from strandline.errors import KafkaStorageError, RequestTimedOutError

if TYPE_CHECKING:
    from strandline.typing import PathName

# Held during a call, so that no caller sees a broker that another caller is still configuring.
_OPEN_LOCK = ".open.lock"
# Exists from before a new directory's first startup until its retention setting is stored.
_UNCONFIGURED = ".unconfigured"
# How long to wait for a broker that is starting or stopping, in seconds.
_TIMEOUT = 60.0
_POLL = 0.05

# The brokers that this process started. They outlive clients that are garbage collected.
_started: dict[Path, Cluster] = {}
after_fork(_started.clear)


def open_cluster(directory: PathName) -> Client:
    """Start a broker on a data directory, or connect to the broker that already owns it.

    You can call this repeatedly and concurrently, from any process on this machine. A broker that it
    starts includes a schema registry, and runs until its process exits or closes its last client from
    this function. Other processes' clients then raise `ClusterFailedError`: call `open_cluster` again.

    A new directory keeps records forever, unless a topic sets its own retention. This setting is stored
    in the directory, so it also applies to `Cluster` and `strandline serve`.

    Parameters
    ----------
    directory : str or path-like
        Local data directory. It is created if it does not exist.

    Returns
    -------
    Client
        A new client of the directory's broker.

    Raises
    ------
    ValueError
        If `directory` is a URL.
    InvalidRequestError
        If the running broker requires TLS or SASL.
    RequestTimedOutError
        If another process has locked the directory, and its broker cannot be reached within a minute.

    Examples
    --------
    >>> import tempfile, strandline as sl
    >>> with tempfile.TemporaryDirectory() as directory:
    ...     with sl.open_cluster(directory) as first, sl.open_cluster(directory) as second:
    ...         _ = first.create_topic("orders")
    ...         second.topics()
    ['orders']
    """
    name = convert.path("directory", directory)
    if "://" in name:
        raise ValueError("directory is a URL: pass a local directory, or use Cluster(url) for object storage")
    path = Path(name).resolve()
    path.mkdir(parents=True, exist_ok=True)

    deadline = monotonic() + _TIMEOUT
    while True:
        with locked(path / _OPEN_LOCK):
            client = _try_open(path)
        if client is not None:
            return client
        if monotonic() > deadline:
            raise RequestTimedOutError(
                f"{path} is locked by process {Cluster._lock_holder(path) or '(unknown)'}, but no broker was "
                f"reachable within {_TIMEOUT:g} s: stop that process and its children, or pass its address to connect()"
            )
        time.sleep(_POLL)


def _try_open(path: Path) -> Client | None:
    """Return a client, or `None` while the directory's broker is starting or stopping."""
    # A cluster of several brokers has one subdirectory for each.
    in_use = [log_dir for log_dir in (path, *sorted(path.glob("broker-*"))) if Cluster._lock_holder(log_dir)]
    if not in_use:
        return _start(path)

    client = Cluster._connect_to_owner(in_use[0])
    if client is None:
        return None
    own = _started.get(path)
    if own is not None and own.bootstrap_servers == client.bootstrap_servers:
        return own._share()
    return client if _is_listening(client.bootstrap_servers) else None


def _is_listening(address: str) -> bool:
    host, _, port = address.rpartition(":")
    try:
        socket.create_connection((host.strip("[]"), int(port)), timeout=5).close()
    except OSError:
        return False
    return True


def _start(path: Path) -> Client | None:
    if previous := _started.pop(path, None):
        # It is still running if its directory was deleted, and must not write to the new one.
        with suppress(KafkaStorageError):
            previous.close()

    brokers = len(list(path.glob("broker-*/meta.properties")))
    marker = path / _UNCONFIGURED
    if not brokers and not (path / "meta.properties").exists():
        marker.touch()
    try:
        cluster = Cluster(path, brokers=max(brokers, 1), schema_registry=True)
    except KafkaStorageError:
        # A client that checks for its broker holds the lock for an instant, and `serve` may have started meanwhile.
        time.sleep(_POLL)
        if Cluster._lock_holder(path):
            return None
        cluster = Cluster(path, brokers=max(brokers, 1), schema_registry=True)

    try:
        if marker.exists():
            cluster.admin().alter_configs(all_brokers=True, set={"log.retention.ms": -1})
            marker.unlink()
    except BaseException:
        cluster.close()
        raise
    _started[path] = cluster
    return cluster._share()
