//! Decodes the chunks of a scan into Arrow rows.
//!
//! JSON and schema-encoded values are decoded in parallel, unless the scan has a limit. The decoder collects a few
//! parts of the log per thread, waits until all of them are decoded, and returns them in order. As a result, no
//! decoding thread outlives a call, and memory usage is bounded.

use std::collections::VecDeque;

use arrow_schema::SchemaRef;

use super::ScanError;
use super::cell_bytes::CellBuffers;
use super::chunks::ChunkReader;
use super::keys::KeyFilter;
use super::outgrown::OutgrownParts;
use super::parallel::{self, BatchSizeEstimator, ParallelDecodeCapacity, PartitionBatchRange};
use super::rows::{ArrowRowsBuilder, DecodedArrowRows};
use super::scan::{BATCH_ROWS, TopicScan};
use super::schema::{ScanSchema, UntypedFields};
use super::schema_prefetch::prefetch_schemas;
use super::selection::SelectedOffsetsByPartition;
use super::time_range::TimeRange;

/// The approximate maximum number of bytes collected for one record batch.
const BATCH_BYTES: usize = 32 << 20;
/// The approximate decompressed size of a part, which one thread decodes into one record batch.
const PART_BYTES: usize = 2 << 20;
/// The number of parts collected per thread. More parts reduce the time that threads spend waiting for each other.
const PARTS_PER_THREAD: usize = 4;
/// The approximate maximum number of fetched bytes collected for decoding. Together with one more chunk (8 MiB), the
/// read-ahead (16 MiB) and the sample cache (16 MiB), a remote scan buffers up to about 64 MiB.
const REMOTE_BYTES: usize = 24 << 20;

/// Decodes chunks of record batches into rows, in scan order.
pub(super) struct ChunkDecoder {
    pub(super) scan_schema: ScanSchema,
    /// The Arrow schema of the decoded rows.
    pub(super) schema: SchemaRef,
    times: TimeRange,
    keys: Option<KeyFilter>,
    selection: Option<SelectedOffsetsByPartition>,
    pub(super) batch_rows: usize,
    /// Whether values are decoded on multiple threads.
    pub(super) is_parallel: bool,
    pub(super) part_bytes: usize,
    /// The parts that were decoded in parallel, in scan order. A widening reader also keeps the input of outgrown
    /// parts.
    decoded: VecDeque<Result<(Vec<PartitionBatchRange>, DecodedArrowRows), ScanError>>,
    buffers: CellBuffers,
    /// Whether a value that does not match the inferred schema fails with [`ScanError::Outgrown`].
    pub(super) may_outgrow: bool,
    /// The parts that a [widening reader](TopicScan::widening_reader) has skipped.
    pub(super) outgrown: Option<OutgrownParts>,
}

impl ChunkDecoder {
    pub(super) fn new(scan: &TopicScan, scan_schema: ScanSchema) -> ChunkDecoder {
        ChunkDecoder {
            is_parallel: scan_schema.json.is_some() && scan.limit.is_none(),
            schema: scan_schema.schema(),
            scan_schema,
            times: scan.times,
            keys: scan.keys.clone(),
            selection: scan.selection.clone(),
            batch_rows: scan.batch_rows,
            part_bytes: PART_BYTES,
            decoded: VecDeque::new(),
            buffers: CellBuffers::default(),
            may_outgrow: false,
            outgrown: None,
        }
    }

    /// Decodes the next rows, of which the caller needs at most `rows_left`. Returns `None` if no rows remain.
    pub(super) fn next_rows(
        &mut self,
        chunks: &mut ChunkReader,
        rows_left: u64,
    ) -> Result<Option<DecodedArrowRows>, ScanError> {
        let rows = if self.is_parallel { self.next_part(chunks)? } else { self.decode_serially(chunks, rows_left)? };
        if self.may_outgrow && rows.as_ref().is_some_and(DecodedArrowRows::is_outgrown) {
            return Err(ScanError::Outgrown);
        }
        Ok(rows)
    }

    /// Accepts rows from the column cache, which fit the schema, in place of the next decoded rows.
    pub(super) fn accept_cached(&mut self, rows: DecodedArrowRows) -> Result<Option<DecodedArrowRows>, ScanError> {
        match &mut self.outgrown {
            Some(outgrown) => outgrown.accept(Vec::new(), rows),
            None => Ok(Some(rows)),
        }
    }

    /// Frees the buffers and any parts that were decoded ahead.
    pub(super) fn release_memory(&mut self) {
        self.decoded.clear();
        self.buffers = CellBuffers::default();
    }

