//! Reads a scan, batch by batch.
//!
//! JSON and schema-encoded values are decoded in parallel, unless the scan has a limit. The reader collects a few parts
//! of the log per thread, waits until all of them are decoded, and returns them in order. As a result, no decoding
//! thread outlives a call, and memory usage is bounded.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arrow_array::{RecordBatch, RecordBatchReader};
use arrow_cast::can_cast_types;
use arrow_schema::{ArrowError, DataType, Schema, SchemaRef};
use strandline_client::consumer::batch::AbortedProducers;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_network::scheduler::FetchDemand;
use strandline_record::batches;

use super::cell_bytes::CellBuffers;
use super::column::compacted;
use super::decode_failures::DecodeWarnings;
use super::exact_cast::exact_cast;
use super::missing::{GapPolicy, LostRange};
use super::outgrown::{OutgrownParts, Widening};
use super::parallel::{self, BatchSizeEstimator, ParallelDecodeCapacity, PartitionBatchRange};
use super::ranges::open_ranges;
use super::row_positions::RowPositions;
use super::rows::{ArrowRowsBuilder, DecodedArrowRows};
use super::scan::{BATCH_ROWS, TopicScan};
use super::schema::{Binary, DecodeErrorPolicy, ScanSchema};
use super::schema_prefetch::prefetch_schemas;
use super::selection::SelectedOffsetsByPartition;
use super::source::{PartitionCursor, PartitionOffsetRange, RangeReadOptions, SharedScanSource};
use super::time_range::TimeRange;
use super::{ScanError, monitor};

/// The approximate maximum number of bytes collected for one record batch.
const BATCH_BYTES: usize = 32 << 20;
/// The approximate decompressed size of a part, which one thread decodes into one record batch.
const PART_BYTES: usize = 2 << 20;
/// The number of parts collected per thread. More parts reduce the time that threads spend waiting for each other.
const PARTS_PER_THREAD: usize = 4;
/// The approximate maximum number of fetched bytes collected for decoding. Together with one more chunk (8 MiB), the
/// read-ahead (16 MiB) and the sample cache (16 MiB), a remote scan buffers up to about 64 MiB.
const REMOTE_BYTES: usize = 24 << 20;
/// The number of bytes sampled to estimate the size of a scan.
const ESTIMATE_BYTES: u64 = 4 << 20;

impl TopicScan {
    /// Returns a reader that starts at the beginning of the scan and uses the scan's schema.
    pub fn reader(&self) -> ScanReader {
        self.read_as(self.schema(), self.scan_schema.clone())
    }

    /// Returns a reader for callers that materialize the whole table. If the schema was inferred and a value does not
    /// match it, the reader fails with [`ScanError::Outgrown`]. The caller can then retry with [`TopicScan::widened`].
    pub fn reader_of_all(&self) -> ScanReader {
        ScanReader { may_outgrow: self.scan_schema.is_inferred(), ..self.reader() }
    }

    /// Like [`TopicScan::reader_of_all`], for callers that keep every batch. The reader may skip rows that do not match the
    /// schema and fail only at the end, after which [`ScanReader::widen`] completes the table.
    pub fn widening_reader(&self) -> ScanReader {
        let reader = self.reader_of_all();
        let can_skip_rows = reader.may_outgrow && reader.is_parallel && self.selection.is_none();
        ScanReader { outgrown: can_skip_rows.then(OutgrownParts::default), ..reader }
    }

