"""Exploration results and their formatting."""

from __future__ import annotations

import textwrap
from collections import Counter
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from strandline.errors import StrandlineError

if TYPE_CHECKING:
    from strandline.explore._schedule import Schedule
    from strandline.explore._verdicts import Expectation, Verdict


class ExplorationError(StrandlineError, RuntimeError):
    """A crash test or replay test could not run.

    Raised if the program fails, hangs or is nondeterministic even without faults, if `outcome` or
    `done` raises an exception after a fault, or if the explorer itself fails.
    """


@dataclass(frozen=True)
class Result:
    """The result of one run.

    Attributes
    ----------
    schedule : str
        Injected faults, in the format accepted by `explore(schedule=...)`.
    verdict : {"clean", "lost", "doubled", "changed", "stuck", "not reached"}
        How the outcome compares with the baseline. `"lost"` takes precedence over `"doubled"`.
        `"changed"` means that one item was replaced by another, as with an incorrect sum.
        `"not reached"` means that the program never hit the crash point.
    lost : list
        Items missing from the outcome.
    doubled : list
        Items that appear more often than in the baseline.
    story : list of str
        Sequence of events in the run.
    detail : str
        For a stuck run, the reason, the program's stack trace and its most recent output.
    """

    schedule: str
    verdict: Verdict
    lost: list[object]
    doubled: list[object]
    story: list[str]
    detail: str = ""


@dataclass(frozen=True)
class Finding:
    """A run that violated the delivery guarantee or got stuck.

    Attributes
    ----------
    result : Result
        Details of the run.
    summary : str
        Short description, such as `"order 0 is lost"`.
    failed : int
        Number of repeats that also failed.
    repeats : int
        Number of times that the schedule was repeated.
    hint : str
        Suggested fix, if there is one.
    """

    result: Result
    summary: str
    failed: int
    repeats: int
    hint: str

    def __str__(self) -> str:
        """Return the summary and the sequence of events."""
        repeated = f"failed in {self.failed} of {self.repeats} repeats"
        lines = [f'{self.summary} (schedule "{self.result.schedule}"; {repeated})']
        lines += [f"  {number}. {step}" for number, step in enumerate(self.result.story, 1)]
        if self.result.detail:
            lines.append(textwrap.indent(self.result.detail, "  "))
        if self.hint:
            lines.append(f"hint: {self.hint}")
        return "\n".join(lines)


@dataclass(repr=False)
class Report:
    """The results of `explore`. Print the report for a readable summary.

    Attributes
    ----------
    expect : str
        Delivery guarantee that was checked.
    findings : list of Finding
        Reproducible failures.
    doubts : list of Finding
        Failures that did not recur, and stuck runs if `allow_stuck` is set.
    results : list of Result
        Result of each tested schedule.
    not_tried : list of str
        Faults that were skipped, with reasons.
    warnings : list of str
        Reasons that the test may have missed a bug, such as a seeded topic that was never read.
    seconds : float
        Elapsed time.
    """

    expect: Expectation
    findings: list[Finding] = field(default_factory=list)
    doubts: list[Finding] = field(default_factory=list)
    results: list[Result] = field(default_factory=list)
    not_tried: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    seconds: float = 0.0

    def check(self) -> None:
        """Assert that there are no findings.

        Raises
        ------
        AssertionError
            If there are findings. The message contains the full report.
        """
        __tracebackhide__ = True
        if self.findings:
            raise AssertionError(str(self))

    def __repr__(self) -> str:
        """Return the findings, the number of runs per verdict, and the scenarios that were not tested."""
        lines = [str(finding) for finding in self.findings] or [f"no reproducible violation of {self.expect}"]
        lines += [f"not counted: {doubt}" for doubt in self.doubts]
        counts = Counter(result.verdict for result in self.results)
        verdicts = ", ".join(f"{count} {verdict}" for verdict, count in counts.most_common())
        lines.append(f"tried {len(self.results)} schedules in {self.seconds:.1f} s: {verdicts}")
        lines += [f"not tried: {text}" for text in self.not_tried]
        if not self.findings:
            lines += [f"warning: {text}" for text in self.warnings]
        return "\n".join(lines)


def some(names: list[str]) -> str:
    """Join the first few names with commas."""
    return ", ".join(names[:8]) + (", ..." if len(names) > 8 else "")


def hint(schedule: Schedule, result: Result, is_loss: bool) -> str:
    """Return the usual remedy for a finding.

    The advice depends on the last fault: "refuse" rejects a Produce request, "hold" withholds a request from the
    broker, "lose" drops a response, and "zombie" freezes an instance until another has replaced it.
    """
    kind = schedule[-1].kind
    if result.verdict == "stuck":
        return "no data loss was detected. If the stack trace ends inside the client library, the bug may be there"

    if is_loss and kind == "refuse":
        return "check the result of each delivery before committing: flush returns even if a record was rejected"
    if is_loss and kind == "raise" and result.verdict == "lost":
        return (
            "after an exception, commit only finished work. With auto-commit, close commits everything that poll has "
            'returned. If the program is meant to skip failed records, omit "raise" from kinds='
        )
    if result.verdict == "changed":
        return (
            "a record was counted twice or not at all: write the results and the offsets in one transaction, or make "
            "processing idempotent and commit afterwards"
        )
    if is_loss and any("commits" in step and step.endswith("in the background") for step in result.story):
        return (
            "commit an offset only after processing its record. With confluent-kafka, set "
            "enable.auto.offset.store=false and call store_offsets after processing; with other clients, disable "
            "auto-commit"
        )
    if is_loss and kind == "hold":
        return "wait until the broker has acknowledged the records, and only then commit or mark the input as seen"
    if is_loss:
        return "commit or acknowledge a record only after its result is durable"

    if kind == "lose" and "Produce" in str(schedule[-1]):
        return "the producer resent the records: set enable.idempotence=true, and leave retries to the client"
    if kind == "zombie":
        return "an instance can keep running after it loses its partitions: fence its writes, or make them idempotent"
    return "write the results and the offsets in one transaction, or make the work idempotent"