    /// Decodes the next chunks on the calling thread. Returns `None` if no rows remain.
    fn decode_serially(
        &mut self,
        chunks: &mut ChunkReader,
        rows_left: u64,
    ) -> Result<Option<DecodedArrowRows>, ScanError> {
        let scan_schema = self.scan_schema.clone();
        let selection = self.selection.clone();
        let max_rows = usize::try_from(rows_left).unwrap_or(usize::MAX);
        let mut rows = self.new_builder(&scan_schema, selection.as_ref(), max_rows);

        let max_bytes = if chunks.source.is_local() { BATCH_BYTES } else { REMOTE_BYTES };
        let mut sizes = BatchSizeEstimator::default();
        while rows.len() < self.batch_rows
            && (rows.len() as u64) < rows_left
            && rows.buffered_bytes() < max_bytes
            && let Some(mut slice) = chunks.next_chunk()?
        {
            // A chunk may expand to many times `max_bytes`, even though a sample needs only its first rows.
            if slice.is_compressed() {
                let mut capacity = ParallelDecodeCapacity { bytes: PART_BYTES, rows: usize::MAX };
                chunks.put_back(slice.split_off(&mut capacity, &mut sizes));
            }
            slice.add_to(&mut rows)?;

            // Filters have rejected every record so far. Free their blocks, because stopping would end the scan.
            if rows.len() == 0 && rows.buffered_bytes() >= max_bytes {
                rows = self.new_builder(&scan_schema, selection.as_ref(), max_rows);
            }
        }
        self.buffers.expected_bytes = rows.value_bytes();
        if rows.len() > 0 { rows.finish().map(Some) } else { Ok(None) }
    }

    /// Creates a builder for [`ChunkDecoder::decode_serially`].
    fn new_builder<'a>(
        &self,
        scan_schema: &'a ScanSchema,
        selection: Option<&'a SelectedOffsetsByPartition>,
        max_rows: usize,
    ) -> ArrowRowsBuilder<'a> {
        // If the schema can be widened, fields of unknown type stay null-typed, so that a value in one counts as a
        // mismatch.
        let untyped_fields = if self.may_outgrow { UntypedFields::AsNull } else { UntypedFields::AsText };
        let mut rows = ArrowRowsBuilder::new(scan_schema, self.schema.clone(), max_rows, untyped_fields);
        rows.times = self.times;
        rows.keys = self.keys.clone();
        rows.selection = selection;
        rows.use_buffers(&self.buffers);
        rows
    }

    /// Returns the next decoded part that has rows or an error.
    fn next_part(&mut self, chunks: &mut ChunkReader) -> Result<Option<DecodedArrowRows>, ScanError> {
        loop {
            if self.decoded.is_empty() {
                self.decode_parts(chunks);
            }
            let Some((slices, rows)) = self.decoded.pop_front().transpose()? else { return Ok(None) };
            let rows = match &mut self.outgrown {
                // A part that does not fit the inferred schema is set aside until the schema has been widened.
                Some(outgrown) => outgrown.accept(slices, rows)?,
                None => Some(rows),
            };
            if rows.as_ref().is_some_and(|rows| rows.batch.num_rows() > 0 || rows.error.is_some()) {
                return Ok(rows);
            }
        }
    }

    /// Collects parts for all threads and decodes them. A source error is queued after the parts that precede it.
    fn decode_parts(&mut self, chunks: &mut ChunkReader) {
        let mut parts = Vec::new();
        let mut error = None;
        let mut sizes = BatchSizeEstimator::default();
        let mut bytes = 0;
        let max_parts = PARTS_PER_THREAD * parallel::threads();
        // A part holds at least one record batch, which can be many times `PART_BYTES`.
        let max_bytes = if chunks.source.is_local() { 2 * max_parts * PART_BYTES } else { REMOTE_BYTES - PART_BYTES };
        while error.is_none() && parts.len() < max_parts && bytes < max_bytes {
            let mut part = Vec::new();
            error = self.fill_part(chunks, &mut part, &mut sizes).err();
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
        let schema = &self.schema;
        let times = self.times;
        let keys = &self.keys;
        let may_outgrow = self.may_outgrow;
        let is_widening = self.outgrown.is_some();
        let selection = self.selection.as_ref();
        self.decoded.extend(parallel::map(parts, |part| {
            let untyped_fields = if may_outgrow { UntypedFields::AsNull } else { UntypedFields::AsText };
            let mut rows = ArrowRowsBuilder::new(scan_schema, schema.clone(), usize::MAX, untyped_fields);
            rows.times = times;
            rows.keys = keys.clone();
            rows.selection = selection;
            part.iter().try_for_each(|slice| slice.clone().add_to(&mut rows))?;
            let rows = rows.finish()?;
            // Keep the raw batches only if they must be decoded again with a wider schema.
            let needs_second_pass = is_widening && rows.is_outgrown();
            Ok((if needs_second_pass { part } else { Vec::new() }, rows))
        }));
        self.decoded.extend(error.map(Err));
    }

    /// Adds the next record batches to a part, until it is full.
    fn fill_part(
        &self,
        chunks: &mut ChunkReader,
        part: &mut Vec<PartitionBatchRange>,
        sizes: &mut BatchSizeEstimator,
    ) -> Result<(), ScanError> {
        let mut capacity = ParallelDecodeCapacity { bytes: self.part_bytes, rows: self.batch_rows.max(BATCH_ROWS) };
        while !capacity.is_exhausted()
            && let Some(mut slice) = chunks.next_chunk()?
        {
            chunks.put_back(slice.split_off(&mut capacity, sizes));
            part.push(slice);
        }
        Ok(())
    }
}
