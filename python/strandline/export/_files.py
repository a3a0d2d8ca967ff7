"""A local directory or object store prefix in which files are created atomically.

Crash: an object store exposes an object only once its upload is complete. On Linux, a file has no name until it has
been fsynced. On other systems it has a hidden temporary name until then; a kill leaves that file behind, and the
retried micro-batch removes it.
"""

from __future__ import annotations

import os
import re
import unicodedata
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from strandline._strandline import NativeObjects
from strandline.export._durable import create_directory, sync_descriptor, sync_directory

if TYPE_CHECKING:
    from strandline.export._specs import ExportSpec

# Enough of a Parquet file's end to include its writer's name, which only a few bytes per column follow.
_FOOTER_BYTES = 1 << 16


class Files(Protocol):
    """A directory. File names are relative to it, and use `/` as the separator."""

    def names(self) -> list[str]:
        """List the files in the directory, recursively."""

    def put(self, name: str, content: bytes) -> None:
        """Store a file. If it already exists, either the old or the new content is kept."""

    def delete(self, name: str) -> None:
        """Delete a file."""


def files_of(spec: ExportSpec) -> Files:
    """Return the export's target directory, without sending a request."""
    return NativeObjects(spec.target, spec.storage_options) if spec.is_in_cloud else LocalFiles(Path(spec.target))


class LocalFiles:
    """A local directory."""

    def __init__(self, root: Path) -> None:
        """Store the root path. The directory is created when the first file is written."""
        self._root = root
        # The paths that are known to exist with exactly this spelling. On Windows, `Path` objects ignore case.
        self._case_checked_paths: set[str] = set()

    def names(self) -> list[str]:
        """List the files in the directory, recursively."""

        def fail(error: OSError) -> None:
            if not isinstance(error, FileNotFoundError):
                raise error

        names = []
        for directory, _, files in os.walk(self._root, onerror=fail):
            relative = Path(directory).relative_to(self._root)
            names += [(relative / name).as_posix() for name in files]
        return names

    def put(self, name: str, content: bytes) -> None:
        """Store a file, and fsync both the file and its directory entry."""
        path = self._root / name
        self._check_spelling(name)
        if os.path.lexists(path) and not self.is_parquet(name):
            raise ValueError(f"the export needs the name {path}, but did not create that file: move it elsewhere")

        create_directory(path.parent)
        if not _has_linked(path, content):
            _write_hidden(path, content)
        sync_directory(path.parent)

    def is_parquet(self, name: str) -> bool:
        """Return whether `name` is a regular Parquet file that pyarrow has written, as an export's files are."""
        path = self._root / name
        if path.is_symlink() or not path.is_file():
            return False
        with suppress(FileNotFoundError), path.open("rb") as file:
            size = file.seek(0, os.SEEK_END)
            file.seek(max(0, size - _FOOTER_BYTES))
            footer = file.read()
            return footer.endswith(b"PAR1") and b"parquet-cpp-arrow" in footer
        return False

    def _check_spelling(self, name: str) -> None:
        """Raise if the volume would resolve `name` to an existing path that is spelled differently."""
        path = self._root
        for part in name.split("/"):
            path /= part
            if not path.exists():
                return
            if str(path) not in self._case_checked_paths:
                self._case_checked_paths.update(str(path.parent / entry) for entry in os.listdir(path.parent))

            # HFS+ lists every name in its decomposed form.
            decomposed = path.with_name(unicodedata.normalize("NFD", part))
            if self._case_checked_paths.isdisjoint((str(path), str(decomposed))):
                raise ValueError(
                    f"{path} would be merged with a name that differs only in case, because this volume ignores case: "
                    "export to a case-sensitive volume, or partition by another column"
                )

    def delete(self, name: str) -> None:
        """Delete a file, and any parent directories that become empty."""
        (self._root / name).unlink(missing_ok=True)
        with suppress(OSError):
            for directory in list(Path(name).parents)[:-1]:
                (self._root / directory).rmdir()


def _has_linked(path: Path, content: bytes) -> bool:
    """Write an unnamed `O_TMPFILE` file and link it at `path`. Return `False` if that is not supported."""
    try:
        descriptor = os.open(path.parent, os.O_WRONLY | os.O_TMPFILE, 0o666)
    except AttributeError, OSError:
        return False

    with os.fdopen(descriptor, "wb") as file:
        file.write(content)
        file.flush()
        sync_descriptor(descriptor)
        try:
            # Passing `src_dir_fd` makes Python follow the /proc symlink. The descriptor is unused, as the path is
            # absolute.
            os.link(f"/proc/self/fd/{descriptor}", path, src_dir_fd=descriptor, follow_symlinks=True)
        except OSError as error:
            # An existing file counts as success, because a repeated micro-batch writes the same rows.
            return isinstance(error, FileExistsError)
    return True


def _write_hidden(path: Path, content: bytes) -> None:
    """Write a hidden file, which readers skip, and rename it. A superseded process may be writing the same file."""
    hidden = path.with_name(f".{path.name}.{os.getpid()}.part")
    try:
        with hidden.open("wb") as file:
            file.write(content)
            file.flush()
            sync_descriptor(file.fileno())
        hidden.replace(path)
    finally:
        for leftover in path.parent.glob(f".{path.name}.*.part"):
            if re.fullmatch(r"\.\d+", leftover.suffixes[-2]):
                leftover.unlink(missing_ok=True)