    /// Returns a reader that casts rows to the types in `wanted`, which must have the scan's column names in the same
    /// order.
    ///
    /// # Errors
    /// [`ScanError::Invalid`] if the names differ, or a column cannot be cast to the requested type.
    pub fn reader_in(&self, wanted: &Schema) -> Result<ScanReader, ScanError> {
        let own = self.schema();
        let names = |schema: &Schema| schema.fields().iter().map(|field| field.name().clone()).collect::<Vec<_>>();
        if names(&own) != names(wanted) {
            return Err(ScanError::Invalid(format!(
                "the requested schema has the columns {:?}: it must have those of the scan, {:?}",
                names(wanted),
                names(&own)
            )));
        }
        let types = || wanted.fields().iter().map(|field| field.data_type());
        let mut scan_schema = self.scan_schema.clone();
        if types().any(|t| matches!(t, DataType::BinaryView | DataType::Utf8View)) {
            scan_schema.binary = Binary::View;
        } else if types().any(|t| matches!(t, DataType::LargeBinary | DataType::LargeUtf8)) {
            scan_schema.binary = Binary::Large;
        } else if types().any(|t| matches!(t, DataType::Binary | DataType::Utf8)) {
            scan_schema.binary = Binary::Small;
        }
        let own = scan_schema.schema();
        for (own, wanted) in own.fields().iter().zip(wanted.fields()) {
            let from = own.data_type();
            let to = wanted.data_type();
            if !(from.equals_datatype(to) || can_cast_types(from, to)) {
                let name = own.name();
                return Err(ScanError::Invalid(format!("column {name:?} is {from}: it cannot be read as {to}")));
            }
        }
        // Use the requested types, but keep the scan's nullability. Types that differ only in nested field names need
        // no cast.
        let fields = own.fields().iter().zip(wanted.fields()).map(|(own, wanted)| {
            let same = own.data_type().equals_datatype(wanted.data_type());
            if same { own.as_ref().clone() } else { own.as_ref().clone().with_data_type(wanted.data_type().clone()) }
        });
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        Ok(self.read_as(schema, scan_schema))
    }

    fn read_as(&self, schema: SchemaRef, scan_schema: ScanSchema) -> ScanReader {
        let key_schemas = scan_schema.key_schemas.as_ref().map(|(schemas, _)| schemas);
        scan_schema.schemas.iter().chain(key_schemas).for_each(|schemas| schemas.set_topic(self.topic()));
        ScanReader {
            is_parallel: scan_schema.json.is_some() && self.limit.is_none(),
            own: scan_schema.schema(),
            schema,
            scan_schema,
            source: self.source.clone(),
            waiting: self.ranges.iter().copied().filter(|range| range.start < range.end).collect(),
            cursor: None,
            demand: self.limit.map_or(FetchDemand::All, FetchDemand::Offsets),
            is_sample: false,
            current: None,
            part_bytes: PART_BYTES,
            rest: None,
            decoded: VecDeque::new(),
            ready: None,
            buffers: CellBuffers::default(),
            last_row: None,
            gap_policy: self.gap_policy,
            lost: Vec::new(),
            batch_rows: self.batch_rows,
            left: self.limit.unwrap_or(u64::MAX),
            read_committed: self.read_committed,
            times: self.times,
            selection: self.selection.clone(),
            missing: self.selected_rows().unwrap_or(0),
            may_outgrow: false,
            outgrown: None,
            failed: None,
            notices: DecodeWarnings::default(),
            has_misfits: false,
            progress: Arc::new(ScanProgress {
                offsets: self.offsets(),
                done: AtomicU64::new(0),
                has_gaps: AtomicBool::new(false),
            }),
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
            let mut reader = scan.reader().sampling();
            if self.limit.is_none() {
                reader.demand = FetchDemand::Bytes(ESTIMATE_BYTES as usize);
            }
            while size < ESTIMATE_BYTES
                && offsets < self.offsets()
                && let Some(chunk) = reader.next_chunk()?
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
        Ok(self.count_with_lost()?.0)
    }

    /// Like [`TopicScan::count`], but also returns the deleted offsets that were skipped.
    ///
    /// # Errors
    /// The errors of [`ScanReader::next_batch`].
    pub fn count_with_lost(&self) -> Result<(u64, Vec<LostRange>), ScanError> {
        if let Some(rows) = self.selected_rows() {
            return Ok((rows.min(self.limit.unwrap_or(u64::MAX)), Vec::new()));
        }
        let mut count = 0;
        if self.selection.is_some() {
            let mut reader = self.with_shape(ScanSchema::from_columns(&[]))?.reader();
            while let Some(batch) = reader.next_batch()? {
                count += batch.num_rows() as u64;
            }
            return Ok((count, reader.lost));
        }
        let mut reader = self.reader();
        while count < reader.left
            && let Some(PartitionBatchRange { partition, range, bytes, mut aborted }) = reader.next_chunk()?
        {
            let corrupt = |source| ScanError::Batch { partition: TopicPartition::clone(&partition), source };
            for batch in batches(&bytes) {
                let batch = batch.map_err(corrupt)?;
                let aborted = aborted.as_mut();
                let dropped = aborted.map_or(Ok(false), |aborted| aborted.drops(&batch)).map_err(corrupt)?;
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
                count += self.times.find(&batch, &range).map_err(corrupt)?.0;
            }
        }
        Ok((count.min(self.limit.unwrap_or(u64::MAX)), reader.lost))
    }
}

/// The progress of a reader.
#[derive(Debug)]
pub struct ScanProgress {
    offsets: u64,
    done: AtomicU64,
    has_gaps: AtomicBool,
}

impl ScanProgress {
    /// Returns the number of offsets in the scan, capped at its limit.
    pub fn total(&self) -> u64 {
        self.offsets
    }

