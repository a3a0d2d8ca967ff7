"""A folder on this machine or in a cloud, in which a file appears whole or not at all.

Crash: a cloud shows an object only when its upload is complete. On Linux a file has no name until it is synced. On
other systems it has a hidden name until then, which a kill leaves behind and the repeated step removes.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from strandline._strandline import NativeObjects

if TYPE_CHECKING:
    from strandline.export._specs import ExportSpec


class Files(Protocol):
    """A folder. Names are relative to it, with `/` between their parts."""

    def names(self) -> list[str]:
        """Return the names of the files in the folder and below it."""

    def put(self, name: str, content: bytes) -> None:
        """Store a file. If it exists, either of the two stays."""

    def delete(self, name: str) -> None:
        """Delete a file."""


def files_of(spec: ExportSpec) -> Files:
    """Return the folder of an export; sends no request."""
    return NativeObjects(spec.target, spec.storage_options) if spec.is_in_cloud else LocalFiles(Path(spec.target))


class LocalFiles:
    """A folder on this machine."""

    def __init__(self, root: Path) -> None:
        """Create it; the folder itself is created with its first file."""
        self._root = root

    def names(self) -> list[str]:
        """Return the names of the files in the folder and below it."""

        def fail(error: OSError) -> None:
            if not isinstance(error, FileNotFoundError):
                raise error

        names = []
        for directory, _, files in os.walk(self._root, onerror=fail):
            relative = Path(directory).relative_to(self._root)
            names += [(relative / name).as_posix() for name in files]
        return names

    def put(self, name: str, content: bytes) -> None:
        """Store a file, and sync it and its name."""
        path = self._root / name
        _create_directory(path.parent)
        if not _has_linked(path, content):
            _write_hidden(path, content)
        _sync_directory(path.parent)

    def delete(self, name: str) -> None:
        """Delete a file, and the folders that it leaves empty."""
        (self._root / name).unlink(missing_ok=True)
        with suppress(OSError):
            for directory in list(Path(name).parents)[:-1]:
                (self._root / directory).rmdir()


def _create_directory(directory: Path) -> None:
    if not directory.is_dir():
        _create_directory(directory.parent)
        directory.mkdir(exist_ok=True)
        _sync_directory(directory.parent)


def _sync_directory(directory: Path) -> None:
    # Windows cannot open a folder, and needs no sync of it.
    if os.name != "nt":
        descriptor = os.open(directory, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


def _has_linked(path: Path, content: bytes) -> bool:
    """Write a file without a name, and then name it. Return `False` if the system or the file system cannot do that."""
    try:
        descriptor = os.open(path.parent, os.O_WRONLY | os.O_TMPFILE, 0o666)
    except (AttributeError, OSError):
        return False
    with os.fdopen(descriptor, "wb") as file:
        file.write(content)
        file.flush()
        os.fsync(descriptor)
        try:
            # With a descriptor of a folder, Python follows the link in /proc. The absolute path ignores that folder.
            os.link(f"/proc/self/fd/{descriptor}", path, src_dir_fd=descriptor, follow_symlinks=True)
        except OSError as error:
            return isinstance(error, FileExistsError)
    return True


def _write_hidden(path: Path, content: bytes) -> None:
    """Write a file under a name that readers skip, and then rename it. A replaced process may write the same file."""
    hidden = path.with_name(f".{path.name}.{os.getpid()}.part")
    try:
        with hidden.open("wb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        hidden.replace(path)
    finally:
        for leftover in path.parent.glob(f".{path.name}.*.part"):
            leftover.unlink(missing_ok=True)
