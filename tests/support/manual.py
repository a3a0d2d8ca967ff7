"""Helpers that list the manual's pages and extract their code blocks."""

import re
from pathlib import Path
from typing import NamedTuple

from support import ROOT

DOCS = ROOT / "docs"
PAGES = [ROOT / "README.md", *sorted(DOCS.rglob("*.md"))]
FENCE = re.compile(r'^```(\w*)(?: title="(.*?)")?\n(.*?)^```\n', re.DOTALL | re.MULTILINE)


class Block(NamedTuple):
    """A fenced code block. A title, if present, names the file whose content the block shows."""

    language: str
    title: str
    text: str


def blocks(page: Path) -> list[Block]:
    """Return a page's fenced code blocks, in order."""
    return [Block(*found) for found in FENCE.findall(page.read_text())]


def guides() -> list[Path]:
    """Return the pages that precede the reference in the navigation."""
    config = (ROOT / "mkdocs.yml").read_text()
    entries = config[config.index("\nnav:") : config.index("\n  - Reference:")]
    return [DOCS / page for page in re.findall(r"[\w/-]+\.md", entries)]


def name_of(page: Path) -> str:
    """Return a page's pytest parameter id."""
    return page.relative_to(ROOT).as_posix().removeprefix("docs/").removesuffix(".md")
