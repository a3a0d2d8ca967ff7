"""A view's configuration."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from strandline._base.arguments import convert
from strandline._jobs.identity import JobId

_FORMATS = ("json", "json-schema", "avro", "protobuf")


@dataclass(frozen=True)
class QuerySpec:
    """A query and the arguments that `sql` would take for it."""

    text: str
    start: Any = None
    # The `ReadOptions` for the topics that the query reads.
    options: dict[str, Any] = field(default_factory=dict)
    tables: dict[str, Any] = field(default_factory=dict)
    params: Any = None

    @property
    def has_sliding_start(self) -> bool:
        """Whether `start` is a duration before the current time."""
        if not isinstance(self.start, str) or self.start.isdecimal():
            return isinstance(self.start, timedelta)
        try:
            convert.duration("start", self.start)
        except ValueError:
            return False
        return True


@dataclass(frozen=True)
class ViewSpec:
    """A view's configuration."""

    name: str
    query: QuerySpec
    key: list[str]
    by: list[str]
    # In seconds.
    every: float | None
    value_format: str

    def __post_init__(self) -> None:
        """Reject invalid arguments."""
        job = JobId("view", self.name)
        job.check_name()
        keys = {name.lower() for name in self.key}
        for name in self.by:
            if name.lower() not in keys:
                message = f"by contains {name!r}, but key is {self.key}: each column of by must be in key"
                raise ValueError(f"{job.title}: {message}")

        if self.every is not None and self.every <= 0:
            raise ValueError(f"{job.title}: every is {self.every:g} s: expected a positive interval")
        if self.value_format not in _FORMATS:
            formats = '"json", "json-schema", "avro" or "protobuf"'
            message = f"value_format is {self.value_format!r}: it is the format of the result, and must be {formats}"
            advice = "To set an input's format, pass a scan: orders=client.topic('orders').scan(value_format=...)"
            raise ValueError(f"{job.title}: {message}. {advice}")
