"""Writes the results of a step, its rejected rows, its watermarks and the pipeline's state in one transaction.

The state is one JSON record in the compacted topic `NAME-state`. The group's offsets are committed with it, only to
show the lag: they would expire after seven days.

Crash: a step is committed whole or not at all. The next process first fences this one by the transactional id, which
ends its transaction, and then reads the last committed state.
"""

from __future__ import annotations

import json
import math
import time
from contextlib import suppress
from dataclasses import asdict
from typing import TYPE_CHECKING, Any, TypeVar

import pyarrow as pa
import pyarrow.compute as pc

from strandline import errors
from strandline._clock import monotonic
from strandline._pipelines import states
from strandline._pipelines.inputs import topic_id
from strandline._pipelines.job import OF_PRODUCER
from strandline._pipelines.lanes import OFFSET, PARTITION, REASON, TEXT, visible
from strandline._pipelines.outputs import for_schema, warn_of_float_keys
from strandline._pipelines.specs import PipelineError
from strandline._pipelines.watermarks import retirement, topic_of
from strandline.types import TopicPartition

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from strandline._pipelines.specs import Spec
    from strandline._pipelines.watermarks import Mark

_T = TypeVar("_T")

FORMAT = 1
# The longest wait for the markers of a transaction at the end of a run, in seconds.
SETTLING = 10.0
# The longest time without a transaction, in seconds. The console shows by these that a pipeline runs.
HEARTBEAT = 10.0
# The size in bytes above which a rejected row is only named. As JSON it may be six times as large.
LARGE = 128 << 10


def rejections(name: str, topic: str, rows: pa.Table) -> pa.Table:
    """Return the records for the rejected rows of an input."""
    row = visible(rows)
    for at, column in enumerate(row.column_names):
        if TEXT + column in rows.column_names:
            row = row.set_column(at, column, rows[TEXT + column])
    row = row.drop_columns([column for column in ("partition", "offset") if column in row.column_names])
    columns = {"input": pa.repeat(name, rows.num_rows), "topic": pa.repeat(topic, rows.num_rows)}
    columns |= {"partition": rows[PARTITION], "offset": rows[OFFSET], "reason": rows[REASON]}
    if row.num_columns:
        is_large = pa.array(_large(row), pa.bool_())
        parts = [column.combine_chunks() for column in row.columns]
        columns["row"] = pa.StructArray.from_arrays(parts, row.column_names, mask=is_large)
    return pa.table(columns)


