"""Prints the license notices of the crates that are linked into the wheel and the binary, without duplicates."""

import json
import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

NOTICE = re.compile(r"(?i)(licen[cs]e|notice|copying|copyright)(?!.*\.(rs|py|c|h|toml)$)")
# The extension module's dependencies include all of the binary's dependencies.
ROOT = "strandline-python"


def linked_crates() -> Iterator[dict[str, Any]]:
    """Yield the root crate's third-party dependencies on all platforms, excluding dev and build dependencies."""
    command = ["cargo", "metadata", "--locked", "--format-version", "1"]
    packages = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)["packages"]
    command = ["cargo", "tree", "--locked", "--package", ROOT, "--target", "all", "--edges", "normal,no-proc-macro"]
    tree = subprocess.run([*command, "--prefix", "none"], stdout=subprocess.PIPE, check=True, text=True).stdout
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}
    return (crate for crate in packages if crate["source"] and (crate["name"], f"v{crate['version']}") in linked)


def notices(crate: dict[str, Any]) -> list[str]:
    """Return a crate's notices, including those of bundled C libraries. Fall back to its manifest metadata."""
    files = sorted(path for path in Path(crate["manifest_path"]).parent.rglob("*") if NOTICE.match(path.name))
    texts = [path.read_text("utf-8", "replace").strip() for path in files if path.is_file()]
    authors = ", ".join(crate["authors"]) or "its authors"
    return texts or [f"By {authors}, under {crate['license']}. The crate has no file with that licence."]


def main() -> None:
    """Print each notice after the names of the crates that it applies to."""
    crates_of: dict[str, list[str]] = defaultdict(list)
    for crate in linked_crates():
        for text in dict.fromkeys(notices(crate)):
            crates_of[text].append(f"{crate['name']} {crate['version']} ({crate['license']})")
    parts = ["Strandline's compiled code contains these crates, under their own licences."]
    parts += ["\n".join(["=" * 80, *crates, "", text]) for text, crates in crates_of.items()]
    sys.stdout.buffer.write("\n\n".join(parts).encode() + b"\n")


if __name__ == "__main__":
    main()
