"""A pipeline's main loop. Each micro-batch reads the inputs, closes windows, calls the query and commits."""

from __future__ import annotations

import logging
import math
import warnings
from typing import TYPE_CHECKING, Any, NamedTuple

import pyarrow.compute as pc

from strandline import errors
from strandline._base.arrow import empty_table, integer, text
from strandline._jobs.arrivals import MAX_POLL_INTERVAL, POLL_INTERVAL
from strandline._jobs.display import newest_rows
from strandline._jobs.pace import MicroBatchPace
from strandline.pipeline import _failovers as failovers, _topics as topics
from strandline.pipeline._changelogs import load_changelogs
from strandline.pipeline._checks import BatchingCheck
from strandline.pipeline._idle import IdleTracker, upstream_statuses
from strandline.pipeline._input_schema import search_all
from strandline.pipeline._inputs import Reader
from strandline.pipeline._memory import StateStore
from strandline.pipeline._merge import Merge, PartitionRows
from strandline.pipeline._output_topics import OutputTopics
from strandline.pipeline._outputs import note_key
from strandline.pipeline._partition_buffer import LATE, NEVER
from strandline.pipeline._query import NO_TOPIC, column_errors
from strandline.pipeline._read_ahead import ReadAhead
from strandline.pipeline._sessions import create_windows
from strandline.pipeline._specs import PipelineError
from strandline.pipeline._starts import first_ranges, resolve_start, resumable_state
from strandline.pipeline._tables import KeptTable
from strandline.pipeline._waits import describe_wait
from strandline.pipeline._watermark_reader import watermark_readers
from strandline.pipeline._windows import Call
from strandline.pipeline._writer import rejections
from strandline.scan import Committed

if TYPE_CHECKING:
    import pyarrow as pa

    from strandline._jobs.arrivals import Arrivals
    from strandline._jobs.topics import Ranges
    from strandline.pipeline._context import PipelineContext
    from strandline.pipeline._idle import UpstreamStatus
    from strandline.pipeline._partition_buffer import PartitionId
    from strandline.pipeline._read_ahead import Parts
    from strandline.pipeline._writer import MicroBatchWriter, PipelineState

LOG = logging.getLogger("strandline")
# The polling interval, in seconds, for events that produce no record, such as an idle timeout.
POLL = 0.02
# The interval, in seconds, for periodic work such as reading `table` inputs before compaction removes their tombstones.
PERIODIC_INTERVAL = 1.0
# The number of seconds without progress after which the cause of a stall is logged.
STALL_SECONDS = 5.0


class QueryFailed(Exception):
    """Wraps an error from the user's query so that it is not retried."""


class _Stall(NamedTuple):
    """What the windows are waiting for, and the time at which `reason` or `closed` last changed."""

    reason: str | None
    # The start of the first open window.
    closed: int
    since: float


class _PartitionProgress(NamedTuple):
    next_offset: int
    frontier: int


