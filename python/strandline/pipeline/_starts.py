"""Decides whether a checkpoint can be resumed, and where a new pipeline or a preview starts reading."""

from __future__ import annotations

import datetime as dt
import operator
import warnings
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

from strandline._jobs.origins import lineage_of_topic
from strandline.pipeline._partition_buffer import NEVER
from strandline.pipeline._windows import Start, first_unused_time

if TYPE_CHECKING:
    from strandline._base.clients import Connected
    from strandline._jobs.topics import Ranges
    from strandline.pipeline._inputs import Reader
    from strandline.pipeline._specs import Spec

_EPOCH = dt.datetime(1970, 1, 1, tzinfo=dt.UTC)


def _to_datetime(millis: int) -> dt.datetime:
    return _EPOCH + dt.timedelta(milliseconds=max(millis, 0))


def _offset_in(start: Any, partition: int) -> int:
    """Return the offset that a position specifies for a partition, or 0 if it specifies none."""
    if isinstance(start, Mapping):
        start = start.get(partition)
    elif isinstance(start, list | tuple):
        start = start[partition] if partition < len(start) else None
    return operator.index(start) if hasattr(start, "__index__") else 0


def resolve_start(spec: Spec, client: Connected, start: Any) -> dict[str, Any]:
    """Resolve a start position to an absolute time or offsets, because "latest" and "1h" change over time."""
    starts: dict[str, dict[str, int]] = {}
    ahead: dict[str, dict[str, int]] = {}
    for topic in dict.fromkeys(rows.topic for rows in spec.rows.values()):
        scan = client.topic(topic).scan(start, columns=["offset"])
        if (time := scan._native.state()["times"][0]) is not None:
            return {"start": time}
        for index, (first, _) in scan._ranges.items():
            starts.setdefault(topic, {})[str(index)] = first
            if (offset := _offset_in(start, index)) > first:
                ahead.setdefault(topic, {})[str(index)] = offset
    return {"starts": starts, "ahead": ahead}


def latest(spec: Spec, client: Connected, missing: list[str]) -> dict[str, Any]:
    """Resolve the start position "latest" like `resolve_start`, using offset 0 for the `missing` topics."""
    starts = {}
    for topic in (rows.topic for rows in spec.rows.values()):
        ranges = {0: (0, 0)} if topic in missing else client.topic(topic).scan("latest", columns=["offset"]).ranges
        starts[topic] = {str(index): first for index, (first, _) in ranges.items()}
    return {"starts": starts}


def resumable_state(spec: Spec, client: Connected, state: dict[str, Any]) -> dict[str, Any]:
    """Return the part of a checkpoint that a run can resume from, or raise if a reset is required.

    If the query has never been called, the settings may change, and only the start position is kept.
    """
    # A new or reset checkpoint has at most a start position. `origin` keeps that position until the first query call,
    # and is `None` afterwards.
    if "windows" not in state:
        return {"origin": {key: state[key] for key in ("start", "starts", "ahead") if key in state}}
    if "origin" not in state:
        state = {**state, "origin": _earlier_origin(state)}

    if (problem := _changed_setting(spec, state)) is not None:
        if state["origin"] is None:
            raise spec.needs_reset(problem)
        return {"origin": state["origin"]}
    if state["settings"]["lateness"] != spec.lateness_limit:
        if state["origin"] is not None:
            return {"origin": state["origin"]}
        state = _with_new_lateness(spec, state)

    if state["origin"] is not None:
        for name, rows in spec.rows.items():
            if not lineage_of_topic(client, rows.topic).continues(state["inputs"][name]["id"]):
                # The input topic was replaced before the query ever ran, so start from scratch.
                return {}
    if state.get("times") == spec.times():
        return state

    # An unwindowed pipeline may change its time column, which resets the clocks.
    reset_clocks = {"clock": NEVER, "newest": NEVER, "moves": []} if spec.window is None else {}
    partitions = {
        name: {index: saved | reset_clocks for index, saved in saved_partitions.items()}
        for name, saved_partitions in state["windows"]["lanes"].items()
    }
    return {**state, "ranks": {}, "windows": {**state["windows"], "lanes": partitions}}


def _with_new_lateness(spec: Spec, state: dict[str, Any]) -> dict[str, Any]:
    """Adapt a checkpoint so that the pipeline's `lateness` applies only to the rows that have not been read yet."""
    closed = state["windows"]["closed"]
    earlier_lateness = state["settings"]["lateness"]

    partitions: dict[str, dict[str, Any]] = {name: {} for name in state["windows"]["lanes"]}
    for name, saved_partitions in state["windows"]["lanes"].items():
        for index, saved in saved_partitions.items():
            next_offset = saved["next"]
            moves = saved["moves"]
            if closed is not None:
                # A higher lateness moves the frontier back, which must not reopen a closed window.
                moves = [(offset, clock) for offset, clock in moves if offset < next_offset]
                moves.append((next_offset, first_unused_time(spec, name, closed) + spec.lateness))
            limits = [*saved.get("limits", []), (next_offset, earlier_lateness)]
            partitions[name][index] = saved | {"moves": moves, "limits": limits}
    return {**state, "windows": {**state["windows"], "lanes": partitions}}


