"""Measures the broker CPU time of a workload after its cost has stopped falling."""

import sys
import time
from contextlib import closing
from dataclasses import dataclass

from clusters import Cluster
from confluent_kafka.admin import AdminClient
from process import cpu_seconds, jit_seconds
from report import RUNS, Runs, collected
from workloads import WORKLOADS, Progress

from support.topics import at, create

#: A broker is warm when its cost fell by less than this fraction since the previous window ...
MAX_IMPROVEMENT = 0.05
#: ... and its JIT compiler threads used less than this fraction of a core.
MAX_JIT_CORES = 0.1
SEGMENT_BYTES = 512 << 20


@dataclass(frozen=True)
class Window:
    """The measurements for a few seconds of a workload."""

    #: The brokers' CPU time per record in microseconds, excluding JIT compilation.
    cost: float
    #: Records per second.
    rate: float
    #: The average number of cores that a broker uses for JIT compilation.
    jit_cores: float


def next_window(progress: Progress, pids: list[int], seconds: float) -> Window:
    """Run a workload for at least `seconds`. The measurement restarts after a preparation step."""
    cpu_before = sum(map(cpu_seconds, pids))
    jit_before = sum(map(jit_seconds, pids))
    start = time.monotonic()
    records = 0
    while (elapsed := time.monotonic() - start) < seconds or records == 0:
        if elapsed > seconds + 120:
            raise TimeoutError("the workload completed no record in two minutes")
        count = next(progress)
        if count is None:
            return next_window(progress, pids, seconds - (time.monotonic() - start))
        records += count

    cpu = sum(map(cpu_seconds, pids)) - cpu_before
    jit = sum(map(jit_seconds, pids)) - jit_before
    window = Window(1e6 * (cpu - jit) / records, records / elapsed, jit / elapsed / len(pids))
    print(f"  {window.cost:.3f} µs/record, {window.rate:,.0f} records/s, JIT {window.jit_cores:.0%}", file=sys.stderr)
    return window


def warm_up(progress: Progress, pids: list[int], seconds: float, limit: float) -> bool:
    """Run a workload until the brokers are warm. Return false if they are not warm after `limit` seconds."""
    deadline = time.monotonic() + limit
    previous = next_window(progress, pids, seconds)
    while time.monotonic() < deadline:
        current = next_window(progress, pids, seconds)
        if current.cost > (1 - MAX_IMPROVEMENT) * previous.cost and current.jit_cores < MAX_JIT_CORES:
            return True
        previous = current
    return False


def measure(cluster: Cluster, name: str, seconds: float, max_warm_up: float) -> Runs:
    """Return a workload's cost and rate in each window, the duration of its warm-up, and whether that timed out."""
    workload = WORKLOADS[name]
    retention = {"segment_bytes": str(SEGMENT_BYTES), "retention_bytes": str(workload.retention_bytes)}
    create(cluster.bootstrap, name, workload.partitions, replicas=len(cluster.pids), **retention)
    with closing(workload.run(cluster, name)) as progress:
        # The first step includes the clients' startup.
        next(progress)
        start = time.monotonic()
        is_warm = warm_up(progress, cluster.pids, seconds, max_warm_up)
        warm_up_figures = {"warm-up": time.monotonic() - start, "timed out": float(not is_warm)}
        windows = [next_window(progress, cluster.pids, seconds) for _ in range(RUNS)]

    admin = AdminClient(at(cluster.bootstrap))
    admin.delete_topics([name])[name].result(120)
    return collected([warm_up_figures, *map(vars, windows)])
