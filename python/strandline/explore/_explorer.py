"""Runs a program's fault schedules concurrently, and repeats failed runs to confirm them."""

from __future__ import annotations

import math
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence, Set as AbstractSet
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from strandline._base.clock import monotonic
from strandline.explore import _search as search, _verdicts as verdicts
from strandline.explore._report import ExplorationError, Finding, Report, Result, hint, some
from strandline.explore._rules import BaselineProfile, Rules, early_ends
from strandline.explore._schedule import AT_LINES, KINDS, Line, name_of
from strandline.explore._trial import TICK, Trial

if TYPE_CHECKING:
    from strandline._strandline import Cluster
    from strandline.explore._launcher import Launcher
    from strandline.explore._run import Run
    from strandline.explore._schedule import Kind, Schedule, SourceLine
    from strandline.explore._verdicts import Expectation

_OUT_OF_SCOPE = (
    "scenarios outside the explorer's scope: input other than the seed, such as a larger batch; other thread "
    "interleavings; broker failures; library-specific exceptions, except a database driver's OperationalError; "
    "SIGTERM, Ctrl-C or cancellation during processing; and crashes within a line or a library"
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
    """A record that the program wrote. The default outcome is a list of these."""

    topic: str
    key: bytes | None
    value: bytes | None

    def __repr__(self) -> str:
        key = "" if self.key is None else f" with key {self.key!r}"
        return f"the record {self.value!r}{key} in {self.topic}"


class _FinishedRun(NamedTuple):
    trial: Trial
    work: list[object]
    result: Result


class Explorer:
    """One exploration of a program, on forks of a seeded cluster."""

    def __init__(self, seeded: Cluster, launcher: Launcher, directory: Path, rules: Rules, options: Options) -> None:
        """Set up an exploration whose runs store their files under `directory`."""
        self._seeded_cluster = seeded
        self._launcher = launcher
        self._directory = directory
        self._rules = rules
        self._options = options

        self._profile = BaselineProfile()
        # Closing a cluster in the test's thread would delay the other runs.
        self._close_executor = ThreadPoolExecutor(options.workers, "strandline-explore")

        self._report = Report(options.expect)
        self._expected_work: list[object] = []
        self._is_outcome_a_set = False
        # Traced lines by event type: "function" (in a called function), "line" (executed) and "idle".
        self._lines_by_event: dict[str, set[SourceLine]] = defaultdict(set)
        # After a run loses or duplicates work, how many seconds to wait for concurrent runs, which may be stuck.
        self._concurrent_run_timeout = 0.0

    def explore(self) -> Report:
        """Run the program without faults, and then with each schedule."""
        started_at = monotonic()
        with self._close_executor:
            points = self._run_baseline()
            if self._options.schedule is None:
                self._search(points)
            else:
                self._repeat_given_schedule(self._options.schedule)
        self._add_caveats(points)
        self._report.seconds = monotonic() - started_at
        return self._report

    def _run_schedules(self, schedules: Sequence[Schedule], *, until_failure: bool = False) -> list[_FinishedRun]:
        """Run schedules concurrently, and return the finished runs in schedule order.

        With `until_failure`, no run starts after the first failure. Each run is a generator that advances once per
        tick.
        """
        waiting = list(enumerate(schedules))
        deadline = math.inf
        running: dict[int, Iterator[_FinishedRun | None]] = {}
        finished: dict[int, _FinishedRun] = {}

        with ExitStack() as stack:
            while (waiting or running) and (tick_start := monotonic()) < deadline:
                if waiting and len(running) < self._options.workers:
                    index, schedule = waiting.pop(0)
                    running[index] = stack.enter_context(closing(self._run_schedule(schedule)))
                for index in list(running):
                    if (played := next(running[index])) is None:
                        continue
                    del running[index]
                    finished[index] = played
                    if until_failure and self._is_failure(played.result):
                        # Let runs that have already started finish, so that the same failure is reported every time.
                        waiting.clear()
                        # Lost or duplicated work is already a finding, so do not wait long for runs that may be stuck.
                        if not played.trial.stuck_reason:
                            deadline = monotonic() + self._concurrent_run_timeout
                time.sleep(max(tick_start + TICK - monotonic(), 0))
        return [finished[index] for index in sorted(finished)]

    @contextmanager
    def _new_trial(self) -> Iterator[Trial]:
        with (
            tempfile.TemporaryDirectory(dir=self._directory, ignore_cleanup_errors=True) as directory,
            ExitStack() as stack,
        ):
            cluster = self._seeded_cluster.fork()
            stack.callback(self._close_executor.submit, cluster.close)
            trial = Trial(cluster, self._launcher, Path(directory), self._rules, self._profile)
            stack.callback(trial.close)
            if self._options.reset is not None:
                trial.run_callback(self._options.reset)
            yield trial

    def _work_at_start(self) -> list[object]:
        """Return the outcome before the program has started, or an empty list if it cannot be read."""
        if self._options.outcome is not None:
            with self._new_trial() as trial, suppress(Exception):
                return self._collect_work(trial)
        return []

    def _run_schedule(self, schedule: Schedule) -> Generator[_FinishedRun | None]:
        """Yield `None` for each tick of a run, and then its result."""
        with self._new_trial() as trial:
            yield from trial.play(schedule)
            # If all the work is done, only a commit is missing. Reading the outcome of a stuck run may fail.
            with suppress(Exception):
                if trial.has_stopped_on_request:
                    missing_work = verdicts.without(self._expected_work, self._collect_work(trial))
                    if not missing_work:
                        trial.stuck_reason = ""
            # A stuck run has no final outcome, so it reports nothing as lost or duplicated.
            work = self._expected_work if trial.stuck_reason else self._collect_work(trial)

        for event in (event for instance in trial.instances for event in instance.events):
            if "line" in event:
                self._lines_by_event[event["event"]].add((event["file"], event["line"]))

        lost = verdicts.without(self._expected_work, work)
        duplicated = verdicts.without(work, self._expected_work)
        verdict = verdicts.verdict_of(
            self._expected_work, work, is_stuck=bool(trial.stuck_reason), is_reached=not trial.pending_faults
        )
        yield _FinishedRun(
            trial, work, Result(name_of(schedule), verdict, lost, duplicated, trial.story(), trial.stuck_reason)
        )

    def _collect_work(self, trial: Trial) -> list[object]:
        if (outcome := self._options.outcome) is None:
            messages = (message for topic in trial.traffic.written() for message in trial.run.messages(topic))
            return [Written(message.topic, message.key, message.value) for message in messages]

        def items(run: Run) -> list[object]:
            work = outcome(run)
            self._is_outcome_a_set |= isinstance(work, AbstractSet)
            return verdicts.items_of(work)

        return list(trial.run_callback(items))

    def _add_caveats(self, points: search.Points) -> None:
        """Add to the report what no run covered, and warnings that a clean result may be misleading."""
        unexecuted_lines = self._lines_by_event["function"] - self._lines_by_event["line"]
        if lines := search.unreached(unexecuted_lines):
            self._report.not_tried.append(f"{some(lines)}, which no run reached")
        self._report.not_tried.append(_OUT_OF_SCOPE)

        options = self._options
        results = self._report.results
        warnings = self._report.warnings
        if self._is_outcome_a_set and options.expect != "at_least_once":
            warnings.append("outcome returns a set, which hides duplicate work: return a list")
        # `points.working` holds the lines that execute while a record is being processed.
        if options.schedule is None and not points.working and any(kind in AT_LINES for kind in options.kinds):
            advice = "poll and process records on separate lines, and list installed packages in trace="
            warnings.append(
                "no line that processes a record is a crash point, so data loss from auto-commit cannot be detected: "
                + ("pass a function instead of a command" if self._launcher.is_command else advice)
            )

        missed = sum(result.verdict == "not reached" for result in results)
        if 2 * missed > len(results):
            warnings.append(f"{missed} of {len(results)} schedules did not reach their crash points")

    def _run_baseline(self) -> search.Points:
        """Run the program without faults to learn its baseline outcome, its pace and its crash points."""
        initial_work = self._work_at_start()
        baseline: list[_FinishedRun] = []
        # The first run keeps the program's own timers, and measures how long the program pauses while working.
        for run_count in (1, 2):
            started_at = monotonic()
            no_faults: Schedule = ()
            baseline += self._run_schedules([no_faults] * run_count)
            self._concurrent_run_timeout = 4 * (monotonic() - started_at)
            trials = [played.trial for played in baseline]
            if stuck := [trial.stuck_reason for trial in trials if trial.stuck_reason]:
                raise ExplorationError(f"the program does not finish even without faults: {stuck[0]}")
            points = search.common([trial.points() for trial in trials], self._lines_by_event["idle"])
            # A line is steady if it executes equally often in every run, which a single run cannot show.
            self._profile = BaselineProfile(trials, points.steady if run_count == 2 else ())

        self._expected_work = baseline[0].work
        for played in baseline[1:]:
            missing = verdicts.without(self._expected_work, played.work)
            extra = verdicts.without(played.work, self._expected_work)
            if missing or extra:
                raise ExplorationError(
                    f"two runs without faults have different outcomes: only one contains {verdicts.listed(missing)}, "
                    f"and only the other {verdicts.listed(extra)}. Pass an outcome= that excludes timestamps and "
                    "random IDs, and reset= if the program stores data outside run.folder"
                )
        if not self._expected_work:
            raise ExplorationError(
                "the outcome of a run without faults is empty, so data loss cannot be detected: write the program's "
                "input with seed=, and pass outcome= if the program does not write its results to topics"
            )

        # A new run must start empty. Work is stale if the baseline runs left it behind, or if the whole outcome exists
        # before the program starts.
        remaining_work = self._work_at_start()
        stale = verdicts.without(remaining_work, initial_work)
        if not stale and not verdicts.without(self._expected_work, remaining_work):
            stale = remaining_work
        if stale:
            self._report.warnings.append(
                f"the outcome contains {verdicts.listed(stale)} before the program has started, so losing that work "
                "cannot be detected: store results in run.folder, or pass a reset= that removes them"
            )

        self._report.warnings += early_ends("the program", self._rules, trials)
        return points

    def _search(self, points: search.Points) -> None:
        """Test each single fault and then, if requested, pairs of faults. Report what the search does not cover."""
        options = self._options
        not_tried = self._report.not_tried
        schedules: list[Schedule] = [(fault,) for fault in search.singles(points.points, options.kinds, points.working)]
        if not schedules:
            raise ExplorationError(
                f"the program has no crash point for the faults {', '.join(options.kinds)}: it must send a write "
                "request, or execute a traced line the same number of times in every run"
            )

        passed = self._test_schedules(schedules, "single faults")
        if options.faults == 1:
            not_tried.append("pairs of faults; pass faults=2 to test them")
        else:
            # Extend each run that passed with a second fault, at the crash points that it reached after the first.
            first_faults = [
                (trial.schedule, search.named(trial.points(), points.short_file_names, points.steady))
                for trial in passed
            ]
            self._test_schedules(search.pairs(first_faults, options.kinds, points.working), "pairs of faults")

        if excluded_kinds := [kind for kind in KINDS if kind not in options.kinds]:
            not_tried.append(f"the faults {', '.join(excluded_kinds)}, which kinds= excludes")
        if self._launcher.is_command:
            not_tried.append("line faults, because the program is a command")
        elif not any(isinstance(point, Line) for point in points.points):
            not_tried.append("line faults, because no traced line executes the same number of times in every run")
        if points.varying:
            not_tried.append(
                f"{some(points.varying)}, whose execution counts differ between runs or reach {search.MAX_HITS}"
            )

    def _test_schedules(self, schedules: list[Schedule], description: str) -> list[Trial]:
        """Test schedules in order until the search ends, and return the runs that passed with all faults injected."""
        options = self._options
        report = self._report
        schedules_within_limit = schedules[: options.max_runs - len(report.results)]
        runs_by_schedule: dict[Schedule, _FinishedRun] = {}
        # A failure interrupts the batch of runs. If repeating it does not confirm it, the search resumes.
        while options.find_all or not report.findings:
            waiting = [schedule for schedule in schedules_within_limit if schedule not in runs_by_schedule]
            if not waiting:
                break
            ended = self._run_schedules(waiting, until_failure=not options.find_all)
            runs_by_schedule |= {played.trial.schedule: played for played in ended}
            self._confirm_failures([played for played in ended if self._is_failure(played.result)])

        report.results += [played.result for played in runs_by_schedule.values()]
        if skipped := sum(schedule not in runs_by_schedule for schedule in schedules):
            has_stopped_at_finding = report.findings and not options.find_all
            reason = (
                "the search ends at its first finding" if has_stopped_at_finding else f"max_runs is {options.max_runs}"
            )
            report.not_tried.append(f"{skipped} of {len(schedules)} {description}, because {reason}")
            are_single_faults = len(schedules[0]) == 1
            if not has_stopped_at_finding and are_single_faults:
                report.warnings.append(f"max_runs={options.max_runs} skips {skipped} single faults")
        return [
            trial
            for trial, _, result in runs_by_schedule.values()
            if not trial.pending_faults and not self._is_failure(result)
        ]

    def _confirm_failures(self, failed_runs: list[_FinishedRun]) -> None:
        """Repeat failed runs to confirm them.

        Without `find_all`, report only the first that fails every time, or else the most reproducible one.
        """
        confirmed = []
        # Check lost or duplicated work before stuck runs, each of which takes a full timeout to repeat.
        for trial, _, result in sorted(failed_runs, key=lambda played: bool(played.trial.stuck_reason)):
            finding = self._build_finding(trial.schedule, result, self._run_repeatedly(trial.schedule))
            # `failed` counts the repeats that failed. An unconfirmed or allowed failure is reported only as a doubt.
            if not finding.failed or self._is_allowed(finding):
                self._report.doubts.append(finding)
                continue
            confirmed.append(finding)
            if finding.failed == finding.repeats and not self._options.find_all:
                break

        if self._options.find_all:
            self._report.findings += confirmed
        elif confirmed:
            self._report.findings.append(max(confirmed, key=lambda candidate: candidate.failed))

    def _repeat_given_schedule(self, schedule: Schedule) -> None:
        """Run the schedule from `schedule=` repeatedly, and report its first failure, or else its first result."""
        results = self._run_repeatedly(schedule)
        reached = [result for result in results if result.verdict != "not reached"]
        if not reached:
            raise ExplorationError(
                f'the program does not reach the crash points of the schedule "{name_of(schedule)}": if its line '
                "numbers have changed, explore it without schedule="
            )

        reported_result = next(filter(self._is_failure, reached), reached[0])
        finding = self._build_finding(schedule, reported_result, results)
        self._report.results.append(finding.result)
        if finding.failed:
            findings = self._report.doubts if self._is_allowed(finding) else self._report.findings
            findings.append(finding)
        self._report.not_tried.append("all other schedules, because schedule= is given")

    def _run_repeatedly(self, schedule: Schedule) -> list[Result]:
        return [played.result for played in self._run_schedules([schedule] * self._options.repeats)]

    def _is_failure(self, result: Result) -> bool:
        return result.verdict == "stuck" or verdicts.breaks(self._options.expect, result.lost, result.doubled)

    def _is_allowed(self, finding: Finding) -> bool:
        return finding.result.verdict == "stuck" and self._options.allow_stuck

    def _build_finding(self, schedule: Schedule, result: Result, repeats: list[Result]) -> Finding:
        """Build the finding for a failed run.

        Any failed repeat confirms it. It is reported as stuck only if all the failures were stuck runs.
        """
        expect = self._options.expect
        failures = list(filter(self._is_failure, repeats))
        result = min([result, *failures], key=lambda candidate: candidate.verdict == "stuck")

        summary = verdicts.summarize(expect, self._expected_work, result.lost, result.doubled) or "the program is stuck"
        is_loss = bool(result.lost) and expect != "at_most_once"
        return Finding(result, summary, len(failures), len(repeats), hint(schedule, result, is_loss))
