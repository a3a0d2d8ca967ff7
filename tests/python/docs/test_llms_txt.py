"""`make docs` publishes `llms.txt`, which lists the pages of the site's navigation."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from support import ROOT

SCRIPT = "packaging/llms_txt.py"
CONFIG = """
site_name: Shop
nav:
  - Overview: index.md
  - Guides:
      - guides/index.md
      - Advanced:
          - guides/orders.md
          - Client: guides/client.md
"""
PAGES = {
    "index.md": "# Shop\n\nShop sells tea. It also sells cake.\n",
    "guides/index.md": "# All guides\n\n| Guide | Topic |\n|---|---|\n| Orders | Sending. |\n",
    "guides/orders.md": "# Orders\n\n`shop.send` sends an\n[order](client.md) in 0.5 s. It retries.\n",
    "guides/client.md": "::: shop.Client\n",
}
EXPECTED = """# Shop

> Shop sells tea.

## Overview

- [Overview](./): Shop sells tea.

## Guides

- [All guides](guides/)
- [Orders](guides/orders/): `shop.send` sends an order in 0.5 s.
- [Client](guides/client/)
"""


def generate(root: Path, config: str, pages: dict[str, str]) -> str:
    for name, text in {"../mkdocs.yml": config, **pages}.items():
        path = root / "docs" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, "utf-8")
    (root / "site").mkdir()

    subprocess.run([sys.executable, ROOT / SCRIPT], cwd=root, check=True)
    return (root / "site/llms.txt").read_text("utf-8")


def test_sections_titles_and_summaries_follow_the_navigation(tmp_path: Path) -> None:
    assert generate(tmp_path, CONFIG, PAGES) == EXPECTED


def test_a_page_without_a_title_fails_the_build(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(subprocess.CalledProcessError):
        generate(tmp_path, CONFIG.replace("Client: ", ""), PAGES)
    assert '"TITLE: guides/client.md"' in capfd.readouterr().err


def test_each_page_of_the_manual_is_listed_once(tmp_path: Path) -> None:
    docs = ROOT / "docs"
    pages = {page.relative_to(docs).as_posix(): page.read_text("utf-8") for page in docs.rglob("*.md")}
    index = generate(tmp_path, (ROOT / "mkdocs.yml").read_text("utf-8"), pages)

    urls = [name.removesuffix(".md").removesuffix("index").rstrip("/") or "." for name in pages]
    assert sorted(re.findall(r"\]\((.*?)/\)", index)) == sorted(urls)


def test_make_docs_writes_the_index_after_it_cleans_the_site() -> None:
    assert re.search(rf"zensical build .*\n\t\S+python {SCRIPT}\n", (ROOT / "Makefile").read_text("utf-8"))
