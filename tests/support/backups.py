"""Helpers for the backup tests: clusters that share an object store, and the CLI."""

from __future__ import annotations

import datetime as dt
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import strandline as sl

BINARY = os.environ.get("STRANDLINE_BIN") or str(Path(sys.executable).parent / "strandline")
#: Local retention is one minute, so even a few small records end up only in the object store.
TIERED = {"remote.storage.enable": True, "local.retention.ms": 60_000, "retention.ms": -1}


def settings(store: Path) -> dict[str, Any]:
    """Return the settings of a cluster with a manual clock, tiered storage and tables."""
    return {
        "clock": "manual",
        "remote_log_storage_system_enable": True,
        "object_store_url": str(store),
        "iceberg": True,
    }


def run(*arguments: object, check: bool = True) -> subprocess.CompletedProcess[str]:
    """Run a `strandline` command, and assert that it succeeds if `check` is set."""
    done = subprocess.run([BINARY, *map(str, arguments)], capture_output=True, text=True, check=False)
    assert not check or done.returncode == 0, done.stderr
    return done


def tier(cluster: sl.Cluster) -> None:
    """Advance the clock until all records are uploaded to the store and deleted from the brokers."""
    for _ in range(4):
        cluster.clock.advance("6m")


def work(cluster: sl.Cluster, topic: str, count: int) -> list[tuple[int, bytes | None]]:
    """Accept exactly `count` pending jobs in the share group `workers`, and return their offsets and values."""
    done = []
    with cluster.queue(topic, group_id="workers") as queue:
        for _ in range(count):
            job = queue.next(timeout=60)
            assert job is not None
            done.append((job.offset, job.value))
            job.accept()
        while queue.counts.accepted < count:
            assert queue.next(timeout=0.01) is None, done
    return done


def cluster_id(cluster: sl.Cluster) -> str:
    return str(cluster.admin().describe_cluster().cluster_id)


def iso(timestamp: int) -> str:
    """Format a timestamp in milliseconds as an `--as-of` argument."""
    moment = dt.datetime(1970, 1, 1, tzinfo=dt.UTC) + dt.timedelta(milliseconds=timestamp)
    return moment.isoformat(timespec="milliseconds")


def table(cluster: sl.Cluster, name: str) -> Any:
    """Return the rows of a topic's Iceberg table as a `pyarrow.Table`."""
    # Imported here because PyIceberg has no build for the latest Python, on which the client tests use this module.
    from pyiceberg.catalog import load_catalog

    catalog = load_catalog("topics", type="rest", uri=cluster.iceberg_catalog_url.split(",")[0])
    return catalog.load_table(f"topics.{name}").scan().to_arrow()


def segments(store: Path) -> set[Path]:
    """Return the paths of the remote segment objects in the store."""
    return {path for path in store.glob("*/*/*/0*") if path.is_file()}
