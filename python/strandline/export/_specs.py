"""An export's configuration and checkpoint state."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Literal

from strandline._jobs.identity import JobId
from strandline._jobs.log import State, StateFormat

if TYPE_CHECKING:
    from strandline._jobs.cursor import SavedEpochs

# The prefix of the reader's internal columns. It is a control character because field names can start with underscores.
OWN = "\x1f"
PARTITION, OFFSET, TIMESTAMP, DELETED = (OWN + name for name in ("partition", "offset", "timestamp", "deleted"))
# After N failovers of the source topic, an export's micro-batch numbers start at N times this value.
MICRO_BATCHES_PER_FAILOVER = 10**10


@dataclass(frozen=True)
class TimePart:
    """The UTC day or hour of a column, for `partition_by`. Created by `day` and `hour`."""

    column: str
    unit: Literal["day", "hour"]

    @property
    def name(self) -> str:
        """The name of the derived column, such as `at_day`."""
        return f"{self.column}_{self.unit}"


@dataclass(frozen=True)
class ExportSpec:
    """An export's configuration."""

    name: str
    topic: str
    # An object store URL, or the absolute path of a local directory.
    target: str
    format: str
    partition_by: list[str | TimePart]
    key: list[str]
    # In seconds.
    every: float
    start: Any
    has_explicit_start: bool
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
            (
                self.value_format in ("json-list", "connect") and self.schema is None,
                f'value_format="{self.value_format}" requires schema=, because exports do not infer schemas',
            ),
            (self.every <= 0, f"every is {self.every:g} s: expected a positive interval"),
            (self.columns is not None and not self.columns, "columns must name at least one column"),
            (len({*self.partition_columns}) < len(self.partition_columns), "partition_by names a column twice"),
            (bool(self.storage_options) and not self.is_in_cloud, "storage_options requires a URL as the target"),
        ]
        for is_wrong, message in problems:
            if is_wrong:
                raise ValueError(f"{self.job.title}: {message}")

    @property
    def job(self) -> JobId:
        """The job's kind and name."""
        return JobId("export", self.name)

    @property
    def is_in_cloud(self) -> bool:
        """Whether the target is in an object store."""
        return "://" in self.target

    @property
    def partition_columns(self) -> list[str]:
        """The names of the partition columns."""
        return [part if isinstance(part, str) else part.name for part in self.partition_by]

    @property
    def rejected_topic(self) -> str:
        """The dead-letter topic for invalid records."""
        return f"{self.name}-rejected"

    def topic_options(self) -> list[str]:
        """Return the names of the options that were set but apply only to a topic source."""
        explicit = [name for name in ("schema", "partitions") if getattr(self, name) is not None]
        defaults = {"key_format": "text", "value_format": "auto", "errors": "raise", "start": "earliest"}
        return explicit + [name for name, default in defaults.items() if getattr(self, name) != default]

    def settings(self) -> dict[str, Any]:
        """Return the settings that determine the file layout. They must not change while a checkpoint exists."""
        return {"topic": self.topic, "format": self.format, "partition_by": self.partition_columns, "key": self.key}


class ExportState(State, total=False):
    """An export's checkpoint. Offsets are keyed by partition. A reset writes only `layout`."""

    settings: dict[str, Any]
    target: str
    # The topic ID, in the format of `Lineage.saved_id`.
    id: str
    # The offsets to start from if the target is empty.
    first: dict[str, int]
    # The last micro-batch's end offsets, committed with its rejected records and before its rows are written.
    offsets: dict[str, int]
    # That micro-batch's number, and its start offsets while its rows may still be incomplete.
    step: int
    unfinished: dict[str, int] | None
    # The columns written so far, as a Base64-encoded Arrow schema.
    fields: str | None
    # The format that "auto" resolved to.
    value_format: str | None
    # A Unix timestamp at which the topic had no records beyond the offsets.
    unread_since: float

    # Checkpoints written by earlier releases lack the remaining fields.

    # The offsets up to which the target is known to be complete.
    finished: dict[str, int]
    # The leader epochs of `offsets`.
    epochs: SavedEpochs
    # The number of Parquet files written by finished micro-batches.
    files: int
    # Whether the last micro-batch used Hive-compatible directory names. A repeat must use the same names.
    hive_paths: bool
    # For keyed exports: the declared column paths, and the offsets up to which added columns are backfilled.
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
