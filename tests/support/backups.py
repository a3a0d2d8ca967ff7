"""What the tests of backups share: clusters with one object store, and the command line."""

from __future__ import annotations

import datetime as dt
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

from pyiceberg.catalog import load_catalog

import strandline as sl

BINARY = os.environ.get("STRANDLINE_BIN") or str(Path(sys.executable).parent / "strandline")
#: Records leave the brokers after a minute, so small ones fill the store.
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
    """Run a command, which must succeed if `check` is set."""
    done = subprocess.run([BINARY, *map(str, arguments)], capture_output=True, text=True, check=False)
    assert not check or done.returncode == 0, done.stderr
    return done


def tier(cluster: sl.Cluster) -> None:
    """Let the time pass in which all records are copied to the store, and leave the brokers."""
    for _ in range(4):
        cluster.clock.advance("6m")


def work(cluster: sl.Cluster, topic: str, count: int) -> list[tuple[int, bytes | None]]:
    """Let the share group `workers` accept its waiting jobs, which must be so many. Return their offsets and values."""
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
    """Return a timestamp as an argument of `--as-of`."""
    moment = dt.datetime(1970, 1, 1, tzinfo=dt.timezone.utc) + dt.timedelta(milliseconds=timestamp)
    return moment.isoformat(timespec="milliseconds")


def table(cluster: sl.Cluster, name: str) -> Any:
    """Return the rows of a topic's Iceberg table as a `pyarrow.Table`."""
    catalog = load_catalog("topics", type="rest", uri=cluster.iceberg_catalog_url.split(",")[0])
    return catalog.load_table(f"topics.{name}").scan().to_arrow()


def segments(store: Path) -> set[Path]:
    """Return the objects of remote segments."""
    return {path for path in store.glob("*/*/*/0*") if path.is_file()}
