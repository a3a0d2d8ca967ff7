"""Runs the schedules of a program side by side, and repeats what it finds."""

from __future__ import annotations

import asyncio
import math
import queue
import tempfile
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from collections.abc import Set as AbstractSet
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from strandline._explore import judge, search
from strandline._explore.report import ExplorationError, Finding, Report, Result, hint
from strandline._explore.rules import Course, Rules, early_ends, learned
from strandline._explore.schedule import AT_LINES, KINDS, Line, name_of
from strandline._explore.trial import Cancelled, Trial

if TYPE_CHECKING:
    from strandline._explore.judge import Expectation
    from strandline._explore.launcher import Launcher
    from strandline._explore.run import Run
    from strandline._explore.schedule import Kind, Schedule
    from strandline._strandline import Cluster

_NEVER = (
    "what no exploration tries: other input than that of the seed, such as a larger batch; another order of threads; "
    "a broker that fails; a library's own exceptions; and a crash inside a line or a library"
)


@dataclass(frozen=True)
class Options:
    """The arguments of `explore` that the search needs."""

    outcome: Callable[[Run], Iterable[object]] | None
    reset: Callable[[Run], object] | None
    expect: Expectation
    schedule: Schedule | None
    faults: int
    kinds: Sequence[Kind]
    max_runs: int
    repeats: int
    workers: int
    find_all: bool
    allow_stuck: bool


class Written(NamedTuple):
    """A record that the program wrote: an item of the default outcome."""

    topic: str
    key: bytes | None
    value: bytes | None

    def __repr__(self) -> str:
        key = "" if self.key is None else f" with key {self.key!r}"
        return f"the record {self.value!r}{key} in {self.topic}"


class _Played(NamedTuple):
    schedule: Schedule
    course: Course
    work: list[object]


def unfinished(name: str, course: Course) -> ExplorationError:
    """Return the error for a program that does not end although it gets no fault."""
    advice = "\nif it does not commit its inputs to the end, pass done=, which returns whether its work is done"
    needs_advice = course.stuck.startswith("it has made no progress") and "requested to stop" not in course.stuck
    return ExplorationError(f"{name} does not finish without any fault: {course.stuck}{advice * needs_advice}")


def _unjudged(schedule: Schedule, story: list[str], error: Exception) -> ExplorationError:
    """Return the error for a run with faults in which `outcome` or `done` has raised an exception."""
    lines = [f'the run with the schedule "{name_of(schedule)}" cannot be judged: {type(error).__name__}: {error}']
    lines += [f"  {number}. {step}" for number, step in enumerate(story, 1)]
    lines.append("outcome= and done= must also return if work is lost or half done, as when a file is missing")
    return ExplorationError("\n".join(lines))


def _some(names: list[str]) -> str:
    return ", ".join(names[:8]) + (", ..." if len(names) > 8 else "")


