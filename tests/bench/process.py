"""Reads the CPU time and memory usage of Linux processes."""

import contextlib
import os
import time
from pathlib import Path


def cpu_seconds(pid: int) -> float:
    """Return the total user and system CPU time of all threads of a process."""
    # The clock ID that clock_getcpuclockid(3) returns on Linux. It is more precise than the ticks in /proc.
    return time.clock_gettime(~pid << 3 | 2)


def jit_seconds(pid: int) -> float:
    """Return the CPU time of a JVM's JIT compiler threads, or 0 for another process."""
    ticks = 0
    for thread in Path(f"/proc/{pid}/task").iterdir():
        # Other threads may exit at any time.
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            name, _, fields = (thread / "stat").read_text().rpartition(")")
            if "CompilerThre" in name:
                ticks += sum(map(int, fields.split()[11:13]))
    return ticks / os.sysconf("SC_CLK_TCK")


def _status_mib(pid: int, field: str) -> float:
    with open(f"/proc/{pid}/status") as file:
        fields = dict(line.split(":", 1) for line in file)
    return int(fields[field].split()[0]) / 1024


def resident_mib(pid: int) -> float:
    """Return the resident memory of a process, including the pages of mapped files."""
    return _status_mib(pid, "VmRSS")


def peak_resident_mib(pid: int) -> float:
    """Return the highest resident memory of a process since it started, or since `reset_peak_resident`."""
    return _status_mib(pid, "VmHWM")


def reset_peak_resident(pid: int) -> None:
    """Reset the peak resident memory of a process to its current resident memory."""
    Path(f"/proc/{pid}/clear_refs").write_text("5")


def stolen_seconds() -> float:
    """Return the CPU steal time per core: how long the hypervisor kept this virtual machine waiting."""
    with open("/proc/stat") as file:
        ticks = int(file.readline().split()[8])
    return ticks / os.sysconf("SC_CLK_TCK") / (os.cpu_count() or 1)
