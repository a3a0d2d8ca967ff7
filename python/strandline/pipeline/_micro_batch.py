"""A pipeline's main loop. Each micro-batch reads the inputs, closes windows, calls the query and commits."""

from __future__ import annotations

import logging
import warnings
from typing import TYPE_CHECKING, Any, NamedTuple

from strandline._jobs.arrivals import MAX_POLL_INTERVAL, POLL_INTERVAL
from strandline._jobs.pace import MicroBatchPace
from strandline.pipeline import _failovers as failovers, _topics as topics
from strandline.pipeline._changelogs import load_changelogs
from strandline.pipeline._clocks import PartitionClocks
from strandline.pipeline._input_ends import InputEnds
from strandline.pipeline._inputs import Reader
from strandline.pipeline._memory import StateStore
from strandline.pipeline._merge import Merge, PartitionRows
from strandline.pipeline._output_topics import OutputTopics
from strandline.pipeline._partition_buffer import NEVER
from strandline.pipeline._progress import ProgressReport
from strandline.pipeline._query_calls import QueryCalls
from strandline.pipeline._read_ahead import ReadAhead
from strandline.pipeline._sessions import create_windows
from strandline.pipeline._specs import PipelineError
from strandline.pipeline._starts import first_ranges, resolve_start, resumable_state
from strandline.pipeline._watermark_reader import watermark_readers
from strandline.pipeline._writer import rejections
from strandline.scan import Committed

if TYPE_CHECKING:
    import pyarrow as pa

    from strandline._base.partitions import Partition
    from strandline._jobs.arrivals import Arrivals
    from strandline.pipeline._context import PipelineContext
    from strandline.pipeline._partition_buffer import PartitionId
    from strandline.pipeline._read_ahead import InputRanges, Parts
    from strandline.pipeline._writer import MicroBatchWriter, PipelineState, TopicResult

LOG = logging.getLogger("strandline")
# The polling interval, in seconds, for events that produce no record, such as an idle timeout.
POLL = 0.02
# The interval, in seconds, for periodic work such as reading `table` inputs before compaction removes their tombstones.
PERIODIC_INTERVAL = 1.0


class _PartitionProgress(NamedTuple):
    next_offset: int
    frontier: int


