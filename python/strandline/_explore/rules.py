"""What goes into a run and what comes out of it, and what the runs without faults show about a program."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from strandline._explore.clients import INTERVAL

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from strandline._explore.run import Run
    from strandline._explore.schedule import Point
    from strandline._explore.traffic import Input

# In seconds: a stall of this length lets each of the clients' timers fire several times.
_QUIET = 5 * INTERVAL


@dataclass(frozen=True)
class Rules:
    """How runs are supervised. The runs without faults provide the fields from `is_first` on."""

    timeout: float
    """After this many seconds without progress a run is stuck."""
    longest: float
    """A run that makes progress for this long is stuck too."""
    done: Callable[[Run], object] | None = None
    traces: bool = True
    seeded: frozenset[str] = frozenset()
    """The topics with records. A program that does not read one of them gets a warning."""
    is_first: bool = True
    """Whether nothing is known about the program. Its clients keep their own timers then."""
    quiet: float = _QUIET
    """After this long without progress, the program has done all that it can."""
    inputs: frozenset[Input] = frozenset()
    """The inputs of the groups that have the same id in each run."""
    topics: frozenset[str] = frozenset()
    """The topics that any group reads."""
    has_new_groups: bool = False
    pace: float = 0.0
    """The longest time that it rests before it goes on with its work, as when it fills a buffer."""
    is_never_idle: bool = False
    """Whether the program seems to work for ever, so that waiting for its end is of no use."""
    steady: frozenset[tuple[str, int]] = frozenset()
    """The lines that do work, unlike those of idle polls."""
    reaches_end: bool = False
    """Whether the program commits its inputs to the end."""


@dataclass
class Course:
    """What happened in a run, apart from its outcome."""

    stuck: str = ""
    """Why it has not ended, if so."""
    is_reached: bool = True
    story: list[str] = field(default_factory=list)
    points: list[Point] = field(default_factory=list)
    """The points after its last fault, with whole paths."""
    inputs: frozenset[Input] = frozenset()
    written: list[str] = field(default_factory=list)
    read: frozenset[str] = frozenset()
    reaches_end: bool = False
    longest_pause: float = 0.0
    lines: dict[str, set[tuple[str, int]]] = field(default_factory=dict)
    """By the kind of event: the lines of each "function" that was called, each "line" that ran, and the "idle" ones."""
    pace: float = 0.0
    unread: frozenset[str] = frozenset()
    """The seeded topics that it has neither read nor written."""
    is_cut: bool = False
    """Whether it got SIGTERM while it seemed to be working."""
    has_yielded: bool = False
    """Whether it was stuck by its offsets, but has ended in an orderly way when that was requested."""


def learned(rules: Rules, courses: Sequence[Course], steady: frozenset[tuple[str, int]]) -> Rules:
    """Return the rules for the next runs, from the courses of those without faults."""
    inputs = frozenset().union(*(course.inputs for course in courses))
    groups = set.intersection(*({known.group_id for known in course.inputs} for course in courses))
    return replace(
        rules,
        is_first=False,
        # A pause of the first run may be the interval of a timer that the other runs have shortened.
        quiet=_QUIET + 1.25 * min((course.longest_pause for course in courses[1:]), default=0.0),
        inputs=frozenset(known for known in inputs if known.group_id in groups and len(courses) > 1),
        topics=frozenset(known.topic for known in inputs),
        has_new_groups=any(known.group_id not in groups for known in inputs),
        steady=steady,
        reaches_end=all(course.reaches_end for course in courses),
        pace=courses[0].pace,
        is_never_idle=all(course.is_cut for course in courses),
    )


def early_ends(name: str, courses: Sequence[Course]) -> list[str]:
    """Return the reasons to suspect that runs without faults were ended before the program had finished."""
    reasons = []
    if unread := sorted(frozenset.intersection(*(course.unread for course in courses))):
        names = ", ".join(unread[:8]) + (", ..." if len(unread) > 8 else "")
        reasons.append(f"{name} has not read the records in {names}: if it reads them later, pass done=")
    if any(course.is_cut for course in courses):
        reasons.append(f"{name} got SIGTERM while it seemed to be working: let it read run.stopping, or raise timeout=")
    return reasons
