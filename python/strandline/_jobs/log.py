"""Stores a job's state in the compacted topic `NAME-state`, atomically with each micro-batch's output.

Each record with the key `NAME` is a complete JSON checkpoint, whose `format` field identifies the kind of job. The
topic also holds status records (see `publisher`), which this module skips.

Crash: a micro-batch and its checkpoint commit in one transaction. The next process first fences this one through the
transactional ID `NAME`, which resolves any open transaction, and then reads the last committed checkpoint.
"""

from __future__ import annotations

import json
import math
import time
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Any, TypedDict

from strandline import errors
from strandline._base.clock import monotonic
from strandline._base.tracing import untraced
from strandline._jobs import topic_configs, topics
from strandline._jobs.display import printable
from strandline._jobs.group import tag_legacy_offsets
from strandline._jobs.health import RETRY
from strandline._jobs.origins import lineage_of, topic_id
from strandline._jobs.registry import STATUS_KEY, by_partition, by_topic
from strandline._jobs.runner import PRODUCER_ERRORS
from strandline._jobs.topic_configs import DEFAULT_CONFIGS, STATE_CONFIGS, TopicConfigs
from strandline._jobs.topics import MARKER_TIMEOUT
from strandline.scan._ends import UncheckedEnds

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping

    import pyarrow as pa

    from strandline._base.clients import Connected
    from strandline._base.partitions import Partition
    from strandline._jobs.identity import JobId
    from strandline._jobs.runner import BaseRunner
    from strandline._strandline import DataDirTopic, Delivery, Topic, Transaction
    from strandline.scan import Scan
    from strandline.types import CommittedOffset, TopicPartition

# How often an idle job recommits its consumer group offsets to keep them from expiring, in seconds.
_OFFSET_REFRESH = 3600.0
# Kafka's default for `transaction.max.timeout.ms`.
_MAX_TIMEOUT_MS = 900_000


class State(TypedDict, total=False):
    """Checkpoint fields common to all kinds of job."""

    format: int | str
    # The ID of the run that owns the state. A reset writes a checkpoint without a run ID.
    run: str
    # Input offsets by topic and partition: the output reflects all earlier records. Set by `StateLog.commit`.
    positions: dict[str, dict[str, int]]
    # Whether each output topic was new or empty when the job first used it. Deleting the job keeps topics that were
    # not. This field survives a reset.
    started_empty: dict[str, bool]
    # The IDs of the output topics. Deleting the job also keeps any topic that has since been recreated.
    output_ids: dict[str, str]


def last_record(topic: Topic | DataDirTopic) -> dict[str, Any] | None:
    """Return the last committed checkpoint in a state topic, for any kind of job."""
    return next(checkpoints(topic), None)


def checkpoints(topic: Topic | DataDirTopic) -> Iterator[Any]:
    """Yield the committed checkpoints that compaction has left in a state topic, newest first."""
    first, end = topic.scan(columns=["offset"]).ranges[0]
    # Status heartbeats share the topic with checkpoints, so search backward in growing windows.
    window_size = 16
    while first < end:
        start = max(first, end - window_size)
        records = topic._job_scan(start, UncheckedEnds({0: end}), partitions=[0], columns=["key", "value"]).to_pyarrow()
        end = start
        window_size = min(4 * window_size, 4096)

        for index in reversed(range(records.num_rows)):
            record: dict[str, Any] = json.loads(records["value"][index].as_py())
            if not (records["key"][index].as_py() or b"").startswith(STATUS_KEY):
                yield record
                continue
            # A status points to the last checkpoint before `seen`, so the heartbeats in between need not be read.
            if isinstance(record, dict) and record.get("checkpoint") is not None and record["seen"] >= start:
                end = min(end, record["checkpoint"] + 1)
                window_size = 1


def _checkpoint_of(job: JobId, client: Connected) -> dict[str, Any] | None:
    """Return a job's last checkpoint in any format. Reject a state topic that belongs to something else."""
    state: object
    try:
        state = last_record(client.topic(job.state_topic))
    except errors.UnknownTopicOrPartitionError:
        return None
    except errors.KafkaError:
        raise
    except TypeError, ValueError:
        # The last record is not JSON, so the topic is rejected below.
        state = {}
    if state is None:
        return None

    contents = "records that were not written by a job"
    if isinstance(state, dict) and "format" in state:
        # A pipeline's format is a number. Other formats are strings that begin with the job's kind.
        kind = "pipeline" if isinstance(state["format"], int) else str(state["format"]).partition("-")[0]
        if kind == job.kind:
            return state
        contents = f"the state of another kind of job ({kind})"
    raise job.error(f"{job.title} cannot use topic {job.state_topic}, which contains {contents}: choose another name")


