"""Removes the gauges of dead processes from `PROMETHEUS_MULTIPROC_DIR`.

`prometheus_client` leaves that to a hook in the server, which uvicorn does not have. Instead, each publishing process
holds a lock file, which the operating system releases however the process ends. Unlike a process ID, a lock cannot be
mistaken for a zombie or for an unrelated process.
"""

from __future__ import annotations

import os
import re
import sys
from contextlib import suppress
from pathlib import Path

from prometheus_client import multiprocess

if sys.platform != "win32":
    import fcntl

_LOCK_FILE = re.compile(r"strandline_(\d+)\.lock")


class ProcessLock:
    """Marks this process as alive until it ends, and cleans up after those that have ended."""

    def __init__(self, directory: Path) -> None:
        """Create and lock this process's file. A forked child does not inherit the lock."""
        self._directory = directory
        self._path = directory / f"strandline_{os.getpid()}.lock"
        # The processes that the previous call of `remove_dead_gauges` found dead.
        self._dead_pids: set[int] = set()
        _hold(self._path)

    def remove_dead_gauges(self) -> None:
        """Remove the live gauges of the processes that were already dead in the previous call.

        The delay lets a gunicorn `child_exit` hook go first. That hook fails if a file vanishes while it runs.
        """
        dead_pids = set()
        for name in os.listdir(self._directory):
            path = self._directory / name
            match = _LOCK_FILE.fullmatch(name)
            # Closing any descriptor of this process's own file would release its lock.
            if match is None or path == self._path:
                continue

            pid = int(match[1])
            # The other live processes remove the same files.
            with suppress(FileNotFoundError):
                if _is_held(path):
                    continue
                dead_pids.add(pid)
                if pid in self._dead_pids:
                    multiprocess.mark_process_dead(pid, str(self._directory))  # type: ignore[no-untyped-call]
                    path.unlink()
        self._dead_pids = dead_pids


def _hold(path: Path) -> None:
    """Create a file, and hold it for the life of this process."""
    if sys.platform == "win32":
        os.open(path, os.O_RDWR | os.O_CREAT, 0o666)
        return

    # The file gets its name only once it is locked, because an unlocked file means a dead process.
    pending = path.with_suffix(".pending")
    descriptor = os.open(pending, os.O_RDWR | os.O_CREAT, 0o666)
    try:
        fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        pending.replace(path)
    except OSError:
        os.close(descriptor)
        raise


def _is_held(path: Path) -> bool:
    """Return whether another process holds a file."""
    try:
        if sys.platform == "win32":
            # Windows cannot rename an open file.
            path.rename(path)
        else:
            with path.open("rb") as file:
                fcntl.lockf(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError, PermissionError:
        return True
    return False
