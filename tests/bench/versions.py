"""Measures the main rows with two versions in turn, so that a loss can be told from another machine.

    versions.py OLD NEW [--only one,three,...] [--rounds 3]

OLD and NEW are virtual environments with a wheel and the tools of the tests. The figures are medians of the rounds.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections import defaultdict
from dataclasses import replace
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import cluster_load
import costs
import measures
from cluster_failures import KILLED, longest_gap
from measures import FULL, PYTHON, SCHEMAS, measured, measured_runs
from report import Figures, cell, collected
from run import strandline

from support.nodes import Ours

SIZES = replace(FULL, runs=1, seconds=1, shared=400_000)


def three(folder: Path) -> Figures:
    """Return the throughput of three brokers, and the gap after their leader is killed."""
    figures: Figures = {}
    with cluster_load.running(Ours, folder) as brokers:
        for name, count, batch in (("warm", 30_000, 10**6), ("1 KiB", 300_000, 10**6), ("small", 60_000, 16 << 10)):
            found = cluster_load.produced(brokers, name.replace(" ", "-"), count, 1024, batch)
            figures |= {f"{name} {figure}": found[figure] for figure in ("cpu", "rate") if name != "warm"}
        cluster_load.create(brokers, "killed")
        figures["killed"] = longest_gap(brokers, "killed", "KILL", 30)
    return figures | measured(KILLED)


MEASURES = {
    "one": lambda folder: measures.throughput(strandline, folder, SIZES),
    "start": lambda folder: [measures.starting(strandline, folder)],
    "produce": lambda folder: [costs.large(costs.Peer("strandline", folder, {}))],
    "small": lambda folder: [costs.small(costs.Peer("strandline", folder, {}))],
    "three": lambda folder: [three(folder)],
    "queues": lambda folder: measures.queues(strandline, folder, SIZES),
    "python": lambda _: measured_runs(PYTHON, "strandline", "-", 1_000_000),
    "schemas": lambda _: measured_runs(SCHEMAS, 100_000, 1),
}


def main() -> None:
    """Run each measure with the Python of each version, and print a table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("versions", nargs=2, type=Path)
    parser.add_argument("--only", default=",".join(MEASURES))
    parser.add_argument("--rounds", type=int, default=3)
    chosen = parser.parse_args()
    print("| figure | old | new |\n|---|---|---|")
    with tempfile.TemporaryDirectory() as base:
        for measure in chosen.only.split(","):
            found: dict[str, tuple[list[float], list[float]]] = defaultdict(lambda: ([], []))
            for index, version in list(enumerate(chosen.versions)) * chosen.rounds:
                folder = tempfile.mkdtemp(dir=base)
                environment = {**os.environ, "STRANDLINE_BIN": str(version / "bin/strandline"), "MEASURE": measure}
                output = subprocess.check_output([version / "bin/python", __file__, folder], env=environment)
                for name, runs in json.loads(output.splitlines()[-1]).items():
                    found[name][index].extend(runs)
                shutil.rmtree(folder)
            for name, both in found.items():
                print(f"| {measure}: {name} | {' | '.join(map(cell, both))} |", flush=True)


if "MEASURE" in os.environ:
    print(json.dumps(collected(MEASURES[os.environ["MEASURE"]](Path(sys.argv[1])))))
else:
    main()