    /// Returns whether the reader has passed any offsets that compaction removed.
    pub fn has_gaps(&self) -> bool {
        self.has_gaps.load(Ordering::Relaxed)
    }

    /// Returns the number of offsets that were read.
    pub fn done(&self) -> u64 {
        self.done.load(Ordering::Relaxed).min(self.offsets)
    }
}

/// The partition that is being read.
struct ActivePartitionScan {
    partition: Arc<TopicPartition>,
    range: PartitionOffsetRange,
    /// The next offset to read.
    at: Offset,
}

/// A decoded record batch, and the number of its rows that have been returned.
struct ReadyRows {
    batch: RecordBatch,
    positions: RowPositions,
    returned: usize,
}

/// Reads a scan, batch by batch.
pub struct ScanReader {
    /// The schema in which rows are decoded. They are cast to `schema` before they are returned.
    own: SchemaRef,
    schema: SchemaRef,
    scan_schema: ScanSchema,
    source: SharedScanSource,
    waiting: VecDeque<PartitionOffsetRange>,
    /// The cursor over all ranges, opened on the first read.
    cursor: Option<Box<dyn PartitionCursor>>,
    demand: FetchDemand,
    is_sample: bool,
    current: Option<ActivePartitionScan>,
    /// Whether values are decoded on multiple threads.
    is_parallel: bool,
    part_bytes: usize,
    /// The remainder of a chunk that did not fit in one part.
    rest: Option<PartitionBatchRange>,
    /// The parts that were decoded in parallel, in scan order. A widening reader also keeps the input of outgrown parts.
    decoded: VecDeque<Result<(Vec<PartitionBatchRange>, DecodedArrowRows), ScanError>>,
    /// Decoded rows that have not been returned yet.
    ready: Option<ReadyRows>,
    buffers: CellBuffers,
    last_row: Option<(i32, Offset)>,
    gap_policy: GapPolicy,
    /// The skipped offset ranges that the caller has not retrieved yet.
    lost: Vec<LostRange>,
    batch_rows: usize,
    left: u64,
    read_committed: bool,
    times: TimeRange,
    selection: Option<SelectedOffsetsByPartition>,
    /// The number of selected rows that were not returned yet.
    missing: u64,
    may_outgrow: bool,
    /// The parts that a [widening reader](TopicScan::widening_reader) has skipped.
    outgrown: Option<OutgrownParts>,
    /// An error that is deferred until the preceding rows have been returned.
    failed: Option<ScanError>,
    notices: DecodeWarnings,
    has_misfits: bool,
    progress: Arc<ScanProgress>,
}

impl ScanReader {
    /// Marks this read as a [sample](RangeReadOptions::is_sample).
    pub(super) fn sampling(self) -> ScanReader {
        ScanReader { is_sample: true, ..self }
    }

    #[cfg(test)]
    pub(super) fn with_part_bytes(self, part_bytes: usize) -> ScanReader {
        ScanReader { part_bytes, ..self }
    }

    /// Returns the schema of the record batches.
    pub fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    /// Returns the reader's progress, which can be read from another thread.
    pub fn progress(&self) -> Arc<ScanProgress> {
        self.progress.clone()
    }

    /// Returns the decode warnings collected so far.
    pub fn notices(&self) -> &DecodeWarnings {
        &self.notices
    }

    /// Returns the partition and offset of the last row that was returned.
    pub fn last_row(&self) -> Option<(i32, Offset)> {
        self.last_row
    }

    /// Returns whether the reader stopped because it reached its row limit or an error.
    pub fn has_stopped_early(&self) -> bool {
        self.left == 0
    }

