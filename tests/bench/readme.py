"""Builds README's performance table from the benchmark pages. As a script, it prints the table."""

from report import ROOT, published_rows, published_section, table, with_section

CPU_TITLES = {"single": "One broker", "replicated": "Three replicas"}


def failover_row() -> list[str]:
    """Return each system's election time after the leader is killed."""
    elections = {}
    for fault, broker, election, *_ in published_rows("failover"):
        elections[fault, broker] = election
    return ["Leader failover after `kill -9` (s)", elections["Killed", "Kafka"], elections["Killed", "Strandline"]]


def cpu_row() -> list[str]:
    """Return the workload with the median improvement factor, or the lower of the middle two."""
    ranked = []
    for mark, title in CPU_TITLES.items():
        for label, kafka, ours, factor, *_ in published_rows(mark):
            ranked.append((float(factor), f"{label}, {title.lower()}", kafka, ours))
    ranked.sort()
    _, label, kafka, ours = ranked[(len(ranked) - 1) // 2]
    return [f"CPU per record (µs), our median result of {len(ranked)} workloads: {label}", kafka, ours]


def summary() -> str:
    """Return the table without ranges, followed by the hardware and commit of its sources."""
    startup, memory, recovery = published_rows("startup")
    rows = [startup, memory, failover_row(), recovery, cpu_row()]
    medians = [[label, kafka.partition(" (")[0], ours.partition(" (")[0]] for label, kafka, ours in rows]
    heads = [text.strip() for text in published_section("startup")[0][1:-1].split("|")]
    machines = {published_section(mark)[-1] for mark in ("startup", "failover", *CPU_TITLES)}
    return "\n\n".join([table(heads, medians), *sorted(machines)])


def update_readme() -> None:
    """Replace the table in README."""
    readme = ROOT / "README.md"
    readme.write_text(with_section(readme.read_text(), "summary", summary()))


if __name__ == "__main__":
    print(summary())
