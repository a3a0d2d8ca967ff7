"""Fork hooks, file locks and threading rules, which differ between platforms."""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

if sys.platform == "win32":
    import msvcrt

    def after_fork(hook: Callable[[], None]) -> None:
        """Do nothing, because Windows has no fork."""

    @contextmanager
    def locked(path: Path) -> Iterator[None]:
        """Hold an exclusive file lock for the duration of the block, waiting until it is available."""
        with path.open("a") as file:
            while True:
                try:
                    msvcrt.locking(file.fileno(), msvcrt.LK_LOCK, 1)
                    break
                except OSError as error:
                    # Each call gives up after ten seconds.
                    if error.errno != errno.EDEADLOCK:
                        raise
            try:
                yield
            finally:
                msvcrt.locking(file.fileno(), msvcrt.LK_UNLCK, 1)

else:
    import fcntl

    def after_fork(hook: Callable[[], None]) -> None:
        """Register a function to run in the child after each fork."""
        os.register_at_fork(after_in_child=hook)

    @contextmanager
    def locked(path: Path) -> Iterator[None]:
        """Hold an exclusive file lock for the duration of the block, waiting until it is available."""
        with path.open("w") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            yield


def can_inspect_other_threads() -> bool:
    """Return whether another thread's frames can be read. Without the GIL, doing so can crash the interpreter."""
    return bool(getattr(sys, "_is_gil_enabled", lambda: True)())
