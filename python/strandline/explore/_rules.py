"""The limits of a run, and what the runs without faults show about a program."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from strandline.explore._clients import INTERVAL
from strandline.explore._report import some

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Sequence

    from strandline.explore._run import Run
    from strandline.explore._trial import Trial

# In seconds: a stall of this length lets each of the clients' timers fire several times.
_QUIET = 5 * INTERVAL


@dataclass(frozen=True)
class Rules:
    """How the caller wants runs to be supervised."""

    timeout: float
    """After this many seconds without progress a run is stuck."""
    longest: float
    """A run that makes progress for this long is stuck too."""
    done: Callable[[Run], object] | None = None
    traces: bool = True
    seeded: frozenset[str] = frozenset()
    """The topics with records. A program that does not read one of them gets a warning."""


class Habits:
    """What the runs without faults have shown about a program."""

    def __init__(self, plain: Sequence[Trial] = (), steady: Collection[tuple[str, int]] = ()) -> None:
        """Learn from these runs. `steady` are the lines that do work, unlike those of idle polls."""
        self.steady = steady
        # In the first run the program's clients keep their own timers.
        self.is_first = not plain
        # After this long without progress, the program has done all that it can. A pause of the first run may be the
        # interval of a timer that the other runs have shortened.
        self.quiet = _QUIET + 1.25 * min((trial.longest_pause for trial in plain[1:]), default=0.0)
        # The longest time that it rests before it goes on with its work, as when it fills a buffer.
        self.pace: float = plain[0].pace if plain else 0.0
        inputs = {known for trial in plain for known in trial.traffic.inputs()}
        # The inputs of the groups that have the same id in each run, and the topics that any group reads.
        self.inputs = frozenset(
            candidate for candidate in inputs if all(candidate.group_id in trial.traffic.groups for trial in plain)
        )
        self.topics = {known.topic for known in inputs}
        self.has_new_groups = self.inputs != inputs
        self.reaches_end = bool(plain) and all(trial.reaches_end for trial in plain)
        # Whether the program seems to work for ever, so that waiting for its end is of no use.
        self.is_never_idle = bool(plain) and all(trial.is_cut for trial in plain)


def early_ends(name: str, rules: Rules, baseline: Sequence[Trial]) -> list[str]:
    """Return the reasons to suspect that runs without faults were ended before the program had finished."""
    reasons = []
    if not rules.done and (unread := rules.seeded.difference(*(trial.traffic.topics() for trial in baseline))):
        reasons.append(f"{name} has not read the records in {some(sorted(unread))}: if it reads them later, pass done=")
    if any(trial.is_cut for trial in baseline):
        reasons.append(
            f"{name} received SIGTERM while it appeared to be busy: make it check run.stopping, or increase timeout="
        )
    return reasons
