"""Compares a run's outcome with the fault-free baseline, treating both as multisets."""

from __future__ import annotations

import dataclasses
from collections import Counter
from collections.abc import Hashable, Iterable, Mapping, Set as AbstractSet
from numbers import Number
from typing import Any, Literal

type Expectation = Literal["at_least_once", "at_most_once", "exactly_once"]
type Verdict = Literal["clean", "lost", "doubled", "changed", "stuck", "not reached"]

EXPECTATIONS = ("at_least_once", "at_most_once", "exactly_once")
_NAN = object()


def _key(item: object) -> Hashable:
    """Return a hashable comparison key for an item, including lists, dicts and NaN."""
    # NaN is the only number that differs from itself, so all NaNs share one key.
    if isinstance(item, Number) and item != item:
        return _NAN
    if isinstance(item, Mapping):
        return dict, frozenset((_key(key), _key(value)) for key, value in item.items())
    if isinstance(item, list | tuple):
        return tuple(map(_key, item))
    if isinstance(item, AbstractSet):
        return frozenset(map(_key, item))
    if dataclasses.is_dataclass(item) and not isinstance(item, type):
        return type(item), _key(dataclasses.astuple(item))
    if not isinstance(item, Hashable):
        raise TypeError(
            f"the outcome contains a {type(item).__name__}, which cannot be compared: return hashable values, or "
            "lists, dicts and dataclasses of them"
        )
    return item


def items_of(work: Any) -> list[object]:
    """Return the items of an outcome. For a table these are the rows, even if iterating over it yields columns."""
    kind = type(work)
    if hasattr(kind, "reset_index") and hasattr(kind, "iloc"):
        # A pandas index is included if it is named, as after `groupby`. An unnamed index only numbers the rows.
        is_named = any(name is not None for name in work.index.names)
        rows = list(work.itertuples(index=False, name=None)) if work.ndim == 2 else work.tolist()
        return list(zip(work.index.tolist(), rows, strict=True)) if is_named else list(rows)

    if not isinstance(work, str | bytes | bytearray | memoryview | Mapping):
        # The conversion methods of Polars, Arrow and NumPy.
        method = next((name for name in ("to_dicts", "to_pylist", "to_list", "tolist") if hasattr(kind, name)), None)
        items = getattr(work, method)() if method else work
        if isinstance(items, Iterable) and not isinstance(items, str | bytes) and not hasattr(type(items), "columns"):
            return list(items)
    raise TypeError(f"outcome returns a {kind.__name__}: it must return a list of the work that was done")


def without(items: Iterable[object], others: Iterable[object]) -> list[object]:
    """Return the multiset difference of `items` and `others`."""
    counts = Counter(map(_key, others))
    remaining = []
    for item in items:
        key = _key(item)
        counts[key] -= 1
        if counts[key] < 0:
            remaining.append(item)
    return remaining


def verdict_of(expected: list[object], work: list[object], *, is_stuck: bool, is_reached: bool) -> Verdict:
    """Classify a run. A stuck program might still finish its work, so nothing counts as lost."""
    if is_stuck:
        return "stuck"
    if without(expected, work):
        return "changed" if set(map(_key, work)) - set(map(_key, expected)) else "lost"
    if without(work, expected):
        return "doubled"
    return "clean" if is_reached else "not reached"


def breaks(expect: Expectation, lost: list[object], doubled: list[object]) -> bool:
    """Return whether the lost and duplicated work violates the `expect` guarantee."""
    return bool((lost and expect != "at_most_once") or (doubled and expect != "at_least_once"))


def summarize(expect: Expectation, expected: list[object], lost: list[object], doubled: list[object]) -> str:
    """Describe how the guarantee was violated, such as "order 0 is lost"."""
    known = set(map(_key, expected))
    duplicated = [item for item in doubled if _key(item) in known and expect != "at_least_once"]
    new = [item for item in doubled if _key(item) not in known]
    if lost and new:
        return f"the outcome has changed: it contains {listed(new)} instead of {listed(lost)}"

    parts = [
        (lost if expect != "at_most_once" else [], "lost"),
        (duplicated, "done more than once"),
        (new, "produced only after a fault"),
    ]
    return "; ".join(f"{listed(items)} {_verb(items)} {what}" for items, what in parts if items)


def listed(items: list[object]) -> str:
    """Format the first few distinct items as a list in prose."""
    texts = [text if len(text) <= 100 else f"{text[:97]}..." for text in _distinct_labels(items)]
    if len(texts) > 4:
        return f"{', '.join(texts[:3])} and {len(texts) - 3} more"
    return " and ".join(filter(None, [", ".join(texts[:-1]), *texts[-1:]])) or "nothing"


def _distinct_labels(items: list[object]) -> list[str]:
    return list(dict.fromkeys(item if isinstance(item, str) else repr(item) for item in items))


def _verb(items: list[object]) -> str:
    return "is" if len(_distinct_labels(items)) == 1 else "are"
