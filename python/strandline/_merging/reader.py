"""Reads streams for a merge in event time order: backpressure, idle partitions, commit limits and pacing."""

from __future__ import annotations

import logging
import warnings
from contextlib import suppress
from dataclasses import dataclass, field
from numbers import Real
from threading import get_ident
from time import sleep
from typing import TYPE_CHECKING, NamedTuple

from strandline._base.clock import monotonic
from strandline._base.times import NANOS
from strandline._merging.columns import by_partition, position_columns
from strandline._merging.order import EventTimeOrder, PartitionId
from strandline.errors import ClosedError, InvalidRequestError, KafkaError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    import pyarrow as pa

    from strandline._merging.order import Release
    from strandline._strandline import NativeStream

    # Waits up to a timeout for a batch from any of the streams with these indexes.
    _Read = Callable[[list[int], float], tuple[int, pa.RecordBatch] | None]

LOG = logging.getLogger("strandline")
# The time between commits while buffered rows are yielded, in seconds. Each read commits too.
COMMIT_INTERVAL = 1.0
# Finding the offsets sorts the buffered rows, so the next commit waits at least this multiple of that time.
_COMMIT_PAUSE_FACTOR = 20
# A partition that is ahead of the slowest one is paused once it has buffered its share of this many bytes.
READ_AHEAD_BYTES = 128 << 20
# The limit for all buffered rows, which equals a pipeline's default.
MEMORY_LIMIT = 2 << 30
# The longest wait, in seconds, before checking for idle partitions and closed streams.
_POLL = 0.05
# The polling time, in seconds, after which a stream without rows is read alone.
_MAX_UNREAD = 1.0


@dataclass(frozen=True)
class MergeOptions:
    """The arguments of `merge`. Durations are in seconds."""

    time: str
    unit: str | None
    lateness: float | None
    idle: float | None
    pace: float | None

    def __post_init__(self) -> None:
        """Reject invalid arguments."""
        if not isinstance(self.time, str):
            raise TypeError(f"time is {self.time!r}: it must be the name of a column that every stream has")
        if self.unit not in (None, *NANOS):
            raise ValueError(f'unit is {self.unit!r}: it must be "s", "ms", "us" or "ns"')
        if self.pace is not None and not (isinstance(self.pace, Real) and self.pace > 0):
            raise ValueError(f"pace is {self.pace!r}: it must be a positive number, such as 60 for a minute per second")


@dataclass
class _Input:
    """One of the merged streams."""

    native: NativeStream
    # The end offsets, if the stream is bounded.
    ends: dict[int, int] | None
    # The offsets up to which all rows have been buffered. The stream is further if adding a batch has failed.
    positions: dict[int, int]
    # The partitions that the stream's group has assigned, once it has.
    assigned: set[int] | None = None
    # The partitions that the merge has paused.
    paused: set[int] = field(default_factory=set)
    # The polling time at which the stream last returned rows, or was read alone.
    read_at: float = 0.0
    has_ended: bool = False
    # Set if the user has closed the stream while the merge held some of its rows.
    final_positions: dict[int, int] | None = None
    late_count: int = 0

    @property
    def is_joining(self) -> bool:
        """Whether the stream is waiting for its group's first assignment."""
        return self.native.group_id is not None and self.assigned is None and not self.has_ended

    def open_partitions(self) -> list[int]:
        """Return the partitions that may return more rows."""
        if self.has_ended:
            return []
        partitions = list(self.assigned or self.positions)
        if self.ends is None:
            return partitions
        return [number for number in partitions if self.positions.get(number, 0) < self.ends.get(number, 0)]


class _YieldedBatch(NamedTuple):
    """The batch that the caller is processing."""

    release: Release
    row_count: int
    thread_id: int


