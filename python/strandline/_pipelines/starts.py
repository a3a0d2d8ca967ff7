"""Where a pipeline without a state, or a preview, begins to read."""

from __future__ import annotations

import datetime as dt
import warnings
from typing import TYPE_CHECKING, Any

from strandline._pipelines.windows import NEVER

if TYPE_CHECKING:
    from collections.abc import Mapping

    from strandline._pipelines.inputs import Ranges, Reader
    from strandline._pipelines.specs import Spec

_EPOCH = dt.datetime(1970, 1, 1, tzinfo=dt.timezone.utc)


def _time_of(topic: Any, start: Any) -> int | None:
    """Return the milliseconds of a position that is a time."""
    since: int | None = topic.scan(start, columns=["offset"])._native.state()["times"][0]
    return since


def _at(millis: int) -> dt.datetime:
    return _EPOCH + dt.timedelta(milliseconds=max(millis, 0))


def fixed(spec: Spec, client: Any, start: Any) -> dict[str, Any]:
    """Return the state that `reset` saves: a time or offsets, because "latest" and "1h" move with time."""
    topics = [client.topic(name) for name in dict.fromkeys(it.topic for it in spec.rows.values())]
    if (time := _time_of(topics[0], start)) is not None:
        return {"start": time}
    ranges = {topic.name: topic.scan(start, columns=["offset"]).ranges for topic in topics}
    return {"starts": {name: {index: first for index, (first, _) in it.items()} for name, it in ranges.items()}}


def first_offsets(spec: Spec, readers: Mapping[str, Reader], state: Mapping[str, Any]) -> tuple[int, dict[str, Ranges]]:
    """Return `first_ranges` for a first run: from the start that `reset` has saved, or else from the spec's."""
    if "start" in state:
        return first_ranges(spec, readers, _at(state["start"]))
    if "starts" not in state:
        return first_ranges(spec, readers, spec.start)
    found = {}
    for name, rows in spec.rows.items():
        saved = state["starts"].get(rows.topic)
        bounds = readers[name].bounds("earliest" if saved else spec.start)
        found[name] = {index: ((saved or {}).get(str(index), first), end) for index, (first, end) in bounds.items()}
    _warn_of_skipped(spec, readers, found)
    return NEVER, found


def first_ranges(
    spec: Spec, readers: Mapping[str, Reader], start: Any, end: Any = "latest"
) -> tuple[int, dict[str, Ranges]]:
    """Return the start of the first window, or `NEVER`, and the offsets to read of each input of rows.

    Only the records' timestamps can be looked up. With those as time, the first window and its margin are read whole.
    """
    is_by_timestamp = spec.window is not None and all(it.time == "timestamp" for it in spec.rows.values())
    time = _time_of(readers[next(iter(spec.rows))].topic, start) if is_by_timestamp else None
    if time is None or spec.window is None:
        found = {name: readers[name].bounds(start, end) for name in spec.rows}
        _warn_of_skipped(spec, readers, found)
        return NEVER, found
    begin = time // spec.window * spec.window
    return begin, {name: readers[name].bounds(_at(begin - rows.before), end) for name, rows in spec.rows.items()}


def _warn_of_skipped(spec: Spec, readers: Mapping[str, Reader], found: Mapping[str, Ranges]) -> None:
    for name in found if spec.window is not None else ():
        log = readers[name].bounds()
        if any(index in log and first > log[index][0] for index, (first, _) in found[name].items()):
            sentence = f"pipeline {spec.name!r} starts after the first records of {spec.rows[name].topic}"
            warnings.warn(f"{sentence}, so its first windows and margins may lack rows", stacklevel=2)
            return