@dataclass(frozen=True)
class StateFormat[StateT: State]:
    """The checkpoint format of one kind of job."""

    written: int | str
    # Formats from earlier releases that can still be read.
    earlier: tuple[int | str, ...] = ()

    def last(self, job: JobId, client: Connected) -> StateT | None:
        """Return the last committed checkpoint, or `None` if there is none or the state topic does not exist."""
        state: Any = _checkpoint_of(job, client)
        if state is None or state.get("format") in (self.written, *self.earlier):
            typed: StateT | None = state
            return typed
        problem = f"its state has format {state.get('format')}, not {self.written}"
        raise job.error(f"{job.title} cannot continue, because {problem}: upgrade strandline, or choose another name")


def longest_transaction(client: Connected) -> int:
    """Return the brokers' maximum transaction timeout in milliseconds, or Kafka's default if it cannot be read."""
    admin = client.admin()
    try:
        broker = admin.describe_cluster().brokers[0].id
        limit = admin.describe_configs(broker=broker).get("transaction.max.timeout.ms")
    except errors.KafkaError as error:
        if error.retriable:
            raise
        return _MAX_TIMEOUT_MS
    return _MAX_TIMEOUT_MS if limit is None or limit.value is None else int(limit.value)


class RefusedRow(errors.JobError):
    """A row in a micro-batch failed with a non-retriable error, which is available as `__cause__`."""

    def __init__(self, row: int) -> None:
        """Record the row's index in the table that was being sent."""
        super().__init__(f"row {row} was refused")
        self.row = row


