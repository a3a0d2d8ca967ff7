"""The manual keeps its shape: short guides that begin with an example, drawings in explanations, and no dead link."""

import re
from pathlib import Path

import pytest

from support import ROOT
from support.manual import DOCS, FENCE, PAGES, blocks, name_of, part

GUIDES = part("How to")


def prose(page: Path) -> str:
    """Return the text of a page without its blocks and the targets of its links."""
    return re.sub(r"\]\([^)]*\)", "]", FENCE.sub("", page.read_text()))


@pytest.mark.parametrize("page", GUIDES, ids=name_of)
def test_a_guide_is_short_and_has_at_most_120_words_for_each_example(page: Path) -> None:
    text = page.read_text()
    examples = [block for block in blocks(page) if block.language != "output"]
    words = [word for word in prose(page).split() if re.search(r"\w", word)]
    assert len(words) <= 120 * len(examples)
    assert len(text.splitlines()) <= 120
    assert text[: text.index("```")].count("\n") <= 12, "the first example belongs on the first screen"
    assert text.partition("\n## Watch out\n")[2].count("\n- ") <= 3, "further limits belong in the reference"


@pytest.mark.parametrize("page", part("Explanations"), ids=name_of)
def test_an_explanation_has_a_drawing(page: Path) -> None:
    assert [block for block in blocks(page) if block.language == "text" and re.search(r"->|<-|--", block.text)]


def test_the_limits_of_a_queue_fit_in_ten_lines() -> None:
    [limits] = re.findall(r"\n## Queues\n(.*?)\n## ", (DOCS / "reference" / "limits.md").read_text(), re.DOTALL)
    assert len(limits.strip().splitlines()) <= 10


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
