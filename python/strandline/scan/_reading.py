"""Reads a native scan, in batches or in full, and converts the result to pyarrow objects."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, NamedTuple

from strandline._base.optional import needs
from strandline._base.progress import Progress, reported
from strandline.errors import InvalidRecordError

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

    import pyarrow

    from strandline._strandline import NativeBatch, NativeBatches, NativeScan
    from strandline.scan._tracked_table import TrackedCount, TrackedTable

# The maximum size of a scan that gets an extra pass to determine its column types before a query.
_CHECKED_BYTES = 256 << 20
# The number of rows per batch in the table from `_placeholder_rows`.
_COUNT_BLOCK_ROWS = 1 << 20


def batches(scan: NativeScan, views: bool, progress: Progress = False) -> Iterator[NativeBatch]:
    """Yield the scan's batches. With `views`, strings and bytes use view types unless the scan sets a layout."""
    return reported(scan.batches(views), progress, scan.topic)


class ScanBatches(NamedTuple):
    """All batches of a scan, and the scan with the schema that they required."""

    scan: NativeScan
    batches: list[NativeBatch]


def whole(scan: NativeScan, views: bool, progress: Progress, *, is_for_polars: bool = False) -> ScanBatches:
    """Read all batches, widening the schema if necessary.

    Column types are inferred from a sample. `outgrown` means that a later record did not fit them.
    """
    reader = scan.widening_batches(views)
    if is_for_polars:
        reader.prefer_string_views()
    read_batches = list(reported(reader, progress, scan.topic))
    if not reader.outgrown:
        return ScanBatches(scan, read_batches)

    # Try the cheapest remedy first: convert the batches already read, then reread with the wider types, and finally
    # infer the types from all records.
    wider_scan, widened_batches = scan.widen(reader, read_batches)
    if wider_scan is not None and widened_batches is not None:
        return ScanBatches(wider_scan, widened_batches)
    del read_batches

    if wider_scan is not None:
        reader = wider_scan.batches(views, whole=True)
        read_batches = list(reported(reader, progress, scan.topic))
        if not reader.outgrown:
            return ScanBatches(wider_scan, read_batches)
        del read_batches

    scan = scan.widened()
    return ScanBatches(scan, list(batches(scan, views, progress)))


def fixed(scan: NativeScan) -> NativeScan:
    """Return the scan with a schema that covers every value, so that all its splits have the same columns."""
    if not scan.is_inferred:
        return scan
    reader = scan.untracked().batches(views=True, whole=True)
    reader.mark_as_preparatory()
    try:
        deque(reader, maxlen=0)
    except InvalidRecordError:
        # Defer the error to the split that contains the invalid record.
        return scan.widened()
    return scan.widened() if reader.outgrown else scan


def accepts_new_fields(scan: NativeScan) -> bool:
    """Return whether a scan has a column for every value field that it knows of, and other records may have more."""
    return bool(scan.state()["inferred"] == "fields")


def is_checked_in_advance(scan: NativeScan) -> bool:
    """Return whether a scan is small enough for an extra pass over its records before a query."""
    return scan.estimated_size() <= _CHECKED_BYTES


def for_queries(scan: NativeScan) -> NativeScan:
    """Return the scan for an engine that needs the schema up front. Only small scans have their schema verified."""
    return fixed(scan) if scan.is_inferred and is_checked_in_advance(scan) else scan


class QueryInput(NamedTuple):
    """A scan that is ready for a query, and its rows if they are already in memory."""

    scan: NativeScan
    held_rows: pyarrow.Table | TrackedTable | TrackedCount | None


def held_for_queries(scan: NativeScan) -> QueryInput:
    """Like `for_queries`, but also return the rows if verifying the schema read them and they are small enough.

    A scan is tracked if reading it determines what a `with` block commits, so its rows are wrapped to report reads.
    """
    if not scan.columns and scan.is_tracked:
        from strandline.scan._tracked_table import TrackedCount

        return QueryInput(scan, TrackedCount(scan))
    if not scan.columns:
        return QueryInput(scan, _placeholder_rows(scan.count()))
    if not scan.is_inferred or not is_checked_in_advance(scan):
        return QueryInput(scan, None)

    arrow = needs("pyarrow", "sql")
    reader = scan.untracked().widening_batches(views=False)
    held_batches = _hold_if_small(reader)

    if reader.outgrown:
        # A record did not fit the types that were inferred from a sample.
        if held_batches is None:
            return QueryInput(scan.widened(), None)
        wider_scan, held_batches = scan.widen(reader, held_batches)
        if wider_scan is None or held_batches is None:
            return QueryInput(scan.widened(), None)
        scan = wider_scan
    if held_batches is None:
        return QueryInput(scan, None)

    rows = arrow.Table.from_batches(map(arrow.record_batch, held_batches), schema(scan))
    if scan.is_tracked:
        from strandline.scan._tracked_table import TrackedTable

        return QueryInput(scan, TrackedTable(rows, scan, reader))
    return QueryInput(scan, rows)


