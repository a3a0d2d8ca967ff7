"""Hands progress in time from a pipeline to those that read its output. It has no I/O.

Each step writes one JSON record for each output to the compacted topic `OUTPUT-watermarks`, in its transaction:

| field | meaning |
|---|---|
| `format`, `pipeline` | 1, and the writer's name. A record with only these retires the writer |
| `id` | the id of the output topic, as `Lineage.saved_id` spells it |
| `began` | the end of `OUTPUT-watermarks` when the writer began |
| `first`, `ends` | by partition: the end of the output when the writer began, and the offset after its last record |
| `time` | the watermark: its later records have no earlier time |
| `columns`, `others` | the columns whose values were always within the times of their call, and the rest |
| `quiet` | null, or the time that its wall clock has reached while it has no rows to work on |
| `rows` | the number of its records |

The key changes every `KEPT` rows, so compaction leaves enough watermarks for a reader's backfill to hold few rows.
"""

from __future__ import annotations

import json
from bisect import bisect_right
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.compute as pc

from strandline.pipeline._fields import at_path
from strandline.pipeline._partition_buffer import NEVER, Published
from strandline.pipeline._times import is_text, is_time, millis_of

if TYPE_CHECKING:
    from collections.abc import Mapping

    from strandline._jobs.origins import Lineage
    from strandline.pipeline._windows import Call

FORMAT = 1
ROWS_PER_KEY = 250_000


def topic_of(output: str) -> str:
    """Return the name of the topic with the watermarks of an output."""
    return f"{output}-watermarks"


def retirement(pipeline: str) -> tuple[str, str]:
    """Return the key and the value of the record after which readers do not wait for a pipeline."""
    return pipeline, json.dumps({"format": FORMAT, "pipeline": pipeline})


@dataclass
class Mark:
    """A pipeline's progress in one output; see the module."""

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
        """Check which columns of a result have the times of its call. Only the columns in `units` are parsed."""
        self.rows += result.num_rows
        named = {name: cells for name in units if (cells := at_path(result, name)) is not None}
        for name, cells in (dict(zip(result.column_names, result.columns, strict=True)) | named).items():
            if name in self.others or cells.null_count == len(cells):
                continue
            if is_time(cells.type) or (name in units and is_text(cells.type)):
                spans = (pc.min_max(millis_of(cells, unit)).as_py() for unit in {units.get(name), None})
                is_within = any(
                    span["min"] is not None and call.start <= span["min"] <= span["max"] <= call.end for span in spans
                )
                self.columns = [column for column in self.columns if column != name] + [name] * is_within
                self.others += [] if is_within else [name]

    def wrote(self, ends: Mapping[int, int]) -> None:
        """Note the offsets after the records of a step."""
        count = max(len(self.ends), max(ends, default=0) + 1)
        self.ends = [ends.get(partition, self.end(partition)) for partition in range(count)]

    def record(self, pipeline: str) -> tuple[str, str]:
        """Return its key and its value."""
        value = {"format": FORMAT, "pipeline": pipeline, **asdict(self)}
        return f"{pipeline} {self.rows // ROWS_PER_KEY}", json.dumps(value, separators=(",", ":"))


def _matches_output(record: dict[str, Any], output: Lineage | None) -> bool:
    """Return whether a topic has the records that a watermark describes."""
    if output is None or not output.continues(record["id"]):
        return False
    return all(output.rewound(record["id"], partition, end) == end for partition, end in enumerate(record["ends"]))


class Upstream:
    """The watermarks of the pipelines that write the topic of one input."""

    def __init__(self, column: str, denied_topic: str | None = None) -> None:
        """Create it for the input's time column. `denied_topic` is the watermark topic, if access to it is denied."""
        self.column = column
        self._denied_topic = denied_topic
        self._marks: dict[str, list[Mark]] = {}
        # The offset of each writer's last record.
        self._seen: dict[str, int] = {}
        # Whether a record has arrived that the reader has not acted on yet.
        self.is_fresh = False

    def add(self, offset: int, value: bytes | None, output: Lineage | None) -> None:
        """Take the next record of the topic of watermarks. One for another output retires its writer.

        So does one whose records the output has lost in a failover.
        """
        record: Any = None
        # A topic of this name may be the user's own.
        with suppress(ValueError):
            record = json.loads(value or b"")
        if not isinstance(record, dict) or record.pop("format", None) != FORMAT or "pipeline" not in record:
            return
        name = record.pop("pipeline")
        if not record or not _matches_output(record, output):
            self._marks.pop(name, None)
            return
        mark, known = Mark(**record), self._marks.get(name, [])
        if known and known[-1].began != mark.began:
            known = []
        elif known and known[-1].ends == mark.ends:
            # Of the watermarks at the same offsets only the last one counts.
            known.pop()
        known.append(mark)
        self._marks[name], self._seen[name], self.is_fresh = known, offset, True

    @property
    def writers(self) -> dict[str, Mark]:
        """The last mark of each writer, except those that have published nothing since another one began."""
        began = max((marks[-1].began for marks in self._marks.values()), default=0)
        return {name: marks[-1] for name, marks in self._marks.items() if self._seen[name] >= began}

    @property
    def has_time(self) -> bool:
        """Whether the watermarks apply to the input's time column."""
        verdicts = [self.column in mark.columns for mark in self.writers.values() if mark.rows]
        return bool(verdicts) and all(verdicts)

    def cause_of_late_rows(self) -> str:
        """Return a clause for a message if the watermarks are unavailable or follow another time, otherwise ""."""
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
    def quiet(self) -> tuple[int, int] | None:
        """If no writer has rows to work on: their least watermark, and the least time of their wall clocks."""
        marks = self.writers.values()
        times = [mark.quiet for mark in marks if mark.quiet is not None]
        return (min(mark.time for mark in marks), min(times)) if times and len(times) == len(marks) else None

    def end(self, partition: int) -> int:
        """Return the offset after the last record of any writer in a partition."""
        return max((marks[-1].end(partition) for marks in self._marks.values()), default=0)

    def published(self, partition: int, start: int, end: int) -> Published | None:
        """Return the watermarks of a partition from the offset `start` to `end`, if they apply to the time column."""
        if not self.has_time:
            return None
        writers = self.writers

        def passed(marks: list[Mark], offset: int) -> int:
            return bisect_right(marks, offset, key=lambda mark: mark.end(partition))

        def watermark(offset: int) -> int:
            counts = [(name, marks, passed(marks, offset)) for name, marks in self._marks.items()]
            times = (
                history[count - 1].time if count else NEVER
                for name, history, count in counts
                if name in writers or count < len(history)
            )
            return min(times)

        offsets = {
            mark.end(partition)
            for history in self._marks.values()
            for mark in history[passed(history, start) : passed(history, end)]
        }
        firsts = [marks[-1].first[partition : partition + 1] or [0] for marks in self._marks.values()]
        return Published(
            min(firsts)[0], self.end(partition), [(offset, watermark(offset)) for offset in sorted({start, *offsets})]
        )

    def forget(self, positions: Mapping[int, int]) -> None:
        """Drop the watermarks that a later one replaces at these offsets of the partitions."""
        for marks in self._marks.values():
            count = bisect_right(
                marks, False, key=lambda mark: any(mark.end(partition) > end for partition, end in positions.items())
            )
            del marks[: max(0, count - 1)]
