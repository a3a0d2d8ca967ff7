"""Limits for a run, and the program behavior observed in the fault-free runs."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from strandline.explore._clients import INTERVAL
from strandline.explore._report import some

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Sequence

    from strandline.explore._run import Run
    from strandline.explore._schedule import SourceLine
    from strandline.explore._trial import Trial

# A stall of this many seconds lets each client timer fire several times.
_QUIET = 5 * INTERVAL


@dataclass(frozen=True)
class Rules:
    """How the caller wants runs to be supervised."""

    stall_timeout: float
    """A run is stuck after this many seconds without progress."""
    total_timeout: float
    """A run is also stuck after this many seconds in total, even if it is making progress."""
    done: Callable[[Run], object] | None = None
    is_traced: bool = True
    seeded_topics: frozenset[str] = frozenset()
    """The topics that contain input. The report warns if the program does not read one of them."""


class BaselineProfile:
    """The program's behavior, as observed in the fault-free runs."""

    def __init__(self, baseline: Sequence[Trial] = (), steady: Collection[SourceLine] = ()) -> None:
        """Summarize fault-free runs. `steady` holds the lines that do real work, as opposed to idle polling."""
        self.steady_lines = steady
        # In the first run, the program's clients keep their own timers.
        self.is_first_run = not baseline
        # After this many seconds without progress, the program has done all it can. The first run is excluded because
        # its pauses may come from timers that later runs shorten.
        self.quiet_seconds = _QUIET + 1.25 * min((trial.longest_pause for trial in baseline[1:]), default=0.0)
        # The longest pause after which the program resumed work, as when it waits to fill a buffer.
        self.longest_working_pause: float = baseline[0].longest_working_pause if baseline else 0.0

        inputs = {source for trial in baseline for source in trial.traffic.inputs()}
        # The inputs of groups whose ID is the same in every run, and the topics that any group reads.
        self.inputs = frozenset(
            candidate
            for candidate in inputs
            if all(candidate.group_id in trial.traffic.request_span_by_group for trial in baseline)
        )
        self.topics = {source.topic for source in inputs}
        self.has_new_groups = self.inputs != inputs

        self.reaches_end = bool(baseline) and all(trial.reaches_end for trial in baseline)
        # Whether the program always appears busy, so that waiting for it to go idle is pointless.
        self.is_never_idle = bool(baseline) and all(trial.was_stopped_while_busy for trial in baseline)


def early_ends(name: str, rules: Rules, baseline: Sequence[Trial]) -> list[str]:
    """Return reasons to suspect that the fault-free runs were stopped before the program had finished."""
    reasons = []
    if not rules.done and (unread := rules.seeded_topics.difference(*(trial.traffic.topics() for trial in baseline))):
        reasons.append(f"{name} has not read the records in {some(sorted(unread))}: if it reads them later, pass done=")
    if any(trial.was_stopped_while_busy for trial in baseline):
        reasons.append(
            f"{name} received SIGTERM while it appeared to be busy: make it check run.stopping, or increase timeout="
        )
    return reasons
