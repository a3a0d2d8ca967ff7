"""The description of a view."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from strandline._jobs.identity import JobId

_FORMATS = ("json", "json-schema", "avro", "protobuf")


@dataclass(frozen=True)
class QuerySpec:
    """A query, with the arguments that `sql` takes for it."""

    text: str
    start: Any = None
    # The `ReadOptions` of the topics that it names.
    options: dict[str, Any] = field(default_factory=dict)
    tables: dict[str, Any] = field(default_factory=dict)
    params: Any = None


@dataclass(frozen=True)
class ViewSpec:
    """A view."""

    name: str
    query: QuerySpec
    key: list[str]
    by: list[str]
    # In seconds.
    every: float | None
    value_format: str

    def __post_init__(self) -> None:
        """Refuse what cannot work together."""
        job = JobId("view", self.name)
        job.check_name()
        keys = {name.lower() for name in self.key}
        for name in self.by:
            if name.lower() not in keys:
                sentence = f"by has {name!r}, and key is {self.key}: each column of by must be in key"
                raise ValueError(f"{job.title}: {sentence}")
        if self.every is not None and self.every <= 0:
            raise ValueError(f"{job.title}: every is {self.every:g} s: it must be more than 0")
        if self.value_format not in _FORMATS:
            formats = '"json", "json-schema", "avro" or "protobuf"'
            sentence = f"value_format is {self.value_format!r}: it is the format of the result, and must be {formats}"
            raise ValueError(f"{job.title}: {sentence}")