class MicroBatchLoop:
    """Runs one producer's micro-batches. Discarded after a failure, because it may be ahead of the checkpoint."""

    def __init__(self, context: PipelineContext, writer: MicroBatchWriter, saved: PipelineState | None) -> None:
        """Validate the checkpoint and the topics, and commit an initial checkpoint."""
        self.context = context
        self.reporter = context.reporter
        self.writer = writer
        self.until = context.until
        spec = self.spec = context.spec
        may_have_lost_state = saved is None and not isinstance(spec.start, Committed)
        self.outputs = OutputTopics(context, writer, saved, recheck_interval=PERIODIC_INTERVAL)
        saved = saved or {}
        failovers.rewind(context.client, context.reporter, saved, has_state_rows=bool(spec.states))
        state = resumable_state(spec, context.client, {**saved})

        inputs = state.get("inputs", {})
        self.readers = {
            name: Reader(spec, name, context.client, inputs.get(name)) for name in [*spec.rows, *spec.tables]
        }
        self.tables = {name: KeptTable(self.readers[name]) for name in spec.tables}
        self.watermark_readers = watermark_readers(spec, self.readers)

        self.windows = create_windows(spec, context.query.wants_windows, state.get("windows"))
        self.state_store = StateStore(spec)
        self.merge = Merge(state.get("ranks", {}))
        self.read_ahead = ReadAhead(spec, self.readers, self.merge, context.pause)
        follows = self.until is None
        self.idle_tracker = (
            None if spec.idle is None else IdleTracker(self.windows, spec.idle, follows_wall_clock=follows)
        )
        self.batching_check = BatchingCheck(context.query, state.get("checked"), is_enabled=context.checks_batching)
        self.key_forms: dict[str, str] = state.get("keys", {})
        # The start position, kept until the first query call. Until then, a restart may change the settings.
        self.origin: dict[str, Any] | None = state.get("origin")

        self.upstream_status: dict[PartitionId, UpstreamStatus] = {}
        self.known_ends: dict[PartitionId, int] = {}
        self.drained_partitions: list[PartitionId] = []
        # Whether the last lookup of the high watermarks found records beyond the committed ends.
        self.has_hidden_records = False
        # The offset ranges of the inputs that have no new records in this micro-batch, committed or not.
        self.unchanged_bounds: dict[str, Ranges] = {}

        self.stall = _Stall(reason=None, closed=NEVER, since=0.0)
        self.has_tried_query = False
        self.committed_at = self.periodic_work_at = self.topic_checked_at = context.now()
        self.published_wall_time: int | None = None
        self.pace = MicroBatchPace()
        # Whether the last micro-batch read all available records. Set only in a run without `until`.
        self.has_caught_up = False

        self._open_topics(saved)
        self.changelogs = load_changelogs(writer, self.state_store, self.windows, state.get("changelogs", {}))
        if "windows" not in state:
            self._open_partitions()
        if may_have_lost_state:
            self._warn_of_lost_state()

        # Save the run ID and the resolved start offsets, because "latest" or "1h" would differ after a restart.
        self._commit([], [])

    def _open_topics(self, saved: PipelineState) -> None:
        topics.check_inputs(self.spec, self.context.client, self.until)
        self.outputs.open_all(saved)

        # Fail at startup if a table's topic is missing. Later, the error would be retried as transient.
        for name in self.spec.tables:
            self._table_ends(name)
        topics.check_tables(self.spec, self.context.client)

    def _open_partitions(self) -> None:
        """Position the partitions of a pipeline that has no checkpoint to resume from."""
        client = self.context.client
        self.origin = self.origin or self.context.run_state.origin or resolve_start(self.spec, client, self.spec.start)
        self.windows.start, ranges_by_input = first_ranges(self.spec, client, self.readers, self.origin)
        for name, ranges in ranges_by_input.items():
            for partition, (offset, _) in ranges.items():
                self.windows.open(name, partition, offset)

    def _warn_of_lost_state(self) -> None:
        if self.writer.has_offsets() and self.context.group.is_own():
            message = f"pipeline {self.spec.name!r} has no state in {self.spec.state_topic}, but its group has offsets"
            effect = "it restarts from the configured start position and may write duplicate results"
            warnings.warn(f"{message}: {effect}", stacklevel=1)

    def run(self, arrivals: Arrivals) -> None:
        """Run micro-batches until the run is stopped, or has reached its end."""
        # Poll often enough to detect an idle timeout to within a tenth of its length.
        longest_wait = math.inf if self.idle_tracker is None else max(POLL, self.idle_tracker.timeout / 10)
        is_dormant = False
        while (seconds := self.take(is_dormant=is_dormant)) is not None:
            is_dormant = False
            self.context.pause(seconds)
            if self.has_caught_up and not seconds:
                # Wake up on a timer if wall-clock time can close open windows, since no record signals that.
                is_timed = self.idle_tracker is not None and self.idle_tracker.idle_partitions and self.windows.waiting
                poll_interval = POLL_INTERVAL if is_timed else arrivals.poll_interval
                arrivals.wait(self._seen_ends(), min(longest_wait, poll_interval))
                is_dormant = arrivals.poll_interval == MAX_POLL_INTERVAL

            self.writer.heartbeat()
            self.context.ownership.check_if_superseded()

    def _seen_ends(self) -> dict[tuple[str, int], int]:
        """Return the end offsets that the last micro-batch saw in the `rows` inputs and their watermark topics."""
        ends = {(self.spec.rows[name].topic, partition): end for (name, partition), end in self.known_ends.items()}
        return ends | {
            (reader.topic.name, 0): reader.next_offset for reader in self.watermark_readers.values() if reader.exists
        }

    def take(self, *, is_dormant: bool = False) -> float | None:
        """Run one micro-batch. Return the minimum seconds until the next one, or `None` at the end of the run.

        `is_dormant` means that many consecutive micro-batches were empty, so this one probably only tracks idle time.
        """
        context = self.context
        buffers = self.windows.buffers
        started_at = context.now()
        self.has_caught_up = False

        self.unchanged_bounds = self._unchanged_inputs() if is_dormant else {}
        ends = self._refresh_ends()
        targets = self._target_offsets(ends)
        is_periodic_work_due = context.now() > self.periodic_work_at + PERIODIC_INTERVAL
        readable = self._readable_offsets(
            {key: min(end, targets[key]) for key, end in ends.items()}, ends, is_periodic_work_due
        )

        was_recovering = self.windows.is_recovering
        self.windows.recover()
        if self.spec.window is None:
            parts = self.read_ahead.read_merged({key: buffer.next_offset for key, buffer in buffers.items()}, readable)
        else:
            parts = self.read_ahead.read(self._unread_for_windows(readable, ends))
        ranges = {
            key: (buffers[key].next_offset, end) for key, (_, end) in parts.items() if buffers[key].next_offset < end
        }
        has_moved = self._run_micro_batch(parts, ranges, readable, ends, is_due=is_periodic_work_due)

        if is_periodic_work_due:
            self._do_periodic_work(started_at, is_dormant=is_dormant)

        lag = sum(max(0, end - max(buffers[key].next_offset, buffers[key].checked_offset)) for key, end in ends.items())
        context.reporter.report(lag=lag, waits_for=self._wait_reason(ends))
        if not was_recovering:
            context.reporter.note_success()
        if ranges or has_moved:
            self.pace.note_micro_batch(started_at, context.now())

        if any(buffers[key].next_offset < target for key, target in targets.items()) or was_recovering:
            return 0 if ranges or has_moved else POLL

        self._try_query()
        if self.until is None:
            self._publish_idle_watermark()
            self.has_caught_up = True
            return self.pace.rest(context.now())
        if self.until == "end" or not self._awaits_idle_timeout(has_moved):
            self._finish()
            return None
        return POLL

    def _target_offsets(self, ends: dict[PartitionId, int]) -> dict[PartitionId, int]:
        """Return the offsets to read up to. A run with `until` stops at the first `ends` that it saw."""
        if self.until is None:
            return ends

        run_state = self.context.run_state
        if run_state.stop_offsets is None:
            run_state.stop_offsets = dict(ends)
        return {key: run_state.stop_offsets.get(key, 0) for key in ends}

    def _do_periodic_work(self, started_at: float, *, is_dormant: bool) -> None:
        """Do the periodic work of the micro-batch that started at the time `started_at`."""
        for name, table in self.tables.items():
            table.read(self._table_ends(name))

        # A deleted state topic must be noticed within `MAX_POLL_INTERVAL`. Every commit checks it too.
        next_work_at = started_at + (started_at - self.periodic_work_at)
        is_check_due = not is_dormant or next_work_at >= self.topic_checked_at + MAX_POLL_INTERVAL
        if is_check_due and self.topic_checked_at <= started_at:
            self._check_state_topic()
        self.periodic_work_at = self.context.now()

    def _wait_reason(self, ends: dict[PartitionId, int]) -> str | None:
        """Return the reason why windows remain open, and log it once the pipeline has stalled for a while."""
        windows = self.windows
        wait = None
        if not windows.is_recovering:
            upstreams = {name: reader.upstream for name, reader in self.watermark_readers.items()}
            fully_read = [key for key, end in ends.items() if windows.buffers[key].next_offset >= end]
            wait = describe_wait(windows, self.upstream_status, upstreams, fully_read, self.drained_partitions)

        reason = wait.reason if wait else None
        closed = windows.closed or NEVER
        now = self.context.now()
        if reason != self.stall.reason or closed != self.stall.closed:
            self.stall = _Stall(reason, closed, since=now)
        elif wait and wait.is_obstacle and self.until is None and now >= self.stall.since + STALL_SECONDS:
            self.reporter.log_once(wait.reason, f"waits for {wait.reason}")
        return wait.reason if wait and (wait.is_obstacle or self.until is None) else None

    def _check_state_topic(self) -> None:
        self.context.ownership.check_topic()
        self.topic_checked_at = self.context.now()

    def _unchanged_inputs(self) -> dict[str, Ranges]:
        """Return the offsets of the inputs whose high watermarks equal their last known committed ends.

        The committed end can only lie between those two offsets, so one request covers both isolation levels.
        """
        unchanged = {}
        for name in self.spec.rows:
            # With an upstream pipeline, the high watermarks must be fetched after its event-time watermarks are read.
            if name in self.watermark_readers and self.watermark_readers[name].exists:
                continue
            bounds = self.readers[name].bounds(isolation_level="read_uncommitted")
            if all(end == self.known_ends.get((name, partition)) for partition, (_, end) in bounds.items()):
                unchanged[name] = bounds
        return unchanged

    def _refresh_ends(self) -> dict[PartitionId, int]:
        """Return each partition's committed end offset. Add new partitions, and check for deleted records."""
        ends = {}
        for name, rows in self.spec.rows.items():
            bounds = self.unchanged_bounds.get(name) or self.readers[name].bounds()
            for partition, (first, end) in bounds.items():
                if (name, partition) not in self.windows.buffers:
                    self.windows.open(name, partition, first)

                buffer = self.windows.buffers[name, partition]
                if buffer.next_offset < first:
                    problem = (
                        f"it needs offset {buffer.next_offset} of {rows.topic}-{partition}, whose log starts at {first}"
                    )
                    if not buffer.skip_margin(first):
                        raise self.spec.needs_reset(problem)
                    LOG.warning("pipeline %r continues with an incomplete margin: %s", self.spec.name, problem)
                ends[name, partition] = end
        return ends

    def _readable_offsets(
        self, targets: dict[PartitionId, int], ends: dict[PartitionId, int], is_due: bool
    ) -> dict[PartitionId, int]:
        """Read upstream watermarks, and lower `targets` to exclude records whose watermark is not yet committed."""
        for name, reader in self.watermark_readers.items():
            partitions = [key for key in ends if key[0] == name]
            has_new_records = any(ends[key] != self.known_ends.get(key) for key in partitions)
            if (reader.exists or has_new_records or is_due) and not reader.read():
                targets |= {key: min(targets[key], reader.upstream.end(key[1])) for key in partitions}
        self.known_ends = ends
        return targets

    def _unread_for_windows(
        self, targets: dict[PartitionId, int], ends: dict[PartitionId, int]
    ) -> dict[PartitionId, tuple[int, int]]:
        """Return the offset ranges to read next. To limit memory usage, partitions that are far ahead are paused."""
        buffers = self.windows.buffers
        max_rows = max(1, self.spec.batch_rows // len(buffers))
        shares = {key: min(max_rows, self.read_ahead.rows_in_share(key, len(buffers))) for key in buffers}

        if self.windows.is_recovering:
            unread = {
                key: (buffer.next_offset, min(buffer.checked_offset, ends[key])) for key, buffer in buffers.items()
            }
        else:
            slowest = self.windows.slowest(without=self.idle_tracker.idle_partitions if self.idle_tracker else ())
            can_advance = any(buffers[key].next_offset < targets[key] for key in slowest)
            ahead = {key for key, buffer in buffers.items() if buffer.rows_ahead >= shares[key]}
            waiting = ahead if can_advance or self._should_await_idle(slowest, ends) else set()
            unread = {key: (buffer.next_offset, targets[key]) for key, buffer in buffers.items() if key not in waiting}
        return {key: (start, min(end, start + shares[key])) for key, (start, end) in unread.items() if start < end}

    def _should_await_idle(self, slowest: list[PartitionId], ends: dict[PartitionId, int]) -> bool:
        """Return whether to pause the other partitions until the `slowest` ones become idle."""
        if self.spec.idle is None or not slowest:
            return False
        if any(self.windows.buffers[key].next_offset < ends[key] or self._has_upstream_time(key) for key in slowest):
            return False
        # Waiting for a partition to become idle is slow, so do it only if that saves a lot of memory.
        return self.windows.held_bytes > self.spec.memory // 8

    def _has_upstream_time(self, key: PartitionId) -> bool:
        return key in self.upstream_status and self.upstream_status[key].has_time

    def _partition_progress(self) -> list[_PartitionProgress]:
        buffers = self.windows.buffers.values()
        return [
            _PartitionProgress(buffer.next_offset, self.windows.frontier(buffer.effective_clock)) for buffer in buffers
        ]

    def _run_micro_batch(
        self,
        parts: Parts,
        ranges: dict[PartitionId, tuple[int, int]],
        targets: dict[PartitionId, int],
        ends: dict[PartitionId, int],
        *,
        is_due: bool,
    ) -> bool:
        """Process the rows of these offset ranges, and commit the results. Return whether any partition advanced."""
        spec = self.spec
        windows = self.windows
        was_recovering = windows.is_recovering
        earlier_progress = self._partition_progress()
        rejected = self._buffer_rows(parts)
        windows.recover()

        has_backlog = any(windows.buffers[key].next_offset < end for key, end in targets.items())
        self.drained_partitions = self._drained_partitions(ends, has_backlog=has_backlog, is_due=is_due)
        if not was_recovering:
            self._advance_idle_clocks(self.drained_partitions, has_backlog)
        has_advanced = self._partition_progress() != earlier_progress

        # Wall-clock time advances session frontiers continuously, so throttle the commits when there are no new rows.
        if ranges or spec.sessions is None or self.until or self.context.now() >= self.committed_at + PERIODIC_INTERVAL:
            self._commit_ready_calls(rejected, has_advanced and not was_recovering, self._failure_note(ranges))
        if was_recovering:
            self.reporter.report(waiting=windows.waiting)
        if ranges:
            self._check_memory()
        return has_advanced

    def _check_memory(self) -> None:
        spec = self.spec
        if (held := self.windows.held_bytes) > spec.memory:
            advice = "use shorter windows and a second pipeline on their results, set idle, or increase memory"
            message = (
                f"the open windows of pipeline {spec.name!r} use {held:,} bytes, which exceeds the memory limit of "
                f"{spec.memory:,}"
            )
            raise PipelineError(f"{message}: {advice}{self._upstream_clause()}")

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

    def _drained_partitions(
        self, ends: dict[PartitionId, int], *, has_backlog: bool, is_due: bool
    ) -> list[PartitionId]:
        """Return the partitions that have no unread records.

        Detecting an open transaction takes a second request, for the high watermarks, which is sent only when a
        decision depends on it. If a transaction ends between two checks, it moves the committed end, which restarts the
        partition's idle timer.
        """
        buffers = self.windows.buffers
        fully_read = [key for key, buffer in buffers.items() if buffer.next_offset >= ends[key]]
        may_be_truncated = any(
            ends[key] < max(buffer.next_offset, buffer.checked_offset) for key, buffer in buffers.items()
        )
        may_idle = self.idle_tracker is not None and (
            self._immediately_idle(fully_read, has_backlog) or self.idle_tracker.may_become_idle(fully_read)
        )
        explains_wait = self.spec.window is not None and (is_due or self.until is not None or self.has_hidden_records)
        if not (may_be_truncated or may_idle or explains_wait):
            return fully_read

        drained = self._at_high_watermarks(ends)
        self.has_hidden_records = drained != fully_read
        return drained

    def _immediately_idle(self, drained: list[PartitionId], has_backlog: bool) -> list[PartitionId]:
        """Return the partitions that count as idle without waiting for the timeout."""
        if self.spec.window is not None:
            return []
        # Skip the timeout during a backfill. Otherwise the watermark would stall, and a downstream pipeline would have
        # to buffer the whole backfill.
        if has_backlog:
            return drained
        return [key for key in drained if self.until is not None and not self.windows.buffers[key].has_new_rows]

    def _at_high_watermarks(self, ends: dict[PartitionId, int]) -> list[PartitionId]:
        """Return the partitions that have been read to their high watermarks. Raise if a log was truncated."""
        buffers = self.windows.buffers
        candidates = [
            key
            for key, buffer in buffers.items()
            if buffer.next_offset >= ends[key] or buffer.next_offset < buffer.checked_offset
        ]

        high_watermarks: dict[PartitionId, int] = {}
        for name in {name for name, _ in candidates}:
            bounds = self.unchanged_bounds.get(name) or self.readers[name].bounds(isolation_level="read_uncommitted")
            high_watermarks |= {(name, partition): end for partition, (_, end) in bounds.items()}

        for key in candidates:
            name, partition = key
            read_to = max(buffers[key].next_offset, buffers[key].checked_offset)
            if high_watermarks[key] < read_to:
                raise self.readers[name].cursor.truncated(partition, read_to, high_watermarks[key])
        return [key for key in candidates if high_watermarks[key] == buffers[key].next_offset]

    def _advance_idle_clocks(self, drained: list[PartitionId], has_backlog: bool) -> None:
        """Advance the clocks of idle partitions, and of partitions whose next row is beyond the merge horizon."""
        upstreams = {name: reader.upstream for name, reader in self.watermark_readers.items()}
        self.upstream_status = upstream_statuses(self.windows, upstreams)
        beyond_horizon = [key for key in self.merge.waiting() if not self._has_upstream_time(key)]
        self.windows.move(beyond_horizon, self.merge.horizon)

        if self.idle_tracker is not None:
            immediately_idle = self._immediately_idle(drained, has_backlog)
            self.idle_tracker.observe(self.context.now(), drained, self.upstream_status, immediately_idle)
        for upstream in upstreams.values():
            upstream.is_fresh &= has_backlog or self.until is not None

    def _commit_ready_calls(self, rejected: list[pa.Table], is_unsaved: bool, failure_note: str) -> None:
        """Run and commit each call that is ready. If none is, commit any rejected rows and unsaved progress."""
        saved_closed = self.windows.closed
        for call in self.windows.calls():
            self._commit(self._run_call(call, failure_note), rejected)
            rejected = []
            is_unsaved = False
            saved_closed = self.windows.closed
        if is_unsaved or saved_closed != self.windows.closed:
            self._commit([], rejected)

    def _run_call(self, call: Call, failure_note: str) -> list[tuple[str, pa.Table]]:
        empty = {name: self.readers[name].empty() for name in self.spec.rows}
        written = []
        for piece in self.state_store.pieces(call, empty):
            written += self._run_piece(piece, failure_note)

        for topic, table in written:
            note_key(self.key_forms, topic, table, self.spec.key_of(topic))
            if (mark := self.outputs.open(topic)) is not None:
                mark.note(table, Call({}, call.start, call.end + self.spec.overlap), self.spec.time_names())
        return written

    def _run_piece(self, call: Call, failure_note: str) -> list[tuple[str, pa.Table]]:
        empty = {name: self.readers[name].empty() for name in self.spec.rows}
        tables = {name: table.update(self._table_ends(name)) for name, table in self.tables.items()}

        def run(piece: Call, state: dict[str, pa.Table]) -> dict[str, pa.Table]:
            return self.context.query(piece, empty, tables | state)

        def run_checked(state: dict[str, pa.Table]) -> dict[str, pa.Table]:
            piece_results = run(call, state)
            # Check here, before the results are applied to the state.
            self.batching_check.check_hidden(call, empty, self.state_store, run)
            return piece_results

        try:
            if NO_TOPIC in (results := self.state_store.call(call, empty, run_checked)):
                raise self.spec.needs_output()
        except BaseException as error:
            if isinstance(error, column_errors()) and search_all(reader.schema for reader in self.readers.values()):
                return self._run_piece(call, failure_note)
            error.__notes__ = [*getattr(error, "__notes__", []), failure_note]  # type: ignore[attr-defined]
            raise QueryFailed(error) from None

        self.batching_check.check(call, results, empty, run)
        self.origin = None
        self.has_tried_query = True
        return [(topic, table) for topic, table in results.items() if table.num_rows]

    def _try_query(self) -> None:
        """Run the SQL on empty inputs to report errors early, because the first window may not close for a day."""
        query = self.context.query
        if self.has_tried_query or self.spec.sql is None or query.has_side_effects:
            return
        if not all(self.readers[name].schema.has_columns for name in self.spec.rows):
            return

        self.has_tried_query = True
        try:
            empty = {name: reader.empty() for name, reader in self.readers.items()}
            tables = {name: empty[name] for name in self.tables}
            tables |= {name: empty_table(state.schema) for name, state in self.spec.states.items()}
            query(Call({name: [] for name in self.spec.rows}), empty, tables)
        except errors.KafkaError:
            raise
        except Exception as error:  # only warn: a later record may add the missing column
            if isinstance(error, column_errors()) and search_all(reader.schema for reader in self.readers.values()):
                self.has_tried_query = False
                self._try_query()
                return
            message = f"the query of pipeline {self.spec.name!r} cannot run on its current input columns"
            warnings.warn(f"{message}, so its next call may fail: {error}", stacklevel=1)

    def _table_ends(self, name: str) -> Ranges:
        table = self.spec.tables[name]
        if self.spec.may_write(table):
            self.writer.create(table.topic)
        if self.writer.has_written(table.topic):
            self.writer.settle(table.topic)
        return self.readers[name].bounds()

    def _failure_note(self, ranges: dict[PartitionId, tuple[int, int]]) -> str:
        described = [
            f"{self.spec.rows[name].topic}-{index} from {start} to {end}"
            for (name, index), (start, end) in ranges.items()
        ]
        offsets = f"; it had read offsets of {', '.join(described[:8])}" if described else ""
        return f"Pipeline {self.spec.name!r} wrote no output for this micro-batch{offsets}."

    def _upstream_clause(self) -> str:
        """Return a message clause that names the upstream pipelines whose watermarks keep windows open, or ""."""
        readers = [reader for reader in self.watermark_readers.values() if reader.upstream.has_time]
        names = ", ".join(sorted({repr(name) for reader in readers for name in reader.upstream.writers}))
        return f"; the windows wait for the watermarks of pipeline {names}" if names else ""

    def _awaits_idle_timeout(self, has_moved: bool) -> bool:
        """Return whether open windows are only waiting for a partition without new rows to become idle."""
        tracker = self.idle_tracker
        if tracker is None or not self.windows.waiting:
            return False
        if not (silent := tracker.silent_partitions(self.upstream_status)):
            return False

        # Skip partitions that received rows after the run started. Those are left for the next run, so the partition
        # never becomes idle.
        silent = [key for key in silent if self.windows.buffers[key].next_offset >= self.known_ends[key]]
        if awaited := [key for key in silent if key not in tracker.idle_partitions]:
            name, partition = awaited[0]
            source = f"{self.spec.rows[name].topic}-{partition}"
            message = f"is waiting {tracker.timeout:g} s (idle=) for rows from {source}, which keeps windows open"
            self.reporter.log_once("silent", message)
        return bool(awaited) or has_moved

    def _quiet_time(self) -> int | None:
        """Return the event time reached by wall-clock advancement, or `None` unless the pipeline is fully idle."""
        if self.idle_tracker is None or (wall := self.idle_tracker.wall_time) is None or self.windows.waiting:
            return None
        return max(self.windows.watermark, min(self.windows.closable_end(name, wall) for name in self.spec.rows))

    def _publish_idle_watermark(self) -> None:
        """Publish a watermark once per `idle` interval while idle, so downstream pipelines can close their windows."""
        if self.idle_tracker is None or not self.outputs.marks:
            return
        is_due = self.context.now() >= self.committed_at + max(PERIODIC_INTERVAL, self.idle_tracker.timeout)
        is_new = self.idle_tracker.wall_time != self.published_wall_time or self.idle_tracker.wall_time == NEVER
        if is_due and is_new and self._quiet_time() is not None:
            self._commit([], [])

    def _finish(self) -> None:
        windows = self.windows
        if self.until == "end":
            earlier_progress = self._partition_progress()
            closing_clocks = {name: windows.closing_clock(name) for name in self.spec.rows}
            for key in windows.buffers:
                windows.move([key], closing_clocks[key[0]])
            self._commit_ready_calls([], self._partition_progress() != earlier_progress, self._failure_note({}))
            self.reporter.report(waits_for=None)
        elif any(mark.quiet != self._quiet_time() for mark in self.outputs.marks.values()):
            self._commit([], [])

        if waiting := windows.waiting:
            message = (
                f'has {waiting:,} rows waiting in open windows{self._upstream_clause()}: run(until="end") closes them'
            )
            LOG.log(logging.INFO if self.origin is None else logging.WARNING, "pipeline %r %s", self.spec.name, message)
        self.writer.settle_all()

    def _commit(self, results: list[tuple[str, pa.Table]], rejected: list[pa.Table]) -> None:
        checkpoint = self._checkpoint()
        offsets = self._group_offsets()

        marks = self.outputs.marks
        quiet = self._quiet_time()
        for mark in marks.values():
            mark.time = self.windows.watermark
            mark.quiet = quiet
        self.committed_at = self.context.now()
        self.published_wall_time = self.idle_tracker.wall_time if self.idle_tracker else None

        self._check_state_topic()
        changes = [change for changelog in self.changelogs.values() for change in changelog.changes()]
        self.writer.write_micro_batch(results, rejected, checkpoint, offsets, marks, changes)
        self._report_commit(results, rejected)

    def _checkpoint(self) -> PipelineState:
        return {
            "run": self.context.run_id,
            "settings": self.spec.settings(),
            "times": self.spec.times(),
            "inputs": {name: reader.state() for name, reader in self.readers.items()},
            "windows": self.windows.state(),
            "ranks": self.merge.state(),
            "origin": self.origin,
            "checked": self.batching_check.state(),
            "keys": self.key_forms,
            "changelogs": {topic: changelog.state() for topic, changelog in self.changelogs.items()},
        }

    def _group_offsets(self) -> dict[tuple[str, int], int]:
        """Return the offset up to which every input has read each topic partition."""
        offsets: dict[tuple[str, int], int] = {}
        for (name, partition), buffer in self.windows.buffers.items():
            key = (self.spec.rows[name].topic, partition)
            read_to = max(buffer.next_offset, buffer.checked_offset)
            offsets[key] = min(read_to, offsets.get(key, read_to))
        return offsets

    def _report_commit(self, results: list[tuple[str, pa.Table]], rejected: list[pa.Table]) -> None:
        reporter = self.reporter
        windows = self.windows
        if results:
            reporter.newest = newest_rows(results[-1][1])

        status = reporter.status
        reporter.report(
            read=status.read + windows.rows_read,
            used=status.used + windows.rows_used,
            written=status.written + sum(table.num_rows for _, table in results),
            rejected=status.rejected + sum(table.num_rows for table in rejected),
            waiting=windows.waiting,
            closed=None if windows.closed is None else windows.closed + self.spec.overlap,
        )
        windows.rows_read = windows.rows_used = 0

        for table in rejected:
            self._log_rejections(table)

    def _log_rejections(self, rows: pa.Table) -> None:
        """Log the first rejected row for each input and reason."""
        kinds = pc.list_element(pc.split_pattern(rows["reason"], ":", max_splits=1), integer(0))
        for kind in pc.unique(kinds).to_pylist():
            index = pc.index(kinds, text(kind).cast(kinds.type)).as_py()
            name, topic, partition, offset, reason = (column[index].as_py() for column in rows.columns[:5])
            message = f"rejected the record at offset {offset} of {topic}-{partition} ({reason})"
            message += f": rejected records are written to {self.spec.rejected_topic}"
            if kind.startswith(LATE) and name in self.watermark_readers:
                message += self.watermark_readers[name].upstream.cause_of_late_rows()
            self.reporter.log_once(f"{name} {kind}", message)
