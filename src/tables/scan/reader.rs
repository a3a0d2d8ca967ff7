//! Reads a scan, batch by batch.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::{RecordBatch, RecordBatchReader};
use arrow_cast::can_cast_types;
use arrow_schema::{ArrowError, DataType, Schema, SchemaRef};
use strandline_common::ids::{Offset, TopicPartition};
use strandline_network::scheduler::FetchDemand;
use strandline_record::batches;

use super::ScanError;
use super::byte_limits::ByteLimits;
use super::chunk_decoder::ChunkDecoder;
use super::chunks::{ChunkReader, ScanProgress};
use super::column::compacted;
use super::column_cache::CachingReader;
use super::decode_failures::DecodeWarnings;
use super::exact_cast::exact_cast;
use super::missing::LostRange;
use super::outgrown::{OutgrownParts, Widening};
use super::parallel::PartitionBatchRange;
use super::row_positions::{RecordPosition, RowPositions};
use super::rows::DecodedArrowRows;
use super::scan::TopicScan;
use super::schema::{Binary, DecodeErrorPolicy, ScanSchema};

/// The number of bytes sampled to estimate the size of a scan.
const ESTIMATE_BYTES: u64 = 4 << 20;

/// The result of [`TopicScan::count_with_lost`].
#[derive(Debug)]
pub struct ScanCount {
    /// The number of records.
    pub records: u64,
    /// The deleted offsets that were skipped.
    pub lost: Vec<LostRange>,
}

impl TopicScan {
    /// Returns a reader that starts at the beginning of the scan and uses the scan's schema.
    pub fn reader(&self) -> ScanReader {
        self.read_as(self.schema(), self.scan_schema.clone())
    }

    /// Returns a reader for callers that materialize the whole table. If the schema was inferred and a value does not
    /// match it, the reader fails with [`ScanError::Outgrown`]. The caller can then retry with [`TopicScan::widened`].
    pub fn reader_of_all(&self) -> ScanReader {
        let mut reader = self.reader();
        reader.decoder.may_outgrow = self.scan_schema.is_inferred();
        reader
    }

    /// Like [`TopicScan::reader_of_all`], for callers that keep every batch. The reader may skip rows that do not match the
    /// schema and fail only at the end, after which [`ScanReader::widen`] completes the table.
    pub fn widening_reader(&self) -> ScanReader {
        let mut reader = self.reader_of_all();
        let can_skip_rows = reader.decoder.may_outgrow && reader.decoder.is_parallel && self.selection.is_none();
        reader.decoder.outgrown = can_skip_rows.then(OutgrownParts::default);
        reader
    }

    /// Returns a reader that casts rows to the types in `wanted`, which must have the scan's column names in the same
    /// order.
    ///
    /// # Errors
    /// [`ScanError::Invalid`] if the names differ, or a column cannot be cast to the requested type.
    pub fn reader_in(&self, wanted: &Schema) -> Result<ScanReader, ScanError> {
        let scanned = self.schema();
        let names = |schema: &Schema| schema.fields().iter().map(|field| field.name().clone()).collect::<Vec<_>>();
        if names(&scanned) != names(wanted) {
            return Err(ScanError::Invalid(format!(
                "the requested schema has the columns {:?}: it must have those of the scan, {:?}",
                names(wanted),
                names(&scanned)
            )));
        }

        let types = || wanted.fields().iter().map(|field| field.data_type());
        let mut scan_schema = self.scan_schema.clone();
        if types().any(|kind| matches!(kind, DataType::BinaryView | DataType::Utf8View)) {
            scan_schema.binary = Binary::View;
        } else if types().any(|kind| matches!(kind, DataType::LargeBinary | DataType::LargeUtf8)) {
            scan_schema.binary = Binary::Large;
        } else if types().any(|kind| matches!(kind, DataType::Binary | DataType::Utf8)) {
            scan_schema.binary = Binary::Small;
        }

        let scanned = scan_schema.schema();
        for (scanned, wanted) in scanned.fields().iter().zip(wanted.fields()) {
            let from = scanned.data_type();
            let to = wanted.data_type();
            if !(from.equals_datatype(to) || can_cast_types(from, to)) {
                let name = scanned.name();
                return Err(ScanError::Invalid(format!("column {name:?} is {from}: it cannot be read as {to}")));
            }
        }

        // Use the requested types, but keep the scan's nullability. Types that differ only in nested field names need
        // no cast.
        let fields = scanned.fields().iter().zip(wanted.fields()).map(|(scanned, wanted)| {
            let field = scanned.as_ref().clone();
            let is_same = scanned.data_type().equals_datatype(wanted.data_type());
            if is_same { field } else { field.with_data_type(wanted.data_type().clone()) }
        });
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        Ok(self.read_as(schema, scan_schema))
    }