class Explorer:
    """One exploration of a program, on forks of a seeded cluster."""

    def __init__(self, seeded: Cluster, launcher: Launcher, folder: Path, rules: Rules, options: Options) -> None:
        """Prepare it; the runs have their files in `folder`."""
        self._seeded, self._launcher, self._folder = seeded, launcher, folder
        self._rules, self._options = rules, options
        self._pool = ThreadPoolExecutor(options.workers, "strandline-explore")
        self._cancelled = threading.Event()
        self._report = Report(options.expect)
        self._expected: list[object] = []
        self._is_outcome_a_set = False
        self._lines: dict[str, set[tuple[str, int]]] = {"function": set(), "line": set(), "idle": set()}
        # How long lost or doubled work waits for the runs beside it, which may be stuck.
        self._patience = 0.0
        # The test's functions run in its thread, which may own a connection. In an event loop they could not call
        # `asyncio.run` there.
        self._calls: queue.SimpleQueue[Callable[[], object]] = queue.SimpleQueue()
        self._has_loop = asyncio._get_running_loop() is not None

    def explore(self) -> Report:
        """Run the program without faults, and then with each schedule."""
        began = time.monotonic()
        try:
            points = self._learn()
            if self._options.schedule is None:
                self._search(points)
            else:
                self._repeat_one(self._options.schedule)
        finally:
            self._cancelled.set()
            self._pool.shutdown(cancel_futures=True)
        self._add_doubts(points)
        self._report.seconds = time.monotonic() - began
        return self._report

    def _ask(self, function: Callable[[Run], object], run: Run) -> Any:
        """Return the result of one of the test's functions, which `_serve` calls."""
        if self._has_loop:
            return function(run)
        answer: Future[object] = Future()

        def call() -> None:
            try:
                answer.set_result(function(run))
            except Exception as error:
                answer.set_exception(error)

        self._calls.put(call)
        while not wait([answer], 0.1).done:
            if self._cancelled.is_set():
                raise Cancelled
        return answer.result()

    def _submit(self, function: Callable[..., Any], *arguments: object) -> Future[Any]:
        future = self._pool.submit(function, *arguments)
        future.add_done_callback(lambda _: self._calls.put(bool))
        return future

    def _serve(self, futures: Collection[Future[Any]], patience: float = math.inf) -> list[Future[Any]]:
        """Call the test's functions for the runs until one of them ends. Return those that have ended."""
        until = time.monotonic() + patience
        while not (ended := [future for future in futures if future.done()]) and time.monotonic() < until:
            with suppress(queue.Empty):
                self._calls.get(timeout=0.1)()
        return ended

    def _all(self, function: Callable[..., Any], *arguments: object) -> list[Any]:
        futures = [self._submit(function, argument) for argument in arguments]
        return [self._serve([future])[0].result() for future in futures]

    @contextmanager
    def _trial(self, rules: Rules) -> Iterator[Trial]:
        with (
            tempfile.TemporaryDirectory(dir=self._folder, ignore_cleanup_errors=True) as folder,
            self._seeded.fork() as cluster,
            closing(Trial(cluster, self._launcher, Path(folder), rules, self._cancelled)) as trial,
        ):
            if self._options.reset is not None:
                self._ask(self._options.reset, trial.run)
            yield trial

    def _work_at_start(self, rules: Rules) -> list[object]:
        """Return the outcome of a run that has not begun, if it can be read."""
        if self._options.outcome is not None:
            with self._trial(rules) as trial, suppress(Exception):
                return self._work(trial.run, Course())
        return []

    def _play(self, schedule: Schedule) -> _Played:
        def done(run: Run) -> object:
            with judging():
                return self._rules.done and self._ask(self._rules.done, run)

        @contextmanager
        def judging() -> Iterator[None]:
            try:
                yield
            except Exception as error:
                if not schedule or isinstance(error, Cancelled):
                    raise
                raise _unjudged(schedule, trial.story(), error) from error

        with self._trial(replace(self._rules, done=done if self._rules.done else None)) as trial:
            course = trial.play(schedule)
            for kind, lines in self._lines.items():
                lines.update(course.lines.get(kind, ()))
            if course.has_yielded:
                # If no work is missing, only a commit is. The outcome of a stuck run need not be readable.
                with suppress(Exception):
                    if not judge.without(self._expected, work := self._work(trial.run, course)):
                        return _Played(schedule, replace(course, stuck=""), work)
            with judging():
                return _Played(schedule, course, [] if course.stuck else self._work(trial.run, course))

    def _work(self, run: Run, course: Course) -> list[object]:
        if self._options.outcome is None:
            messages = (message for topic in course.written for message in run.messages(topic))
            return [Written(message.topic, message.key, message.value) for message in messages]
        work: list[object] = self._ask(self._items, run)
        return work

    def _items(self, run: Run) -> list[object]:
        assert self._options.outcome is not None
        work = self._options.outcome(run)
        self._is_outcome_a_set |= isinstance(work, AbstractSet)
        return judge.items_of(work)

    def _add_doubts(self, points: search.Points) -> None:
        """Add what no run has covered, and what makes a report without findings doubtful."""
        if lines := search.unreached(self._lines["function"] - self._lines["line"]):
            self._report.not_tried.append(f"{_some(lines)}, which no run has reached")
        self._report.not_tried.append(_NEVER)
        options, results, warnings = self._options, self._report.results, self._report.warnings
        if self._is_outcome_a_set and options.expect != "at_least_once":
            warnings.append("outcome returns a set, which cannot show work that is done twice: return a list")
        if options.schedule is None and not points.working and any(kind in AT_LINES for kind in options.kinds):
            advice = "poll and work in different lines, and name installed packages in trace="
            warnings.append(
                "no line that works on a record is a point, so a loss by auto-commit cannot show: "
                + ("pass a function instead of a command" if self._launcher.is_command else advice)
            )
        if 2 * (missed := sum(result.verdict == "not reached" for result in results)) > len(results):
            warnings.append(f"{missed} of {len(results)} schedules have not reached their points")

    def _learn(self) -> search.Points:
        """Run the program without faults, and take its outcome, its pace and its points from that."""
        [before] = self._all(self._work_at_start, self._rules)
        plain: list[_Played] = []
        # The first run has the program's own timers, and shows how long it rests at its work.
        for count in (1, 2):
            began = time.monotonic()
            plain += self._all(self._play, *[()] * count)
            self._patience = 4 * (time.monotonic() - began)
            if stuck := [played.course for played in plain if played.course.stuck]:
                raise unfinished("the program", stuck[0])
            courses = [played.course for played in plain]
            points = search.common([course.points for course in courses], self._lines["idle"])
            self._rules = learned(self._rules, courses, points.steady if count == 2 else frozenset())
        self._expected = plain[0].work
        for played in plain[1:]:
            only = judge.without(self._expected, played.work), judge.without(played.work, self._expected)
            if any(only):
                raise ExplorationError(
                    f"two runs without faults have different outcomes: only one has {judge.listed(only[0])}, and only "
                    f"the other {judge.listed(only[1])}. Pass an outcome= that leaves out times and random ids, and "
                    "reset= if the program keeps data outside run.folder"
                )
        if not self._expected:
            raise ExplorationError(
                "the outcome of a run without faults is empty, so no loss could show: let seed= write the program's "
                "input, and pass outcome= if the program does not write its results to topics"
            )
        [after] = self._all(self._work_at_start, self._rules)
        if left := judge.without(after, before) or (after if not judge.without(self._expected, after) else []):
            self._report.warnings.append(
                f"the outcome has {judge.listed(left)} before the program has started, so a loss of that cannot show: "
                "keep the work in run.folder, or pass a reset= that removes it"
            )
        self._report.warnings += early_ends("the program", courses)
        return points

    def _search(self, points: search.Points) -> None:
        options, not_tried = self._options, self._report.not_tried
        schedules: list[Schedule] = [(fault,) for fault in search.singles(points.points, options.kinds, points.working)]
        if not schedules:
            raise ExplorationError(
                f"the program has no point for the faults {', '.join(options.kinds)}: it must send one of the requests "
                "that write, or run lines of a traced file equally often in each run"
            )
        passed = self._try(schedules, "single faults")
        if options.faults == 1:
            not_tried.append("pairs of faults; faults=2 tries them")
        else:
            firsts = [(one.schedule, search.named(one.course.points, points.files, points.steady)) for one in passed]
            self._try(search.pairs(firsts, options.kinds, points.working), "pairs of faults")
        if left_out := [kind for kind in KINDS if kind not in options.kinds]:
            not_tried.append(f"the faults {', '.join(left_out)}, which kinds= leaves out")
        if self._launcher.is_command:
            not_tried.append("faults at lines, because the program is a command")
        elif not any(isinstance(point, Line) for point in points.points):
            not_tried.append("faults at lines, because no line of a traced file runs equally often in each run")
        if points.varying:
            not_tried.append(f"{_some(points.varying)}, whose counts differ between runs or reach {search.MOST_HITS}")

    def _try(self, schedules: list[Schedule], what: str) -> list[_Played]:
        """Try schedules in their order until the search ends. Return the runs that had all their faults and passed."""
        options, report = self._options, self._report
        waiting = deque(enumerate(schedules))
        running: dict[Future[_Played], int] = {}
        finished: dict[int, tuple[_Played, Result]] = {}
        suspects: list[int] = []
        budget = options.max_runs - len(report.results)
        while options.find_all or not report.findings:
            while waiting and not suspects and len(running) < options.workers and waiting[0][0] < budget:
                at, schedule = waiting.popleft()
                running[self._submit(self._play, schedule)] = at
            if not running:
                break
            is_urgent = not options.find_all and any(finished[at][1].verdict != "stuck" for at in suspects)
            ended = self._serve(running, self._patience if is_urgent else math.inf)
            for future in ended:
                at, played = running.pop(future), future.result()
                finished[at] = played, self._judged(played)
                if self._fails(finished[at][1]):
                    suspects.append(at)
            # The runs that began earlier end first, so that the same story is reported each time.
            if not (running and ended):
                suspects.sort(key=lambda at: (finished[at][1].verdict == "stuck", at))
                self._confirm([finished[at] for at in suspects])
                suspects.clear()
        ordered = [pair for _, pair in sorted(finished.items())]
        report.results += [result for _, result in ordered]
        left = len(waiting) + len(running)
        if left:
            is_found = report.findings and not options.find_all
            reason = "the search ends at its first finding" if is_found else f"max_runs is {options.max_runs}"
            report.not_tried.append(f"{left} of {len(schedules)} {what}, because {reason}")
            if not is_found and len(schedules[0]) == 1:
                report.warnings.append(f"max_runs={options.max_runs} leaves out {left} single faults")
        return [played for played, result in ordered if played.course.is_reached and not self._fails(result)]

    def _confirm(self, suspects: list[tuple[_Played, Result]]) -> None:
        """Repeat failed runs. Without `find_all`, keep the first that always fails, or else the most reliable one."""
        found = []
        for played, result in suspects:
            finding = self._finding(played.schedule, result, self._repeats(played.schedule))
            if not finding.failed or self._is_allowed(finding):
                self._report.doubts.append(finding)
                continue
            found.append(finding)
            if finding.failed == finding.repeats and not self._options.find_all:
                break
        if found:
            self._report.findings += found if self._options.find_all else [max(found, key=lambda one: one.failed)]

    def _repeat_one(self, schedule: Schedule) -> None:
        results = self._repeats(schedule)
        if all(result.verdict == "not reached" for result in results):
            raise ExplorationError(
                f'the program does not reach the points of the schedule "{name_of(schedule)}": '
                "if its lines have moved, explore it without schedule="
            )
        first = next(filter(self._fails, results), None)
        if first is None:
            self._report.results.append(next(result for result in results if result.verdict != "not reached"))
        else:
            finding = self._finding(schedule, first, results)
            self._report.results.append(finding.result)
            (self._report.doubts if self._is_allowed(finding) else self._report.findings).append(finding)
        self._report.not_tried.append("all other schedules, because schedule= is given")

    def _repeats(self, schedule: Schedule) -> list[Result]:
        return [self._judged(played) for played in self._all(self._play, *[schedule] * self._options.repeats)]

    def _judged(self, played: _Played) -> Result:
        schedule, course, work = played
        lost = [] if course.stuck else judge.without(self._expected, work)
        doubled = judge.without(work, self._expected)
        verdict = judge.verdict_of(self._expected, work, is_stuck=bool(course.stuck), is_reached=course.is_reached)
        return Result(name_of(schedule), verdict, lost, doubled, course.story, course.stuck)

    def _fails(self, result: Result) -> bool:
        return result.verdict == "stuck" or judge.breaks(self._options.expect, result.lost, result.doubled)

    def _is_allowed(self, finding: Finding) -> bool:
        return finding.result.verdict == "stuck" and self._options.allow_stuck

    def _finding(self, schedule: Schedule, result: Result, repeats: list[Result]) -> Finding:
        """Return the finding of a run. Any failed repeat confirms it. It reports a stuck run only if all are stuck."""
        expect, failures = self._options.expect, list(filter(self._fails, repeats))
        result = min([result, *failures], key=lambda one: one.verdict == "stuck")
        failed = len(failures)
        summary = judge.sentence(expect, self._expected, result.lost, result.doubled) or "the program is stuck"
        is_loss = bool(result.lost) and expect != "at_most_once"
        return Finding(result, summary, failed, len(repeats), hint(schedule, result, is_loss))
