"""Describes a run's events in prose, from the last poll before the first fault to the effect of the last fault."""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal, NamedTuple

from strandline.explore._schedule import COMMITS

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from strandline.results import Request

_MAX_STEPS = 16
# The error code that the "refuse" fault returns. No client retries it.
REFUSAL = "INVALID_RECORD"
_FAULTS = {
    "refused": "the broker rejects the request that {}",
    "held": "the broker does not receive the request that {}",
    "response held": "the broker executes the request that {}, and has not responded yet",
    "response lost": "the broker executes the request that {}, and its response is lost",
}


class Step(NamedTuple):
    """An event in a run. A "fault" step starts a story, and an "end" step is its consequence: a restart."""

    sort_key: float
    """The step's position in the broker's sequence of request numbers."""
    kind: Literal["poll", "request", "fault", "end"]
    text: str


def _action(row: Request, has_one_input: bool) -> str | None:
    partition = f"{row.topic}[{row.partition}]"
    if row.api == "Produce":
        records = f"{row.records} record{'' if row.records == 1 else 's'}"
        position = "" if row.offset is None or row.error else f" at offset {row.offset}"
        return f"writes {records} to {partition}{position}"
    if row.api in COMMITS:
        offset = f"offset {row.offset}" + ("" if has_one_input else f" of {partition}")
        return f"commits {offset}" if row.api == "OffsetCommit" else f"adds {offset} to its transaction"
    if row.api == "EndTxn":
        return "ends its transaction"
    if row.api == "ShareAcknowledge" and row.offset is not None:
        return f"acknowledges {partition} offset {row.offset}"
    return f"is {row.api}" if row.fault else None


def request_steps(rows: Iterable[Request], stalls: Sequence[tuple[float, float]], has_one_input: bool) -> list[Step]:
    """Return the steps for the program's write requests. `stalls` holds the position ranges in which it was stalled.

    A step is one line of a run's report. `row.fault` names the fault that the broker injected into the request.
    """
    steps: list[Step] = []
    for row in rows:
        action = _action(row, has_one_input)
        # A request queued behind a held request had no effect.
        if action is None or not (row.done or row.fault):
            continue

        if row.fault:
            text = _FAULTS.get("refused" if row.error == REFUSAL else row.fault, "the program {}")
            steps.append(Step(row.number, "fault", text.format(action)))
            continue

        # While the program is stalled, only its client's background thread or timer can send a request.
        is_stalled = any(start <= row.number <= end for start, end in stalls)
        text = f"its client {action} in the background" if is_stalled else f"the program {action}"
        if row.error:
            text += f", which fails with {row.error}"
        # Some clients commit the same offset every time their timer fires.
        if not steps or steps[-1].text != text or row.api != "OffsetCommit":
            steps.append(Step(row.number, "request", text))
    return steps


def story(steps: Iterable[Step]) -> list[str]:
    """Return the steps that explain a run: from the last poll before the first fault to the last fault or restart."""
    ordered = sorted(steps, key=lambda step: step.sort_key)
    fault_indexes = [index for index, step in enumerate(ordered) if step.kind in ("fault", "end")]
    if not fault_indexes:
        return []

    polls = [index for index, step in enumerate(ordered[: fault_indexes[0]]) if step.kind == "poll"]
    first = polls[-1] if polls else max(fault_indexes[0] - 2, 0)
    # If the program survives the last fault, its next steps show the effect.
    later_steps = ordered[fault_indexes[-1] + 1 :] if ordered[fault_indexes[-1]].kind == "fault" else []

    texts = [step.text for step in [*ordered[first : fault_indexes[-1] + 1], *later_steps[:3]]]
    if len(texts) > _MAX_STEPS:
        half = _MAX_STEPS // 2
        return [*texts[:half], f"({len(texts) - 2 * half} more steps)", *texts[-half:]]
    return texts
