"""Keeps a query input in sync with its topic, falling back to a full reload when in doubt.

An input stores only the columns that the query uses. A keyed input reads keys first and then decodes only the current
records, so that superseded records affect neither its types nor its errors.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING

import pyarrow as pa

from strandline import errors
from strandline._base.clock import monotonic
from strandline._input.batch import DELETED, OFFSET, PARTITION, POSITIONS, TIMESTAMP
from strandline._input.keys import first_keyless
from strandline._jobs.epochs import LeaderEpochs
from strandline._jobs.origins import topic_id
from strandline._sql.tables import quoted
from strandline.scan import Scan, _latest as latest
from strandline.scan._arrays import without_views
from strandline.scan._index import RowIndex
from strandline.scan._selection import selected
from strandline.view._sources import JobSource, Outgrown
from strandline.view._streamed_rows import StreamedRows
from strandline.view._table_rows import RowsTooLarge, TableRows

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from strandline._jobs.topics import Ranges
    from strandline._strandline import NativeScan
    from strandline.scan._index import Commit
    from strandline.view._database import Database
    from strandline.view._sources import Source
    from strandline.view._storage import InputRows

# New batches are stored together until they reach this size, because each partition yields its own small batch.
_APPEND_BYTES = 1 << 20
# Up to this many deleted keys never trigger a reload.
_TOLERATED_TOMBSTONES = 1_000_000
# The pause before types are inferred again, as a multiple of the duration of the last load.
_REINFERENCE_REST = 19


class Input(ABC):
    """An input of a query."""

    def __init__(self, database: Database, source: Source, pause: Callable[[float], object]) -> None:
        """Create an input without loading it. `pause` is called between batches, and may raise to cancel a load."""
        self.source = source
        self.rows: InputRows = TableRows(database, pause)
        self.schema = pa.schema([])
        # Whether the next load must prepare for incremental refreshes.
        self.may_be_grouped = False
        # The offsets that the rows reflect, and the ID of their topic, which is `None` until the input is loaded.
        self.ranges: Ranges = {}
        self._topic_id: str | None = None
        # The outcome of the last update.
        self.has_changed = False
        self.was_loaded = False
        self.read_count = 0
        # The decoding error that forced the last reload, if one did.
        self.decoding_error: str | None = None
        # Whether an inferred column has become text. Removing the offending rows can restore its type.
        self.has_degraded_types = False
        self._has_lost_rows = False
        self._next_reinference_at = 0.0
        self._database = database
        self._pause = pause
        self._log_ranges: Ranges = {}
        self._epochs = LeaderEpochs(source.topic)

    def has_news(self, log: NativeScan) -> bool:
        """Return whether the log has changed since the last update."""
        scan = Scan(log)
        return self._must_load(scan) or scan._ranges != self._log_ranges or self._is_reinference_due()

    def invalidate(self) -> None:
        """Make the next update reload the input."""
        self._topic_id = None

    def _is_reinference_due(self) -> bool:
        return self.has_degraded_types and self._has_lost_rows and monotonic() >= self._next_reinference_at

    def _note_removed(self, count: int) -> None:
        if count:
            self.has_changed = self._has_lost_rows = True

    def _must_load(self, log: Scan) -> bool:
        if topic_id(log) != self._topic_id:
            return True
        if isinstance(self.source, JobSource) and self.source.has_other_columns:
            return True

        ranges = log.ranges
        read_ends = {partition: end for partition, (_, end) in self._log_ranges.items()}
        is_truncated = any(ranges.get(partition, (0, 0))[1] < end for partition, end in read_ends.items())
        return is_truncated or bool(self._epochs.find_lost(log._ranges, read_ends))

    def update(self, log: NativeScan, wanted: Collection[str] | None, *, must_load: bool = False) -> None:
        """Catch up with the log, keeping the `wanted` columns.

        New records are applied incrementally if possible. Otherwise, or with `must_load`, the whole input is reloaded.
        """
        self.has_changed = False
        records, since = self.source.since_start(log)
        can_advance = not must_load and not self._must_load(Scan(log))
        has_advanced = can_advance and self._try_advance(records, since)
        self.was_loaded = not has_advanced or self._is_reinference_due()

        if self.was_loaded:
            started_at = monotonic()
            # Mark the input as not loaded, so that the next update starts over if this load fails.
            self._topic_id = None
            self._epochs = LeaderEpochs(self.source.topic)
            self._epochs.find_lost(Scan(log)._ranges, log.positions)
            self._load(records, wanted, searches_all_records=must_load)
            self.has_changed = True
            self._has_lost_rows = False
            self._next_reinference_at = monotonic() + _REINFERENCE_REST * (monotonic() - started_at)

        self._topic_id = topic_id(Scan(log))
        self._log_ranges = Scan(log)._ranges
        self.ranges = Scan(records)._ranges

    def _try_advance(self, records: NativeScan, since: int | None) -> bool:
        """Apply the new records. Return `False` if the input must be reloaded instead."""
        self.decoding_error = None

        new_ranges = []
        moved_starts = {}
        for partition, first, end in records.ranges:
            known_first, known_end = self.ranges.get(partition, (first, first))
            if first < known_first:
                # The range starts before the loaded rows, which cannot be fixed by appending.
                return False
            if first > known_first:
                moved_starts[partition] = first
            if max(first, known_end) < end:
                new_ranges.append((partition, known_end, end))

        # `since` is a start time, which can expire rows even if no offset has changed.
        if not new_ranges and not moved_starts and since is None:
            return True

        self.rows.compact(keep_tombstones=len(records.ranges) > 1)
        try:
            self._advance(records, records.within(new_ranges), moved_starts, since)
        except errors.InvalidRecordError as error:
            self.decoding_error = str(error)
            return False
        # The rows are too large for a DuckDB table, so reload them into a file that is streamed to DuckDB.
        except RowsTooLarge:
            self._start_streaming()
            return False
        except Outgrown, errors.OffsetOutOfRangeError:
            return False
        return True

    @abstractmethod
    def _load(self, records: NativeScan, wanted: Collection[str] | None, *, searches_all_records: bool) -> None:
        """Replace all rows. With `searches_all_records`, search every record for fields instead of a sample."""

    @abstractmethod
    def _advance(self, records: NativeScan, new: NativeScan, starts: dict[int, int], since: int | None) -> None:
        """Apply the `new` records, and remove the rows before the offsets in `starts` or the timestamp `since`."""

    def _store_rows(self, records: NativeScan, wanted: Collection[str] | None, *, searches_all_records: bool) -> None:
        """Store one row per record, with types that can represent all of them."""
        self.source.choose_columns(records, wanted)
        if searches_all_records:
            self.source.widen(records)
        try:
            self._create_storage(records)
        except Outgrown:
            self.source.widen(records)
            self._create_storage(records)

    def _create_storage(self, records: NativeScan) -> None:
        try:
            self._replace_rows(records)
        except RowsTooLarge:
            self._start_streaming()
            self._replace_rows(records)

    def _start_streaming(self) -> None:
        """Switch to the storage for large rows for the rest of the run. The rows must be loaded again."""
        table_rows = self.rows
        assert isinstance(table_rows, TableRows)
        table_rows.drop()

        self.rows = StreamedRows(self._database, self._pause)
        self.rows.index = table_rows.index

    def _replace_rows(self, records: NativeScan) -> None:
        empty = self.source.empty()
        self.schema = empty.schema
        index = self.rows.index if self.source.is_keyed else RowIndex()
        self.rows.create(index, without_views(empty), self.source.select_list(), can_gather=self.may_be_grouped)
        self._append(records)

    def _append(self, records: NativeScan) -> None:
        """Decode records and append their rows, in chunks of about `_APPEND_BYTES`."""
        count = 0
        pending = []
        pending_bytes = 0
        for batch in self.source.rows(records):
            count += batch.num_rows
            pending.append(batch)
            pending_bytes += batch.get_total_buffer_size()
            if pending_bytes >= _APPEND_BYTES:
                self.rows.append(pa.Table.from_batches(pending))
                pending = []
                pending_bytes = 0

        if pending:
            self.rows.append(pa.Table.from_batches(pending))

        self.has_changed |= count > 0
        # A keyed input has already indexed and counted these records, when it read their keys.
        if not self.source.is_keyed:
            self.rows.index.append(count)
            self.read_count += count

    def query(self, *, gathered: bool = False, condition: str | None = None) -> str:
        """Return the SQL for the input as the user's query sees it: all rows, or only the `gathered` ones."""
        query = self.rows.gathered_sql if gathered else self.rows.table_sql
        if not self.source.is_keyed:
            positions = ", ".join(map(quoted, (PARTITION, OFFSET, TIMESTAMP)))
            query = f"SELECT * EXCLUDE ({positions}) FROM ({query})"

        if condition is not None:
            query = f"FROM ({query}) WHERE {condition}"
        if order := self.source.order_by():
            query = f"FROM ({query}) ORDER BY {order}"
        return query