    /// Takes the deleted offsets that the reader has skipped since the last call.
    pub fn take_lost(&mut self) -> Vec<LostRange> {
        std::mem::take(&mut self.lost)
    }

    /// Returns whether any valid JSON value was replaced with null because it did not match its column's inferred type.
    pub fn has_lost_values(&self) -> bool {
        self.has_misfits && self.scan_schema.schemas.is_none() && self.scan_schema.on_error == DecodeErrorPolicy::Null
    }

    /// Returns the next record batch, or `None` at the end. After an error, all later calls return `None`.
    ///
    /// # Errors
    /// [`ScanError::Gone`] for deleted rows under [`GapPolicy::Fail`], and errors of reading, decompressing and decoding. The rows
    /// before a record that cannot be decoded are returned first.
    pub fn next_batch(&mut self) -> Result<Option<RecordBatch>, ScanError> {
        let next = self.try_next();
        if next.is_err() {
            (self.left, self.ready, self.failed) = (0, None, None);
            self.decoded.clear();
        }
        if self.left == 0 {
            self.cursor = None;
        }
        if !matches!(next, Ok(Some(_))) {
            self.buffers = CellBuffers::default();
        }
        next
    }

    /// Widens `scan` after its [widening reader](TopicScan::widening_reader) has returned `batches` and then
    /// [`ScanError::Outgrown`]. If the result is complete, the reader counts as having read every row.
    ///
    /// # Errors
    /// The errors of [`TopicScan::widened`], and of decoding the skipped rows.
    pub fn widen(&mut self, scan: &TopicScan, batches: Vec<RecordBatch>) -> Result<Widening, ScanError> {
        let Some(outgrown) = self.outgrown.take() else { return Ok(Widening::Inconclusive) };
        let widening = outgrown.widen(scan, &self.scan_schema, batches, &mut self.notices)?;
        if matches!(widening, Widening::Complete(..)) {
            self.left = u64::MAX;
        }
        Ok(widening)
    }

    fn try_next(&mut self) -> Result<Option<RecordBatch>, ScanError> {
        if self.left == 0 {
            return Ok(None);
        }
        if self.ready.is_none() {
            self.ready = self.build()?;
        }
        let Some(mut ready) = self.ready.take() else {
            return match self.missing {
                0 if self.outgrown.as_ref().is_some_and(|parts| !parts.is_empty()) => Err(ScanError::Outgrown),
                0 => Ok(None),
                records => Err(ScanError::Compacted { topic: self.source.topic().to_owned(), records }),
            };
        };
        let max_rows = self.batch_rows.min(usize::try_from(self.left).unwrap_or(usize::MAX));
        let rows = max_rows.min(ready.batch.num_rows() - ready.returned);
        let batch = ready.batch.slice(ready.returned, rows);
        ready.returned += rows;
        self.last_row = ready.returned.checked_sub(1).and_then(|row| ready.positions.get(row)).or(self.last_row);
        if ready.returned < ready.batch.num_rows() {
            self.ready = Some(ready);
        }
        self.left -= rows as u64;
        self.missing = self.missing.saturating_sub(rows as u64);
        if Arc::ptr_eq(&self.own, &self.schema) || self.own == self.schema {
            return Ok(Some(batch));
        }
        let columns = batch.columns().iter().zip(self.schema.fields());
        let cast = columns.map(|(column, field)| exact_cast(column, field, &mut self.notices.warnings));
        Ok(Some(RecordBatch::try_new(self.schema.clone(), cast.collect::<Result<_, _>>()?)?))
    }

    /// Decodes the next batch of rows. Returns `None` if no rows remain.
    fn build(&mut self) -> Result<Option<ReadyRows>, ScanError> {
        if let Some(error) = self.failed.take() {
            return Err(error);
        }
        let next = if self.is_parallel { self.next_part() } else { self.collect() };
        let Some(rows) = next? else { return Ok(None) };
        if self.may_outgrow && rows.is_outgrown() {
            return Err(ScanError::Outgrown);
        }

        let DecodedArrowRows { batch, failed, misfits, notices, positions, .. } = rows;
        self.notices.add(notices);
        self.has_misfits |= misfits;
        self.notices.untyped.extend(self.scan_schema.untyped(&batch).cloned());
        match failed {
            Some(error) if batch.num_rows() == 0 => Err(error),
            failed => {
                self.failed = failed;
                // Compact remote batches: views keep whole fetch responses on the heap, whereas mapped segments cost no
                // heap memory.
                let batch = if self.source.is_local() { batch } else { compacted(batch)? };
                Ok(Some(ReadyRows { batch, positions, returned: 0 }))
            }
        }
    }

