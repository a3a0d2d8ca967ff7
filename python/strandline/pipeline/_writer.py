"""Writes a micro-batch's results, rejected rows, watermarks and checkpoint in one transaction."""

from __future__ import annotations

import time
from contextlib import suppress
from dataclasses import asdict
from typing import TYPE_CHECKING, Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline import errors
from strandline._base.arrow import FALSE, integers, text
from strandline._input.batch import OFFSET, PARTITION, visible
from strandline._jobs import topics
from strandline._jobs.log import State, StateFormat, StateLog
from strandline._jobs.topic_configs import COMPACTED, DEFAULT_CONFIGS, TopicConfigs
from strandline.pipeline._copying import RECORD_KEY, value_columns, without_hidden
from strandline.pipeline._outputs import for_schema, record_timestamps, warn_of_float_keys
from strandline.pipeline._partition_buffer import REASON, STAMP, TEXT
from strandline.pipeline._watermarks import retirement, topic_of
from strandline.scan import _cleared as cleared

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from strandline._base.clients import Connected
    from strandline._base.partitions import Partition
    from strandline.pipeline._specs import Spec
    from strandline.pipeline._watermarks import WatermarkRecord


# Rejected rows above this size in bytes are written without their data, because JSON can be six times larger.
MAX_REJECTED_ROW_BYTES = 128 << 10


class PipelineState(State, total=False):
    """A pipeline's checkpoint. Most entries come from the `state()` method of the object that they restore."""

    settings: dict[str, Any]
    times: dict[str, str]
    query: int | None
    inputs: dict[str, dict[str, Any]]
    windows: dict[str, Any]
    ranks: dict[str, dict[str, int]]
    # The start position, kept until the first query call.
    origin: dict[str, Any] | None
    checked: Any
    keys: dict[str, str]
    changelogs: dict[str, dict[str, Any]]
    outputs: dict[str, dict[str, Any]]
    # The outputs that had no records when the pipeline opened them, or `None` if it may append to any topic.
    empty_outputs: list[str] | None
    # Written only by a reset: the next start position (a time or offsets), and the pipeline's past output topics.
    start: int
    starts: dict[str, dict[str, int]]
    ahead: dict[str, dict[str, int]]
    written: list[str]


FORMAT = StateFormat[PipelineState](1)


def rejections(name: str, topic: str, rows: pa.Table) -> pa.Table:
    """Build the records for the `NAME-rejected` topic from an input's rejected rows."""
    row = without_hidden(visible(rows))
    for index, column in enumerate(row.column_names):
        if TEXT + column in rows.column_names:
            row = row.set_column(index, column, rows[TEXT + column])
    for column in ("partition", "offset"):
        row = row.drop_columns([name for name in (f"record:{column}", column) if name in row.column_names][:1])

    columns = {"input": pa.repeat(text(name), rows.num_rows), "topic": pa.repeat(text(topic), rows.num_rows)}
    columns |= {"partition": rows[PARTITION], "offset": rows[OFFSET], "reason": rows[REASON]}
    if row.num_columns:
        is_large = integers(_oversized_mask(row)).cast(pa.bool_())
        parts = [column.combine_chunks() for column in row.columns]
        columns["row"] = pa.StructArray.from_arrays(parts, row.column_names, mask=is_large)
    return pa.table(columns)