    fn read_as(&self, schema: SchemaRef, scan_schema: ScanSchema) -> ScanReader {
        let key_schemas = scan_schema.key_schemas.as_ref().map(|key| &key.schemas);
        for schemas in scan_schema.schemas.iter().chain(key_schemas) {
            schemas.set_topic(self.topic());
            schemas.forget_failed_lookups();
        }

        ScanReader {
            chunks: ChunkReader::new(self),
            cache: CachingReader::new(self, &scan_schema),
            decoder: ChunkDecoder::new(self, scan_schema),
            schema,
            ready: None,
            last_row: None,
            rows_until_limit: self.limit.unwrap_or(u64::MAX),
            unreturned_selected_rows: self.selected_rows().unwrap_or(0),
            deferred_error: None,
            notices: DecodeWarnings::default(),
            has_misfits: false,
            has_next_offsets: false,
        }
    }

    /// Returns the number of offsets in the scan, capped at its limit.
    pub fn offsets(&self) -> u64 {
        let offsets: u64 = self.ranges.iter().map(|range| (range.end - range.start) as u64).sum();
        offsets.min(self.limit.unwrap_or(u64::MAX))
    }

    /// Estimates the number of log bytes that the scan covers, by extrapolating from its first record batches.
    ///
    /// # Errors
    /// The errors of [`ScanReader::next_batch`].
    pub fn estimated_size(&self) -> Result<u64, ScanError> {
        let mut size = 0;
        let mut offsets = 0;
        for scan in self.each_range() {
            let mut chunks = ChunkReader::new(&scan);
            chunks.options.is_sample = true;
            if self.limit.is_none() {
                chunks.options.demand = FetchDemand::Bytes(ESTIMATE_BYTES as usize);
            }

            while size < ESTIMATE_BYTES
                && offsets < self.offsets()
                && let Some(chunk) = chunks.next_chunk()?
            {
                for batch in batches(&chunk.bytes).flatten() {
                    size += batch.size_in_bytes() as u64;
                    offsets += batch.next_offset().abs_diff(batch.base_offset());
                }
            }
            if size > 0 {
                break;
            }
        }

        Ok(size.saturating_mul(self.offsets()) / offsets.max(1))
    }

    /// Counts the rows using only the record batch headers where possible, without decompressing or decoding. A scan
    /// with a time range also has to read the record timestamps.
    ///
    /// # Errors
    /// The errors of [`ScanReader::next_batch`].
    pub fn count(&self) -> Result<u64, ScanError> {
        Ok(self.count_with_lost()?.records)
    }

    /// Like [`TopicScan::count`], but also returns the deleted offsets that were skipped.
    ///
    /// # Errors
    /// The errors of [`ScanReader::next_batch`].
    pub fn count_with_lost(&self) -> Result<ScanCount, ScanError> {
        if let Some(rows) = self.selected_rows() {
            return Ok(ScanCount { records: rows.min(self.limit.unwrap_or(u64::MAX)), lost: Vec::new() });
        }
        let mut count = 0;
        if self.selection.is_some() || self.keys.is_some() {
            let mut reader = self.with_shape(ScanSchema::from_columns(&[]))?.reader();
            while let Some(batch) = reader.next_batch()? {
                count += batch.num_rows() as u64;
            }
            return Ok(ScanCount { records: count, lost: reader.take_lost() });
        }

        let limit = self.limit.unwrap_or(u64::MAX);
        let mut chunks = ChunkReader::new(self);
        while count < limit
            && let Some(PartitionBatchRange { partition, range, bytes, mut aborted }) = chunks.next_chunk()?
        {
            let corrupt = |source| ScanError::Batch { partition: TopicPartition::clone(&partition), source };
            for batch in batches(&bytes) {
                let batch = batch.map_err(corrupt)?;
                let aborted = aborted.as_mut();
                let dropped = aborted.map_or(Ok(false), |aborted| aborted.is_batch_aborted(&batch)).map_err(corrupt)?;
                if dropped
                    || batch.is_control()
                    || batch.last_offset() < range.start
                    || batch.base_offset() >= range.end
                {
                    continue;
                }
                if self.times.is_all() && range.start <= batch.base_offset() && batch.last_offset() < range.end {
                    count += u64::try_from(batch.record_count()).unwrap_or(0);
                    continue;
                }
                count += self.times.find_matches(&batch, &range).map_err(corrupt)?.count;
            }
        }
        Ok(ScanCount { records: count.min(limit), lost: chunks.lost })
    }
}

