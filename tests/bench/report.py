"""Collects the figures of several runs, and writes their medians and ranges into the benchmark pages."""

import os
import re
import statistics
import subprocess
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PAGES = sorted((ROOT / "docs" / "development").glob("*benchmarks.md"))
#: The number of times each figure is measured.
RUNS = 3

#: The measurements of one run, keyed by name.
Figures = dict[str, float]
#: The measurements of all runs, keyed by name. The list is empty for a figure that was not measured.
Runs = defaultdict[str, list[float]]


def collected(runs: Iterable[Mapping[str, float]] = ()) -> Runs:
    """Group the values of several runs by figure name."""
    found: Runs = defaultdict(list)
    for figures in runs:
        for name, value in figures.items():
            found[name].append(value)
    return found


def shown(value: float) -> str:
    """Format a figure with three significant digits."""
    return f"{value:,.0f}" if abs(value) >= 99.95 else f"{value:#.3g}"


def cell(runs: Sequence[float]) -> str:
    """Format the median and the range of a figure."""
    if len(runs) < 2:
        return shown(runs[0]) if runs else "-"
    return f"{shown(statistics.median(runs))} ({shown(min(runs))} to {shown(max(runs))})"


def times(more: Sequence[float], less: Sequence[float]) -> str:
    """Format the ratio of two medians, if both were measured and are positive."""
    above, below = (statistics.median(runs or [0]) for runs in (more, less))
    return shown(above / below) if above > 0 and below > 0 else "-"


def table(heads: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a Markdown table, or an empty string if there are no rows."""
    head, *lines = (f"| {' | '.join(cells)} |" for cells in (heads, *rows))
    return "\n".join([head, "|---" * len(heads) + "|", *lines]) if lines else ""


def figures_table(title: str, found: Runs) -> str:
    """Return a table with one row per figure, labeled with the figure's name."""
    return table([title, "Strandline"], ([label, cell(runs)] for label, runs in found.items()))


def machine() -> str:
    """Describe the machine and the commit."""
    with open("/proc/cpuinfo") as file:
        models = [line.partition(":")[2].strip() for line in file if line.startswith("model name")]
    commit = subprocess.run(
        ["git", "rev-parse", "--short", "HEAD"], capture_output=True, text=True, cwd=ROOT, check=False
    )
    model = models[0] if models else "an unknown CPU"
    return f"*{os.cpu_count()} cores of {model}, commit {commit.stdout.strip()}*"


def with_section(page: str, mark: str, text: str) -> str:
    """Return `page` with `text` inserted in each section whose marker matches the pattern `mark`."""
    section = rf"(?s)(<!-- bench-({mark}):begin -->\n).*?(<!-- bench-\2:end -->)"
    page, count = re.subn(section, lambda found: f"{found[1]}{text}\n{found[3]}", page)
    assert count, f"the page has no section {mark}"
    return page


def page_with(mark: str) -> Path:
    """Return the page that contains a section."""
    [page] = [page for page in PAGES if re.search(f"<!-- bench-({mark}):begin -->", page.read_text())]
    return page


def published_section(mark: str) -> list[str]:
    """Return the lines between a section's markers. The last line describes the machine."""
    section = page_with(mark).read_text().partition(f"<!-- bench-{mark}:begin -->")[2].partition("<!--")[0]
    return section.strip().splitlines()


def published_rows(mark: str, *, table_index: int = 0) -> list[list[str]]:
    """Return the cells of one of a section's tables, without its header. An empty section has no rows."""
    paragraphs = "\n".join(published_section(mark)).split("\n\n")
    tables = [paragraph for paragraph in paragraphs if paragraph.startswith("|")]
    lines = tables[table_index].splitlines() if tables else []
    return [[text.strip() for text in line[1:-1].split("|")] for line in lines[2:]]


def publish(mark: str, *tables: str, write: bool) -> None:
    """Print tables with their hardware and commit. With `write`, also replace their section of the docs."""
    text = "\n\n".join(filter(None, [*tables, machine()]))
    print(text, flush=True)
    if write:
        page = page_with(mark)
        page.write_text(with_section(page.read_text(), mark, text))
