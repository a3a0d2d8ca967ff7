"""All measurements of three brokers."""

import time
from collections.abc import Iterator
from pathlib import Path

from cluster_failures import by_itself, hung, killed
from cluster_load import KINDS, ages, running, starting
from measures import Sizes
from process import give_room
from report import Figures


def cluster(kind: str, folder: Path, sizes: Sizes) -> Iterator[Figures]:
    """Yield all figures of three brokers of one kind. Each run of the failures has new brokers."""
    with running(KINDS[kind], folder / "load") as three:
        yield from ages(kind, three, sizes)
    for run in range(sizes.runs):
        give_room(folder)
        started = time.monotonic()
        with running(KINDS[kind], folder / f"failures-{run}") as three:
            yield starting(kind, three, started)
            if kind == "strandline":
                yield hung(three)
            yield killed(three)
        if kind == "strandline":
            yield by_itself(folder / f"ours-{run}", sizes)
