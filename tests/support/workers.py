"""A Dask distributed cluster with three worker processes on the loopback interface."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pyarrow as pa
from distributed import Client, LocalCluster

import strandline as sl

#: Without an address, even a scheduler that has no dashboard listens on port 8787, where concurrent tests collide.
ANY_PORT = "127.0.0.1:0"


@contextmanager
def three_workers() -> Iterator[Any]:
    """Start the workers, yield a client, and stop them."""
    with (
        LocalCluster(n_workers=3, threads_per_worker=1, host="127.0.0.1", dashboard_address=ANY_PORT) as workers,
        Client(workers) as client,
    ):
        yield client


def read_by_workers(client: Any, parts: list[sl.Scan]) -> tuple[set[int], list[pa.Table]]:
    """Distribute scan splits across the workers, and return the workers' process ids and the tables."""

    def read(part: sl.Scan) -> tuple[int, pa.Table]:
        return os.getpid(), part.to_pyarrow()

    # Pin each split to a worker, because otherwise one fast worker might read them all.
    names = sorted(client.scheduler_info()["workers"])
    futures = [client.submit(read, part, workers=[names[n % len(names)]]) for n, part in enumerate(parts)]
    found = client.gather(futures)
    return {process for process, _ in found}, [table for _, table in found]
