"""Flushes an export's local files to disk."""

from __future__ import annotations

import json
import os
import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Any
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
            raise _incomplete_error(path, commit)
        _sync_file(path)

    directories = {table / parent for path in data_files for parent in path.relative_to(table).parents}
    for directory in directories | {table}:
        sync_directory(directory)

    for path in (commit, log / f"{version:020}.checkpoint.parquet", log / "_last_checkpoint"):
        with suppress(FileNotFoundError):
            _sync_file(path)
    sync_directory(log)


def check_delta_log(table: Path) -> None:
    """Raise if a power loss has torn the last entry of a local Delta table's log, which deltalake then cannot open."""
    commit = max((table / "_delta_log").glob("[0-9]" * 20 + ".json"), default=None)
    if commit is None:
        return

    try:
        actions = _actions(commit)
    except ValueError as error:
        raise _incomplete_error(commit, commit) from error
    if not actions:
        raise _incomplete_error(commit, commit)

    checkpoint = commit.with_suffix(".checkpoint.parquet")
    if checkpoint.exists() and not checkpoint.read_bytes().endswith(b"PAR1"):
        raise _incomplete_error(checkpoint, commit)


def _incomplete_error(path: Path, commit: Path) -> ValueError:
    return ValueError(
        f"{path} is missing or incomplete, as after a power loss during the table's last commit: delete the files in "
        f"{commit.parent} whose names start with {commit.stem}, as well as _last_checkpoint, and run the export again"
    )


def _actions(commit: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in commit.read_bytes().splitlines() if line]


def _added_files(table: Path, commit: Path) -> dict[Path, int]:
    """Return the size of each data file in the table's directory that a commit adds."""
    sizes = {}
    for action in _actions(commit):
        added = action.get("add") or action.get("cdc")
        # A shallow clone refers to another table's files by their absolute URLs.
        if added is not None and ":/" not in added["path"] and not added["path"].startswith("/"):
            sizes[table / unquote(added["path"])] = added["size"]
    return sizes
