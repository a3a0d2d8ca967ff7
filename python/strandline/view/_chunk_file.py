"""A temporary file of Arrow tables, each of which is mapped into memory only while it is in use."""

from __future__ import annotations

import mmap
import tempfile
import weakref
from contextlib import contextmanager
from typing import TYPE_CHECKING, NamedTuple

import pyarrow as pa

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path


@contextmanager
def explaining_write_errors() -> Iterator[None]:
    """Add the location and the remedy to an error about a temporary file, such as a full disk."""
    try:
        yield
    except OSError as error:
        problem = f"a view cannot store its input rows in {tempfile.gettempdir()} ({error.strerror or error})"
        raise OSError(error.errno, f"{problem}: free some space there, or set TMPDIR to another directory") from error


class ChunkFile:
    """An append-only file without a name. It is deleted when it is closed, or when none of its chunks is referenced."""

    def __init__(self, directory: Path) -> None:
        """Create the file."""
        self._file = tempfile.TemporaryFile(dir=directory, buffering=0)  # noqa: SIM115
        self._end = 0
        self.close = weakref.finalize(self, self._file.close)

    def append(self, rows: pa.Table) -> FileChunk:
        """Write a table. Raises `OSError` if the disk is full."""
        sink = pa.BufferOutputStream()
        with pa.ipc.new_stream(sink, rows.schema) as writer:
            writer.write_table(rows)
        encoded = sink.getvalue()

        # A mapping must start at a multiple of the allocation granularity.
        padding = -self._end % mmap.ALLOCATIONGRANULARITY
        offset = self._end + padding
        self._file.seek(offset)
        written = 0
        with explaining_write_errors():
            while written < encoded.size:
                written += self._file.write(encoded[written:])

        self._end = offset + encoded.size
        return FileChunk(self, offset, encoded.size, rows.num_rows)

    def read(self, offset: int, size: int) -> pa.Table:
        """Map a table without copying it. Its pages are unmapped when it is freed."""
        mapped = mmap.mmap(self._file.fileno(), size, offset=offset, access=mmap.ACCESS_READ)
        return pa.ipc.open_stream(pa.py_buffer(mapped)).read_all()


class FileChunk(NamedTuple):
    """The location of a table in a `ChunkFile`."""

    file: ChunkFile
    offset: int
    nbytes: int
    num_rows: int

    def read(self) -> pa.Table:
        """Return the rows."""
        return self.file.read(self.offset, self.nbytes)
