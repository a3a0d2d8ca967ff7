//! Decodes the records of a chunk, and stores its missing columns.
//!
//! A fill first tries every field that the reader knows of, so that later queries find their columns. If any of those
//! causes an error or a warning, it tries only the reader's own columns. Each attempt is recorded, and never repeated.

use std::ops::Range;
use std::sync::Arc;

use arrow_array::{ArrayRef, UInt32Array};
use arrow_schema::ArrowError;
use strandline_client::consumer::batch::AbortedProducers;
use strandline_columns::MAX_LEFT_OUT;
use strandline_common::ids::{Offset, TopicPartition};

use super::file::{NewFile, OpenChunk};
use super::keys::{Column, ColumnKey, RecordPart, WantedColumns};
use crate::ScanError;
use crate::byte_limits::fixed_width;
use crate::parallel::{BatchSizeEstimator, ParallelDecodeCapacity, PartitionBatchRange};
use crate::projection::NameClaim;
use crate::rows::{ArrowRowsBuilder, DecodedArrowRows};
use crate::scan::BATCH_ROWS;
use crate::schema::{
    Binary, DecodeErrorPolicy, PrimitiveSerdeFormat, ScanColumn, ScanSchema, SchemaOrigin, UntypedFields,
};
use crate::source::{LocalLogSource, LocalPartition, PartitionOffsetRange, ScanSource};

/// The approximate maximum size of a chunk's decompressed records, and of its fixed-width cells.
const MAX_CHUNK_BYTES: usize = if cfg!(test) { 16 << 10 } else { 32 << 20 };
/// Fewer bytes of records are decoded about as quickly as a file is opened.
const MIN_CHUNK_BYTES: usize = MAX_CHUNK_BYTES / 64;

