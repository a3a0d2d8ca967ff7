"""Where a pipeline without a state, or a preview, begins to read."""

from __future__ import annotations

import datetime as dt
import operator
import warnings
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from strandline._pipelines.windows import NEVER, Start

if TYPE_CHECKING:
    from strandline._pipelines.inputs import Ranges, Reader
    from strandline._pipelines.specs import Spec

_EPOCH = dt.datetime(1970, 1, 1, tzinfo=dt.timezone.utc)


def _time_of(topic: Any, position: Any) -> int | None:
    """Return the milliseconds of a position that is a time."""
    since: int | None = topic.scan(position, columns=["offset"])._native.state()["times"][0]
    return since


def _at(millis: int) -> dt.datetime:
    return _EPOCH + dt.timedelta(milliseconds=max(millis, 0))


def _offset_in(start: Any, partition: int) -> int:
    """Return the offset that a position names for a partition, or 0."""
    if isinstance(start, Mapping):
        start = start.get(partition)
    elif isinstance(start, list | tuple):
        start = start[partition] if partition < len(start) else None
    return operator.index(start) if hasattr(start, "__index__") else 0


def fixed(spec: Spec, client: Any, start: Any) -> dict[str, Any]:
    """Return a start as it can be saved: a time or offsets, because "latest" and "1h" move with time."""
    topics = [client.topic(name) for name in dict.fromkeys(it.topic for it in spec.rows.values())]
    if (time := _time_of(topics[0], start)) is not None:
        return {"start": time}
    starts: dict[str, dict[str, int]] = {}
    ahead: dict[str, dict[str, int]] = {}
    for topic in topics:
        for index, (first, _) in topic.scan(start, columns=["offset"]).ranges.items():
            starts.setdefault(topic.name, {})[str(index)] = first
            if (offset := _offset_in(start, index)) > first:
                ahead.setdefault(topic.name, {})[str(index)] = offset
    return {"starts": starts, "ahead": ahead}


def first_ranges(
    spec: Spec, client: Any, readers: Mapping[str, Reader], saved: Mapping[str, Any], end: Any = "latest"
) -> tuple[Start, dict[str, Ranges]]:
    """Return the start, and the offsets to read of each input of rows. `saved` is from `fixed`, or else empty.

    Only the records' timestamps can be looked up. With those as time, the first window and its margin are read whole.
    """
    if "start" not in saved and "starts" not in saved:
        saved = fixed(spec, client, spec.start)
    if "start" in saved:
        if spec.window is not None and all(it.time_source == "timestamp" for it in spec.rows.values()):
            begin = saved["start"] // spec.window * spec.window
            found = {name: readers[name].bounds(_at(begin - rows.before), end) for name, rows in spec.rows.items()}
            return Start(begin=begin), found
        start = Start(since=saved["start"] if saved["start"] > 0 else NEVER)
        found = {name: readers[name].bounds(_at(saved["start"]), end) for name in spec.rows}
    else:
        start, found = Start(ahead=saved.get("ahead", {})), {}
        for name, rows in spec.rows.items():
            # An input that was added after the reset has no saved offsets.
            firsts = saved["starts"].get(rows.topic, {})
            bounds = readers[name].bounds("earliest" if firsts else spec.start, end)
            found[name] = {index: (firsts.get(str(index), first), last) for index, (first, last) in bounds.items()}
    _warn_of_skipped(spec, readers, start, found)
    return start, found


def _warn_of_skipped(spec: Spec, readers: Mapping[str, Reader], start: Start, found: Mapping[str, Ranges]) -> None:
    is_ahead = bool(start.ahead) or _at(start.since) > dt.datetime.now(dt.timezone.utc)
    for name in found if spec.window is not None else ():
        log = readers[name].bounds()
        if is_ahead or any(index in log and first > log[index][0] for index, (first, _) in found[name].items()):
            sentence = f"pipeline {spec.name!r} starts after the first records of {spec.rows[name].topic}"
            warnings.warn(f"{sentence}, so its first windows and margins may lack rows", stacklevel=2)
            return