def _oversized_mask(rows: pa.Table) -> list[bool]:
    """Return whether each row exceeds `MAX_REJECTED_ROW_BYTES`, so that its JSON might not fit in a record."""
    if rows.num_rows <= 1 or rows.nbytes <= MAX_REJECTED_ROW_BYTES:
        return [rows.nbytes > MAX_REJECTED_ROW_BYTES] * rows.num_rows
    return _oversized_mask(rows[: rows.num_rows // 2]) + _oversized_mask(rows[rows.num_rows // 2 :])


class TopicResult(NamedTuple):
    """The rows that a query returned for one output topic."""

    topic: str
    rows: pa.Table


class StateChanges(NamedTuple):
    """The upserts and deletes to write to a changelog topic."""

    topic: str
    rows: pa.Table
    send_options: Mapping[str, Any]


class MicroBatchWriter(StateLog[PipelineState]):
    """The transactional writer for a pipeline's outputs and checkpoints."""

    def __init__(self, spec: Spec, client: Connected, pause: Callable[[float], object] = time.sleep) -> None:
        """Fence earlier instances of the pipeline. `pause` sleeps, and may raise to cancel the wait."""
        self.spec = spec
        # The outputs for which the next commit tells downstream pipelines to stop waiting for this pipeline.
        self._retired_outputs: list[str] = []
        # The outputs whose records were deleted since the last commit.
        self._cleared_outputs: list[str] = []
        super().__init__(spec.job, client, FORMAT, pause, [rows.topic for rows in spec.rows.values()])

    def once_known[T](self, request: Callable[[], T]) -> T:
        """Retry a request until a new topic is known, because Apache Kafka propagates metadata asynchronously."""
        return topics.once_known(request, self.pause)

    def create(self, topic: str, partitions: int | None = None, configs: TopicConfigs = DEFAULT_CONFIGS) -> None:
        """Create a topic unless it exists."""
        if any(table.topic == topic for table in self.spec.tables.values()):
            # A table must retain its keys indefinitely. Use compaction if there is a key, and otherwise disable
            # retention.
            configs = TopicConfigs(COMPACTED if self.spec.keys_of(topic) else {"retention.ms": "-1"})
        elif configs == DEFAULT_CONFIGS and self._has_event_timestamps(topic):
            # Retention uses record timestamps, so it would delete the results of a backfill immediately.
            configs = TopicConfigs({"retention.ms": "-1"})
        super().create(topic, partitions, configs)

    def _has_event_timestamps(self, topic: str) -> bool:
        spec = self.spec
        return topic not in (spec.state_topic, spec.rejected_topic) and spec.timestamp_of(topic) is not None

    def retire(self, output: str) -> None:
        """Announce in the next commit that the pipeline stopped writing `output`, if permitted."""
        if self._may_publish(output):
            self._retired_outputs.append(output)

    def note_cleared(self, output: str) -> None:
        """Announce in the next commit that `output` was cleared on purpose, if its watermark topic is writable."""
        if topics.exists(self.client, output) and self._may_publish(output):
            self._cleared_outputs.append(output)

    def _may_publish(self, output: str) -> bool:
        with suppress(errors.UnknownTopicOrPartitionError, errors.TopicAuthorizationFailedError):
            marks = self.client.topic(topic_of(output))
            return marks.num_partitions > 0 and not marks._denies_writing()
        return False

    def has_offsets(self) -> bool:
        """Return whether the pipeline's group has committed offsets."""
        with suppress(errors.KafkaError):
            return bool(self.client.admin().committed_offsets(self.spec.name))
        return False

    def write_micro_batch(
        self,
        results: list[TopicResult],
        rejected: list[pa.Table],
        state: PipelineState,
        offsets: Mapping[Partition, int],
        marks: Mapping[str, WatermarkRecord],
        changes: Sequence[StateChanges] = (),
    ) -> None:
        """Commit one micro-batch. Each entry of `marks` is updated with the offsets written, and is checkpointed."""
        for result in results:
            self.create(result.topic)
        if rejected:
            self.create(self.spec.rejected_topic)

        for topic, table, options in changes:
            self.send(topic, table, **options)
            state["changelogs"][topic]["end"] = self.written_ends(topic)[0]
        for topic, table in results:
            self._send_result(topic, table)
            if topic in marks:
                marks[topic].wrote(self.written_ends(topic))
        for table in rejected:
            self.send(self.spec.rejected_topic, table)
        self._send_watermarks(marks)

        outputs = {topic: asdict(mark) for topic, mark in marks.items()}
        self.commit({**state, "outputs": outputs}, offsets)
        self._retired_outputs = []
        self._cleared_outputs = []

    def _send_watermarks(self, marks: Mapping[str, WatermarkRecord]) -> None:
        """Send the `marks`, and announce the outputs that were retired or cleared."""
        records = dict.fromkeys(self._retired_outputs, retirement(self.spec.name))
        records |= {topic: mark.record(self.spec.name) for topic, mark in marks.items()}
        for topic, (key, value) in records.items():
            self.send_text(topic_of(topic), key, value)

        for topic in self._cleared_outputs:
            self.send_text(topic_of(topic), cleared.KEY, cleared.value(self.client.topic(topic).scan()._native))

    def _send_result(self, topic: str, table: pa.Table) -> None:
        """Send a result's rows to its topic. Rows that are marked in the `tombstones` column delete their keys."""
        spec = self.spec
        tombstone_column = spec.tombstones_of(topic)
        if tombstone_column not in table.column_names:
            tombstone_column = None

        keys = spec.keys_of(topic)
        key = RECORD_KEY if RECORD_KEY in table.column_names else spec.key_of(topic)
        options: dict[str, Any] = {"key": key, "tombstones": tombstone_column}
        if isinstance(key, str) and pa.types.is_temporal(table[key].type):
            options["key_format"] = "text"
        if tombstone_column is not None and pc.all(table[tombstone_column].fill_null(FALSE)).as_py():
            # A result with only tombstones may have only key columns, so do not derive the topic's schema from it.
            records = table.select([*keys, tombstone_column])
            options["value"] = keys
        else:
            warn_of_float_keys(table, keys)
            records = for_schema(table, spec.inferred_format(topic))
            options["value"] = spec.value_of(topic, value_columns(table))
            options |= {"value_format": spec.value_format, "schema": spec.schema_of(topic)}

        if (timestamps := record_timestamps(spec, topic, table)) is not None:
            records = records.append_column(STAMP, timestamps)
            options["timestamp"] = STAMP
        self.send(topic, records, **options)