def _hold_if_small(reader: NativeBatches) -> list[NativeBatch] | None:
    """Read all batches, and return them unless they need too much memory."""
    held = []
    size = 0
    for batch in reader:
        held.append(batch)
        size += needs("pyarrow", "sql").record_batch(batch).get_total_buffer_size()
        # A compressed topic can be many times its stored size, so extrapolate instead of filling the limit first.
        done, total = reader.progress
        expected_size = max(size, size * total // max(done, 1))
        if size > _CHECKED_BYTES // 8 and expected_size > _CHECKED_BYTES:
            held.clear()
            reader.mark_as_preparatory()
            deque(reader, maxlen=0)
            return None
    return held


def _placeholder_rows(count: int) -> pyarrow.Table:
    """Return a table that takes no memory, for a query such as count(*). DuckDB requires at least one column."""
    module = needs("pyarrow", "sql")
    block = module.record_batch({"row": module.nulls(_COUNT_BLOCK_ROWS)})
    blocks, remainder = divmod(count, _COUNT_BLOCK_ROWS)
    rows: pyarrow.Table = module.Table.from_batches([block] * blocks + [block[:remainder]])
    return rows


def complete(scan: NativeScan, views: bool, *, is_for_polars: bool = False) -> Iterator[NativeBatch]:
    """Yield batches for a query. Raise if a value was omitted or replaced by null, which the result would hide."""
    reader = scan.batches(views)
    if is_for_polars:
        reader.prefer_string_views()
    for batch in reader:
        if reader.has_lost_values:
            raise ValueError(
                f"a value in topic {scan.topic} does not match the type inferred from other records, and the scan "
                "is too large to check in advance: pass a schema that covers all values"
            )
        yield batch


def only(scan: NativeScan, names: Collection[str]) -> NativeScan:
    """Return the scan with only the columns in `names`."""
    chosen = [name for name, _ in scan.columns if name in names]
    # Avoid a redundant `select`, which would suppress the error about fields that are missing from the schema.
    return scan if len(chosen) == len(scan.columns) else scan.select(chosen)


def for_names(scan: NativeScan, wanted: Collection[str] | None) -> NativeScan:
    """Select the columns whose lowercase names are in `wanted`, keeping at least one. `None` selects all."""
    names = [name for name, _ in scan.columns]
    # Keep all columns if two names differ only in case, because DuckDB renames one of them.
    if wanted is None or len({name.lower() for name in names}) < len(names):
        return scan
    return only(scan, [name for name in names if name.lower() in wanted] or names[:1])


def schema(scan: NativeScan, views: bool = False) -> pyarrow.Schema:
    """Return the schema of the batches."""
    arrow_schema: pyarrow.Schema = needs("pyarrow", "Scan.schema").schema(Exported(scan, views))
    return arrow_schema


def table(scan: NativeScan, views: bool, progress: Progress = False) -> pyarrow.Table:
    """Read the whole scan into a table."""
    module = needs("pyarrow", "Scan.to_pyarrow")
    scan, native_batches = whole(scan, views, progress)
    result: pyarrow.Table = module.Table.from_batches(map(module.record_batch, native_batches), schema(scan, views))
    return result


class Exported:
    """Exports a scan through the Arrow PyCapsule interface."""

    __slots__ = {"_views": None, "scan": "The scan that is exported."}

    def __init__(self, scan: NativeScan, views: bool) -> None:
        """Wrap a scan. With `views`, strings and bytes use view types unless the scan sets a layout."""
        self.scan = scan
        self._views = views

    def __arrow_c_schema__(self) -> object:
        """Return the schema in a capsule."""
        return self.scan.schema(self._views)

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        """Return the rows in a capsule."""
        return self.scan.stream(requested_schema, self._views)
