"""The built Python reference pages show the signatures' defaults, and each page starts with an example."""

import html
import inspect
import pkgutil
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from support import ROOT
from support.manual import DOCS

HEADING = re.compile(r'<h\d id="(strandline[\w.]*)"')
PARAMETER = re.compile(r"<b><code>([\w*]+)</code></b>(.*?)<div", re.DOTALL)


@pytest.fixture(scope="module")
def pages(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """The HTML of each page that is generated from docstrings."""
    site_dir = tmp_path_factory.mktemp("site")
    sources = [page for page in (DOCS / "reference/python").glob("*.md") if ":::" in page.read_text()]
    (site_dir / "docs").mkdir()
    for page in sources:
        shutil.copy(page, site_dir / "docs")
    settings = (ROOT / "mkdocs.yml").read_text().partition("\nnav:")[0]
    for path in ("python", "packaging/reference.py"):
        settings = settings.replace(f"[{path}]", f"['{ROOT / path}']")
    (site_dir / "mkdocs.yml").write_text(settings)
    subprocess.run([sys.executable, "-m", "zensical", "build"], cwd=site_dir, check=True, capture_output=True)
    return {page.stem: Path(site_dir, "site", page.stem, "index.html").read_text() for page in sources}


def words(markup: str) -> str:
    return " ".join(html.unescape(re.sub(r"<.*?>", "", markup)).split())


def shown_defaults(page: str) -> Iterator[tuple[str, str, str | None]]:
    """Yield the owner, the name and the default of each parameter on a page."""
    _, *parts = HEADING.split(page)
    for owner, text in zip(parts[::2], parts[1::2], strict=True):
        signature = words(text.partition("doc-contents")[0])
        parameters = text.partition(">Parameters:<")[2].partition('class="doc-section-title"')[0]
        for name, details in PARAMETER.findall(parameters):
            default = re.search(r", default: (.*?) ?\) \S$", words(details))
            # The stub declares some keywords as `**options`, for which a page shows no default.
            if default or re.search(rf"\b{re.escape(name)}:", signature):
                yield owner, name, default and default[1]


def test_documented_defaults_match_signatures(pages: dict[str, str]) -> None:
    checked = {}
    for page in pages.values():
        for owner, name, shown in shown_defaults(page):
            function = pkgutil.resolve_name(owner)
            parameter = inspect.signature(function).parameters.get(name)
            if parameter is None or parameter.default is parameter.empty:
                assert shown is None, f"{owner}({name}=)"
            else:
                assert shown is not None, f"{owner}({name}=)"
                # A default may be an expression or a module-level constant.
                value = eval(shown, dict(getattr(function, "__globals__", {})))
                assert value == parameter.default, f"{owner}({name}=)"
            checked[owner, name] = shown
    assert checked["strandline.Cluster.queue", "acknowledgement"] == "'implicit'"
    assert checked["strandline.Cluster.async_queue", "group_id"] is None
    assert "Defaults to 65536." in words(pages["topic"])


def test_each_page_begins_with_an_example(pages: dict[str, str]) -> None:
    lacking = [name for name, page in pages.items() if "&gt;&gt;&gt;" not in HEADING.split(page)[2]]
    assert lacking == [], "give the docstring of the class or of its module an example"
