"""The results of an exploration, and their text."""

from __future__ import annotations

import textwrap
from collections import Counter
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from strandline.errors import StrandlineError

if TYPE_CHECKING:
    from strandline.explore._judge import Expectation, Verdict
    from strandline.explore._schedule import Schedule


class ExplorationError(StrandlineError, RuntimeError):
    """The program cannot be explored.

    Without any fault it fails, does not finish, or does different work each time. Or `outcome` or `done` raises an
    exception after a fault, or the explorer itself fails.
    """


@dataclass(frozen=True)
class Result:
    """How one run has ended.

    Attributes
    ----------
    schedule : str
        Its faults, as `schedule=` takes them.
    verdict : {"clean", "lost", "doubled", "changed", "stuck", "not reached"}
        "lost" if work is lost, even if other work is doubled. "changed" if an item is missing and a new one is there,
        as with a wrong sum. "not reached" if a fault's point did not occur.
    lost, doubled : list
        The items that the outcome lacks, and those that it has too often.
    story : list of str
        What happened.
    detail : str
        Why a run is stuck, with the program's stack and the end of its output.
    """

    schedule: str
    verdict: Verdict
    lost: list[object]
    doubled: list[object]
    story: list[str]
    detail: str = ""


@dataclass(frozen=True)
class Finding:
    """A run that breaks the guarantee or is stuck.

    Attributes
    ----------
    result : Result
    summary : str
        Such as "order 0 is lost".
    failed, repeats : int
        How many of the repeats of its schedule have failed, and how many there were.
    hint : str
        The usual remedy, if there is one.
    """

    result: Result
    summary: str
    failed: int
    repeats: int
    hint: str

    def __str__(self) -> str:
        """Return the summary and the story."""
        repeated = f"failed in {self.failed} of {self.repeats} repeats"
        lines = [f'{self.summary} (schedule "{self.result.schedule}"; {repeated})']
        lines += [f"  {number}. {step}" for number, step in enumerate(self.result.story, 1)]
        lines += [textwrap.indent(self.result.detail, "  ")] if self.result.detail else []
        return "\n".join([*lines, f"hint: {self.hint}"] if self.hint else lines)


@dataclass(repr=False)
class Report:
    """What an exploration has found, tried and left out; printing it shows all of that.

    Attributes
    ----------
    expect : str
        The guarantee that was checked.
    findings : list of Finding
        The runs that failed, and failed again when they were repeated.
    doubts : list of Finding
        The runs that failed only once, and stuck runs if those are allowed.
    results : list of Result
        One for each schedule that was tried.
    not_tried : list of str
        What was left out, and why.
    warnings : list of str
        What makes a report without findings doubtful, such as a seeded topic that was never read.
    seconds : float
        How long it took.
    """

    expect: Expectation
    findings: list[Finding] = field(default_factory=list)
    doubts: list[Finding] = field(default_factory=list)
    results: list[Result] = field(default_factory=list)
    not_tried: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    seconds: float = 0.0

    def check(self) -> None:
        """Fail if there is a finding.

        Raises
        ------
        AssertionError
            With the text of the report.
        """
        __tracebackhide__ = True
        if self.findings:
            raise AssertionError(str(self))

    def __repr__(self) -> str:
        """Return the findings, the number of runs by their verdicts, and what was not tried."""
        lines = [str(finding) for finding in self.findings] or [f"no repeated run breaks {self.expect}"]
        lines += [f"not counted: {doubt}" for doubt in self.doubts]
        counts = Counter(result.verdict for result in self.results)
        verdicts = ", ".join(f"{count} {verdict}" for verdict, count in counts.most_common())
        lines.append(f"tried {len(self.results)} schedules in {self.seconds:.1f} s: {verdicts}")
        lines += [f"not tried: {text}" for text in self.not_tried]
        return "\n".join([*lines, *(f"warning: {text}" for text in self.warnings if not self.findings)])


def some(names: list[str]) -> str:
    """Return the first few names as text."""
    return ", ".join(names[:8]) + (", ..." if len(names) > 8 else "")


def hint(schedule: Schedule, result: Result, is_loss: bool) -> str:
    """Return the usual remedy for a finding."""
    kind = schedule[-1].kind
    if result.verdict == "stuck":
        return "no work is known to be lost. If the stack ends inside the client, the fault may be the client's"
    if is_loss and kind == "refuse":
        return "look at the result of each delivery before the commit: flush also returns if a record was refused"
    if is_loss and kind == "raise" and result.verdict == "lost":
        return (
            "after an exception, commit nothing that is not done. With auto-commit, close commits all that poll has "
            'returned. If the program is meant to skip a record that fails, leave "raise" out of kinds='
        )
    if result.verdict == "changed":
        return (
            "a record has counted twice, or not at all: write the results and the offsets in one transaction, "
            "or make the work idempotent and commit after it"
        )
    if is_loss and any("commits" in step and step.endswith("in the background") for step in result.story):
        return (
            "commit an offset only after its work. With confluent-kafka set enable.auto.offset.store=false, and call "
            "store_offsets after the work; with other clients turn auto-commit off"
        )
    if is_loss and kind == "hold":
        return "wait until the broker has acknowledged the records, and only then commit or mark the input as seen"
    if is_loss:
        return "commit or acknowledge a record only after its work is durable"
    if kind == "lose" and "Produce" in str(schedule[-1]):
        return "the producer has sent the records again: set enable.idempotence=true, and leave retries to the client"
    if kind == "zombie":
        return "an instance may go on after it has lost its partitions: fence its writes, or make them idempotent"
    return "write the results and the offsets in one transaction, or make the work idempotent"
