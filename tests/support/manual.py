"""The pages of the manual, its navigation, and the code blocks of a page."""

import re
from pathlib import Path
from typing import NamedTuple

from support import ROOT

DOCS = ROOT / "docs"
PAGES = [ROOT / "README.md", *sorted(DOCS.rglob("*.md"))]
FENCE = re.compile(r'^```(\w*)(?: title="(.*?)")?\n(.*?)^```\n', re.DOTALL | re.MULTILINE)


class Block(NamedTuple):
    """A fenced block. If it has a title, it is the content of the file with that name."""

    language: str
    title: str
    text: str


def blocks(page: Path) -> list[Block]:
    """Return the fenced blocks of a page, in their order."""
    return [Block(*found) for found in FENCE.findall(page.read_text())]


def guides() -> list[Path]:
    """Return the pages that precede the reference in the navigation."""
    config = (ROOT / "mkdocs.yml").read_text()
    entries = config[config.index("\nnav:") : config.index("\n  - Reference:")]
    return [DOCS / page for page in re.findall(r"[\w/-]+\.md", entries)]


def name_of(page: Path) -> str:
    """Return the id of a page in the name of a test."""
    return page.relative_to(ROOT).as_posix().removeprefix("docs/").removesuffix(".md")
