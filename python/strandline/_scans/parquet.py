"""Parquet files: `Scan.write_parquet`, `strandline scan ... --format parquet`, and `strandline load` of such a file.

A Parquet file is valid as soon as its footer is written, even if rows are missing. So a file gets its name only when
all rows are in it, and a pipe gets the footer only then.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any

from strandline._arguments import convert
from strandline._system import until_pipe_closes

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from strandline._progress import Progress
    from strandline._strandline import NativeScan


def write(scan: NativeScan, where: Any, progress: Progress, options: dict[str, Any]) -> int:
    """Write a scan to a file, and return the number of rows."""
    filesystem = options.pop("filesystem", None)
    elsewhere = filesystem is not None or hasattr(where, "write")
    if not elsewhere:
        where = convert.path("where", where)
        elsewhere = "://" in where
    with _copied(where, filesystem) if elsewhere else _when_complete(Path(where)) as file:
        rows = _write(scan, file, progress, options, whole=True)
        if rows is None:
            rows = _write(scan.widened(), file, progress, options, whole=False)
        assert rows is not None
        return rows


def _write(scan: NativeScan, file: Path, progress: Progress, options: dict[str, Any], *, whole: bool) -> int | None:
    """Write a scan's batches; return `None` if its columns do not fit all values."""
    import pyarrow as pa
    from pyarrow import parquet

    from strandline._progress import reported
    from strandline._scans import reading
    from strandline._scans.arrays import for_parquet

    rows = 0
    batches = scan.batches(False, whole=whole)
    schema = for_parquet(pa.Table.from_batches([], reading.schema(scan))).schema
    with parquet.ParquetWriter(file, schema, **options) as writer:
        for batch in reported(batches, progress, scan.topic):
            made = for_parquet(pa.Table.from_batches([pa.record_batch(batch)]))
            writer.write_table(made)
            rows += made.num_rows
    return None if batches.outgrown else rows


@contextmanager
def _copied(where: Any, filesystem: Any) -> Iterator[Path]:
    """Yield a local file that is copied at the end of the block: to an open file, or to another file system."""
    from pyarrow import fs

    with tempfile.TemporaryDirectory(prefix="strandline-") as folder:
        part = Path(folder) / "part.parquet"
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
def _when_complete(target: Path) -> Iterator[Path]:
    """Yield a file next to `target` that replaces it at the end of the block, and is deleted if the block fails."""
    if target.exists() and not target.is_file():
        # A device or a pipe: there is no file to replace.
        yield target
        return
    # If the target is a symbolic link, replace the file, not the link.
    target = target.resolve()
    handle, name = tempfile.mkstemp(prefix=f".{target.name}.", suffix=".part", dir=target.parent)
    os.close(handle)
    part = Path(name)
    try:
        yield part
        _like(target, part)
        part.replace(target)
    finally:
        part.unlink(missing_ok=True)


def _like(target: Path, part: Path) -> None:
    """Give a new file the permissions of the file that it replaces, or the default permissions."""
    if target.exists():
        part.chmod(target.stat().st_mode & 0o7777)
    else:
        mask = os.umask(0o022)
        os.umask(mask)
        part.chmod(0o666 & ~mask)


def wanted(arguments: Sequence[str]) -> bool:
    """Return whether these are the arguments of a command that reads or writes Parquet."""
    if arguments[:1] == ["load"]:
        return _file(arguments) is not None
    return arguments[:1] == ["scan"] and _as_arrow(arguments) != list(arguments)


def main(arguments: Sequence[str]) -> int:
    """Run the command: Rust handles Arrow, and this module Parquet. Return its exit code."""
    return _load(arguments) if arguments[0] == "load" else _scan(arguments)


def _file(arguments: Sequence[str]) -> int | None:
    """Return the index of the file that `strandline load` reads, if it is a Parquet file."""
    files = [at for at, argument in enumerate(arguments) if argument.lower().endswith((".parquet", ".pq"))]
    if not files and _as_arrow(arguments) != list(arguments):
        # With --format parquet it may have any name.
        files = [at for at, argument in enumerate(arguments) if at > 1 and Path(argument).is_file()]
    return files[-1] if files and not arguments[files[-1]].startswith("-") else None


def _load(arguments: Sequence[str]) -> int:
    """Read a Parquet file, row group by row group, and pass it on as Arrow."""
    at = _file(arguments)
    assert at is not None
    path = arguments[at]
    try:
        import pyarrow as pa
        from pyarrow import parquet
    except ImportError:
        print("strandline: a Parquet file needs pyarrow: pip install pyarrow", file=sys.stderr)
        return 1
    try:
        file = parquet.ParquetFile(path)
    except (OSError, pa.ArrowInvalid) as error:
        print(f"strandline: {path}: {error}", file=sys.stderr)
        return 1
    others = _as_arrow([*arguments[:at], "-", *arguments[at + 1 :]])
    if not any(argument.startswith("--format") for argument in others):
        others.append("--format=arrow")
    with file, subprocess.Popen([sys.executable, "-m", "strandline", *others], stdin=subprocess.PIPE) as load:
        assert load.stdin is not None
        # If the process ends early, it has printed the reason.
        with until_pipe_closes(), load.stdin, pa.ipc.new_stream(load.stdin, file.schema_arrow) as writer:
            for batch in file.iter_batches():
                writer.write_batch(batch)
        return load.wait()


def _scan(arguments: Sequence[str]) -> int:
    """Write Parquet to stdout, row group by row group.

    If the scan fails, the footer is left out, so that the rows before the failure do not look complete.
    """
    try:
        import pyarrow as pa
        from pyarrow import parquet
    except ImportError:
        print("strandline: --format parquet needs pyarrow: pip install pyarrow", file=sys.stderr)
        return 1
    from strandline._scans.arrays import for_parquet

    command = [sys.executable, "-m", "strandline", *_as_arrow(arguments)]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as scan:
        assert scan.stdout is not None
        pipe = _Counted(sys.stdout.buffer)
        try:
            with (
                pa.ipc.open_stream(scan.stdout) as reader,
                parquet.ParquetWriter(pipe, for_parquet(pa.Table.from_batches([], reader.schema)).schema) as writer,
            ):
                # Until all rows have arrived, a footer would make an incomplete file look valid.
                pipe.ends = True
                for batch in reader:
                    pipe.ends = False
                    writer.write_table(for_parquet(pa.Table.from_batches([batch])))
                    pipe.ends = True
                pipe.ends = scan.wait() != 0
        except pa.ArrowInvalid:
            # The process ended early, and has printed the reason.
            if scan.wait() == 0:
                raise
        return scan.wait()


def _as_arrow(arguments: Sequence[str]) -> list[str]:
    changed = ["--format=arrow" if argument == "--format=parquet" else argument for argument in arguments]
    for at, argument in enumerate(changed[:-1]):
        if (argument, changed[at + 1]) == ("--format", "parquet"):
            changed[at + 1] = "arrow"
    return changed


class _Counted:
    """A pipe that counts the bytes written to it, which Parquet's footer needs."""

    closed = False
    # Whether further writes are dropped: the footer of a file with missing rows.
    ends = False

    def __init__(self, pipe: IO[bytes]) -> None:
        self._pipe = pipe
        self._written = 0

    def write(self, data: bytes) -> int:
        self._written += len(data)
        return len(data) if self.ends else self._pipe.write(data)

    def tell(self) -> int:
        return self._written

    def flush(self) -> None:
        self._pipe.flush()

    def close(self) -> None:
        self._pipe.flush()