/// The parts of a record that every chunk stores.
const RECORD_COLUMNS: [(ScanColumn, Column<'static>); 5] = [
    (ScanColumn::Offset, Column::Offsets),
    (ScanColumn::Timestamp, Column::Timestamps),
    (ScanColumn::Key, Column::RawKeys),
    (ScanColumn::Headers, Column::Headers),
    (ScanColumn::Tombstone, Column::Tombstones),
];

/// One way to decode the values.
struct ValueAttempt {
    /// The entry that records the attempt.
    key: ColumnKey,
    fields: Vec<usize>,
    origin: SchemaOrigin,
    /// The names of fields that no value may have.
    watched: Vec<String>,
}

/// The record batches of a chunk.
struct ChunkRecords {
    slices: Vec<PartitionBatchRange>,
    end: Offset,
    has_gaps: bool,
}

/// A chunk, and the records from which its missing columns are decoded.
pub(super) struct ChunkFill {
    chunk: OpenChunk,
    records: ChunkRecords,
}

impl ChunkFill {
    /// Prepares a chunk at the start of `range`. Returns `None` if it would be too small, or cannot be read.
    pub(super) fn of_new_chunk(
        topic: &str,
        log: &LocalPartition,
        range: PartitionOffsetRange,
        wanted: &WantedColumns,
    ) -> Option<ChunkFill> {
        let row_width: usize = wanted.fields().iter().map(|field| fixed_width(field.data_type())).sum();
        let rows = BATCH_ROWS.min(MAX_CHUNK_BYTES / row_width.max(1)).max(1);
        let mut capacity = ParallelDecodeCapacity { bytes: MAX_CHUNK_BYTES, rows };

        // The view must precede the read, so that a store notices every change of the records.
        let cache = log.cached_chunks();
        let records = read_records(topic, log, range, &mut capacity).ok()?;
        let is_large_enough = capacity.is_exhausted() || MAX_CHUNK_BYTES - capacity.bytes >= MIN_CHUNK_BYTES;
        if !is_large_enough || records.end == range.start {
            return None;
        }
        Some(ChunkFill { chunk: OpenChunk::new(cache, range.start..records.end, wanted)?, records })
    }

    /// Prepares the chunk that covers exactly `range`. Returns `None` if a fill could add nothing that the reader needs.
    pub(super) fn of_existing_chunk(
        topic: &str,
        log: &LocalPartition,
        range: PartitionOffsetRange,
        wanted: &WantedColumns,
    ) -> Option<ChunkFill> {
        let cache = log.cached_chunks();
        let chunk = OpenChunk::new(cache.clone(), range.start..range.end, wanted)?;
        let has_work = missing_decoded_keys(&chunk, wanted).is_some() || !value_attempts(&chunk, wanted).is_empty();
        if !has_work || !chunk.files.accepts_file() || !cache.has_room() {
            return None;
        }

        let mut capacity = ParallelDecodeCapacity { bytes: usize::MAX, rows: usize::MAX };
        Some(ChunkFill { records: read_records(topic, log, range, &mut capacity).ok()?, chunk })
    }

    pub(super) fn offsets(&self) -> Range<Offset> {
        self.chunk.files.offsets.clone()
    }

    /// Decodes and stores the columns. Returns `false` if the cache is full or the write failed.
    pub(super) fn run(self, wanted: &WantedColumns) -> bool {
        let mut file = NewFile::new(self.records.has_gaps);
        // The reader decodes the records again after any failure, and reports it then.
        let note_failure = |error: ScanError| tracing::debug!(%error, "could not decode columns for the cache");

        if let Some(key) = missing_decoded_keys(&self.chunk, wanted) {
            file.add_fact(Column::Attempted(&[key]).key());
            self.add_decoded_keys(&mut file, wanted, key).unwrap_or_else(note_failure);
        }
        for attempt in value_attempts(&self.chunk, wanted) {
            if wanted.value_keys.iter().any(|key| self.is_missing(&file, *key)) {
                file.add_fact(attempt.key);
                self.add_values(&mut file, wanted, &attempt).unwrap_or_else(note_failure);
            }
        }
        self.chunk.store(file)
    }

    fn is_missing(&self, file: &NewFile, key: ColumnKey) -> bool {
        !self.chunk.contains(key) && !file.contains(key)
    }

    fn add_decoded_keys(&self, file: &mut NewFile, wanted: &WantedColumns, key: ColumnKey) -> Result<(), ScanError> {
        let scan_schema = ScanSchema {
            key: wanted.scan_schema.key,
            key_schemas: wanted.scan_schema.key_schemas.clone(),
            key_json: wanted.scan_schema.key_json.clone(),
            binary: Binary::Small,
            ..ScanSchema::from_columns(&[ScanColumn::Key])
        };
        let rows = self.decode(&scan_schema)?;

        let is_clean = is_clean(&rows, &scan_schema) && rows.notices.left_out.is_empty();
        if is_clean && add_schemas(file, wanted, RecordPart::Key, &rows) {
            file.add_array(key, rows.batch.column(0))?;
        }
        Ok(())
    }

    fn add_values(&self, file: &mut NewFile, wanted: &WantedColumns, attempt: &ValueAttempt) -> Result<(), ScanError> {
        let scan_schema = attempt.scan_schema(wanted);
        let mut rows = self.decode(&scan_schema)?;

        // Only an omitted top-level field leaves the decoded columns complete. A nested one has a dot in its path.
        let omitted = &rows.notices.left_out;
        let are_all_top_level = omitted.len() < MAX_LEFT_OUT && omitted.keys().all(|path| !path.contains('.'));
        let are_columns_complete = omitted.is_empty() || (attempt.origin == SchemaOrigin::Fields && are_all_top_level);
        if !is_clean(&rows, &scan_schema)
            || !are_columns_complete
            || !add_schemas(file, wanted, RecordPart::Value, &rows)
        {
            return Ok(());
        }

        let sizes: ArrayRef = Arc::new(UInt32Array::from(std::mem::take(&mut rows.record_sizes)));
        let keys = RECORD_COLUMNS.iter().map(|(_, column)| column.key());
        let keys = keys.chain(attempt.fields.iter().map(|index| wanted.field_key(*index)));
        let mut arrays = keys.zip(rows.batch.columns()).chain([(Column::RecordSizes.key(), &sizes)]);
        arrays.try_for_each(|(key, array)| -> Result<(), ArrowError> {
            if self.is_missing(file, key) { file.add_array(key, array) } else { Ok(()) }
        })?;

        attempt.facts(wanted, &rows).into_iter().for_each(|key| file.add_fact(key));
        Ok(())
    }

    fn decode(&self, scan_schema: &ScanSchema) -> Result<DecodedArrowRows, ScanError> {
        // A field without a type must be null throughout, so that the column suits readers that would widen it.
        let mut rows = ArrowRowsBuilder::new(scan_schema, scan_schema.schema(), usize::MAX, UntypedFields::AsNull);
        rows.record_sizes = Some(Vec::new());
        self.records.slices.iter().try_for_each(|slice| slice.clone().add_to(&mut rows))?;
        rows.finish()
    }
}

impl ValueAttempt {
    /// Returns the record columns, followed by the attempt's fields.
    fn scan_schema(&self, wanted: &WantedColumns) -> ScanSchema {
        let columns = RECORD_COLUMNS.iter().map(|(column, _)| *column);
        let columns = columns.chain(self.fields.iter().copied().map(ScanColumn::Field));
        let claim = |field: &String| NameClaim { column: String::new(), field: field.clone() };
        ScanSchema {
            columns: columns.map(|column| (String::new(), column)).collect(),
            claims: self.watched.iter().map(claim).collect(),
            key: PrimitiveSerdeFormat::Binary,
            key_schemas: None,
            key_json: None,
            inferred: self.origin,
            binary: Binary::Small,
            on_error: DecodeErrorPolicy::Raise,
            ..wanted.scan_schema.clone()
        }
    }

    /// Returns what a successful attempt has proved about the values.
    fn facts(&self, wanted: &WantedColumns, rows: &DecodedArrowRows) -> Vec<ColumnKey> {
        let mut facts = vec![wanted.valid_key()];
        facts.extend(self.watched.iter().map(|name| wanted.absent_key(name)));
        if self.origin != SchemaOrigin::Fields {
            return facts;
        }

        let omitted = &rows.notices.left_out;
        if omitted.is_empty() {
            facts.push(wanted.complete_key(&self.fields));
        }
        // These are the names that a later query may watch, because a field would take over the record column.
        for name in ScanColumn::ALL.into_iter().flat_map(|column| NameClaim::spellings(column.name())) {
            if !omitted.contains_key(&name) && self.fields.iter().all(|index| *wanted.fields()[*index].name() != name) {
                facts.push(wanted.absent_key(&name));
            }
        }
        facts
    }
}

/// Returns the key of the reader's key column, if that must still be decoded.
fn missing_decoded_keys(chunk: &OpenChunk, wanted: &WantedColumns) -> Option<ColumnKey> {
    wanted.decoded_keys.filter(|key| !chunk.contains(Column::Attempted(&[*key]).key()))
}

/// Returns the attempts that could still provide the reader's fields, in the order in which to try them.
fn value_attempts(chunk: &OpenChunk, wanted: &WantedColumns) -> Vec<ValueAttempt> {
    if wanted.value_keys.iter().all(|key| chunk.contains(*key)) {
        return Vec::new();
    }
    let reader_origin = wanted.scan_schema.inferred;
    let all: Vec<usize> = (0..wanted.fields().len()).collect();

    let attempt = |fields: &[usize], origin, key| {
        // Only a decoding of all its fields can show that a value has no others.
        let is_needed = |index: &usize| origin == SchemaOrigin::Fields || !chunk.contains(wanted.field_key(*index));
        ValueAttempt { key, fields: fields.iter().copied().filter(is_needed).collect(), origin, watched: Vec::new() }
    };

    let origin = match reader_origin {
        SchemaOrigin::No => SchemaOrigin::No,
        _ if chunk.contains(wanted.complete_key(&all)) => SchemaOrigin::Types,
        _ => SchemaOrigin::Fields,
    };
    let all_keys: Vec<_> = all.iter().map(|index| wanted.field_key(*index)).collect();
    let mut attempts = vec![attempt(&all, origin, Column::Attempted(&all_keys).key())];

    if reader_origin != SchemaOrigin::Fields || wanted.projected_fields != all {
        let own = attempt(&wanted.projected_fields, reader_origin, Column::Attempted(&wanted.value_keys).key());
        let watched = wanted.scan_schema.watched_fields().into_iter().map(str::to_owned).collect();
        attempts.push(ValueAttempt { watched, ..own });
    }
    attempts.retain(|attempt| !chunk.contains(attempt.key));
    attempts
}

/// Returns whether the records decoded without an error, a warning, or a value that would widen its column.
fn is_clean(rows: &DecodedArrowRows, scan_schema: &ScanSchema) -> bool {
    // These warnings are about the schema, so a reader repeats them for cached rows.
    let schema_warnings: Vec<String> = scan_schema.text_warnings().collect();
    let has_warnings = rows.notices.warnings.iter().any(|warning| !schema_warnings.contains(warning));
    rows.error.is_none() && !rows.has_misfits && !rows.has_loose_values && !has_warnings
}

/// Records the registered schemas that decoded `rows`. Returns `false` if one of them is no longer available.
fn add_schemas(file: &mut NewFile, wanted: &WantedColumns, part: RecordPart, rows: &DecodedArrowRows) -> bool {
    rows.schema_keys.iter().all(|key| {
        let schema_hash = wanted.schema_hash(part, *key);
        schema_hash.map(|schema_hash| file.add_schema(part, *key, schema_hash)).is_some()
    })
}

/// Reads the record batches at the start of `range`, until `capacity` is exhausted.
fn read_records(
    topic: &str,
    log: &LocalPartition,
    range: PartitionOffsetRange,
    capacity: &mut ParallelDecodeCapacity,
) -> Result<ChunkRecords, ScanError> {
    let read_committed = true;
    let mut cursor = LocalLogSource::new(topic, [(range.partition, log.clone())].into()).open(range, read_committed)?;
    let partition = Arc::new(TopicPartition::new(topic, range.partition));

    let mut records = ChunkRecords { slices: Vec::new(), end: range.start, has_gaps: false };
    let mut sizes = BatchSizeEstimator::default();
    while !capacity.is_exhausted()
        && let Some(read) = cursor.next()?
    {
        let aborted = (!read.aborted.is_empty()).then(|| AbortedProducers::new(read.aborted));
        let offsets = records.end..range.end;
        let mut slice =
            PartitionBatchRange { partition: partition.clone(), range: offsets, bytes: read.batches, aborted };
        slice.split_off(capacity, &mut sizes);

        let covered = slice.covered_offsets();
        records.end = covered.end;
        records.has_gaps |= covered.has_gaps;
        records.slices.push(slice);
    }
    Ok(records)
}
