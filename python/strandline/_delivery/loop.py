"""The micro-batch loop of exports and sinks. It decides when to write, and a feed decides what to write."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

from strandline._base.clock import monotonic
from strandline._input.batch import read_all
from strandline._input.keys import record_keys
from strandline._jobs import topics
from strandline._jobs.key_order import KeyOrder
from strandline._jobs.pace import MicroBatchPace

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline._base.partitions import Partition
    from strandline._delivery.target import TableTarget, TopicTarget
    from strandline._jobs.arrivals import Arrivals
    from strandline._jobs.key_order import RecordKeys
    from strandline._jobs.runner import BaseRunner
    from strandline._jobs.topics import Ranges
    from strandline._sql.table_source import TableSource
    from strandline._sql.table_version import TableVersion

# Polling intervals of a waiting job, in seconds: first for `catch_up`, then for backlog size and takeovers.
_TICK = 0.1
_KEEP_ALIVE_INTERVAL = 1.0


class TopicFeed:
    """Writes the unread records of a topic."""

    def __init__(
        self, runner: BaseRunner[Any], target: TopicTarget, key: list[str], stop_offsets: dict[int, int]
    ) -> None:
        """Resume the target. The first attempt of a run with `until` fills in `stop_offsets`."""
        self.target = target
        self._runner = runner
        self._key = key
        self._stop_offsets = stop_offsets
        self._checkpoint = target.resume()
        self._cursor = target.cursor
        self._key_order = KeyOrder(self._cursor, self._checkpoint.first_offsets or {}, self._read_keys)
        # The topic's end offsets at the last poll, and the Unix time of that poll.
        self._ends: dict[int, int] = {}
        self._polled_at = 0.0

    def poll(self) -> bool:
        """Look up the topic's end offsets, and return whether there is anything to write."""
        is_first_poll = not self._polled_at
        self._polled_at = time.time()
        self._ends = self._cursor.checked_log().positions
        if is_first_poll:
            # The run counts as started only after the log has passed its checks.
            self._runner.note_begun()
        if self._runner.until is not None and not self._stop_offsets:
            self._stop_offsets.update(self._ends)

        has_unread = bool(self._cursor.unread(self._ends))
        if not has_unread:
            self._checkpoint = self._checkpoint._replace(unread_since=self._polled_at)
        return has_unread

    def is_due(self) -> bool:
        """Return whether to write without waiting any longer for `every`."""
        return self.target.is_full()

    def seen_ends(self) -> dict[Partition, int]:
        """Return the offsets after which a record is new."""
        return {(self._checkpoint.topic, partition): end for partition, end in self._ends.items()}

    def write(self) -> None:
        """Write micro-batches up to the stop offsets, or else the end offsets of the last poll."""
        cursor = self._cursor
        limits = self._stop_offsets or self._ends

        def unread_before(log_ends: dict[int, int]) -> Ranges:
            return cursor.unread({index: min(end, limits.get(index, 0)) for index, end in log_ends.items()})

        visible_ends = self._ends
        while cursor.unread(limits):
            if unread := unread_before(visible_ends):
                self._write_micro_batch(unread)
                self._runner.note_success()
            elif unread_before(topics.ends(cursor.topic)):
                # On a broker that has just started, some committed records may not be visible yet.
                self._runner.pause(_TICK)
            else:
                return

            if cursor.unread(limits):
                self._runner.pause(0)
                visible_ends = cursor.checked_log().positions

    def _write_micro_batch(self, unread: Ranges) -> None:
        cursor = self._cursor
        batch = self.target.read(unread)
        if self._key and batch.possible_gaps:
            cursor.check_tombstones(batch.possible_gaps, self._checkpoint.unread_since)
        if self._key and batch.rows.num_rows and self._key_order.is_needed:
            batch = batch.without(self._key_order.outdated_mask(record_keys(batch.rows, self._key)))

        offsets = cursor.positions | batch.ends
        checkpoint = self._checkpoint._replace(offsets=offsets, epochs=cursor.epochs_to_save(offsets))
        # Once the polled end offsets are reached, all unread records are newer than the poll.
        if all(offsets.get(partition, 0) >= end for partition, end in self._ends.items()):
            checkpoint = checkpoint._replace(unread_since=self._polled_at)

        self.target.write(batch, checkpoint)
        self._checkpoint = checkpoint
        cursor.positions = offsets

    def _read_keys(self, ranges: Ranges) -> Iterator[RecordKeys]:
        for batch in read_all(self.target.read_keys, ranges):
            if batch.rows.num_rows:
                yield record_keys(batch.rows, self._key)

    def lag(self) -> int:
        """Return the number of records that have arrived since the last poll."""
        return self._cursor.records(self._cursor.unread(self._cursor.checked_log().positions)).count()


