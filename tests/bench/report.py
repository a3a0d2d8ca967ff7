"""Collects the figures of several runs, and writes their medians and ranges into docs/benchmarks.md."""

import os
import statistics
import subprocess
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PAGE = ROOT / "docs" / "benchmarks.md"
#: How often each figure is measured.
RUNS = 5

#: What one run has measured, by name.
Figures = dict[str, float]
#: What all runs have measured, by name. A figure that was not measured has no runs.
Runs = defaultdict[str, list[float]]


@dataclass(frozen=True)
class Row:
    """A row that compares our broker with Apache Kafka. A row without a unit explains the one before it."""

    figure: str
    label: str
    unit: str
    more_is_better: bool = False


def collected(runs: Iterable[Mapping[str, float]] = ()) -> Runs:
    """Return the values of each figure."""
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
    return f"{shown(statistics.median(runs))} ({shown(min(runs))} to {shown(max(runs))})" if runs else "-"


def times(more: Sequence[float], less: Sequence[float]) -> str:
    """Format the ratio of two medians, if both were measured and are positive."""
    above, below = (statistics.median(runs or [0]) for runs in (more, less))
    return shown(above / below) if above > 0 and below > 0 else "-"


def table(heads: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a table in Markdown, or nothing if it has no rows."""
    head, *lines = (f"| {' | '.join(cells)} |" for cells in (heads, *rows))
    return "\n".join([head, "|---" * len(heads) + "|", *lines]) if lines else ""


def of_brokers(title: str, rows: Iterable[Row], found: Mapping[str, Runs]) -> str:
    """Return the table of the rows that were measured. A ratio above 1 means that our broker is better."""
    lines = []
    for row in rows:
        theirs, ours = found["kafka"][row.figure], found["strandline"][row.figure]
        better = "" if not row.unit else times(ours, theirs) if row.more_is_better else times(theirs, ours)
        if theirs or ours:
            lines.append([f"{row.label}, {row.unit}".removesuffix(", "), cell(theirs), cell(ours), better])
    return table([title, "Apache Kafka 4.4.0", "strandline", "times better"], lines)


def of_figures(title: str, found: Runs) -> str:
    """Return a table with a row for each figure, whose name is its label."""
    return table([title, "strandline"], ([label, cell(runs)] for label, runs in found.items()))


def machine() -> str:
    """Describe the machine and the commit."""
    with open("/proc/cpuinfo") as file:
        models = [line.partition(":")[2].strip() for line in file if line.startswith("model name")]
    commit = subprocess.run(
        ["git", "rev-parse", "--short", "HEAD"], capture_output=True, text=True, cwd=ROOT, check=False
    )
    return f"On {os.cpu_count()} cores of {models[0] if models else 'an unknown kind'}, at {commit.stdout.strip()}."


def publish(mark: str, *tables: str, write: bool) -> None:
    """Print tables. With `write`, they also replace what is between their marks in the docs."""
    text = "\n\n".join([*filter(None, tables), machine()])
    print(text, flush=True)
    if write:
        begin, end = f"<!-- bench-{mark}:begin -->", f"<!-- bench-{mark}:end -->"
        before, rest = PAGE.read_text().split(begin)
        _, after = rest.split(end)
        PAGE.write_text(f"{before}{begin}\n{text}\n{end}{after}")
