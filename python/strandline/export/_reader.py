"""Reads the records of a step as rows, and finds those that do not fit. No type is inferred."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline._base.arrow import text
from strandline._jobs.topics import OF_RECORDS
from strandline.export import _deletions as deletions, _folders as folders
from strandline.export._columns import required, without_required
from strandline.export._specs import DELETED, OFFSET, OWN, PARTITION, TIMESTAMP
from strandline.scan import _formats as formats, _latest as latest, _reading as reading
from strandline.scan._arrays import for_parquet
from strandline.scan._selection import selected

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline._strandline import NativeScan, Topic
    from strandline.export._specs import ExportSpec

# A step ends early when its rows have so many bytes.
STEP_BYTES = 128 << 20
# A step can end only after a batch.
BATCH_ROWS = 1 << 15
_REASON = OWN + "reason"
_POSITIONS = {"partition": PARTITION, "offset": OFFSET, "timestamp": TIMESTAMP}
_WITH_FIELDS = ("auto", "json", "schema", "debezium")
# The size above which a rejected record is only named. As JSON it may be six times as large.
_LARGE = 128 << 10
_MOVED_KEY = "A column that is sent as the record's key is in the value only with send_table(keep=True)"


class Step(NamedTuple):
    """What a step has read."""

    # The offsets after its records.
    ends: dict[int, int]
    record_count: int
    # The rows that fit, with `PARTITION`, `OFFSET`, `TIMESTAMP` and `DELETED`; `None` if there are none.
    rows: pa.Table | None
    # The `partition`, the `offset` and the `reason` of each other record, in their order.
    misfits: pa.Table
    # Whether compaction has removed some of its records.
    has_gaps: bool


class Reader:
    """Reads the topic of an export."""

    def __init__(self, spec: ExportSpec, topic: Topic, pause: Callable[[float], object]) -> None:
        """Create it. `pause` is called between batches, and may raise to end a step."""
        self._spec = spec
        self._topic = topic
        self._pause = pause
        declared = None if spec.schema is None else pa.schema(spec.schema)
        self._required = set() if declared is None else required(declared)
        self._schema = None if declared is None else without_required(declared)
        # The format that records have decided in place of "auto", for a declared schema.
        self.decided_format: str | None = None

    def read(self, records: NativeScan, *, is_whole: bool = False) -> Step:
        """Read records until the rows have `STEP_BYTES`; with `is_whole`, all of them."""
        if (scan := self._scan(records)) is None:
            ends = {partition: end for partition, _, end in records.ranges}
            return Step(ends, records.count(), None, pa.table({}), False)
        batches, ends, has_gaps = self._batches(scan, is_whole)
        if batches is None:
            scan = scan.widened()
            batches, ends, has_gaps = self._batches(scan, is_whole)
        scanned = pa.Table.from_batches(batches or [], reading.schema(scan))
        rows = self._named(scanned, scan)
        count = rows.num_rows
        rows = self._with_deletions(rows, records)
        for name in self._spec.key:
            if rows[name].null_count:
                reason = f"it has no value for the key column {name}. {_MOVED_KEY}"
                rows = _with_reason(rows, rows[name].is_null(), reason)
        for field, is_null in self._required_nulls(scanned, scan, records):
            rows = _with_reason(rows, is_null, f"it has no value for the field {field}, which the schema requires")
        if not self._spec.key and pc.any(rows[DELETED]).as_py():
            # Without a key, a tombstone is no row.
            rows = rows.filter(pc.invert(rows[DELETED]))
        rows = folders.with_time_parts(self._spec, rows)
        for mask, reason in folders.misfits(self._spec, rows):
            rows = _with_reason(rows, mask, reason)
        is_misfit = rows[_REASON].is_valid()
        misfits = rows.select([PARTITION, OFFSET, _REASON]).filter(is_misfit)
        rows = rows.drop_columns(_REASON)
        if misfits.num_rows:
            rows = rows.filter(pc.invert(is_misfit))
        misfits = misfits.rename_columns(["partition", "offset", "reason"])
        return Step(ends, count, rows if rows.num_rows else None, misfits, has_gaps)

    def _scan(self, records: NativeScan) -> NativeScan | None:
        """Return the scan of the rows; `None` if the schema is the registry's, and the topic has only tombstones."""
        spec = self._spec
        if spec.schema is None and spec.value_format in _WITH_FIELDS:
            scan = self._with_registered_schema(records)
        elif spec.value_format == "auto":
            self.decided_format = self.decided_format or self._format_of_fields(records)
            scan = self._shaped(records, self.decided_format or "json")
        else:
            scan = self._shaped(records, spec.value_format)
        if scan is None:
            return None
        contents = {content for _, content in scan.columns}
        missing = [(name, content) for content, name in _POSITIONS.items() if content not in contents]
        return scan.over(latest.shaped(self._topic, records, batch_rows=BATCH_ROWS)._native, missing)

    def _format_of_fields(self, records: NativeScan) -> str | None:
        return formats.of_fields(partial(latest.shaped, self._topic, records), reads_all=True)

    def _shaped(self, records: NativeScan, value_format: str) -> NativeScan:
        spec = self._spec
        options = {"key_format": spec.key_format, "value_format": value_format, "schema": self._schema}
        options |= {"columns": spec.columns or ["value"], "errors": "column", "tombstones": DELETED}
        return latest.shaped(self._topic, records, **options)._native

    def _with_registered_schema(self, records: NativeScan) -> NativeScan | None:
        """Return a scan with the columns of the schemas that these records name, or else other records of the topic."""
        is_change = self._spec.value_format == "debezium"
        problem = f"the values of topic {self._spec.topic} have no schema in a registry, and an export infers none"
        missing = ValueError(f'{problem}: declare schema=, or name a value_format such as "text"')
        if self._spec.value_format == "json" or (is_change and self._format_of_fields(records) == "json"):
            raise missing
        for basis in (records, self._topic.scan(columns=["offset"])._native):
            try:
                if self._has_values(basis):
                    return self._shaped(basis, "debezium" if is_change else "schema")
            except ValueError as error:
                if self._format_of_fields(basis) == "schema":
                    raise
                missing.__cause__ = error
        if self._has_values(records):
            raise missing
        return None

    def _has_values(self, records: NativeScan) -> bool:
        batches = latest.shaped(self._topic, records, columns=["value"], batch_rows=1000).to_batches()
        return any(batch["value"].null_count < batch.num_rows for batch in batches)

    def _batches(self, scan: NativeScan, is_whole: bool) -> tuple[list[pa.RecordBatch] | None, dict[int, int], bool]:
        """Return the batches, the offsets after them, and `has_gaps`. A record with new fields gives no batches."""
        names = {content: name for name, content in scan.columns}
        ends = {partition: end for partition, _, end in scan.ranges}
        reader = scan.batches(False, whole=True)
        batches = []
        size = 0
        for batch in map(pa.record_batch, reader):
            self._pause(0)
            batches.append(batch)
            size += batch.nbytes
            if size >= STEP_BYTES and batch.num_rows and not is_whole:
                last = batch[names["partition"]][-1].as_py()
                ends = {partition: end for partition, end in ends.items() if partition < last}
                ends[last] = batch[names["offset"]][-1].as_py() + 1
                break
        return None if reader.outgrown else batches, ends, reader.has_gaps

    def _named(self, table: pa.Table, scan: NativeScan) -> pa.Table:
        """Return the columns under the names that they are written with, and the reader's own columns."""
        columns: dict[str, Any] = {}
        own: dict[str, Any] = {}
        for name, content in scan.columns:
            if content == "error":
                reasons = pc.struct_field(table[name], "reason").cast(pa.string())
                own[_REASON] = pc.binary_join_element_wise(text("it cannot be decoded"), reasons, text(": "))
            elif name.startswith(OWN):
                own[name] = table[name]
            else:
                columns[name] = table[name]
                if content in _POSITIONS:
                    own[_POSITIONS[content]] = table[name]
        # A field has the prefix only beside another column of its name.
        for name in (*OF_RECORDS, "error"):
            if name not in columns and not isinstance(self._spec.columns, dict):
                columns = {name if it == f"value.{name}" else it: cells for it, cells in columns.items()}
        return for_parquet(pa.table(columns | own))

    def _required_nulls(
        self, scanned: pa.Table, scan: NativeScan, records: NativeScan
    ) -> list[tuple[str, pa.ChunkedArray]]:
        """Return each required field that has nulls, and a mask of the rows that lack it and are no deletions."""
        sources = self._spec.columns if isinstance(self._spec.columns, dict) else {}
        nulls = {}
        for name, content in scan.columns:
            source = sources.get(name, name)
            field = source if source in self._required else source.removeprefix("value.")
            if content == "field" and field in self._required and scanned[name].null_count:
                nulls[field] = scanned[name].is_null()
        if not nulls:
            return []
        if self._spec.value_format == "debezium":
            # The event of a deletion may have only the key of its row.
            has_row = pc.is_in(self._operations(records, scanned.num_rows), pa.array(["c", "r", "u"]))
        else:
            has_row = pc.invert(scanned[DELETED])
        return [(field, pc.and_(is_null, has_row)) for field, is_null in nulls.items()]

    def _operations(self, records: NativeScan, count: int) -> pa.ChunkedArray:
        """Return the `op` of the first `count` events of Debezium."""
        options = {"value_format": "debezium", "schema": pa.schema([]), "columns": ["op"], "errors": "null"}
        return latest.shaped(self._topic, records, limit=count, **options).to_pyarrow()["op"]

    def _with_deletions(self, rows: pa.Table, records: NativeScan) -> pa.Table:
        """Give each tombstone its key columns."""
        spec = self._spec
        is_deletion = None
        if spec.key and spec.value_format == "debezium":
            rows, is_deletion = self._of_changes(rows, records)
        for name in spec.key:
            if name not in rows.column_names:
                names = [it for it in rows.column_names if not it.startswith(OWN)]
                raise ValueError(f"key names {name!r}, but the columns are {', '.join(names)}")
        is_tombstone = rows[DELETED].combine_chunks()
        if is_deletion is not None:
            rows = rows.set_column(rows.column_names.index(DELETED), DELETED, is_deletion)
        if not spec.key or not is_tombstone.true_count:
            return rows
        positions = rows.select([PARTITION, OFFSET]).filter(is_tombstone)
        tombstones = selected(records, *positions.columns)
        scan = latest.shaped(self._topic, tombstones, **self._key_options())
        sources = [spec.columns.get(it, it) if isinstance(spec.columns, dict) else it for it in spec.key]
        fields = [it.removeprefix("value.") for it in sources]
        keys = [deletions.key_values(key, fields) for key in scan.to_pyarrow()["key"].to_pylist()]
        kinds = [rows[name].type for name in spec.key]
        columns, fits = _key_columns(keys, kinds)
        for name, source, cells in zip(spec.key, sources, columns, strict=True):
            if source != "key":
                filled = pc.replace_with_mask(rows[name].combine_chunks(), is_tombstone, cells)
                rows = rows.set_column(rows.column_names.index(name), name, filled)
        if not fits.false_count:
            return rows
        lacks_key = pc.replace_with_mask(is_tombstone, is_tombstone, pc.invert(fits))
        raw_keys = latest.shaped(self._topic, tombstones, columns=["key"]).to_pyarrow()["key"].to_pylist()
        # A key in Avro may have as many bytes as a number, so the registry decides.
        has_schema = latest.shaped(self._topic, tombstones, columns=["key"], key_format="auto").key_format == "schema"
        reasons = []
        for key, has_fit in zip(raw_keys, fits.to_pylist(), strict=True):
            if not has_fit:
                reasons.append(deletions.reason(key, spec.key, kinds, spec.key_format, has_schema))
        all_reasons = pc.replace_with_mask(rows[_REASON].combine_chunks(), lacks_key, pa.array(reasons, pa.string()))
        return rows.set_column(rows.column_names.index(_REASON), _REASON, all_reasons)

    def _of_changes(self, rows: pa.Table, records: NativeScan) -> tuple[pa.Table, pa.ChunkedArray]:
        """Return Debezium's events as rows of their table, and for each whether it deletes its key."""
        operations = self._operations(records, rows.num_rows)
        # Debezium's JSON converter may write a tombstone as `null`.
        is_tombstone = pc.and_(operations.is_null(), rows[_REASON].is_null())
        rows = rows.set_column(rows.column_names.index(DELETED), DELETED, is_tombstone)
        for name in ("op", "source_time") if self._spec.columns is None else ():
            rows = rows.drop_columns(f"debezium.{name}" if f"debezium.{name}" in rows.column_names else name)
        return rows, pc.or_(is_tombstone, pc.equal(operations, "d").fill_null(False))

    def _key_options(self) -> dict[str, Any]:
        # A key in JSON is parsed from its text, so that its numbers stay exact.
        key_format = "text" if self._spec.key_format == "json" else self._spec.key_format
        return {"columns": ["key"], "key_format": key_format, "errors": "null"}

    def rejections(self, records: NativeScan, misfits: pa.Table) -> pa.Table:
        """Return the records for the topic of rejected records, which have the original key and value as text."""
        scan = selected(records, misfits["partition"], misfits["offset"])
        originals = latest.shaped(self._topic, scan, columns=["key", "value"]).to_pyarrow()
        rejected = misfits.add_column(0, "topic", pa.repeat(self._spec.topic, misfits.num_rows))
        for name in ("key", "value"):
            texts = [_as_text(it) for it in originals[name].to_pylist()]
            rejected = rejected.append_column(name, pa.array(texts, pa.string()))
        return rejected


