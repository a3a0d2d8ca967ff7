"""Measures how long a send takes when it must first take over a shared directory. The target is under a second."""

import argparse
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from report import RUNS, collected, figures_table, publish

import strandline as sl
from support.sharing import Sharer

TARGET_MS = 1000
ENDINGS = {"The owner has exited": Sharer.exit, "The owner was killed": Sharer.kill}


def measure(end: Callable[[Sharer], None]) -> float:
    """Return the milliseconds from the owner's termination to the next acknowledgement, with 10 MB in the topic."""
    with (
        tempfile.TemporaryDirectory() as directory,
        closing(Sharer(Path(directory))) as owner,
        sl.open_cluster(directory) as client,
        client.producer() as producer,
    ):
        for _ in range(10_000):
            producer.send("events", bytes(1000))
        producer.flush()
        end(owner)

        began = time.monotonic()
        producer.send("events", "next").result()
        return 1000 * (time.monotonic() - began)


def main() -> None:
    """Measure both kinds of takeover, and fail if either misses the target."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--write", action="store_true")
    options = parser.parse_args()

    figures = collected({name: measure(end) for name, end in ENDINGS.items()} for _ in range(RUNS))
    publish("takeover", figures_table("Time to the next acknowledgement (ms)", figures), write=options.write)
    if any(statistics.median(runs) >= TARGET_MS for runs in figures.values()):
        sys.exit(f"a takeover took longer than the target of {TARGET_MS} ms")


if __name__ == "__main__":
    main()