    /// Decodes the next chunks on the calling thread. Returns `None` if no rows remain.
    fn collect(&mut self) -> Result<Option<DecodedArrowRows>, ScanError> {
        let scan_schema = self.scan_schema.clone();
        let selection = self.selection.clone();
        let max_rows = usize::try_from(self.left).unwrap_or(usize::MAX);
        let mut rows = ArrowRowsBuilder::new(&scan_schema, self.own.clone(), max_rows, self.may_outgrow);
        (rows.times, rows.selection) = (self.times, selection.as_ref());
        rows.use_buffers(&self.buffers);
        let max_bytes = if self.source.is_local() { BATCH_BYTES } else { REMOTE_BYTES };
        let mut sizes = BatchSizeEstimator::default();
        while rows.len() < self.batch_rows
            && (rows.len() as u64) < self.left
            && rows.buffered_bytes() < max_bytes
            && let Some(mut slice) = self.next_chunk()?
        {
            // A chunk may expand to many times `max_bytes`, even though a sample needs only its first rows.
            if slice.is_compressed() {
                let mut room = ParallelDecodeCapacity { bytes: PART_BYTES, rows: usize::MAX };
                self.rest = slice.split_off(&mut room, &mut sizes);
            }
            slice.add_to(&mut rows)?;
        }
        self.buffers.expected_bytes = rows.value_bytes();
        (rows.len() > 0).then(|| rows.finish()).transpose()
    }

    /// Returns the next decoded part that has rows or an error.
    fn next_part(&mut self) -> Result<Option<DecodedArrowRows>, ScanError> {
        loop {
            if self.decoded.is_empty() {
                self.decode_parts();
            }
            let Some((slices, rows)) = self.decoded.pop_front().transpose()? else { return Ok(None) };
            let rows = match &mut self.outgrown {
                Some(outgrown) => outgrown.accept(slices, rows)?,
                None => Some(rows),
            };
            if rows.as_ref().is_some_and(|rows| rows.batch.num_rows() > 0 || rows.failed.is_some()) {
                return Ok(rows);
            }
        }
    }

    /// Collects parts for all threads and decodes them. A source error is queued after the parts that precede it.
    fn decode_parts(&mut self) {
        let mut parts = Vec::new();
        let mut error = None;
        let mut sizes = BatchSizeEstimator::default();
        let mut bytes = 0;
        let max_parts = PARTS_PER_THREAD * parallel::threads();
        // A part holds at least one record batch, which can be many times `PART_BYTES`.
        let max_bytes = if self.source.is_local() { 2 * max_parts * PART_BYTES } else { REMOTE_BYTES - PART_BYTES };
        while error.is_none() && parts.len() < max_parts && bytes < max_bytes {
            let mut part = Vec::new();
            error = self.fill(&mut part, &mut sizes).err();
            if part.is_empty() {
                break;
            }
            bytes += part.iter().map(|slice| slice.bytes.len()).sum::<usize>();
            parts.push(part);
        }
        if let Some(schemas) = &self.scan_schema.schemas {
            prefetch_schemas(schemas, parts.iter().flatten());
        }
        let scan_schema = &self.scan_schema;
        let schema = &self.own;
        let times = self.times;
        let may_outgrow = self.may_outgrow;
        let is_widening = self.outgrown.is_some();
        let selection = self.selection.as_ref();
        self.decoded.extend(parallel::map(parts, |part| {
            let mut rows = ArrowRowsBuilder::new(scan_schema, schema.clone(), usize::MAX, may_outgrow);
            (rows.times, rows.selection) = (times, selection);
            part.iter().try_for_each(|slice| slice.clone().add_to(&mut rows))?;
            let rows = rows.finish()?;
            Ok((if is_widening && rows.is_outgrown() { part } else { Vec::new() }, rows))
        }));
        self.decoded.extend(error.map(Err));
    }