/// A decoded record batch, and the number of its rows that have been returned.
struct ReadyRows {
    batch: RecordBatch,
    positions: RowPositions,
    returned_rows: usize,
}

/// Reads a scan, batch by batch.
pub struct ScanReader {
    pub(super) chunks: ChunkReader,
    decoder: ChunkDecoder,
    /// `None` if the read cannot use the column cache.
    cache: Option<CachingReader>,
    /// The schema to which the decoded rows are cast.
    schema: SchemaRef,
    /// Decoded rows that have not been returned yet.
    ready: Option<ReadyRows>,
    last_row: Option<RecordPosition>,
    rows_until_limit: u64,
    unreturned_selected_rows: u64,
    /// An error that is deferred until the preceding rows have been returned.
    deferred_error: Option<ScanError>,
    notices: DecodeWarnings,
    has_misfits: bool,
    has_next_offsets: bool,
}

impl ScanReader {
    /// Marks this read as a [sample](super::source::RangeReadOptions::is_sample).
    pub(super) fn sampling(mut self) -> ScanReader {
        self.chunks.options.is_sample = true;
        self
    }

    /// Makes a reader that has not started end normally at these limits. See [`ScanReader::next_offsets`].
    pub fn with_byte_limits(mut self, limits: ByteLimits) -> ScanReader {
        self.chunks.set_byte_limits(limits, &self.schema);
        self
    }

    /// Lets batches from the column cache have string views in place of the schema's strings, for a caller that would
    /// convert to views anyway.
    pub fn prefer_string_views(&mut self) {
        self.cache.iter_mut().for_each(CachingReader::prefer_views);
    }

    /// Declares that this read only prepares another, so that the two together count as one for the column cache.
    pub fn mark_as_preparatory(&mut self) {
        self.cache.iter_mut().for_each(|cache| cache.is_counted = false);
    }

    #[cfg(test)]
    pub(super) fn without_cache(self) -> ScanReader {
        ScanReader { cache: None, ..self }
    }

    #[cfg(test)]
    pub(super) fn with_part_bytes(mut self, part_bytes: usize) -> ScanReader {
        self.decoder.part_bytes = part_bytes;
        self
    }

    /// Returns the schema of the record batches.
    pub fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    /// Returns the reader's progress, which can be read from another thread.
    pub fn progress(&self) -> Arc<ScanProgress> {
        self.chunks.progress.clone()
    }

    /// Returns the decode warnings collected so far.
    pub fn notices(&self) -> &DecodeWarnings {
        &self.notices
    }

    /// Returns the partition and offset of the last row that was returned.
    pub fn last_row(&self) -> Option<RecordPosition> {
        self.last_row
    }

    /// Returns the offset at which another read must resume, for each partition that this read has reached. A range that
    /// was read completely reports its end. After [`ScanError::Outgrown`], the offsets before these must be read again,
    /// and include the value that did not match.
    ///
    /// Returns `None` before the end of the read, and if the row limit or another error has stopped it.
    pub fn next_offsets(&self) -> Option<&BTreeMap<i32, Offset>> {
        self.has_next_offsets.then_some(&self.chunks.next_offsets)
    }

    /// Returns whether the reader stopped because it reached its row limit or an error.
    pub fn has_stopped_early(&self) -> bool {
        self.rows_until_limit == 0
    }

    /// Takes the deleted offsets that the reader has skipped since the last call.
    pub fn take_lost(&mut self) -> Vec<LostRange> {
        std::mem::take(&mut self.chunks.lost)
    }

    /// Returns whether any valid JSON value was replaced with null because it did not match its column's inferred type.
    pub fn has_lost_values(&self) -> bool {
        self.has_misfits
            && self.decoder.scan_schema.schemas.is_none()
            && self.decoder.scan_schema.on_error == DecodeErrorPolicy::Null
    }

    /// Returns the next record batch, or `None` at the end. After an error, all later calls return `None`.
    ///
    /// # Errors
    /// [`ScanError::Gone`] for deleted rows under [`GapPolicy::Fail`](super::GapPolicy::Fail), and errors of reading, decompressing and decoding. The rows
    /// before a record that cannot be decoded are returned first.
    pub fn next_batch(&mut self) -> Result<Option<RecordBatch>, ScanError> {
        let was_stopped = self.has_stopped_early();
        let next = self.try_next();
        self.has_next_offsets |= !was_stopped && matches!(next, Ok(None) | Err(ScanError::Outgrown));
        if matches!(next, Ok(None)) && !was_stopped {
            self.cache.iter_mut().for_each(CachingReader::finish);
        }

        if next.is_err() {
            self.rows_until_limit = 0;
            self.ready = None;
            self.deferred_error = None;
        }
        if self.rows_until_limit == 0 {
            self.chunks.close();
        }
        if !matches!(next, Ok(Some(_))) {
            self.decoder.release_memory();
        }
        next
    }