class StateLog[StateT: State]:
    """A job's transactional producer. Creating a `StateLog` fences the job's earlier producers.

    The first record of a micro-batch starts a transaction, and `commit` ends it. After an error, the log must be
    closed.
    """

    def __init__(
        self,
        job: JobId,
        client: Connected,
        state_format: StateFormat[StateT],
        pause: Callable[[float], object] = time.sleep,
        inputs: Iterable[str] = (),
        **producer_configs: Any,
    ) -> None:
        """Create the state topic and fence earlier processes. `pause` sleeps, and may raise to cancel a wait."""
        self.job = job
        self.client = client
        self.pause = pause
        self._format = state_format
        self.inputs = list(inputs)

        self._created_topics: set[str] = set()
        self._started_empty: dict[str, bool] = {}
        self._output_ids: dict[str, str] = {}
        # Output topics that were deleted and recreated since the job last used them.
        self.recreated: set[str] = set()

        # End offsets of committed writes by topic and partition, including any that an earlier process may have made.
        self._committed_ends: dict[str, dict[int, int]] = {}
        # End offsets written by the open transaction, and the deliveries of records sent with `send_text`.
        self._uncommitted_ends: dict[str, dict[int, int]] = {}
        self._deliveries: list[tuple[str, Delivery]] = []
        self._transaction: Transaction | None = None

        # The most recently committed consumer group offsets, and the time of the last commit.
        self._group_offsets: dict[TopicPartition, CommittedOffset] = {}
        self._committed_at = monotonic()
        self.found_empty_state_topic = False
        # The run whose positions this log commits. `None` during a reset.
        self.runner: BaseRunner[Any] | None = None

        with ExitStack() as stack:
            # Connect in the background while the checks run. Nothing is fenced until the producer's first transaction.
            client.admin()._preconnect_all()
            self._producer = client.producer(transactional_id=job.name, linger_ms=0, **producer_configs)
            stack.callback(self._producer.close)
            self._producer._preconnect(job.name if self.inputs else None)
            self._group_consumer = client.consumer(group_id=job.name, enable_auto_commit=False)
            stack.callback(self._group_consumer.close)

            self.state_topic_id = self._open_state_topic()
            # This empty transaction fences earlier processes.
            with self._producer.transaction():
                pass
            self._close_clients = stack.pop_all()

    def _open_state_topic(self) -> str:
        """Create the state topic, and return its ID. Reject a topic that belongs to something else."""
        job = self.job
        self.create(job.state_topic, partitions=1, configs=STATE_CONFIGS)
        log = self._offsets_of(job.state_topic)
        self.client.admin()._preconnect_job(job.name)

        self.found_empty_state_topic = not any(log.positions.values())
        checkpoint = None if self.found_empty_state_topic else _checkpoint_of(job, self.client)
        self.check_compacted(job.state_topic)

        self._started_empty = (checkpoint or {}).get("started_empty", {})
        self._output_ids = (checkpoint or {}).get("output_ids", {})
        # A checkpoint without "positions" has the legacy format.
        if checkpoint is not None and "positions" not in checkpoint and self.inputs:
            tag_legacy_offsets(self.client, job)
        return topic_id(log)

    def close(self) -> None:
        """Abort any open transaction and close the clients."""
        with self._close_clients, suppress(errors.KafkaError):
            self.abort()

    def _offsets_of(self, topic: str) -> Scan:
        return topics.once_known(lambda: self.client.topic(topic).scan(columns=["offset"]), self.pause)

    def check_compacted(self, topic: str) -> None:
        """Reject a topic whose retention could delete the state, which would cause duplicate output."""
        try:
            policy = topics.once_known(self.client.topic(topic).configs, self.pause)["cleanup.policy"].value
        except errors.TopicAuthorizationFailedError:
            topic_configs.warn_once(self.client, topic, topic_configs.STATE_CHECK)
            return

        if policy != "compact":
            message = f"cleanup.policy of topic {topic} is {policy}: it must be compact"
            advice = "If the topic serves another purpose, rename the job instead"
            raise self.job.error(f"{message}, because {self.job.title} keeps its state there. {advice}")

    def create(self, topic: str, partitions: int | None = None, configs: TopicConfigs = DEFAULT_CONFIGS) -> None:
        """Create a topic unless it exists.

        If an input topic is replicated, the new topic uses the same replication factor.
        """
        if topic in self._created_topics:
            return

        is_new = not topics.exists(self.client, topic)
        if is_new:
            topic_configs.create_topic(self.client, topic, partitions, self._replication_factor, configs)
        if topic != self.job.state_topic:
            self._record_use(topic, is_new=is_new)
        self._created_topics.add(topic)

    @cached_property
    def _replication_factor(self) -> int | None:
        return topics.replicas_like(self.client, self.inputs)

    def _record_use(self, topic: str, *, is_new: bool) -> None:
        """Record a topic's ID and, on first use, whether it is empty. A mirrored copy counts as the same topic."""
        scan = self._offsets_of(topic)
        current_id = topic_id(scan)
        known_id = self._output_ids.get(topic)
        if is_new or (known_id != current_id and known_id not in lineage_of(self.client, scan).ids):
            self._started_empty[topic] = is_new or not any(self.client.topic(topic).latest_offsets())
            if known_id is not None:
                self.recreated.add(topic)
        self._output_ids[topic] = current_id

    def recheck(self, topic: str) -> None:
        """Repeat `create` for a topic that may have been deleted since."""
        with suppress(errors.UnknownTopicOrPartitionError):
            if topic_id(self.client.topic(topic).scan(columns=["offset"])) == self._output_ids.get(topic):
                return
        self._created_topics.discard(topic)
        self.create(topic)

    def forget(self, topic: str) -> None:
        """Discard cached information about a deleted topic."""
        self._created_topics.discard(topic)
        self._committed_ends.pop(topic, None)

    def has_written(self, topic: str) -> bool:
        """Return whether this producer has written to a topic.

        Fencing already waited for earlier producers' markers.
        """
        return topic in self._committed_ends

    def written_ends(self, topic: str) -> dict[int, int]:
        """Return the end offsets of this producer's writes to a topic, including the open transaction."""
        return self._committed_ends.get(topic, {}) | self._uncommitted_ends.get(topic, {})

    def settle(self, topic: str, deadline: float = math.inf) -> None:
        """Wait until all commits to a topic are visible to readers. A commit returns before its markers are written."""
        if topic not in self._committed_ends:
            self._committed_ends[topic] = topics.ends(self.client.topic(topic))
        if any(self._committed_ends[topic].values()):
            topics.await_markers(self.client.topic(topic), self._committed_ends[topic], self.pause, deadline)

    def settle_all(self) -> None:
        """Wait until the last commit is visible in all topics, giving up if another open transaction delays it."""
        deadline = monotonic() + MARKER_TIMEOUT
        for topic in list(self._committed_ends):
            self.settle(topic, deadline)

    def load(self) -> StateT | None:
        """Return the last committed state."""
        self.settle(self.job.state_topic)
        is_empty = not any(self._committed_ends[self.job.state_topic].values())
        state = None if is_empty else self._format.last(self.job, self.client)

        saved: State = state or {}
        self._started_empty = saved.get("started_empty", {}) | self._started_empty
        self._output_ids = saved.get("output_ids", {}) | self._output_ids
        return state

    @property
    def is_open(self) -> bool:
        """Whether a transaction is open."""
        return self._transaction is not None

    def _begin_transaction(self) -> Transaction:
        if self._transaction is None:
            self._transaction = self._producer.transaction().__enter__()
        return self._transaction

    def send_rows(self, topic: str, table: pa.Table, **options: Any) -> None:
        """Send rows, passing `options` to `send_table`. Raise `RefusedRow` if a row fails with a permanent error."""
        self._begin_transaction()
        options.setdefault("keep", False)
        if not options.get("key_schema"):
            # Stored jobs have written UUID keys as 16 bytes, and their later updates must match those keys.
            options.setdefault("key_format", "binary")

        try:
            with untraced():
                sent = self._producer.send_table(topic, table, **options)
        except errors.KafkaError as failure:
            if failure.result is None:
                raise
            sent = failure.result
        if sent.failed:
            # A collateral error was caused by another record, so prefer a row that failed on its own.
            causes = ((row, error) for row, error in sent.failed if not error.collateral)
            row, error = next(causes, sent.failed[0])
            if error.retriable or isinstance(error, PRODUCER_ERRORS):
                raise error
            raise RefusedRow(row) from error

        ends = self._uncommitted_ends.setdefault(topic, {})
        for partition, part in sent.partitions.items():
            assert part.last_offset is not None, "a transactional producer always receives offsets"
            ends[partition] = part.last_offset + 1

    def send(self, topic: str, table: pa.Table, **options: Any) -> None:
        """Send rows like `send_rows`, but include a rejected row's contents in the error message."""
        try:
            self.send_rows(topic, table, **options)
        except RefusedRow as refused:
            shown = printable(table.slice(refused.row, 1))[0]
            message = f"{self.job.title} could not write {shown!r:.300} to {topic}: {refused.__cause__}"
            raise self.job.error(message) from refused.__cause__

    def send_text(self, topic: str, key: str, text: str) -> None:
        """Send one record to the first partition of a topic."""
        self._begin_transaction()
        with untraced():
            delivery = self._producer.send(topic, text, key=key, partition=0)
        self._deliveries.append((topic, delivery))

    def commit(self, state: StateT, offsets: Mapping[Partition, int] | None = None) -> None:
        """Write the checkpoint and commit the transaction.

        The output must reflect every input record before `offsets`. Lag and `catch_up` are measured from these offsets.
        If they are `None`, the checkpoint keeps the positions in `state`. A reset passes `{}` to discard them.
        """
        base_state: State = state
        positions = base_state.get("positions", {}) if offsets is None else by_topic(offsets)
        # This may wait for the group's coordinator, so do it before the checkpoint opens a transaction.
        group_offsets = self._group_offsets_for(offsets)

        self._send_checkpoint(state, positions)
        if group_offsets:
            self._begin_transaction().send_offsets(self._group_consumer, group_offsets)
            self._group_offsets = group_offsets
        self._commit_transaction()

        if self.runner is not None:
            self.runner.note_progress()
            self.runner.positions = by_partition(positions)

    def _group_offsets_for(self, offsets: Mapping[Partition, int] | None) -> dict[TopicPartition, CommittedOffset]:
        """Return the consumer group offsets that show a run's lag to Kafka tools. The job never resumes from them."""
        if not offsets or self.runner is None:
            return {}
        return self.runner.group.commits(offsets)

    def _send_checkpoint(self, state: StateT, positions: dict[str, dict[str, int]]) -> None:
        common_fields = State(
            positions=positions,
            started_empty=self._started_empty,
            output_ids=self._output_ids,
            format=self._format.written,
        )
        text = json.dumps({**state, **common_fields}, separators=(",", ":"))
        self.send_text(self.job.state_topic, self.job.name, text)

    def _commit_transaction(self) -> None:
        transaction = self._begin_transaction()
        self._transaction = None
        try:
            # Exiting the transaction's context without an exception commits it.
            transaction.__exit__(None, None, None)
        except errors.TransactionAbortableError:
            # Raise the failed record's own error, because only that error shows whether a retry may succeed.
            for _, delivery in self._deliveries:
                delivery.result()
            raise

        self._committed_at = monotonic()
        self._record_committed_ends()

    def _record_committed_ends(self) -> None:
        """Add the end offsets of the transaction that has just committed to those of earlier transactions."""
        for topic, delivery in self._deliveries:
            if (offset := delivery.result().offset) is not None:
                self._uncommitted_ends.setdefault(topic, {})[0] = offset + 1
        for topic, ends in self._uncommitted_ends.items():
            self._committed_ends.setdefault(topic, {}).update(ends)
        self._uncommitted_ends = {}
        self._deliveries = []

    def abort(self) -> None:
        """Abort the open transaction, if any."""
        transaction = self._transaction
        self._transaction = None
        self._uncommitted_ends = {}
        self._deliveries = []
        if transaction is not None:
            transaction.__exit__(errors.JobError, errors.JobError("the step is aborted"), None)

    def heartbeat(self) -> None:
        """Recommit the consumer group offsets if the job has been idle for a long time. This writes no checkpoint."""
        if self._group_offsets and not self.is_open and monotonic() >= self._committed_at + _OFFSET_REFRESH:
            with self._producer.transaction() as transaction:
                transaction.send_offsets(self._group_consumer, self._group_offsets)
            self._committed_at = monotonic()