class AllRecords(Input):
    """An input with one row per record."""

    def _load(self, records: NativeScan, wanted: Collection[str] | None, *, searches_all_records: bool) -> None:
        if self.source.is_compacted():
            topic = self.source.topic.name
            name = topic if topic.isidentifier() else quoted(topic)
            problem = f"topic {topic} is compacted, so its records can disappear without notice"
            raise ValueError(f"{problem}: read it as latest.{name}, or as views.{name} if it is a view")
        self._store_rows(records, wanted, searches_all_records=searches_all_records)

    def _advance(self, records: NativeScan, new: NativeScan, starts: dict[int, int], since: int | None) -> None:
        # Each condition begins with a plain comparison, which lets DuckDB skip most of the table.
        conditions = []
        if since is not None:
            conditions.append(f"{quoted(TIMESTAMP)} < epoch_ms({since}::BIGINT)::TIMESTAMPTZ")
        if starts:
            cases = " ".join(f"WHEN {partition} THEN {start}" for partition, start in starts.items())
            offset = quoted(OFFSET)
            conditions.append(f"{offset} < {max(starts.values())} AND {offset} < CASE {quoted(PARTITION)} {cases} END")

        for condition in conditions:
            self._note_removed(self.rows.remove_where(condition))
        self._append(new)


