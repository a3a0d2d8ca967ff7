"""Propagates event-time watermarks from a pipeline to the pipelines that read its output. This module does no I/O.

As part of its transaction, each micro-batch writes one JSON record per output to the compacted topic
`OUTPUT-watermarks`:

| field | meaning |
|---|---|
| `format`, `pipeline` | 1, and the writing pipeline's name. A record with only these fields retires that pipeline |
| `id` | the output topic's ID, in the format of `Lineage.saved_id` |
| `began` | the end offset of `OUTPUT-watermarks` when the writer started |
| `first`, `ends` | per partition: the output's end offset when the writer started, and after its last record |
| `time` | the watermark: no later record from the writer has an earlier event time |
| `columns`, `others` | the time columns that have always stayed within their call's time range, and the rest |
| `quiet` | the event time reached by wall-clock advancement while the writer is idle, or null |
| `rows` | the number of records that the writer has written to the output |

The record key changes every `ROWS_PER_KEY` rows. Compaction therefore keeps intermediate watermarks, which limit the
number of rows that a downstream backfill must buffer.
"""

from __future__ import annotations

import json
from bisect import bisect_right
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from typing import TYPE_CHECKING, Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.times import is_text, is_time, millis_of
from strandline.pipeline._fields import at_path
from strandline.pipeline._partition_buffer import NEVER, ClockMove, PublishedWatermarks

if TYPE_CHECKING:
    from collections.abc import Mapping

    from strandline._jobs.origins import Lineage
    from strandline.pipeline._windows import Call

FORMAT = 1
ROWS_PER_KEY = 250_000


def topic_of(output: str) -> str:
    """Return the name of an output's watermark topic."""
    return f"{output}-watermarks"


class TextRecord(NamedTuple):
    """A record to publish to a watermark topic."""

    key: str
    value: str


def retirement(pipeline: str) -> TextRecord:
    """Return the record that tells downstream pipelines to stop waiting for `pipeline`."""
    return TextRecord(key=pipeline, value=json.dumps({"format": FORMAT, "pipeline": pipeline}))


@dataclass
class WatermarkRecord:
    """A pipeline's progress in one output topic. The module docstring describes the fields."""

    id: str | None
    began: int
    first: list[int]
    ends: list[int]
    time: int = NEVER
    columns: list[str] = field(default_factory=list)
    others: list[str] = field(default_factory=list)
    quiet: int | None = None
    rows: int = 0

    def end(self, partition: int) -> int:
        """Return the offset after the writer's last record in a partition."""
        return self.ends[partition] if partition < len(self.ends) else 0

    def note(self, result: pa.Table, call: Call, units: Mapping[str, str | None]) -> None:
        """Count a result's rows, and track which columns stay within the call's time range.

        String columns and nested fields are considered only if they are listed in `units`.
        """
        self.rows += result.num_rows
        named = {name: cells for name in units if (cells := at_path(result, name)) is not None}
        columns = dict(zip(result.column_names, result.columns, strict=True)) | named

        for name, cells in columns.items():
            # `others` lists the time columns that have ever left their call's range. They never qualify again.
            if name in self.others or cells.null_count == len(cells):
                continue
            if not is_time(cells.type) and not (name in units and is_text(cells.type)):
                continue

            self.columns = [column for column in self.columns if column != name]
            if any(_is_within(call, cells, unit) for unit in {units.get(name), None}):
                self.columns.append(name)
            else:
                self.others.append(name)

    def wrote(self, ends: Mapping[int, int]) -> None:
        """Record the end offsets of the records that a micro-batch wrote."""
        count = max(len(self.ends), max(ends, default=0) + 1)
        self.ends = [ends.get(partition, self.end(partition)) for partition in range(count)]

    def record(self, pipeline: str) -> TextRecord:
        """Return the Kafka record to publish."""
        value = {"format": FORMAT, "pipeline": pipeline, **asdict(self)}
        key = f"{pipeline} {self.rows // ROWS_PER_KEY}"
        return TextRecord(key, json.dumps(value, separators=(",", ":")))


def _is_within(call: Call, times: Any, unit: str | None) -> bool:
    """Return whether a column's times all lie within a call's time range."""
    span = pc.min_max(millis_of(times, unit)).as_py()
    return span["min"] is not None and bool(call.start <= span["min"] <= span["max"] <= call.end)


def _count_passed(history: list[WatermarkRecord], partition: int, offset: int) -> int:
    """Return how many of a writer's watermarks apply at an offset."""
    return bisect_right(history, offset, key=lambda mark: mark.end(partition))


def _matches_output(record: dict[str, Any], output: Lineage | None) -> bool:
    """Return whether the output topic still contains the records that a watermark record describes."""
    if output is None or not output.continues(record["id"]):
        return False
    return all(output.rewound(record["id"], partition, end) == end for partition, end in enumerate(record["ends"]))


class QuietTimes(NamedTuple):
    """The lowest watermark and the lowest `quiet` time across idle writers."""

    watermark: int
    wall_time: int


