"""Persists `KeyedRows` in compacted changelog topics.

A `state` input and an input with `previous=` use `NAME-state-INPUT`, and the ends of sessions split by `longest` use
`NAME-sessions`. Each record has the row's encoded key and a JSON value. The checkpoint stores the first valid offset of
each changelog, so a reset empties all changelogs in one commit, whether or not their records are deleted.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import FALSE, TRUE, as_table
from strandline._input.batch import DELETED
from strandline._jobs.origins import lineage_of, topic_id
from strandline._jobs.topic_configs import COMPACTED, STATE_CONFIGS, TopicConfigs
from strandline._schemas import to_arrow
from strandline.pipeline._partition_buffer import KEY, TIME
from strandline.pipeline._sessions import SessionWindows
from strandline.pipeline._topics import retention_of
from strandline.pipeline._writer import StateChanges
from strandline.scan._ends import UncheckedEnds

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._base.job_arguments import State
    from strandline.pipeline._keyed import KeyedRows
    from strandline.pipeline._memory import StateStore
    from strandline.pipeline._windows import Windows
    from strandline.pipeline._writer import MicroBatchWriter

# The JSON field that stores the event time at which a row's `ttl` starts.
_SINCE = "strandline.time"
# Matches the Arrow types that round-trip through JSON without loss.
_JSON_SAFE_TYPES = r"bool|u?int\d+|float|double|decimal128|(large_)?(string|binary|list)|date32|timestamp|struct"
# Retention is disabled because a reset briefly adds `delete` to the cleanup policy.
_CONFIGS = TopicConfigs(COMPACTED, tuning={**STATE_CONFIGS.tuning, "retention.ms": "-1", "retention.bytes": "-1"})


def checked_schema(schema: Any) -> pa.Schema:
    """Convert a state's schema to Arrow. Raise `TypeError` for types that do not round-trip through JSON."""

    def check(name: str, kind: pa.DataType) -> None:
        if not re.match(rf"({_JSON_SAFE_TYPES})\b", str(kind)):
            advice = "use booleans, numbers, text, bytes, dates, timestamps, or lists and structs of those"
            raise TypeError(f"state column {name!r} has type {kind}, which cannot be stored: {advice}")
        for index in range(kind.num_fields):
            check(name, kind.field(index).type)

    fields = pa.schema([(column.name, column.type) for column in to_arrow(schema)])
    for field in fields:
        check(field.name, field.type)
    return fields