class LatestRecords(Input):
    """An input with one row per key whose last record is not a tombstone."""

    _loaded_heads = 0

    def _load(self, records: NativeScan, wanted: Collection[str] | None, *, searches_all_records: bool) -> None:
        index = self.rows.index = RowIndex()
        self._read_keys(self.source.snapshot(records))
        self._loaded_heads = index.head_count()
        self._store_rows(_added_records(records, index.commit()), wanted, searches_all_records=searches_all_records)

    def _advance(self, records: NativeScan, new: NativeScan, starts: dict[int, int], since: int | None) -> None:
        """Apply the `new` records to a keyed input, and expire the rows before the offsets in `starts`.

        Raises `Outgrown` if the input must be reloaded instead.
        """
        index = self.rows.index
        # `head_count` is the number of distinct pairs of key and partition, including deleted keys.
        if index.head_count() > 4 * max(self._loaded_heads, len(index)) + _TOLERATED_TOMBSTONES:
            # A reload forgets the tombstones that compaction has removed from the topic.
            raise Outgrown
        has_offset_gaps = self._read_keys(new)
        if has_offset_gaps and self.source.is_compacted():
            # Compaction has reached the new records, so it may have removed tombstones that were never read.
            raise Outgrown

        if starts:
            index.expire(starts)

        commit = index.commit()
        self.rows.note_removed(commit.removed_rows)
        self._note_removed(len(commit.removed_rows))
        self._append(_added_records(records, commit))

    def _read_keys(self, records: NativeScan) -> bool:
        """Apply the keys of these records to the index. Return whether their offsets have gaps."""
        topic = self.source.topic
        columns = {"key": "key"} | {name: content for content, name in POSITIONS.items()}
        reader = latest.shaped(topic, records, columns=columns, tombstones=DELETED)._native.batches(views=False)
        for batch in map(pa.record_batch, reader):
            self._pause(0)
            if not self.source.skips_keyless and (record := first_keyless(topic.name, batch, batch["key"])):
                advice = 'send records with key=, or pass errors="null" to skip those without a key'
                raise ValueError(f"{record} has no key, so the latest record per key would omit it: {advice}")
            self.rows.index.apply(
                batch["key"],
                partitions=batch[PARTITION],
                offsets=batch[OFFSET],
                timestamps=batch[TIMESTAMP],
                tombstones=batch[DELETED],
            )
            self.read_count += batch.num_rows
        return reader.has_gaps


def _added_records(records: NativeScan, commit: Commit) -> NativeScan:
    return selected(records, pa.chunked_array([commit.partitions]), pa.chunked_array([commit.offsets]))
