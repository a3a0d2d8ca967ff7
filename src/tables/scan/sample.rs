//! Chooses and reads the records from which formats and types are inferred.
//!
//! The key format, the value format and the fields are inferred in separate passes over the same sample. A remote
//! source keeps the sampled rows if they fit in `MAX_SAMPLE_BYTES`, so that they are downloaded once even if their
//! batches are too large to cache.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, RecordBatch};
use strandline_codecs::catalog::ColumnForm;
use strandline_codecs::infer::{SampleVisitor, header};
use strandline_common::ids::Offset;

use crate::ScanError;
use crate::parts::TopicScanSpec;
use crate::scan::TopicScan;
use crate::schema::{ScanColumn, ScanSchema};
use crate::source::PartitionOffsetRange;

/// The maximum size of a cached sample, in bytes.
const MAX_SAMPLE_BYTES: usize = 8 << 20;

/// How many times more offsets are sampled if a key filter rejects most of them.
const KEYED_SAMPLE_FACTOR: u64 = 16;

/// Passes the keys or values of a set of records to a visitor, like [`TopicScan::for_each_payload`].
pub(crate) type Payloads<'a> = &'a dyn Fn(ColumnForm, SampleVisitor<'_>) -> Result<(), ScanError>;

/// The keys, values and headers of the scan that `spec` describes.
#[derive(Debug)]
pub(crate) struct SampledRows {
    spec: TopicScanSpec,
    batches: Vec<RecordBatch>,
}

impl TopicScan {
    /// Returns a scan of about `rows` records, from the start, the middle and the end of each partition.
    pub(super) fn sample(&self, rows: u64) -> TopicScan {
        if self.limit.is_some_and(|limit| limit <= rows) {
            return self.clone();
        }
        let rows = if self.keys.is_some() { rows.saturating_mul(KEYED_SAMPLE_FACTOR) } else { rows };
        let non_empty: Vec<_> = self.ranges.iter().copied().filter(|range| range.start < range.end).collect();
        // Sample at least 30 offsets per partition, because a partition may end in transaction markers.
        let offsets_per_partition = (rows / non_empty.len().max(1) as u64).max(30);

        let mut ranges = Vec::new();
        for range in non_empty {
            let PartitionOffsetRange { partition, start, end } = range;
            if let Some(selected) =
                self.selected_samples(range, usize::try_from(offsets_per_partition).unwrap_or(usize::MAX))
            {
                ranges.extend(selected);
            } else if end.abs_diff(start) <= offsets_per_partition {
                ranges.push(range);
            } else {
                let third = (offsets_per_partition / 3) as Offset;
                let starts = [start, start + (end - start - third) / 2, end - third];
                ranges.extend(starts.map(|start| PartitionOffsetRange { partition, start, end: start + third }));
            }
        }
        TopicScan { ranges, limit: None, ..self.clone() }
    }

    /// Returns a scan of about `rows` records, or of all records if `rows` is `None`.
    pub(super) fn sample_or_all(&self, rows: Option<usize>) -> TopicScan {
        rows.map_or_else(|| self.clone(), |rows| self.sample(rows as u64))
    }

    /// Returns a separate scan for each range. A scan with a limit is not split.
    pub(super) fn each_range(&self) -> impl Iterator<Item = TopicScan> {
        let size = if self.limit.is_some() { usize::MAX } else { 1 };
        self.ranges.chunks(size).map(|ranges| TopicScan { ranges: ranges.to_vec(), ..self.clone() })
    }

    /// Passes each non-null key or value to `visitor`, along with its schema ID header, if any.
    pub(crate) fn for_each_payload(&self, form: ColumnForm, visitor: SampleVisitor<'_>) -> Result<(), ScanError> {
        let scan = self.with_shape(payload_columns())?;
        let spec = scan.parts();
        let remote = self.source.as_remote();
        // A remote source caches the last sample, so that repeated inference passes do not fetch it again.
        if let Some(sample) = remote.and_then(|remote| remote.sampled_rows()).filter(|sample| sample.spec == spec) {
            return sample.batches.iter().try_for_each(|batch| visit(batch, form, visitor));
        }

        let mut reader = scan.reader().sampling();
        let mut kept = remote.map(|_| Vec::new());
        let mut bytes = 0;
        while let Some(batch) = reader.next_batch()? {
            visit(&batch, form, visitor)?;
            if let Some(batches) = &mut kept {
                bytes += detached_size(&batch);
                if bytes <= MAX_SAMPLE_BYTES {
                    batches.push(detach(&batch)?);
                } else {
                    kept = None;
                }
            }
        }

        if let Some((remote, batches)) = remote.zip(kept) {
            remote.keep_sampled_rows(SampledRows { spec, batches });
        }
        Ok(())
    }
}

/// Returns the columns that [`visit`] expects.
pub(crate) fn payload_columns() -> ScanSchema {
    ScanSchema::from_columns(&[ScanColumn::Key, ScanColumn::Value, ScanColumn::Headers])
}

/// Passes each non-null key or value of a batch to `visitor`.
pub(crate) fn visit(batch: &RecordBatch, form: ColumnForm, visitor: SampleVisitor<'_>) -> Result<(), ScanError> {
    let payloads = batch.column(usize::from(form != ColumnForm::Key)).as_binary_view();
    let headers = batch.column(2).as_list::<i32>();
    for row in (0..batch.num_rows()).filter(|row| payloads.is_valid(*row)) {
        visitor(payloads.value(row), header(headers, row, form.header()))?;
    }
    Ok(())
}

fn detached_size(batch: &RecordBatch) -> usize {
    let size = |column: &ArrayRef| match column.as_binary_view_opt() {
        Some(views) => views.total_buffer_bytes_used() + views.views().inner().len(),
        None => column.get_buffer_memory_size(),
    };
    batch.columns().iter().map(size).sum()
}

/// Copies the keys and values, so that they do not keep their fetch responses in memory.
fn detach(batch: &RecordBatch) -> Result<RecordBatch, ScanError> {
    let copy = |column: &ArrayRef| match column.as_binary_view_opt() {
        Some(views) => Arc::new(views.gc()) as ArrayRef,
        None => column.clone(),
    };
    Ok(RecordBatch::try_new(batch.schema(), batch.columns().iter().map(copy).collect())?)
}
