//! Ends a read at a byte limit, before the records beyond it are decoded.
//!
//! A row counts as its record's decompressed key, value and headers, plus the fixed width of the scan's columns, which
//! even null cells occupy. Records that produce no row, such as aborted ones, do not count. The row that exceeds a limit
//! is the last one returned, so a read always makes progress.

use arrow_schema::{DataType, Schema};
use strandline_common::ids::Offset;
use strandline_record::{BatchError, RecordView, batches};

use super::keys::KeyFilter;
use super::parallel::PartitionBatchRange;
use super::rows::MAX_DECOMPRESSED_BYTES;
use super::selection::SelectedOffsetsByPartition;
use super::time_range::TimeRange;

/// The byte limits of one read. `None` means no limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ByteLimits {
    /// The read ends with the row that exceeds this limit.
    pub total: Option<usize>,
    /// The read continues with the next partition after the row that exceeds this limit.
    pub per_partition: Option<usize>,
}

/// The position in a chunk after the row that exceeds a limit.
pub(super) struct ChunkCut {
    pub(super) next_offset: Offset,
    /// The size of the chunk's record batches, up to and including the one that contains the row.
    pub(super) kept_bytes: usize,
}

/// Counts the bytes of a read against its limits.
#[derive(Clone)]
pub(super) struct ByteBudget {
    limits: ByteLimits,
    row_width: usize,
    times: TimeRange,
    keys: Option<KeyFilter>,
    total_bytes: usize,
    current_partition: Option<i32>,
    partition_bytes: usize,
}

impl ByteBudget {
    pub(super) fn new(limits: ByteLimits, schema: &Schema, times: TimeRange, keys: Option<KeyFilter>) -> ByteBudget {
        let row_width = schema.fields().iter().map(|field| fixed_width(field.data_type())).sum();
        ByteBudget { limits, row_width, times, keys, total_bytes: 0, current_partition: None, partition_bytes: 0 }
    }

    pub(super) fn is_total_exceeded(&self) -> bool {
        self.limits.total.is_some_and(|limit| self.total_bytes > limit)
    }

    /// Returns whether a limit has ended the rows of `partition`.
    pub(super) fn is_exceeded_for(&self, partition: i32) -> bool {
        let is_partition_exceeded = self.limits.per_partition.is_some_and(|limit| self.partition_bytes > limit);
        self.is_total_exceeded() || (self.current_partition == Some(partition) && is_partition_exceeded)
    }

    /// Counts a row whose record has this [size](payload_bytes). Returns whether it exceeds a limit.
    pub(super) fn charge_row(&mut self, partition: i32, payload_bytes: usize) -> bool {
        if self.current_partition.replace(partition) != Some(partition) {
            self.partition_bytes = 0;
        }
        self.total_bytes += self.row_width + payload_bytes;
        self.partition_bytes += self.row_width + payload_bytes;
        self.is_exceeded_for(partition)
    }

    /// Counts a chunk's rows until one exceeds a limit. Returns `None` if they all fit.
    pub(super) fn charge(
        &mut self,
        chunk: &PartitionBatchRange,
        selection: Option<&SelectedOffsetsByPartition>,
    ) -> Result<Option<ChunkCut>, BatchError> {
        let partition = chunk.partition.partition;
        let selected_offsets = selection.map(|selection| selection.within(partition, &chunk.range));
        let mut aborted = chunk.aborted.clone();
        let mut kept_bytes = 0;
        for batch in batches(&chunk.bytes) {
            let batch = batch?;
            kept_bytes += batch.size_in_bytes();

            let is_aborted = match &mut aborted {
                Some(aborted) => aborted.is_batch_aborted(&batch)?,
                None => false,
            };
            let is_in_range = chunk.range.start < batch.next_offset() && batch.base_offset() < chunk.range.end;
            if is_aborted || batch.is_control() || !is_in_range {
                continue;
            }

            for record in batch.body(MAX_DECOMPRESSED_BYTES)?.iter() {
                let record = record?;
                let is_selected = selected_offsets.is_none_or(|offsets| offsets.binary_search(&record.offset).is_ok());
                if !is_selected || !chunk.range.contains(&record.offset) || !self.times.contains(record.timestamp) {
                    continue;
                }
                if self.keys.as_ref().is_some_and(|keys| !keys.contains(record.key)) {
                    continue;
                }

                if self.charge_row(partition, payload_bytes(&record)) {
                    return Ok(Some(ChunkCut { next_offset: record.offset + 1, kept_bytes }));
                }
            }
        }
        Ok(None)
    }
}

/// Returns the size of a record's key, value and headers.
pub(super) fn payload_bytes(record: &RecordView<'_>) -> usize {
    let length = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
    let header_bytes: usize = record.headers.map(|header| header.key.len() + length(header.value)).sum();
    length(record.key) + length(record.value) + header_bytes
}

/// Returns the bytes that a cell occupies whatever its value. A variable-length cell counts as one 64-bit offset.
pub(super) fn fixed_width(data_type: &DataType) -> usize {
    match data_type {
        DataType::Null => 0,
        DataType::Boolean => 1,
        DataType::Struct(fields) => fields.iter().map(|field| fixed_width(field.data_type())).sum(),
        DataType::FixedSizeBinary(length) => length.unsigned_abs() as usize,
        DataType::FixedSizeList(item, length) => length.unsigned_abs() as usize * fixed_width(item.data_type()),
        _ => data_type.primitive_width().unwrap_or(size_of::<i64>()),
    }
}