def _earlier_origin(state: dict[str, Any]) -> dict[str, Any] | None:
    """Derive the start position of an older checkpoint without "origin". Return `None` if a window has closed."""
    settings = state["settings"]
    windows = state["windows"]
    if settings["window"] is None or windows["closed"] is not None:
        return None
    if (time := max(windows.get("begin", NEVER), windows.get("since", NEVER))) > NEVER:
        return {"start": time}

    starts: dict[str, dict[str, int]] = {}
    for name, partitions in windows["lanes"].items():
        topic = settings["inputs"][name][0]
        starts.setdefault(topic, {}).update({index: saved["oldest"] for index, saved in partitions.items()})
    return {"starts": starts, "ahead": windows.get("ahead", {})}


def _changed_setting(spec: Spec, state: dict[str, Any]) -> str | None:
    """Describe the first setting that has changed since the checkpoint and affects how rows are assigned to calls."""
    old = _labeled_settings(state["settings"], state.get("times", spec.times()))
    new = _labeled_settings(spec.settings(), spec.times())
    for label, value in new.items():
        if old[label] != value:
            return f"its {label} changed from {old[label]} to {value}"
    return None


def _labeled_settings(settings: dict[str, Any], times: dict[str, str]) -> dict[str, Any]:
    """Return a result of `Spec.settings`, keyed by the labels that error messages use."""
    has_window = settings["window"] is not None
    # Each input's entry has its topic at index 0, its two margins at 2 and 3, and its partitions at 4.
    inputs = dict(sorted(settings["inputs"].items()))
    return {
        "zone": settings.get("zone"),
        "window (months)": settings.get("months", 0),
        "sessions (gap in ms, by, longest)": settings.get("sessions"),
        "window (ms)": settings["window"] and settings["window"] + settings.get("overlap", 0),
        "every= interval (ms)": settings["window"],
        "input topics": {name: entry[0] for name, entry in inputs.items()},
        "time columns": {name: times.get(name) for name in inputs} if has_window else None,
        "margins (ms)": {name: entry[2:4] for name, entry in inputs.items()},
        "previous rows (previous, by, columns, schema, parse_dates)": settings.get("previous"),
        "partitions": {name: entry[4] or "all" for name, entry in inputs.items()},
    }


class FirstRanges(NamedTuple):
    """A new pipeline's start, and the offset ranges to read for each `rows` input."""

    start: Start
    ranges_by_input: dict[str, Ranges]


def first_ranges(
    spec: Spec, client: Connected, readers: Mapping[str, Reader], saved: Mapping[str, Any], end: Any = "latest"
) -> FirstRanges:
    """Look up the offsets of a start position. `saved` comes from `resolve_start`.

    Offsets can be looked up only by record timestamp. If that is the event time, the ranges are extended to cover the
    whole first window and its margin.
    """
    can_align = "start" in saved and spec.sessions is None
    if can_align and spec.grid is not None and all(readers[name].has_record_time() for name in spec.rows):
        begin = spec.grid.floor(saved["start"])
        ranges = {
            name: readers[name].bounds(_to_datetime(begin - rows.before), end) for name, rows in spec.rows.items()
        }
        return FirstRanges(Start(begin=begin), ranges)

    # "start" is a time, and "starts" holds offsets by topic and partition.
    if "start" in saved:
        start = Start(since=saved["start"] if saved["start"] > 0 else NEVER)
        ranges = {name: readers[name].bounds(_to_datetime(saved["start"]), end) for name in spec.rows}
    else:
        start = Start(ahead=saved.get("ahead", {}))
        ranges = {}
        for name, rows in spec.rows.items():
            # An input that was added after the reset has no saved offsets.
            saved_offsets = saved["starts"].get(rows.topic, {})
            bounds = readers[name].bounds("earliest" if saved_offsets else spec.start, end)
            ranges[name] = {
                index: (saved_offsets.get(str(index), first), last) for index, (first, last) in bounds.items()
            }

    _warn_of_skipped(spec, readers, start, ranges)
    return FirstRanges(start, ranges)


def _warn_of_skipped(spec: Spec, readers: Mapping[str, Reader], start: Start, ranges: Mapping[str, Ranges]) -> None:
    is_ahead = bool(start.ahead) or _to_datetime(start.since) > dt.datetime.now(dt.UTC)
    if spec.window is None:
        return

    for name in ranges:
        log = readers[name].bounds()
        if is_ahead or any(index in log and first > log[index][0] for index, (first, _) in ranges[name].items()):
            message = f"pipeline {spec.name!r} starts after the first records of {spec.rows[name].topic}"
            warnings.warn(f"{message}, so its first windows and margins may be incomplete", stacklevel=2)
            return
