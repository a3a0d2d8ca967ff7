"""Writes the events of a capture and its state in Kafka transactions.

Crash: a step is committed whole or not at all. The next process first fences this one by the transactional id, which
ends its transaction, and then reads the last committed state.
"""

from __future__ import annotations

import json
import sqlite3
from contextlib import ExitStack, closing, contextmanager
from typing import TYPE_CHECKING, Any

import pyarrow as pa

from strandline import errors
from strandline._clock import monotonic
from strandline._jobs import topics
from strandline._jobs.log import STATE_CONFIGS, last_record, longest_transaction
from strandline._jobs.origins import topic_id
from strandline._jobs.runner import OF_PRODUCER
from strandline._jobs.topics import configs_of, exists
from strandline.errors import PipelineError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from strandline._jobs.runner import BaseRunner
    from strandline._postgres.source import Table

FORMAT = "capture-1"
# Compaction leaves a week of changes alone, so that a reader which lags gets each of them.
_TOPIC_CONFIGS = {"cleanup.policy": "compact", "min.compaction.lag.ms": 7 * 86_400_000}
_TOMBSTONES = 20_000


def last_state(runner: BaseRunner[Any]) -> dict[str, Any]:
    """Return the last state that readers can see as committed; it is empty if there is none."""
    topic = f"{runner.name}-state"
    state = last_record(runner.client.topic(topic)) if exists(runner.client, topic) else None
    if state is not None and state.get("format") != FORMAT:
        raise PipelineError(f"topic {topic} has the state of another kind of job: give {runner.title} another name")
    return state or {}


class Keys:
    """The keys that have a value in a topic. They are kept in a temporary file, because a table may be large."""

    def __init__(self) -> None:
        """Create it without keys."""
        self._file = sqlite3.connect("")
        self._file.execute("CREATE TABLE keys (key BLOB PRIMARY KEY, has_value) WITHOUT ROWID")
        self._is_empty = True

    def close(self) -> None:
        """Delete the file."""
        self._file.close()

    def replay(self, records: pa.RecordBatch) -> None:
        """Apply records in their order."""
        pairs = zip(records["key"].to_pylist(), records["value"].is_valid().to_pylist(), strict=True)
        self._file.executemany("INSERT OR REPLACE INTO keys VALUES (?, ?)", (it for it in pairs if it[0] is not None))
        self._is_empty = False

    def remove(self, keys: pa.ChunkedArray) -> None:
        """Remove some keys."""
        if not self._is_empty:
            self._file.executemany("DELETE FROM keys WHERE key = ?", zip(keys.cast(pa.binary()).to_pylist()))

    def tombstones(self) -> Iterator[pa.Table]:
        """Yield a tombstone for each key."""
        cursor = self._file.execute("SELECT key FROM keys WHERE has_value")
        while keys := [key for (key,) in cursor.fetchmany(_TOMBSTONES)]:
            yield pa.table({"key": pa.array(keys, pa.binary()), "value": pa.nulls(len(keys), pa.string())})