class TableFeed:
    """Writes each new version of a view or captured table."""

    def __init__(self, runner: BaseRunner[Any], target: TableTarget, source: TableSource) -> None:
        """Create the feed without sending a request."""
        self.target = target
        self._runner = runner
        self._source = source
        self._version: TableVersion
        self._written_version: TableVersion | None = None

    def poll(self) -> bool:
        """Look up the current version, and return whether the target lacks it."""
        self._version = self._source.await_current()
        is_written = self._version.is_same(self._written_version)
        if is_written:
            self._source.note_written(self._version)
        return not is_written

    def is_due(self) -> bool:
        """Return whether to write without waiting for `every`, as an attempt does for its first version."""
        return self._written_version is None

    def seen_ends(self) -> dict[Partition, int]:
        """Return the offsets after which a record may be a new checkpoint of the upstream job."""
        return self._source.seen_ends

    def write(self) -> None:
        """Bring the target up to the version of the last poll."""
        version = self._version
        bookmark = self.target.resume(version)
        self.target.write(version, version.changes_since(bookmark))

        self._written_version = version
        self._runner.note_success()
        self._source.note_written(version)

    def lag(self) -> int:
        """Return the lag after a write, which always includes a whole version."""
        return 0


class Loop:
    """The loop of one attempt."""

    def __init__(self, runner: BaseRunner[Any], arrivals: Arrivals, every: float) -> None:
        """Create the loop. A change waits up to `every` seconds before it is written."""
        self._runner = runner
        self._arrivals = arrivals
        self._every = every
        self._keep_alive_at = 0.0

    def run(self, feed: TopicFeed | TableFeed) -> None:
        """Write micro-batches until the run is stopped, or has reached `until`."""
        runner = self._runner
        if runner.until is not None:
            feed.poll()
            feed.write()
            runner.report(lag=feed.lag())
            return

        pace = MicroBatchPace()
        while True:
            started_at = monotonic()
            has_changes = feed.poll()
            if has_changes and self._every and not feed.is_due():
                self._await_interval(feed)
                # Poll again, so that the micro-batch includes the changes that were made during the interval.
                started_at = monotonic()
                has_changes = feed.poll()

            if has_changes:
                feed.write()
                pace.note_micro_batch(started_at, monotonic())
            else:
                runner.note_success()
                self._keep_alive(feed)

            # Pause between micro-batches to limit CPU usage. Otherwise, wait for new records.
            if seconds := pace.rest(monotonic()):
                runner.pause(seconds)
            else:
                self._arrivals.wait(feed.seen_ends())

    def _keep_alive(self, feed: TopicFeed | TableFeed) -> bool:
        """Check for a takeover if that is due, and return whether it was."""
        if monotonic() < self._keep_alive_at:
            return False
        feed.target.keep_alive()
        self._keep_alive_at = monotonic() + _KEEP_ALIVE_INTERVAL
        return True

    def _await_interval(self, feed: TopicFeed | TableFeed) -> None:
        """Wait for `every`, unless the micro-batch is full or `catch_up` is waiting."""
        due = monotonic() + self._every
        while (remaining := due - monotonic()) > 0 and not self._runner.is_catching_up:
            if self._keep_alive(feed) and feed.is_due():
                return
            self._runner.pause_while_idle(min(_TICK, remaining))
