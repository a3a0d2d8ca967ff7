"""The values that `rows`, `table`, `state`, `sessions`, `day` and `hour` return. `strandline.typing` refers to them."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Literal

if TYPE_CHECKING:
    from collections.abc import Mapping

    import pyarrow as pa


def source_of(options: Mapping[str, Any], column: str) -> str:
    """Return a column's source name, before `columns=` renames it."""
    return str((options.get("columns") or {}).get(column, column))


@dataclass(frozen=True)
class Rows:
    """An input whose records are events; created by `rows`. Margins are in milliseconds."""

    topic: str
    time: str = "timestamp"
    before: int = 0
    after: int = 0
    options: dict[str, Any] = field(default_factory=dict)
    unit: str | None = None
    zone: str | None = None
    # Whether `time` was given as "record:timestamp", so that it cannot mean a field, and whether it was omitted.
    is_record_time: bool = False
    has_default_time: bool = False
    # How many earlier rows of each key a call receives, and the columns of that key.
    previous: int = 0
    by: list[str] = field(default_factory=list)

    @property
    def time_source(self) -> str:
        """The time column before `columns=` renames it."""
        return self.time if self.is_record_time else source_of(self.options, self.time)

    @property
    def time_names(self) -> list[str]:
        """The names that the time column may have after `columns=`."""
        source = "record:timestamp" if self.is_record_time else self.time_source
        if (columns := self.options.get("columns")) is None:
            return [source, self.time.removeprefix("value.")]
        return [name for name in columns if columns[name] == source]

    def previous_settings(self) -> list[Any]:
        """Return the settings that determine which previous rows are stored, and their columns."""
        import pyarrow as pa

        schema = self.options["schema"]
        fields = None if schema is None else [f"{field.name} {field.type}" for field in pa.schema(schema)]
        return [self.previous, self.by, self.options["columns"], fields, self.options["parse_dates"] or False]


@dataclass(frozen=True)
class Table:
    """An input with the latest row per key; created by `table`."""

    topic: str
    key: str
    options: dict[str, Any] = field(default_factory=dict)


@dataclass(frozen=True)
class State:
    """A keyed input that the pipeline's own results update; created by `state`."""

    key: list[str]
    schema: pa.Schema
    ttl: int | None = None


@dataclass(frozen=True)
class Sessions:
    """Session windows, which end after a period of inactivity for a key; created by `sessions`."""

    gap: int
    by: list[str]
    longest: int | None = None


@dataclass(frozen=True)
class TimePart:
    """The UTC day or hour of a column, for `partition_by`. Created by `day` and `hour`."""

    column: str
    unit: Literal["day", "hour"]

    @property
    def name(self) -> str:
        """The name of the derived column, such as `at_day`."""
        return f"{self.column}_{self.unit}"