class Changelog:
    """The compacted topic that persists one `KeyedRows`."""

    def __init__(
        self, writer: MicroBatchWriter, topic: str, rows: KeyedRows, key: list[Any], saved: dict[str, Any] | None
    ) -> None:
        """Load the committed rows. `key` describes the key columns, and `saved` is an earlier result of `state()`."""
        self.topic = writer.client.topic(topic)
        self.rows = rows
        self.key_description = key
        self.writer = writer

        writer.create(topic, partitions=1, configs=_CONFIGS)
        if retention_of(writer.client, topic) is not None:
            writer.check_compacted(topic)
        writer.once_known(lambda: writer.settle(topic))

        offsets = self.topic.scan(columns=["offset"])
        self.lineage = lineage_of(writer.client, offsets)
        first, end = offsets._ranges[0]
        # Without a checkpoint, any existing records are obsolete, so the valid rows start at the end of the log.
        self.first_offset: int = end if saved is None else self.lineage.rewound(saved["id"], 0, saved["first"])
        # The writer updates "end", the offset after the last committed change, in the result of `state()`.
        self._saved: dict[str, Any] = {"end": self.first_offset if saved is None else saved.get("end")}
        if saved is None:
            return

        self._check_retained_rows(saved, first)
        rows.clock = saved["clock"]
        is_rolled_back = writer.spec.has_stored_rows and self.lineage.has_failed_over(saved["id"])
        valid_end = min(end, saved["end"]) if is_rolled_back and saved.get("end") is not None else end
        for changes in self._read_changes(self.first_offset, valid_end):
            rows.restore(changes)
        if valid_end < end:
            self._undo_changes(valid_end, end, is_complete=len(rows) == saved.get("rows"))
        if self._saved["end"] is None:
            # The checkpoint is from a release that did not save this offset.
            self._saved["end"] = self._end_of_last_change(end)

    def _end_of_last_change(self, log_end: int) -> int:
        scan = self.topic._job_scan(self.first_offset, UncheckedEnds({0: log_end}), partitions=[0], columns=["offset"])
        last_offsets = (batch["offset"][-1].as_py() for batch in scan.to_batches() if batch.num_rows)
        return int(max(last_offsets, default=self.first_offset - 1)) + 1

    def _check_retained_rows(self, saved: dict[str, Any], log_start: int) -> None:
        """Raise unless the topic still contains the rows that the checkpoint describes."""
        spec = self.writer.spec
        topic = self.topic.name
        is_same_topic = self.lineage.continues(saved["id"])
        if not is_same_topic:
            self.lineage.check_visible(spec.job, topic)
        if not is_same_topic or log_start > self.first_offset:
            raise spec.needs_reset(f"topic {topic} or its earliest records were deleted")
        if saved["key"] != self.key_description:
            raise spec.needs_reset(f"the key in topic {topic} changed from {saved['key']} to {self.key_description}")

    def _read_changes(self, start: int, end: int) -> Iterator[pa.Table]:
        rows = self.rows
        columns = {name: f"value.{name}" for name in rows.fields.names} | {KEY: "record:key", TIME: _SINCE}
        options = {"value_format": "json", "schema": pa.schema([*rows.fields, (_SINCE, pa.int64())])}
        scan = self.topic._job_scan(
            start, UncheckedEnds({0: end}), partitions=[0], columns=columns, tombstones=DELETED, **options
        )
        for batch in scan.to_batches():
            self.writer.pause(0)
            yield as_table(batch).cast(rows.schema.append(pa.field(DELETED, pa.bool_())))

    def _undo_changes(self, start: int, end: int, *, is_complete: bool) -> None:
        """Make the next commit revert the changes that a mirror has copied beyond the checkpoint.

        `is_complete` means that as many rows were restored as the checkpoint counted, so compaction has removed none.
        """
        deletes_keys = False
        for changes in self._read_changes(start, end):
            restored = self.rows.get(changes[KEY])
            deletes_keys |= restored.num_rows < pc.count_distinct(changes[KEY]).as_py()
            # The last row of a key wins, so only the keys without a restored row are deleted.
            deletions = changes.drop_columns(DELETED).append_column(DELETED, pa.repeat(TRUE, changes.num_rows))
            upserts = restored.append_column(DELETED, pa.repeat(FALSE, restored.num_rows))
            self.rows.put(pa.concat_tables([deletions, upserts]))

        # A key without an earlier record is new, unless compaction has removed that record.
        if deletes_keys and not is_complete and self._has_gaps(start):
            problem = f"compaction may have removed rows of topic {self.topic.name} that it needs after a failover"
            raise self.writer.spec.needs_reset(problem)

    def _has_gaps(self, end: int) -> bool:
        reader = self.topic.scan(columns=["offset"])._native.within([(0, self.first_offset, end)]).batches(views=False)
        for _ in reader:
            self.writer.pause(0)
        return reader.has_gaps

    def state(self) -> dict[str, Any]:
        """Return the data to save in the checkpoint."""
        self._saved |= {
            "id": self.lineage.saved_id,
            "first": self.first_offset,
            "key": self.key_description,
            "clock": self.rows.clock,
            "rows": len(self.rows),
        }
        return self._saved

    def changes(self) -> list[StateChanges]:
        """Drain the changes since the last commit."""
        tables = self.rows.changes
        self.rows.changes = []
        if not tables:
            return []
        if topic_id(self.topic.scan(columns=["offset"])) != self.lineage.own_id:
            raise self.writer.spec.needs_reset(f"topic {self.topic.name} was deleted")
        value = self.rows.fields.names + [_SINCE] * (self.rows.ttl is not None)
        options = {"key": KEY, "value": value, "tombstones": DELETED, "partition": 0, "allow_nan": True}
        return [StateChanges(self.topic.name, pa.concat_tables(tables).rename_columns({TIME: _SINCE}), options)]


def _key_description(state: State) -> list[str]:
    """Describe a state's key columns, ignoring integer widths and string layouts, which do not affect the encoding."""
    described = []
    for column in dict.fromkeys(state.key):
        type_name = str(state.schema.field(column).type)
        normalized = re.sub(r"^large_|^u?(?=int)|(?<=int)\d+", "", type_name)
        described.append(f"{column} {normalized}")
    return described


def load_changelogs(
    writer: MicroBatchWriter, state_store: StateStore, windows: Windows, saved: dict[str, Any]
) -> dict[str, Changelog]:
    """Load the `state` inputs, the previous rows and the split points of sessions. Return the changelogs by topic."""
    spec = writer.spec
    changelogs = {}
    for name, state in spec.states.items():
        topic = spec.topic_of_state(name)
        changelogs[topic] = Changelog(writer, topic, state_store.rows[name], _key_description(state), saved.get(topic))

    for name, previous in windows.previous_rows.items():
        topic = spec.topic_of_state(name)
        changelogs[topic] = Changelog(writer, topic, previous.records, ["previous rows"], saved.get(topic))
        previous.load()

    if isinstance(windows, SessionWindows) and windows.rule.longest is not None:
        topic = f"{spec.name}-sessions"
        changelogs[topic] = Changelog(writer, topic, windows.cuts, windows.rule.by, saved.get(topic))
    return changelogs
