"""`open_cluster`: one broker per data directory, shared by all callers on this machine."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from strandline._base.arguments import convert
from strandline._strandline import Client, Cluster

if TYPE_CHECKING:
    from strandline.typing import PathName


def open_cluster(directory: PathName) -> Client:
    """Start a broker on a data directory, or connect to the broker that already owns it.

    You can call this repeatedly and concurrently, from any process on this machine. A broker that it
    starts includes a schema registry, and runs until its process exits or closes its last client from
    this function. The next client that needs the broker then restarts it in its own process, so
    producers, consumers, scans and streams in other processes continue. If that takeover fails, or
    the directory is moved or deleted, they raise `ClusterFailedError` with the cause.

    A new directory is private to your OS user. On Linux, its broker also rejects other users' connections.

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
    return Cluster._open_shared(Path(name).resolve())
