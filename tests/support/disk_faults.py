"""Faults that a bad disk or a careless operator can cause in a partition's log directory."""

import os
import shutil
import struct
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

BINARY = os.environ.get("STRANDLINE_BIN") or str(Path(sys.executable).parent / "strandline")


class Fault(NamedTuple):
    """Damage to one of the non-empty files that match a pattern."""

    pattern: str
    file_index: int
    damage: Callable[[Path], object]

    def inject(self, directory: Path) -> Path:
        """Damage the file, and return its path."""
        files = sorted(file for file in directory.glob(self.pattern) if file.stat().st_size)
        file = files[min(self.file_index, len(files) - 1)]
        self.damage(file)
        return file


def middle_batch(segment: Path) -> int:
    """Return the position of the batch in the middle of a segment."""
    data = segment.read_bytes()
    starts = [0]
    while starts[-1] < len(data):
        (length,) = struct.unpack_from(">i", data, starts[-1] + 8)
        starts.append(starts[-1] + 12 + length)
    return starts[(len(starts) - 1) // 2]


def overwrite(file: Path, position: int, data: bytes) -> None:
    """Overwrite bytes in place, so that a running broker sees them."""
    with file.open("r+b") as stream:
        stream.seek(position)
        stream.write(data[: file.stat().st_size - position])


def flip(file: Path, position: int, mask: int = 1) -> None:
    """Flip the bits of `mask` in one byte."""
    overwrite(file, position, bytes([file.read_bytes()[position] ^ mask]))


def verify(data_dir: Path, *options: str) -> subprocess.CompletedProcess[str]:
    """Run `strandline verify`."""
    return subprocess.run([BINARY, "verify", data_dir, *options], capture_output=True, text=True, check=False)


FAULTS = {
    "record-bit": Fault("*.log", 1, lambda file: flip(file, middle_batch(file) + 70, 4)),
    "tail-record-bit": Fault("*.log", -1, lambda file: flip(file, middle_batch(file) + 70, 4)),
    "length-bit": Fault("*.log", 1, lambda file: flip(file, middle_batch(file) + 11, 16)),
    # A batch's CRC covers neither its offset nor its leader epoch.
    "offset-bit": Fault("*.log", 1, lambda file: flip(file, middle_batch(file) + 6, 4)),
    "epoch-bit": Fault("*.log", 1, lambda file: flip(file, middle_batch(file) + 15, 64)),
    "zero-block": Fault("*.log", 1, lambda file: overwrite(file, middle_batch(file) // 4096 * 4096, bytes(4096))),
    "middle-cut": Fault("*.log", 1, lambda file: os.truncate(file, middle_batch(file) + 30)),
    "middle-empty": Fault("*.log", 1, lambda file: os.truncate(file, 0)),
    "middle-gone": Fault("*.log", 1, Path.unlink),
    "first-gone": Fault("*.log", 0, Path.unlink),
    "last-gone": Fault("*.log", -1, Path.unlink),
    "directory-gone": Fault("*.log", 0, lambda file: shutil.rmtree(file.parent)),
    "index-bit": Fault("*.index", 1, lambda file: flip(file, file.stat().st_size // 16 * 8 + 7, 16)),
    "index-gone": Fault("*.index", 1, Path.unlink),
    "timeindex-zero": Fault("*.timeindex", 0, lambda file: overwrite(file, 0, bytes(4096))),
    "timeindex-cut": Fault("*.timeindex", 1, lambda file: os.truncate(file, 12)),
    "timeindex-gone": Fault("*.timeindex", 1, Path.unlink),
    "txnindex-bit": Fault("*.txnindex", 1, lambda file: flip(file, 9)),
    "txnindex-gone": Fault("*.txnindex", 1, Path.unlink),
    "producers-bit": Fault("*.snapshot", -1, lambda file: flip(file, 17)),
    "producers-gone": Fault("*.snapshot", -1, Path.unlink),
    "epochs-bit": Fault("leader-epoch-checkpoint", 0, lambda file: flip(file, file.read_bytes().rindex(b" ") + 1)),
    "epochs-gone": Fault("leader-epoch-checkpoint", 0, Path.unlink),
    "snapshot-bit": Fault("*.checkpoint", -1, lambda file: flip(file, middle_batch(file) + 70, 4)),
}