def _large(rows: pa.Table) -> list[bool]:
    """Return for each row whether a record may be too small for its JSON."""
    if rows.num_rows <= 1 or rows.nbytes <= LARGE:
        return [rows.nbytes > LARGE] * rows.num_rows
    return _large(rows[: rows.num_rows // 2]) + _large(rows[rows.num_rows // 2 :])


def printable(table: pa.Table) -> list[dict[str, Any]]:
    """Return the rows of a table for a message or a display, also if Python cannot hold one of their times."""

    def cell(value: pa.Scalar) -> Any:
        try:
            return value.as_py()
        except (OverflowError, ValueError):
            return f"<{value.type} out of range>"

    return [{name: cell(table[name][at]) for name in table.column_names} for at in range(table.num_rows)]


def state_topic_id(spec: Spec, client: Any) -> str | None:
    """Return the id of the topic with the state, which changes if that is created again."""
    return topic_id(client.topic(spec.state_topic).scan(columns=["offset"]))


def last_state(spec: Spec, client: Any) -> dict[str, Any] | None:
    """Return the last state that readers can see as committed."""
    state = states.last(client.topic(spec.state_topic))
    if state is not None and state.get("format") != FORMAT:
        raise spec.needs_reset(f"its state has format {state.get('format')}, not {FORMAT}")
    return state


class Store:
    """The producer of a pipeline. Creating it fences every earlier one."""

    def __init__(self, spec: Spec, client: Any, pause: Callable[[float], object] = time.sleep) -> None:
        """Fence earlier processes. `pause` waits, and may raise to end a wait."""
        self.spec, self.client, self.pause = spec, client, pause
        self._topics: set[str] = set()
        # The outputs whose readers must learn from the next commit that they need not wait for this pipeline.
        self._retired: list[str] = []
        # The end of what was written, or may have been by an earlier process, by topic and partition.
        self._written: dict[str, dict[int, int]] = {}
        # The offsets of the last transaction, and its time.
        self._offsets: dict[TopicPartition, int] = {}
        self._committed_at = monotonic()
        self.create(spec.state_topic, partitions=1, config=states.STATE_CONFIGS)
        self._check_state_topic()
        self._producer = client.producer(transactional_id=spec.name, linger_ms=0)
        self._group = client.consumer(group_id=spec.name, enable_auto_commit=False)
        try:
            with self._producer.transaction():
                pass
        except BaseException:
            self.close()
            raise

    def _check_state_topic(self) -> None:
        states.check_compacted(self.client.topic(self.spec.state_topic), f"pipeline {self.spec.name!r}", self.pause)

    def once_known(self, ask: Callable[[], _T]) -> _T:
        """Repeat a request about a new topic, of which Apache Kafka's brokers learn after it was created."""
        return states.once_known(ask, self.pause)

    def close(self) -> None:
        """Close its clients."""
        self._producer.close()
        self._group.close()

    def create(self, topic: str, **options: Any) -> None:
        """Create a topic unless it exists. If an input is replicated, it gets as many replicas."""
        if topic in self._topics:
            return
        try:
            _ = self.client.topic(topic).partitions
        except errors.UnknownTopicOrPartitionError:
            if any(table.topic == topic for table in self.spec.tables.values()):
                # A table keeps each key for ever, and compaction needs records with keys.
                options["config"] = {"cleanup.policy": "compact"} if self.spec.keys_of(topic) else {"retention.ms": -1}
            factor = 1
            for rows in self.spec.rows.values():
                with suppress(errors.UnknownTopicOrPartitionError):
                    factor = max(factor, self.client.topic(rows.topic).replication_factor)
            self.client.create_topic(topic, replication_factor=factor if factor > 1 else None, exist_ok=True, **options)
            self.once_known(lambda: self.client.topic(topic).partitions)
        self._topics.add(topic)

    def retire(self, output: str) -> None:
        """Publish with the next commit that the pipeline has stopped writing a topic, if it still may."""
        with suppress(errors.UnknownTopicOrPartitionError, errors.TopicAuthorizationFailedError):
            marks = self.client.topic(topic_of(output))
            if marks.partitions and not marks._denies_writing():
                self._retired.append(output)

    def settled(self, topic: str, deadline: float = math.inf) -> None:
        """Wait until the committed offsets of a topic include all that this pipeline has written to it.

        A commit returns before its markers are in the partitions.
        """
        if topic not in self._written:
            self._written[topic] = states.ends(self.client.topic(topic))
        states.await_markers(self.client.topic(topic), self._written[topic], self.pause, deadline)

    def settle_all(self) -> None:
        """Wait until readers see the last step, unless an open transaction of another producer hides it for long."""
        deadline = monotonic() + SETTLING
        for topic in list(self._written):
            self.settled(topic, deadline)

    def load(self) -> dict[str, Any] | None:
        """Return the last committed state."""
        self.settled(self.spec.state_topic)
        return last_state(self.spec, self.client)

    def has_offsets(self) -> bool:
        """Return whether the pipeline's group has committed offsets."""
        with suppress(errors.KafkaError):
            return bool(self.client.admin().list_offsets(self.spec.name))
        return False

    def has_written(self, topic: str) -> bool:
        """Return whether this producer has written to a topic. The fence has waited for the markers of earlier ones."""
        return topic in self._written

    def commit(
        self,
        results: list[tuple[str, pa.Table]],
        rejected: list[pa.Table],
        state: Mapping[str, Any],
        offsets: Mapping[tuple[str, int], int],
        marks: Mapping[str, Mark],
        changes: Sequence[tuple[str, pa.Table, Mapping[str, Any]]] = (),
    ) -> None:
        """Write one step. The marks of the outputs get the offsets of its results, and become part of the state."""
        for topic in [topic for topic, _ in results] + [self.spec.rejected_topic] * bool(rejected):
            self.create(topic)
        with self._producer.transaction() as transaction:
            for topic, table, options in changes:
                self._send(topic, table, **options)
            for topic, table in results:
                marker = (
                    self.spec.tombstones_of(topic) if self.spec.tombstones_of(topic) in table.column_names else None
                )
                if marker is not None and pc.all(table[marker].fill_null(False)).as_py():
                    self._send_tombstones(topic, table, marker, marks)
                    continue
                warn_of_float_keys(table, self.spec.keys_of(topic))
                self._send(
                    topic,
                    for_schema(table, self.spec.inferred_format(topic)),
                    key=self.spec.key_of(topic),
                    value=self.spec.value_of(topic, table.column_names),
                    value_format=self.spec.value_format,
                    schema=self.spec.schema_of(topic),
                    tombstones=marker,
                )
                if topic in marks:
                    marks[topic].wrote(self._written[topic])
            for table in rejected:
                self._send(self.spec.rejected_topic, table)
            records = dict.fromkeys(self._retired, retirement(self.spec.name))
            records |= {topic: mark.record(self.spec.name) for topic, mark in marks.items()}
            published = {
                topic_of(topic): self._producer.send(topic_of(topic), text, key=name, partition=0)
                for topic, (name, text) in records.items()
            }
            outputs = {topic: asdict(mark) for topic, mark in marks.items()}
            text = json.dumps({"format": FORMAT, **state, "outputs": outputs}, separators=(",", ":"))
            self._producer.send(self.spec.state_topic, text, key=self.spec.name, partition=0)
            if offsets:
                self._offsets = {TopicPartition(*key): at for key, at in offsets.items()}
                transaction.send_offsets(self._group, self._offsets)
        self._retired, self._committed_at = [], monotonic()
        self._written |= {topic: {0: delivery.result().offset + 1} for topic, delivery in published.items()}

    def _send_tombstones(self, topic: str, table: pa.Table, marker: str, marks: Mapping[str, Mark]) -> None:
        """Write a result that only deletes. It may have only keys, which must not become the topic's schema."""
        keys = self.spec.keys_of(topic)
        self._send(topic, table.select([*keys, marker]), key=self.spec.key_of(topic), value=keys, tombstones=marker)
        if topic in marks:
            marks[topic].wrote(self._written[topic])

    def heartbeat(self) -> None:
        """Commit the group's offsets again if there has been no step for a while. This writes no record."""
        if self._offsets and monotonic() >= self._committed_at + HEARTBEAT:
            with self._producer.transaction() as transaction:
                transaction.send_offsets(self._group, self._offsets)
            self._committed_at = monotonic()

    def _send(self, topic: str, table: pa.Table, **options: Any) -> None:
        sent = self._producer.send_table(topic, table, **options)
        if sent.failed:
            # The other rows of a batch or a transaction fail with the one that was refused.
            row, error = next((it for it in sent.failed if "another record" not in str(it[1])), sent.failed[0])
            if error.retriable or isinstance(error, OF_PRODUCER):
                raise error
            shown = printable(table.slice(row, 1))[0]
            sentence = f"pipeline {self.spec.name!r} could not write {shown!r:.300} to {topic}"
            raise PipelineError(f"{sentence}: {error}") from error
        ends = self._written.setdefault(topic, {})
        ends.update({index: part.last_offset + 1 for index, part in sent.partitions.items()})
