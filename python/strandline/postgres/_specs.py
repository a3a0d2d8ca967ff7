"""The configuration of sinks and captures."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Any

_KEY_FORMATS = ("auto", "text", "binary", "json", "schema", "int16", "int32", "int64", "float32", "float64")
# These formats decode both keys and values.
_OTHER_FORMATS = ("connect", "plain-avro", "plain-protobuf")


def _raise_first_problem(job: str, problems: list[tuple[bool, str]]) -> None:
    for is_wrong, message in problems:
        if is_wrong:
            raise ValueError(f"{job}: {message}")


@dataclass(frozen=True)
class SinkSpec:
    """The arguments of `Sink`."""

    name: str
    topic: str
    url: str = field(repr=False)
    table: str
    key: list[str]
    columns: dict[str, str] | None
    key_format: str
    value_format: str
    errors: str
    start: Any
    has_explicit_start: bool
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
            (self.errors not in ("raise", "reject"), f'errors is {self.errors!r}: it must be "raise" or "reject"'),
            (self.batch_rows < 1, "batch_rows must be at least 1"),
            (self.columns == {}, "columns must name at least one column"),
            (self.columns is not None and not {*self.key} <= {*self.columns}, "columns must include every key column"),
        ]
        _raise_first_problem(f"sink {self.name!r}", problems)

    def topic_options(self) -> list[str]:
        """Return the names of the options that were set but apply only to a topic source."""
        defaults = {"key_format": "auto", "value_format": "auto", "errors": "raise", "start": "earliest"}
        return [name for name, default in defaults.items() if getattr(self, name) != default]


@dataclass(frozen=True)
class CaptureSpec:
    """The arguments of `Capture`. `tables` maps each table to its selected columns, or `None` for all columns."""

    name: str
    url: str = field(repr=False)
    tables: dict[str, list[str] | None]
    publication: str | None

    @property
    def publication_name(self) -> str:
        """The publication to stream: the user's if one was given, and otherwise the capture's own."""
        return self.publication or self.name

    def __post_init__(self) -> None:
        """Reject invalid arguments."""
        problems = [
            (
                not re.fullmatch(r"[a-z0-9_]{1,63}", self.name),
                "its name is used for a replication slot, so it must consist of 1 to 63 characters from a-z, 0-9 and _",
            ),
            (not self.tables, "tables must name at least one table"),
            (self.publication == "", "publication must be the name of a publication, or None"),
        ]
        _raise_first_problem(f"capture {self.name!r}", problems)
