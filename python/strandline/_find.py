"""Text search across topics, behind `Cluster.find`, `Client.find` and `DataDir.find`."""

from __future__ import annotations

import warnings
from typing import TYPE_CHECKING, Any

from strandline._base.arguments import ArgumentError, convert
from strandline._base.progress import offsets_reporter
from strandline._strandline import NativeSearch
from strandline.results import Hits

if TYPE_CHECKING:
    from strandline._base.clients import Readable
    from strandline._base.progress import Progress


def find(client: Readable, text: Any, topics: Any, start: Any, end: Any, limit: Any, progress: Progress | None) -> Hits:
    """Search the topics of a cluster or a data directory."""
    if not isinstance(text, str):
        if isinstance(text, bool) or not hasattr(text, "__index__"):
            raise ArgumentError(f"text is {text!r}: it must be a str or an integer")
        text = str(text.__index__())
    if limit is not None and limit < 0:
        raise ValueError(f"limit is {limit}: it must be at least 0")

    search = NativeSearch(text, start, end, limit)
    for name in _topics_to_search(client, topics):
        client._search(search, name)
    with offsets_reporter(progress, "find", "searched") as report:
        while (offsets := search.step()) is not None:
            report(*offsets)

    table, unreadable, messages = client._found(search)
    for message in messages:
        warnings.warn(message, stacklevel=2)
    return Hits(table, unreadable)


def _topics_to_search(client: Readable, topics: Any) -> list[str]:
    """Return the distinct names in `topics`, or all topics if it is `None`."""
    known = client.topics()
    if topics is None:
        return known

    names = list(dict.fromkeys(convert.topics("topics", topics)))
    for name in set(names).difference(known):
        # This raises the error for a topic that does not exist.
        client.topic(name).scan()
    return names
