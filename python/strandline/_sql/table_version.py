"""A view or captured table at one checkpoint of its job, and how it differs from a replica.

A replica stores a `Bookmark` atomically with its rows. It applies incremental changes only if the bookmark proves that
they are sufficient: the columns, the key and the topic's history are unchanged, and every offset since the bookmark
still exists. In any other case it takes a new snapshot. Either way, only the last record of each key is decoded.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline._jobs.cursor import InputCursor, digest
from strandline._sql.tables import NotReady
from strandline.scan import _latest as latest

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from strandline._base.clients import Connected
    from strandline._jobs.cursor import Discontinuity
    from strandline._jobs.identity import JobId
    from strandline._sql.job_tables import Found
    from strandline._strandline import NativeScan

# Parse numbers as strings, so that no precision is lost.
_parse_key = json.JSONDecoder(parse_int=str, parse_float=str, parse_constant=str).decode


class Bookmark(NamedTuple):
    """Identifies the version of a table that a replica contains."""

    offsets: dict[int, int]
    # Covers the columns, the key, the topic's origin and failovers, and the last record before each offset.
    digest: int


class Changes(NamedTuple):
    """What a replica must apply to reach a version: first the deletions, then the upserts."""

    # The current record of each inserted or updated key.
    upserts: NativeScan
    # The key columns of the deleted rows as text, under their source names; `None` if there are none.
    deleted_keys: pa.Table | None
    record_count: int


class SourceChanged(NotReady):
    """The table's topic was recreated or truncated during a read. The next attempt takes a snapshot."""


def _source_changed(discontinuity: Discontinuity) -> SourceChanged:
    return SourceChanged(discontinuity.problem)