class Upstream:
    """The watermarks of the pipelines that write the topic of one input."""

    def __init__(self, column: str, denied_topic: str | None = None) -> None:
        """Start without watermarks for the time column `column`.

        `denied_topic` is the name of the watermark topic if access to it was denied.
        """
        self.column = column
        self._denied_topic = denied_topic
        self._marks_by_writer: dict[str, list[WatermarkRecord]] = {}
        # The offset of each writer's latest record in the watermark topic.
        self._latest_offsets: dict[str, int] = {}
        # Whether a watermark has arrived that the micro-batch loop has not acted on yet.
        self.is_fresh = False

    def add(self, offset: int, value: bytes | None, output: Lineage | None) -> None:
        """Process the next record from the watermark topic.

        A record retires its writer if it refers to a different incarnation of the output topic, or to records that were
        lost in a failover.
        """
        record: Any = None
        # Ignore invalid records, because a user's topic could have the same name.
        with suppress(ValueError):
            record = json.loads(value or b"")
        if not isinstance(record, dict) or record.pop("format", None) != FORMAT or "pipeline" not in record:
            return

        name = record.pop("pipeline")
        if not record or not _matches_output(record, output):
            self._marks_by_writer.pop(name, None)
            return

        watermark = WatermarkRecord(**record)
        history = self._marks_by_writer.get(name, [])
        # A different `began` offset means that the writer has started over, so its earlier watermarks are void.
        if history and history[-1].began != watermark.began:
            history = []
        elif history and history[-1].ends == watermark.ends:
            # A watermark replaces the previous one if the output offsets have not changed.
            history.pop()
        history.append(watermark)

        self._marks_by_writer[name] = history
        self._latest_offsets[name] = offset
        self.is_fresh = True

    @property
    def writers(self) -> dict[str, WatermarkRecord]:
        """Each writer's latest record, excluding writers that have not published since another writer started."""
        began = max((marks[-1].began for marks in self._marks_by_writer.values()), default=0)
        return {name: marks[-1] for name, marks in self._marks_by_writer.items() if self._latest_offsets[name] >= began}

    @property
    def has_time(self) -> bool:
        """Whether the watermarks apply to the input's time column."""
        verdicts = [self.column in mark.columns for mark in self.writers.values() if mark.rows]
        return bool(verdicts) and all(verdicts)

    def cause_of_late_rows(self) -> str:
        """Return a message clause if the watermarks are inaccessible or track another time column, or else ""."""
        if self._denied_topic is not None:
            cause = "if another pipeline writes this input, rows can be late because access to its watermarks is denied"
            return f"; {cause}: grant READ on topic {self._denied_topic}"

        names = sorted(name for name, mark in self.writers.items() if mark.rows and self.column not in mark.columns)
        if not names:
            return ""
        cause = (
            f"pipeline {names[0]!r} writes this input in the order of its own event time, which is not {self.column!r}"
        )
        remedy = f"set time= on the inputs of {names[0]!r} to the field that {self.column!r} comes from"
        return f"; {cause} (by default it is the record's timestamp): {remedy}"

    @property
    def quiet(self) -> QuietTimes | None:
        """The event times of the writers, or `None` unless all writers are idle."""
        marks = self.writers.values()
        times = [mark.quiet for mark in marks if mark.quiet is not None]
        if not times or len(times) < len(marks):
            return None
        return QuietTimes(min(mark.time for mark in marks), min(times))

    def end(self, partition: int) -> int:
        """Return the offset after the last record of any writer in a partition."""
        return max((marks[-1].end(partition) for marks in self._marks_by_writer.values()), default=0)

    def published(self, partition: int, start: int, end: int) -> PublishedWatermarks | None:
        """Return a partition's watermarks between two offsets, or `None` if they do not apply to the time column."""
        if not self.has_time:
            return None

        offsets = {start}
        for history in self._marks_by_writer.values():
            new_marks = history[_count_passed(history, partition, start) : _count_passed(history, partition, end)]
            offsets.update(mark.end(partition) for mark in new_marks)
        writers = self.writers
        moves = [ClockMove(offset, self._watermark_at(partition, offset, writers)) for offset in sorted(offsets)]

        firsts = [history[-1].first for history in self._marks_by_writer.values()]
        first = min(starts[partition] if partition < len(starts) else 0 for starts in firsts)
        return PublishedWatermarks(first, self.end(partition), moves)

    def _watermark_at(self, partition: int, offset: int, writers: Mapping[str, WatermarkRecord]) -> int:
        """Return the lowest watermark at an offset, among the current `writers` and any others with later records."""
        times = []
        for name, history in self._marks_by_writer.items():
            count = _count_passed(history, partition, offset)
            if name in writers or count < len(history):
                times.append(history[count - 1].time if count else NEVER)
        return min(times)

    def forget(self, positions: Mapping[int, int]) -> None:
        """Drop the watermarks that are superseded once the partitions have been read up to `positions`."""

        def is_ahead(mark: WatermarkRecord) -> bool:
            return any(mark.end(partition) > position for partition, position in positions.items())

        for history in self._marks_by_writer.values():
            passed_count = bisect_right(history, False, key=is_ahead)
            del history[: max(0, passed_count - 1)]
