"""The validated definitions of a pipeline and its inputs."""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING, Any, cast
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from strandline._base.arguments import convert
from strandline._base.job_arguments import Rows, Sessions, State, Table, source_of
from strandline._jobs.cursor import digest
from strandline._jobs.identity import JobId
from strandline._jobs.topics import RECORD_COLUMNS as RECORD_COLUMNS
from strandline._schemas import for_scan, is_by_topic, plain
from strandline.errors import PipelineError as PipelineError
from strandline.pipeline._grid import DAY, Grid
from strandline.pipeline._sql import Sql, parse_all, references_to
from strandline.scan._formats import canonical

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    import pyarrow as pa

# The column that marks the rows that an input receives because of `previous=`.
IS_PREVIOUS = "is_previous"
# The placeholder topic name for the result of a pipeline that has no output, and so can only be previewed.
NO_TOPIC = ""


def millis(name: str, duration: object, *, is_exact: bool = False) -> int:
    """Convert a duration to milliseconds. Fractions are rounded, or rejected if `is_exact` is true."""
    count = round(convert.duration(name, duration) * 1000, 3)
    if is_exact and count != round(count):
        message = f"{name} is {count:g} ms: it must be a whole number of milliseconds"
        raise ValueError(message)
    return round(count)


def zone_name(zone: object) -> str | None:
    """Validate a `zone` argument, and return its name."""
    if zone is None:
        return None
    try:
        return ZoneInfo(str(zone)).key
    except ZoneInfoNotFoundError, ValueError, OSError:
        message = f'zone is {zone!r}: it must be a name such as "Europe/Berlin" (on Windows: pip install tzdata)'
        raise ValueError(message) from None


def grid_of(window: object, zone: object) -> Grid | None:
    """Build the window grid for the `window` and `zone` arguments."""
    name = zone_name(zone)
    if isinstance(window, str) and (match := re.fullmatch(r"(\d+) ?(?:(mo|months?)|y|years?)", window)):
        # Calendar windows vary in length, so the grid's size is only approximate. A year is 12 months.
        months = int(match[1]) * (1 if match[2] else 12)
        return Grid(size=months * 31 * DAY, months=months, zone=name)

    size = None if window is None else millis("window", window, is_exact=True)
    if name is not None and (size is None or size % DAY):
        message = f'window is {window!r}: with a zone it must be whole days, weeks or months, such as "1d" or "1mo"'
        raise ValueError(message)
    return None if size is None else Grid(size, months=0, zone=name)


def windows_of_arguments(window: object, every: object, zone: object, *, has_previous: bool) -> dict[str, Any]:
    """Validate the window arguments, and return the corresponding `Spec` fields."""
    if has_previous and window is None and every is None and zone is None:
        return {"grid": Grid(1), "has_implicit_window": True}

    if isinstance(window, Sessions):
        if every is not None or zone is not None:
            message = "window is sessions(...), which cannot be combined with every or zone"
            raise ValueError(message)
        # A session can end at any time, so its grid has a size of 1 ms.
        return {"grid": Grid(1), "sessions": window}

    grid = grid_of(window, zone)
    if every is None:
        return {"grid": grid}

    if grid is None or not grid.is_fixed:
        message = f'every is {every!r}: it requires a fixed-length window, such as "10m", without a zone'
        raise ValueError(message)
    if not 0 < (interval := millis("every", every, is_exact=True)) <= grid.size:
        message = f"every is {every!r}: it must be at least 1 ms, and at most the window of {window!r}"
        raise ValueError(message)
    # Hopping windows start on a grid of `every`, and extend beyond the next start by `overlap`.
    return {"grid": Grid(interval), "overlap": grid.size - interval}


