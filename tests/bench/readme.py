"""Builds README's performance table from the benchmark pages. As a script, it prints the table."""

import statistics

from report import ROOT, published_rows, published_section, table, with_section

CPU_TITLES = {"single": "One broker", "replicated": "Three replicas"}
THROUGHPUT_WORKLOAD = "Produce 1 KiB records in 1 MB batches"

STARTUP = "docs/development/failover-benchmarks.md#startup-and-recovery"
FAILOVER = "docs/development/failover-benchmarks.md#failover"
THROUGHPUT = "docs/development/benchmarks.md#throughput-and-cpu-per-record"


def median(cell: str) -> str:
    """Return a published figure without its range."""
    return cell.partition(" (")[0]


def startup_row(published: list[str]) -> list[str]:
    """Return a row of the startup table, without ranges."""
    label, kafka, ours = published
    return [f"[{label}]({STARTUP})", median(kafka), median(ours)]


def failover_row() -> list[str]:
    """Return each system's election time after the leader is killed, and after its machine is unplugged."""
    elections = {}
    for fault, broker, election, *_ in published_rows("failover"):
        elections[fault, broker] = election

    cells = [f"{elections['Killed', broker]} / {elections['Unplugged', broker]}" for broker in ("Kafka", "Strandline")]
    return [f"[Leader failover: killed / unplugged (s)]({FAILOVER})", *cells]


def throughput_row() -> list[str]:
    """Return each system's throughput for replicated writes."""
    [rates] = [row[4] for row in published_rows("replicated") if row[0] == THROUGHPUT_WORKLOAD]
    megabytes = [f"{float(thousands) * 1024 / 1000:.0f}" for thousands in rates.split("; ")]
    return [f"[Producing 1 KiB records to three replicas (MB/s)]({THROUGHPUT})", *megabytes]


def cpu_row() -> list[str]:
    """Return the median and the range of the improvement factors."""
    factors = [float(row[3]) for mark in CPU_TITLES for row in published_rows(mark)]
    label = f"[Relative CPU efficiency, median of {len(factors)} workloads]({THROUGHPUT})"
    return [label, "1", f"{statistics.median_low(factors):.2g} ({min(factors):.2g} to {max(factors):.2g})"]


def summary() -> str:
    """Return the table, followed by the hardware and commit of its sources."""
    startup, memory, recovery = map(startup_row, published_rows("startup"))
    rows = [startup, memory, failover_row(), recovery, throughput_row(), cpu_row()]
    heads = [text.strip() for text in published_section("startup")[0][1:-1].split("|")]
    machines = {published_section(mark)[-1] for mark in ("startup", "failover", *CPU_TITLES)}
    return "\n\n".join([table(heads, rows), *sorted(machines)])


def update_readme() -> None:
    """Replace the table in README."""
    readme = ROOT / "README.md"
    readme.write_text(with_section(readme.read_text(), "summary", summary()))


if __name__ == "__main__":
    print(summary())
