//! Builds a reader's rows from a chunk's columns. Consecutive rows are zero-copy, and scattered ones are copied.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Int64Type, TimestampMillisecondType, UInt32Type};
use arrow_array::{
    Array, ArrayRef, BinaryViewArray, Int32Array, RecordBatch, RecordBatchOptions, StringViewArray, make_array,
};
use arrow_buffer::{Buffer, ScalarBuffer};
use arrow_data::ArrayData;
use arrow_data::transform::MutableArrayData;
use arrow_schema::{DataType, Schema};
use strandline_columns::types::children;
use strandline_common::ids::Offset;

use super::DECODE_COST_FACTOR;
use super::file::OpenChunk;
use super::keys::{Column, ColumnKey, WantedColumns};
use crate::byte_limits::ByteBudget;
use crate::decode_failures::{DecodeFailures, DecodeWarnings};
use crate::keys::KeyFilter;
use crate::row_positions::{PartitionRun, RowPositions};
use crate::rows::DecodedArrowRows;
use crate::scan::TopicScan;
use crate::schema::{ScanColumn, SchemaOrigin};
use crate::selection::SelectedOffsetsByPartition;
use crate::source::PartitionOffsetRange;
use crate::time_range::TimeRange;

/// The conditions that a scan's rows must meet.
pub(super) struct RowFilter {
    read_committed: bool,
    times: TimeRange,
    keys: Option<KeyFilter>,
    selection: Option<SelectedOffsetsByPartition>,
}

/// The rows of a cache hit.
pub(super) struct CachedRows {
    pub(super) rows: DecodedArrowRows,
    /// The byte budget after the rows.
    pub(super) budget: Option<ByteBudget>,
    /// The end of the range, unless a byte limit has ended it earlier.
    pub(super) next_offset: Offset,
}

/// The rows of a chunk that a reader returns.
struct SelectedRows {
    runs: Vec<Range<usize>>,
    /// The number of rows that were examined.
    visited: usize,
    next_offset: Offset,
}

impl RowFilter {
    pub(super) fn new(scan: &TopicScan) -> RowFilter {
        let TopicScan { read_committed, times, keys, selection, .. } = scan;
        RowFilter { read_committed: *read_committed, times: *times, keys: keys.clone(), selection: selection.clone() }
    }

    /// Selects up to `max_rows` rows within `range`, and charges them to `budget`.
    fn select(
        &self,
        chunk: &OpenChunk,
        offsets: &[Offset],
        range: PartitionOffsetRange,
        mut budget: Option<&mut ByteBudget>,
        max_rows: usize,
    ) -> Option<SelectedRows> {
        let first = offsets.partition_point(|offset| *offset < range.start);
        let end = offsets.partition_point(|offset| *offset < range.end);
        let mut selected = SelectedRows { runs: Vec::new(), visited: 0, next_offset: range.end };
        if self.times.is_all() && self.keys.is_none() && self.selection.is_none() && budget.is_none() {
            selected.visited = max_rows.min(end - first);
            selected.runs.push(first..first + selected.visited);
            return Some(selected);
        }

        let load = |column: Column<'_>| chunk.array(column.key()).filter(|array| array.len() == offsets.len());
        let mut timestamps = None;
        if !self.times.is_all() {
            timestamps =
                Some(load(Column::Timestamps)?.as_primitive_opt::<TimestampMillisecondType>()?.values().clone());
        }
        let mut keys = None;
        if let Some(filter) = &self.keys {
            keys = Some((load(Column::RawKeys)?.as_binary_opt::<i32>()?.clone(), filter));
        }
        let mut sizes = None;
        if budget.is_some() {
            sizes = Some(load(Column::RecordSizes)?.as_primitive_opt::<UInt32Type>()?.values().clone());
        }
        let mut wanted_offsets =
            self.selection.as_ref().map(|all| all.within(range.partition, &(range.start..range.end)));

        let mut count = 0;
        for row in first..end {
            selected.visited += 1;
            let is_selected = wanted_offsets.as_mut().is_none_or(|wanted| skip_to(wanted, offsets[row]))
                && timestamps.as_ref().is_none_or(|timestamps| self.times.contains(timestamps[row]))
                && keys
                    .as_ref()
                    .is_none_or(|(keys, filter)| filter.contains(keys.is_valid(row).then(|| keys.value(row))));
            if !is_selected {
                continue;
            }

            match selected.runs.last_mut() {
                Some(run) if run.end == row => run.end += 1,
                _ => selected.runs.push(row..row + 1),
            }
            count += 1;
            if let Some((budget, sizes)) = budget.as_deref_mut().zip(sizes.as_ref())
                && budget.charge_row(range.partition, sizes[row] as usize)
            {
                selected.next_offset = offsets[row] + 1;
                break;
            }
            if count == max_rows {
                break;
            }
        }
        Some(selected)
    }
}