def scan_options(**options: Any) -> dict[str, Any]:
    """Validate an input's `ReadOptions`, and normalize them for scans. A format of `None` is auto-detected."""
    errors = options["errors"]
    if errors not in ("raise", "null", "reject", "column"):
        message = f'errors is {errors!r}: it must be "raise", "null" or "reject"'
        raise ValueError(message)

    options = plain.resolve_options(options)
    # To reject a record, the pipeline has the scan report its error in a column.
    checked = {**options, "errors": "column" if errors == "reject" else errors}
    for name in ("key_format", "value_format"):
        checked[name] = options[name] and canonical(options[name])
    if (columns := options.get("columns")) is not None:
        names = [columns] if isinstance(columns, str) else columns
        checked["columns"] = dict(columns) if isinstance(columns, dict) else {name: name for name in names}
    if options.get("schema") is not None:
        checked["schema"] = for_scan(options["schema"])
    if isinstance(dates := options.get("parse_dates"), Iterable):
        # A list, so that it compares equal to the copy in the checkpoint.
        checked["parse_dates"] = [dates] if isinstance(dates, str) else sorted(dates)
    if (partitions := options.get("partitions")) is not None:
        checked["partitions"] = convert.numbers("partitions", partitions)
    return checked


@dataclass(frozen=True)
class Spec:
    """The definition of a pipeline. Durations are in milliseconds."""

    name: str
    query: str | dict[str, str] | Callable[..., Any]
    rows: dict[str, Rows]
    tables: dict[str, Table]
    output: str | None
    key: str | list[str] | Mapping[str, str | list[str]] | None
    value_format: str | None
    grid: Grid | None
    lateness: int
    idle: int | None
    start: Any
    batch_rows: int
    memory: int
    # Whether the pipeline has a window but no `lateness` argument, in which case `lateness` is 0. A run then reads its
    # whole input before it closes a window, and never omits a row.
    accepts_any_order: bool = False
    # Whether the pipeline has `previous=` but no `window`. Which rows are earlier is known only once no earlier row can
    # arrive, so it has windows of 1 ms, whose bounds the query does not receive.
    has_implicit_window: bool = False
    has_explicit_start: bool = False
    keep_key: bool = True
    states: dict[str, State] = field(default_factory=dict)
    tombstones: str | Mapping[str, str] | None = None
    timestamp: str | Mapping[str, str] | None = None
    # For sessions, `grid` has a size of 1 ms. For hopping windows, `grid` gives the window starts, and each window is
    # `grid.size + overlap` long.
    sessions: Sessions | None = None
    overlap: int = 0
    output_schema: Any = None
    # The DataFrame inputs, which are passed in full to every call.
    frames: dict[str, pa.Table] = field(default_factory=dict)

    def __post_init__(self) -> None:
        """Reject invalid combinations of options."""
        self.job.check_name()
        has_margins = self.has_margins
        statements = self.query.values() if isinstance(self.query, dict) else [""]
        changelog_topics = [self.topic_of_state(name) for name in [*self.states, *self.previous_inputs]]

        for is_wrong, message in [
            (not self.rows, "it requires at least one rows() input"),
            (self.window == 0, "window must be at least 1 ms"),
            (self.window is None and (has_margins or self.lateness), "lateness, before and after need a window"),
            (has_margins and (self.sessions or self.overlap), "before and after need tumbling windows"),
            (
                self.previous_inputs and (self.sessions or self.overlap),
                "previous cannot be combined with sessions or every",
            ),
            (
                has_margins and any(state.ttl for state in self.states.values()),
                "ttl cannot be combined with before and after",
            ),
            (
                not all(re.fullmatch(r"[\w.-]{1,249}", topic, re.ASCII) for topic in changelog_topics),
                "the name of a state, or of an input with previous=, becomes part of a topic name, so it may contain "
                "only letters, digits, _, . and -",
            ),
            ({*map(type, statements)} != {str}, "a query dict must contain a SQL statement for each result"),
            (
                isinstance(self.query, dict) and self.output not in (None, *self.query),
                f"its query dict has no statement for the output {self.output}",
            ),
            (self.batch_rows < 1, "batch_rows must be at least 1"),
            (
                self.output in [rows.topic for rows in self.rows.values()],
                "its output must not be one of its rows() inputs",
            ),
            (self.output == self.state_topic, "its output must not be its state topic"),
            (
                isinstance(self.key, dict) and self.output is not None and self.output not in self.key,
                f"the key dict has no entry for the output topic {self.output}",
            ),
            (
                not isinstance(self.timestamp, str | dict | None),
                "timestamp must be a column name, or a dict of column names by topic",
            ),
            (
                isinstance(self.timestamp, dict)
                and self.sql is not None
                and {*self.timestamp} - {*self.named_outputs()},
                f"the timestamp dict may name only its output topics, {self.named_outputs()}",
            ),
            (
                is_by_topic(self.output_schema) and self.output not in (None, *self.output_schema),
                f"the output_schema dict has no entry for the output topic {self.output}",
            ),
            (
                self.value_format not in (None, "json", "json-schema", "avro", "protobuf", *plain.FORMATS),
                'value_format must be "json", "json-schema", "avro" or "protobuf", or "plain-avro" or "plain-protobuf"',
            ),
            (
                self.value_format in plain.FORMATS and self.output_schema is None,
                f'value_format="{self.value_format}" requires output_schema',
            ),
            (
                is_by_topic(self.output_schema)
                and self.sql is not None
                and {*self.output_schema} - {*self.named_outputs()},
                f"the output_schema dict may name only its output topics, {self.named_outputs()}",
            ),
        ]:
            if is_wrong:
                message = f"pipeline {self.name!r}: {message}"
                raise ValueError(message)

    @property
    def job(self) -> JobId:
        """The job's kind and name."""
        return JobId("pipeline", self.name)

    @cached_property
    def sources(self) -> dict[str, Rows | Table]:
        """The inputs that read a topic."""
        return {**self.rows, **self.tables}

    @property
    def window(self) -> int | None:
        """The interval between consecutive window starts."""
        return None if self.grid is None else self.grid.size

    @property
    def has_margins(self) -> bool:
        """Whether an input has `before` or `after`."""
        return any(rows.before or rows.after for rows in self.rows.values())

    @property
    def accepts_deleted_records(self) -> bool:
        """Whether `start="earliest"` asks for the records that remain, even if a margin or a table needs others."""
        return self.has_explicit_start and isinstance(self.start, str) and self.start == "earliest"

    def may_read(self, field_name: str) -> bool:
        """Return whether the query may use an input's field. A function or `SELECT *` may use any."""
        if self.sql is None or self.sql.columns is None:
            return True
        # `columns=` can give the field any name.
        is_renamed = any(source.options["columns"] for source in self.sources.values())
        return is_renamed or not self.sql.columns.isdisjoint({field_name.lower(), f"value.{field_name.lower()}"})

    @property
    def previous_inputs(self) -> dict[str, Rows]:
        """The inputs that have `previous=`."""
        return {name: rows for name, rows in self.rows.items() if rows.previous}

    @property
    def has_stored_rows(self) -> bool:
        """Whether the query receives `state` rows or previous rows, which must match the offsets that were read."""
        return bool(self.states or self.previous_inputs)

    @property
    def marks_previous_rows(self) -> bool:
        """Whether those inputs get the column `IS_PREVIOUS`. SQL gets it only by naming it."""
        return bool(self.previous_inputs) and (self.sql is None or IS_PREVIOUS in self.sql.words)

    @property
    def lateness_limit(self) -> int | None:
        """How far out of order a row may be, or `None` if there is no limit."""
        return None if self.accepts_any_order else self.lateness

    def after(self, name: str) -> int:
        """Return how far past the end of a grid interval a call needs an input's rows."""
        return self.rows[name].after + self.overlap

    def session_sources(self, name: str) -> list[str]:
        """Return the columns of an input that identify its sessions, before `columns=` renames them."""
        by = self.sessions.by if self.sessions is not None and name in self.rows else []
        return [source_of(self.rows[name].options, column) for column in by]

    @cached_property
    def sql(self) -> Sql | None:
        """The parsed properties of the SQL, or `None` if the query is a function."""
        return parse_all(self.statements) if isinstance(self.query, str | dict) else None

    @cached_property
    def query_digest(self) -> int | None:
        """A hash of the SQL or of the function's source, ignoring whitespace. `None` if the source is unavailable."""
        try:
            texts = self.statements or [inspect.getsource(cast("Any", self.query))]
        except OSError, TypeError:
            return None
        return digest([text.split() for text in texts])

    @property
    def sql_zone(self) -> str:
        """The zone in which SQL evaluates hours and dates: that of the windows, or else the inputs' common zone."""
        if self.grid is not None and self.grid.zone is not None:
            return self.grid.zone
        zones = {rows.zone for rows in self.rows.values() if rows.zone is not None}
        return zones.pop() if len(zones) == 1 else "UTC"

    @property
    def statements(self) -> tuple[str, ...]:
        """The SQL of each result, or nothing if the query is a function."""
        if isinstance(self.query, dict):
            return tuple(self.query.values())
        return (self.query,) if isinstance(self.query, str) else ()

    @property
    def has_side_effects(self) -> bool:
        """Whether the query is SQL that writes files or commits, and so must not be rerun for checks."""
        return self.sql is not None and not self.sql.kinds.isdisjoint({"COPY", "EXPORT", "TRANSACTION"})

    @property
    def may_reject(self) -> bool:
        """Whether rows can be rejected as late or malformed."""
        return self.window is not None or any(rows.options["errors"] == "column" for rows in self.rows.values())

    def topic_of_state(self, name: str) -> str:
        """Return the compacted topic with the rows of a `state` input, or the previous rows of a `rows` input."""
        return f"{self.state_topic}-{name}"

    def named_outputs(self) -> list[str]:
        """Return the output topics that are known without running the query."""
        named = [name for name in self.query if name not in self.states] if isinstance(self.query, dict) else []
        return [*dict.fromkeys(named if self.output is None else [self.output, *named])]

    def schema_of(self, result: str) -> Any:
        """Return a result's declared `output_schema`, if any. State results use the state's schema instead."""
        if result in self.states and result != self.output:
            return None
        return self.output_schema.get(result) if is_by_topic(self.output_schema) else self.output_schema

    def inferred_format(self, result: str) -> str:
        """Return the format to adapt a result's types to. With a declared schema, return "json" (no adaptation)."""
        return "json" if self.schema_of(result) is not None else self.value_format or "json"

    def value_of(self, result: str, columns: list[str]) -> list[str]:
        """Return the result columns that are written to the record value."""
        excluded = [self.tombstones_of(result), *([] if self.keep_key else self.keys_of(result))]
        return [name for name in columns if name not in excluded]

    def tombstones_of(self, result: str) -> str | None:
        """Return the name of the tombstone column configured for a result, if any."""
        if self.tombstones is None or isinstance(self.tombstones, str):
            return self.tombstones
        return self.tombstones.get(result)

    def timestamp_of(self, result: str) -> str | None:
        """Return the name of the column that a result's records are timestamped with, if any."""
        if result in self.states and result != self.output:
            return None
        if self.timestamp is None or isinstance(self.timestamp, str):
            return self.timestamp
        return self.timestamp.get(result)

    @property
    def state_topic(self) -> str:
        """The compacted topic that stores the checkpoint."""
        return self.job.state_topic

    @property
    def rejected_topic(self) -> str:
        """The topic for rejected rows."""
        return f"{self.name}-rejected"

    def settings(self) -> dict[str, Any]:
        """Return the settings that assign rows to calls. Changing any but `lateness` requires a reset."""
        inputs = {
            name: [rows.topic, rows.time, rows.before, rows.after, sorted(rows.options.get("partitions") or [])]
            for name, rows in self.rows.items()
        }
        settings: dict[str, Any] = {"window": self.window, "lateness": self.lateness_limit, "inputs": inputs}

        if self.grid is not None and not self.grid.is_fixed:
            settings |= {"months": self.grid.months, "zone": self.grid.zone}
        if self.overlap:
            settings["overlap"] = self.overlap
        if self.sessions is not None:
            settings["sessions"] = [self.sessions.gap, self.sessions.by, self.sessions.longest]
        if self.previous_inputs:
            settings["previous"] = {name: rows.previous_settings() for name, rows in self.previous_inputs.items()}
        return settings

    def times(self) -> dict[str, str]:
        """Return the source time column of each `rows` input, followed by any unit but milliseconds, and any zone."""
        times = {}
        for name, rows in self.rows.items():
            details = [detail for detail in (rows.unit, rows.zone) if detail not in (None, "ms")]
            times[name] = " in ".join([rows.time_source, *map(str, details)])
        return times

    def time_column(self, name: str) -> str:
        """Return the source of an input's event time. Without a window, no field becomes the time by default."""
        rows = self.rows[name]
        prefers_record = rows.has_default_time and self.window is None and rows.time_source == "timestamp"
        return "record:timestamp" if rows.is_record_time or prefers_record else rows.time_source

    def date_fields(self, name: str) -> set[str]:
        """Return the lowercase fields of an input whose ISO 8601 strings are parsed because the SQL names them."""
        source = self.sources[name]
        if self.sql is None or source.options["parse_dates"] is not None:
            return set()

        named = {*references_to(name, self.statements).columns}
        if (selection := source.options["columns"]) is not None:
            named = {selection[target].lower() for target in selection if target.lower() in named}
        paths = {path.removeprefix("value.") for path in named}

        # A table's key must match the record keys. A window parses its event time itself, and rejects invalid ones.
        if isinstance(source, Table):
            paths.discard(source_of(source.options, source.key).lower().removeprefix("value."))
        elif self.window is not None:
            paths.discard(self.time_column(name).lower().removeprefix("value."))
        return paths | {path.partition(".")[0] for path in paths}

    def time_names(self) -> dict[str, str | None]:
        """Return the names that the inputs' time columns may have in a result, mapped to their units."""
        return {name: rows.unit for rows in self.rows.values() for name in (rows.time, *rows.time_names)}

    def first_like(self, name: str) -> str:
        """Return the first input that reads the same records as the input `name`, and so rejects the same rows."""

        def identity(rows: Rows) -> list[Any]:
            return [rows.topic, rows.time_source, rows.unit, rows.zone, rows.options | {"columns": None}]

        return next(other for other, rows in self.rows.items() if identity(rows) == identity(self.rows[name]))

    def may_write(self, table: Table) -> bool:
        """Return whether a table may be the pipeline's own output, in which case the pipeline creates the topic."""
        return table.topic == self.output or (self.output is None and "schema" in table.options)

    def key_of(self, topic: str) -> str | list[str] | None:
        """Return the column or columns that form the record key in an output topic."""
        if topic in self.states and topic != self.output:
            return None
        return self.key if self.key is None or isinstance(self.key, str | list) else self.key.get(topic)

    def keys_of(self, topic: str) -> list[str]:
        """Return the key columns of an output topic as a list."""
        key = self.key_of(topic)
        return [key] if isinstance(key, str) else key or []

    def key_names(self) -> set[str]:
        """Return the key columns of all output topics."""
        topics = [""] if self.key is None or isinstance(self.key, str | list) else self.key
        return {name for topic in topics for name in self.keys_of(topic)}

    def needs_output(self) -> PipelineError:
        """Return the error for a result that has no output topic."""
        return PipelineError(
            f"pipeline {self.name!r} has no output: name a topic, or return a dict of topic to DataFrame"
        )

    def needs_lateness(self) -> PipelineError:
        """Return the error for a continuous run that cannot know when a window is complete."""
        problem = "has a window but no lateness, so a continuous run cannot tell when a window is complete"
        if self.has_implicit_window:
            problem = (
                "has previous= but no lateness, so a continuous run cannot tell when all earlier rows have arrived"
            )
        return PipelineError(
            f"pipeline {self.name!r} {problem}: "
            'define it with lateness= set to how far out of order rows can arrive, such as lateness="1m" '
            '("0s" if they are always in order), or process the existing rows with run(until="latest")'
        )

    def needs_reset(self, problem: str) -> PipelineError:
        """Return the error for a checkpoint that cannot be resumed."""
        advice = (
            "call reset() to discard its state and restart from the configured start position. reset() keeps the "
            "existing output, so results can be duplicated; reset(clear=True) deletes all records in the output "
            "topics, so use it only if no other producer writes to them"
        )
        return PipelineError(f"pipeline {self.name!r} cannot continue because {problem}: {advice}")
