"""Points at which a program can be interrupted, the faults at them, and their names.

| name | point |
|---|---|
| `billing.py:23#2` | before line 23 runs for the second time |
| `billing.py:23@2` | the same, but passes without a record, as after idle polls, do not count |
| `Produce#2` | the second request of this API |
| `OffsetCommit:orders[0]@2` | the first request that commits offset 2 of this partition, or a later one |

A fault is written `kind:point`, and a schedule is a list of faults joined by ` + `. Counts start over with each
instance of the program, and refer to the instance that receives the fault.
"""

from __future__ import annotations

import re
from typing import Literal, NamedTuple

type Kind = Literal["stall", "hold", "lose", "kill", "kill-after", "zombie", "raise", "refuse"]

# In search order, with the most reproducible kinds first.
KINDS: tuple[Kind, ...] = ("stall", "hold", "lose", "kill", "kill-after", "zombie", "raise", "refuse")
AT_LINES: tuple[Kind, ...] = ("stall", "kill", "zombie", "raise")
COMMITS = ("OffsetCommit", "TxnOffsetCommit")
# The APIs whose requests are crash points.
WRITES = ("Produce", *COMMITS, "InitProducerId", "AddPartitionsToTxn", "AddOffsetsToTxn", "EndTxn", "ShareAcknowledge")
# A source file and line number.
type SourceLine = tuple[str, int]


class Line(NamedTuple):
    """The point just before the `number`-th execution of a line. `file` is a suffix of the source path.

    With `has_record`, only executions during which the program is processing a record are counted.
    """

    file: str
    line: int
    number: int
    has_record: bool = False

    def __str__(self) -> str:
        return f"{self.file}:{self.line}{'@' if self.has_record else '#'}{self.number}"


class Nth(NamedTuple):
    """The `number`-th request to an API."""

    api: str
    number: int

    def __str__(self) -> str:
        return f"{self.api}#{self.number}"


class Commit(NamedTuple):
    """The first request that commits at least this offset.

    Commits are sent by timers, so their sequence numbers differ between runs.
    """

    api: str
    topic: str
    partition: int
    offset: int

    def __str__(self) -> str:
        return f"{self.api}:{self.topic}[{self.partition}]@{self.offset}"


type Point = Line | Nth | Commit


class Fault(NamedTuple):
    """One fault at one point."""

    kind: Kind
    point: Point

    def __str__(self) -> str:
        return f"{self.kind}:{self.point}"


type Schedule = tuple[Fault, ...]


def name_of(schedule: Schedule) -> str:
    """Format a schedule in the syntax that `parse` accepts."""
    return " + ".join(map(str, schedule))


def parse(text: str) -> Schedule:
    """Parse a schedule from its name."""
    # A file name may also contain " + ", so split only after the number that ends a fault.
    return tuple(_parse_fault(part.strip()) for part in re.sub(r"([#@]\d+) +\+ ", "\\1\0", text).split("\0"))


def _parse_fault(text: str) -> Fault:
    """Parse `kind:point`, where the point is a source line, the nth request to an API, or an offset commit."""
    name, _, point = text.partition(":")
    kind = next((kind for kind in KINDS if kind == name), None)
    if kind is None:
        raise ValueError(
            f"the schedule contains {text!r}: a fault must begin with one of {', '.join(KINDS)}, followed by a colon"
        )

    if kind in AT_LINES:
        if match := re.fullmatch(r"(.+):(\d+)([#@])([1-9]\d*)", point):
            return Fault(
                kind, Line(file=match[1], line=int(match[2]), number=int(match[4]), has_record=match[3] == "@")
            )
        raise ValueError(f'the schedule contains {text!r}: {kind} needs a line, as in "{kind}:billing.py:23#1"')

    if kind == "refuse" and not point.startswith("Produce#"):
        raise ValueError(f'the schedule contains {text!r}: refuse needs a Produce request, as in "refuse:Produce#1"')
    if (match := re.fullmatch(r"(\w+)#([1-9]\d*)", point)) and match[1] in WRITES:
        return Fault(kind, Nth(api=match[1], number=int(match[2])))
    if (match := re.fullmatch(r"(\w+):([\w.-]+)\[(\d+)\]@(\d+)", point)) and match[1] in COMMITS:
        return Fault(kind, Commit(api=match[1], topic=match[2], partition=int(match[3]), offset=int(match[4])))
    raise ValueError(
        f'the schedule contains {text!r}: {kind} needs a request, as in "{kind}:Produce#1" or '
        f'"{kind}:OffsetCommit:orders[0]@1". The APIs are '
        f"{', '.join(WRITES)}"
    )


def for_one_instance(pending: Schedule) -> Schedule:
    """Return the faults up to and including the first that is not a lost response.

    The remaining faults are left for the next instance.
    """
    last = next((index for index, fault in enumerate(pending) if fault.kind != "lose"), len(pending))
    return pending[: last + 1]
