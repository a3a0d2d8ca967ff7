"""The arguments that exports and sinks share, and those of a sink."""

from __future__ import annotations

import re
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Any, ClassVar

from strandline.errors import PipelineError

_KEY_FORMATS = ("auto", "text", "binary", "json", "schema", "int16", "int32", "int64", "float32", "float64")
# These formats decode both keys and values.
_OTHER_FORMATS = ("connect", "plain-avro", "plain-protobuf")


def raise_first_problem(job: str, problems: list[tuple[bool, str]]) -> None:
    """Raise `ValueError` with the first message whose condition is true."""
    for is_wrong, message in problems:
        if is_wrong:
            raise ValueError(f"{job}: {message}")


@dataclass(frozen=True, kw_only=True)
class DeliverySpec:
    """The arguments that select and decode a job's source."""

    default_key_format: ClassVar[str] = "auto"

    name: str
    topic: str
    key: list[str]
    columns: list[str] | dict[str, str] | None
    key_format: str
    value_format: str
    errors: str
    start: Any
    has_explicit_start: bool
    partitions: list[int] | None = None
    schema: Any = None
    # How long a change waits for others to join its micro-batch, in seconds.
    every: float = 0.0

    def check(self, job: str, problems: list[tuple[bool, str]]) -> None:
        """Reject invalid arguments, including the `problems` of a subclass."""
        shared_problems = [
            (self.errors not in ("raise", "reject"), f'errors is {self.errors!r}: it must be "raise" or "reject"'),
            (self.columns is not None and not self.columns, "columns must name at least one column"),
        ]
        raise_first_problem(job, shared_problems + problems)

    def topic_options(self) -> list[str]:
        """Return the names of the options that were set but apply only to a topic source."""
        explicit = [name for name in ("schema", "partitions") if getattr(self, name) is not None]
        defaults = {
            "key_format": self.default_key_format,
            "value_format": "auto",
            "errors": "raise",
            "start": "earliest",
        }
        return explicit + [name for name, default in defaults.items() if getattr(self, name) != default]


@dataclass(frozen=True, kw_only=True)
class SinkSpec(DeliverySpec):
    """The arguments of `Sink`."""

    url: str = field(repr=False)
    table: str
    columns: dict[str, str] | None
    batch_rows: int

    def __post_init__(self) -> None:
        """Reject invalid arguments and combinations."""
        problems = [
            (not re.fullmatch(r"[\w.-]{1,240}", self.name, re.ASCII), "its name must be a valid topic name"),
            (
                self.value_format not in ("auto", "json", "schema", "debezium", *_OTHER_FORMATS),
                f'value_format is {self.value_format!r}: it must be "auto", "json", "schema" or "debezium", '
                f"or one of {', '.join(_OTHER_FORMATS)}",
            ),
            (
                self.key_format not in _KEY_FORMATS + _OTHER_FORMATS,
                f"key_format is {self.key_format!r}: it must be one of {', '.join(_KEY_FORMATS + _OTHER_FORMATS)}",
            ),
            (self.batch_rows < 1, "batch_rows must be at least 1"),
            (self.columns is not None and not {*self.key} <= {*self.columns}, "columns must include every key column"),
        ]
        self.check(f"sink {self.name!r}", problems)

    def check_writable(self, writable: Collection[str]) -> None:
        """Raise unless the table has these columns for all names in `columns` and `key`."""
        if missing := [name for name in [*(self.columns or ()), *self.key] if name not in writable]:
            problem = f"{missing[0]!r} is not among its writable columns: {', '.join(writable)}"
            raise PipelineError(f"sink {self.name!r} cannot write table {self.table}: {problem}")
