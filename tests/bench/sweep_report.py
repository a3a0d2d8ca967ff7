"""Formats the results of `sweep.py` as a table, and draws the latency chart from the published tables."""

import textwrap
from statistics import median

import matplotlib
from clusters import SYSTEMS
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from report import ROOT, Runs, published_rows, shown, table
from sweep import CLIENTS, RATES, Sweep

CHART = ROOT / "docs" / "pictures" / "latency.svg"
PANELS = {"latency-single": "One broker", "latency-replicated": "Three brokers, three replicas"}
COLORS = {"kafka": "#d55e00", "strandline": "#0072b2"}
LINE_STYLES = {"Java": "-", "librdkafka": "--"}
#: Marks a rate that the producer could not sustain.
OVERLOADED = "†"


def is_sustained(runs: Runs) -> bool:
    """Return whether the producer sent every scheduled record in the median window."""
    return median(runs["sent"]) >= 1


def p99_cell(runs: Runs) -> str:
    """Format the p99 latency of the median window and of the worst window."""
    text = f"{shown(median(runs['p99']))} (worst {shown(max(runs['p99']))})"
    return text if is_sustained(runs) else f"{text} {OVERLOADED}"


def latency_table(title: str, sweeps: dict[str, Sweep]) -> str:
    """Return a table with a row for each client and rate, followed by a list of the dropped rates.

    The load generator counts as saturated at a rate that it sustains with none of the systems, and that rate is
    dropped. If only one system falls behind, the row stays, so that the table does not hide that system's limit.
    """
    heads = [title, "Records/s", *(f"{SYSTEMS[system]} p99 (ms)" for system in sweeps)]
    legend = "; ".join(system.capitalize() for system in sweeps)
    heads += [f"p50 in ms ({legend})", f"Broker cores ({legend})", "JIT cores", f"CPU steal ({legend})"]
    rows = []
    dropped = []
    for client, rate in next(iter(sweeps.values())):
        results = [sweep[client, rate] for sweep in sweeps.values()]
        if not any(map(is_sustained, results)):
            dropped.append(f"{client} at {rate:,} records/s")
            continue

        row = [client, f"{rate:,}", *map(p99_cell, results)]
        row.append("; ".join(shown(median(runs["p50"])) for runs in results))
        row.append("; ".join(f"{median(runs['cores']):.2f}" for runs in results))
        row.append(f"{max(median(runs['jit_cores']) for runs in results):.2f}")
        row.append("; ".join(f"{median(runs['steal']):.0%}" for runs in results))
        rows.append(row)

    text = table(heads, rows)
    if dropped:
        text += "\n\n" + textwrap.fill(f"Dropped because the load generator was saturated: {'; '.join(dropped)}.", 100)
    return text


def parse_figure(text: str) -> float:
    """Return the first number in a table cell."""
    return float(text.split()[0].replace(",", ""))


def draw_panel(axes: Axes, rows: list[list[str]]) -> None:
    """Draw a line for each system and client."""
    for column, (system, name) in enumerate(SYSTEMS.items(), start=2):
        for client in CLIENTS:
            rates = [parse_figure(row[1]) for row in rows if row[0] == client]
            latencies = [parse_figure(row[column]) for row in rows if row[0] == client]
            label = f"{name}, {client} client"
            axes.plot(rates, latencies, LINE_STYLES[client], marker="o", color=COLORS[system], label=label)

        for row in rows:
            if OVERLOADED in row[column]:
                point = (parse_figure(row[1]), parse_figure(row[column]))
                axes.annotate(OVERLOADED, point, (5, 0), textcoords="offset points", va="center", color=COLORS[system])

    axes.set(xscale="log", yscale="log", xlabel="Offered load (records/s)")
    axes.set_xticks(RATES, [f"{rate:,}" for rate in RATES])
    axes.yaxis.set_major_formatter("{x:,.0f}")
    axes.minorticks_off()
    axes.grid(axis="y", color="#dddddd")
    axes.spines[["top", "right"]].set_visible(False)


def draw_chart() -> Figure:
    """Return the p99 latency chart."""
    figure = Figure(figsize=(8.5, 3.6), layout="constrained")
    panels = figure.subplots(1, len(PANELS), sharey=True)
    for axes, (mark, title) in zip(panels, PANELS.items(), strict=True):
        draw_panel(axes, published_rows(mark))
        axes.set_title(title)

    panels[0].set_ylabel("p99 latency (ms, log scale)")
    panels[0].set_ylim(bottom=1)
    figure.legend(handles=panels[0].lines, loc="outside lower center", ncols=2, frameon=False, handlelength=4)
    return figure


def write_chart() -> None:
    """Save the chart. The same tables always produce the same file."""
    with matplotlib.rc_context({"svg.fonttype": "none", "svg.hashsalt": CHART.name}):
        draw_chart().savefig(CHART, metadata=dict.fromkeys(["Creator", "Date", "Format", "Type"]))