def _owner_of(state: State | None) -> str | None:
    return None if state is None else state.get("run")


class Ownership[StateT: State]:
    """Tracks a run's ownership of the job state across attempts. Each attempt uses a new `StateLog`."""

    def __init__(self, runner: BaseRunner[Any], state_format: StateFormat[StateT], if_deleted: str) -> None:
        """Initialize. `if_deleted` is appended to the error message if the `NAME-state` topic is deleted."""
        self._runner = runner
        self._format = state_format
        self._deletion_advice = if_deleted
        self._topic_id: str | None = None
        # The state topic's end offset at the last check, minus the number of status records written by this run.
        self._checked_offsets: int | None = None

    def check_topic(self) -> int:
        """Return the state topic's committed end offset. Stop if the topic was deleted."""
        job = self._runner.job
        # A broker that has just started may not know the topic yet.
        for delay in (0, RETRY):
            time.sleep(delay)
            with suppress(errors.UnknownTopicOrPartitionError):
                scan = self._runner.client.topic(job.state_topic).scan(columns=["offset"])
                if topic_id(scan) == self._topic_id:
                    return scan._ranges[0][1]
                break
        raise job.error(
            f"{job.title} has stopped, because its topic {job.state_topic} was deleted{self._deletion_advice}"
        )

    def check(self) -> None:
        """Stop if another run has taken over since the last attempt, because a new producer would fence that run."""
        runner = self._runner
        if not runner.has_loaded_state:
            return

        offsets = self.check_topic() - runner.publisher.records_written
        # An idle job need not reread its checkpoint while only its own heartbeats are appended.
        if offsets != self._checked_offsets or runner.state == "retrying":
            runner.check_owner(_owner_of(self._format.last(runner.job, runner.client)))
            self._checked_offsets = offsets

    def keep_alive(self, log: StateLog[StateT]) -> None:
        """Stop an idle job if another run has taken over, and keep its group offsets from expiring."""
        self.check()
        log.heartbeat()

    def check_if_superseded(self) -> None:
        """Like `check`, but without a request unless the last status update found that another run owns the job."""
        if self._runner.publisher.is_superseded:
            self.check()

    def load(self, log: StateLog[StateT]) -> StateT | None:
        """Load the checkpoint to resume from. The attempt must save the run's ID in its first commit."""
        self._topic_id = log.state_topic_id
        log.runner = self._runner
        if log.found_empty_state_topic and log.job.state_topic not in self._runner.describe().inputs:
            self._runner.publisher.skip_topic_check()
        if log.inputs:
            self._runner.group.prefetch()

        state = log.load()
        self._runner.check_owner(_owner_of(state))
        return state

    @contextmanager
    def new_log(self, inputs: Iterable[str] = (), **producer_configs: Any) -> Iterator[StateLog[StateT]]:
        """Open a `StateLog` for the next attempt, or raise if another run has taken over."""
        self.check()
        runner = self._runner
        log = StateLog(runner.job, runner.client, self._format, runner.pause, inputs, **producer_configs)
        try:
            yield log
        finally:
            log.close()