class TableVersion:
    """The selected columns of a table at one checkpoint."""

    def __init__(
        self,
        job: JobId,
        client: Connected,
        name: str,
        found: Found,
        columns: Mapping[str, str] | None,
        declared_key: Sequence[str],
    ) -> None:
        """Check the job's `columns=` and `key=` against the table."""
        self.name = name
        self.table = found.table
        self.cursor = InputCursor(job, client, self.table.topic, _source_changed, saved_id=self.table.saved_id)
        self._job = job
        self._live_records = found.live_records
        self._log = self.cursor.log()
        self.ends = self.cursor.rewound(dict.fromkeys(self._log._ranges, 0) | dict(self.table.ends))

        # The source column of each target column.
        self.columns = {column: column for column in self.table.schema.names}
        if columns is not None:
            self.columns = {target: self._column_named(source) for target, source in columns.items()}
        self._source_key = self._key_in_records() if self.table.key is None else self.table.key
        # The key columns under their target names. A single-row view has none.
        self.key = self._target_key(declared_key)

    def _error(self, problem: str) -> Exception:
        return self._job.error(f"{self._job.title} cannot replicate {self.name}, because {problem}")

    def _column_named(self, name: str) -> str:
        names: list[str] = self.table.schema.names
        if name in names:
            return name
        for column in names:
            if column.lower() == name.lower():
                return column
        raise self._error(f"it has no column {name!r}: change columns= to select from {', '.join(names)}")

    def _key_in_records(self) -> tuple[str, ...]:
        """Return the key columns of a view whose checkpoint does not list them."""
        keys = latest.shaped(self.cursor.topic, self.snapshot(), columns=["key"]).limit(1).to_pyarrow()["key"]
        if not len(keys):
            raise NotReady(f"the key of table {self.name} is unknown until its view runs again")
        return tuple(json.loads(keys[0].as_py()))

    def _target_key(self, declared: Sequence[str]) -> list[str]:
        targets = {source: target for target, source in self.columns.items()}
        for column in self._source_key:
            if column not in targets:
                raise self._error(f"its key column is not selected: add {column!r} to columns=")
        key = [targets[column] for column in self._source_key]
        if declared and {*map(str.lower, declared)} != {*map(str.lower, key)}:
            raise self._error(f"its key is {key} and not {list(declared)}: remove key=")
        return key

    @property
    def _layout(self) -> object:
        """Everything that requires a new snapshot when it changes."""
        columns = []
        for target, source in self.columns.items():
            column_type = self.table.sql_types.get(source) or str(self.table.schema.field(source).type)
            columns.append((target, source, column_type))
        lineage = self.cursor.lineage
        return columns, self.key, lineage.ids[0], len(lineage.failovers)

    def is_same(self, other: TableVersion | None) -> bool:
        """Return whether another version has the same columns and rows. This sends no request."""
        return other is not None and (self.ends, self._layout) == (other.ends, other._layout)

    def bookmark(self) -> Bookmark:
        """Return what a replica stores with the rows of this version."""
        return self._bookmark_at(self.ends)

    def _bookmark_at(self, offsets: dict[int, int]) -> Bookmark:
        return Bookmark(offsets, digest((self._layout, self.cursor.fingerprint(offsets))))

    def snapshot(self) -> NativeScan:
        """Return the current record of each row. Only the keys are read."""
        return latest.at_checkpoint(self._live_records)

    def _records_since(self, bookmark: Bookmark | None) -> NativeScan | None:
        """Return the records after a bookmark, or `None` if this version is not a continuation of the bookmark."""
        if bookmark is None:
            return None

        ranges = []
        for partition, (first, _) in self._log._ranges.items():
            position = bookmark.offsets.get(partition, 0)
            if not first <= position <= self.ends[partition]:
                return None
            ranges.append((partition, position, self.ends[partition]))

        if self._bookmark_at(bookmark.offsets) != bookmark:
            return None
        return self._log._native.within(ranges)

    def lag(self, bookmark: Bookmark | None) -> int:
        """Return the number of records that a replica must read to reach this version."""
        records = self._records_since(bookmark)
        return (self._live_records if records is None else records).count()

    def changes_since(self, bookmark: Bookmark | None) -> Changes | None:
        """Return the changes after a bookmark, or `None` if the replica needs a snapshot."""
        records = self._records_since(bookmark)
        if records is None:
            return None

        topic = self.cursor.topic
        upserts = latest.at_checkpoint(records)
        reader = latest.shaped(topic, records, columns=["key"], tombstones="deleted")._native.batches(views=False)
        tombstones: set[bytes] = set()
        record_count = 0
        for batch in map(pa.record_batch, reader):
            record_count += batch.num_rows
            tombstones.update(pc.drop_null(batch["key"].filter(batch["deleted"])).to_pylist())
        # Gaps mean that compaction may have removed tombstones. Without a key, changes cannot be applied row by row.
        if reader.has_gaps or (record_count and not self.key):
            return None

        # A key that was deleted and then written again is an upsert.
        if tombstones:
            for batch in latest.shaped(topic, upserts, columns=["key"]).to_batches():
                tombstones.difference_update(batch["key"].to_pylist())
        if not tombstones:
            return Changes(upserts, None, record_count)
        deleted_keys = self._key_texts(tombstones)
        return None if deleted_keys is None else Changes(upserts, deleted_keys, record_count)

    def _key_texts(self, keys: set[bytes]) -> pa.Table | None:
        """Split record keys into columns. Returns `None` for a nested key, or one from an intermediate schema."""
        columns: dict[str, list[str | None]] = {name: [] for name in self._source_key}
        for key in keys:
            try:
                fields = _parse_key(key.decode())
            except ValueError:
                return None
            if not isinstance(fields, dict) or fields.keys() != columns.keys():
                return None
            for name, value in fields.items():
                if isinstance(value, dict | list):
                    return None
                columns[name].append(json.dumps(value) if isinstance(value, bool) else value)
        return pa.table({name: pa.array(texts, pa.string()) for name, texts in columns.items()})
