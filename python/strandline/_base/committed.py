"""Scan positions that refer to a consumer group's committed offsets."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Committed:
    """A scan position that refers to a group's committed offsets, returned by `committed`.

    Attributes
    ----------
    group_id : str
        Consumer group ID.
    """

    group_id: str


def committed(group_id: str) -> Committed:
    """Refer to a group's committed offsets as the `start` or `end` of a scan.

    Use it as `start`, together with `Scan.commit`, to read only new records on each run. Add `limit`
    to cap a run. In a partition without a committed offset, `start` falls back to the beginning and
    `end` to the end.

    Parameters
    ----------
    group_id : str
        Consumer group ID.

    Returns
    -------
    Committed
        A position to pass to `Topic.scan`.

    Examples
    --------
    >>> from strandline import committed
    >>> committed("billing")
    Committed(group_id='billing')
    """
    return Committed(group_id)


# Pickles refer to the public module.
Committed.__module__ = "strandline.scan"
committed.__module__ = "strandline.scan"
