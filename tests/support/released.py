"""The data that released versions have written, in `tests/released`."""

import json
import tarfile
from pathlib import Path

from support import ROOT

RELEASED = ROOT / "tests" / "released"
EXPECTED = {directory.name: json.loads((directory / "expected.json").read_text()) for directory in RELEASED.iterdir()}
#: Broker configs for opening the data, whose records and group offsets keep aging.
NO_EXPIRY = {"log_retention_ms": -1, "offsets_retention_minutes": 2**31 - 1}


def versions_with(name: str) -> list[str]:
    """Return the folders that have an archive of this name."""
    return sorted(archive.parent.name for archive in RELEASED.glob(f"*/{name}.tar.*"))


def unpack(version: str, name: str, folder: Path) -> None:
    """Extract an archive of a version into a folder."""
    (path,) = (RELEASED / version).glob(f"{name}.tar.*")
    with tarfile.open(path) as archive:
        # Python has this filter from 3.11.4 on.
        archive.extraction_filter = getattr(tarfile, "data_filter", None)
        archive.extractall(folder)
