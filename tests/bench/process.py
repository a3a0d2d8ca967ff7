"""Resources of processes on Linux, and preparations for benchmarks: the file limit, and room on the disk."""

import os
import resource
from pathlib import Path

# Only larger files are deleted. There are many small ones, and ext4 is slow for minutes after they are deleted.
LARGE = 16 << 20


def user_and_system_seconds(pid: int) -> tuple[float, float]:
    """Return the user time and the system time of a process, in all its threads."""
    with open(f"/proc/{pid}/stat") as file:
        fields = file.read().rpartition(")")[2].split()
    return int(fields[11]) / os.sysconf("SC_CLK_TCK"), int(fields[12]) / os.sysconf("SC_CLK_TCK")


def cpu_seconds(pid: int) -> float:
    """Return the sum of these two."""
    return sum(user_and_system_seconds(pid))


def resident_mib(pid: int) -> float:
    """Return the resident memory of a process, including the pages of mapped files."""
    with open(f"/proc/{pid}/status") as file:
        fields = dict(line.split(":", 1) for line in file)
    return int(fields["VmRSS"].split()[0]) / 1024


def raise_file_limit() -> int:
    """Raise the limit of open files for this process and its children, and return it."""
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    for wanted in (1_000_000, 200_000, hard):
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, max(wanted, hard)))
        except (ValueError, OSError):
            continue
        return wanted
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]


def give_room(folder: Path) -> None:
    """Delete the large files of earlier measurements to free the disk."""
    for file in folder.rglob("*"):
        if file.is_file() and file.stat().st_blocks * 512 > LARGE:
            file.unlink()
