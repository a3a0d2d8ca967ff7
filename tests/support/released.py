"""Access to data written by released versions, archived in `tests/released`."""

import json
import tarfile
from pathlib import Path

from support import ROOT
from support.soak import sample

RELEASED = ROOT / "tests" / "released"
EXPECTED = {directory.name: json.loads((directory / "expected.json").read_text()) for directory in RELEASED.iterdir()}
#: The version that `RELEASE` in the Makefile names.
[LAST_RELEASE] = [version for version in EXPECTED if f"RELEASE := {version}" in (ROOT / "Makefile").read_text("utf-8")]
#: Broker configs that disable expiry, because the archived records and group offsets keep getting older.
NO_EXPIRY = {"log_retention_ms": -1, "offsets_retention_minutes": 2**31 - 1}


def versions_with(name: str) -> list[str]:
    """Return the versions that have an archive with this name."""
    return sorted(archive.parent.name for archive in RELEASED.glob(f"*/{name}.tar.*"))


def sampled_versions(name: str, *, oldest: str) -> list[object]:
    """Return a test case for each version that has this archive. CI runs the oldest version and the last release."""
    return sample(versions_with(name), in_ci=[oldest, LAST_RELEASE])


def unpack(version: str, name: str, directory: Path) -> None:
    """Extract one of a version's archives into a directory."""
    (path,) = (RELEASED / version).glob(f"{name}.tar.*")
    with tarfile.open(path) as archive:
        archive.extractall(directory)
