"""The manual has no dead link, and no page that its navigation lacks."""

import re

from support import ROOT
from support.manual import DOCS, FENCE, PAGES, name_of


def test_each_link_leads_to_a_file() -> None:
    """`make docs` also checks the anchors, but neither README nor links that leave the site."""
    for page in PAGES:
        for target in re.findall(r"\]\((?!https?:)([^)#]+)", FENCE.sub("", page.read_text())):
            assert (page.parent / target).exists(), f"{name_of(page)}: {target}"


def test_each_page_is_in_the_navigation_and_in_an_index() -> None:
    pages = set(PAGES[1:])
    assert {DOCS / page for page in re.findall(r"[\w/-]+\.md", (ROOT / "mkdocs.yml").read_text())} == pages
    indexes = DOCS.rglob("index.md")
    linked = {index.parent / page for index in indexes for page in re.findall(r"[\w/-]+\.md", index.read_text())}
    assert linked | {DOCS / "index.md"} == pages


def test_the_extra_in_readme_has_what_its_example_needs() -> None:
    [extra] = re.findall(r"pip install '\.\[(\w+)\]'", (ROOT / "README.md").read_text())
    [packages] = re.findall(rf"^{extra} = (.*)", (ROOT / "pyproject.toml").read_text(), re.MULTILINE)
    assert {"pandas", "pyarrow"} <= set(re.findall(r'"(\w+)', packages))
