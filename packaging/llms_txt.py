"""Writes `site/llms.txt`, an index of the manual for language models, from the navigation in mkdocs.yml.

`make docs` runs this script in the repository root, after it builds the site. Zensical's `llmstxt` plugin requires the
site's address, whereas the relative links here work wherever the site is published.
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path, PurePosixPath

import yaml

#: A page's path, or a label with either a path or further entries.
type NavEntry = str | dict[str, str | list[NavEntry]]

DOCS = Path("docs")
HEADING = re.compile(r"\A# (.+)")
#: The first sentence, if the page opens with prose rather than a table, a list, code or a subheading.
FIRST_SENTENCE = re.compile(r"\A# .+\n\n(?![|#!<-]|```)((?:.|\n(?!\n))+?\.)\s")
LINK = re.compile(r"\[([^]]+)\]\([^)]+\)")


def read_page(path: str) -> str:
    """Return a page's Markdown source."""
    return (DOCS / path).read_text("utf-8")


def summary(path: str) -> str:
    """Return a page's first sentence on one line and without links, or an empty string if there is none."""
    sentence = FIRST_SENTENCE.search(read_page(path))
    if sentence is None:
        return ""
    return " ".join(LINK.sub(r"\1", sentence[1]).split())


def title(path: str) -> str:
    """Return a page's first heading."""
    heading = HEADING.search(read_page(path))
    if heading is None:
        sys.exit(f'{DOCS / path} does not start with a heading: add one, or write "TITLE: {path}" in mkdocs.yml')
    return heading[1]


def url(path: str) -> str:
    """Return the address of a built page, relative to the site's root."""
    source = PurePosixPath(path)
    directory = source.parent if source.stem == "index" else source.with_suffix("")
    return f"{directory}/"


def pages(entry: NavEntry) -> Iterator[tuple[str, str]]:
    """Yield the title and path of each page under a navigation entry."""
    if isinstance(entry, str):
        yield title(entry), entry
        return

    for label, target in entry.items():
        if isinstance(target, str):
            yield label, target
        else:
            for child in target:
                yield from pages(child)


def section(entry: NavEntry) -> str:
    """Return a heading and a list of links for a top-level navigation entry."""
    heading = title(entry) if isinstance(entry, str) else next(iter(entry))
    lines = [f"## {heading}", ""]
    for page_title, path in pages(entry):
        link = f"- [{page_title}]({url(path)})"
        description = summary(path)
        lines.append(f"{link}: {description}" if description else link)
    return "\n".join(lines)


def main() -> None:
    """Write the index into the built site."""
    config = yaml.safe_load(Path("mkdocs.yml").read_text("utf-8"))
    parts = [f"# {config['site_name']}", f"> {summary('index.md')}", *map(section, config["nav"])]
    Path("site/llms.txt").write_text("\n\n".join(parts) + "\n", "utf-8", newline="\n")


if __name__ == "__main__":
    main()
