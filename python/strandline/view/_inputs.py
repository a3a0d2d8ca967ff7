"""Keeps an input as a table of DuckDB. If in doubt, it loads the input again.

A table has only the columns that the query uses, and the position of each row in its topic. A keyed input has a second
table of *heads*: the last record of each key in each partition, among which the rule of `Topic.latest` picks the rows.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING

import pyarrow as pa

from strandline import errors
from strandline._jobs.origins import topic_id
from strandline._sql.tables import quoted
from strandline.scan import Scan, _latest as latest
from strandline.scan._selection import selected
from strandline.view._sources import OFFSET, PARTITION, TIMESTAMP, JobSource, Outgrown

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from strandline._jobs.topics import Ranges
    from strandline._strandline import NativeScan
    from strandline.view._database import Database
    from strandline.view._sources import Source

_P, _O, _T = map(quoted, (PARTITION, OFFSET, TIMESTAMP))


class Input(ABC):
    """An input of a query."""

    def __init__(self, database: Database, source: Source, by: list[str], pause: Callable[[float], object]) -> None:
        """Create it without a table. `pause` is called between batches, and may raise to end a load."""
        self.source = source
        self.table = database.new_table_name()
        # The offsets whose rows the table has, and the id of their topic. The id is `None` until it is loaded.
        self.ranges: Ranges = {}
        self._topic_id: str | None = None
        # The table's columns for the names in `by`; empty unless it has all of them.
        self.by_columns: list[str] = []
        # Those columns of the rows that the last update has added or removed.
        self.touched: list[pa.Table] = []
        self.has_changed = False
        self.was_loaded = False
        self.read_count = 0
        self._database = database
        self._by = by
        self._pause = pause
        self._log_ranges: Ranges = {}
        self._select_list = "*"

    def has_news(self, log: NativeScan) -> bool:
        """Return whether the log is another one than at the last update."""
        scan = Scan(log)
        return self._must_load(scan) or scan.ranges != self._log_ranges

    def _must_load(self, log: Scan) -> bool:
        if topic_id(log) != self._topic_id:
            return True
        if isinstance(self.source, JobSource) and self.source.has_other_columns:
            return True
        ranges = log.ranges
        return any(ranges.get(partition, (0, 0))[1] < end for partition, (_, end) in self._log_ranges.items())

    def update(self, log: NativeScan, wanted: Collection[str] | None, *, must_load: bool = False) -> None:
        """Give the table the rows of these records, with the `wanted` columns."""
        self.touched = []
        self.has_changed = False
        records, since = self.source.since_start(log)
        self.was_loaded = must_load or self._must_load(Scan(log)) or not self._has_advanced(records, since)
        if self.was_loaded:
            self._topic_id = None
            self._load(records, wanted, is_thorough=must_load)
            self.has_changed = True
        self._topic_id = topic_id(Scan(log))
        self._log_ranges = Scan(log).ranges
        self.ranges = Scan(records).ranges

    def _has_advanced(self, records: NativeScan, since: int | None) -> bool:
        """Apply the records after the known ones. Return `False` if the input must be loaded again instead."""
        new_ranges = []
        expired = []
        for partition, first, end in records.ranges:
            known_first, known_end = self.ranges.get(partition, (first, first))
            if first < known_first:
                return False
            if first > known_first:
                expired.append(f"({_P} = {partition} AND {_O} < {first})")
            if max(first, known_end) < end:
                new_ranges.append((partition, known_end, end))
        if since is not None:
            expired.append(f"epoch_ms({_T}) < {since}")
        if not new_ranges and not expired:
            return True
        try:
            self._advance(records, records.within(new_ranges), " OR ".join(expired))
        except (Outgrown, errors.InvalidRecordError, errors.OffsetOutOfRangeError):
            return False
        return True

    @abstractmethod
    def _load(self, records: NativeScan, wanted: Collection[str] | None, *, is_thorough: bool) -> None:
        """Create the table. With `is_thorough`, all records are searched for fields."""

    @abstractmethod
    def _advance(self, records: NativeScan, new: NativeScan, expired: str) -> None:
        """Apply the `new` ones of the records, and remove the rows for which the condition `expired` holds, if any."""

    def _fill(
        self, records: NativeScan, wanted: Collection[str] | None, positions: pa.Table | None, is_thorough: bool
    ) -> None:
        """Create the table with a row for each record, and with types that fit all of them."""
        self.source.choose_columns(records, wanted)
        if is_thorough:
            self.source.widen(records)
        try:
            self._create(records, positions)
        except Outgrown:
            self.source.widen(records)
            self._create(records, positions)

    def _create(self, records: NativeScan, positions: pa.Table | None) -> None:
        empty = _with_positions(self.source.empty(), positions, 0)
        self._select_list = self.source.select_list()
        self.by_columns = []
        statement = f'CREATE OR REPLACE TABLE {self.table} AS SELECT {self._select_list} FROM "strandline rows"'
        self._database.execute(statement, rows=empty)
        self._insert(records, positions)
        by_lower = {name.lower(): name for name in reversed(empty.column_names)}
        if all(name.lower() in by_lower for name in self._by):
            self.by_columns = [by_lower[name.lower()] for name in self._by]

    def _insert(self, records: NativeScan, positions: pa.Table | None) -> None:
        """Add a row for each record. `positions` has their partitions and offsets, unless the source adds those."""
        count = 0
        statement = f'INSERT INTO {self.table} SELECT {self._select_list} FROM "strandline rows"'
        for batch in self.source.rows(records):
            self._pause(0)
            self._change(statement, rows=_with_positions(pa.Table.from_batches([batch]), positions, count))
            count += batch.num_rows
        self.read_count += 0 if self.source.is_keyed else count

    def _change(self, statement: str, **tables: pa.Table) -> None:
        """Run an INSERT or a DELETE, and note the groups that it has touched."""
        returned = ", ".join(map(quoted, self.by_columns)) or "true"
        groups = self._database.fetch(f"{statement} RETURNING {returned}", **tables)
        if self.by_columns:
            self.touched.append(groups)
        self.has_changed |= groups.num_rows > 0
        self._database.note_changed(groups.num_rows)

    def query(self, condition: str = "true") -> str:
        """Return the query for the rows that meet a condition, without the columns of their positions."""
        own = [_P, _O] if self.source.is_keyed else [_P, _O, _T]
        return f"SELECT * EXCLUDE ({', '.join(own)}) FROM {self.table} WHERE {condition}"


def _with_positions(rows: pa.Table, positions: pa.Table | None, first: int) -> pa.Table:
    for name in () if positions is None else (PARTITION, OFFSET):
        rows = rows.append_column(name, positions[name].slice(first, rows.num_rows))  # type: ignore[index]
    return rows


class AllRecords(Input):
    """An input with a row for each record."""

    def _load(self, records: NativeScan, wanted: Collection[str] | None, *, is_thorough: bool) -> None:
        if self.source.is_compacted():
            topic = self.source.topic.name
            name = topic if topic.isidentifier() else quoted(topic)
            problem = f"topic {topic} is compacted, so its records may disappear without a sign"
            raise ValueError(f"{problem}: read it as latest.{name}")
        self._fill(records, wanted, None, is_thorough)

    def _advance(self, records: NativeScan, new: NativeScan, expired: str) -> None:
        if expired:
            self._change(f"DELETE FROM {self.table} WHERE {expired}")
        self._insert(new, None)


class LatestRecords(Input):
    """An input with a row for each key whose last record is no tombstone."""

    def __init__(self, database: Database, source: Source, by: list[str], pause: Callable[[float], object]) -> None:
        """Create it without a table."""
        super().__init__(database, source, by, pause)
        self._heads = database.new_table_name()
        # The heads of the keys that an update changes.
        self._changed = database.new_table_name()

    def _load(self, records: NativeScan, wanted: Collection[str] | None, *, is_thorough: bool) -> None:
        self._read_keys(records)
        self._keep_last_heads()
        self._database.execute(f"CREATE OR REPLACE TABLE {self._heads} AS FROM {self._changed} LIMIT 0")
        positions = self._store_heads(records)
        self._fill(selected(records, *positions.columns), wanted, positions, is_thorough)

    def _advance(self, records: NativeScan, new: NativeScan, expired: str) -> None:
        database = self._database
        if self._read_keys(new) and self.source.is_compacted():
            # Compaction has passed the new records, so it may have removed tombstones that were never read.
            raise Outgrown
        keys = f"SELECT key FROM {self._changed}"
        if expired:
            keys += f" UNION ALL SELECT key FROM {self._heads} WHERE {expired}"
        old = database.fetch(f"DELETE FROM {self._heads} WHERE key IN ({keys}) RETURNING *")
        if old.num_rows:
            remaining = f"NOT ({expired})" if expired else "true"
            database.execute(f'INSERT INTO {self._changed} FROM "strandline old" WHERE {remaining}', old=old)
            same = f"old.{_P} = rows.{_P} AND old.{_O} = rows.{_O}"
            self._change(f'DELETE FROM {self.table} AS rows USING "strandline old" AS old WHERE {same}', old=old)
        self._keep_last_heads()
        positions = self._store_heads(records)
        self._insert(selected(records, *positions.columns), positions)

    def _read_keys(self, records: NativeScan) -> bool:
        """Fill the table of changed heads with these records. Return whether some of their offsets have no record."""
        columns = f"key BLOB, {_P} INTEGER, {_O} BIGINT, millis BIGINT, is_tombstone BOOLEAN"
        self._database.execute(f"CREATE OR REPLACE TABLE {self._changed} ({columns})")
        names = ["key", "partition", "offset", "timestamp"]
        scan = latest.shaped(self.source.topic, records, columns=names, tombstones="is_tombstone")
        values = 'key, partition, "offset", coalesce(epoch_ms(timestamp), -1), is_tombstone'
        statement = f'INSERT INTO {self._changed} SELECT {values} FROM "strandline keys" WHERE key IS NOT NULL'
        reader = scan._native.batches(False)
        for keys in map(pa.record_batch, reader):
            self._pause(0)
            self._database.execute(statement, keys=keys)
            self.read_count += keys.num_rows
        return reader.has_gaps

    def _keep_last_heads(self) -> None:
        """Reduce the changed heads to the last record of each key in each partition."""
        last = f"max({_O}) AS {_O}, arg_max(millis, {_O}) AS millis, arg_max(is_tombstone, {_O}) AS is_tombstone"
        query = f"SELECT key, {_P}, {last} FROM {self._changed} GROUP BY key, {_P}"
        self._database.execute(f"CREATE OR REPLACE TABLE {self._changed} AS {query}")

    def _store_heads(self, records: NativeScan) -> pa.Table:
        """Store the changed heads, and return the partitions and offsets of those that give their key a row."""
        is_alone = len(records.ranges) == 1
        # A tombstone must be kept only to hide an older record of its key in another partition.
        kept = "NOT is_tombstone" if is_alone else "true"
        self._database.execute(f"INSERT INTO {self._heads} FROM {self._changed} WHERE {kept}")
        is_newer = f"other.millis > head.millis OR (other.millis = head.millis AND other.{_P} > head.{_P})"
        newer = f"FROM {self._changed} AS other WHERE other.key = head.key AND ({is_newer})"
        wins = "true" if is_alone or not self._has_moved_keys() else f"NOT EXISTS ({newer})"
        query = f"SELECT {_P}, {_O} FROM {self._changed} AS head WHERE NOT is_tombstone AND {wins} ORDER BY ALL"
        positions = self._database.fetch(query)
        self._database.execute(f"DROP TABLE {self._changed}")
        return positions

    def _has_moved_keys(self) -> bool:
        """Return whether a changed key may be in several partitions. Hashes take less memory than keys."""
        query = f"SELECT count(DISTINCT hash(key)) < count(*) FROM {self._changed}"
        return bool(self._database.fetch(query)[0][0].as_py())
