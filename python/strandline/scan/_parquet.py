"""Implements `Scan.write_parquet`.

A Parquet file is valid as soon as its footer is written, even if rows are missing. The data is therefore written to a
temporary file, which is renamed or uploaded only when complete. Devices and pipes are written directly.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pyarrow as pa
from pyarrow import fs, parquet

from strandline._base.arguments import convert
from strandline._base.progress import reported
from strandline.scan import _reading as reading
from strandline.scan._arrays import for_parquet

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from strandline._base.progress import Progress
    from strandline._strandline import NativeBatch, NativeScan

# A row group ends at either limit. Each one adds metadata for every column, so small ones make a file large and slow.
_GROUP_ROWS = 1 << 16
_GROUP_BYTES = 64 << 20


def write(scan: NativeScan, where: Any, progress: Progress, options: dict[str, Any]) -> int:
    """Write a scan to a file, and return the number of rows."""
    filesystem = options.pop("filesystem", None)
    is_remote = filesystem is not None or hasattr(where, "write")
    if not is_remote:
        where = convert.path("path", where)
        is_remote = "://" in where

    destination = _upload_on_exit(where, filesystem) if is_remote else _replace_on_exit(Path(where))
    with destination as file:
        rows = _write(scan, file, progress, options, whole=True)
        if rows is None:
            rows = _write(scan.widened(), file, progress, options, whole=False)
        assert rows is not None
        return rows


def _write(scan: NativeScan, file: Path, progress: Progress, options: dict[str, Any], *, whole: bool) -> int | None:
    """Write a scan's batches. Return the row count, or `None` if the inferred schema must be widened."""
    rows = 0
    batches = scan.batches(views=False, whole=whole)
    schema = for_parquet(pa.Table.from_batches([], reading.schema(scan))).schema
    with parquet.ParquetWriter(file, schema, **options) as writer:
        for group in _row_groups(reported(batches, progress, scan.topic)):
            writer.write_table(group)
            rows += group.num_rows
            # Free this row group before reading the next.
            del group
    return None if batches.outgrown else rows


def _row_groups(batches: Iterable[NativeBatch]) -> Iterator[pa.Table]:
    """Combine batches into one table per row group."""
    tables = []
    rows = size = 0
    for batch in map(pa.record_batch, batches):
        tables.append(for_parquet(pa.Table.from_batches([batch])))
        rows += batch.num_rows
        # A batch may be a slice of larger buffers, which `nbytes` does not count in full.
        size += tables[-1].nbytes
        if rows >= _GROUP_ROWS or size >= _GROUP_BYTES:
            yield pa.concat_tables(tables)
            tables = []
            rows = size = 0
    if tables:
        yield pa.concat_tables(tables)


@contextmanager
def _upload_on_exit(where: Any, filesystem: Any) -> Iterator[Path]:
    """Yield a temporary file, and copy it to a file object or another file system when the block exits."""
    with tempfile.TemporaryDirectory(prefix="strandline-") as directory:
        part = Path(directory) / "part.parquet"
        yield part

        with part.open("rb") as source:
            if hasattr(where, "write"):
                shutil.copyfileobj(source, where)
                return
            path = os.fspath(where)
            if filesystem is None:
                filesystem, path = fs.FileSystem.from_uri(path)
            elif not isinstance(filesystem, fs.FileSystem):
                filesystem = fs.PyFileSystem(fs.FSSpecHandler(filesystem))
            with filesystem.open_output_stream(path) as target:
                shutil.copyfileobj(source, target)


@contextmanager
def _replace_on_exit(target: Path) -> Iterator[Path]:
    """Yield a temporary file that atomically replaces `target` on success, and is deleted on failure."""
    if target.exists() and not target.is_file():
        # Devices and pipes cannot be replaced, so write to them directly.
        yield target
        return

    # If the target is a symbolic link, replace the file, not the link.
    target = target.resolve()
    handle, name = tempfile.mkstemp(prefix=f".{target.name}.", suffix=".part", dir=target.parent)
    os.close(handle)
    part = Path(name)

    try:
        yield part
        _copy_permissions(target, part)
        part.replace(target)
    finally:
        part.unlink(missing_ok=True)


def _copy_permissions(target: Path, part: Path) -> None:
    """Give a new file the permissions of the file that it replaces, or the default permissions."""
    if target.exists():
        part.chmod(target.stat().st_mode & 0o7777)
    else:
        mask = os.umask(0o022)
        os.umask(mask)
        part.chmod(0o666 & ~mask)
