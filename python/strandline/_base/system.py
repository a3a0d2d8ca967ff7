"""What differs between Unix and Windows: forks, and locks of files."""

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
        """Wait until no other process has locked this file, and lock it for the block."""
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
        """Call a function in the child of each fork."""
        os.register_at_fork(after_in_child=hook)

    @contextmanager
    def locked(path: Path) -> Iterator[None]:
        """Wait until no other process has locked this file, and lock it for the block."""
        with path.open("w") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            yield