class Journal:
    """The producer of a capture. Creating it fences every earlier one."""

    def __init__(self, runner: BaseRunner[Any], stack: ExitStack) -> None:
        """Fence earlier processes. The end of `stack` closes it, and after an error aborts its transaction."""
        self.runner, self.client, self.state_topic = runner, runner.client, f"{runner.name}-state"
        # The end of the committed records of each topic, and the offsets of those in the open transaction.
        self._committed: dict[str, dict[int, int]] = {}
        self._open: dict[str, dict[int, tuple[int, int]]] = {}
        self._state_id = self.create(self.state_topic, STATE_CONFIGS)
        if (policy := configs_of(self.client, self.state_topic).get("cleanup.policy", "compact")) != "compact":
            sentence = f"cleanup.policy of topic {self.state_topic} is {policy}: it must be compact"
            raise PipelineError(f"{sentence}, because {runner.title} keeps its state there")
        timeout = self._timeout_ms = longest_transaction(self.client)
        self._producer = self.client.producer(transactional_id=runner.name, linger_ms=0, transaction_timeout_ms=timeout)
        stack.callback(self._producer.close)
        with self._producer.transaction():
            pass
        self._transaction = stack.enter_context(ExitStack())
        self.is_open = False
        self._count = 0
        # When the step began that is not committed yet.
        self._began: float | None = None
        stack.callback(self._warn_if_overdue)

    def _warn_if_overdue(self) -> None:
        """Name the cause if a step fails after the brokers' limit, because each further attempt may fail alike."""
        if self._began is not None and (monotonic() - self._began) * 1000 >= self._timeout_ms:
            problem = f"took longer for one snapshot or transaction than the brokers allow ({self._timeout_ms} ms)"
            self.runner.log_once("overdue", f"{problem}: raise their transaction.max.timeout.ms")

    def create(self, topic: str, configs: dict[str, Any] = _TOPIC_CONFIGS) -> str | None:
        """Create a topic unless it exists, and return its id."""
        if not exists(self.client, topic):
            self.client.create_topic(topic, partitions=1, config=configs, exist_ok=True)
            self._committed.pop(topic, None)
        return topic_id(topics.once_known(lambda: self.client.topic(topic).scan(columns=["offset"]), self.runner.pause))

    def check_state_topic(self) -> None:
        """Stop if the topic with the state was deleted."""
        if self.create(self.state_topic, STATE_CONFIGS) != self._state_id:
            advice = "after reset() it reads its tables again"
            raise PipelineError(
                f"{self.runner.title} has stopped, because topic {self.state_topic} was deleted: {advice}"
            )

    def _known_ends(self, topic: str) -> dict[int, int]:
        if topic not in self._committed:
            self._committed[topic] = topics.ends(self.client.topic(topic))
        return self._committed[topic]

    def settle(self, topic: str, deadline: float = float("inf")) -> None:
        """Wait until readers of a topic see all committed steps."""
        topics.await_markers(self.client.topic(topic), self._known_ends(topic), self.runner.pause, deadline)

    def forget(self, topic: str) -> None:
        """Forget the offsets of a topic that was created again."""
        self._committed.pop(topic, None)

    def load(self) -> dict[str, Any]:
        """Return the last committed state."""
        self.settle(self.state_topic)
        return last_state(self.runner)

    def _begin(self) -> None:
        if not self.is_open:
            self._transaction.enter_context(self._producer.transaction())
            self.is_open, self._began = True, monotonic()

    def send(self, table: Table, records: pa.Table) -> None:
        """Write keys and values within the open transaction."""
        self.runner.pause(0)
        self._known_ends(table.topic)
        self._begin()
        sent = self._producer.send_table(table.topic, records, key="key", value="value")
        if sent.failed:
            # The other records of a transaction fail with the one that was refused.
            large = [it for it in sent.failed if isinstance(it[1], errors.MessageTooLargeError)]
            if large:
                row, error = max(large, key=lambda it: len(records["value"][it[0]].as_py() or ""))
                advice = f"raise max_request_size of the client, and max.message.bytes of topic {table.topic}"
                event = f"the event for key {records['key'][row].as_py()!s:.200} of table {table.title}"
                raise PipelineError(
                    f"{self.runner.title} has stopped, because {event} is too large: {advice}"
                ) from error
            failures = [error for _, error in sent.failed]
            raise next((it for it in failures if not it.retriable and not isinstance(it, OF_PRODUCER)), failures[0])
        ranges = self._open.setdefault(table.topic, {})
        for partition, part in sent.partitions.items():
            ranges[partition] = (ranges.get(partition, (part.first_offset,))[0], part.last_offset + 1)
        self._count += records.num_rows
        self.runner.report(read=self.runner.status.read + records.num_rows)
        self.runner.newest = records.take(list(range(max(0, records.num_rows - 10), records.num_rows)))

    def commit(self, state: dict[str, Any]) -> None:
        """Write the state, and commit the transaction."""
        self._known_ends(self.state_topic)
        self._begin()
        text = json.dumps({**state, "format": FORMAT}, separators=(",", ":"))
        delivery = self._producer.send(self.state_topic, text, key=self.runner.name, partition=0)
        self.is_open = False
        self._transaction.close()
        self._committed[self.state_topic] = {0: delivery.result().offset + 1}
        for topic, ranges in self._open.items():
            self._committed[topic] |= {partition: end for partition, (_, end) in ranges.items()}
        self.runner.report(written=self.runner.status.written + self._count)
        self._open, self._count, self._began = {}, 0, None

    @contextmanager
    def keys(self, topic: str, progress: Callable[[], object] = bool) -> Iterator[Keys]:
        """Return the keys of a topic, as they are after the open transaction. `progress` is called for each batch."""
        self.settle(topic)
        scan, options = self.client.topic(topic).scan, {"columns": ["key", "value"], "batch_rows": 8192}
        scans = [scan(**options)] + [
            scan({at: first}, {at: end}, partitions=[at], isolation_level="read_uncommitted", **options)
            for at, (first, end) in self._open.get(topic, {}).items()
        ]
        with closing(Keys()) as keys:
            for batch in (batch for it in scans for batch in it.to_batches()):
                self.runner.pause(0)
                progress()
                keys.replay(batch)
            yield keys
