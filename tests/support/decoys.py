"""Plants a user's files with names like Strandline's, and checks later that they are unchanged."""

import os
import random
import sys
from pathlib import Path

_SEGMENT = "0" * 20
_UNIQUE = "0123456789abcdef" * 2

#: What a desktop or Jupyter leaves in any directory, with a trailing slash for a directory.
SYSTEM_ENTRIES = [".DS_Store", "._meta.properties", "._x-checkpoint", "Thumbs.db", "desktop.ini", ".ipynb_checkpoints/"]
#: Names that resemble the contents of a data directory.
DATA_DIR_NAMES = [
    *("to-delete", "sales-2024", "run-1", "run-01", "2024-01-15", "cats-stray", "plan-future", "copy", "broker-x"),
    *("orders-99", "orders-0.bak", "orders-0-delete", f"notes-1.{_UNIQUE}-delete", f"notes-2.{_UNIQUE}-stray"),
    *("model-checkpoint", "notes.tmp", "object-store-cache.txt", ".strandline-notes", "client-certificate.pem"),
]
#: Names that resemble the files of a partition.
LOG_NAMES = [
    *("notes.tmp", "rows.deleted", "data.cleaned", "train.log.swap", "train.log", "7.log", "upload.part"),
    *(
        f"{_SEGMENT}.log.bak",
        f"{_SEGMENT}.notes.log",
        f"{_SEGMENT}.txt.tmp",
        "0-0.checkpoint",
        "partition.metadata.old",
    ),
]
if sys.platform == "linux":
    # A Latin-1 name, which is not valid UTF-8.
    LOG_NAMES.append(os.fsdecode(b"r\xe9sum\xe9"))
#: Names that resemble the objects in a store.
OBJECT_NAMES = ["notes.txt", "7", "1-2-3-4", "0000000001-notes.parquet", "v1.json", "0000000001-0000000001.bak"]


def _describe(path: Path) -> object:
    if path.is_symlink():
        return "link", os.readlink(path)
    if path.is_dir():
        return {child.name: _describe(child) for child in path.iterdir()}
    return path.read_bytes() if path.exists() else None


class Decoys:
    """A seeded collection of foreign files, directories and symbolic links."""

    def __init__(self, seed: int, outside: Path) -> None:
        """Create the collection. Symbolic links point into the new directory `outside`."""
        self._random = random.Random(seed)
        self._outside = outside
        self._planted: dict[Path, object] = {}
        self._write_directory(outside / "directory")
        self._write_file(outside / "file")
        self._planted[outside] = _describe(outside)

    def _write_file(self, path: Path) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"the user's file {self._random.random()}")

    def _write_directory(self, path: Path) -> None:
        self._write_file(path / self._random.choice(["rows.csv", "train.log", f"{_SEGMENT}.log", "partition.metadata"]))

    def plant(self, directory: Path, names: list[str]) -> None:
        """Create each name as a random kind of entry, and add the system entries."""
        directory.mkdir(parents=True, exist_ok=True)
        for path in (directory / name for name in names if not os.path.lexists(directory / name)):
            path.parent.mkdir(parents=True, exist_ok=True)
            kind = self._random.choice(["file", "directory", "directory", "link"])
            if kind == "file":
                self._write_file(path)
            elif kind == "directory":
                self._write_directory(path)
            else:
                path.symlink_to(self._outside / self._random.choice(["file", "directory", "missing"]))
            self._planted[path] = _describe(path)
        self.plant_system_entries(directory)

    def plant_system_entries(self, directory: Path) -> None:
        """Create only what a desktop or Jupyter would."""
        for name in SYSTEM_ENTRIES:
            path = directory / name
            if not path.exists():
                self._write_file(path / "notebook-checkpoint.ipynb" if name.endswith("/") else path)
                self._planted[path] = _describe(path)

    def copy(self, source: Path, target: Path) -> None:
        """Make the user's own copy of one of Strandline's files."""
        target.parent.mkdir(exist_ok=True)
        self._planted[target] = source.read_bytes()
        target.write_bytes(source.read_bytes())

    def check(self) -> None:
        """Assert that everything is still at its path, with its contents."""
        changed = [str(path) for path, expected in self._planted.items() if _describe(path) != expected]
        assert not changed, f"changed or missing: {changed}"
