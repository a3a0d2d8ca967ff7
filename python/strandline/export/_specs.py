"""An export's configuration and checkpoint state."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, TypedDict

from strandline._input.specs import DeliverySpec
from strandline._jobs.identity import JobId
from strandline._jobs.log import State, StateFormat

if TYPE_CHECKING:
    from strandline._base.job_arguments import TimePart
    from strandline._jobs.cursor import SavedEpochs
    from strandline.targets import Target

# After N failovers of the source topic, an export's micro-batch numbers start at N times this value.
MICRO_BATCHES_PER_FAILOVER = 10**10


@dataclass(frozen=True, kw_only=True)
class ExportSpec(DeliverySpec):
    """An export's configuration."""

    default_key_format = "text"

    # An object store URL, or the absolute path of a local directory.
    target: str
    format: str
    partition_by: list[str | TimePart]
    storage_options: dict[str, str] = field(repr=False)
    # A user's target. Then `format` is "custom", and `target` is the name of its class.
    custom: Target | None = None

    def __post_init__(self) -> None:
        """Reject invalid combinations."""
        self.job.check_name()
        problems = [
            (
                self.format not in ("parquet", "delta") and self.custom is None,
                f'format is {self.format!r}: it must be "parquet" or "delta"',
            ),
            (
                bool(self.key) and self.format == "parquet",
                'key requires format="delta": Parquet exports are append-only',
            ),
            (
                self.value_format in ("json-list", "connect") and self.schema is None,
                f'value_format="{self.value_format}" requires schema=, because exports do not infer schemas',
            ),
            (bool(self.partition_by) and self.custom is not None, "a custom target does not support partition_by"),
            (self.every <= 0, f"every is {self.every:g} s: expected a positive interval"),
            (len({*self.partition_columns}) < len(self.partition_columns), "partition_by names a column twice"),
            (bool(self.storage_options) and not self.is_in_cloud, "storage_options requires a URL as the target"),
        ]
        self.check(self.job.title, problems)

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

    def settings(self) -> Settings:
        """Return the settings that determine the file layout. They must not change while a checkpoint exists."""
        return {"topic": self.topic, "format": self.format, "partition_by": self.partition_columns, "key": self.key}


class Settings(TypedDict, total=False):
    """The arguments that determine how rows are stored. A layout has the `target` instead of the `topic`."""

    topic: str
    target: str
    format: str
    partition_by: list[str]
    key: list[str]


class ExportState(State, total=False):
    """An export's checkpoint. Offsets are keyed by partition. A reset writes only `layout`."""

    settings: Settings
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
    layout: Settings | None
    # Whether the source is a view or captured table. Then the only other fields are `settings` and `target`.
    is_table: bool


def layout_of(state: ExportState) -> Settings | None:
    """Return the target of a topic export's last run, and the settings that determine how rows are stored there."""
    if "layout" in state or "settings" not in state or state.get("is_table"):
        return state.get("layout")

    settings = state["settings"].copy()
    del settings["topic"]
    if settings["format"] == "delta":
        # A Delta table records its own partitioning, which `DeltaTarget.resume` verifies.
        del settings["partition_by"]
    return {"target": state["target"], **settings}


FORMAT = StateFormat[ExportState]("export-1")
