"""The description of an export, and its state."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Literal

from strandline._jobs.identity import JobId
from strandline._jobs.log import State, StateFormat

# The columns that the reader adds to each row. Fields may begin with underscores, so the prefix is a control code.
OWN = "\x1f"
PARTITION, OFFSET, TIMESTAMP, DELETED = (OWN + name for name in ("partition", "offset", "timestamp", "deleted"))
# After N failovers of its topic, the steps of an export count from N times this number.
MICRO_BATCHES_PER_FAILOVER = 10**10


@dataclass(frozen=True)
class TimePart:
    """The day or the hour of a column in UTC, for `partition_by`; created by `day` and `hour`."""

    column: str
    unit: Literal["day", "hour"]

    @property
    def name(self) -> str:
        """The name of the column that it adds, such as `at_day`."""
        return f"{self.column}_{self.unit}"


@dataclass(frozen=True)
class ExportSpec:
    """An export."""

    name: str
    topic: str
    # The URL of a cloud, or the absolute path of a folder.
    target: str
    format: str
    partition_by: list[str | TimePart]
    key: list[str]
    # In seconds.
    every: float
    start: Any
    errors: str
    partitions: list[int] | None
    columns: list[str] | dict[str, str] | None
    key_format: str
    value_format: str
    schema: Any
    storage_options: dict[str, str] = field(repr=False)

    def __post_init__(self) -> None:
        """Reject invalid combinations."""
        self.job.check_name()
        problems = [
            (self.format not in ("parquet", "delta"), f'format is {self.format!r}: it must be "parquet" or "delta"'),
            (self.errors not in ("raise", "reject"), f'errors is {self.errors!r}: it must be "raise" or "reject"'),
            (bool(self.key) and self.format != "delta", 'key requires format="delta": Parquet exports are append-only'),
            (self.every <= 0, f"every is {self.every:g} s: expected a positive interval"),
            (self.columns is not None and not self.columns, "columns must name at least one column"),
            (len({*self.folder_names}) < len(self.folder_names), "partition_by names a column twice"),
            (bool(self.storage_options) and not self.is_in_cloud, "storage_options requires a URL as the target"),
        ]
        for is_wrong, sentence in problems:
            if is_wrong:
                raise ValueError(f"{self.job.title}: {sentence}")

    @property
    def job(self) -> JobId:
        """Its kind and its name."""
        return JobId("export", self.name)

    @property
    def is_in_cloud(self) -> bool:
        """Whether the target is in an object store."""
        return "://" in self.target

    @property
    def folder_names(self) -> list[str]:
        """The columns whose values name the folders."""
        return [part if isinstance(part, str) else part.name for part in self.partition_by]

    @property
    def rejected_topic(self) -> str:
        """The topic for the records that do not fit."""
        return f"{self.name}-rejected"

    def topic_options(self) -> list[str]:
        """Return the given options that apply only to a topic."""
        given = [name for name in ("schema", "partitions") if getattr(self, name) is not None]
        defaults = {"key_format": "text", "value_format": "auto", "errors": "raise", "start": "earliest"}
        return given + [name for name, default in defaults.items() if getattr(self, name) != default]

    def settings(self) -> dict[str, Any]:
        """Return what decides which rows are in which file. It must not change while a state exists."""
        return {"topic": self.topic, "format": self.format, "partition_by": self.folder_names, "key": self.key}


class ExportState(State, total=False):
    """The state of an export. Its offsets are by partition. A reset writes only `layout`."""

    settings: dict[str, Any]
    target: str
    # The id of the topic, as `Lineage.saved_id` spells it.
    id: str
    # Where a target without rows begins.
    first: dict[str, int]
    # The offsets after the last step. Its rejected records were committed with them, and its rows are written next.
    offsets: dict[str, int]
    # The number of that step, and its first offsets for as long as its rows may be incomplete.
    step: int
    unfinished: dict[str, int] | None
    # The columns that were written so far, as a schema in Arrow's format and in Base64.
    fields: str | None
    # The format that the records have decided in place of "auto".
    value_format: str | None
    # A time, in seconds since 1970, at which the topic had no record after the offsets.
    unread_since: float

    # Checkpoints written by earlier releases lack the remaining fields.

    # The offsets before which the target is known to have all rows.
    finished: dict[str, int]
    # The number of Parquet files in the finished steps.
    files: int
    # Whether the last step names its directories as Hive does. A repeat must use the same names.
    hive_paths: bool
    # With a key: the paths of the declared columns, and the offsets up to which added columns are filled in.
    declared: list[str]
    backfill: dict[str, int]
    # Set by `reset(start=...)`: the next run starts at `first`, whatever the target contains.
    is_reset: bool
    # Set by a reset: the result of `layout_of` for the checkpoint that it replaced.
    layout: dict[str, Any] | None
    # Whether the source is a view or captured table. Then the only other fields are `settings` and `target`.
    is_table: bool


def layout_of(state: ExportState) -> dict[str, Any] | None:
    """Return the target of a topic export's last run, and the settings that determine how rows are stored there."""
    if "layout" in state or "settings" not in state or state.get("is_table"):
        return state.get("layout")
    settings = {name: value for name, value in state["settings"].items() if name != "topic"}
    if settings["format"] == "delta":
        # A Delta table records its own partitioning, which `DeltaTarget.resume` verifies.
        del settings["partition_by"]
    return {"target": state["target"], **settings}


FORMAT = StateFormat[ExportState]("export-1")