class MicroBatchLoop:
    """Runs one producer's micro-batches. Discarded after a failure, because it may be ahead of the checkpoint."""

    def __init__(self, context: PipelineContext, writer: MicroBatchWriter, saved: PipelineState | None) -> None:
        """Validate the checkpoint and the topics, and commit an initial checkpoint."""
        self.context = context
        self.writer = writer
        self.until = context.until
        spec = self.spec = context.spec
        may_have_lost_state = saved is None and not isinstance(spec.start, Committed)
        self.outputs = OutputTopics(context, writer, saved, recheck_interval=PERIODIC_INTERVAL)
        saved = failovers.consistent_checkpoint(context.client, spec, saved or {})
        failovers.rewind(context, saved)
        state = resumable_state(spec, context.client, {**saved})

        inputs = state.get("inputs", {})
        self.readers = {name: Reader(spec, name, context.client, inputs.get(name)) for name in spec.sources}
        self.watermark_readers = watermark_readers(spec, self.readers)

        self.windows = create_windows(spec, context.query.wants_windows, state.get("windows"))
        self.state_store = StateStore(spec)
        self.merge = Merge(state.get("ranks", {}))
        self.read_ahead = ReadAhead(spec, self.readers, self.merge, context.pause)

        self.input_ends = InputEnds(context, self.readers, self.watermark_readers, self.windows)
        self.clocks = PartitionClocks(context, self.windows, self.merge, self.input_ends, self.watermark_readers)
        self.idle_tracker = self.clocks.idle_tracker
        self.calls = QueryCalls(context, writer, self.readers, self.outputs, self.state_store, state)
        self.progress = ProgressReport(context, self.windows, self.clocks, self.watermark_readers)

        self._origin: dict[str, Any] | None = state.get("origin")
        self.committed_at = self.periodic_work_at = self.topic_checked_at = context.now()
        self.published_wall_time: int | None = None
        self.pace = MicroBatchPace()
        # Whether the last micro-batch read all available records. Set only in a run without `until`.
        self.has_caught_up = False
        # The rejected rows that the next commit writes.
        self._unsaved_rejected: list[pa.Table] = []
        self._has_unsaved_progress = False

        self._open_topics(saved)
        self.changelogs = load_changelogs(writer, self.state_store, self.windows, state.get("changelogs", {}))
        if "windows" not in state:
            self._open_partitions()
        if may_have_lost_state:
            self._warn_of_lost_state()
        if self._origin is None:
            self._warn_of_changed_query(saved.get("query"))

        for name in spec.rows:
            self.readers[name].cursor.restore_epochs(inputs.get(name, {}).get("epochs"))
        self._check_epochs()

        # Save the run ID and the resolved start offsets, because "latest" or "1h" would differ after a restart.
        self._commit([])

    @property
    def origin(self) -> dict[str, Any] | None:
        """The start position, kept until the first query call. Until then, a restart may change the settings."""
        return None if self.calls.has_called_query else self._origin

    def _open_topics(self, saved: PipelineState) -> None:
        topics.check_inputs(self.spec, self.context.client, self.until)
        self.outputs.open_all(saved)

        # Fail at startup if a table's topic is missing. Later, the error would be retried as transient.
        for name in self.spec.tables:
            self.calls.table_ends(name)
        topics.check_tables(self.spec, self.context.client)

    def _open_partitions(self) -> None:
        """Position the partitions of a pipeline that has no checkpoint to resume from."""
        client = self.context.client
        self._origin = self._origin or self.context.origin or resolve_start(self.spec, client, self.spec.start)
        self.windows.start, ranges_by_input = first_ranges(self.spec, client, self.readers, self._origin)
        for name, ranges in ranges_by_input.items():
            for partition, (offset, _) in ranges.items():
                self.windows.open(name, partition, offset)

    def _warn_of_lost_state(self) -> None:
        if self.writer.has_offsets() and self.context.group.is_own():
            message = f"pipeline {self.spec.name!r} has no state in {self.spec.state_topic}, but its group has offsets"
            effect = "it restarts from the configured start position and may write duplicate results"
            warnings.warn(f"{message}: {effect}", stacklevel=1)

    def _warn_of_changed_query(self, saved_digest: int | None) -> None:
        digests = {saved_digest, self.spec.query_digest}
        if len(digests) > 1 and None not in digests:
            message = "has a changed query, which applies only to new rows: reset(clear=True) recomputes the output"
            self.context.log_once("changed query", message)

    def run(self, arrivals: Arrivals) -> None:
        """Run micro-batches until the run is stopped, or has reached its end."""
        is_dormant = False
        while (rest_seconds := self.take(is_dormant=is_dormant)) is not None:
            self.context.pause(rest_seconds)

            # Records have probably arrived during a rest, so wait for them only if the micro-batch earned none.
            must_wait = self.has_caught_up and rest_seconds == 0
            if must_wait:
                arrivals.wait(self.input_ends.seen_ends(), self._max_wait(arrivals))
            # `arrivals` raises its polling interval to the maximum after many waits without a record.
            is_dormant = must_wait and arrivals.poll_interval == MAX_POLL_INTERVAL

            self.writer.heartbeat()
            self.context.ownership.check_if_superseded()

    def _max_wait(self, arrivals: Arrivals) -> float:
        """Return how many seconds to wait for a record. No record signals the events of idle detection."""
        if self.idle_tracker is None:
            return arrivals.poll_interval

        # Detect an idle timeout to within a tenth of its length.
        idle_precision = max(POLL, self.idle_tracker.timeout / 10)
        wall_clock_closes_windows = self.idle_tracker.idle_partitions and self.windows.waiting
        return min(idle_precision, POLL_INTERVAL if wall_clock_closes_windows else arrivals.poll_interval)

    def take(self, *, is_dormant: bool = False) -> float | None:
        """Run one micro-batch. Return the minimum seconds until the next one, or `None` at the end of the run.

        `is_dormant` means that many consecutive micro-batches were empty, so this one probably only tracks idle time.
        """
        context = self.context
        buffers = self.windows.buffers
        started_at = context.now()
        self.has_caught_up = False

        ends = self.input_ends.refresh(is_dormant=is_dormant)
        self._check_epochs()
        targets = self.input_ends.target_offsets(ends)
        is_periodic_work_due = context.now() > self.periodic_work_at + PERIODIC_INTERVAL
        readable = self.input_ends.readable_offsets(
            {key: min(end, targets[key]) for key, end in ends.items()}, ends, is_due=is_periodic_work_due
        )

        was_recovering = self.windows.is_recovering
        self.windows.recover()
        if self.spec.window is None:
            parts = self.read_ahead.read_merged({key: buffer.next_offset for key, buffer in buffers.items()}, readable)
        else:
            share_bytes = self.read_ahead.share_bytes(len(buffers))
            parts = self.read_ahead.read(self._unread_for_windows(readable, ends, share_bytes), share_bytes)
        ranges = {
            key: (buffers[key].next_offset, end) for key, (_, end) in parts.items() if buffers[key].next_offset < end
        }
        has_moved = self._run_micro_batch(parts, ranges, targets, readable, ends, is_due=is_periodic_work_due)

        if is_periodic_work_due:
            self._do_periodic_work(started_at, is_dormant=is_dormant)

        lag = sum(max(0, end - max(buffers[key].next_offset, buffers[key].checked_offset)) for key, end in ends.items())
        context.report(lag=lag, waits_for=self.progress.wait_reason(ends))
        if not was_recovering:
            context.note_success()
        if ranges or has_moved:
            self.pace.note_micro_batch(started_at, context.now())

        if any(buffers[key].next_offset < target for key, target in targets.items()) or was_recovering:
            return 0 if ranges or has_moved else POLL

        self.calls.try_query()
        if self.until is None:
            self._publish_idle_watermark()
            self.has_caught_up = True
            return self.pace.rest(context.now())
        if self.until == "end" or not self.clocks.awaits_idle_timeout(has_moved=has_moved):
            self._finish()
            return None
        return POLL

    def _positions(self, name: str) -> dict[int, int]:
        """Return the offset up to which each partition of a `rows` input has been processed."""
        positions = {}
        for (input_name, partition), buffer in self.windows.buffers.items():
            if input_name == name:
                positions[partition] = max(buffer.next_offset, buffer.checked_offset)
        return positions

    def _check_epochs(self) -> None:
        """Raise if an input has lost records that were processed, or that were read ahead."""
        for name in self.spec.rows:
            positions = self._positions(name)
            read_ends = {index: max(end, self.merge.position((name, index), end)) for index, end in positions.items()}
            self.readers[name].cursor.check_epochs(read_ends)

    def _do_periodic_work(self, started_at: float, *, is_dormant: bool) -> None:
        """Do the periodic work of the micro-batch that started at the time `started_at`."""
        self.calls.read_tables()

        # A deleted state topic must be noticed within `MAX_POLL_INTERVAL`. Every commit checks it too.
        next_work_at = started_at + (started_at - self.periodic_work_at)
        is_check_due = not is_dormant or next_work_at >= self.topic_checked_at + MAX_POLL_INTERVAL
        if is_check_due and self.topic_checked_at <= started_at:
            self._check_state_topic()
        self.periodic_work_at = self.context.now()

    def _check_state_topic(self) -> None:
        self.context.ownership.check_topic()
        self.topic_checked_at = self.context.now()

    def _unread_for_windows(
        self, targets: dict[PartitionId, int], ends: dict[PartitionId, int], share_bytes: int
    ) -> InputRanges:
        """Return the offset ranges to read next. To limit memory usage, partitions that are far ahead are paused."""
        buffers = self.windows.buffers
        max_rows = max(1, self.spec.batch_rows // len(buffers))

        if self.windows.is_recovering:
            unread = {
                key: (buffer.next_offset, min(buffer.checked_offset, ends[key])) for key, buffer in buffers.items()
            }
        elif self.spec.accepts_any_order:
            # No window closes before the end of the input, so pausing a partition would save no memory.
            unread = {key: (buffer.next_offset, targets[key]) for key, buffer in buffers.items()}
        else:
            slowest = self.windows.slowest(without=self.idle_tracker.idle_partitions if self.idle_tracker else ())
            can_advance = any(buffers[key].next_offset < targets[key] for key in slowest)
            ahead = {key for key, buffer in buffers.items() if buffer.is_ahead_by(max_rows, share_bytes)}
            waiting = ahead if can_advance or self.clocks.should_await_idle(slowest, ends) else set()
            unread = {key: (buffer.next_offset, targets[key]) for key, buffer in buffers.items() if key not in waiting}
        return {key: (start, min(end, start + max_rows)) for key, (start, end) in unread.items() if start < end}

    def _partition_progress(self) -> list[_PartitionProgress]:
        buffers = self.windows.buffers.values()
        return [
            _PartitionProgress(buffer.next_offset, self.windows.frontier(buffer.effective_clock)) for buffer in buffers
        ]

    def _run_micro_batch(
        self,
        parts: Parts,
        ranges: InputRanges,
        targets: dict[PartitionId, int],
        readable: dict[PartitionId, int],
        ends: dict[PartitionId, int],
        *,
        is_due: bool,
    ) -> bool:
        """Process the rows of these offset ranges, and commit the results. Return whether any partition advanced."""
        spec = self.spec
        windows = self.windows
        was_recovering = windows.is_recovering
        earlier_progress = self._partition_progress()
        self._unsaved_rejected += self._buffer_rows(parts)
        windows.recover()

        has_backlog = any(windows.buffers[key].next_offset < end for key, end in readable.items())
        self.clocks.update_drained(ends, has_backlog=has_backlog, is_due=is_due)
        if not was_recovering:
            self.clocks.advance_idle_clocks(has_backlog=has_backlog)
        has_advanced = self._partition_progress() != earlier_progress
        self._has_unsaved_progress |= has_advanced and not was_recovering

        if spec.accepts_any_order:
            # Any unread row may belong to any window. Save no progress either, so that a failed run changes nothing.
            may_commit = all(windows.buffers[key].next_offset >= end for key, end in targets.items())
        elif spec.sessions is not None and self.until is None and not ranges:
            # Wall-clock time advances session frontiers continuously, so throttle the commits without new rows.
            may_commit = self.context.now() >= self.committed_at + PERIODIC_INTERVAL
        else:
            may_commit = True
        if may_commit:
            self._commit_ready_calls(self.progress.failure_note(ranges))
        if was_recovering:
            self.context.report(waiting=windows.waiting)
        if ranges:
            self._check_memory()
        return has_advanced

    def _check_memory(self) -> None:
        spec = self.spec
        held = self.windows.held_bytes + sum(table.nbytes for table in self._unsaved_rejected)
        if held > spec.memory:
            advice = "use shorter windows and a second pipeline on their results, set idle, or increase memory"
            if spec.accepts_any_order:
                advice = (
                    "without lateness=, all windows stay open until the whole input is read, so set lateness= to how "
                    "far out of order rows can be, or increase memory"
                )
            message = (
                f"the open windows of pipeline {spec.name!r} use {held:,} bytes, which exceeds the memory limit of "
                f"{spec.memory:,}"
            )
            raise PipelineError(f"{message}: {advice}{self.progress.upstream_clause()}")

    def _buffer_rows(self, parts: Parts) -> list[pa.Table]:
        """Add the rows and their watermarks to the partition buffers. Return the rejected rows."""
        buffers = self.windows.buffers
        if not self.windows.is_recovering:
            parts = {key: PartitionRows(None, buffer.next_offset) for key, buffer in buffers.items()} | parts

        rejected = []
        for (name, partition), (rows, end) in parts.items():
            reader = self.watermark_readers.get(name)
            start = buffers[name, partition].next_offset
            published = None if reader is None else reader.upstream.published(partition, start, end)
            if (table := self.windows.add((name, partition), rows, end, published)) is not None:
                rejected.append(rejections(name, self.spec.rows[name].topic, table))

        for name, reader in self.watermark_readers.items():
            positions = {key[1]: buffer.next_offset for key, buffer in buffers.items() if key[0] == name}
            reader.upstream.forget(positions)
        return rejected

    def _commit_ready_calls(self, failure_note: str) -> None:
        """Run and commit each call that is ready. If none is, commit any rejected rows and unsaved progress."""
        saved_closed = self.windows.closed
        for call in self.windows.calls():
            self._commit(self.calls.run(call, failure_note))
            saved_closed = self.windows.closed
        if self._has_unsaved_progress or saved_closed != self.windows.closed:
            self._commit([])

    def _publish_idle_watermark(self) -> None:
        """Publish a watermark once per `idle` interval while idle, so downstream pipelines can close their windows."""
        if self.idle_tracker is None or not self.outputs.marks:
            return
        is_due = self.context.now() >= self.committed_at + max(PERIODIC_INTERVAL, self.idle_tracker.timeout)
        is_new = self.idle_tracker.wall_time != self.published_wall_time or self.idle_tracker.wall_time == NEVER
        if is_due and is_new and self.clocks.quiet_time() is not None:
            self._commit([])

    def _finish(self) -> None:
        windows = self.windows
        if self.until == "end":
            earlier_progress = self._partition_progress()
            closing_clocks = {name: windows.closing_clock(name) for name in self.spec.rows}
            for key in windows.buffers:
                windows.move([key], closing_clocks[key[0]])
            self._has_unsaved_progress |= self._partition_progress() != earlier_progress
            self._commit_ready_calls(self.progress.failure_note({}))
            self.context.report(waits_for=None)
        elif any(mark.quiet != self.clocks.quiet_time() for mark in self.outputs.marks.values()):
            self._commit([])

        if waiting := windows.waiting:
            upstream_clause = self.progress.upstream_clause()
            message = f'has {waiting:,} rows waiting in open windows{upstream_clause}: run(until="end") closes them'
            LOG.log(logging.INFO if self.origin is None else logging.WARNING, "pipeline %r %s", self.spec.name, message)
        self.writer.settle_all()

    def _commit(self, results: list[TopicResult]) -> None:
        rejected = self._unsaved_rejected
        checkpoint = self._checkpoint()
        offsets = self._group_offsets()

        marks = self.outputs.marks
        quiet = self.clocks.quiet_time()
        for mark in marks.values():
            mark.time = self.windows.watermark
            mark.quiet = quiet
        self.committed_at = self.context.now()
        self.published_wall_time = self.idle_tracker.wall_time if self.idle_tracker else None

        self._check_state_topic()
        changes = [change for changelog in self.changelogs.values() for change in changelog.changes()]
        self.writer.write_micro_batch(results, rejected, checkpoint, offsets, marks, changes)
        self._unsaved_rejected = []
        self._has_unsaved_progress = False
        self.progress.report_commit(results, rejected)

    def _checkpoint(self) -> PipelineState:
        inputs = {name: reader.state() for name, reader in self.readers.items()}
        for name in self.spec.rows:
            inputs[name]["epochs"] = self.readers[name].cursor.epochs_to_save(self._positions(name))

        return {
            "run": self.context.id,
            "settings": self.spec.settings(),
            "times": self.spec.times(),
            "query": self.spec.query_digest,
            "inputs": inputs,
            "windows": self.windows.state(),
            "ranks": self.merge.state(),
            "origin": self.origin,
            "checked": self.calls.batching_check.state(),
            "empty_outputs": self.outputs.empty_outputs,
            "keys": self.calls.key_forms,
            "changelogs": {topic: changelog.state() for topic, changelog in self.changelogs.items()},
        }

    def _group_offsets(self) -> dict[Partition, int]:
        """Return the offset up to which every input has read each topic partition."""
        offsets: dict[Partition, int] = {}
        for name, rows in self.spec.rows.items():
            for partition, read_to in self._positions(name).items():
                key = (rows.topic, partition)
                offsets[key] = min(read_to, offsets.get(key, read_to))
        return offsets