/// Drops the offsets before `offset`, and returns whether `offset` is next.
fn skip_to(offsets: &mut &[Offset], offset: Offset) -> bool {
    while offsets.first().is_some_and(|first| *first < offset) {
        *offsets = &offsets[1..];
    }
    offsets.first() == Some(&offset)
}

/// Returns up to `rows_left` rows of `range`, which must lie within the chunk, or `None` for a miss.
pub(super) fn read(
    chunk: &OpenChunk,
    wanted: &WantedColumns,
    filter: &RowFilter,
    range: PartitionOffsetRange,
    mut budget: Option<ByteBudget>,
    rows_left: u64,
) -> Option<CachedRows> {
    let has_columns = wanted.value_keys.iter().chain(&wanted.decoded_keys).all(|key| chunk.contains(*key));
    if !has_columns || (chunk.files.identity.has_aborted && !filter.read_committed) {
        return None;
    }

    let offsets = chunk.array(Column::Offsets.key())?;
    let max_rows = usize::try_from(rows_left).unwrap_or(usize::MAX);
    let all_offsets = offsets.as_primitive_opt::<Int64Type>()?.values();
    let selected = filter.select(chunk, all_offsets, range, budget.as_mut(), max_rows)?;

    // The chunk does not record where its gaps are.
    let hides_gaps = chunk.has_gaps && chunk.files.offsets != (range.start..selected.next_offset);
    if hides_gaps || selected.visited * DECODE_COST_FACTOR < offsets.len() {
        return None;
    }

    let rows = ChunkRows { chunk, wanted, runs: &selected.runs, offsets }.finish(range.partition)?;
    Some(CachedRows { rows, budget, next_offset: selected.next_offset })
}

/// Loads the selected rows of a chunk's columns.
struct ChunkRows<'a> {
    chunk: &'a OpenChunk,
    wanted: &'a WantedColumns,
    runs: &'a [Range<usize>],
    /// The offsets of all rows in the chunk.
    offsets: ArrayRef,
}

