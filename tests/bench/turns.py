"""Compares an in-process operation with its peers by running them alternately."""

import resource
import statistics
import time
from collections.abc import Callable

from report import cell, collected, times

Work = Callable[[], object]
HEADS = ["Operation", "Elapsed (s)", "CPU (s)", "Best peer", "Peer CPU (s)", "CPU relative to peer"]
TURNS = 5


def cpu_time() -> float:
    """Return the CPU time of this process and of its children."""
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + children.ru_utime + children.ru_stime


def row(label: str, ours: Work, **peers: Work) -> list[str]:
    """Check that all variants return the same result, and compare ours with the peer that uses the least CPU."""
    works = {"ours": ours, **peers}
    results = [work() for work in works.values()]
    assert all(result == results[0] for result in results), results
    walls = collected()
    cpus = collected()
    for name, work in [*works.items()] * TURNS:
        wall, cpu = time.perf_counter(), cpu_time()
        work()
        walls[name].append(time.perf_counter() - wall)
        cpus[name].append(cpu_time() - cpu)
    peer = min(peers, key=lambda name: statistics.median(cpus[name]))
    return [label, cell(walls["ours"]), cell(cpus["ours"]), peer, cell(cpus[peer]), times(cpus["ours"], cpus[peer])]
