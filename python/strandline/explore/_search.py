"""Selects a program's crash points from its runs, and orders the schedules to test.

The simplest failures come first: single faults before pairs, and the first record before the second.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from itertools import chain, zip_longest
from pathlib import PurePath
from typing import TYPE_CHECKING, NamedTuple

from strandline.explore._schedule import AT_LINES, KINDS, Commit, Fault, Line, Nth

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping, Sequence

    from strandline.explore._schedule import Kind, Point, Schedule, SourceLine


# The maximum number of executions reported per line. A line that reaches this limit is not steady.
MAX_HITS = 50
# For a line that is not steady, the number of executions with a record that become crash points.
MAX_HITS_WITH_RECORD = 3


class Points(NamedTuple):
    """The crash points common to all fault-free runs.

    `steady` holds the lines that execute equally often in every run, and `working` the lines that execute while a
    record is being processed (by short file name). `varying` names the lines and requests that cannot be used as
    crash points.
    """

    points: list[Point]
    short_file_names: dict[str, str]
    steady: frozenset[SourceLine]
    working: frozenset[SourceLine]
    varying: list[str]


def short_names(paths: Collection[str]) -> dict[str, str]:
    """Map each path to its shortest unique suffix."""
    names = {}
    for path in paths:
        parts = PurePath(path).parts
        suffixes = ("/".join(parts[-count:]) for count in range(1, len(parts)))
        others = [other for other in paths if other != path]
        names[path] = next(
            (suffix for suffix in suffixes if not any(other.endswith(f"/{suffix}") for other in others)), path
        )
    return names


def common(runs: Sequence[Sequence[Point]], idle: Collection[SourceLine] = ()) -> Points:
    """Return the crash points common to the fault-free `runs`, whose lines are given with full paths.

    A line qualifies if it executes equally often in every run and is not `idle`. For other lines, only executions with
    a record qualify.
    """
    lines = [[point for point in run if isinstance(point, Line) and not point.has_record] for run in runs]
    shared_points = set(runs[0]).intersection(*runs)
    # The lines that execute while a record is being processed.
    working = {(point.file, point.line) for point in shared_points if isinstance(point, Line) and point.has_record}

    # `number` counts a line's executions, so sorting leaves each line with its total. Counting stops at `MAX_HITS`.
    hit_counts = [{(point.file, point.line): point.number for point in sorted(run)} for run in lines]
    known_lines = sorted(set(chain.from_iterable(hit_counts)))
    steady = frozenset(
        line
        for line in known_lines
        if len({run.get(line) for run in hit_counts}) == 1 and hit_counts[0][line] < MAX_HITS
    ).difference(idle)

    short_file_names = short_names({point.file for run in runs for point in run if isinstance(point, Line)})
    varying = [f"{short_file_names[file]}:{line}" for file, line in known_lines if (file, line) not in steady | working]

    # A commit seen in only some runs is still a crash point, because committing a later offset also triggers it.
    seen_points = dict.fromkeys(chain.from_iterable(runs))
    varying += [str(point) for point in seen_points if isinstance(point, Nth) and point not in shared_points]
    points = [point for point in seen_points if point in shared_points or isinstance(point, Commit)]

    working_lines = frozenset((short_file_names[file], line) for file, line in working)
    return Points(named(points, short_file_names, steady), short_file_names, steady, working_lines, varying)


def named(points: Iterable[Point], files: Mapping[str, str], steady: Collection[SourceLine]) -> list[Point]:
    """Filter `points` to requests, steady lines and other lines' executions with a record, and shorten file names."""
    return [
        point._replace(file=files[point.file]) if isinstance(point, Line) else point
        for point in points
        if not isinstance(point, Line) or (point.file in files and (point[:2] in steady) != point.has_record)
    ]


def unreached(lines: Collection[SourceLine]) -> list[str]:
    """Return the names of lines that never ran, merging consecutive lines into ranges."""
    files = short_names({file for file, _ in lines})
    names = []
    for file, line in sorted(lines):
        if (file, line - 1) not in lines:
            names.append(f"{files[file]}:{line}")
        elif (file, line + 1) not in lines:
            names[-1] += f"-{line}"
    return names


def singles(points: Iterable[Point], kinds: Collection[Kind], working: Collection[object] = ()) -> list[Fault]:
    """Return every single fault at these points.

    The first occurrence of each line and API comes first, then the second, and so on. Within each round, the kinds are
    interleaved.
    """
    passes: Counter[object] = Counter()
    rounds: dict[int, dict[Kind, list[Fault]]] = defaultdict(lambda: {kind: [] for kind in KINDS})
    for point in points:
        source = _source(point)
        passes[source] += 1
        for kind in kinds:
            is_possible = {"raise": source in working, "refuse": source == "Produce"}.get(kind, True)
            if is_possible and (kind in AT_LINES) == isinstance(point, Line):
                rounds[passes[source]][kind].append(Fault(kind, point))
    return [fault for _, by_kind in sorted(rounds.items()) for fault in _interleave(by_kind.values())]


def _source(point: Point) -> object:
    """Return what a point is an occurrence of: a partition's commit, a line or an API."""
    if isinstance(point, Commit):
        return point[:3]
    return point[:2] if isinstance(point, Line) else point.api


def pairs(
    firsts: Iterable[tuple[Schedule, Sequence[Point]]], kinds: Collection[Kind], working: Collection[object] = ()
) -> list[Schedule]:
    """Extend each schedule with a second fault, at each point that its run reached after the first.

    The schedules are interleaved so that a limited budget covers all of them.
    """
    return _interleave([[(*first, second) for second in singles(points, kinds, working)] for first, points in firsts])


def _interleave[T](lists: Iterable[Sequence[T]]) -> list[T]:
    return [item for items in zip_longest(*lists) for item in items if item is not None]