def _as_text(data: bytes | None) -> str | None:
    return None if data is None or len(data) > _LARGE else data.decode(errors="backslashreplace")


def _key_columns(keys: list[list[Any] | None], kinds: list[pa.DataType]) -> tuple[list[pa.Array], pa.Array]:
    """Return the key columns of tombstones in these types, and for each tombstone whether its key fits them."""

    def converted(some: list[list[Any] | None]) -> list[pa.Array]:
        return [deletions.as_type([key and key[at] for key in some], kind) for at, kind in enumerate(kinds)]

    with suppress(ValueError):
        return converted(keys), pa.array([key is not None for key in keys])
    parts = []
    fits = []
    for key in keys:
        try:
            parts.append(converted([key]))
            fits.append(key is not None)
        except ValueError:
            parts.append(converted([None]))
            fits.append(False)
    return [pa.concat_arrays(cells) for cells in zip(*parts, strict=True)], pa.array(fits)


def _with_reason(rows: pa.Table, mask: Any, reason: str) -> pa.Table:
    """Give these rows a reason why they do not fit, unless they have one."""
    reasons = pc.coalesce(rows[_REASON], pc.if_else(mask, reason, pa.scalar(None, pa.string())))
    return rows.set_column(rows.column_names.index(_REASON), _REASON, reasons)