impl ChunkRows<'_> {
    fn len(&self) -> usize {
        self.runs.iter().map(Range::len).sum()
    }

    fn finish(&self, partition: i32) -> Option<DecodedArrowRows> {
        let scan_schema = &self.wanted.scan_schema;
        let offsets = self.selected(&self.offsets)?;
        let fields = self.fields()?;

        let mut arrays = Vec::new();
        let mut schema = Vec::new();
        for ((_, column), field) in scan_schema.columns.iter().zip(self.wanted.schema.fields()) {
            let load = |key| self.column(key, field.data_type());
            let array = match column {
                ScanColumn::Partition => Arc::new(Int32Array::from(vec![partition; self.len()])),
                ScanColumn::Offset => offsets.clone(),
                ScanColumn::Timestamp => load(Column::Timestamps.key())?,
                ScanColumn::Key => load(self.wanted.decoded_keys.unwrap_or_else(|| Column::RawKeys.key()))?,
                ScanColumn::Headers => load(Column::Headers.key())?,
                ScanColumn::Tombstone => load(Column::Tombstones.key())?,
                ScanColumn::Field(index) => fields.get(index)?.clone(),
                ScanColumn::Path(index) => {
                    let path = scan_schema.paths.get(*index)?;
                    path.values(fields.get(&path.field)?).ok()?
                }
                ScanColumn::Error => DecodeFailures::new(self.len()).column().ok()?,
                ScanColumn::Value | ScanColumn::Header(_) => return None,
            };
            schema.push(field.as_ref().clone().with_data_type(array.data_type().clone()));
            arrays.push(array);
        }

        let options = RecordBatchOptions::new().with_row_count(Some(self.len()));
        let batch = RecordBatch::try_new_with_options(Arc::new(Schema::new(schema)), arrays, &options).ok()?;
        let offsets: ScalarBuffer<Offset> = offsets.as_primitive::<Int64Type>().values().clone();
        let positions = RowPositions { partition_runs: vec![PartitionRun { partition, end_row: self.len() }], offsets };
        Some(DecodedArrowRows::new(batch, self.notices(&fields)?, positions))
    }

    /// Returns the projected value fields, by index.
    fn fields(&self) -> Option<BTreeMap<usize, ArrayRef>> {
        let load = |index: &usize| {
            let kind = match self.wanted.scan_schema.json_field(*index) {
                DataType::Utf8 if self.wanted.prefers_views => DataType::Utf8View,
                kind => kind,
            };
            Some((*index, self.column(self.wanted.field_key(*index), &kind)?))
        };
        self.wanted.projected_fields.iter().map(load).collect()
    }

    /// Returns the warnings that do not come from decoding, and that the decoder would therefore report as well.
    fn notices(&self, fields: &BTreeMap<usize, ArrayRef>) -> Option<DecodeWarnings> {
        let scan_schema = &self.wanted.scan_schema;
        let mut notices = DecodeWarnings::default();
        if scan_schema.schemas.is_none() {
            notices.warnings.extend(scan_schema.text_warnings());
        }

        if scan_schema.inferred == SchemaOrigin::No && !fields.is_empty() {
            let tombstones = self.column(Column::Tombstones.key(), &DataType::Boolean)?;
            if tombstones.as_boolean().true_count() < tombstones.len() {
                scan_schema.check_model(fields, &mut notices);
            }
        }
        Some(notices)
    }

    /// Returns the selected rows of a column. `kind` may differ from the stored type only in the layout of its strings and
    /// bytes, or by reading bytes as text.
    fn column(&self, key: ColumnKey, kind: &DataType) -> Option<ArrayRef> {
        let stored = self.chunk.array(key).filter(|array| array.len() == self.offsets.len())?;
        let array: ArrayRef = match kind {
            _ if stored.data_type() == kind => stored,
            DataType::Utf8View | DataType::BinaryView => {
                let views = self.chunk.views(key)?;
                // An empty data buffer breaks Arrow importers.
                let data: Vec<Buffer> =
                    stored.to_data().buffers().get(1).filter(|data| !data.is_empty()).into_iter().cloned().collect();
                let nulls = stored.nulls().cloned();
                if *kind == DataType::Utf8View {
                    Arc::new(StringViewArray::try_new(views, data, nulls).ok()?)
                } else {
                    Arc::new(BinaryViewArray::try_new(views, data, nulls).ok()?)
                }
            }
            _ => make_array(with_layout(stored.to_data(), kind)?),
        };
        self.selected(&array)
    }

    fn selected(&self, array: &ArrayRef) -> Option<ArrayRef> {
        match self.runs {
            _ if self.len() == array.len() => Some(array.clone()),
            // The dictionary would keep the values of other rows, which pandas shows as categories.
            _ if has_dictionary(array.data_type()) => None,
            // A slice of a list would keep the items of other rows, which the checks of a model examine.
            [run] if !array.data_type().is_nested() => Some(array.slice(run.start, run.len())),
            runs => {
                let data = array.to_data();
                let mut copy = MutableArrayData::try_new(vec![&data], false, self.len()).ok()?;
                runs.iter().try_for_each(|run| copy.try_extend(0, run.start, run.end)).ok()?;
                Some(make_array(copy.freeze()))
            }
        }
    }
}

fn has_dictionary(kind: &DataType) -> bool {
    matches!(kind, DataType::Dictionary(..)) || children(kind).iter().any(|child| has_dictionary(child.data_type()))
}

/// Widens the offsets of strings and bytes as `kind` requires, without copying their data. Returns `None` if bytes that
/// are read as text are not UTF-8.
fn with_layout(data: ArrayData, kind: &DataType) -> Option<ArrayData> {
    if data.data_type() == kind {
        return Some(data);
    }

    let mut buffers = data.buffers().to_vec();
    if matches!(kind, DataType::LargeUtf8 | DataType::LargeBinary) {
        let offsets: Vec<i64> = data.buffer::<i32>(0).iter().map(|offset| i64::from(*offset)).collect();
        buffers[0] = Buffer::from_vec(offsets);
    }

    let child_data = data.child_data().iter().zip(children(kind));
    let child_data: Option<_> =
        child_data.map(|(child, field)| with_layout(child.clone(), field.data_type())).collect();
    data.into_builder().data_type(kind.clone()).buffers(buffers).child_data(child_data?).build().ok()
}