class OrderedMerge:
    """One merge in event time order. It controls its streams from the first read until `stop`."""

    def __init__(self, streams: list[NativeStream], read: _Read, options: MergeOptions) -> None:
        """Check that the streams can be merged, without reading them."""
        for stream in streams:
            position_columns(stream)
            if options.lateness is None and stream.ends is None:
                problem = f"the stream of topic {stream.topic!r} has no end, so merge cannot tell when a row is next"
                advice = (
                    'set lateness= to how far out of order rows can arrive, such as lateness="5s" ("0s" if they are '
                    'always in order), or create the stream with end="latest"'
                )
                raise ValueError(f"{problem}: {advice}")

        self._streams = streams
        self._inputs: list[_Input] = []
        self._read = read
        self._options = options
        self._order = EventTimeOrder(None if options.lateness is None else round(options.lateness * 1e9))
        self._is_stopped = False
        self._has_groups = any(stream.group_id is not None for stream in streams)
        self._current_batch: _YieldedBatch | None = None
        self._next_commit_at = 0.0

        # The seconds spent waiting for rows. Time that the caller spends on a batch makes no partition idle.
        self._polled_seconds = 0.0
        # The value of `_polled_seconds` at each partition's last row.
        self._last_row_at: dict[PartitionId, float] = {}
        # The event time and the monotonic time of the first row of a paced merge.
        self._pace_origin: tuple[int, float] | None = None

    @property
    def has_read_rows(self) -> bool:
        """Whether any stream has returned rows."""
        return bool(self._last_row_at)

    def batches(self) -> Iterator[tuple[int, pa.RecordBatch]]:
        """Yield each stream's index with its next rows, until all streams have ended or are closed."""
        self._inputs = [_Input(stream, stream.ends, stream.positions) for stream in self._streams]
        read_order = list(range(len(self._inputs)))
        while read_order:
            self._read_next(read_order)
            is_joining = any(source.is_joining for source in self._inputs)
            self._poll_ended_members(min_interval=0 if is_joining else _MAX_UNREAD)
            # Rotate the streams, so that a busy one cannot starve the others.
            read_order = [index for index in [*read_order[1:], read_order[0]] if not self._inputs[index].has_ended]

            yield from self._ready_batches()
            self._check_memory()
        self._finish()

    def _read_next(self, read_order: list[int]) -> None:
        """Wait briefly for a batch, and buffer its rows."""
        self.limit_commits()
        started_at = monotonic()
        # A stream reports that it has passed offsets without rows only if its own read returns, which a busier stream
        # can prevent.
        first = self._inputs[read_order[0]]
        if first.read_at + _MAX_UNREAD < self._polled_seconds:
            first.read_at = self._polled_seconds
            read_order = read_order[:1]
        try:
            found = self._read(read_order, _POLL)
        except ClosedError:
            # Any closure other than the user's, such as the client's, is an error.
            if not any(self._streams[index].closed[0] for index in read_order):
                raise
            found = None
        self._polled_seconds += monotonic() - started_at
        self.check_not_stopped()

        if found is not None:
            self._add(*found)
        for source in (self._inputs[index] for index in read_order):
            self._check_assignment(source)
            source.positions = source.native.positions
            source.has_ended = source.native.is_at_end or source.native.closed[0]

    def _poll_ended_members(self, *, min_interval: float) -> None:
        """Read the group members that are at their end, so that they commit, and do not hold up a rebalance."""
        for index, source in enumerate(self._inputs):
            is_member = source.native.group_id is not None and not source.native.closed[0]
            if source.has_ended and is_member and source.read_at + min_interval <= self._polled_seconds:
                source.read_at = self._polled_seconds
                self.limit_commits()
                # A rebalance can make the stream repeat rows, which have all been buffered before.
                while self._read([index], _POLL) is not None:
                    pass
                self._check_assignment(source)

    def _add(self, index: int, batch: pa.RecordBatch) -> None:
        source = self._inputs[index]
        source.read_at = self._polled_seconds
        for partition, timed in by_partition(source.native, batch, self._options.time, self._options.unit):
            partition_id = PartitionId(index, partition)
            self._last_row_at[partition_id] = self._polled_seconds
            late_offsets = self._order.add(partition_id, timed)

            if len(late_offsets) and not source.late_count:
                record = f"the record at offset {late_offsets[0]} of {source.native.topic}-{partition}"
                advice = "to include such rows, increase lateness, or idle if their partition had been silent"
                warnings.warn(f"merge skips late rows, starting with {record}: {advice}", stacklevel=1)
            source.late_count += len(late_offsets)

    def _check_assignment(self, source: _Input) -> None:
        """Raise if a group has moved partitions, because their rows can no longer be yielded in order."""
        if source.native.group_id is None or source.native.closed[1]:
            return
        # The assignment is empty during a rebalance.
        if not (assigned := {name.partition for name in source.native.assignment() or []}):
            return

        if source.assigned not in (None, assigned) and self.has_read_rows:
            problem = f"group {source.native.group_id!r} has reassigned the partitions of {source.native.topic!r}"
            advice = "call merge again to continue with the new partitions, and give each merge its own group"
            raise InvalidRequestError(f"{problem} during a merge in event time order: {advice}")
        source.assigned = assigned

    def _ready_batches(self) -> Iterator[tuple[int, pa.RecordBatch]]:
        """Yield the buffered rows that no unread row precedes."""
        open_partitions = [
            PartitionId(index, number)
            for index, source in enumerate(self._inputs)
            for number in source.open_partitions()
        ]
        active = {*open_partitions} - self._idle_partitions(open_partitions)
        silence = self._polled_seconds - max(self._last_row_at.values(), default=0.0)
        release = self._order.release(active, round(silence * 1e9) if open_partitions else None)
        self._pause_leaders(open_partitions, active)
        if release is None:
            return

        pace = self._options.pace
        self._next_commit_at = monotonic() + COMMIT_INTERVAL
        for index, rows, time in release.batches(splits_times=pace is not None):
            if pace is not None:
                self._wait_until_due(index, time, pace)
            is_closed_by_user, _ = self._streams[index].closed
            if is_closed_by_user:
                self._note_final_positions(index)
            release.yielded_count += len(rows)
            if is_closed_by_user:
                continue

            if not self._has_groups:
                yield index, rows
                self.check_not_stopped()
                continue

            self._current_batch = _YieldedBatch(release, len(rows), get_ident())
            yield index, rows
            self._current_batch = None
            self._note_poll()
            self.check_not_stopped()
            if monotonic() >= self._next_commit_at:
                self._commit()

    def _note_poll(self) -> None:
        """Tell the streams that the caller has dropped the last batch, which matters if its transaction aborted."""
        if self._is_rewound():
            self.stop()
            return
        for stream in self._streams:
            with suppress(ClosedError):
                stream.note_poll()

    def _is_rewound(self) -> bool:
        """Return whether `send_offsets` has moved a stream back to the rows of an aborted transaction."""
        with suppress(ClosedError):
            return any(not stream.closed[1] and stream.is_rewound() for stream in self._streams)
        return False

    def _commit(self) -> None:
        """Commit the yielded rows of the streams that commit automatically."""
        started_at = monotonic()
        self.limit_commits()
        pause = max(COMMIT_INTERVAL, _COMMIT_PAUSE_FACTOR * (monotonic() - started_at))

        for stream in self._streams:
            with suppress(ClosedError):
                stream.commit_if_automatic()
        self._next_commit_at = monotonic() + pause

    def commit_finished_batches(self) -> None:
        """Commit all batches but the last, which the caller may have left unfinished, before the merge ends."""
        batch = self._current_batch
        # Only the thread that iterates knows that the merge is not running.
        if batch is None or batch.thread_id != get_ident() or self._is_stopped:
            return

        batch.release.yielded_count -= batch.row_count
        try:
            self._commit()
        except KafkaError as error:
            LOG.warning("merge could not commit its last offsets, so the next run repeats rows: %s", error)
        finally:
            # After an exception, the streams return to the failed batch.
            if not any(stream.is_interrupted() for stream in self._streams):
                batch.release.yielded_count += batch.row_count

    def check_not_stopped(self) -> None:
        """Raise if the caller or a rebalance callback has taken back a stream."""
        if self._is_stopped:
            problem = "this merge has ended, because one of its streams was read or moved separately"
            raise InvalidRequestError(f"{problem}: call merge again to continue")

    def _note_final_positions(self, index: int) -> None:
        """Remember the positions of a closed stream, before its buffered rows are discarded."""
        source = self._inputs[index]
        if source.final_positions is None:
            source.final_positions = self.positions()[index]

    def _idle_partitions(self, partitions: list[PartitionId]) -> set[PartitionId]:
        """Return the partitions of unbounded streams that are fully read, and have had no row for `idle` seconds."""
        idle = self._options.idle
        if idle is None:
            return set()

        silent = [
            partition_id
            for partition_id in partitions
            if self._polled_seconds - self._last_row_at.get(partition_id, 0.0) >= idle
        ]
        drained = set()
        for index in {index for index, _ in silent if self._inputs[index].ends is None}:
            source = self._inputs[index]
            # Another thread may close the stream, which the next read notices.
            with suppress(ClosedError):
                ends = source.native.end_offsets()
                drained |= {(index, number) for number, end in ends.items() if source.positions.get(number, 0) >= end}
        return {partition_id for partition_id in silent if partition_id in drained}

    def _pause_leaders(self, partitions: list[PartitionId], active: set[PartitionId]) -> None:
        """Pause the partitions that are far ahead of the slowest one, and resume the others."""
        if self._options.lateness is None:
            return
        slowest_clock = min(map(self._order.clock, active), default=None)

        leaders: list[set[int]] = [set() for _ in self._inputs]
        for partition_id in partitions:
            index, number = partition_id
            share = READ_AHEAD_BYTES // len(partitions)
            # Pausing discards prefetched records, so resume only once half of the share is free.
            limit = share // 2 if number in self._inputs[index].paused else share
            is_ahead = slowest_clock is not None and self._order.clock(partition_id) > slowest_clock
            if is_ahead and self._order.held_bytes(partition_id) > limit:
                leaders[index].add(number)

        for source, numbers in zip(self._inputs, leaders, strict=True):
            _set_paused(source, numbers)

    def _wait_until_due(self, index: int, time: int, pace: float) -> None:
        """Sleep until a row with this event time is due, or until its stream is closed."""
        if self._pace_origin is None:
            self._pace_origin = (time, monotonic())
        first_time, started_at = self._pace_origin

        due_at = started_at + (time - first_time) / 1e9 / pace
        stream = self._streams[index]
        while (remaining := due_at - monotonic()) > 0 and not stream.closed[0]:
            if stream.closed[1]:
                raise ClosedError(f"the stream of topic {stream.topic!r} was closed with its client")
            sleep(min(remaining, _POLL))

    def _check_memory(self) -> None:
        if (held := self._order.held_bytes()) > MEMORY_LIMIT:
            advice = "lower lateness, or merge a shorter range"
            if self._options.lateness is None:
                advice = "without lateness=, it reads all rows first, so set lateness= to how far out of order they are"
            raise MemoryError(
                f"merge has buffered {held:,} bytes, which exceeds its limit of {MEMORY_LIMIT:,}: {advice}"
            )

    def _finish(self) -> None:
        self._poll_ended_members(min_interval=0)
        for source in self._inputs:
            if source.late_count > 1:
                message = f"merge has skipped {source.late_count:,} late rows of topic {source.native.topic!r}"
                warnings.warn(message, stacklevel=1)

    def positions(self) -> list[dict[int, int]]:
        """Return the offsets of each stream before which all rows have been yielded."""
        positions = [dict(source.positions) for source in self._inputs]
        for (index, partition), offset in self._order.first_unyielded().items():
            positions[index][partition] = offset
        return [source.final_positions or offsets for source, offsets in zip(self._inputs, positions, strict=True)]

    def positions_of(self, stream: NativeStream) -> dict[int, int]:
        """Return one stream's entry of `positions`."""
        return self.positions()[self._streams.index(stream)]

    def controls(self, stream: NativeStream) -> bool:
        """Return whether a stream's own positions may be ahead of the rows that have been yielded."""
        return not self._is_stopped or stream.closed[1]

    def limit_commits(self) -> None:
        """Keep all commits from covering a row that has not been yielded."""
        if self._is_stopped or not self._has_groups:
            return
        for stream, positions in zip(self._streams, self.positions(), strict=True):
            with suppress(ClosedError):
                stream.limit_commits(positions)

    def stop(self) -> None:
        """Move the streams back to their first rows that have not been yielded, so that other reads lose none."""
        if self._is_stopped:
            return
        self._is_stopped = True
        is_rewound = self._is_rewound()

        for source, positions in zip(self._inputs, self.positions(), strict=False):
            with suppress(ClosedError):
                _set_paused(source, set())
                if is_rewound and source.native.group_id is not None:
                    # The aborted rows may belong to any of the streams.
                    source.native.rewind_uncommitted()
                read_to = source.native.positions
                assigned = {name.partition for name in source.native.assignment() or []}
                behind = {number: offset for number, offset in positions.items() if offset < read_to.get(number, 0)}
                source.native.seek({number: offset for number, offset in behind.items() if number in assigned})
                # A revoked partition cannot be moved back, but the stream may still commit it.
                source.native.limit_commits({number: behind[number] for number in behind.keys() - assigned})


def _set_paused(source: _Input, numbers: set[int]) -> None:
    """Make `numbers` the partitions that the merge has paused. Partitions that the user paused stay paused."""
    if numbers == source.paused:
        return
    with suppress(ClosedError):
        assigned = {name.partition for name in source.native.assignment() or []}
        newly_paused = (numbers & assigned) - {*source.native.paused()}
        source.native.set_paused(sorted(newly_paused), paused=True)
        source.native.set_paused(sorted((source.paused - numbers) & assigned), paused=False)
        source.paused = (source.paused & numbers) | newly_paused
