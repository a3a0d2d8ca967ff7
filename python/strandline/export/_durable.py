"""Flushes an export's local files to disk."""

from __future__ import annotations

import json
import os
import sys
from contextlib import suppress
from typing import TYPE_CHECKING
from urllib.parse import unquote

if TYPE_CHECKING:
    from pathlib import Path


def sync_descriptor(descriptor: int) -> None:
    """Flush an open file or directory. On macOS, `fsync` alone leaves the data in the drive's cache."""
    if sys.platform == "darwin":
        import fcntl

        # Some file systems, such as network shares, support only `fsync`.
        with suppress(OSError):
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
            return
    os.fsync(descriptor)


def _sync_path(path: Path, flags: int) -> None:
    descriptor = os.open(path, flags)
    try:
        sync_descriptor(descriptor)
    finally:
        os.close(descriptor)


def sync_directory(directory: Path) -> None:
    """Flush a directory's entries. Windows cannot open a directory, and does not need to."""
    if os.name != "nt":
        _sync_path(directory, os.O_RDONLY)


def _sync_file(path: Path) -> None:
    _sync_path(path, os.O_RDWR if os.name == "nt" else os.O_RDONLY)


def create_directory(directory: Path) -> None:
    """Create a directory and its missing parents durably."""
    if not directory.is_dir():
        create_directory(directory.parent)
        directory.mkdir(exist_ok=True)
        sync_directory(directory.parent)


def sync_delta_commit(table: Path, version: int) -> None:
    """Flush a commit of a local Delta table and the data files that it adds, because deltalake never does.

    Crash: deltalake publishes a commit before it can be flushed. A power loss in between can leave the table's last
    commit without its data, so an export also calls this when it opens the table, and raises if a file is incomplete.
    """
    log = table / "_delta_log"
    commit = log / f"{version:020}.json"
    if not commit.exists():
        # Log retention has replaced the commit with a checkpoint.
        return

    data_files = _added_files(table, commit)
    for path, size in data_files.items():
        if not path.exists() or path.stat().st_size != size:
            raise ValueError(
                f"{path} is missing or incomplete, as after a power loss during the table's last commit: delete the "
                f"files in {log} whose names start with {version:020}, as well as _last_checkpoint, and run the export "
                "again"
            )
        _sync_file(path)

    directories = {table / parent for path in data_files for parent in path.relative_to(table).parents}
    for directory in directories | {table}:
        sync_directory(directory)

    for path in (commit, log / f"{version:020}.checkpoint.parquet", log / "_last_checkpoint"):
        with suppress(FileNotFoundError):
            _sync_file(path)
    sync_directory(log)


def _added_files(table: Path, commit: Path) -> dict[Path, int]:
    """Return the size of each data file in the table's directory that a commit adds."""
    sizes = {}
    for line in commit.read_text(encoding="utf-8").splitlines():
        action = json.loads(line) if line else {}
        added = action.get("add") or action.get("cdc")
        # A shallow clone refers to another table's files by their absolute URLs.
        if added is not None and ":/" not in added["path"] and not added["path"].startswith("/"):
            sizes[table / unquote(added["path"])] = added["size"]
    return sizes
