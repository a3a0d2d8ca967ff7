"""Checks that the README works as the PyPI project page, where relative links break and there is no checkout."""

import re
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]


def problems(readme: str, project: str) -> list[str]:
    """Return the problems in the contents of README.md and pyproject.toml."""
    links = re.findall(r"\]\((?!https?:|#)([^)]+)\)", readme)
    found = [f"README.md links to {link}: it must be an absolute URL" for link in links]
    if not re.search(r"pip install '?strandline", readme):
        found.append("README.md must show pip install strandline")
    if "[project.urls]" not in project:
        found.append("pyproject.toml must have [project.urls]")
    return found


if __name__ == "__main__":
    texts = ((ROOT / name).read_text("utf-8") for name in ("README.md", "pyproject.toml"))
    sys.exit("\n".join(problems(*texts)) or 0)
