"""Keeps each key's last rows from closed windows, for inputs with `previous=`. This module does no I/O.

These rows can be older than the input's retention, so they are stored in a changelog. Their types are not declared and
may not survive JSON, so the changelog contains a sequence of Arrow IPC streams, split into numbered records. Each query
call appends one stream with the rows that it added. Once most of the stored bytes are obsolete, one stream with all
current rows replaces the sequence. Loading concatenates the streams, and keeps each key's last rows.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import FALSE, TRUE, combined, integers
from strandline._input.batch import DELETED
from strandline.pipeline._fields import at_path, concat
from strandline.pipeline._keyed import KeyedRows, identities
from strandline.pipeline._partition_buffer import KEY, TIME, between
from strandline.pipeline._time_order import in_time_order, with_time_columns_only

if TYPE_CHECKING:
    from strandline._base.job_arguments import Rows

# The size of a changelog record's payload. Base64 adds a third, and a record may be 1 MiB by default.
_RECORD_BYTES = 256 << 10
# The stored streams are replaced once they exceed twice the size of the current rows, plus this many bytes.
_SLACK_BYTES = 64 << 10
_RECORD_FIELDS = pa.schema({"number": pa.int64(), "data": pa.large_binary()})


def last_rows(source: Rows, tables: list[pa.Table]) -> list[pa.Table]:
    """Return the last `previous` rows of each key in time order, as a list of at most one table."""
    if not (tables := [with_time_columns_only(table) for table in tables if table.num_rows]):
        return []
    rows = in_time_order(source, concat(tables))
    count = min(source.previous, rows.num_rows)

    keys = _key_numbers(source, rows)
    order = pc.array_sort_indices(keys)
    keys = keys.take(order)
    # In key order, a row is among the last of its key if the row `count` places later has another key.
    is_kept = pa.concat_arrays([pc.not_equal(keys[:-count], keys[count:]), pa.repeat(TRUE, count)])
    return [rows.take(order.filter(is_kept).sort())]


def _key_numbers(source: Rows, rows: pa.Table) -> Any:
    """Return a number for each row that identifies its key. Null is a key like any other."""
    columns = [at_path(rows, name) for name in source.by]
    columns = [column for column in columns if column is not None and not pa.types.is_null(column.type)]
    if not columns:
        return pa.repeat(FALSE, rows.num_rows)

    kind = columns[0].type
    is_hashable = pa.types.is_primitive(kind) or kind in (pa.string(), pa.large_string(), pa.large_binary())
    keys = columns[0] if len(columns) == 1 and is_hashable else identities(columns)
    if isinstance(keys, pa.ChunkedArray):
        keys = combined(keys)
    return keys.dictionary_encode(null_encoding="encode").indices


class PreviousRows:
    """The previous rows of one input. The caller loads and saves `records`."""

    def __init__(self, source: Rows) -> None:
        """Start without rows."""
        self._source = source
        self.tables: list[pa.Table] = []
        self.records = KeyedRows(_RECORD_FIELDS, ttl=None)
        self._stored_bytes = 0

    def load(self) -> None:
        """Restore the rows from `records`."""
        data = b"".join(self.records.get().sort_by("number")["data"].to_pylist())
        self._stored_bytes = len(data)

        streams = pa.BufferReader(data)
        tables = []
        while streams.tell() < len(data):
            tables.append(pa.ipc.open_stream(streams).read_all())
        self.tables = last_rows(self._source, tables)

    def add(self, tables: list[pa.Table], start: int) -> None:
        """Add the rows of the windows that have just closed, the first of which begins at `start`."""
        if not any(table.num_rows for table in tables):
            return
        self.tables = last_rows(self._source, [*self.tables, *tables])

        (rows,) = self.tables
        if self._stored_bytes > 2 * rows.nbytes + _SLACK_BYTES:
            obsolete = self.records.get()
            self.records.put(obsolete.append_column(DELETED, pa.repeat(TRUE, obsolete.num_rows)))
            self._stored_bytes = 0
            self._store(rows)
        else:
            self._store(between(rows, start))

    def _store(self, rows: pa.Table) -> None:
        sink = pa.BufferOutputStream()
        with pa.ipc.new_stream(sink, rows.schema) as writer:
            writer.write_table(rows)
        data = sink.getvalue()
        self._stored_bytes += data.size

        bounds = integers([*range(0, data.size, _RECORD_BYTES), data.size])
        count = len(bounds) - 1
        pieces = pa.Array.from_buffers(pa.large_binary(), count, [None, bounds.buffers()[1], data])
        numbers = integers(range(len(self.records), len(self.records) + count))
        columns = [numbers, pieces, identities([numbers]), pa.nulls(count, pa.int64())]
        self.records.put(pa.Table.from_arrays(columns, [*_RECORD_FIELDS.names, KEY, TIME]))