    /// Widens `scan` after its [widening reader](TopicScan::widening_reader) has returned `batches` and then
    /// [`ScanError::Outgrown`]. If the result is complete, the reader counts as having read every row.
    ///
    /// # Errors
    /// The errors of [`TopicScan::widened`], and of decoding the skipped rows.
    pub fn widen(&mut self, scan: &TopicScan, batches: Vec<RecordBatch>) -> Result<Widening, ScanError> {
        let Some(outgrown) = self.decoder.outgrown.take() else { return Ok(Widening::Inconclusive) };
        let widening = outgrown.widen(scan, &self.decoder.scan_schema, batches, &mut self.notices)?;
        if matches!(widening, Widening::Complete(..)) {
            self.rows_until_limit = u64::MAX;
            self.cache.iter_mut().for_each(CachingReader::finish);
        }
        Ok(widening)
    }

    fn try_next(&mut self) -> Result<Option<RecordBatch>, ScanError> {
        if self.rows_until_limit == 0 {
            return Ok(None);
        }
        if self.ready.is_none() {
            self.ready = self.decode_next_batch()?;
        }
        let Some(mut ready) = self.ready.take() else {
            return match self.unreturned_selected_rows.saturating_sub(self.chunks.lost_selected_rows) {
                0 if self.decoder.outgrown.as_ref().is_some_and(|parts| !parts.is_empty()) => Err(ScanError::Outgrown),
                0 => Ok(None),
                // The remaining selected rows may lie beyond the limit.
                _ if self.chunks.has_exceeded_byte_limit => Ok(None),
                records => Err(ScanError::Compacted { topic: self.chunks.source.topic().to_owned(), records }),
            };
        };

        let max_rows = self.decoder.batch_rows.min(usize::try_from(self.rows_until_limit).unwrap_or(usize::MAX));
        let rows = max_rows.min(ready.batch.num_rows() - ready.returned_rows);
        let batch = ready.batch.slice(ready.returned_rows, rows);
        ready.returned_rows += rows;
        self.last_row = ready.returned_rows.checked_sub(1).and_then(|row| ready.positions.get(row)).or(self.last_row);
        if ready.returned_rows < ready.batch.num_rows() {
            self.ready = Some(ready);
        }
        self.rows_until_limit -= rows as u64;
        self.unreturned_selected_rows = self.unreturned_selected_rows.saturating_sub(rows as u64);

        if Arc::ptr_eq(&self.decoder.schema, &self.schema) || self.decoder.schema == self.schema {
            return Ok(Some(batch));
        }
        let columns = batch.columns().iter().zip(self.schema.fields());
        let cast = columns.map(|(column, field)| exact_cast(column, field, &mut self.notices.warnings));
        Ok(Some(RecordBatch::try_new(self.schema.clone(), cast.collect::<Result<_, _>>()?)?))
    }

    /// Decodes the next batch of rows. Returns `None` if no rows remain.
    fn decode_next_batch(&mut self) -> Result<Option<ReadyRows>, ScanError> {
        if let Some(error) = self.deferred_error.take() {
            return Err(error);
        }
        let rows = match &mut self.cache {
            Some(cache) => cache.next_rows(&mut self.decoder, &mut self.chunks, self.rows_until_limit)?,
            None => self.decoder.next_rows(&mut self.chunks, self.rows_until_limit)?,
        };
        let Some(rows) = rows else { return Ok(None) };

        let DecodedArrowRows { batch, error: failed, has_misfits: misfits, notices, positions, .. } = rows;
        self.notices.add(notices);
        self.has_misfits |= misfits;
        self.notices.untyped.extend(self.decoder.scan_schema.untyped(&batch).cloned());
        match failed {
            Some(error) if batch.num_rows() == 0 => Err(error),
            failed => {
                self.deferred_error = failed;
                // Compact remote batches: views keep whole fetch responses on the heap, whereas mapped segments cost no
                // heap memory. A few keys' rows would likewise keep all decompressed batches.
                let is_cheap = self.chunks.source.is_local() && self.chunks.keys.is_none();
                let batch = if is_cheap { batch } else { compacted(batch)? };
                Ok(Some(ReadyRows { batch, positions, returned_rows: 0 }))
            }
        }
    }
}

impl Iterator for ScanReader {
    type Item = Result<RecordBatch, ArrowError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_batch().map_err(ArrowError::from).transpose()
    }
}

impl RecordBatchReader for ScanReader {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }
}