    /// Adds the next record batches to a part, until it is full.
    fn fill(&mut self, part: &mut Vec<PartitionBatchRange>, sizes: &mut BatchSizeEstimator) -> Result<(), ScanError> {
        let mut room = ParallelDecodeCapacity { bytes: self.part_bytes, rows: self.batch_rows.max(BATCH_ROWS) };
        while !room.is_exhausted()
            && let Some(mut slice) = self.next_chunk()?
        {
            self.rest = slice.split_off(&mut room, sizes);
            part.push(slice);
        }
        Ok(())
    }

    /// Returns the next chunk from the source, applying the gap policy.
    fn next_chunk(&mut self) -> Result<Option<PartitionBatchRange>, ScanError> {
        loop {
            let next = self.read_chunk();
            match next {
                Err(ScanError::Gone { log_start, .. }) if self.skip_gap(log_start) => {}
                next => return next,
            }
        }
    }

    /// Resumes the current partition at `log_start`. Returns `false` if the read must fail instead.
    fn skip_gap(&mut self, log_start: Offset) -> bool {
        let Some(open) = self.current.take() else { return false };
        let offsets = open.at..log_start.min(open.range.end);
        let selected = self.selection.as_ref().map(|selection| selection.within(open.range.partition, &offsets).len());
        let loses_rows = selected != Some(0);
        if offsets.is_empty() || (loses_rows && self.gap_policy == GapPolicy::Fail) {
            return false;
        }

        self.missing = self.missing.saturating_sub(selected.unwrap_or(0) as u64);
        self.progress.done.fetch_add(offsets.end.abs_diff(offsets.start), Ordering::Relaxed);
        // A cursor cannot resume a range after an error, so the next read opens a new cursor for the remaining ranges.
        self.cursor = None;
        if offsets.end < open.range.end {
            self.waiting.push_front(PartitionOffsetRange { start: offsets.end, ..open.range });
        }
        if loses_rows {
            self.lost.push(LostRange { partition: TopicPartition::clone(&open.partition), offsets });
        }
        true
    }

    fn read_chunk(&mut self) -> Result<Option<PartitionBatchRange>, ScanError> {
        if let Some(rest) = self.rest.take() {
            return Ok(Some(rest));
        }
        let cursor = match &mut self.cursor {
            Some(cursor) => cursor,
            None if self.waiting.is_empty() => return Ok(None),
            None => {
                let options = RangeReadOptions {
                    read_committed: self.read_committed,
                    demand: self.demand,
                    is_sample: self.is_sample,
                };
                self.cursor.insert(open_ranges(&self.source, self.waiting.make_contiguous(), options)?)
            }
        };
        loop {
            monitor::report(self.progress.done(), self.progress.total());
            let open = match &mut self.current {
                Some(open) => open,
                None => {
                    let Some(range) = self.waiting.pop_front() else { return Ok(None) };
                    let partition = Arc::new(TopicPartition::new(self.source.topic(), range.partition));
                    self.current.insert(ActivePartitionScan { partition, range, at: range.start })
                }
            };
            let Some(chunk) = cursor.next()? else {
                self.progress.done.fetch_add((open.range.end - open.at) as u64, Ordering::Relaxed);
                self.progress.has_gaps.fetch_or(open.at < open.range.end, Ordering::Relaxed);
                self.current = None;
                continue;
            };
            let mut end = open.at;
            let mut has_gaps = false;
            // A cached chunk may begin with batches that have already been read.
            let unread = open.at..open.range.end;
            for batch in
                batches(&chunk.batches).map_while(Result::ok).filter(|batch| batch.next_offset() > unread.start)
            {
                let is_thinned = batch.record_count() <= batch.last_offset_delta();
                has_gaps |= end < open.range.end && (end < batch.base_offset() || is_thinned);
                end = batch.next_offset().clamp(open.at, open.range.end);
            }
            self.progress.has_gaps.fetch_or(has_gaps, Ordering::Relaxed);
            self.progress.done.fetch_add((end - open.at) as u64, Ordering::Relaxed);
            open.at = end;
            return Ok(Some(PartitionBatchRange {
                partition: open.partition.clone(),
                range: unread,
                bytes: chunk.batches,
                aborted: (!chunk.aborted.is_empty()).then(|| AbortedProducers::new(chunk.aborted)),
            }));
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
