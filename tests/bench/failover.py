"""Measures how long default-configured clients stall when a leader fails, on Strandline and Apache Kafka.

    failover.py [--write]

Each measurement runs this script again in its own network namespaces, with `--one BROKER FAULT`.
"""

import argparse
import json
import math
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from readme import update_readme
from report import publish, table

from support.apart import way_in
from support.nodes import Kafka, Node, Ours
from support.outages import measure, python_clients

BROKERS: dict[str, type[Node]] = {"Kafka": Kafka, "Strandline": Ours}
FAULTS = {
    "killed": "Killed",
    "unplugged": "Unplugged",
    "cut-off": "Cut off from its peers",
    "frozen": "Frozen",
    "hung-disk": "Hung disk",
}
COLUMNS = ["Election", "Strandline producer", "Strandline consumer", "librdkafka producer", "librdkafka consumer"]
LIMIT = 120


def measure_one(broker: str, fault: str) -> dict[str, float]:
    """Return the time until the election, and the outage of each client, in seconds."""
    with tempfile.TemporaryDirectory() as directory:
        outcome = measure(
            Path(directory), BROKERS[broker], fault, python_clients("strandline", "librdkafka"), limit=LIMIT
        )
    outages = {f"{name} {role}": seconds for (name, role), seconds in outcome.outages.items()}
    return {"election": outcome.election, **outages}


def row(broker: str, fault: str, figures: dict[str, float]) -> list[str]:
    """Return the table row of one measurement."""
    times = [figures[column.lower()] for column in COLUMNS]
    return [FAULTS[fault], broker, *(f"{time:.1f}" if math.isfinite(time) else f"over {LIMIT}" for time in times)]


def main() -> None:
    """Measure every fault on both brokers."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--one", nargs=2, metavar=("BROKER", "FAULT"))
    parser.add_argument("--write", action="store_true")
    options = parser.parse_args()
    if options.one:
        print(json.dumps(measure_one(*options.one)))
        return

    rows = []
    for fault in FAULTS:
        for broker in BROKERS:
            output = subprocess.check_output([*way_in(), sys.executable, __file__, "--one", broker, fault])
            rows.append(row(broker, fault, json.loads(output)))
    publish("failover", table(["Leader fault", "Broker", *COLUMNS], rows), write=options.write)
    if options.write:
        update_readme()


if __name__ == "__main__":
    main()
